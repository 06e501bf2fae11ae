//! The resource usage of a phase: CPU, system calls, context switches, device traffic and memory.
//!
//! The kernel's counters are read before and after the phase. They cover the whole process or the
//! whole device, so they include the producers, the kernel's workers, and the disk traffic of other
//! programs. A value that the kernel does not provide is `None`, and null in reports.

mod journal;
mod kernel;

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use schemars::JsonSchema;
use serde::Serialize;

use crate::micro::process::peak_resident_bytes;
pub use journal::{JournalUse, STEADY_LAPS};

/// Measures resource usage between `start` and `stop`.
#[derive(Debug)]
pub(crate) struct UsageMeter {
    /// The `stat` file of the block device that holds the working directory.
    device_stat_path: Option<PathBuf>,
    started_at: Instant,
    totals_at_start: ResourceUsage,
    thread_cpu_nanos_at_start: HashMap<i32, u64>,
    page_cache_bytes_at_start: Option<i64>,
    /// Whether the peak resident memory was reset at the start, so that the final reading belongs
    /// to this phase.
    peak_rss_was_reset: bool,
}

/// The resources that the whole process used in one phase, or in several together. The `device_`
/// values include other processes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
pub(crate) struct ResourceUsage {
    pub(crate) wall_s: f64,
    pub(crate) cpu_user_s: Option<f64>,
    pub(crate) cpu_system_s: Option<f64>,
    /// The CPU time of the busiest thread that existed throughout the phase, normally a shard.
    #[serde(skip)]
    pub(crate) busiest_thread_cpu_s: Option<f64>,
    pub(crate) context_switches_voluntary: Option<u64>,
    pub(crate) context_switches_involuntary: Option<u64>,
    pub(crate) page_faults_minor: Option<u64>,
    pub(crate) page_faults_major: Option<u64>,
    pub(crate) read_syscalls_without_io_uring: Option<u64>,
    pub(crate) write_syscalls_without_io_uring: Option<u64>,
    /// The bytes that this process caused the storage layer to read.
    pub(crate) process_read_bytes: Option<u64>,
    pub(crate) process_written_bytes: Option<u64>,
    pub(crate) device_read_bytes: Option<u64>,
    pub(crate) device_written_bytes: Option<u64>,
    /// Completed read requests.
    pub(crate) device_reads: Option<u64>,
    /// Completed write requests.
    pub(crate) device_writes: Option<u64>,
    /// Completed flushes of the device's cache.
    pub(crate) device_flushes: Option<u64>,
    /// Highest resident memory during the phase.
    pub(crate) peak_rss_bytes: Option<u64>,
    /// The growth of the whole machine's page cache. Negative if it shrank.
    pub(crate) page_cache_growth_bytes: Option<i64>,
    /// The syncs of log files and journals that the engine started. Absent without the engine.
    pub(crate) engine_syncs: Option<u64>,
    /// The journals' activity. Absent without a journal or without the engine.
    pub(crate) journal: Option<JournalUse>,
}

/// Applies `operation` if both values are known.
fn both<T>(a: Option<T>, b: Option<T>, operation: fn(T, T) -> T) -> Option<T> {
    Some(operation(a?, b?))
}

impl UsageMeter {
    /// Starts measuring a phase that works in `dir`.
    pub(crate) fn start(dir: &Path) -> UsageMeter {
        let device_stat_path = crate::machine::sysfs_device_dir(dir).map(|it| it.join("stat"));
        UsageMeter {
            // Writing 5 resets the peak resident memory to the current value (proc(5), clear_refs).
            peak_rss_was_reset: fs::write("/proc/self/clear_refs", "5").is_ok(),
            thread_cpu_nanos_at_start: kernel::thread_cpu_nanos(),
            page_cache_bytes_at_start: kernel::page_cache_bytes(),
            totals_at_start: kernel::totals(device_stat_path.as_deref()),
            device_stat_path,
            started_at: Instant::now(),
        }
    }

    /// Returns the resources used since the start.
    pub(crate) fn stop(&self) -> ResourceUsage {
        let wall_s = self.started_at.elapsed().as_secs_f64();
        let used = kernel::totals(self.device_stat_path.as_deref()).since(&self.totals_at_start);
        let threads = kernel::thread_cpu_nanos()
            .into_iter()
            .filter_map(|(id, nanos)| nanos.checked_sub(*self.thread_cpu_nanos_at_start.get(&id)?));
        let page_cache_bytes = kernel::page_cache_bytes();
        ResourceUsage {
            wall_s,
            busiest_thread_cpu_s: threads.max().map(|nanos| nanos as f64 / 1e9),
            peak_rss_bytes: peak_resident_bytes().ok().filter(|_| self.peak_rss_was_reset),
            page_cache_growth_bytes: both(
                page_cache_bytes,
                self.page_cache_bytes_at_start,
                i64::wrapping_sub,
            ),
            ..used
        }
    }
}

