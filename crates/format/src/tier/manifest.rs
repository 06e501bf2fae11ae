//! The list of one partition's segments in a bucket, and their keys.

use std::ops::{Deref, DerefMut};

use super::envelope::{
    FIRST_VERSION, ObjectError, RecordWriter, check_range, checked_id, decode_versioned_record,
    read_list, read_u64s,
};
use crate::{FileKind, OFFSET_ENTRIES_MAX, OffsetEntry};

const MAGIC: [u8; 8] = *b"CLOGTMAN";
/// The version that ends with the visible start.
const VISIBLE_START_VERSION: u64 = 2;
/// The version whose consumer offsets may have name hashes. It ends with the visible start, or 0.
const NAMED_CONSUMERS_VERSION: u64 = 3;
const FLAG_DAMAGED: u64 = 1;
const FLAG_NON_MONOTONIC_TIMESTAMPS: u64 = 2;
/// The upper bound on decoded offsets, sequences and generations, so that adding two of them cannot
/// overflow.
const OFFSET_OR_COUNTER_MAX: u64 = u64::MAX / 2;
/// A sanity limit, far above the size of any real segment.
const SEGMENT_BYTES_MAX: u64 = 1 << 40;

/// The key of a partition's [`RemoteManifest`].
pub fn manifest_key(incarnation: u64) -> String {
    format!("{incarnation}/manifest")
}

/// The generation in a key made by [`RemoteSegment::key`]; `None` for any other key.
pub fn generation_of_key(key: &str) -> Option<u64> {
    RemoteSegment::of_key(key).map(|(segment, _)| segment.generation)
}

/// The list of a partition's segments and consumer offsets in the bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteManifest {
    /// The partition's incarnation.
    pub incarnation: u64,
    /// The generation of the bucket owner that wrote it. An owner never overwrites a manifest of a
    /// higher generation.
    pub generation: u64,
    /// Incremented by each write.
    pub sequence: u64,
    /// The partition was deleted or purged.
    pub is_ended: bool,
    /// First retained offset.
    pub start: u64,
    /// An upper bound, in microseconds, on the timestamps of the batches below
    /// [`RemoteManifest::end`].
    pub last_timestamp: u64,
    /// The uploaded segments, in ascending order and without overlap.
    pub segments: Vec<RemoteSegment>,
    /// The stored consumer offsets, sorted by [`OffsetEntry::sort_key`]. They may be beyond
    /// [`RemoteManifest::end`].
    pub offsets: Vec<OffsetEntry>,
}

/// A sealed segment and its index in a bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemoteSegment {
    /// Its first offset.
    pub base: u64,
    /// The first offset of the next segment.
    pub end: u64,
    /// The generation of the bucket owner that uploaded it.
    pub generation: u64,
    /// Distinguishes repeated uploads of the same segment in one generation.
    pub attempt: u64,
    /// The length of the segment's `.log` file.
    pub bytes: u64,
    /// XXH3-64 of the segment's `.log` file.
    pub checksum: u64,
    /// XXH3-64 of the index.
    pub index_checksum: u64,
    /// The highest timestamp of its batches, in microseconds.
    pub last_timestamp: u64,
    /// The local file was damaged when it was uploaded.
    pub is_damaged: bool,
    /// Its timestamps do not ascend, as in files of the Iggy server.
    pub time_goes_back: bool,
}

impl RemoteSegment {
    /// Parses a key made by [`RemoteSegment::key`]. Only `base`, `generation` and `attempt` are set
    /// in the returned segment.
    pub fn of_key(key: &str) -> Option<(RemoteSegment, FileKind)> {
        let (stem, kind) = match key.split_once('/')?.1.rsplit_once('.')? {
            (stem, "log") => (stem, FileKind::Log),
            (stem, "index") => (stem, FileKind::Index),
            _ => return None,
        };
        let numbers: Vec<u64> =
            stem.split('-').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let [base, generation, attempt] = numbers.try_into().ok()?;
        Some((RemoteSegment { base, generation, attempt, ..RemoteSegment::default() }, kind))
    }

    /// The key of its log or index.
    pub fn key(&self, incarnation: u64, kind: FileKind) -> String {
        let extension = if kind == FileKind::Log { "log" } else { "index" };
        format!("{incarnation}/{:020}-{}-{}.{extension}", self.base, self.generation, self.attempt)
    }
}

impl RemoteManifest {
    /// The offset after the last message in the bucket, or `start` if that is higher or there are
    /// no segments.
    pub fn end(&self) -> u64 {
        self.segments.last().map_or(self.start, |segment| segment.end.max(self.start))
    }

    /// The segments that end above `offset`.
    pub fn from(&self, offset: u64) -> &[RemoteSegment] {
        &self.segments[self.segments.partition_point(|segment| segment.end <= offset)..]
    }

    /// The segment that holds `offset`.
    pub fn holding(&self, offset: u64) -> Option<&RemoteSegment> {
        self.from(offset).first().filter(|segment| segment.base <= offset)
    }

    /// Raises the first retained offset to `start`, and removes the segments that are entirely
    /// below it.
    pub fn trim(&mut self, start: u64) {
        self.start = self.start.max(start);
        self.segments.drain(..self.segments.len() - self.from(start).len());
    }

