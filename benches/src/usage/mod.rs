//! The resource usage of a phase: CPU, system calls, context switches, device traffic and memory.
//!
//! The kernel's counters are read before and after the phase. They cover the whole process or the
//! whole device, so they include the producers, the kernel's workers, and the disk traffic of other
//! programs. A value that the kernel does not provide is `None`, and null in reports.

mod journal;
mod kernel;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

pub use journal::{JournalUse, STEADY_LAPS};
use kernel::{DeviceIoStats, ProcessIo, Rusage, ThreadCpuTimes};

/// Measures resource usage between `start` and `stop`.
#[derive(Debug)]
pub(crate) struct UsageMeter {
    /// The `stat` file of the block device that holds the working directory.
    device_stat_path: Option<PathBuf>,
    started_at: Instant,
    at_start: CounterSnapshot,
    thread_cpu_times_at_start: ThreadCpuTimes,
    /// Whether the peak resident memory was reset at the start, so that the final reading belongs
    /// to this phase.
    peak_rss_was_reset: bool,
}

/// All counters at one moment.
#[derive(Debug, Clone, Copy, Default)]
struct CounterSnapshot {
    rusage: Option<Rusage>,
    io: Option<ProcessIo>,
    device: Option<DeviceIoStats>,
    page_cache_bytes: Option<u64>,
}

/// The resources used by one phase, or by several together.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ResourceUsage {
    pub(crate) wall_time: Duration,
    pub(crate) cpu_user: Option<Duration>,
    pub(crate) cpu_system: Option<Duration>,
    /// The CPU time of the busiest thread that existed throughout the phase, normally a shard.
    pub(crate) busiest_thread_cpu_time: Option<Duration>,
    pub(crate) switches_voluntary: Option<u64>,
    pub(crate) switches_involuntary: Option<u64>,
    pub(crate) faults_minor: Option<u64>,
    pub(crate) faults_major: Option<u64>,
    /// `syscr` and `syscw` of `/proc/self/io`: system calls such as read and write. Requests
    /// through io_uring are not counted.
    pub(crate) read_calls: Option<u64>,
    pub(crate) write_calls: Option<u64>,
    /// The bytes that this process caused the storage layer to read and write.
    pub(crate) process_read_bytes: Option<u64>,
    pub(crate) process_written_bytes: Option<u64>,
    /// The device's traffic from all processes.
    pub(crate) device: Option<DeviceIoStats>,
    /// Highest resident memory during the phase.
    pub(crate) peak_rss_bytes: Option<u64>,
    /// The growth of the whole machine's page cache. Negative if it shrank.
    pub(crate) page_cache_growth_bytes: Option<i64>,
    /// The syncs of log files and journals that the engine started, or `None` in phases without the
    /// engine.
    pub(crate) engine_syncs: Option<u64>,
    /// The journals' activity. None without a journal, and in phases without the engine.
    pub(crate) journal: Option<JournalUse>,
}

impl UsageMeter {
    /// Starts measuring a phase that works in `dir`.
    pub(crate) fn start(dir: &Path) -> UsageMeter {
        let device_stat = crate::machine::sysfs_device_dir(dir).map(|device| device.join("stat"));
        // Writing 5 resets the peak resident memory to the current value (proc(5), clear_refs).
        let peak_was_reset = fs::write("/proc/self/clear_refs", "5").is_ok();
        let thread_times = ThreadCpuTimes::now();
        let snapshot = CounterSnapshot::now(device_stat.as_deref());
        UsageMeter {
            device_stat_path: device_stat,
            started_at: Instant::now(),
            at_start: snapshot,
            thread_cpu_times_at_start: thread_times,
            peak_rss_was_reset: peak_was_reset,
        }
    }

    /// Returns the resources used since the start.
    pub(crate) fn stop(&self) -> ResourceUsage {
        let wall = self.started_at.elapsed();
        let mut used = usage_between(
            &self.at_start,
            &CounterSnapshot::now(self.device_stat_path.as_deref()),
            wall,
        );
        used.peak_rss_bytes = self.peak_rss_was_reset.then(kernel::peak_rss_bytes).flatten();
        used.busiest_thread_cpu_time =
            ThreadCpuTimes::now().busiest_thread_time_since(&self.thread_cpu_times_at_start);
        used
    }
}

impl CounterSnapshot {
    fn now(device_stat: Option<&Path>) -> CounterSnapshot {
        CounterSnapshot {
            rusage: Rusage::now(),
            io: ProcessIo::now(),
            device: device_stat.and_then(DeviceIoStats::now),
            page_cache_bytes: kernel::page_cache_bytes(),
        }
    }
}

