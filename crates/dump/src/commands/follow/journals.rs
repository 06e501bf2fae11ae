//! Passes the new records of the journals to the partitions that are followed.
//!
//! A record is deferred if its partition is not known yet, or if the partition's earlier batches
//! have not been printed yet. Only the position of the first such record is kept, and the journal
//! is read again from there once the partition is ready. Memory therefore grows with the number of
//! partitions, not with their backlogs.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::path::{Path, PathBuf};

use corelog_format::JOURNAL_DIR;

use super::segment::unmapped_access;
use super::partition::PartitionTail;
use crate::commands::show::RowPrinter;
use crate::failure::Failure;
use crate::scan::journal::follower::{JournalFeed, Record};
use crate::scan::journal::directory::files_in;
use crate::scan::metadata_files::data_dir;
use crate::session::Session;

/// The maximum number of bytes that one poll reads from a journal, so that a busy journal does not
/// starve the others.
const BYTES_PER_POLL: u64 = 8 << 20;

pub(super) type TailsByIncarnation<'a> = HashMap<u64, &'a mut PartitionTail>;

/// The journals that may hold batches of the followed partitions.
#[derive(Default)]
pub(super) struct FollowedJournals {
    dirs: BTreeSet<PathBuf>,
    readers: BTreeMap<PathBuf, JournalReader>,
}

struct JournalReader {
    feed: JournalFeed,
    deferred: HashMap<u64, DeferredRecords>,
}

/// The range of one partition's records that were skipped and must be read again.
struct DeferredRecords {
    first_group: u64,
    last_group: u64,
    offsets: Range<u64>,
}

impl FollowedJournals {
    /// Watches the journal directory that belongs to `partition`, even if it does not exist yet.
    pub(super) fn watch(&mut self, partition: &Path) {
        self.dirs.extend(data_dir(partition).map(|home| home.join(JOURNAL_DIR)));
    }

    /// Finds where each journal ends now, for [`FollowedJournals::skip_to`].
    pub(super) fn end_positions(&mut self, session: &mut Session) -> Result<Vec<u64>, Failure> {
        self.refresh_readers(session)?;
        self.readers.values_mut().map(|it| it.feed.end(session)).collect()
    }

    /// Skips each journal up to its position in `ends`, so that each partition starts printing
    /// after the last of its skipped records.
    pub(super) fn skip_to(
        &mut self,
        session: &mut Session,
        ends: &[u64],
        mut tails: TailsByIncarnation<'_>,
    ) -> Result<(), Failure> {
        for (JournalReader { feed, deferred }, end) in self.readers.values_mut().zip(ends) {
            let mut skip = |_: &mut Session, record: Record<'_>| {
                match tails.get_mut(&record.incarnation).filter(|tail| tail.is_whole_partition()) {
                    Some(tail) => tail.start_at(offsets(&record).end),
                    None => defer(deferred, &record),
                }
                Ok(())
            };
            while feed.position() < *end && feed.read_to(session, *end, &mut skip)? {}
        }
        Ok(())
    }

    /// Prints the new journal records, and returns whether to poll again without waiting.
    pub(super) fn poll(
        &mut self,
        session: &mut Session,
        mut tails: TailsByIncarnation<'_>,
        rows: &mut RowPrinter,
    ) -> Result<bool, Failure> {
        self.refresh_readers(session)?;
        let mut has_more = false;
        for reader in self.readers.values_mut() {
            reader.resume_deferred(&mut tails);
            let JournalReader { feed, deferred } = reader;
            let limit = feed.position() + BYTES_PER_POLL;
            has_more |= feed.read_to(session, limit, &mut |session, record| {
                match tails.get_mut(&record.incarnation) {
                    Some(tail) if offsets(&record).start <= tail.next_offset() => {
                        tail.print(session, rows, record.at, &record.batch)?;
                    }
                    _ => defer(deferred, &record),
                }
                Ok(())
            })?;
        }
        Ok(has_more)
    }

    /// Opens the journals that an engine has created, and closes the ones that it has removed.
    fn refresh_readers(&mut self, session: &Session) -> Result<(), Failure> {
        self.readers.retain(|_, reader| reader.feed.is_current());
        for dir in &self.dirs {
            for file in files_in(dir)? {
                let Entry::Vacant(entry) = self.readers.entry(file.path.clone()) else { continue };
                match JournalFeed::open(file, unmapped_access(session)) {
                    Err(failure) if failure.is_not_found() => {}
                    feed => {
                        _ = entry.insert(JournalReader { feed: feed?, deferred: HashMap::new() })
                    }
                }
            }
        }
        Ok(())
    }
}

impl JournalReader {
    /// Rewinds to the deferred records that can be printed now, and forgets deferred records that
    /// were drained to segments.
    fn resume_deferred(&mut self, tails: &mut TailsByIncarnation<'_>) {
        self.deferred.retain(|incarnation, deferred| match tails.get_mut(incarnation) {
            _ if deferred.last_group < self.feed.start() => false,
            None => true,
            Some(tail) if tail.next_offset() < deferred.offsets.start => {
                tail.journal_resumes_at(deferred.offsets.start);
                true
            }
            Some(tail) => {
                if tail.next_offset() < deferred.offsets.end {
                    self.feed.rewind(deferred.first_group);
                }
                false
            }
        });
    }
}

fn offsets(record: &Record<'_>) -> Range<u64> {
    let header = record.batch.header();
    header.base_offset..header.end_offset().unwrap_or(u64::MAX)
}

fn defer(deferred: &mut HashMap<u64, DeferredRecords>, record: &Record<'_>) {
    let (group, offsets) = (record.group, offsets(record));
    let first = DeferredRecords { first_group: group, last_group: group, offsets: offsets.clone() };
    let all = deferred.entry(record.incarnation).or_insert(first);
    all.last_group = all.last_group.max(group);
    all.offsets.end = all.offsets.end.max(offsets.end);
}
