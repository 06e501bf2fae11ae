//! How a power cut chooses: what of the un-synced changes is kept, and at which size writes tear.

use std::ops::Range;

use super::Rng;
use crate::BLOCK;

/// A power cut tears writes at this size at the finest.
pub(super) const SECTOR: usize = 512;

/// How one cut treats one file or the directory tree. Pure chance would almost never lose
/// everything or keep everything of a long list, and both ends are where protocols break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SurvivalPolicy {
    keep: KeptChanges,
    /// Writes tear at this many bytes: 512 or 4,096.
    tear_size: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeptChanges {
    Nothing,
    Everything,
    /// Each change on its own, with this many chances in eight.
    Some(u64),
}

impl SurvivalPolicy {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let keep = match rng.below(8) {
            0 => KeptChanges::Nothing,
            1 => KeptChanges::Everything,
            _ => KeptChanges::Some(rng.between(1, 7)),
        };
        SurvivalPolicy { keep, tear_size: if rng.chance(1, 2) { SECTOR } else { BLOCK } }
    }

    /// Whether one change is kept.
    pub(super) fn keeps(self, rng: &mut Rng) -> bool {
        match self.keep {
            KeptChanges::Nothing => false,
            KeptChanges::Everything => true,
            KeptChanges::Some(eighths) => rng.chance(eighths, 8),
        }
    }

    /// How many of `count` ordered changes are kept, from the first.
    pub(super) fn surviving_prefix_len(self, rng: &mut Rng, count: usize) -> usize {
        match self.keep {
            KeptChanges::Nothing => 0,
            KeptChanges::Everything => count,
            KeptChanges::Some(_) => rng.index(count + 1),
        }
    }

    /// Which of `count` versions a sector shows: 0 is the durable one, `count` the newest. Favours
    /// the two ends, as the middle ones need a device that wrote early and then lost the rewrite.
    pub(super) fn surviving_version(self, rng: &mut Rng, count: usize) -> usize {
        match self.keep {
            KeptChanges::Nothing => 0,
            KeptChanges::Everything => count,
            KeptChanges::Some(_) if rng.chance(1, 4) => rng.index(count + 1),
            KeptChanges::Some(eighths) => {
                if rng.chance(eighths, 8) {
                    count
                } else {
                    0
                }
            }
        }
    }

    /// Calls `each` with the byte range of every unit of a block that is old or new as a whole.
    pub(super) fn for_each_tear_unit(
        self,
        rng: &mut Rng,
        mut each: impl FnMut(Range<usize>, &mut Rng),
    ) {
        for start in (0..BLOCK).step_by(self.tear_size) {
            each(start..start + self.tear_size, rng);
        }
    }
}
