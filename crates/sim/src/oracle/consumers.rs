//! The oracle's model of stored consumer offsets.
//!
//! | guarantee | checked in |
//! | --- | --- |
//! | a read returns the last stored offset; a refused store changes nothing | [`Oracle::verify_offset_and_detect_rollback`] |
//! | an offset that was acknowledged as durable survives every crash | [`Oracle::record_offset_stored`] |
//! | a recovered offset is durable within a second, or when the partition is closed | `ConsumerOffsets::record_open` |
//! | any other offset is durable within a second, or is lost with all later stores | [`Oracle::mark_old_offsets_durable`] |
//! | recovery permanently lowers an offset that is beyond the log's end | `ConsumerOffsets::record_open` |
//! | auto-commit never lowers an offset | [`Oracle::record_auto_commit`] |

use std::collections::{BTreeMap, BTreeSet};

use corelog_storage::ConsumerKey;

use super::{Oracle, Violation};

/// Without faults, any stored offset is durable after this time. The guarantee is one second, and
/// the rest allows for the write itself.
const OFFSET_DURABLE_AFTER_US: u64 = 2_000_000;

/// A possible value of a consumer's stored offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OffsetValue {
    Absent,
    At(u64),
    /// The value is unknown, for example because a response was lost.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
struct OffsetUpdate {
    value: OffsetValue,
    at_us: u64,
}

/// An update with any value, which does not become durable as time passes.
const UNKNOWN_UPDATE: OffsetUpdate = OffsetUpdate { value: OffsetValue::Unknown, at_us: u64::MAX };

/// The values that one consumer's offset may have had since the partition was opened, oldest first.
#[derive(Debug, Clone, Default)]
struct OffsetHistory {
    updates: Vec<OffsetUpdate>,
    /// Attempts to store an offset are numbered consecutively, and this is the number of
    /// `updates[0]`. Opening the partition rebuilds `updates`, after which responses to
    /// lower-numbered attempts are ignored.
    attempt_number_of_first_update: usize,
    /// The current value is that of the update at this index of `updates`, or of a later one.
    oldest_possibly_current_update_index: usize,
    /// The value after a crash is that of the update at this index of `updates`, or of a later one.
    last_durable_update_index: usize,
    /// Nothing was stored since the partition was opened, so a read returns the value recovered
    /// from disk.
    is_unchanged_since_open: bool,
    /// Recovery may have failed to read the offset, and it has not been overwritten since. A later
    /// recovery may still find the old value.
    was_unreadable: bool,
    /// The consumer group is being deleted, so the offset may disappear at any moment.
    is_group_deletion_pending: bool,
}

impl OffsetHistory {
    fn possible_values(&self) -> impl Iterator<Item = OffsetValue> + '_ {
        self.updates[self.oldest_possibly_current_update_index..].iter().map(|update| update.value)
    }

    fn is_certainly_absent(&self) -> bool {
        self.possible_values().all(|value| value == OffsetValue::Absent)
    }

    /// Returns the highest possible current offset, or `None` if there may be no offset.
    fn highest_possible_offset(&self) -> Option<u64> {
        self.possible_values().try_fold(0, |highest, value| match value {
            // No log contains this offset, so storing it is always refused.
            OffsetValue::At(u64::MAX) => Some(highest),
            OffsetValue::At(offset) => Some(offset.max(highest)),
            OffsetValue::Absent | OffsetValue::Unknown => None,
        })
    }
}

/// A `ConsumerKey` as an ordered map key: its kind and id.
type ConsumerKindAndId = (u8, u32);

fn sort_key(consumer: ConsumerKey) -> ConsumerKindAndId {
    (consumer.kind.code(), consumer.id)
}

/// The possible stored offsets of all consumers of one partition.
#[derive(Debug, Default)]
pub(super) struct ConsumerOffsets {
    histories: BTreeMap<ConsumerKindAndId, OffsetHistory>,
    /// Incremented when the deletion of a consumer group begins, and when it ends.
    group_deletion_version: u64,
    /// The number of attempts to store or delete an offset.
    update_attempts: u64,
}

