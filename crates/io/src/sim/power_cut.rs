//! The random policy of a power cut: which unsynced changes survive, and at what size writes tear.

use std::ops::Range;

use super::Rng;
use crate::BLOCK;

/// The smallest unit at which a power cut tears writes.
pub(super) const SECTOR_BYTES: usize = 512;

/// Decides which unsynced changes of one file, or of the directory tree, survive a power cut.
///
/// Losing all changes and keeping all changes are explicit options. These two extremes tend to
/// expose durability bugs, and an independent random choice per change would almost never produce
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnsyncedSurvivalPolicy {
    kept_changes: KeptChanges,
    /// The unit in which a write is kept or lost: 512 or 4,096 bytes.
    atomic_write_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeptChanges {
    Nothing,
    Everything,
    /// Each change is kept independently, with this probability in eighths.
    EachWithChanceOutOfEight(u64),
}

impl UnsyncedSurvivalPolicy {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let keep = match rng.below(8) {
            0 => KeptChanges::Nothing,
            1 => KeptChanges::Everything,
            _ => KeptChanges::EachWithChanceOutOfEight(rng.between(1, 7)),
        };
        UnsyncedSurvivalPolicy {
            kept_changes: keep,
            atomic_write_bytes: if rng.chance(1, 2) { SECTOR_BYTES } else { BLOCK },
        }
    }

    /// Whether one change is kept.
    pub(super) fn should_keep_change(self, rng: &mut Rng) -> bool {
        match self.kept_changes {
            KeptChanges::Nothing => false,
            KeptChanges::Everything => true,
            KeptChanges::EachWithChanceOutOfEight(eighths) => rng.chance(eighths, 8),
        }
    }

    /// Picks the length of the surviving prefix of `count` ordered changes.
    pub(super) fn surviving_prefix_len(self, rng: &mut Rng, count: usize) -> usize {
        match self.kept_changes {
            KeptChanges::Nothing => 0,
            KeptChanges::Everything => count,
            KeptChanges::EachWithChanceOutOfEight(_) => rng.index(count + 1),
        }
    }

    /// Picks which version of a sector survives: 0 is the durable one, `count` the newest. These
    /// two are picked most often. An intermediate version is less likely, because it requires the
    /// device to persist one unsynced write to the sector and lose a later one.
    pub(super) fn pick_surviving_sector_version(self, rng: &mut Rng, count: usize) -> usize {
        match self.kept_changes {
            KeptChanges::Nothing => 0,
            KeptChanges::Everything => count,
            KeptChanges::EachWithChanceOutOfEight(_) if rng.chance(1, 4) => rng.index(count + 1),
            KeptChanges::EachWithChanceOutOfEight(eighths) => {
                if rng.chance(eighths, 8) {
                    count
                } else {
                    0
                }
            }
        }
    }

    /// Calls `each` with the byte range of every atomically written unit of a block.
    pub(super) fn for_each_atomic_write_unit(
        self,
        rng: &mut Rng,
        mut each: impl FnMut(Range<usize>, &mut Rng),
    ) {
        for start in (0..BLOCK).step_by(self.atomic_write_bytes) {
            each(start..start + self.atomic_write_bytes, rng);
        }
    }
}
