//! Decides what to do with each journaled batch of a partition, given where its segments end.
//! Performs no I/O.
//!
//! | journal record | treatment |
//! | --- | --- |
//! | below the log's end | skipped; quarantined if its position in the segment is damaged |
//! | above the mark, where the segment is unreadable | kept in the journal, and opening the partition fails |
//! | the log's next batch | replayed |
//! | after a gap, and possibly after a torn write | quarantined |
//! | after a gap, and synced | replayed into a new segment; the gap's offsets are not reused |
//! | synced but damaged | treated as such a gap |
//! | after a tear that an earlier replay recorded | treated as possibly after a torn write, regardless of the journal's current state |

use std::ops::Range;

use bytes::Bytes;
use corelog_format::{JournalTear, Mark, names};
use corelog_io::{IoError, IoOp};

use super::RecoveryContext;
use crate::journal::backlog::BacklogEntry;
use crate::recover::OpenDamage;
use crate::recover::step::RecoveryStep;
use crate::recover::survey::walk::TailWalkResult;
use crate::segment::set::log_path;

/// Returns the step that quarantines `batches`. The file name depends only on the arguments, so
/// repeating the step replaces the earlier copy.
pub(in crate::recover) fn quarantine_step(
    batches: &[BacklogEntry],
    tear: Option<JournalTear>,
) -> Option<RecoveryStep> {
    let first = batches.first()?;
    let name = names::unreplayed_batches_name(
        first.base_offset,
        first.base_timestamp,
        batches.len(),
        tear,
    );
    Some(RecoveryStep::QuarantineBatches(
        name,
        batches.iter().flat_map(|it| &it.bytes).copied().collect(),
    ))
}

/// Returns the journaled batches whose offsets recovery is about to skip because of damage.
///
/// # Errors
/// The segment is unreadable and some of those batches may exist only in the journal. A later
/// attempt may be able to read the segment.
pub(super) fn journaled_batches_in_damaged_range(
    context: &RecoveryContext<'_>,
    walked: &TailWalkResult,
    damage: &[OpenDamage],
) -> Result<Vec<BacklogEntry>, IoError> {
    let RecoveryContext { location, journaled, .. } = context;
    if walked.is_proven_synced() {
        return Ok(Vec::new());
    }
    let from = walked.intact_end.next_offset;
    let to = walked.lowest_possible_end.max_with(walked.highest_possible_end).next_offset;
    let is_skipped = |entry: &&BacklogEntry| {
        !entry.bytes.is_empty() && entry.end_offset() > from && entry.base_offset < to
    };
    let skipped: Vec<BacklogEntry> = journaled.iter().filter(is_skipped).cloned().collect();
    let is_only_copy = skipped
        .last()
        .is_some_and(|last| last.end_offset() > walked.lowest_possible_end.next_offset);
    for damage in damage.iter().filter(|_| is_only_copy) {
        if let OpenDamage::Unreadable { segment, position } = damage {
            let why = format!(
                "unreadable from byte {position}, so the journaled batches cannot be placed; reopen \
                 the partition, or first replace the file with a copy of its readable blocks"
            );
            return Err(IoError::other(IoOp::Read, log_path(&location.dir, *segment), why));
        }
    }
    Ok(skipped)
}

/// A sequence of journaled batches with consecutive offsets.
pub(crate) struct ConsecutiveBatches {
    pub(crate) start_offset: u64,
    pub(crate) entries: Vec<BacklogEntry>,
}

/// Returns the journal's copies of the batches between the segments' durable end `from` and their
/// `end`.
fn journal_copies_of_unsynced_batches(
    entries: &[BacklogEntry],
    from: Mark,
    end: Mark,
) -> Vec<BacklogEntry> {
    let mut next = from.next_offset;
    let mut last_us = from.last_timestamp;
    let continues = |entry: &&BacklogEntry| {
        let is_next = entry.base_offset == next && entry.base_timestamp > last_us;
        (next, last_us) = (entry.end_offset(), entry.base_timestamp);
        is_next
            && next <= end.next_offset
            && !entry.bytes.is_empty()
            && !entry.may_follow_torn_write
    };
    let above = entries.iter().skip_while(|entry| entry.end_offset() <= from.next_offset);
    above.take_while(continues).cloned().collect()
}

