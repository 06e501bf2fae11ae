//! The entries of a partition's directory.

use std::ffi::OsStr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::{ACCEPT_LOSS, QUARANTINE_DIR, TAKE_OVER_TEMPORARY_FILE};
use crate::tier::Fork;
use crate::{
    ConsumerKind, FileKind, SegmentNote, parse_file_name, parse_gap_file_name,
    parse_generation_file_name,
};

/// The name of the manifest in a partition's directory.
pub const MANIFEST_FILE: &str = "manifest";
/// The name of the local copy of the bucket's manifest, in a partition's directory.
pub const MANIFEST_COPY_FILE: &str = "tier-manifest";
/// A new [`MANIFEST_COPY_FILE`] while it is being written.
pub const MANIFEST_COPY_TEMPORARY_FILE: &str = "tier-manifest.tmp";
/// The stored offsets of a partition's consumers and groups.
pub const CONSUMER_OFFSETS_FILE: &str = "consumer_offsets";
/// A new [`CONSUMER_OFFSETS_FILE`] while it is being written.
pub const CONSUMER_OFFSETS_TEMPORARY_FILE: &str = "consumer_offsets.tmp";
/// Records that [`CONSUMER_OFFSETS_FILE`] lacks offsets which the bucket has yet to restore.
pub const PARTIAL_OFFSETS_FILE: &str = "consumer_offsets.partial";
/// Records that the offsets in [`CONSUMER_OFFSETS_FILE`] are being lowered, and may not be durable.
pub const LOWERING_OFFSETS_FILE: &str = "consumer_offsets.lowering";
/// Records that a truncation or a reset has begun.
pub const TRUNCATE_INTENT_FILE: &str = "cut.tmp";
/// Records that the last segment is being replaced by a copy.
pub const SEGMENT_COPY_INTENT_FILE: &str = "unlink.tmp";
/// Records that the name of an empty last segment may not be durable. Older releases take it for a
/// temporary file.
pub const EMPTY_SEGMENT_INTENT_FILE: &str = "empty.record.tmp";
/// The copy of a segment while it is being written.
pub const SEGMENT_COPY_FILE: &str = "segment.tmp";
/// The kept messages of the batch that a truncation splits, until they become a segment.
pub const KEPT_MESSAGES_FILE: &str = "kept.tmp";
/// A repaired segment while it is being written.
pub const REPAIR_TEMPORARY_FILE: &str = "repair.tmp";
/// Follows the name of a marker while that is being replaced.
pub const MARKER_TEMPORARY_SUFFIX: &str = ".record.tmp";
/// The directory in which an Iggy server stores offsets.
pub const IGGY_OFFSETS_DIR: &str = "offsets";

/// Ends the name of a segment.
pub const LOG_SUFFIX: &str = ".log";
/// Ends the name of a segment's index.
pub const INDEX_SUFFIX: &str = ".index";
/// Ends the name of the empty file with which the inspector marks a log file as an export.
pub const EXPORT_SUFFIX: &str = ".export";

const IGGY_CONSUMERS_DIR: &str = "consumers";
const IGGY_GROUPS_DIR: &str = "groups";
const IGGY_SUPERBLOCK_A_FILE: &str = "superblock.a";
const IGGY_SUPERBLOCK_B_FILE: &str = "superblock.b";
const IGGY_PURGE_FILE: &str = "purge.gen";

/// The subdirectory of [`IGGY_OFFSETS_DIR`] that has one file for each consumer of this kind.
pub const fn iggy_offsets_subdir(kind: ConsumerKind) -> &'static str {
    match kind {
        ConsumerKind::Consumer => IGGY_CONSUMERS_DIR,
        ConsumerKind::ConsumerGroup => IGGY_GROUPS_DIR,
    }
}

/// Whether the name of `path` ends in `suffix`, such as [`LOG_SUFFIX`], after a stem.
pub fn has_suffix(path: &Path, suffix: &str) -> bool {
    path.extension().is_some_and(|extension| extension == suffix.trim_start_matches('.'))
}

/// `path` with its extension replaced by `suffix`, such as [`INDEX_SUFFIX`].
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    path.with_extension(suffix.trim_start_matches('.'))
}