fn usage_between(begin: &CounterSnapshot, end: &CounterSnapshot, wall: Duration) -> ResourceUsage {
    let time = |of: fn(&Rusage) -> Duration| {
        Some(of(end.rusage.as_ref()?).saturating_sub(of(begin.rusage.as_ref()?)))
    };
    let count = |of: fn(&Rusage) -> u64| {
        Some(of(end.rusage.as_ref()?).saturating_sub(of(begin.rusage.as_ref()?)))
    };
    let io = |of: fn(&ProcessIo) -> u64| {
        Some(of(end.io.as_ref()?).saturating_sub(of(begin.io.as_ref()?)))
    };
    ResourceUsage {
        wall_time: wall,
        cpu_user: time(|used| used.user_cpu_time),
        cpu_system: time(|used| used.system_cpu_time),
        busiest_thread_cpu_time: None,
        switches_voluntary: count(|used| used.switches_voluntary),
        switches_involuntary: count(|used| used.switches_involuntary),
        faults_minor: count(|used| used.faults_minor),
        faults_major: count(|used| used.faults_major),
        read_calls: io(|io| io.read_calls),
        write_calls: io(|io| io.write_calls),
        process_read_bytes: io(|io| io.read_bytes),
        process_written_bytes: io(|io| io.written_bytes),
        device: end.device.zip(begin.device).map(|(end, begin)| end.since(begin)),
        peak_rss_bytes: None,
        page_cache_growth_bytes: end
            .page_cache_bytes
            .zip(begin.page_cache_bytes)
            .map(|(end, begin)| end.cast_signed().wrapping_sub(begin.cast_signed())),
        engine_syncs: None,
        journal: None,
    }
}

