//! Runs many seeds on several threads, until a count or deadline is reached or a seed fails.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use crate::{CoverageCounts, Failure, Scenario};

/// Which seeds to run, and until when.
#[derive(Debug, Clone)]
pub struct Campaign {
    /// The first seed.
    pub first_seed: u64,
    /// The maximum number of seeds.
    pub seeds_max: u64,
    /// No seed is started after this deadline.
    pub deadline: Option<Instant>,
    /// The number of threads.
    pub threads: usize,
    /// The number of most recent events that a failure report includes.
    pub events_in_failure_report: usize,
}

/// The result of a campaign.
#[derive(Debug, Default)]
pub struct CampaignResult {
    /// The number of seeds that finished.
    pub finished_seeds: u64,
    /// The rare states that the passing seeds reached.
    pub probes: CoverageCounts,
    /// The lowest of the seeds that failed before all threads had stopped.
    pub failure: Option<Box<Failure>>,
}

impl Campaign {
    /// Runs the seeds in order, each on one thread. No seed is started after the first failure.
    pub fn run(&self, scenario: Scenario) -> CampaignResult {
        let next = AtomicU64::new(self.first_seed);
        let stop = AtomicBool::new(false);
        let outcome = Mutex::new(CampaignResult {
            probes: CoverageCounts::new(scenario),
            ..CampaignResult::default()
        });
        let end = self.first_seed.saturating_add(self.seeds_max);
        std::thread::scope(|scope| {
            for _ in 0..self.threads.max(1) {
                scope.spawn(|| {
                    while !stop.load(Ordering::Relaxed)
                        && self.deadline.is_none_or(|deadline| Instant::now() < deadline)
                    {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= end {
                            break;
                        }
                        let result = scenario.run_with_thread_setup(
                            || {},
                            seed,
                            self.events_in_failure_report,
                        );
                        let mut outcome = outcome.lock().expect("the lock is not poisoned");
                        outcome.finished_seeds += 1;
                        match result {
                            Ok(report) => outcome.probes.merge(&report.probes),
                            Err(failure) => {
                                stop.store(true, Ordering::Relaxed);
                                if outcome.failure.as_ref().is_none_or(|f| failure.seed < f.seed) {
                                    outcome.failure = Some(failure);
                                }
                            }
                        }
                    }
                });
            }
        });
        outcome.into_inner().expect("the lock is not poisoned")
    }
}
