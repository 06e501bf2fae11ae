//! What `corelog-dump verify` says of a harmed directory, held against what the engine serves of it:
//! two readers of the same files that share the decoder and nothing above it.

use std::path::Path;

use corelog_dump::{FileVerdict, Verdict, verdicts};

use super::reference::Partition;

/// What the dump says of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DumpVerdict {
    /// All of its files are clean.
    Clean,
    /// Some are not: which.
    Damaged(String),
    /// Nothing that counts: it has no file of the partition to look at, has passed over what stands
    /// in the place of one, or has found something behind the end of one.
    Inconclusive,
}

/// Looks at each partition below the data directory `root`.
pub(super) fn dump_verdict(root: &Path, partition: &Partition) -> DumpVerdict {
    let dir = root.join(&partition.dir);
    let report = verdicts(&dir);
    if report.files.is_empty() {
        return DumpVerdict::Inconclusive;
    }
    // What stands behind the end of a sealed segment is no part of the log: nobody reads it.
    let is_inside = |file: &&FileVerdict| {
        let end = file.first_offset.map_or(0, |first| partition.log_end(first));
        let is_sealed = file.first_offset.is_some_and(|first| first < partition.active_segment());
        !is_sealed || file.faults.iter().any(|(at, _)| *at < end)
    };
    let damaged = report.files.iter().filter(|file| file.verdict != Verdict::Clean);
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let describe = |file: &FileVerdict| format!("{} is {:?}", name(&file.path), file.verdict);
    let all: Vec<_> =
        damaged.clone().filter(is_inside).map(describe).chain(report.unread).collect();
    if !all.is_empty() {
        DumpVerdict::Damaged(all.join(", "))
    } else if damaged.count() > 0 || report.ignored.iter().any(|line| line.contains(".log")) {
        DumpVerdict::Inconclusive
    } else {
        DumpVerdict::Clean
    }
}