impl ResourceUsage {
    /// Combines several phases by summing their values and taking the highest peak. A value that is
    /// unknown in any phase is unknown in the result. Returns `None` if there are no phases.
    pub(crate) fn merged<'a>(
        all: impl IntoIterator<Item = &'a ResourceUsage>,
    ) -> Option<ResourceUsage> {
        all.into_iter().cloned().reduce(|a, b| a.plus(&b))
    }

    fn plus(&self, other: &ResourceUsage) -> ResourceUsage {
        fn sum(a: Option<u64>, b: Option<u64>) -> Option<u64> {
            Some(a?.saturating_add(b?))
        }
        fn sum_durations(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
            Some(a?.saturating_add(b?))
        }
        ResourceUsage {
            wall_time: self.wall_time + other.wall_time,
            cpu_user: sum_durations(self.cpu_user, other.cpu_user),
            cpu_system: sum_durations(self.cpu_system, other.cpu_system),
            busiest_thread_cpu_time: sum_durations(
                self.busiest_thread_cpu_time,
                other.busiest_thread_cpu_time,
            ),
            switches_voluntary: sum(self.switches_voluntary, other.switches_voluntary),
            switches_involuntary: sum(self.switches_involuntary, other.switches_involuntary),
            faults_minor: sum(self.faults_minor, other.faults_minor),
            faults_major: sum(self.faults_major, other.faults_major),
            read_calls: sum(self.read_calls, other.read_calls),
            write_calls: sum(self.write_calls, other.write_calls),
            process_read_bytes: sum(self.process_read_bytes, other.process_read_bytes),
            process_written_bytes: sum(self.process_written_bytes, other.process_written_bytes),
            device: self.device.zip(other.device).map(|(a, b)| a.plus(b)),
            peak_rss_bytes: self.peak_rss_bytes.zip(other.peak_rss_bytes).map(|(a, b)| a.max(b)),
            page_cache_growth_bytes: self
                .page_cache_growth_bytes
                .zip(other.page_cache_growth_bytes)
                .map(|(a, b)| a.saturating_add(b)),
            engine_syncs: sum(self.engine_syncs, other.engine_syncs),
            journal: self.journal.zip(other.journal).map(|(a, b)| a.plus(b)),
        }
    }

    /// Returns example usage for tests of reports: a phase of 1.5 s that wrote `bytes` to the
    /// device.
    #[cfg(test)]
    pub(crate) fn example_for_tests(bytes: u64) -> ResourceUsage {
        let device = DeviceIoStats {
            read_bytes: 4096,
            written_bytes: bytes,
            reads: 60,
            writes: 90,
            flushes: 3,
        };
        ResourceUsage {
            wall_time: Duration::from_millis(1500),
            cpu_user: Some(Duration::from_millis(600)),
            cpu_system: Some(Duration::from_millis(300)),
            busiest_thread_cpu_time: Some(Duration::from_millis(750)),
            switches_voluntary: Some(1000),
            switches_involuntary: Some(10),
            faults_minor: Some(77),
            faults_major: Some(0),
            read_calls: Some(5),
            write_calls: Some(6),
            process_read_bytes: Some(4096),
            process_written_bytes: Some(bytes),
            device: Some(device),
            peak_rss_bytes: Some(200_000_000),
            page_cache_growth_bytes: Some(-4096),
            engine_syncs: Some(2),
            journal: None,
        }
    }

    /// Sets `engine_syncs` from the engine's sync counts before and after the phase, or to `None`
    /// if either is missing.
    pub(crate) fn with_engine_syncs(
        self,
        before: Option<u64>,
        after: Option<u64>,
    ) -> ResourceUsage {
        let engine_syncs = after.zip(before).map(|(after, before)| after.saturating_sub(before));
        ResourceUsage { engine_syncs, ..self }
    }

    /// User and system time together.
    pub(crate) fn total_cpu_time(&self) -> Option<Duration> {
        Some(self.cpu_user? + self.cpu_system?)
    }

    /// Returns the average CPU usage in percent of one core. It can exceed 100.
    pub(crate) fn cpu_percent(&self) -> Option<f64> {
        let wall = self.wall_time.as_secs_f64();
        (wall > 0.0).then_some(self.total_cpu_time()?.as_secs_f64() / wall * 100.0)
    }

    /// Returns CPU seconds per 10^9 bytes, or `None` if `bytes` is 0.
    pub(crate) fn cpu_s_per_gb(&self, bytes: u64) -> Option<f64> {
        (bytes > 0).then_some(self.total_cpu_time()?.as_secs_f64() / (bytes as f64 / 1e9))
    }

    /// Read and write requests that the device completed per second.
    pub(crate) fn device_operations_per_s(&self) -> Option<f64> {
        let device = self.device?;
        let wall = self.wall_time.as_secs_f64();
        (wall > 0.0).then_some((device.reads + device.writes) as f64 / wall)
    }

    /// Returns the bytes written to the device per byte appended, or `None` if nothing was
    /// appended.
    pub(crate) fn write_amplification(&self, appended: u64) -> Option<f64> {
        (appended > 0).then_some(self.device?.written_bytes as f64 / appended as f64)
    }

    /// Bytes that the process read from the device per byte served; None if none was served.
    pub(crate) fn read_amplification(&self, served: u64) -> Option<f64> {
        (served > 0).then_some(self.process_read_bytes? as f64 / served as f64)
    }

    /// Returns the JSON for reports. `transferred` is the bytes that the phase appended or read.
    /// `appended` is set only for a phase that appends.
    pub(crate) fn to_json(&self, transferred: u64, appended: Option<u64>) -> Value {
        let seconds = |time: Option<Duration>| time.map(|time| time.as_secs_f64());
        json!({
            "wall_s": self.wall_time.as_secs_f64(),
            "cpu_user_s": seconds(self.cpu_user),
            "cpu_system_s": seconds(self.cpu_system),
            "cpu_percent": self.cpu_percent(),
            "cpu_s_per_gb": self.cpu_s_per_gb(transferred),
            "context_switches_voluntary": self.switches_voluntary,
            "context_switches_involuntary": self.switches_involuntary,
            "page_faults_minor": self.faults_minor,
            "page_faults_major": self.faults_major,
            "read_syscalls_without_io_uring": self.read_calls,
            "write_syscalls_without_io_uring": self.write_calls,
            // The kernel has no per-process count of these calls.
            "io_uring_enters": null,
            "process_read_bytes": self.process_read_bytes,
            "process_written_bytes": self.process_written_bytes,
            "device_read_bytes": self.device.map(|device| device.read_bytes),
            "device_written_bytes": self.device.map(|device| device.written_bytes),
            "device_operations_per_s": self.device_operations_per_s(),
            "device_reads": self.device.map(|device| device.reads),
            "device_writes": self.device.map(|device| device.writes),
            "device_flushes": self.device.map(|device| device.flushes),
            "device_bytes_per_appended_byte":
                appended.and_then(|appended| self.write_amplification(appended)),
            "peak_rss_bytes": self.peak_rss_bytes,
            "page_cache_growth_bytes": self.page_cache_growth_bytes,
            "engine_syncs": self.engine_syncs,
            "journal": self.journal,
        })
    }
}

#[cfg(test)]
mod tests;
