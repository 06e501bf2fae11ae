//! The engine's clock record: a persisted upper bound on the timestamps that shards have assigned.

use crate::layout::{Field, clock_record as at};
use crate::slots::{self, SLOT_LEN, Slot, SlotError, SlotRecord};

/// A durable upper bound on the engine's timestamps. It is raised before any timestamp exceeds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockRecord {
    /// Incremented by every write. The file holds two copies (slots) of the record, and the one
    /// with the higher sequence is current.
    pub sequence: u64,
    /// The upper bound in microseconds. No batch has a later `base_timestamp`. At startup, every
    /// shard's clock starts from this value.
    pub ceiling_us: u64,
}

impl ClockRecord {
    /// Encodes the record as a slot of format version 1.
    pub fn encode(&self) -> [u8; SLOT_LEN] {
        slots::encode(self)
    }

    /// Returns the valid record with the higher sequence and its slot, by the rules of
    /// [`crate::Manifest::pick`].
    ///
    /// # Errors
    /// The errors of `Manifest::pick`.
    pub fn pick(slot_a: &[u8], slot_b: &[u8]) -> Result<Option<(ClockRecord, Slot)>, SlotError> {
        slots::decode_newer_slot(slot_a, slot_b)
    }
}

impl SlotRecord for ClockRecord {
    const NAME: &'static str = "clock record";
    const MAGIC: [u8; 8] = *b"CLOGCLCK";
    const ZERO_PADDING: Field = at::RESERVED;

    fn sequence(&self) -> u64 {
        self.sequence
    }

    fn encode_fields(&self, slot: &mut [u8; SLOT_LEN]) {
        at::CEILING_US.put_u64(slot, self.ceiling_us);
    }

    fn decode_fields(slot: &[u8; SLOT_LEN], sequence: u64) -> Self {
        ClockRecord { sequence, ceiling_us: at::CEILING_US.get_u64(slot) }
    }
}
