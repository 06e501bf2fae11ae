//! The partition's manifest: incarnation, first retained offset, visible start, the durable mark
//! and the last truncation.

use crate::layout::{Field, manifest as at, slot_header};
use crate::slots::{self, SLOT_LEN, Slot, SlotError, SlotRecord};

/// Why no manifest could be read.
pub type ManifestError = SlotError;

/// The durable mark: all data below it was synced. It may lag behind the synced data, but is never
/// ahead of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// The first offset of the segment that contains the mark.
    pub segment: u64,
    /// Byte position in that segment's `.log`.
    pub position: u64,
    /// Offset of the first message above the mark.
    pub next_offset: u64,
    /// `base_timestamp` of the last batch below the mark, in microseconds.
    pub last_timestamp: u64,
}

/// A partition's metadata, stored beside its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Incremented by every write. The file holds two copies (slots) of the manifest, and the one
    /// with the higher sequence is current.
    pub sequence: u64,
    /// A number that is new each time the partition is created or purged. It distinguishes this
    /// partition's files from those of an earlier partition with the same id.
    pub incarnation: u64,
    /// The first offset that is retained in local files. The bucket may hold earlier offsets: see
    /// [`TieredManifest`].
    pub first_offset: u64,
    /// The end offset of the batches that were imported from another server, or 0 if there are
    /// none. Timestamps may decrease below this offset.
    pub adopted_end: u64,
    /// The durable mark.
    pub mark: Mark,
}

impl Manifest {
    /// Encodes the manifest as a slot of format version 1.
    pub fn encode(&self) -> [u8; SLOT_LEN] {
        TieredManifest::from(*self).encode()
    }

    /// Returns the valid manifest with the higher sequence, and its slot. The next write must go to
    /// the other slot. If one slot is torn, the other is used; if the sequences are equal, slot A
    /// is used. Returns `None` if neither slot was ever written, that is, both are empty or all
    /// zeros.
    ///
    /// # Errors
    /// `BothDamaged` if no slot is valid and at least one contains data. `UnknownVersion` if an
    /// intact slot has a version other than 1 to 4, regardless of the other slot.
    pub fn pick(slot_a: &[u8], slot_b: &[u8]) -> Result<Option<(Manifest, Slot)>, ManifestError> {
        Ok(TieredManifest::pick(slot_a, slot_b)?.map(|(manifest, slot)| (manifest.local, slot)))
    }
}

/// A [`Manifest`] whose log may begin in an object store, before its local files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieredManifest {
    /// The manifest of the local files.
    pub local: Manifest,
    /// The first retained offset, whether it is stored locally or in the bucket. At most
    /// `local.first_offset`.
    pub log_start: u64,
}

/// The manifest version that adds `log_start`. Releases without tiered storage reject it.
pub(crate) const TIERED_VERSION: u32 = 2;
/// The manifest version that adds `visible_start`. Releases that would serve the messages below it
/// reject it.
pub(crate) const VISIBLE_START_VERSION: u32 = 3;
/// The manifest version that adds a [`Truncation`]. Releases that would replay the deleted batches
/// from a journal reject it.
pub(crate) const TRUNCATION_VERSION: u32 = 4;

impl From<Manifest> for TieredManifest {
    fn from(local: Manifest) -> Self {
        TieredManifest { local, log_start: local.first_offset }
    }
}

impl TieredManifest {
    /// Whether `log_start` may have been taken from the local files when the manifest was rebuilt.
    /// A bucket may then hold earlier messages, which only a visible start hides.
    pub fn may_have_inferred_start(&self) -> bool {
        self.log_start == self.local.first_offset
            && (1..=self.local.adopted_end).contains(&self.log_start)
    }

    /// Encodes the manifest as a slot: version 2 if the log begins before its local files,
    /// otherwise version 1.
    pub fn encode(&self) -> [u8; SLOT_LEN] {
        PartitionManifest::new(*self, 0).encode()
    }

    /// Returns the newer valid manifest and its slot, like [`Manifest::pick`].
    ///
    /// # Errors
    /// The errors of `Manifest::pick`.
    pub fn pick(slot_a: &[u8], slot_b: &[u8]) -> Result<Option<(Self, Slot)>, ManifestError> {
        Ok(PartitionManifest::pick(slot_a, slot_b)?.map(|(manifest, slot)| (manifest.tiered, slot)))
    }
}

/// Everything that a slot of the manifest holds. Use this type to rewrite a manifest, because
/// [`Manifest`] and [`TieredManifest`] omit fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionManifest {
    /// The extent of the log's segments.
    pub tiered: TieredManifest,
    /// The messages below this offset are deleted, although a retained segment may still hold them.
    /// It may be inside a batch, and above the durable mark. A value up to `tiered.log_start` has no
    /// effect, and is read back as 0, unless [`TieredManifest::may_have_inferred_start`].
    pub visible_start: u64,
    /// The last truncation, or the default value if there was none.
    pub truncation: Truncation,
}

/// The record of a truncation that deletes messages which readers could see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Truncation {
    /// No batch from before the truncation has a later timestamp, and every later batch has.
    pub timestamp: u64,
    /// Set while the files may still hold deleted messages. The log ends at the durable mark.
    pub pending: Option<PendingTruncation>,
}

/// Where a log must end, whose files have yet to be truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingTruncation {
    /// Between two batches.
    AtBatchEnd,
    /// Inside the batch at this byte position of its segment. The batch's kept messages are in
    /// [`KEPT_MESSAGES_FILE`](crate::names::KEPT_MESSAGES_FILE), which becomes the mark's segment.
    InsideBatch(u64),
}

