//! Markers for offsets that were assigned a second time, and the object keys that preserve the
//! divergent history.

use super::RemoteSegment;

/// A point at which a log diverges from its other copies: a restore or an accepted loss has caused
/// the offsets from `offset` on to be assigned again. A fork is stored as an empty file in the
/// partition's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fork {
    /// The first offset that was assigned again.
    pub offset: u64,
    /// The time of the fork, in microseconds since the Unix epoch.
    pub epoch: u64,
}

impl Fork {
    /// The name of its file.
    pub fn file_name(self) -> String {
        format!("{:020}-{}.fork", self.offset, self.epoch)
    }

    /// Reads a name made by [`Fork::file_name`].
    pub fn parse(name: &str) -> Option<Fork> {
        let (offset, epoch) = name.strip_suffix(".fork")?.split_once('-')?;
        let fork = Fork { offset: offset.parse().ok()?, epoch: epoch.parse().ok()? };
        (fork.file_name() == name).then_some(fork)
    }

    /// Whether a batch that ends at offset `end` and has `timestamp` belongs to the history that
    /// the fork has replaced.
    pub fn excludes(self, end: u64, timestamp: u64) -> bool {
        end > self.offset && timestamp < self.epoch
    }

    /// Whether `segment` belongs to the history that the fork has replaced. An entry that was rebuilt
    /// from an object without a valid batch has no timestamp, and so belongs to neither history.
    pub fn excludes_segment(self, segment: &RemoteSegment) -> bool {
        let has_timestamp = !segment.is_damaged || segment.last_timestamp > 0;
        has_timestamp && self.excludes(segment.end, segment.last_timestamp)
    }
}

/// Returns the object key of a copy of a partition's old bucket manifest, saved in `generation`
/// because the log had diverged from it. The segments that the copy lists hold the old messages at
/// offsets that were assigned again. They are kept until the copy or the partition is deleted.
pub fn kept_manifest_key(incarnation: u64, generation: u64) -> String {
    format!("{incarnation}/kept-{generation}")
}

/// True for a key made by [`kept_manifest_key`].
pub fn is_kept_manifest_key(key: &str) -> bool {
    key.split_once("/kept-").is_some_and(|(_, generation)| generation.parse::<u64>().is_ok())
}

/// The key of the empty object that records a restore in `generation`. Data that earlier owners of
/// the bucket uploaded from `offset` on is not part of the log.
pub fn restore_key(incarnation: u64, offset: u64, generation: u64) -> String {
    format!("{incarnation}/restored-{offset}-{generation}")
}

/// The key of the empty object that records a rebuild of the manifest in `generation`. Like a restore,
/// a rebuild may list uploads of any earlier generation, but it gives none up.
pub fn rebuild_key(incarnation: u64, generation: u64) -> String {
    restore_key(incarnation, u64::MAX, generation)
}

/// The offset and generation in a key made by [`restore_key`].
pub fn parse_restore_key(key: &str) -> Option<(u64, u64)> {
    let (offset, generation) = key.split_once("/restored-")?.1.split_once('-')?;
    Some((offset.parse().ok()?, generation.parse().ok()?))
}
