//! Process and machine statistics for GET_STATS and metrics. An unavailable value is 0 or empty,
//! because the protocol cannot express "unknown".

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use procfs::process::{Process, Stat};
use procfs::{Current, CurrentSI, KernelStats, Meminfo};

use crate::wire::response::ServerStats;

/// Returns the statistics of this process and its machine, including the disk that holds `data`.
pub(crate) fn collect_server_stats(data: &Path, began: SystemTime) -> ServerStats {
    let stat = own_stat();
    let memory = Meminfo::current().ok();
    let io = Process::myself().and_then(|process| process.io()).ok();
    let run_time = began.elapsed().unwrap_or_default();
    let uname = rustix::system::uname();
    let (free_disk, total_disk) = free_and_total_disk_bytes(data);
    let text = |text: &std::ffi::CStr| text.to_string_lossy().into_owned();
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    ServerStats {
        pid: std::process::id(),
        process_cpu_percent: process_cpu_percent(run_time),
        machine_cpu_percent: machine_cpu_percent().unwrap_or(0.0),
        process_memory_bytes: resident_bytes() as u64,
        total_memory_bytes: memory.as_ref().map_or(0, |it| it.mem_total),
        available_memory_bytes: memory.and_then(|it| it.mem_available).unwrap_or(0),
        uptime_us: run_time.as_micros() as u64,
        start_time_us: since_epoch(began).as_micros() as u64,
        read_bytes: io.as_ref().map_or(0, |io| io.read_bytes),
        written_bytes: io.map_or(0, |io| io.write_bytes),
        hostname: text(uname.nodename()),
        os_name: quoted_value(&release, "NAME=").unwrap_or_else(|| text(uname.sysname())),
        os_version: quoted_value(&release, "VERSION_ID=").unwrap_or_default(),
        kernel: text(uname.release()),
        threads: stat.map_or(0, |stat| stat.num_threads as u32),
        free_disk_bytes: free_disk,
        total_disk_bytes: total_disk,
        ..ServerStats::default()
    }
}

fn own_stat() -> Option<Stat> {
    Process::myself().ok()?.stat().ok()
}

pub(crate) fn open_files() -> u64 {
    // Exclude the descriptor that is used to list the directory.
    fs::read_dir("/proc/self/fd").map_or(0, Iterator::count).saturating_sub(1) as u64
}

pub(crate) fn resident_bytes() -> usize {
    let memory = Process::myself().and_then(|process| process.statm());
    memory.map_or(0, |memory| (memory.resident * procfs::page_size()) as usize)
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
    if run_time.is_zero() { 0.0 } else { 100.0 * cpu_seconds() as f32 / run_time.as_secs_f32() }
}

/// CPU time of this process.
pub(crate) fn cpu_seconds() -> f64 {
    own_stat().map_or(0, |stat| stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64
}

/// The percentage of time that all CPUs have been busy since boot.
fn machine_cpu_percent() -> Option<f32> {
    let ticks = KernelStats::current().ok()?.total;
    let others = [ticks.iowait, ticks.irq, ticks.softirq, ticks.steal].into_iter().flatten();
    let busy = ticks.user + ticks.nice + ticks.system + others.sum::<u64>();
    Some(100.0 * busy as f32 / (busy + ticks.idle).max(1) as f32)
}

/// The value of `KEY="value"` in a file of such lines.
fn quoted_value(text: &str, key: &str) -> Option<String> {
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    Some(line.trim_matches('"').to_owned())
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
        assert!(open_files() > 0 && stats.machine_cpu_percent > 0.0);
        assert!((1_000_000..60_000_000).contains(&stats.uptime_us));
    }
}
