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
    /// Batches that were read back.
    pub batches_read: u64,
    /// Partitions in which recovery found batches above the durable mark.
    pub partitions_with_recovered_tail: u64,
    /// Bytes of torn writes that recovery truncated.
    pub truncated_bytes: u64,
    /// Files that were moved to quarantine.
    pub quarantined_files: u64,
    /// How much the journals were used.
    pub journal: JournalStats,
}

impl PowerCutStats {
    /// Adds the statistics of one image's check.
    pub(super) fn add(&mut self, stats: &CheckStats) {
        let CheckStats {
            batches_read: batches,
            partitions_with_recovered_tail: recovered,
            truncated_bytes,
            quarantined_files: quarantined,
            replayed_batches: replayed,
        } = stats;
        self.journal.replayed_batches += replayed;
        self.batches_read += batches;
        self.partitions_with_recovered_tail += recovered;
        self.truncated_bytes += truncated_bytes;
        self.quarantined_files += quarantined;
    }
}

impl fmt::Display for PowerCutStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PowerCutStats {
            recorded_workloads: recordings,
            acks,
            images_checked: images,
            power_cuts_during_recovery: nested_cuts,
            unflushed_writes,
            ..
        } = self;
        let PowerCutStats {
            batches_read: batches,
            partitions_with_recovered_tail: recovered,
            truncated_bytes,
            quarantined_files: quarantined,
            ..
        } = self;
        write!(
            f,
            "{recordings} recordings with {acks} acknowledgements; {images} images, {nested_cuts} \
             of them"
        )?;
        write!(
            f,
            " cut during recovery, {unflushed_writes} unflushed writes in total; {batches} batches read,"
        )?;
        write!(
            f,
            " {recovered} partitions recovered, {truncated_bytes} bytes truncated, {quarantined} files \
             in"
        )?;
        f.write_str(" quarantine")?;
        if self.journal != JournalStats::default() {
            write!(f, "; {}", self.journal)?;
        }
        Ok(())
    }
}

/// Formats the last line that the checker process prints after a successful check.
pub fn format_check_stats(stats: &CheckStats) -> String {
    let CheckStats {
        batches_read: batches,
        partitions_with_recovered_tail: recovered,
        truncated_bytes,
        quarantined_files: quarantined,
        replayed_batches: replayed,
    } = stats;
    format!("verdict {batches} {recovered} {truncated_bytes} {quarantined} {replayed}")
}

/// Parses the output of [`format_check_stats`]. Returns `None` for any other line.
pub(super) fn parse_check_stats(line: &str) -> Option<CheckStats> {
    let numbers = line.strip_prefix("verdict ")?.split(' ').map(str::parse);
    let numbers: Vec<u64> = numbers.collect::<Result<_, _>>().ok()?;
    let [batches, recovered, truncated_bytes, quarantined, replayed] = numbers[..] else {
        return None;
    };
    Some(CheckStats {
        batches_read: batches,
        partitions_with_recovered_tail: recovered,
        truncated_bytes,
        quarantined_files: quarantined,
        replayed_batches: replayed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_statistics_round_trip_through_text() {
        let stats = CheckStats {
            batches_read: 1,
            partitions_with_recovered_tail: 2,
            truncated_bytes: 3,
            quarantined_files: u64::MAX,
            replayed_batches: 5,
        };
        assert_eq!(parse_check_stats(&format_check_stats(&stats)), Some(stats));
        for other in ["", "verdict", "verdict 1 2 3 4", "verdict 1 2 3 4 5 6", "verdict 1 2 3 4 x"]
        {
            assert_eq!(parse_check_stats(other), None, "{other}");
        }
    }
}
