//! The report of `verify` on a data directory's own files and its journals.

use std::fmt::{self, Display};
use std::ops::Not;
use std::path::PathBuf;

use corelog_format::JOURNAL_DIR;
use schemars::JsonSchema;
use serde::Serialize;

use super::startup_files::{StartupFileFault, check_startup_files};
use crate::commands::journal::report::{JournalReport, report_unreadable};
use crate::failure::{EscapedPath, Failure};
use crate::output::json;
use crate::scan::journal::directory::Journals;
use crate::scan::metadata_files::{DataDirFiles, IncompleteBackup, LockFileState, RecordStatus};
use crate::scan::walk::Verdict;
use crate::session::Session;

#[derive(Serialize, JsonSchema)]
pub(crate) struct DataDirReport {
    #[serde(serialize_with = "json::lossy_path")]
    path: PathBuf,
    lock: LockFileState,
    clock: ClockReport,
    catalog_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    catalog_damage: Option<String>,
    #[serde(skip_serializing_if = "Not::not")]
    #[schemars(extend("const" = true))]
    incomplete_backup: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    journals: Vec<JournalReport>,
    /// Files that keep the broker from starting, or from using a partition or its bucket.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    faults: Vec<StartupFileFault>,
}

#[derive(Serialize, JsonSchema)]
struct ClockReport {
    #[serde(flatten)]
    status: RecordStatus,
    ceiling_us: Option<u64>,
    #[serde(skip)]
    problems: Vec<String>,
}

impl DataDirReport {
    /// Checks the directory. A damaged catalog affects the exit code only if the user has named the
    /// directory. The same holds for a damaged journal, unless partitions may have lost batches in it.
    pub(super) fn check(
        session: &mut Session,
        files: DataDirFiles,
        is_named: bool,
        has_whole_partitions: bool,
    ) -> Result<DataDirReport, Failure> {
        let mut journals = Vec::new();
        if is_named || has_whole_partitions {
            journals = Journals::in_dir(session, &files.path.join(JOURNAL_DIR))?
                .all_with_placeholders_for_missing(files.catalog.journal_count);
        }
        journals.iter().try_for_each(|journal| report_unreadable(session, journal))?;
        let faults =
            if is_named { check_startup_files(session, &files, &journals)? } else { Vec::new() };
        let has_own_damage = files.catalog_damage.is_some()
            || files.clock.is_unrecoverable()
            || !faults.is_empty()
            || journals.iter().any(|it| it.verdict() != Verdict::Clean);
        if is_named && has_own_damage
            || files.incomplete_backup.is_some()
            || journals.iter().any(|it| it.has_lost_synced_records())
        {
            session.record_damage();
        }
        Ok(DataDirReport {
            path: files.path,
            lock: files.lock,
            clock: ClockReport {
                status: files.clock.status(),
                ceiling_us: files.clock.value().map(|clock| clock.ceiling_us),
                problems: files.clock.problems(),
            },
            catalog_bytes: files.catalog_file_len,
            catalog_damage: files.catalog_damage,
            incomplete_backup: files.incomplete_backup.is_some(),
            journals: journals.iter().map(|it| JournalReport::new(it)).collect(),
            faults,
        })
    }
}

/// The journals, and one line for each problem.
impl Display for DataDirReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = EscapedPath(&self.path);
        self.journals.iter().try_for_each(|journal| write!(f, "{journal}"))?;
        for problem in &self.clock.problems {
            writeln!(f, "          {path}: finding: the clock record's {problem}")?;
        }
        if self.incomplete_backup {
            writeln!(f, "corrupt   {}", IncompleteBackup(self.path.clone()))?;
        }
        if let Some(damage) = &self.catalog_damage {
            let remedy = "restore a copy, or on a single node run `corelog-broker rebuild-catalog`";
            writeln!(f, "corrupt   {path}: catalog.redb {damage}; {remedy}")?;
        }
        self.faults.iter().try_for_each(|fault| writeln!(f, "corrupt   {path}: {fault}"))
    }
}