impl Truncation {
    /// Whether a replay must ignore a journaled batch with this timestamp. The segments held all
    /// earlier batches when the truncation was recorded, so they alone show which were kept.
    pub fn voids_journaled_batch(&self, timestamp: u64) -> bool {
        self.timestamp > 0 && timestamp <= self.timestamp
    }
}

impl PartitionManifest {
    /// The manifest of the segments `tiered`, whose messages below `visible_start` are deleted.
    pub fn new(tiered: TieredManifest, visible_start: u64) -> Self {
        PartitionManifest { tiered, visible_start, truncation: Truncation::default() }
    }

    /// The offset of the first message that is not deleted.
    pub fn start(&self) -> u64 {
        self.tiered.log_start.max(self.visible_start)
    }

    /// Encodes the manifest as a slot of the oldest version that can hold it.
    pub fn encode(&self) -> [u8; SLOT_LEN] {
        slots::encode(self)
    }

    /// Returns the newer valid manifest and its slot, like [`Manifest::pick`].
    ///
    /// # Errors
    /// The errors of `Manifest::pick`.
    pub fn pick(slot_a: &[u8], slot_b: &[u8]) -> Result<Option<(Self, Slot)>, ManifestError> {
        slots::decode_newer_slot(slot_a, slot_b)
    }
}

impl SlotRecord for PartitionManifest {
    const NAME: &'static str = "manifest";
    const MAGIC: [u8; 8] = *b"CLOGMANI";
    const ZERO_PADDING: Field = at::RESERVED;

    fn zero_padding_for_version(version: u32) -> Option<Field> {
        match version {
            slots::DEFAULT_VERSION => Some(at::RESERVED),
            TIERED_VERSION => Some(at::RESERVED_V2),
            VISIBLE_START_VERSION => Some(at::RESERVED_V3),
            TRUNCATION_VERSION => Some(at::RESERVED_V4),
            _ => None,
        }
    }

    fn min_format_version(&self) -> u32 {
        let hidden_anyway =
            if self.tiered.may_have_inferred_start() { 0 } else { self.tiered.log_start };
        if self.truncation != Truncation::default() {
            TRUNCATION_VERSION
        } else if self.visible_start > hidden_anyway {
            VISIBLE_START_VERSION
        } else if self.tiered.log_start < self.tiered.local.first_offset {
            TIERED_VERSION
        } else {
            slots::DEFAULT_VERSION
        }
    }

    fn sequence(&self) -> u64 {
        self.tiered.local.sequence
    }

    fn encode_fields(&self, slot: &mut [u8; SLOT_LEN]) {
        let Manifest { incarnation, first_offset, adopted_end, mark, .. } = self.tiered.local;
        at::INCARNATION.put_u64(slot, incarnation);
        at::FIRST_OFFSET.put_u64(slot, first_offset);
        at::MARK_SEGMENT.put_u64(slot, mark.segment);
        at::MARK_POSITION.put_u64(slot, mark.position);
        at::MARK_NEXT_OFFSET.put_u64(slot, mark.next_offset);
        at::MARK_LAST_TIMESTAMP.put_u64(slot, mark.last_timestamp);
        at::ADOPTED_END.put_u64(slot, adopted_end);
        if self.min_format_version() >= TIERED_VERSION {
            at::LOG_START.put_u64(slot, self.tiered.log_start);
        }
        if self.min_format_version() >= VISIBLE_START_VERSION {
            at::VISIBLE_START.put_u64(slot, self.visible_start);
        }
        // Without a truncation, these fields are the zeros that earlier versions require.
        let (pending, batch_position) = match self.truncation.pending {
            None => (0, 0),
            Some(PendingTruncation::AtBatchEnd) => (1, 0),
            Some(PendingTruncation::InsideBatch(position)) => (2, position),
        };
        at::TRUNCATED_AT.put_u64(slot, self.truncation.timestamp);
        at::PENDING.put_u64(slot, pending);
        at::BATCH_POSITION.put_u64(slot, batch_position);
    }

    fn decode_fields(slot: &[u8; SLOT_LEN], sequence: u64) -> Self {
        let local = Manifest {
            sequence,
            incarnation: at::INCARNATION.get_u64(slot),
            first_offset: at::FIRST_OFFSET.get_u64(slot),
            adopted_end: at::ADOPTED_END.get_u64(slot),
            mark: Mark {
                segment: at::MARK_SEGMENT.get_u64(slot),
                position: at::MARK_POSITION.get_u64(slot),
                next_offset: at::MARK_NEXT_OFFSET.get_u64(slot),
                last_timestamp: at::MARK_LAST_TIMESTAMP.get_u64(slot),
            },
        };
        let log_start = match slot_header::VERSION.get_u32(slot) {
            TIERED_VERSION.. => at::LOG_START.get_u64(slot).min(local.first_offset),
            _ => local.first_offset,
        };
        // Earlier versions have zeros in the remaining fields.
        let pending = match at::PENDING.get_u64(slot) {
            0 => None,
            1 => Some(PendingTruncation::AtBatchEnd),
            _ => Some(PendingTruncation::InsideBatch(at::BATCH_POSITION.get_u64(slot))),
        };
        PartitionManifest {
            tiered: TieredManifest { local, log_start },
            visible_start: at::VISIBLE_START.get_u64(slot),
            truncation: Truncation { timestamp: at::TRUNCATED_AT.get_u64(slot), pending },
        }
    }
}
