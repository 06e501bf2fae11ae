//! The verdicts of `verify` as values, for callers such as tests that compare them with an engine's
//! behaviour.

use std::path::{Path, PathBuf};

use crate::commands::verify;
use crate::commands::verify::report::SegmentReport;
use crate::scan::metadata_files::IncompleteBackup;
use crate::scan::walk::Verdict;
use crate::session::Session;
use crate::source::AccessOptions;
use crate::source::discover;

/// The result of `corelog-dump verify` for a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdicts {
    /// One verdict for each segment file, including any that should exist but is missing.
    pub files: Vec<FileVerdict>,
    /// The offset ranges that no readable batch holds: the start and, if it is known, the exclusive
    /// end.
    pub lost: Vec<(u64, Option<u64>)>,
    /// Messages about the files and directories that could not be verified.
    pub unread: Vec<String>,
    /// Messages about the directory entries that were skipped because they do not belong to a log.
    pub ignored: Vec<String>,
}

/// The result of `corelog-dump verify` for one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileVerdict {
    /// The path of the file.
    pub path: PathBuf,
    /// Whether the file is clean, torn or corrupt.
    pub verdict: Verdict,
    /// The base offset in the file's name.
    pub first_offset: Option<u64>,
    /// The number of valid batches, including any after damage.
    pub batches: u64,
    /// Descriptions of anomalies that are not damage.
    pub findings: Vec<String>,
    /// The file position and a description of each fault.
    pub faults: Vec<(u64, String)>,
}

/// Verifies everything below `dir`, which may be any level of a data directory. Nothing is printed.
#[must_use]
pub fn verdicts(dir: &Path) -> Verdicts {
    crate::source::flock::forget_locks();
    let found = discover::discover(&[dir.to_path_buf()]);
    let mut verdicts = Verdicts { ignored: found.ignored_entry_messages, ..Verdicts::default() };
    verdicts.unread.extend(found.failures.iter().map(ToString::to_string));
    let backups =
        found.data_dirs.iter().filter_map(|data_dir| IncompleteBackup::detect_in(data_dir));
    verdicts.unread.extend(backups.map(|backup| backup.to_string()));
    let mut session = Session::silent(AccessOptions::default());
    for partition in &found.partitions {
        match verify::partition_reports(&mut session, partition) {
            Ok((reports, partition_report)) => {
                verdicts
                    .lost
                    .extend(partition_report.offset_gaps.iter().map(|hole| (hole.from, hole.to)));
                verdicts.files.extend(reports.into_iter().map(FileVerdict::from_report));
            }
            Err(failure) => verdicts.unread.push(failure.to_string()),
        }
    }
    verdicts.unread.extend(session.into_failure_messages());
    verdicts
}

impl FileVerdict {
    fn from_report(report: SegmentReport) -> FileVerdict {
        let faults = report.faults.items.iter();
        FileVerdict {
            faults: faults.map(|fault| (fault.position, fault.detail.clone())).collect(),
            findings: report.findings.items.iter().map(|f| f.detail.clone()).collect(),
            path: report.path,
            verdict: report.verdict,
            first_offset: report.offset_in_name,
            batches: report.batches,
        }
    }
}