/// An entry of a partition's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionDirEntry {
    /// The segment with this first offset.
    Segment(u64),
    /// The index of the segment with this first offset.
    Index(u64),
    /// Records damage in the segment that holds this offset.
    Damaged(u64),
    /// The complete, repaired copy of the segment with this first offset.
    Repaired(u64),
    /// Records that the loss of these offsets was accepted.
    Gap(Range<u64>),
    /// Records that offsets were assigned again.
    Fork(Fork),
    /// Records the directory's generation in a cluster.
    Generation(u64),
    /// [`MANIFEST_FILE`].
    Manifest,
    /// [`MANIFEST_COPY_FILE`].
    ManifestCopy,
    /// [`MANIFEST_COPY_TEMPORARY_FILE`].
    ManifestCopyTemporary,
    /// [`CONSUMER_OFFSETS_FILE`].
    Offsets,
    /// [`CONSUMER_OFFSETS_TEMPORARY_FILE`].
    OffsetsTemporary,
    /// [`PARTIAL_OFFSETS_FILE`].
    OffsetsPartial,
    /// [`LOWERING_OFFSETS_FILE`].
    OffsetsLowering,
    /// [`ACCEPT_LOSS`].
    AcceptLoss,
    /// [`TRUNCATE_INTENT_FILE`].
    TruncateIntent,
    /// [`SEGMENT_COPY_INTENT_FILE`].
    SegmentCopyIntent,
    /// [`EMPTY_SEGMENT_INTENT_FILE`].
    EmptySegmentIntent,
    /// An unfinished file that startup removes, once it has completed any pending truncation.
    Temporary,
    /// [`QUARANTINE_DIR`].
    Quarantine,
    /// [`IGGY_OFFSETS_DIR`].
    IggyOffsets,
    /// A file of an Iggy server that Corelog does not read.
    IggyMetadata,
    /// Any other name.
    Unknown,
}

impl PartitionDirEntry {
    /// Classifies an entry by its name.
    pub fn classify(name: impl AsRef<OsStr>) -> PartitionDirEntry {
        Self::classify_str(name.as_ref().to_str().unwrap_or_default())
    }

    fn classify_str(name: &str) -> PartitionDirEntry {
        match name {
            MANIFEST_FILE => Self::Manifest,
            MANIFEST_COPY_FILE => Self::ManifestCopy,
            MANIFEST_COPY_TEMPORARY_FILE => Self::ManifestCopyTemporary,
            CONSUMER_OFFSETS_FILE => Self::Offsets,
            CONSUMER_OFFSETS_TEMPORARY_FILE => Self::OffsetsTemporary,
            PARTIAL_OFFSETS_FILE => Self::OffsetsPartial,
            LOWERING_OFFSETS_FILE => Self::OffsetsLowering,
            ACCEPT_LOSS => Self::AcceptLoss,
            TRUNCATE_INTENT_FILE => Self::TruncateIntent,
            SEGMENT_COPY_INTENT_FILE => Self::SegmentCopyIntent,
            EMPTY_SEGMENT_INTENT_FILE => Self::EmptySegmentIntent,
            SEGMENT_COPY_FILE
            | KEPT_MESSAGES_FILE
            | REPAIR_TEMPORARY_FILE
            | TAKE_OVER_TEMPORARY_FILE => Self::Temporary,
            QUARANTINE_DIR => Self::Quarantine,
            IGGY_OFFSETS_DIR => Self::IggyOffsets,
            IGGY_SUPERBLOCK_A_FILE | IGGY_SUPERBLOCK_B_FILE | IGGY_PURGE_FILE => Self::IggyMetadata,
            name if name.ends_with(MARKER_TEMPORARY_SUFFIX) => Self::Temporary,
            name => Self::classify_numbered_name(name).unwrap_or(Self::Unknown),
        }
    }

    fn classify_numbered_name(name: &str) -> Option<PartitionDirEntry> {
        let file = parse_file_name(name).map(|(offset, kind)| match kind {
            FileKind::Log => Self::Segment(offset),
            FileKind::Index => Self::Index(offset),
        });
        let note = |(offset, note): (u64, SegmentNote)| match note {
            SegmentNote::Damaged => Self::Damaged(offset),
            SegmentNote::Repaired => Self::Repaired(offset),
        };
        file.or_else(|| SegmentNote::parse(name).map(note))
            .or_else(|| parse_gap_file_name(name).map(Self::Gap))
            .or_else(|| Fork::parse(name).map(Self::Fork))
            .or_else(|| parse_generation_file_name(name).map(Self::Generation))
    }
}
