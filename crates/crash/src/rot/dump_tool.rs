//! Runs `corelog-dump verify` on a damaged directory, for comparison with the engine. The two read
//! the same files, and share only the decoder.

use std::path::Path;

use corelog_dump::{FileVerdict, Verdict, verdicts};

use super::reference_dir::ReferencePartition;

/// The verdict of `corelog-dump verify` on one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DumpVerdict {
    /// All of the partition's files are clean.
    Clean,
    /// Some files are damaged. The text lists them.
    Damaged(String),
    /// The result cannot be compared: the tool found no files, ignored an entry named like a log,
    /// or found damage only after the end of a sealed segment.
    Inconclusive,
}

/// Verifies the files of `partition` below the data directory `root`.
pub(super) fn verify_with_dump_tool(root: &Path, partition: &ReferencePartition) -> DumpVerdict {
    let dir = root.join(&partition.dir);
    let report = verdicts(&dir);
    if report.files.is_empty() {
        return DumpVerdict::Inconclusive;
    }
    // Bytes after the end of a sealed segment are not part of the log, and the engine never reads
    // them.
    let is_inside = |file: &&FileVerdict| {
        let end = file.first_offset.map_or(0, |first| partition.segment_end_position(first));
        let is_sealed =
            file.first_offset.is_some_and(|first| first < partition.active_segment_base_offset());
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
