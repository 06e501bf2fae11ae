//! The byte layout of all fixed-size records: the single definition of each field's offset, width
//! and name.
//!
//! The code reads and writes fields through these constants. A test renders them as tables and
//! compares those with `FORMAT.md`.

use crate::le;

/// One field of a fixed record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field {
    /// First byte, counted from the record's start.
    pub at: usize,
    /// Width in bytes.
    pub size: usize,
    /// The field's name in `FORMAT.md` and in errors.
    pub name: &'static str,
    /// How the bytes are read: `u8`, `u16`, `u32`, `u64`, `u128` (all little-endian) or `bytes`.
    pub kind: &'static str,
    /// The field's one-line description in `FORMAT.md`.
    pub meaning: &'static str,
}

impl Field {
    const fn new(
        at: usize,
        size: usize,
        name: &'static str,
        kind: &'static str,
        meaning: &'static str,
    ) -> Self {
        Field { at, size, name, kind, meaning }
    }

    /// One past the field's last byte.
    pub const fn end(&self) -> usize {
        self.at + self.size
    }

    /// Reads a u32 field. `record` is a fixed-size array with the whole record, so it cannot be too
    /// short.
    #[inline(always)]
    pub(crate) fn get_u32<const N: usize>(&self, record: &[u8; N]) -> u32 {
        debug_assert!(self.kind == "u32" && self.end() <= N);
        le::get_u32(record, self.at)
    }

    /// Reads a u64 field.
    #[inline(always)]
    pub(crate) fn get_u64<const N: usize>(&self, record: &[u8; N]) -> u64 {
        debug_assert!(self.kind == "u64" && self.end() <= N);
        le::get_u64(record, self.at)
    }

    /// Reads a u128 field.
    #[inline(always)]
    pub(crate) fn get_u128<const N: usize>(&self, record: &[u8; N]) -> u128 {
        debug_assert!(self.kind == "u128" && self.end() <= N);
        le::get_u128(record, self.at)
    }

    /// Writes a u32 field.
    #[inline(always)]
    pub(crate) fn put_u32<const N: usize>(&self, record: &mut [u8; N], value: u32) {
        debug_assert!(self.kind == "u32" && self.end() <= N);
        record[self.at..self.at + 4].copy_from_slice(&value.to_le_bytes());
    }

    /// Writes a u64 field.
    #[inline(always)]
    pub(crate) fn put_u64<const N: usize>(&self, record: &mut [u8; N], value: u64) {
        debug_assert!(self.kind == "u64" && self.end() <= N);
        record[self.at..self.at + 8].copy_from_slice(&value.to_le_bytes());
    }

    /// Writes a u128 field.
    #[inline(always)]
    pub(crate) fn put_u128<const N: usize>(&self, record: &mut [u8; N], value: u128) {
        debug_assert!(self.kind == "u128" && self.end() <= N);
        record[self.at..self.at + 16].copy_from_slice(&value.to_le_bytes());
    }
}

/// The batch header (256 bytes).
pub mod batch_header {
    use super::Field;

