//! The engine options that vary between runs, and statistics of journal use.

use std::ops::AddAssign;
use std::thread;
use std::time::Duration;

use corelog::{Client, Engine, EngineBuilder};
use corelog_io::sim::Rng;
use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::batch_generator::BatchGenerator;
use crate::ledger::Event;

/// Journal sizes small enough to wrap around within a short run. One size is not a power of two.
const JOURNAL_SIZE_CHOICES: [usize; 5] = [256 << 10, 256 << 10, 300 << 10, 1 << 20, 1 << 20];
/// A journal with at least this limit is created on demand, grows, and takes the batches that it
/// would by default. A smaller one takes every batch that fits.
const AUTOMATIC_JOURNAL_BYTES_MIN: usize = 1 << 20;
/// How often a process that may be killed reports its journal counters.
const JOURNAL_STATS_REPORT_INTERVAL: Duration = Duration::from_millis(5);

/// The options that may differ from one run to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The number of shards.
    pub shards: usize,
    /// The size of each journal, or `None` for no journal.
    pub journal_bytes: Option<usize>,
    /// Whether partitions are opened on first use.
    pub lazy: bool,
}

impl Setup {
    /// Returns a setup without a journal or lazy opening.
    pub const fn without_journal(shards: usize) -> Setup {
        Setup { shards, journal_bytes: None, lazy: false }
    }

    /// Returns a random setup. Four in five have journals.
    pub fn random(random: &mut Rng) -> Setup {
        let shards = random.between(1, 3) as usize;
        let journal_bytes = Some(random.pick(&JOURNAL_SIZE_CHOICES)).filter(|_| !random.once_in(5));
        Setup { shards, journal_bytes, lazy: random.once_in(3) }
    }

    /// Turns lazy opening off, so that the startup's report covers every partition.
    #[must_use]
    pub fn with_eager_opening(self) -> Setup {
        Setup { lazy: false, ..self }
    }

    /// Applies these options to `builder`.
    pub fn apply(self, builder: EngineBuilder) -> EngineBuilder {
        let builder = builder.shards(self.shards).open_lazily(self.lazy);
        match self.journal_bytes {
            Some(bytes @ AUTOMATIC_JOURNAL_BYTES_MIN..) => builder.journal_bytes(bytes),
            Some(bytes) => builder.journal(true).journal_bytes(bytes).journal_above(0),
            None => builder.journal(false),
        }
    }
}

/// Returns the batch generator for `seed` in a run with journals. A large batch makes its partition
/// bypass the journal for a second, so three seeds in four generate only small batches.
pub fn batch_generator_for_journal_runs(seed: u64) -> BatchGenerator {
    BatchGenerator::new(seed)
        .with_max_batch_bytes([4 << 10, 30 << 10, 4 << 10, 150 << 10][(seed % 4) as usize])
}

/// Counters of journal use. If they are zero, the run has not tested the journals.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(
    "{journaled_batches} batches journaled in {wraparounds} laps, {replayed_batches} batches replayed"
)]
pub struct JournalStats {
    /// The number of batches written to a journal.
    pub journaled_batches: u64,
    /// The number of times that a journal wrapped around.
    pub wraparounds: u64,
    /// The number of batches that recovery replayed from a journal.
    pub replayed_batches: u64,
}

impl JournalStats {
    /// Counts the batches that the startup of `engine` replayed. Partitions that open lazily are
    /// not counted.
    pub fn at_startup(engine: &Engine) -> JournalStats {
        let reports = engine.opened().not_clean.iter().filter_map(|(_, one)| one.as_ref().ok());
        let replayed = reports.map(|report| report.replayed_batches).sum();
        JournalStats { replayed_batches: replayed, ..JournalStats::default() }
    }

    /// Returns the journal counters of a running engine, or `None` if the query fails.
    pub fn current(client: &Client) -> Option<JournalStats> {
        let mut used = JournalStats::default();
        for journal in client.totals().wait().ok()?.shards.iter().filter_map(|one| one.journal) {
            used.journaled_batches += journal.batches;
            used.wraparounds +=
                journal.bytes_written.checked_div(journal.capacity_bytes).unwrap_or(0);
        }
        Some(used)
    }

    /// Prints each increase of the counters to the ledger, until `should_stop` returns true.
    pub fn report_periodically(client: &Client, should_stop: impl Fn() -> bool) {
        let mut reported = JournalStats::default();
        while !should_stop() {
            thread::sleep(JOURNAL_STATS_REPORT_INTERVAL);
            if let Some(now) = JournalStats::current(client).filter(|now| *now != reported) {
                let journaled_batches = now.journaled_batches - reported.journaled_batches;
                let wraparounds = now.wraparounds.saturating_sub(reported.wraparounds);
                let delta = JournalStats { journaled_batches, wraparounds, replayed_batches: 0 };
                Event::JournalStatsDelta(delta).print();
                reported = now;
            }
        }
    }
}

impl AddAssign for JournalStats {
    fn add_assign(&mut self, other: JournalStats) {
        self.journaled_batches += other.journaled_batches;
        self.wraparounds += other.wraparounds;
        self.replayed_batches += other.replayed_batches;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_setups_cover_every_combination_of_options() {
        let all: Vec<Setup> = (0..500).map(|seed| Setup::random(&mut Rng::new(seed))).collect();
        for shards in 1..=3 {
            for journal_bytes in JOURNAL_SIZE_CHOICES.map(Some).into_iter().chain([None]) {
                for lazy in [false, true] {
                    let setup = Setup { shards, journal_bytes, lazy };
                    assert!(all.contains(&setup), "{setup:?}");
                }
            }
        }
    }
}
