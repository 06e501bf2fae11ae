//! Process and machine statistics for GET_STATS and metrics. An unavailable value is 0 or empty,
//! because the protocol cannot express "unknown".

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::wire::response::ServerStats;

/// Returns the statistics of this process and its machine, including the disk that holds `data`.
pub(crate) fn collect_server_stats(data: &Path, began: SystemTime) -> ServerStats {
    let status = ProcFields::read("/proc/self/status");
    let memory = ProcFields::read("/proc/meminfo");
    let io = ProcFields::read("/proc/self/io");
    let run_time = began.elapsed().unwrap_or_default();
    let uname = rustix::system::uname();
    let (free_disk, total_disk) = free_and_total_disk_bytes(data);
    let text = |text: &std::ffi::CStr| text.to_string_lossy().into_owned();
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    ServerStats {
        pid: std::process::id(),
        process_cpu_percent: process_cpu_percent(run_time),
        machine_cpu_percent: machine_cpu_percent(),
        process_memory_bytes: status.kib_as_bytes("VmRSS"),
        total_memory_bytes: memory.kib_as_bytes("MemTotal"),
        available_memory_bytes: memory.kib_as_bytes("MemAvailable"),
        uptime_us: run_time.as_micros() as u64,
        start_time_us: since_epoch(began).as_micros() as u64,
        read_bytes: io.number_or_zero("read_bytes"),
        written_bytes: io.number_or_zero("write_bytes"),
        hostname: text(uname.nodename()),
        os_name: quoted_value(&release, "NAME=").unwrap_or_else(|| text(uname.sysname())),
        os_version: quoted_value(&release, "VERSION_ID=").unwrap_or_default(),
        kernel: text(uname.release()),
        threads: status.number_or_zero("Threads").try_into().unwrap_or(u32::MAX),
        free_disk_bytes: free_disk,
        total_disk_bytes: total_disk,
        ..ServerStats::default()
    }
}

/// The values of the standard Prometheus process metrics. An unavailable value is 0.
pub(crate) struct ProcessUsage {
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: u64,
    pub(crate) open_files: u64,
    pub(crate) open_files_max: u64,
    pub(crate) start_time_unix_seconds: f64,
}

/// Returns the resource usage of this process, which started at `began`.
pub(crate) fn usage(began: SystemTime) -> ProcessUsage {
    let files = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    ProcessUsage {
        cpu_seconds: f64::from(cpu_seconds()),
        resident_bytes: resident_bytes() as u64,
        // Exclude the descriptor that is used to list the directory.
        open_files: files.saturating_sub(1) as u64,
        open_files_max: limit.current.unwrap_or(u64::MAX),
        start_time_unix_seconds: since_epoch(began).as_secs_f64(),
    }
}

pub(crate) fn resident_bytes() -> usize {
    ProcFields::read("/proc/self/status").kib_as_bytes("VmRSS") as usize
}

pub(crate) fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Free and total bytes of the file system that holds `data`.
pub(crate) fn free_and_total_disk_bytes(data: &Path) -> (u64, u64) {
    rustix::fs::statvfs(data)
        .map_or((0, 0), |fs| (fs.f_bavail * fs.f_frsize, fs.f_blocks * fs.f_frsize))
}

/// The CPU usage of this process since it started, as a percentage of one CPU.
fn process_cpu_percent(run_time: Duration) -> f32 {
    if run_time.is_zero() { 0.0 } else { 100.0 * cpu_seconds() / run_time.as_secs_f32() }
}

/// CPU time of this process.
fn cpu_seconds() -> f32 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Sum fields 14 and 15 (utime, stime). Field 2, the name, may contain spaces and ends at the
    // last parenthesis.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks: u64 = after_name
        .split_whitespace()
        .skip(11)
        .take(2)
        .filter_map(|ticks| ticks.parse::<u64>().ok())
        .sum();
    ticks as f32 / rustix::param::clock_ticks_per_second() as f32
}

/// The percentage of time that all CPUs have been busy since boot.
fn machine_cpu_percent() -> f32 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let times: Vec<u64> = stat
        .lines()
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .skip(1)
        .filter_map(|ticks| ticks.parse().ok())
        .collect();
    let all = times.iter().sum::<u64>();
    let idle = times.get(3).copied().unwrap_or(0);
    if all == 0 { 0.0 } else { 100.0 * (all - idle) as f32 / all as f32 }
}

/// The value of `KEY="value"` in a file of such lines.
fn quoted_value(text: &str, key: &str) -> Option<String> {
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    Some(line.trim_matches('"').to_owned())
}

/// A file of `key: number unit` lines.
struct ProcFields(String);

impl ProcFields {
    fn read(path: &str) -> ProcFields {
        ProcFields(fs::read_to_string(path).unwrap_or_default())
    }

    fn number_or_zero(&self, key: &str) -> u64 {
        let line = self.0.lines().find(|line| line.split(':').next() == Some(key));
        let number = line.and_then(|line| line.split_whitespace().nth(1));
        number.and_then(|number| number.parse().ok()).unwrap_or(0)
    }

    /// Returns a value that the file gives in KiB, converted to bytes.
    fn kib_as_bytes(&self, key: &str) -> u64 {
        self.number_or_zero(key).saturating_mul(1024)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_statistics_describe_the_current_process() {
        let stats =
            collect_server_stats(Path::new("/"), SystemTime::now() - Duration::from_secs(1));
        assert_eq!(stats.pid, std::process::id());
        assert!(
            stats.process_memory_bytes > 0 && stats.total_memory_bytes > stats.process_memory_bytes
        );
        assert!(
            stats.threads > 0
                && stats.total_disk_bytes >= stats.free_disk_bytes
                && stats.total_disk_bytes > 0
        );
        assert!(!stats.hostname.is_empty() && !stats.kernel.is_empty());
        let usage = usage(SystemTime::now());
        assert!(usage.resident_bytes > 0 && usage.open_files > 0 && usage.open_files_max > 0);
        assert!((1_000_000..60_000_000).contains(&stats.uptime_us));
    }

    #[test]
    fn a_proc_file_field_is_matched_by_its_whole_name_and_not_by_a_prefix() {
        let fields = ProcFields("Threads:\t7\nThreadsMax: 9\nVmRSS:  12 kB\n".to_owned());
        assert_eq!((fields.number_or_zero("Threads"), fields.number_or_zero("Thread")), (7, 0));
        assert_eq!(fields.kib_as_bytes("VmRSS"), 12 * 1024);
    }
}