    /// The size of the batch header in bytes.
    pub const LEN: usize = 256;
    /// The id of the partition.
    pub const PARTITION_ID: Field =
        Field::new(0, 8, "partition_id", "u64", "stamped by the owner; producers send zero");
    /// The offset of the batch's first message.
    pub const BASE_OFFSET: Field =
        Field::new(8, 8, "base_offset", "u64", "stamped by the owner; producers send zero");
    /// The time at which the server appended the batch.
    pub const BASE_TIMESTAMP: Field = Field::new(
        16,
        8,
        "base_timestamp",
        "u64",
        "microseconds, stamped by the owner; producers send zero",
    );
    /// The earliest producer timestamp among the messages.
    pub const ORIGIN_TIMESTAMP: Field = Field::new(
        24,
        8,
        "origin_timestamp",
        "u64",
        "microseconds, the earliest origin time among the messages",
    );
    /// The total length of the header and the frames.
    pub const BATCH_LENGTH: Field =
        Field::new(32, 8, "batch_length", "u64", "256 + the frames' bytes, at most 64 MiB");
    /// XXH3-64 over the other fields and the frames' checksums.
    pub const BATCH_CHECKSUM: Field = Field::new(
        40,
        8,
        "batch_checksum",
        "u64",
        "XXH3-64 of bytes 0..40, bytes 48..52 and each frame's first 8 bytes",
    );
    /// Number of frames.
    pub const MESSAGE_COUNT: Field =
        Field::new(48, 4, "message_count", "u32", "frames in the batch, at least 1");
    /// Zero padding up to the end of the header.
    pub const RESERVED: Field = Field::new(52, 204, "reserved", "bytes", "zero");
    /// All fields, in byte order.
    pub const FIELDS: [Field; 8] = [
        PARTITION_ID,
        BASE_OFFSET,
        BASE_TIMESTAMP,
        ORIGIN_TIMESTAMP,
        BATCH_LENGTH,
        BATCH_CHECKSUM,
        MESSAGE_COUNT,
        RESERVED,
    ];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// The idempotent producer section, which newer producers put into the batch header's reserved
/// bytes. Corelog rejects such batches, but tools display the fields. Positions are relative to the
/// batch header.
pub mod producer_section {
    use super::Field;

    /// Non-zero if the producer section is present.
    pub const FLAG: Field =
        Field::new(52, 1, "idempotent_producer", "u8", "not zero: the section is there");
    /// The id of the producer.
    pub const PRODUCER_ID: Field = Field::new(56, 8, "producer_id", "u64", "the producer");
    /// The producer's epoch.
    pub const EPOCH: Field = Field::new(64, 2, "producer_epoch", "u16", "its epoch");
    /// The producer's sequence number for the batch's first message.
    pub const BASE_SEQUENCE: Field =
        Field::new(68, 4, "base_sequence", "u32", "sequence number of the first message");
    /// These fields in order; the bytes between them are reserved.
    pub const FIELDS: [Field; 4] = [FLAG, PRODUCER_ID, EPOCH, BASE_SEQUENCE];
}

/// The header that precedes each key and each value in user headers and options.
pub mod tagged_field {
    use super::Field;

    /// The size of the field header in bytes.
    pub const LEN: usize = 5;
    /// The type code of the data.
    pub const KIND: Field = Field::new(0, 1, "kind", "u8", "what the data is; 0 is nothing");
    /// The length of the data in bytes.
    pub const LENGTH: Field = Field::new(1, 4, "length", "u32", "bytes of the data, 1 to 255");
    /// All fields, in byte order.
    pub const FIELDS: [Field; 2] = [KIND, LENGTH];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// The header of a message frame (48 bytes).
pub mod frame_header {
    use super::Field;

    /// The size of the frame header in bytes.
    pub const LEN: usize = 48;
    /// XXH3-64 of the rest of the frame.
    pub const CHECKSUM: Field = Field::new(
        0,
        8,
        "checksum",
        "u64",
        "XXH3-64 of the frame from byte 8 to its end: header rest, payload, user headers",
    );
    /// The message's id.
    pub const ID: Field = Field::new(8, 16, "id", "u128", "chosen by the producer, 0 included");
    /// The message's index in the batch that the producer sent.
    pub const OFFSET_DELTA: Field = Field::new(
        24,
        4,
        "offset_delta",
        "u32",
        "offset = base_offset + offset_delta; the frame's index as produced",
    );
    /// The message's producer timestamp, relative to the batch's `origin_timestamp`.
    pub const TIMESTAMP_DELTA: Field = Field::new(
        28,
        4,
        "timestamp_delta",
        "u32",
        "microseconds; producer time = origin_timestamp + timestamp_delta",
    );
    /// The length of the user headers in bytes.
    pub const USER_HEADERS_LENGTH: Field = Field::new(
        32,
        4,
        "user_headers_length",
        "u32",
        "bytes of the user headers, after the payload",
    );
    /// The length of the payload in bytes.
    pub const PAYLOAD_LENGTH: Field =
        Field::new(36, 4, "payload_length", "u32", "bytes of the payload, after this header");
    /// Reserved; must be zero.
    pub const RESERVED: Field = Field::new(40, 8, "reserved", "u64", "zero");
    /// All fields, in byte order.
    pub const FIELDS: [Field; 7] = [
        CHECKSUM,
        ID,
        OFFSET_DELTA,
        TIMESTAMP_DELTA,
        USER_HEADERS_LENGTH,
        PAYLOAD_LENGTH,
        RESERVED,
    ];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// One entry of an `.index` file.
pub mod index_entry {
    use super::Field;

