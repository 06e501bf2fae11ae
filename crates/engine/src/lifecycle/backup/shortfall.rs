//! Describes what a backup should hold, and what it lacks.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;

use corelog_shard::PartitionId;

/// The maximum number of ranges that the error message lists.
const RANGES_IN_MESSAGE_MAX: usize = 20;

/// The data that a replication layer expects a data directory to hold. The partitions' files alone
/// do not show this.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Expected {
    /// The committed start and end of each partition, by incarnation.
    pub committed: HashMap<u64, Range<u64>>,
    /// A reason why the directory may lack further data.
    pub warning: Option<String>,
}

/// The data that an incomplete backup lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortfall {
    /// The offsets that are missing or damaged. A range ends at `u64::MAX` if its end is unknown.
    pub missing: Vec<(PartitionId, Range<u64>)>,
    /// A reason why the backup may lack further data.
    pub warning: Option<String>,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |(id, Range { start, end }): &(PartitionId, Range<u64>)| match *end {
            u64::MAX => format!("any offsets from {start} on of {id}"),
            end => format!("offsets {start} to {} of {id}", end.saturating_sub(1)),
        };
        let mut names: Vec<_> = self.missing.iter().take(RANGES_IN_MESSAGE_MAX).map(name).collect();
        let others = self.missing.len() - names.len();
        names.extend((others > 0).then(|| format!("and {others} more ranges")));
        let missing = (!names.is_empty()).then(|| {
            format!(
                "it lacks {}. Back up again once the running broker has copied them from its peers \
                 or its bucket, or after resolving their loss with `corelog-broker losses`",
                names.join(", ")
            )
        });
        f.write_str(&Vec::from_iter(self.warning.clone().into_iter().chain(missing)).join("; "))
    }
}
