//! Measures the CPU time, memory and disk space that a log uses.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use rustix::fs::{major, minor};

/// The process and disk counters at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UsageSnapshot {
    cpu_us: i64,
    /// The bytes written to the whole disk, or `None` if unknown.
    device_bytes_written: Option<u64>,
}

/// The resources used between two snapshots.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResourceUsage {
    pub(crate) cpu_s: f64,
    /// The bytes that all processes wrote to the disk, or `None` if unknown.
    pub(crate) device_bytes_written: Option<u64>,
}

impl UsageSnapshot {
    /// Reads the counters of this process and of the disk that holds `dir`.
    pub(crate) fn now(dir: &Path) -> UsageSnapshot {
        let usage = getrusage(UsageWho::RUSAGE_SELF);
        let cpu_us = usage.map_or(0, |usage| {
            usage.user_time().num_microseconds() + usage.system_time().num_microseconds()
        });
        UsageSnapshot { cpu_us, device_bytes_written: device_bytes_written(dir) }
    }

    pub(crate) fn usage_until(self, later: UsageSnapshot) -> ResourceUsage {
        let device = later.device_bytes_written.zip(self.device_bytes_written);
        ResourceUsage {
            cpu_s: (later.cpu_us - self.cpu_us) as f64 / 1e6,
            device_bytes_written: device.map(|(later, earlier)| later.saturating_sub(earlier)),
        }
    }
}

fn device_in_sysfs(dir: &Path) -> Option<PathBuf> {
    let device = fs::metadata(dir).ok()?.dev();
    fs::canonicalize(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()
}

/// Whether the ext4 that holds `dir` has a journal. `None` if unknown, and on other file systems.
pub(crate) fn has_ext4_journal(dir: &Path) -> Option<bool> {
    let file_system = Path::new("/sys/fs/ext4").join(device_in_sysfs(dir)?.file_name()?);
    Some(fs::read_to_string(file_system.join("journal_task")).ok()?.trim() != "<none>")
}

/// The bytes written to the disk. The seventh field of its `stat` counts sectors of 512 bytes.
fn device_bytes_written(dir: &Path) -> Option<u64> {
    let text = fs::read_to_string(device_in_sysfs(dir)?.join("stat")).ok()?;
    let sectors: u64 = text.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * 512)
}

/// Returns the peak resident memory of this process (`VmHWM`), in bytes.
pub(crate) fn peak_resident_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find(|line| line.starts_with("VmHWM:"))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib * 1024)
}

/// Returns the bytes that this process has read from devices, rather than from the page cache.
pub(crate) fn bytes_read_from_devices() -> Result<u64, crate::BoxError> {
    let text = fs::read_to_string("/proc/self/io")?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    Ok(bytes.ok_or("the kernel does not count read bytes")?.parse()?)
}

/// Returns the disk space allocated to the files and directories under `dir`. Holes do not count.
pub(crate) fn allocated_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let one = |entry: fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => data.blocks() * 512 + allocated_bytes(&entry.path()),
        Ok(data) => data.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(one).sum()
}