    /// The size of an index entry in bytes.
    pub const LEN: usize = 24;
    /// The batch's `base_offset`.
    pub const BASE_OFFSET: Field =
        Field::new(0, 8, "base_offset", "u64", "`base_offset` of the batch at `position`");
    /// The batch's `base_timestamp`.
    pub const BASE_TIMESTAMP: Field =
        Field::new(8, 8, "base_timestamp", "u64", "`base_timestamp` of that batch");
    /// The batch's byte position in the `.log` file.
    pub const POSITION: Field =
        Field::new(16, 8, "position", "u64", "byte of the `.log` file where that batch begins");
    /// All fields, in byte order.
    pub const FIELDS: [Field; 3] = [BASE_OFFSET, BASE_TIMESTAMP, POSITION];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// A consumer's stored offset.
pub mod offset_record {
    use super::Field;

    /// The size of the record in bytes.
    pub const LEN: usize = 16;
    /// The stored offset.
    pub const OFFSET: Field = Field::new(0, 8, "offset", "u64", "the offset that was stored");
    /// XXH3-64 of the offset's bytes.
    pub const CHECKSUM: Field =
        Field::new(8, 8, "checksum", "u64", "XXH3-64 of bytes 0..8; absent in 8-byte files");
    /// All fields, in byte order.
    pub const FIELDS: [Field; 2] = [OFFSET, CHECKSUM];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// The header of every record that is stored in two alternating slots. Future versions must keep
/// this layout.
pub mod slot_header {
    use super::Field;

    /// The size of the slot header in bytes.
    pub const LEN: usize = 32;
    /// Identifies the record type.
    pub const MAGIC: Field = Field::new(
        0,
        8,
        "magic",
        "bytes",
        "names the record: `CLOGMANI`, `CLOGCLCK`, `CLOGOFFS` or `CLOGJRNL`",
    );
    /// XXH3-64 over the rest of the slot.
    pub const CHECKSUM: Field =
        Field::new(8, 8, "checksum", "u64", "XXH3-64 of the slot from byte 16 on");
    /// Format version.
    pub const VERSION: Field = Field::new(16, 4, "version", "u32", "1");
    /// Reserved; must be zero.
    pub const RESERVED: Field = Field::new(20, 4, "reserved", "u32", "zero");
    /// The write counter, which determines the newer of the two slots.
    pub const SEQUENCE: Field =
        Field::new(24, 8, "sequence", "u64", "one more with every write; the higher one counts");
    /// All fields, in byte order.
    pub const FIELDS: [Field; 5] = [MAGIC, CHECKSUM, VERSION, RESERVED, SEQUENCE];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// One slot of a partition's manifest, after the slot header.
pub mod manifest {
    use super::Field;

