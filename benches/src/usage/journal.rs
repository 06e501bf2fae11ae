//! What the journals of all shards did in a phase.

use corelog::stats::JournalStats;
use serde::Serialize;

/// Laps from which drains weigh as they do under sustained load. The first half lap has none.
pub const STEADY_LAPS: f64 = 5.0;

/// The journals' work in one round of a phase, or in several.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct JournalUse {
    /// Of all shards together.
    pub capacity_bytes: u64,
    /// Bytes written over that capacity; of several rounds, the fewest.
    pub laps: f64,
    /// Batches journaled.
    pub batches: u64,
    /// Bytes written to the journals, with headers and padding.
    pub written_bytes: u64,
    /// Times a partition's batches were copied to its segment.
    pub drains: u64,
    /// Times a partition waited for room.
    pub waits: u64,
    /// Bytes not yet drained at the end; of several rounds, the most.
    pub backlog_bytes: u64,
}

impl JournalUse {
    /// What these journals did since they were created; None if none has a file.
    pub fn of(journals: &[JournalStats]) -> Option<JournalUse> {
        let sum = |of: fn(&JournalStats) -> u64| journals.iter().map(of).sum::<u64>();
        let capacity_bytes = sum(|journal| journal.capacity_bytes);
        let written_bytes = sum(|journal| journal.bytes_written);
        (capacity_bytes > 0).then(|| JournalUse {
            capacity_bytes,
            laps: written_bytes as f64 / capacity_bytes as f64,
            batches: sum(|journal| journal.batches),
            written_bytes,
            drains: sum(|journal| journal.drains),
            waits: sum(|journal| journal.waits),
            backlog_bytes: sum(|journal| journal.backlog_bytes),
        })
    }

    /// What was added since `before`.
    #[must_use]
    pub fn since(self, before: JournalUse) -> JournalUse {
        JournalUse {
            laps: self.laps - before.laps,
            batches: self.batches - before.batches,
            written_bytes: self.written_bytes - before.written_bytes,
            drains: self.drains - before.drains,
            waits: self.waits - before.waits,
            ..self
        }
    }

    /// Two rounds as one. Each begins with empty journals, so their laps do not add up.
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
