//! Reads the kernel's statistics: rusage, `/proc/self` and a block device's `stat`.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use procfs::process::Process;
use procfs::{Current, Meminfo};

use super::ResourceUsage;

/// `/sys/block/*/stat` counts sectors of 512 bytes, regardless of the device's sector size.
const SECTOR_BYTES: u64 = 512;

/// Returns the totals of the process, including threads that have exited, and of the device with
/// the `stat` file `device`.
pub(super) fn totals(device: Option<&Path>) -> ResourceUsage {
    let rusage = getrusage(UsageWho::RUSAGE_SELF).ok();
    let seconds = |time: TimeVal| time.num_microseconds() as f64 / 1e6;
    let io = Process::myself().and_then(|process| process.io()).ok();
    let device = device.and_then(|path| parse_device_stat(&fs::read_to_string(path).ok()?));
    ResourceUsage {
        cpu_user_s: rusage.map(|it| seconds(it.user_time())),
        cpu_system_s: rusage.map(|it| seconds(it.system_time())),
        context_switches_voluntary: rusage.map(|it| it.voluntary_context_switches() as u64),
        context_switches_involuntary: rusage.map(|it| it.involuntary_context_switches() as u64),
        page_faults_minor: rusage.map(|it| it.minor_page_faults() as u64),
        page_faults_major: rusage.map(|it| it.major_page_faults() as u64),
        read_syscalls_without_io_uring: io.map(|io| io.syscr),
        write_syscalls_without_io_uring: io.map(|io| io.syscw),
        process_read_bytes: io.map(|io| io.read_bytes),
        process_written_bytes: io.map(|io| io.write_bytes),
        ..device.unwrap_or_default()
    }
}

/// Parses the fields in Documentation/block/stat: 0 and 4 are read and write requests, 2 and 6
/// their sectors, and 15 is flushes. Returns `None` before Linux 5.5, which added flushes.
pub(super) fn parse_device_stat(text: &str) -> Option<ResourceUsage> {
    let fields: Vec<u64> =
        text.split_whitespace().map(str::parse).collect::<Result<_, _>>().ok()?;
    Some(ResourceUsage {
        device_flushes: Some(*fields.get(15)?),
        device_read_bytes: fields[2].checked_mul(SECTOR_BYTES),
        device_written_bytes: fields[6].checked_mul(SECTOR_BYTES),
        device_reads: Some(fields[0]),
        device_writes: Some(fields[4]),
        ..ResourceUsage::default()
    })
}

/// Returns the nanoseconds of CPU time of each live thread, by its id.
pub(super) fn thread_cpu_nanos() -> HashMap<i32, u64> {
    let tasks = Process::myself().and_then(|process| process.tasks());
    let tasks = tasks.into_iter().flatten().flatten();
    tasks.filter_map(|task| Some((task.tid, task.schedstat().ok()?.sum_exec_runtime))).collect()
}

/// Returns the size of the machine's page cache.
pub(super) fn page_cache_bytes() -> Option<i64> {
    Some(Meminfo::current().ok()?.cached.cast_signed())
}