    /// The size of a slot in bytes.
    pub const LEN: usize = 4096;
    /// The partition's incarnation.
    pub const INCARNATION: Field =
        Field::new(32, 8, "incarnation", "u64", "raised by create and by purge, never reused");
    /// First offset that retention kept.
    pub const FIRST_OFFSET: Field =
        Field::new(40, 8, "first_offset", "u64", "the first retained offset");
    /// The first offset of the segment that contains the durable mark.
    pub const MARK_SEGMENT: Field =
        Field::new(48, 8, "mark_segment", "u64", "durable mark: first offset of its segment");
    /// The durable mark's byte position in its segment.
    pub const MARK_POSITION: Field =
        Field::new(56, 8, "mark_position", "u64", "durable mark: byte position in that segment");
    /// The offset of the first message after the durable mark.
    pub const MARK_NEXT_OFFSET: Field =
        Field::new(64, 8, "mark_next_offset", "u64", "durable mark: offset of the next message");
    /// The timestamp of the last batch before the durable mark.
    pub const MARK_LAST_TIMESTAMP: Field = Field::new(
        72,
        8,
        "mark_last_timestamp",
        "u64",
        "durable mark: `base_timestamp` of the last batch below it, microseconds",
    );
    /// The end offset of the batches that were imported from another server.
    pub const ADOPTED_END: Field = Field::new(
        80,
        8,
        "adopted_end",
        "u64",
        "batches below this offset may be another server's, and their times may go back",
    );
    /// Zero padding up to the end of the slot.
    pub const RESERVED: Field = Field::new(88, 4008, "reserved", "bytes", "zero");
    /// The first retained offset, whether it is stored locally or in the bucket. This field exists
    /// from version 2 on, and takes the first eight reserved bytes.
    pub const LOG_START: Field =
        Field::new(88, 8, "log_start", "u64", "the first retained offset of either tier");
    /// The zero padding of a version 2 slot.
    pub(crate) const RESERVED_V2: Field = Field::new(96, 4000, "reserved", "bytes", "zero");
    /// The offset below which retained messages are deleted for readers. This field exists from
    /// version 3 on, and follows `LOG_START`.
    pub const VISIBLE_START: Field =
        Field::new(96, 8, "visible_start", "u64", "polls return no message below this offset");
    /// The zero padding of a version 3 slot.
    pub(crate) const RESERVED_V3: Field = Field::new(104, 3992, "reserved", "bytes", "zero");
    /// The first of three fields that exist only in version 4, where they follow `VISIBLE_START`.
    pub const TRUNCATED_AT: Field =
        Field::new(104, 8, "truncated_at", "u64", "no batch before the last truncation is newer");
    /// Whether the files have yet to be truncated.
    pub const PENDING: Field =
        Field::new(112, 8, "pending", "u64", "0: done; 1: at a batch's end; 2: inside a batch");
    /// For a pending truncation inside a batch, the position of that batch in its segment.
    pub const BATCH_POSITION: Field =
        Field::new(120, 8, "batch_position", "u64", "where the batch that is being split begins");
    /// The zero padding of a version 4 slot.
    pub(crate) const RESERVED_V4: Field = Field::new(128, 3968, "reserved", "bytes", "zero");
    /// All fields of the slot, in byte order.
    pub const FIELDS: [Field; 13] = [
        super::slot_header::MAGIC,
        super::slot_header::CHECKSUM,
        super::slot_header::VERSION,
        super::slot_header::RESERVED,
        super::slot_header::SEQUENCE,
        INCARNATION,
        FIRST_OFFSET,
        MARK_SEGMENT,
        MARK_POSITION,
        MARK_NEXT_OFFSET,
        MARK_LAST_TIMESTAMP,
        ADOPTED_END,
        RESERVED,
    ];
    const _: () = super::assert_contiguous(&FIELDS, LEN);

    /// All fields of `slot`, in byte order. They are [`FIELDS`] unless it states a later version.
    pub fn fields_of(slot: &[u8]) -> Vec<Field> {
        let version = slot.first_chunk::<LEN>().map(|it| super::slot_header::VERSION.get_u32(it));
        let last_fields: &[Field] = match version {
            Some(crate::manifest::TIERED_VERSION) => &[LOG_START, RESERVED_V2],
            Some(crate::manifest::VISIBLE_START_VERSION) => {
                &[LOG_START, VISIBLE_START, RESERVED_V3]
            }
            Some(crate::manifest::TRUNCATION_VERSION) => {
                &[LOG_START, VISIBLE_START, TRUNCATED_AT, PENDING, BATCH_POSITION, RESERVED_V4]
            }
            _ => &[RESERVED],
        };
        [&FIELDS[..FIELDS.len() - 1], last_fields].concat()
    }
}

/// One slot of the engine's clock record, after the slot header.
pub mod clock_record {
    use super::Field;

