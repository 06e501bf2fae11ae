//! What consumers may have stored.
//!
//! | the contract | here |
//! | --- | --- |
//! | what is told is what was stored last; a refused store changes nothing | [`Oracle::offset_told`] |
//! | an offset that was answered as durable survives every crash | [`Oracle::offset_stored`] |
//! | what an opening finds is durable within a second, or when it is closed | `Consumers::opened` |
//! | else it is durable within a second, or lost with everything that was stored after it | [`Oracle::offsets_aged`] |
//! | never above the end of a log that was opened, and for good | `Consumers::opened` |
//! | auto-commit never goes back | [`Oracle::auto_stored`] |

use std::collections::{BTreeMap, BTreeSet};

use corelog_storage::ConsumerKey;

use super::{Oracle, Violation};

/// Without faults a store that nobody waits for is durable after this; promised is a second, and
/// the store itself takes time.
const DURABLE_AFTER_US: u64 = 2_000_000;

/// What may be stored for somebody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OffsetValue {
    Nothing,
    At(u64),
    /// Nobody knows: an answer was lost.
    Anything,
}

#[derive(Debug, Clone, Copy)]
struct OffsetUpdate {
    value: OffsetValue,
    at_us: u64,
}

/// What one of them has stored: everything since it was known for sure, in order.
#[derive(Debug, Clone)]
struct OffsetHistory {
    updates: Vec<OffsetUpdate>,
    /// The number of the attempt at `set[0]`. An opening rebuilds `set`, and earlier numbers become void.
    first_attempt: usize,
    /// In force is one from here on.
    current_from: usize,
    /// A crash leaves one from here on.
    durable_from: usize,
    /// Nothing was stored since the opening: what is told is what the disk has.
    is_unchanged_since_open: bool,
    /// The disk did not give everything back at the opening, and nothing was stored over it since: a
    /// later opening may find what this one did not.
    was_unreadable: bool,
    /// Somebody else may change it at any moment.
    is_deletion_pending: bool,
}

impl Default for OffsetHistory {
    fn default() -> Self {
        let updates = vec![OffsetUpdate { value: OffsetValue::Nothing, at_us: 0 }];
        OffsetHistory {
            updates,
            first_attempt: 0,
            current_from: 0,
            durable_from: 0,
            is_unchanged_since_open: false,
            was_unreadable: false,
            is_deletion_pending: false,
        }
    }
}

impl OffsetHistory {
    fn possible_values(&self) -> impl Iterator<Item = OffsetValue> + '_ {
        self.updates[self.current_from..].iter().map(|set| set.value)
    }

    fn is_certainly_absent(&self) -> bool {
        self.possible_values().all(|value| value == OffsetValue::Nothing)
    }

    /// The highest that may be in force; `None` where nothing may be.
    fn highest(&self) -> Option<u64> {
        self.possible_values().try_fold(0, |highest, value| match value {
            // No log has it, so it is refused.
            OffsetValue::At(u64::MAX) => Some(highest),
            OffsetValue::At(offset) => Some(offset.max(highest)),
            OffsetValue::Nothing | OffsetValue::Anything => None,
        })
    }
}

/// A number for each, in a map's order.
type SortKey = (u8, u32);

fn sort_key(consumer: ConsumerKey) -> SortKey {
    (consumer.kind.code(), consumer.id)
}

/// All that is stored in one partition.
#[derive(Debug, Default)]
pub(super) struct ConsumerOffsets {
    histories: BTreeMap<SortKey, OffsetHistory>,
    /// How often somebody else was about to forget, or had forgotten, what is stored.
    external_changes: u64,
    /// How often something was to be stored.
    attempts: u64,
}

impl ConsumerOffsets {
    /// The log ends at `end` at an opening. With `lost` nobody knows what the disk gave back.
    /// What it finds may be a killed process's, and not durable for a second from `at_us` on. Answers
    /// how many were put down.
    pub(super) fn record_open(&mut self, end: u64, lost: bool, at_us: u64) -> u64 {
        let mut lowered = 0;
        for history in self.histories.values_mut() {
            let first_attempt = history.first_attempt + history.updates.len();
            let mut updates: Vec<OffsetUpdate> = history.updates.split_off(history.durable_from);
            for update in &mut updates {
                update.at_us = at_us;
                if let OffsetValue::At(offset) = &mut update.value {
                    lowered += u64::from(*offset >= end);
                    match end.checked_sub(1) {
                        Some(last) => *offset = (*offset).min(last),
                        None => update.value = OffsetValue::Nothing,
                    }
                }
            }
            if lost {
                updates.push(OffsetUpdate { value: OffsetValue::Anything, at_us: u64::MAX });
            }
            updates.dedup_by_key(|update| update.value);
            *history = OffsetHistory {
                updates,
                first_attempt,
                is_unchanged_since_open: true,
                was_unreadable: lost,
                ..OffsetHistory::default()
            };
        }
        lowered
    }