    /// Encodes the manifest as an object.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with_visible_start(0)
    }

    /// Reads the manifest of `incarnation`, without its visible start.
    ///
    /// # Errors
    /// It is damaged, another partition's or of a newer version.
    pub fn decode(object: &[u8], incarnation: u64) -> Result<Self, ObjectError> {
        PublishedManifest::decode(object, incarnation).map(|published| published.manifest)
    }

    fn encode_with_visible_start(&self, visible_start: u64) -> Vec<u8> {
        let hides_messages = visible_start > self.start;
        let version = if self.offsets.iter().any(|entry| entry.name_hash != 0) {
            NAMED_CONSUMERS_VERSION
        } else if hides_messages {
            VISIBLE_START_VERSION
        } else {
            FIRST_VERSION
        };
        let mut out = RecordWriter::with_version(MAGIC, version);
        out.put_u64s([self.incarnation, self.generation, self.sequence, self.is_ended.into()]);
        out.put_u64s([self.start, self.last_timestamp]);
        out.put_list(&self.segments, |out, s| {
            let flags = u64::from(s.is_damaged) * FLAG_DAMAGED
                + u64::from(s.time_goes_back) * FLAG_NON_MONOTONIC_TIMESTAMPS;
            out.put_u64s([s.base, s.end, s.generation, s.attempt, s.bytes]);
            out.put_u64s([s.checksum, s.index_checksum, s.last_timestamp, flags]);
        });
        out.put_list(&self.offsets, |out, entry| {
            out.put_u64s([entry.stored_kind().into(), entry.id.into(), entry.offset]);
        });
        if version != FIRST_VERSION {
            out.put_u64s([if hides_messages { visible_start } else { 0 }]);
        }
        out.finish()
    }
}

/// Everything that a bucket's manifest holds. Use this type to rewrite a manifest, because
/// [`RemoteManifest`], to which it dereferences, omits the visible start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PublishedManifest {
    /// The segments and consumer offsets.
    pub manifest: RemoteManifest,
    /// The messages below this offset are deleted, although a listed segment may still hold them.
    /// A value up to `manifest.start` has no effect, and is read back as 0.
    pub visible_start: u64,
}

impl Deref for PublishedManifest {
    type Target = RemoteManifest;

    fn deref(&self) -> &RemoteManifest {
        &self.manifest
    }
}

impl DerefMut for PublishedManifest {
    fn deref_mut(&mut self) -> &mut RemoteManifest {
        &mut self.manifest
    }
}

impl PublishedManifest {
    /// The manifest of a log whose messages below `visible_start` are deleted.
    pub fn new(manifest: RemoteManifest, visible_start: u64) -> Self {
        PublishedManifest { manifest, visible_start }
    }

    /// The offset of the first message that is not deleted, or the end if there is none. It never
    /// exceeds the end, because a restore assigns the offsets from there on to new messages.
    pub fn first_visible_offset(&self) -> u64 {
        self.visible_start.clamp(self.start, self.end())
    }

    /// Encodes the manifest as an object of the oldest version that can hold it.
    pub fn encode(&self) -> Vec<u8> {
        self.manifest.encode_with_visible_start(self.first_visible_offset())
    }

    /// Reads the manifest of `incarnation`.
    ///
    /// # Errors
    /// It is damaged, another partition's or of a newer version.
    pub fn decode(object: &[u8], incarnation: u64) -> Result<Self, ObjectError> {
        decode_versioned_record(object, MAGIC, NAMED_CONSUMERS_VERSION, |reader, version| {
            let [found, generation, sequence, flags, start, last_timestamp] =
                read_u64s(reader, "header")?;
            check_range(found, incarnation, incarnation, "incarnation")?;
            check_range(generation.max(sequence).max(start), 0, OFFSET_OR_COUNTER_MAX, "header")?;
            let is_ended = check_range(flags, 0, 1, "flags")? == 1;
            let mut next = 0;
            let segments = read_list(reader, "segments", |reader| {
                let [base, end, generation, attempt, bytes] = read_u64s(reader, "segment")?;
                let [checksum, index_checksum, last_timestamp, flags] =
                    read_u64s(reader, "segment")?;
                check_range(base, next, OFFSET_OR_COUNTER_MAX, "base")?;
                next = check_range(end, base + 1, OFFSET_OR_COUNTER_MAX, "end")?;
                check_range(flags, 0, FLAG_DAMAGED | FLAG_NON_MONOTONIC_TIMESTAMPS, "flags")?;
                Ok(RemoteSegment {
                    base,
                    end,
                    generation,
                    attempt,
                    bytes: check_range(bytes, 0, SEGMENT_BYTES_MAX, "bytes")?,
                    checksum,
                    index_checksum,
                    last_timestamp,
                    is_damaged: flags & FLAG_DAMAGED != 0,
                    time_goes_back: flags & FLAG_NON_MONOTONIC_TIMESTAMPS != 0,
                })
            })?;
            let allows_names = version >= NAMED_CONSUMERS_VERSION;
            let highest_kind = if allows_names { u32::MAX.into() } else { 2 };
            let mut previous = None;
            let offsets = read_list(reader, "offsets", |reader| {
                let [kind, id, offset] = read_u64s(reader, "offset")?;
                let kind = check_range(kind, 1, highest_kind, "kind")? as u32;
                let entry = OffsetEntry::from_stored(kind, checked_id(id, "id")?, offset, true)
                    .expect("the kind is in range");
                let key = Some(entry.sort_key());
                let ascends = std::mem::replace(&mut previous, key) < key;
                check_range(ascends.into(), 1, 1, "id")?;
                Ok(entry)
            })?;
            check_range(offsets.len() as u64, 0, OFFSET_ENTRIES_MAX as u64, "offsets")?;
            let manifest = RemoteManifest {
                incarnation,
                generation,
                sequence,
                is_ended,
                start,
                last_timestamp,
                segments,
                offsets,
            };
            let visible_start = match version {
                FIRST_VERSION => 0,
                _ => match reader.read_u64("visible_start")? {
                    0 if allows_names => 0,
                    found => check_range(found, start + 1, manifest.end(), "visible_start")?,
                },
            };
            Ok(PublishedManifest { manifest, visible_start })
        })
    }
}