    /// The size of a slot in bytes.
    pub const LEN: usize = 4096;
    /// The upper bound on batch timestamps, in microseconds.
    pub const CEILING_US: Field = Field::new(
        32,
        8,
        "ceiling_us",
        "u64",
        "microseconds; no batch was or will be stamped above it before it is raised",
    );
    /// Zero padding up to the end of the slot.
    pub const RESERVED: Field = Field::new(40, 4056, "reserved", "bytes", "zero");
    /// All fields of the slot, in byte order.
    pub const FIELDS: [Field; 7] = [
        super::slot_header::MAGIC,
        super::slot_header::CHECKSUM,
        super::slot_header::VERSION,
        super::slot_header::RESERVED,
        super::slot_header::SEQUENCE,
        CEILING_US,
        RESERVED,
    ];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// The fixed part of one slot of a partition's offset table. It follows the slot header and
/// precedes the entries.
pub mod offset_table {
    use super::Field;

    /// The size in bytes of the fixed part, which precedes the entries.
    pub const LEN: usize = 48;
    /// The partition's incarnation.
    pub const INCARNATION: Field =
        Field::new(32, 8, "incarnation", "u64", "of the partition that it belongs to");
    /// How many entries follow.
    pub const ENTRIES: Field =
        Field::new(40, 4, "entries", "u32", "how many entries follow; then zeros up to the end");
    /// The length of the slot in bytes.
    pub const SLOT_BYTES: Field =
        Field::new(44, 4, "slot_bytes", "u32", "bytes of each slot: 4,096 times a power of two");
    /// The fields of the fixed part, in byte order.
    pub const FIELDS: [Field; 8] = [
        super::slot_header::MAGIC,
        super::slot_header::CHECKSUM,
        super::slot_header::VERSION,
        super::slot_header::RESERVED,
        super::slot_header::SEQUENCE,
        INCARNATION,
        ENTRIES,
        SLOT_BYTES,
    ];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// One entry of an offset table.
pub mod offset_entry {
    use super::Field;

    /// The size of an entry in bytes.
    pub const LEN: usize = 16;
    /// Whether the entry belongs to a consumer or to a consumer group.
    pub const KIND: Field = Field::new(0, 4, "kind", "u32", "1 consumer, 2 consumer group");
    /// The id of the consumer or group.
    pub const ID: Field = Field::new(4, 4, "id", "u32", "its id; entries ascend by kind and id");
    /// The stored offset.
    pub const OFFSET: Field = Field::new(8, 8, "offset", "u64", "the offset that was stored");
    /// All fields, in byte order.
    pub const FIELDS: [Field; 3] = [KIND, ID, OFFSET];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// One slot of a journal's head (the metadata at the start of its file), after the slot header.
pub mod journal_head {
    use super::Field;

    /// The size of a slot in bytes.
    pub const LEN: usize = 4096;
    /// A random value that is mixed into the checksum of every group and record header.
    pub const SALT: Field =
        Field::new(32, 8, "salt", "u64", "random; part of every header checksum");
    /// The size of the ring in bytes.
    pub const SIZE: Field =
        Field::new(40, 8, "size", "u64", "bytes of the ring, which begins at byte 8,192");
    /// The position of the oldest group that is still needed for recovery.
    pub const START: Field =
        Field::new(48, 8, "start", "u64", "position of the oldest group that is needed");
    /// The position up to which the ring was synced.
    pub const SYNCED: Field =
        Field::new(56, 8, "synced", "u64", "everything from `start` to this position was synced");
    /// The shard count of the engine that wrote the journal.
    pub const SHARDS: Field =
        Field::new(64, 4, "shards", "u32", "shard count of the engine that wrote it");
    /// Whether the journal was closed cleanly.
    pub const CLOSED: Field =
        Field::new(68, 4, "closed", "u32", "1 if the journal was closed and ends at `synced`");
    /// Zero padding up to the end of the slot.
    pub const RESERVED: Field = Field::new(72, 4024, "reserved", "bytes", "zero");
    /// All fields of the slot, in byte order.
    pub const FIELDS: [Field; 12] = [
        super::slot_header::MAGIC,
        super::slot_header::CHECKSUM,
        super::slot_header::VERSION,
        super::slot_header::RESERVED,
        super::slot_header::SEQUENCE,
        SALT,
        SIZE,
        START,
        SYNCED,
        SHARDS,
        CLOSED,
        RESERVED,
    ];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// The header of a journal group: a block-aligned sequence of records that are written together.
/// The records follow the header.
pub mod journal_group {
    use super::Field;