impl ResourceUsage {
    /// Combines several phases by summing their values and taking the highest peak. A value that is
    /// unknown in any phase is unknown in the result.
    pub(crate) fn merged<'a>(all: impl IntoIterator<Item = &'a ResourceUsage>) -> ResourceUsage {
        let sum = |a: ResourceUsage, b: ResourceUsage| ResourceUsage {
            peak_rss_bytes: both(a.peak_rss_bytes, b.peak_rss_bytes, u64::max),
            page_cache_growth_bytes: both(
                a.page_cache_growth_bytes,
                b.page_cache_growth_bytes,
                i64::saturating_add,
            ),
            journal: both(a.journal, b.journal, JournalUse::plus),
            ..a.combine_counters(&b, |a, b| a + b, u64::saturating_add)
        };
        all.into_iter().cloned().reduce(sum).unwrap_or_default()
    }

    fn since(&self, before: &ResourceUsage) -> ResourceUsage {
        self.combine_counters(before, |a, b| a - b, u64::saturating_sub)
    }

    /// Applies `time` or `count` to each value that only grows.
    fn combine_counters(
        &self,
        other: &ResourceUsage,
        time: fn(f64, f64) -> f64,
        count: fn(u64, u64) -> u64,
    ) -> ResourceUsage {
        let counts = |of: fn(&ResourceUsage) -> Option<u64>| both(of(self), of(other), count);
        let times = |of: fn(&ResourceUsage) -> Option<f64>| both(of(self), of(other), time);
        ResourceUsage {
            wall_s: time(self.wall_s, other.wall_s),
            cpu_user_s: times(|it| it.cpu_user_s),
            cpu_system_s: times(|it| it.cpu_system_s),
            busiest_thread_cpu_s: times(|it| it.busiest_thread_cpu_s),
            context_switches_voluntary: counts(|it| it.context_switches_voluntary),
            context_switches_involuntary: counts(|it| it.context_switches_involuntary),
            page_faults_minor: counts(|it| it.page_faults_minor),
            page_faults_major: counts(|it| it.page_faults_major),
            read_syscalls_without_io_uring: counts(|it| it.read_syscalls_without_io_uring),
            write_syscalls_without_io_uring: counts(|it| it.write_syscalls_without_io_uring),
            process_read_bytes: counts(|it| it.process_read_bytes),
            process_written_bytes: counts(|it| it.process_written_bytes),
            device_read_bytes: counts(|it| it.device_read_bytes),
            device_written_bytes: counts(|it| it.device_written_bytes),
            device_reads: counts(|it| it.device_reads),
            device_writes: counts(|it| it.device_writes),
            device_flushes: counts(|it| it.device_flushes),
            engine_syncs: counts(|it| it.engine_syncs),
            ..ResourceUsage::default()
        }
    }

    /// Returns example usage for tests: a phase of 1.5 s that wrote `bytes` to the device.
    #[cfg(test)]
    pub(crate) fn example_for_tests(bytes: u64) -> ResourceUsage {
        ResourceUsage {
            wall_s: 1.5,
            cpu_user_s: Some(0.5),
            cpu_system_s: Some(0.25),
            busiest_thread_cpu_s: Some(0.75),
            context_switches_voluntary: Some(1000),
            context_switches_involuntary: Some(10),
            page_faults_minor: Some(77),
            page_faults_major: Some(1),
            read_syscalls_without_io_uring: Some(5),
            write_syscalls_without_io_uring: Some(6),
            process_read_bytes: Some(4096),
            process_written_bytes: Some(bytes),
            device_read_bytes: Some(8192),
            device_written_bytes: Some(bytes),
            device_reads: Some(60),
            device_writes: Some(90),
            device_flushes: Some(3),
            peak_rss_bytes: Some(200_000_000),
            page_cache_growth_bytes: Some(-4096),
            engine_syncs: Some(2),
            journal: None,
        }
    }

    /// User and system time together.
    pub(crate) fn cpu_s(&self) -> Option<f64> {
        Some(self.cpu_user_s? + self.cpu_system_s?)
    }

    /// Returns the average CPU usage in percent of one core. It can exceed 100.
    pub(crate) fn cpu_percent(&self) -> Option<f64> {
        (self.wall_s > 0.0).then_some(self.cpu_s()? / self.wall_s * 100.0)
    }

    /// The bytes that the device read and wrote for all processes.
    pub(crate) fn device_bytes(&self) -> Option<u64> {
        Some(self.device_read_bytes? + self.device_written_bytes?)
    }

    /// Returns CPU seconds per 10^9 bytes, or `None` if `bytes` is 0.
    pub(crate) fn cpu_s_per_gb(&self, bytes: u64) -> Option<f64> {
        (bytes > 0).then_some(self.cpu_s()? / (bytes as f64 / 1e9))
    }

    /// Read and write requests that the device completed per second.
    pub(crate) fn device_operations_per_s(&self) -> Option<f64> {
        (self.wall_s > 0.0)
            .then_some((self.device_reads? + self.device_writes?) as f64 / self.wall_s)
    }

    /// Returns the bytes written to the device per byte appended, or `None` if nothing was
    /// appended.
    pub(crate) fn write_amplification(&self, appended: u64) -> Option<f64> {
        (appended > 0).then_some(self.device_written_bytes? as f64 / appended as f64)
    }

    /// Bytes that the process read from the device per byte served; None if none was served.
    pub(crate) fn read_amplification(&self, served: u64) -> Option<f64> {
        (served > 0).then_some(self.process_read_bytes? as f64 / served as f64)
    }
}

#[cfg(test)]
mod tests;
