//! Finds and reads the journals of one directory. Each directory is read only once per command.

use std::cell::Cell;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_format::names::JournalDirEntry;
use corelog_format::{JOURNAL_DIR, JournalRecord, journal_file_name};

use super::file::{FileHeaderState, Journal};
use crate::failure::{EscapedPath, Failure};
use crate::scan::metadata_files;
use crate::session::Session;
use crate::source::discover::{self, Partition, Segment};
use crate::source::{SymlinkPolicy, kind};

/// The advice to print for records that cannot be identified.
pub(crate) const LOST_RECORDS_ADVICE: &str =
    "restore the file, or accept the loss with `corelog-broker losses`";

/// The journals in one directory.
#[derive(Default)]
pub(crate) struct Journals {
    pub(crate) dir: PathBuf,
    /// Sorted by shard.
    pub(crate) all: Vec<Rc<Journal>>,
    /// One message for each directory entry that was skipped.
    pub(crate) ignored_entry_messages: Vec<String>,
    /// Whether reading a file failed. The error has already been reported.
    pub(crate) has_read_error: bool,
    was_loss_reported: Cell<bool>,
}

impl Journals {
    /// Returns the journals of the data directory that contains `partition`. Individually named
    /// files have none.
    pub(crate) fn for_partition(
        session: &mut Session,
        partition: &Partition,
    ) -> Result<Rc<Journals>, Failure> {
        let data_dir = || metadata_files::data_dir_of_partition(&partition.dir);
        match partition.has_all_segments.then(data_dir).flatten() {
            Some(root) => Journals::in_dir(session, &root.join(JOURNAL_DIR)),
            None => Ok(Rc::default()),
        }
    }

    /// The journals in `dir`, which need not exist.
    pub(crate) fn in_dir(session: &mut Session, dir: &Path) -> Result<Rc<Journals>, Failure> {
        if let Some(known) = session.journal_cache.get(dir) {
            return Ok(Rc::clone(known));
        }
        let mut journals = Journals { dir: dir.to_path_buf(), ..Journals::default() };
        let read = match journals.list_files() {
            Ok(files) => {
                files.iter().map(|file| Journal::read(file, session.file_access)).collect()
            }
            Err(failure) => vec![Err(failure)],
        };
        for journal in read {
            match journal {
                Ok(journal) => journals.all.push(Rc::new(journal)),
                // There is no directory, or a starting engine has removed the file.
                Err(failure) if failure.is_not_found() => {}
                Err(failure) => {
                    journals.has_read_error = true;
                    session.report_failure(failure)?;
                }
            }
        }
        let journals = Rc::new(journals);
        session.journal_cache.insert(dir.to_path_buf(), Rc::clone(&journals));
        Ok(journals)
    }

    fn list_files(&mut self) -> Result<Vec<Segment>, Failure> {
        let is_quarantine = discover::is_quarantine(&self.dir);
        let mut files = Vec::new();
        for (entry, _) in discover::sorted_dir_entries(&self.dir)? {
            let name = entry.file_name();
            let path = entry.path();
            let quarantined = kind::journal_shard(&path).filter(|_| is_quarantine);
            let why = match quarantined
                .map_or(JournalDirEntry::classify(name), JournalDirEntry::Journal)
            {
                JournalDirEntry::Journal(shard) => {
                    files.push((shard, path));
                    continue;
                }
                JournalDirEntry::AcceptLoss
                | JournalDirEntry::CatalogRebuilt
                | JournalDirEntry::Temporary => continue,
                JournalDirEntry::Quarantine => "it holds damaged journals; pass it to read them",
                JournalDirEntry::Unknown => "not a journal file name",
            };
            self.ignored_entry_messages.push(format!("{}: ignored, {why}", EscapedPath(&path)));
        }
        files.sort();
        Ok(files
            .into_iter()
            .map(|(_, path)| Segment::without_offset_in_name(path, SymlinkPolicy::Refuse))
            .collect())
    }

    /// Returns all journals, with a placeholder for each of the `count` journals in the catalog
    /// that is missing or blank.
    pub(crate) fn all_with_placeholders_for_missing(&self, count: u16) -> Vec<Rc<Journal>> {
        let is_listed = |journal: &Journal| {
            kind::journal_shard(&journal.file.path).is_some_and(|shard| shard < count.into())
        };
        let present = self.all.iter().map(|journal| match journal.file_header {
            FileHeaderState::Blank if is_listed(journal) => {
                Rc::new(Journal::placeholder_for_missing_file(journal.file.path.clone()))
            }
            _ => Rc::clone(journal),
        });
        let paths = (0..count).map(|shard| self.dir.join(journal_file_name(shard.into())));
        let absent = paths.filter(|path| !self.has_read_error && path.symlink_metadata().is_err());
        present
            .chain(absent.map(|path| Rc::new(Journal::placeholder_for_missing_file(path))))
            .collect()
    }

    /// The records of one partition, in order.
    pub(crate) fn records_of(
        &self,
        incarnation: u64,
    ) -> impl Iterator<Item = (&Rc<Journal>, &JournalRecord)> {
        self.all.iter().flat_map(move |journal| {
            journal.records_of(incarnation).iter().map(move |record| (journal, record))
        })
    }

    /// Returns the journal from which a partition is replayed: the one with its newest record. Any
    /// other journal with records of that partition was restored from an earlier run.
    pub(crate) fn journal_with_newest_record(&self, incarnation: u64) -> Option<&Rc<Journal>> {
        self.all
            .iter()
            .max_by_key(|it| it.records_of(incarnation).last().map(|last| last.base_timestamp))
    }

    pub(crate) fn has_records(&self) -> bool {
        self.all.iter().any(|journal| !journal.ring.records.is_empty())
    }

    /// Reports, once, the journals in which any partition may have lost batches.
    pub(crate) fn report_losses(&self, session: &mut Session) -> Result<(), Failure> {
        if self.was_loss_reported.replace(true) {
            return Ok(());
        }
        for journal in self.all.iter().filter(|journal| journal.has_lost_synced_records()) {
            report_lost_records(session, &journal.file.path)?;
        }
        Ok(())
    }
}

/// Reports that synced records of the journal at `path` are unreadable.
pub(super) fn report_lost_records(session: &mut Session, path: &Path) -> Result<(), Failure> {
    session.record_damage();
    session.print_diagnostic(format_args!(
        "{}: damaged, so the last batches of its partitions may be missing; run corelog-dump \
         journal for details",
        EscapedPath(path)
    ))
}

/// The journal files that are in `dir` now. The directory need not exist.
pub(crate) fn journal_files_in(dir: &Path) -> Result<Vec<Segment>, Failure> {
    let mut journals = Journals { dir: dir.to_owned(), ..Journals::default() };
    match journals.list_files() {
        Err(failure) if failure.is_not_found() => Ok(Vec::new()),
        files => files,
    }
}

/// The data directory whose journal directory is `dir`.
pub(crate) fn data_dir_of_journals(dir: &Path) -> Option<PathBuf> {
    // If the directory is a link to another disk, only the unresolved path leads to the data
    // directory.
    let mut spellings = [std::path::absolute(dir), dir.canonicalize()].into_iter().flatten();
    let dir = spellings.find(|dir| dir.file_name() == Some(OsStr::new(JOURNAL_DIR)))?;
    dir.parent().filter(|root| discover::is_data_dir(root)).map(Path::to_path_buf)
}
