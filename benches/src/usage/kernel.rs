//! Reads the kernel's statistics: rusage, `/proc/self` and a block device's `stat`.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};

/// `/sys/block/*/stat` counts sectors of 512 bytes, regardless of the device's sector size.
const SECTOR_BYTES: u64 = 512;

/// The resource usage of all threads of the process, including threads that have exited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Rusage {
    pub(super) user_cpu_time: Duration,
    pub(super) system_cpu_time: Duration,
    pub(super) switches_voluntary: u64,
    pub(super) switches_involuntary: u64,
    pub(super) faults_minor: u64,
    pub(super) faults_major: u64,
}

impl Rusage {
    pub(super) fn now() -> Option<Rusage> {
        let usage = getrusage(UsageWho::RUSAGE_SELF).ok()?;
        let count = |value| u64::try_from(value).unwrap_or(0);
        let time = |time: nix::sys::time::TimeVal| {
            Duration::from_secs(count(time.tv_sec())) + Duration::from_micros(count(time.tv_usec()))
        };
        Some(Rusage {
            user_cpu_time: time(usage.user_time()),
            system_cpu_time: time(usage.system_time()),
            switches_voluntary: count(usage.voluntary_context_switches()),
            switches_involuntary: count(usage.involuntary_context_switches()),
            faults_minor: count(usage.minor_page_faults()),
            faults_major: count(usage.major_page_faults()),
        })
    }
}

/// The CPU time of each live thread, by its id.
#[derive(Debug)]
pub(super) struct ThreadCpuTimes(HashMap<OsString, Duration>);

impl ThreadCpuTimes {
    pub(super) fn now() -> ThreadCpuTimes {
        let time = |task: fs::DirEntry| {
            let stat = fs::read_to_string(task.path().join("schedstat")).ok()?;
            let nanos = stat.split_whitespace().next()?.parse().ok()?;
            Some((task.file_name(), Duration::from_nanos(nanos)))
        };
        let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
        ThreadCpuTimes(tasks.filter_map(time).collect())
    }

    /// Returns the CPU time that the busiest thread used since `begin`. Only threads in both
    /// snapshots count.
    pub(super) fn busiest_thread_time_since(&self, begin: &ThreadCpuTimes) -> Option<Duration> {
        self.0.iter().filter_map(|(id, time)| time.checked_sub(*begin.0.get(id)?)).max()
    }
}

/// The counters of `/proc/self/io`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ProcessIo {
    pub(super) read_calls: u64,
    pub(super) write_calls: u64,
    pub(super) read_bytes: u64,
    pub(super) written_bytes: u64,
}

impl ProcessIo {
    pub(super) fn now() -> Option<ProcessIo> {
        ProcessIo::parse(&fs::read_to_string("/proc/self/io").ok()?)
    }

    pub(super) fn parse(text: &str) -> Option<ProcessIo> {
        Some(ProcessIo {
            read_calls: parse_field(text, "syscr")?,
            write_calls: parse_field(text, "syscw")?,
            read_bytes: parse_field(text, "read_bytes")?,
            written_bytes: parse_field(text, "write_bytes")?,
        })
    }
}

/// A reading of a block device's `stat` file, or the difference of two readings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DeviceIoStats {
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
    /// Completed read requests.
    pub(crate) reads: u64,
    /// Completed write requests.
    pub(crate) writes: u64,
    /// Completed flushes of the device's cache.
    pub(crate) flushes: u64,
}

impl DeviceIoStats {
    pub(super) fn now(stat: &Path) -> Option<DeviceIoStats> {
        DeviceIoStats::parse(&fs::read_to_string(stat).ok()?)
    }

    /// Parses the fields in Documentation/block/stat: 0 and 4 are read and write requests, 2 and 6
    /// their sectors, and 15 is flushes. Returns `None` before Linux 5.5, which added flushes.
    pub(super) fn parse(text: &str) -> Option<DeviceIoStats> {
        let fields: Vec<u64> =
            text.split_whitespace().map(str::parse).collect::<Result<_, _>>().ok()?;
        Some(DeviceIoStats {
            read_bytes: fields.get(2)?.checked_mul(SECTOR_BYTES)?,
            written_bytes: fields.get(6)?.checked_mul(SECTOR_BYTES)?,
            reads: *fields.first()?,
            writes: *fields.get(4)?,
            flushes: *fields.get(15)?,
        })
    }

    pub(super) fn since(self, begin: DeviceIoStats) -> DeviceIoStats {
        DeviceIoStats {
            read_bytes: self.read_bytes.saturating_sub(begin.read_bytes),
            written_bytes: self.written_bytes.saturating_sub(begin.written_bytes),
            reads: self.reads.saturating_sub(begin.reads),
            writes: self.writes.saturating_sub(begin.writes),
            flushes: self.flushes.saturating_sub(begin.flushes),
        }
    }

    pub(super) fn plus(self, other: DeviceIoStats) -> DeviceIoStats {
        DeviceIoStats {
            read_bytes: self.read_bytes.saturating_add(other.read_bytes),
            written_bytes: self.written_bytes.saturating_add(other.written_bytes),
            reads: self.reads.saturating_add(other.reads),
            writes: self.writes.saturating_add(other.writes),
            flushes: self.flushes.saturating_add(other.flushes),
        }
    }
}

/// Returns the peak resident memory since it was last reset.
pub(super) fn peak_rss_bytes() -> Option<u64> {
    parse_kib_field(&fs::read_to_string("/proc/self/status").ok()?, "VmHWM")
}

/// Returns the size of the machine's page cache.
pub(super) fn page_cache_bytes() -> Option<u64> {
    parse_kib_field(&fs::read_to_string("/proc/meminfo").ok()?, "Cached")
}

/// The value of a line `name: 123 kB`, in bytes.
pub(super) fn parse_kib_field(text: &str, name: &str) -> Option<u64> {
    parse_field(text, name)?.checked_mul(1024)
}

/// Returns the first number after `name:` on the line that starts with it.
pub(super) fn parse_field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let (key, value) = line.split_once(':')?;
        (key == name).then(|| value.split_whitespace().next()?.parse().ok())?
    })
}