impl ConsumerOffsets {
    /// Records that the partition was opened and its log ends at `end`. With `had_read_errors`, a
    /// recovered offset may have any value. A recovered offset may be a killed process's unsynced
    /// write, so it is durable only a second after `at_us`. Returns the number of possible offsets
    /// that were lowered to fit the log.
    pub(super) fn record_open(&mut self, end: u64, had_read_errors: bool, at_us: u64) -> u64 {
        let mut lowered = 0;
        for history in self.histories.values_mut() {
            let first_attempt = history.attempt_number_of_first_update + history.updates.len();
            let mut updates: Vec<OffsetUpdate> =
                history.updates.split_off(history.last_durable_update_index);
            for update in &mut updates {
                update.at_us = at_us;
                if let OffsetValue::At(offset) = &mut update.value {
                    lowered += u64::from(*offset >= end);
                    match end.checked_sub(1) {
                        Some(last) => *offset = (*offset).min(last),
                        None => update.value = OffsetValue::Absent,
                    }
                }
            }
            if had_read_errors {
                updates.push(UNKNOWN_UPDATE);
            }
            updates.dedup_by_key(|update| update.value);
            *history = OffsetHistory {
                updates,
                attempt_number_of_first_update: first_attempt,
                is_unchanged_since_open: true,
                was_unreadable: had_read_errors,
                ..OffsetHistory::default()
            };
        }
        lowered
    }

    /// Records a crash. Offsets that were not yet durable no longer become durable as time passes.
    pub(super) fn record_crash(&mut self) {
        let updates = self.histories.values_mut().flat_map(|history| &mut history.updates);
        updates.for_each(|update| update.at_us = u64::MAX);
    }

    /// Records a clean close, which makes the current offsets durable.
    pub(super) fn record_close(&mut self) {
        let history = self.histories.values_mut().filter(|history| !history.was_unreadable);
        history.for_each(|history| {
            history.last_durable_update_index = history.oldest_possibly_current_update_index
        });
    }

    /// Returns an upper bound of the lowest stored offset, or `None` unless some consumer certainly
    /// has an offset.
    pub(super) fn slowest_consumer_offset_upper_bound(&self) -> Option<u64> {
        self.histories.values().filter_map(OffsetHistory::highest_possible_offset).min()
    }

    /// Returns a lower bound of the lowest stored offset, or `None` if certainly no consumer has an
    /// offset.
    pub(super) fn slowest_consumer_offset_lower_bound(&self) -> Option<u64> {
        let least = |value| match value {
            OffsetValue::Absent => None,
            OffsetValue::At(offset) => Some(offset),
            OffsetValue::Unknown => Some(0),
        };
        self.histories.values().flat_map(OffsetHistory::possible_values).filter_map(least).min()
    }

    fn history_mut(&mut self, consumer: ConsumerKey) -> &mut OffsetHistory {
        self.histories.entry(sort_key(consumer)).or_insert_with(|| OffsetHistory {
            updates: vec![OffsetUpdate { value: OffsetValue::Absent, at_us: 0 }],
            ..OffsetHistory::default()
        })
    }
}

impl Oracle {
    /// Records that `consumer` is about to store `value`. No other actor may store an offset for
    /// it. Returns the attempt's number.
    pub(crate) fn record_offset_update_attempt(
        &mut self,
        consumer: ConsumerKey,
        value: OffsetValue,
        at_us: u64,
    ) -> usize {
        self.consumers.update_attempts += 1;
        let history = self.consumers.history_mut(consumer);
        history.is_unchanged_since_open = false;
        history.updates.push(OffsetUpdate { value, at_us });
        let attempt = history.attempt_number_of_first_update + history.updates.len() - 1;
        self.raise_slowest_consumer_bound();
        attempt
    }

