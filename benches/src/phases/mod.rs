//! The benchmark's phases. Each drives the engine through its public API and returns its
//! statistics.
//!
//! | file | holds |
//! | --- | --- |
//! | `plan` | which producer appends what to which partition |
//! | `produce` | producers, in a closed loop or on a schedule |
//! | `schedule` | when appends are due in an open loop |
//! | `concurrent_consumers` | consumers that run during appends, tailing the log or catching up |
//! | `poll` | consumers that read from disk and check every byte |
//! | `durable_producers` | producers whose small batches are durable before they are acknowledged |
//! | `segment_verification` | the segment files read back without the engine: `--verify` |
//! | `phase_stats` | the throughput and latency statistics of a phase |
//!
//! An interrupted phase returns the statistics collected so far.

pub(crate) mod concurrent_consumers;
pub(crate) mod durable_producers;
pub(crate) mod phase_stats;
pub(crate) mod plan;
pub(crate) mod poll;
pub(crate) mod produce;
pub(crate) mod schedule;
pub(crate) mod segment_verification;

use std::thread;
use std::time::{Duration, Instant};

use crate::content::Content;
use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;
use crate::outstanding::INTERRUPT_CHECK_INTERVAL;
use crate::phases::phase_stats::PhaseStats;
use crate::run_error::RunError;

/// The state that all phases of a round share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundContext<'a> {
    pub(crate) content: &'a Content,
    pub(crate) round: u32,
    /// The maximum size of a poll's reply in bytes.
    pub(crate) poll_bytes_max: usize,
    pub(crate) interrupt: &'a Interrupt,
    /// The live progress counters, updated on each completion. The progress line shows a single
    /// rate, so consumers that run alongside producers do not update them.
    pub(crate) live_counters: &'a LiveCounters,
}

/// How long an interrupted phase waits for outstanding replies.
const REPLY_TIMEOUT_AFTER_INTERRUPT: Duration = Duration::from_secs(5);

/// Divides the partitions among `threads`, which call `read` for each until the user interrupts
/// them. Returns the statistics of all threads.
fn read_partitions_on_threads(
    interrupt: &Interrupt,
    partitions: u32,
    threads: u32,
    read: impl Fn(u32, &mut PhaseStats) -> Result<(), RunError> + Sync,
) -> Result<PhaseStats, RunError> {
    let threads = threads.clamp(1, partitions.max(1));
    let start = Instant::now();
    let work = &|first| {
        let mut stats = PhaseStats::new(start);
        let own = (first..partitions).step_by(threads as usize);
        own.take_while(|_| !interrupt.is_raised())
            .try_for_each(|partition| read(partition, &mut stats))
            .map(|()| stats)
    };
    thread::scope(|scope| {
        let readers = Vec::from_iter((0..threads).map(|first| scope.spawn(move || work(first))));
        let mut all = PhaseStats::new(start);
        for reader in readers {
            all.merge(&reader.join().expect("a reader panicked")?);
        }
        Ok(all)
    })
}

#[cfg(test)]
mod tests;