    /// The size of the group header in bytes.
    pub const LEN: usize = 28;
    /// The header's checksum. It also covers the header's position, so a copy at another position
    /// is invalid.
    pub const CHECKSUM: Field = Field::new(
        0,
        8,
        "checksum",
        "u64",
        "XXH3-64 of the header with `salt` XOR its position here",
    );
    /// The group's position in the journal.
    pub const POSITION: Field = Field::new(
        8,
        8,
        "position",
        "u64",
        "of this header; its byte in the ring is this modulo `size`",
    );
    /// The position up to which the journal was synced when the group was written.
    pub const SYNCED: Field =
        Field::new(16, 8, "synced", "u64", "the synced position when the group was written");
    /// The group's length in bytes, including this header.
    pub const LENGTH: Field = Field::new(
        24,
        4,
        "length",
        "u32",
        "header and records; zeros follow up to a multiple of 4,096",
    );
    /// All fields, in byte order.
    pub const FIELDS: [Field; 4] = [CHECKSUM, POSITION, SYNCED, LENGTH];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// The header of a record in a journal; its batch follows.
pub mod journal_record {
    use super::Field;

    /// The size of the record header in bytes.
    pub const LEN: usize = 48;
    /// The header's checksum. It also covers the header's position, so a copy at another position
    /// is invalid.
    pub const CHECKSUM: Field = Field::new(
        0,
        8,
        "checksum",
        "u64",
        "XXH3-64 of the header with `salt` XOR its position here",
    );
    /// The incarnation number that identifies the batch's partition.
    pub const INCARNATION: Field =
        Field::new(8, 8, "incarnation", "u64", "of the batch's partition");
    /// A copy of the batch's `base_offset`.
    pub const BASE_OFFSET: Field = Field::new(16, 8, "base_offset", "u64", "as in the batch");
    /// A copy of the batch's `base_timestamp`.
    pub const BASE_TIMESTAMP: Field = Field::new(24, 8, "base_timestamp", "u64", "as in the batch");
    /// A copy of the batch's `batch_checksum`.
    pub const BATCH_CHECKSUM: Field = Field::new(32, 8, "batch_checksum", "u64", "as in the batch");
    /// A copy of the batch's `message_count`.
    pub const MESSAGE_COUNT: Field = Field::new(40, 4, "message_count", "u32", "as in the batch");
    /// The length of the batch in bytes.
    pub const LENGTH: Field =
        Field::new(44, 4, "length", "u32", "bytes of the batch, below 64 KiB");
    /// All fields, in byte order.
    pub const FIELDS: [Field; 7] =
        [CHECKSUM, INCARNATION, BASE_OFFSET, BASE_TIMESTAMP, BATCH_CHECKSUM, MESSAGE_COUNT, LENGTH];
    const _: () = super::assert_contiguous(&FIELDS, LEN);
}

/// Fails the build when fields leave a gap, overlap, or do not end with the record.
const fn assert_contiguous(fields: &[Field], len: usize) {
    let mut at = 0;
    let mut i = 0;
    while i < fields.len() {
        assert!(fields[i].at == at, "a field does not begin where the one before it ends");
        at = fields[i].end();
        i += 1;
    }
    assert!(at == len, "the last field does not end with the record");
}
