//! The activity of all shards' journals during a phase.

use corelog::internal::JournalStats;
use schemars::JsonSchema;
use serde::Serialize;

/// How many laps (passes through the journal's capacity) a measurement needs to represent sustained
/// load. Draining starts only after half a lap, so a shorter measurement understates its cost.
pub const STEADY_LAPS: f64 = 5.0;

/// The journals' activity in one round of a phase, or in several rounds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, JsonSchema)]
pub struct JournalUse {
    /// The total capacity of all shards' journals.
    pub capacity_bytes: u64,
    /// The bytes written divided by the capacity. For several rounds, the minimum.
    pub laps: f64,
    /// The number of batches written to the journals.
    pub batches: u64,
    /// Bytes written to the journals, with headers and padding.
    pub written_bytes: u64,
    /// How many times a partition's journaled batches were copied to its segment.
    pub drains: u64,
    /// How many times a partition waited for free space in the journal.
    pub waits: u64,
    /// The bytes not yet drained at the end. For several rounds, the maximum.
    pub backlog_bytes: u64,
}

fn laps(written_bytes: u64, capacity_bytes: u64) -> f64 {
    written_bytes as f64 / capacity_bytes as f64
}

impl JournalUse {
    /// Sums the journals' activity since their creation. Returns `None` if no journal has a file.
    pub fn of(journals: &[JournalStats]) -> Option<JournalUse> {
        let sum = |of: fn(&JournalStats) -> u64| journals.iter().map(of).sum::<u64>();
        let capacity_bytes = sum(|journal| journal.capacity_bytes);
        let written_bytes = sum(|journal| journal.bytes_written);
        (capacity_bytes > 0).then(|| JournalUse {
            capacity_bytes,
            laps: laps(written_bytes, capacity_bytes),
            batches: sum(|journal| journal.batches),
            written_bytes,
            drains: sum(|journal| journal.drains),
            waits: sum(|journal| journal.waits),
            backlog_bytes: sum(|journal| journal.backlog_bytes),
        })
    }

    /// Returns the activity since `before`. If the journals have grown, laps are of their present size.
    #[must_use]
    pub fn since(self, before: JournalUse) -> JournalUse {
        let written_bytes = self.written_bytes - before.written_bytes;
        JournalUse {
            laps: laps(written_bytes, self.capacity_bytes),
            batches: self.batches - before.batches,
            written_bytes,
            drains: self.drains - before.drains,
            waits: self.waits - before.waits,
            ..self
        }
    }

    /// Combines two rounds. Each round begins with empty journals, so the numbers of journal
    /// wraparounds (laps) are not summed.
    pub(super) fn plus(self, other: JournalUse) -> JournalUse {
        JournalUse {
            capacity_bytes: self.capacity_bytes,
            laps: self.laps.min(other.laps),
            batches: self.batches + other.batches,
            written_bytes: self.written_bytes + other.written_bytes,
            drains: self.drains + other.drains,
            waits: self.waits + other.waits,
            backlog_bytes: self.backlog_bytes.max(other.backlog_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_laps_of_a_journal_that_has_grown_are_of_its_present_size() {
        let usage = |capacity_bytes, bytes_written| {
            let mut stats = JournalStats::default();
            (stats.capacity_bytes, stats.bytes_written) = (capacity_bytes, bytes_written);
            JournalUse::of(&[stats]).unwrap()
        };
        assert_eq!(usage(8, 5).since(usage(2, 1)).laps, 0.5);
    }
}