pub(crate) struct ReplayPlan {
    /// The sequences of batches to replay. There is at least one, and only the last may be empty.
    pub(crate) batch_sequences: Vec<ConsecutiveBatches>,
    /// The log's end offset after the replay.
    pub(crate) end_offset: u64,
    /// Journaled batches that are also in the segments, but could not be made durable there.
    pub(crate) batches_unsynced_in_segments: Vec<BacklogEntry>,
    /// Valid batches that are not replayed and may exist nowhere else.
    pub(crate) batches_not_to_replay: Vec<BacklogEntry>,
    /// The location of the torn journal write, to be recorded if some `batches_not_to_replay`
    /// batches may follow it.
    pub(crate) tear: Option<JournalTear>,
    /// Offsets that are lost.
    pub(crate) lost_offsets: Vec<Range<u64>>,
    /// New timestamps must be above this, so that a later replay never mistakes an unreplayed batch
    /// for the log's next one.
    pub(crate) timestamp_floor_us: u64,
}

impl ReplayPlan {
    /// Plans the replay of `entries` into segments that end at `end` and are durable below
    /// `unsynced_from`. `is_damaged` is set if recovery found damage in the segments. `salt`
    /// identifies the previous run's journal, if `entries` come from it.
    pub(crate) fn new(
        mut entries: Vec<BacklogEntry>,
        end: Mark,
        unsynced_from: Option<Mark>,
        is_damaged: bool,
        salt: Option<u64>,
        tears: &[JournalTear],
    ) -> ReplayPlan {
        let torn_at = salt.and_then(|salt| JournalTear::first(tears, salt));
        torn_at.inspect(|offset| mark_possibly_torn_from(&mut entries, *offset));
        let copies = unsynced_from
            .map_or_else(Vec::new, |from| journal_copies_of_unsynced_batches(&entries, from, end));
        let mut runs = Vec::new();
        let mut unreplayed = Vec::new();
        let mut lost = Vec::<Range<u64>>::new();
        let mut run = ConsecutiveBatches { start_offset: end.next_offset, entries: Vec::new() };
        let mut next = run.start_offset;
        let mut last_us = None;
        let mut timestamp_floor_us = end.last_timestamp;
        for entry in entries {
            timestamp_floor_us = timestamp_floor_us.max(entry.base_timestamp);
            let is_intact = !entry.bytes.is_empty();
            if entry.end_offset() <= next {
                continue;
            }
            // The mark of a segment that recovery started after damage holds the time of that
            // recovery, not a batch's timestamp.
            let has_recovery_timestamp =
                end.position == 0 && (is_damaged || !entry.may_follow_torn_write);
            let after_us =
                last_us.unwrap_or(if has_recovery_timestamp { 0 } else { end.last_timestamp });
            let fits = is_intact && entry.base_offset >= next && entry.base_timestamp > after_us;
            if entry.may_follow_torn_write && !(fits && entry.base_offset == next) {
                unreplayed.push(entry);
                continue;
            }
            let start = if fits { entry.base_offset } else { entry.end_offset() };
            if start > next {
                match lost.last_mut() {
                    Some(gap) if gap.end == next => gap.end = start,
                    _ => lost.push(next..start),
                }
                let before = std::mem::replace(
                    &mut run,
                    ConsecutiveBatches { start_offset: start, entries: Vec::new() },
                );
                runs.extend((!before.entries.is_empty()).then_some(before));
            }
            next = entry.end_offset();
            if fits {
                last_us = Some(entry.base_timestamp);
                run.entries.push(entry);
            } else if is_intact {
                unreplayed.push(entry);
            }
        }
        runs.push(run);
        let offset = torn_at.map_or(next, |offset| offset.min(next));
        let salt = salt.filter(|_| unreplayed.iter().any(|stray| stray.may_follow_torn_write));
        let tear = salt.map(|salt| JournalTear { offset, salt });
        ReplayPlan {
            batch_sequences: runs,
            end_offset: next,
            batches_unsynced_in_segments: copies,
            batches_not_to_replay: unreplayed,
            tear,
            lost_offsets: lost,
            timestamp_floor_us,
        }
    }
}

/// Marks the entries after `offset` as possibly torn. An earlier replay recorded a torn journal
/// write there, which can no longer be detected because the journal has been damaged since. That
/// damage may also have destroyed batches below `offset`, so an empty entry is inserted to keep
/// their offsets reserved.
fn mark_possibly_torn_from(entries: &mut Vec<BacklogEntry>, offset: u64) {
    let Some(first) =
        entries.iter().position(|it| it.end_offset() > offset && !it.may_follow_torn_write)
    else {
        return;
    };
    let torn = entries.split_off(first);
    entries.push(BacklogEntry {
        bytes: Bytes::new(),
        base_offset: offset,
        message_count: 0,
        ..torn[0]
    });
    let intact = torn.into_iter().filter(|entry| !entry.bytes.is_empty());
    entries.extend(intact.map(|entry| BacklogEntry { may_follow_torn_write: true, ..entry }));
}
