//! The statistics of power-cut rounds.

use std::fmt;

use crate::checker::CheckStats;
use crate::setup::JournalStats;

/// Counters summed over all rounds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PowerCutStats {
    /// The number of recorded workloads.
    pub recorded_workloads: u64,
    /// The number of acknowledgements in the recordings.
    pub acks: u64,
    /// The number of images checked.
    pub images_checked: u64,
    /// How many of the images came from a cut during the check of another image.
    pub power_cuts_during_recovery: u64,
    /// Writes that no flush covered, in all images.
    pub unflushed_writes: u64,
    /// What the checks of the images found.
    pub checks: CheckStats,
    /// How much the journals were used.
    pub journal: JournalStats,
}

impl fmt::Display for PowerCutStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PowerCutStats { recorded_workloads, acks, images_checked, unflushed_writes, .. } = self;
        let nested_cuts = self.power_cuts_during_recovery;
        let CheckStats { batches_read, truncated_bytes, quarantined_files, .. } = self.checks;
        let recovered = self.checks.partitions_with_recovered_tail;
        write!(
            f,
            "{recorded_workloads} recordings with {acks} acknowledgements; {images_checked} images, \
             {nested_cuts} of them cut during recovery, {unflushed_writes} unflushed writes in \
             total; {batches_read} batches read, {recovered} partitions recovered, \
             {truncated_bytes} bytes truncated, {quarantined_files} files in quarantine"
        )?;
        if self.journal != JournalStats::default() {
            write!(f, "; {}", self.journal)?;
        }
        Ok(())
    }
}