    /// What was in memory is gone, however much time passes before the next opening.
    pub(super) fn record_crash(&mut self) {
        let sets = self.histories.values_mut().flat_map(|history| &mut history.updates);
        sets.for_each(|set| set.at_us = u64::MAX);
    }

    /// The partition was closed in order: what is in force is durable.
    pub(super) fn record_close(&mut self) {
        let history = self.histories.values_mut().filter(|history| !history.was_unreadable);
        history.for_each(|history| history.durable_from = history.current_from);
    }

    /// The highest that the lowest stored offset may be; `None` where perhaps nobody stored one.
    pub(super) fn lowest_offset_upper_bound(&self) -> Option<u64> {
        self.histories.values().filter_map(OffsetHistory::highest).min()
    }

    /// The lowest that it may be; `None` where surely nobody stored one.
    pub(super) fn lowest_offset_lower_bound(&self) -> Option<u64> {
        let least = |value| match value {
            OffsetValue::Nothing => None,
            OffsetValue::At(offset) => Some(offset),
            OffsetValue::Anything => Some(0),
        };
        self.histories.values().flat_map(OffsetHistory::possible_values).filter_map(least).min()
    }

    fn history_mut(&mut self, consumer: ConsumerKey) -> &mut OffsetHistory {
        self.histories.entry(sort_key(consumer)).or_default()
    }
}

impl Oracle {
    /// `who` is about to store `value`, as the only one who stores for it. The answer names the
    /// attempt.
    pub(crate) fn record_offset_attempt(
        &mut self,
        consumer: ConsumerKey,
        value: OffsetValue,
        at_us: u64,
    ) -> usize {
        self.consumers.attempts += 1;
        let history = self.consumers.history_mut(consumer);
        history.is_unchanged_since_open = false;
        history.updates.push(OffsetUpdate { value, at_us });
        let attempt = history.first_attempt + history.updates.len() - 1;
        self.update_consumer_barrier();
        attempt
    }

    /// The attempt has changed nothing.
    pub(crate) fn record_offset_refusal(&mut self, consumer: ConsumerKey, attempt: usize) {
        let history = self.consumers.history_mut(consumer);
        let Some(attempt) = attempt.checked_sub(history.first_attempt) else { return };
        if attempt < history.updates.len()
            && history.current_from < attempt
            && !history.is_deletion_pending
        {
            history.updates.remove(attempt);
        }
    }

    /// The attempt is in force, or what was stored behind it.
    pub(crate) fn record_offset_stored(
        &mut self,
        consumer: ConsumerKey,
        attempt: usize,
        durable: bool,
    ) {
        let history = self.consumers.history_mut(consumer);
        let Some(attempt) = attempt.checked_sub(history.first_attempt) else { return };
        if history.is_deletion_pending || attempt >= history.updates.len() {
            return;
        }
        history.current_from = history.current_from.max(attempt);
        history.was_unreadable = false;
        if durable {
            history.durable_from = history.durable_from.max(attempt);
        }
        self.update_consumer_barrier();
    }

    /// Somebody else may from now on forget what `who` has stored, or has done so.
    pub(crate) fn set_offset_deletion_pending(&mut self, consumer: ConsumerKey, is_pending: bool) {
        self.consumers.external_changes += 1;
        let history = self.consumers.history_mut(consumer);
        history.is_deletion_pending = is_pending;
        history.is_unchanged_since_open = false;
        history.updates.push(OffsetUpdate { value: OffsetValue::Anything, at_us: u64::MAX });
        self.update_consumer_barrier();
    }

