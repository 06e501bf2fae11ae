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

use super::partition::FollowedPartition;
use super::segment::access_options_without_mmap;
use crate::commands::show::RowPrinter;
use crate::failure::Failure;
use crate::scan::journal::directory::journal_files_in;
use crate::scan::journal::follower::{JournalFollower, VerifiedRecord};
use crate::scan::metadata_files::data_dir_of_partition;
use crate::session::Session;

/// The maximum number of bytes that one poll reads from a journal, so that a busy journal does not
/// starve the others.
const BYTES_PER_POLL: u64 = 8 << 20;

pub(super) type FollowedPartitionsByIncarnation<'a> = HashMap<u64, &'a mut FollowedPartition>;

/// The journals that may hold batches of the followed partitions.
#[derive(Default)]
pub(super) struct FollowedJournals {
    dirs: BTreeSet<PathBuf>,
    readers: BTreeMap<PathBuf, JournalReader>,
}

struct JournalReader {
    follower: JournalFollower,
    /// By the incarnation of their partition.
    deferred: HashMap<u64, RecordsToReread>,
}

/// The range of one partition's records that were skipped and must be read again.
struct RecordsToReread {
    /// The positions of the groups that hold the first and the last record.
    first_group: u64,
    last_group: u64,
    offsets: Range<u64>,
}

impl FollowedJournals {
    /// Watches the journal directory that belongs to `partition`, even if it does not exist yet.
    pub(super) fn watch_journal_dir_of(&mut self, partition: &Path) {
        self.dirs.extend(data_dir_of_partition(partition).map(|home| home.join(JOURNAL_DIR)));
    }

    /// Finds where each journal ends now, for [`FollowedJournals::skip_to`].
    pub(super) fn end_positions(&mut self, session: &mut Session) -> Result<Vec<u64>, Failure> {
        self.refresh_readers(session)?;
        self.readers.values_mut().map(|it| it.follower.find_end_position(session)).collect()
    }

    /// Skips each journal up to its position in `ends`, so that each partition starts printing
    /// after the last of its skipped records.
    pub(super) fn skip_to(
        &mut self,
        session: &mut Session,
        ends: &[u64],
        mut tails: FollowedPartitionsByIncarnation<'_>,
    ) -> Result<(), Failure> {
        for (JournalReader { follower: feed, deferred }, end) in self.readers.values_mut().zip(ends)
        {
            let mut skip = |_: &mut Session, record: VerifiedRecord<'_>| {
                match tails.get_mut(&record.incarnation).filter(|tail| tail.is_whole_dir_selected())
                {
                    Some(tail) => tail.start_at(record_offset_range(&record).end),
                    None => defer_record(deferred, &record),
                }
                Ok(())
            };
            while feed.next_group_position() < *end
                && feed.read_groups_and_check_for_more(session, *end, &mut skip)?
            {}
        }
        Ok(())
    }

    /// Prints the new journal records, and returns whether to poll again without waiting.
    pub(super) fn print_records_and_check_for_more(
        &mut self,
        session: &mut Session,
        mut tails: FollowedPartitionsByIncarnation<'_>,
        rows: &mut RowPrinter,
    ) -> Result<bool, Failure> {
        self.refresh_readers(session)?;
        let mut has_more = false;
        for reader in self.readers.values_mut() {
            reader.rewind_to_deferred_records(&mut tails);
            let JournalReader { follower: feed, deferred } = reader;
            let limit = feed.next_group_position() + BYTES_PER_POLL;
            has_more |=
                feed.read_groups_and_check_for_more(session, limit, &mut |session, record| {
                    match tails.get_mut(&record.incarnation) {
                        Some(tail) if record_offset_range(&record).start <= tail.next_offset() => {
                            tail.print(session, rows, record.location, &record.batch)?;
                        }
                        _ => defer_record(deferred, &record),
                    }
                    Ok(())
                })?;
        }
        Ok(has_more)
    }

    /// Opens the journals that an engine has created, and closes the ones that it has removed.
    fn refresh_readers(&mut self, session: &Session) -> Result<(), Failure> {
        self.readers.retain(|_, reader| reader.follower.is_file_still_at_path());
        for dir in &self.dirs {
            for file in journal_files_in(dir)? {
                let Entry::Vacant(entry) = self.readers.entry(file.path.clone()) else { continue };
                match JournalFollower::open(file, access_options_without_mmap(session)) {
                    Err(failure) if failure.is_not_found() => {}
                    feed => {
                        _ = entry
                            .insert(JournalReader { follower: feed?, deferred: HashMap::new() })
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
    fn rewind_to_deferred_records(&mut self, tails: &mut FollowedPartitionsByIncarnation<'_>) {
        self.deferred.retain(|incarnation, deferred| match tails.get_mut(incarnation) {
            _ if deferred.last_group < self.follower.oldest_group_position() => false,
            None => true,
            Some(tail) if tail.next_offset() < deferred.offsets.start => {
                tail.set_pending_journal_record_offset(deferred.offsets.start);
                true
            }
            Some(tail) => {
                if tail.next_offset() < deferred.offsets.end {
                    self.follower.rewind(deferred.first_group);
                }
                false
            }
        });
    }
}

fn record_offset_range(record: &VerifiedRecord<'_>) -> Range<u64> {
    let header = record.batch.header();
    header.base_offset..header.end_offset().unwrap_or(u64::MAX)
}

fn defer_record(deferred: &mut HashMap<u64, RecordsToReread>, record: &VerifiedRecord<'_>) {
    let group = record.group_position;
    let offsets = record_offset_range(record);
    let first = RecordsToReread { first_group: group, last_group: group, offsets: offsets.clone() };
    let all = deferred.entry(record.incarnation).or_insert(first);
    all.last_group = all.last_group.max(group);
    all.offsets.end = all.offsets.end.max(offsets.end);
}
