//! Corelog's byte formats: Iggy's wire encodings and batches, metadata records and the segment
//! scan.
//!
//! This crate is internal, and its API may change in any release. Programs depend on `corelog`.
//!
//! This crate does no I/O: its functions take bytes and return values or a [`FormatError`].
//! Decoding borrows, and every length is checked against the input. `FORMAT.md` has the field
//! tables, and a test checks them against [`layout`].
#![forbid(unsafe_code)]

mod error;
mod le;
mod refused_key;

// Encodings that several protocol commands share.
mod compression;
mod consumer;
mod header_kind;
mod header_value;
mod identifier;
mod name;
mod optional_partition;
mod options;
mod partitioning;
mod polling_strategy;
mod reader;
mod tlv;
mod user_headers;

// Batches and the files made of them.
mod batch;
pub mod checksum;
mod file_names;
mod index;
pub mod layout;
mod resync;
mod scan;

// Corelog's own on-disk records, which are not part of Iggy's formats.
pub mod broker;
pub mod catalog;
mod clock_record;
mod journal;
mod manifest;
pub mod names;
mod offset_file;
mod offset_record;
mod offset_table;
mod slots;
pub mod tier;

pub use error::{FormatError, FormatErrorKind};
pub use refused_key::RefusedKey;

pub use compression::Compression;
pub use consumer::{Consumer, ConsumerKind};
pub use header_kind::HeaderKind;
pub use header_value::HeaderValue;
pub use identifier::Identifier;
pub use name::Name;
pub use optional_partition::OptionalPartition;
pub use options::{OPTIONS_BYTES_MAX, OPTIONS_ENTRIES_MAX, OptionsBlock, OptionsBuilder};
pub use partitioning::{MessagesKey, Partitioning};
pub use polling_strategy::{PollingKind, PollingStrategy};
pub use user_headers::{USER_HEADERS_BYTES_MAX, UserHeaders, UserHeadersBuilder, UserHeadersIter};

pub use batch::{
    Admitted, AsMessage, BATCH_BYTES_MAX, BATCH_HEADER_LEN, Batch, BatchBuilder, BatchHeader,
    BuildError, FRAME_HEADER_LEN, Frame, Frames, Message, Slice, UnverifiedBatch, admit,
    admit_with, build_admitted,
};
pub use file_names::{
    FileKind, QuarantineKind, SegmentNote, altered_file_name, earlier_altered_stem, gap_file_name,
    generation_file_name, index_file_name, parse_file_name, parse_gap_file_name,
    parse_generation_file_name, segment_file_name,
};
pub use index::{INDEX_ENTRY_LEN, IndexEntry, UNINDEXED_SEGMENT_BYTES_MAX};
pub use resync::{
    Anchor, Continuity, SearchBudget, may_be_payload, may_follow, next_any_header, next_header,
    skip_sound_frames,
};
pub use scan::{Expect, Findings, Scan, Step, first_nonzero, scan};

pub use clock_record::ClockRecord;
pub use journal::{
    JOURNAL_BATCH_BYTES, JOURNAL_BYTES_MAX, JOURNAL_BYTES_MIN, JOURNAL_GROUP_ROOM, JOURNAL_RING_AT,
    JournalHead, JournalRecord, JournalScan, JournalTear, ReassignmentEvidence, journal_file_name,
    parse_journal_file_name, scan_journal,
};
pub use manifest::{
    Manifest, ManifestError, Mark, PartitionManifest, PendingTruncation, TieredManifest, Truncation,
};
pub use names::{ACCEPT_LOSS, INCOMPLETE_BACKUP_FILE, JOURNAL_DIR, QUARANTINE_DIR};
pub use offset_file::{OffsetFile, OffsetFileError};
pub use offset_record::{OFFSET_RECORD_LEN, OffsetRecord};
pub use offset_table::{OFFSET_ENTRIES_MAX, OffsetEntry, OffsetTable};
pub use slots::{SLOT_LEN, Slot, SlotError};