    /// Records that an unfinished open may have replaced the offsets, because it could not read them.
    pub(crate) fn allow_replacement_of_unreadable_offsets(&mut self) {
        for history in self.consumers.histories.values_mut() {
            history.updates.push(UNKNOWN_UPDATE);
        }
        self.raise_slowest_consumer_bound();
    }

    /// Records that the attempt changed nothing.
    pub(crate) fn record_offset_update_refusal(&mut self, consumer: ConsumerKey, attempt: usize) {
        let history = self.consumers.history_mut(consumer);
        let Some(attempt) = attempt.checked_sub(history.attempt_number_of_first_update) else {
            return;
        };
        if attempt < history.updates.len()
            && history.oldest_possibly_current_update_index < attempt
            && !history.is_group_deletion_pending
        {
            history.updates.remove(attempt);
        }
    }

    /// Records that the attempt took effect, so the current value comes from it or from a later
    /// attempt.
    pub(crate) fn record_offset_stored(
        &mut self,
        consumer: ConsumerKey,
        attempt: usize,
        durable: bool,
    ) {
        let history = self.consumers.history_mut(consumer);
        let Some(attempt) = attempt.checked_sub(history.attempt_number_of_first_update) else {
            return;
        };
        if history.is_group_deletion_pending || attempt >= history.updates.len() {
            return;
        }
        history.oldest_possibly_current_update_index =
            history.oldest_possibly_current_update_index.max(attempt);
        history.was_unreadable = false;
        if durable {
            history.last_durable_update_index = history.last_durable_update_index.max(attempt);
        }
        self.raise_slowest_consumer_bound();
    }

    /// Records the start or end of a consumer group's deletion, during which its offset may
    /// disappear at any moment.
    pub(crate) fn set_offset_deletion_pending(&mut self, consumer: ConsumerKey, is_pending: bool) {
        self.consumers.group_deletion_version += 1;
        let history = self.consumers.history_mut(consumer);
        history.is_group_deletion_pending = is_pending;
        history.is_unchanged_since_open = false;
        history.updates.push(UNKNOWN_UPDATE);
        self.raise_slowest_consumer_bound();
    }

    /// Records that a poll with auto-commit served `consumer` up to `last`, and replied at `at_us`. It
    /// may have waited for messages until then. With `may_fail`, the commit may have had no effect,
    /// for example because of the consumer limit or a close.
    pub(crate) fn record_auto_commit(
        &mut self,
        consumer: ConsumerKey,
        attempt: usize,
        last: u64,
        may_fail: bool,
        at_us: u64,
    ) {
        let history = self.consumers.history_mut(consumer);
        let Some(attempt) = attempt.checked_sub(history.attempt_number_of_first_update) else {
            return;
        };
        let Some(OffsetValue::Unknown) = history.updates.get(attempt).map(|update| update.value)
        else {
            return;
        };
        // A concurrent change may have been applied before or after this commit.
        if history.is_group_deletion_pending || history.updates.len() > attempt + 1 {
            return;
        }
        let before: Vec<OffsetValue> = history.updates
            [history.oldest_possibly_current_update_index..attempt]
            .iter()
            .map(|update| update.value)
            .collect();
        let mut after: Vec<OffsetValue> = Vec::new();
        for value in before {
            after.push(match value {
                OffsetValue::At(offset) => OffsetValue::At(offset.max(last)),
                OffsetValue::Absent => OffsetValue::At(last),
                OffsetValue::Unknown => OffsetValue::Unknown,
            });
            if may_fail {
                after.push(value);
            }
        }
        let mut seen = BTreeSet::new();
        after.retain(|value| seen.insert(*value));
        history.updates.truncate(attempt);
        history.oldest_possibly_current_update_index = history.updates.len();
        history.updates.extend(after.into_iter().map(|value| OffsetUpdate { value, at_us }));
    }

