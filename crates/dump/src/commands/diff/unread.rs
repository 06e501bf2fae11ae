//! The offsets that `diff` cannot read, because they are evicted or missing.

use std::fmt;

use serde::Serialize;

use crate::scan::tiered::local_manifest;
use crate::session::Session;
use crate::source::discover::Partition;

/// Offsets that one side has only in its bucket.
#[derive(Serialize)]
pub(super) struct Evicted {
    side: char,
    from: u64,
    to: u64,
}

impl Evicted {
    pub(super) fn of(pair: [Option<&Partition>; 2]) -> Vec<Evicted> {
        let evicted = pair.into_iter().zip(['A', 'B']).filter_map(|(partition, side)| {
            let manifest = local_manifest(&partition.filter(|it| it.whole)?.dir)?;
            Some(Evicted { side, from: manifest.log_start, to: manifest.local.first_offset })
        });
        evicted.filter(|it| it.from < it.to).collect()
    }
}

impl fmt::Display for Evicted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (side, from, last) = (self.side, self.from, self.to - 1);
        write!(f, "offsets {from} to {last} were not compared: {side} has them only in its bucket")
    }
}

/// Counts the gaps that were found in `pair` as damage, unless both sides have the same.
pub(super) fn compare_gaps(session: &mut Session, pair: [Option<&Partition>; 2]) {
    let gaps = session.gaps.as_mut().map(std::mem::take).unwrap_or_default();
    let [a, b] = pair.map(|side| gaps.get(&side?.dir));
    if a != b {
        session.damage();
    }
}
