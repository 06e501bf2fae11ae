//! The CPU usage of a phase, for the shard's thread and for the whole process.
//!
//! The process's usage also includes the benchmark's own threads, and the kernel workers that
//! complete the requests that io_uring could not do immediately.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The CPU usage during a phase, as fractions of one CPU.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cpu {
    /// The usage of the shard's thread, from 0 to 1.
    pub shard: f64,
    /// The total usage of all threads of the process.
    pub process: f64,
}

/// Returns the CPU time of the calling thread.
pub(super) fn thread_cpu_time() -> Duration {
    read_clock(ClockId::ThreadCPUTime)
}

/// A reading of the wall clock and of the CPU clocks of the process and the shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockSnapshot {
    wall: Instant,
    process_cpu_time: Duration,
    shard_cpu_time: Duration,
}

impl ClockSnapshot {
    /// Reads the clocks. `shard` is the result of `thread_cpu_time` on the shard's thread.
    pub(super) fn now(shard: Duration) -> ClockSnapshot {
        ClockSnapshot {
            wall: Instant::now(),
            process_cpu_time: read_clock(ClockId::ProcessCPUTime),
            shard_cpu_time: shard,
        }
    }

    /// Returns the CPU usage between this snapshot and `end`.
    pub(super) fn cpu_usage_until(&self, end: &ClockSnapshot) -> Cpu {
        let wall = end.wall.duration_since(self.wall).as_secs_f64().max(1e-9);
        let share = |begin: Duration, end: Duration| end.saturating_sub(begin).as_secs_f64() / wall;
        Cpu {
            shard: share(self.shard_cpu_time, end.shard_cpu_time),
            process: share(self.process_cpu_time, end.process_cpu_time),
        }
    }
}

pub(super) fn read_clock(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_counted_per_thread_and_converted_to_usage() {
        let before = thread_cpu_time();
        let work = || while thread_cpu_time() < Duration::from_millis(30) {};
        std::thread::spawn(work).join().unwrap();
        assert!(thread_cpu_time() - before < Duration::from_millis(20));
        let begin = ClockSnapshot {
            wall: Instant::now(),
            process_cpu_time: Duration::ZERO,
            shard_cpu_time: before,
        };
        let end = ClockSnapshot {
            wall: begin.wall + Duration::from_secs(1),
            process_cpu_time: Duration::from_millis(1500),
            shard_cpu_time: before + Duration::from_millis(250),
        };
        assert_eq!(begin.cpu_usage_until(&end), Cpu { shard: 0.25, process: 1.5 });
    }
}