    /// Checks the offset that a read returned for `consumer`. `version_at_request` is the value of
    /// [`Oracle::group_deletion_version`] when the request was sent. Returns true if a crash lost a
    /// newer offset.
    pub(crate) fn verify_offset_and_detect_rollback(
        &mut self,
        consumer: ConsumerKey,
        reported: Option<u64>,
        version_at_request: u64,
    ) -> Result<bool, Violation> {
        let end = self.known_end_offset();
        // A group deletion may have changed the offset while the response was in flight.
        let still_holds = self.consumers.group_deletion_version == version_at_request;
        let history = self.consumers.history_mut(consumer);
        let value = reported.map_or(OffsetValue::Absent, OffsetValue::At);
        let fits = history.possible_values().any(|one| match one {
            OffsetValue::Unknown => reported.is_none_or(|offset| offset < end.max(1)),
            one => one == value,
        });
        if !fits {
            let possible: Vec<_> = history.possible_values().collect();
            return Err(format!("{consumer:?} has stored {reported:?}, not one of {possible:?}"));
        }
        let newest = history.updates.last().map(|update| update.value);
        let is_older = history.is_unchanged_since_open
            && newest != Some(value)
            && newest != Some(OffsetValue::Unknown);
        if !history.is_group_deletion_pending && still_holds {
            let at_us = history.updates[history.oldest_possibly_current_update_index..]
                .iter()
                .map(|update| update.at_us)
                .max()
                .unwrap_or(0);
            history.updates.push(OffsetUpdate { value, at_us });
            history.oldest_possibly_current_update_index = history.updates.len() - 1;
            self.raise_slowest_consumer_bound();
        }
        Ok(is_older)
    }

    /// Returns a counter of the attempts to store or delete an offset.
    pub(crate) fn offset_update_attempts(&self) -> u64 {
        self.consumers.update_attempts
    }

    /// Returns a counter that changes when the deletion of a consumer group begins or ends.
    pub(crate) fn group_deletion_version(&self) -> u64 {
        self.consumers.group_deletion_version
    }

    /// Returns the consumer's stored offset: `Some(None)` if it has none, and `None` if the oracle
    /// is not certain.
    pub(crate) fn stored_offset_if_known(&self, consumer: ConsumerKey) -> Option<Option<u64>> {
        let Some(history) = self.consumers.histories.get(&sort_key(consumer)) else {
            return Some(None);
        };
        let mut possible = history.possible_values();
        let first = possible.next()?;
        let is_sure = !history.is_group_deletion_pending && possible.all(|value| value == first);
        match first {
            _ if !is_sure => None,
            OffsetValue::Unknown => None,
            OffsetValue::Absent => Some(None),
            OffsetValue::At(offset) => Some(Some(offset)),
        }
    }

    pub(crate) fn may_have_no_offset(&self, consumer: ConsumerKey) -> bool {
        let history = self.consumers.histories.get(&sort_key(consumer));
        history.is_none_or(|history| {
            history.possible_values().any(|value| !matches!(value, OffsetValue::At(_)))
        })
    }

    /// Returns the number of other consumers that may have a stored offset.
    pub(crate) fn other_consumer_count(&self, consumer: ConsumerKey) -> usize {
        let others = self.consumers.histories.iter().filter(|(of, _)| **of != sort_key(consumer));
        others.filter(|(_, history)| !history.is_certainly_absent()).count()
    }

    /// Marks offsets that are older than `OFFSET_DURABLE_AFTER_US` as durable. Called when a
    /// process without faults ends.
    pub(crate) fn mark_old_offsets_durable(&mut self, now_us: u64) {
        for history in self.consumers.histories.values_mut() {
            let at_us = history.updates[history.oldest_possibly_current_update_index].at_us;
            if !history.was_unreadable && at_us.saturating_add(OFFSET_DURABLE_AFTER_US) <= now_us {
                history.last_durable_update_index = history
                    .last_durable_update_index
                    .max(history.oldest_possibly_current_update_index);
            }
        }
    }
}