    /// A poll has served `who` up to `last` and was to commit that. `may_fail`: it may have been one
    /// too many, or too late.
    pub(crate) fn record_auto_commit(
        &mut self,
        consumer: ConsumerKey,
        attempt: usize,
        last: u64,
        may_fail: bool,
    ) {
        let history = self.consumers.history_mut(consumer);
        let Some(attempt) = attempt.checked_sub(history.first_attempt) else { return };
        let Some(OffsetValue::Anything) = history.updates.get(attempt).map(|set| set.value) else {
            return;
        };
        // What somebody else did meanwhile may have come before it or behind it.
        if history.is_deletion_pending || history.updates.len() > attempt + 1 {
            return;
        }
        let at_us = history.updates[attempt].at_us;
        let before: Vec<OffsetValue> =
            history.updates[history.current_from..attempt].iter().map(|set| set.value).collect();
        let mut after: Vec<OffsetValue> = Vec::new();
        for value in before {
            after.push(match value {
                OffsetValue::At(offset) => OffsetValue::At(offset.max(last)),
                OffsetValue::Nothing => OffsetValue::At(last),
                OffsetValue::Anything => OffsetValue::Anything,
            });
            if may_fail {
                after.push(value);
            }
        }
        let mut seen = BTreeSet::new();
        after.retain(|value| seen.insert(*value));
        history.updates.truncate(attempt);
        history.current_from = history.updates.len();
        history.updates.extend(after.into_iter().map(|value| OffsetUpdate { value, at_us }));
    }

    /// `who` has been told that this is stored, having asked when [`Oracle::loosened`] was
    /// `loosened`. True where a crash has taken something newer.
    pub(crate) fn check_stored_offset(
        &mut self,
        consumer: ConsumerKey,
        reported: Option<u64>,
        external_changes: u64,
    ) -> Result<bool, Violation> {
        let end = self.known_end();
        // Others may have changed it while the answer was on its way.
        let still_holds = self.consumers.external_changes == external_changes;
        let history = self.consumers.history_mut(consumer);
        let value = reported.map_or(OffsetValue::Nothing, OffsetValue::At);
        let fits = history.possible_values().any(|one| match one {
            OffsetValue::Anything => reported.is_none_or(|offset| offset < end.max(1)),
            one => one == value,
        });
        if !fits {
            let possible: Vec<_> = history.possible_values().collect();
            return Err(format!("{consumer:?} has stored {reported:?}, not one of {possible:?}"));
        }
        let newest = history.updates.last().map(|set| set.value);
        let is_older = history.is_unchanged_since_open
            && newest != Some(value)
            && newest != Some(OffsetValue::Anything);
        if !history.is_deletion_pending && still_holds {
            let at_us = history.updates[history.current_from..]
                .iter()
                .map(|set| set.at_us)
                .max()
                .unwrap_or(0);
            history.updates.push(OffsetUpdate { value, at_us });
            history.current_from = history.updates.len() - 1;
            self.update_consumer_barrier();
        }
        Ok(is_older)
    }

    /// A number that changes whenever something is to be stored.
    pub(crate) fn offset_attempts(&self) -> u64 {
        self.consumers.attempts
    }

    /// A number that changes when others change what is stored.
    pub(crate) fn external_offset_changes(&self) -> u64 {
        self.consumers.external_changes
    }

    /// The one offset that `who` has stored, where that is known.
    pub(crate) fn known_offset(&self, consumer: ConsumerKey) -> Option<Option<u64>> {
        let Some(history) = self.consumers.histories.get(&sort_key(consumer)) else {
            return Some(None);
        };
        let mut possible = history.possible_values();
        let first = possible.next()?;
        let is_sure = !history.is_deletion_pending && possible.all(|value| value == first);
        match first {
            _ if !is_sure => None,
            OffsetValue::Anything => None,
            OffsetValue::Nothing => Some(None),
            OffsetValue::At(offset) => Some(Some(offset)),
        }
    }

    /// Whether nothing may be stored for `who`.
    pub(crate) fn may_have_no_offset(&self, consumer: ConsumerKey) -> bool {
        let history = self.consumers.histories.get(&sort_key(consumer));
        history.is_none_or(|history| {
            history.possible_values().any(|value| !matches!(value, OffsetValue::At(_)))
        })
    }

    /// How many others may have something stored.
    pub(crate) fn other_consumer_count(&self, consumer: ConsumerKey) -> usize {
        let others = self.consumers.histories.iter().filter(|(of, _)| **of != sort_key(consumer));
        others.filter(|(_, history)| !history.is_certainly_absent()).count()
    }

    /// A life without faults ends: what is older than a second is durable.
    pub(crate) fn mark_old_offsets_durable(&mut self, now_us: u64) {
        for history in self.consumers.histories.values_mut() {
            let at_us = history.updates[history.current_from].at_us;
            if !history.was_unreadable && at_us.saturating_add(DURABLE_AFTER_US) <= now_us {
                history.durable_from = history.durable_from.max(history.current_from);
            }
        }
    }
}
