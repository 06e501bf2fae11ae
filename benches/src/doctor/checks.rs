//! The checks: they evaluate the collected facts and give advice.

use corelog_cli::units::HumanBytes;

use super::disk_probe::RawIoResult;
use super::{CheckResult, CheckStatus, SystemFacts};
use crate::machine::{BackgroundCpuLoad, Limit, Machine};
use crate::size::format_block_size;
use crate::units::format_time;

/// The locked-memory limit below which the glommio runtime does not start. Some kernels refuse the
/// ring runtime too.
const MEMLOCK_BYTES_MIN: u64 = 512 * 1024;
/// A locked-memory limit that is also enough to register the buffers of the raw I/O baseline.
const MEMLOCK_BYTES_RECOMMENDED: u64 = 8 << 20;
const MEMLOCK_ADVICE: &str =
    "ulimit -l unlimited, LimitMEMLOCK=infinity, or docker run --ulimit memlock=-1";
/// An open-file limit at which thousands of partitions still work at full speed.
const OPEN_FILES_RECOMMENDED: u64 = 4096;
/// Enough free space for the catalog, and for the largest amount that one partition preallocates at
/// a time.
const FREE_DISK_BYTES_MIN: u64 = 64 << 20;
/// Free space for two segments of the default size, so that retention can delete one.
const FREE_DISK_BYTES_RECOMMENDED: u64 = 2 << 30;
/// The disk usage in percent above which SSDs and file systems slow down.
const DISK_USAGE_WARNING_PERCENT: f64 = 90.0;
/// Below this much memory, an engine with default settings is short of buffers.
const MEMORY_BYTES_RECOMMENDED: u64 = 1 << 30;
/// A synced write that is faster than this many microseconds cannot have reached a real device.
const PLAUSIBLE_SYNC_LATENCY_MIN_US: f64 = 8.0;
/// The largest O_DIRECT alignment that the engine's blocks satisfy.
const BLOCK_BYTES: u64 = 4096;

/// Runs all checks, and returns the results in display order.
pub(super) fn run_checks(facts: &SystemFacts) -> Vec<CheckResult> {
    let machine = &facts.machine;
    let mut checks = vec![
        ("io_uring", check_uring(machine)),
        ("io_uring operations", check_uring_operations(machine)),
        ("io_uring completions", check_deferred_taskrun(machine)),
        ("O_DIRECT", check_direct_io(facts)),
        ("alignment", check_direct_io_alignment(machine)),
        ("file system", check_file_system(machine)),
        ("engine", check_engine_append_and_read_back(facts)),
        (
            "runtime ring",
            check_runtime(
                facts.disk_probe.ring_runtime_result.as_ref(),
                "it needs Linux 5.13 or newer",
            ),
        ),
        (
            "runtime glommio",
            check_runtime(facts.disk_probe.glommio_runtime_result.as_ref(), "use --runtime ring"),
        ),
        ("syncs", check_write_cache(facts)),
        ("sync methods", check_sync_methods(facts)),
        ("I/O scheduler", check_io_scheduler(machine)),
        ("space", check_disk_space(machine)),
        ("locked memory", check_memlock(facts)),
        ("open files", check_open_files(machine)),
        ("huge pages", check_huge_pages(machine)),
        ("memory", check_memory(machine)),
        ("CPUs", check_cpus(machine)),
        ("CPU frequency", check_governor(machine)),
        ("load", check_load(machine)),
    ];
    if let RawIoResult::Failed(error) = &facts.disk_probe.raw_io {
        checks.push((
            "raw I/O",
            fail(error).with_advice("fix the cause of this error, or choose another --dir"),
        ));
    }
    if facts.lacks_fallocate {
        let found = "not supported: the engine reserves space by writing zeros, which is slower";
        checks.push(("fallocate", warn(found).with_advice("use ext4 or XFS")));
    }
    let named =
        |(name, Finding { status, finding, advice })| CheckResult { name, status, finding, advice };
    checks.into_iter().map(named).collect()
}

/// A [`CheckResult`] without its name.
struct Finding {
    status: CheckStatus,
    finding: String,
    advice: Option<String>,
}

impl Finding {
    fn with_advice(self, advice: impl Into<String>) -> Finding {
        Finding { advice: Some(advice.into()), ..self }
    }
}

fn new_check(status: CheckStatus, found: impl Into<String>) -> Finding {
    Finding { status, finding: found.into(), advice: None }
}

fn pass(found: impl Into<String>) -> Finding {
    new_check(CheckStatus::Pass, found)
}

fn warn(found: impl Into<String>) -> Finding {
    new_check(CheckStatus::Warning, found)
}

fn fail(found: impl Into<String>) -> Finding {
    new_check(CheckStatus::Fail, found)
}

fn unknown(found: impl Into<String>) -> Finding {
    new_check(CheckStatus::Unknown, found)
}

fn not_reported() -> Finding {
    unknown("not reported by the kernel")
}

fn check_uring(machine: &Machine) -> Finding {
    let uring = &machine.uring;
    let Some(refusal) = &uring.setup_error else {
        return match &uring.capabilities {
            Some(capabilities) => {
                let features = capabilities.features.len();
                pass(format!("allowed, {features} features"))
            }
            None => not_reported(),
        };
    };
    let refused = warn(format!("refused: {refusal}; only the slower epoll runtime works"));
    match uring.io_uring_disabled_sysctl {
        _ if is_refused_for_memory(refusal) => refused.with_advice(MEMLOCK_ADVICE),
        Some(2) => refused
            .with_advice("sysctl kernel.io_uring_disabled=0 (currently 2: disabled for all users)"),
        Some(1) => refused.with_advice(
            "sysctl kernel.io_uring_disabled=0, or join the group of kernel.io_uring_group",
        ),
        Some(_) => refused.with_advice(
            "a seccomp profile, such as Docker's default, blocks it: allow io_uring_setup, \
             io_uring_enter and io_uring_register",
        ),
        None => {
            refused.with_advice("use Linux 5.8 or newer and a seccomp profile that allows io_uring")
        }
    }
}

/// Some kernels count a ring as locked memory.
fn is_refused_for_memory(setup_error: &str) -> bool {
    setup_error.contains("(os error 12)")
}

fn check_uring_operations(machine: &Machine) -> Finding {
    let Some(capabilities) = &machine.uring.capabilities else {
        return not_reported();
    };
    let needed = capabilities.required_operation_count;
    if capabilities.missing_operations.is_empty() {
        return pass(format!("all {needed} required operations supported"));
    }
    let missing = capabilities.missing_operations.join(", ");
    warn(format!("missing (of {needed} required): {missing}"))
        .with_advice("use a newer kernel: Linux 5.8 supports all of them")
}

fn check_deferred_taskrun(machine: &Machine) -> Finding {
    let Some(capabilities) = &machine.uring.capabilities else {
        return not_reported();
    };
    if capabilities.supports_deferred_taskrun {
        return pass("DEFER_TASKRUN");
    }
    warn("no DEFER_TASKRUN: each completion interrupts the program")
        .with_advice("use Linux 6.1 or newer")
}

fn check_direct_io(facts: &SystemFacts) -> Finding {
    match &facts.disk_probe.raw_io {
        RawIoResult::Works { .. } => pass("writes and reads work"),
        RawIoResult::NoDirectIo(error) => {
            fail(error.clone()).with_advice("choose a directory on ext4 or XFS")
        }
        RawIoResult::Failed(_) | RawIoResult::NotTried => unknown("not tested"),
    }
}

fn check_direct_io_alignment(machine: &Machine) -> Finding {
    let Some(align) = machine.direct_io_alignment else {
        return unknown("not reported by statx (needs Linux 6.1 and ext4 or XFS)");
    };
    let found = format!(
        "{} for file offsets, {} for memory",
        format_block_size(align.file_offset_alignment),
        format_block_size(align.buffer_alignment)
    );
    if align.file_offset_alignment.max(align.buffer_alignment) <= BLOCK_BYTES {
        return pass(found);
    }
    fail(found)
        .with_advice("the engine writes 4 KiB blocks: use a device with sectors of at most 4 KiB")
}

fn check_file_system(machine: &Machine) -> Finding {
    let mut check = check_mount(machine);
    check.finding.extend(machine.file_system_note().map(|note| format!("; {note}")));
    check
}

fn check_mount(machine: &Machine) -> Finding {
    let Some(mount) = &machine.file_system else { return not_reported() };
    let found = format!("{} on {}", mount.fs_type, mount.source);
    let has = |option: &str| mount.options.split([',', ';']).any(|one| one == option);
    let poor = |why: &str| warn(format!("{found}: {why}"));
    match mount.fs_type.as_str() {
        "ext4" | "xfs" if has("nobarrier") || has("barrier=0") => {
            fail(format!("{found}, mounted without barriers"))
                .with_advice("remount with barriers: durability depends on them")
        }
        "ext4" | "xfs" if has("sync") || has("dirsync") => poor("mounted with sync")
            .with_advice("remount without sync and dirsync: the engine issues its own syncs"),
        "ext4" if has("data=journal") => {
            poor("data=journal writes all data twice and disables direct I/O")
                .with_advice("remount with data=ordered")
        }
        "ext4" | "xfs" => pass(found),
        "btrfs" | "zfs" | "bcachefs" => poor("copy-on-write allocates on every overwrite, and checksums can make the kernel buffer or copy O_DIRECT writes")
            .with_advice("use ext4 or XFS; on btrfs, at least run chattr +C on the empty directory"),
        "tmpfs" | "ramfs" => poor("memory-backed, so no data is durable")
            .with_advice("measure on the disk that will be used"),
        "overlay" => {
            poor("a container's writable layer").with_advice("mount a volume and point --dir at it")
        }
        "nfs" | "nfs4" | "cifs" | "smb3" | "9p" | "virtiofs" | "fuse" | "fuseblk" | "ceph" => {
            poor("a network or user-space file system")
                .with_advice("use a disk attached to this machine")
        }
        _ => poor("untested file system").with_advice("use ext4 or XFS"),
    }
}

fn check_engine_append_and_read_back(facts: &SystemFacts) -> Finding {
    match &facts.disk_probe.default_runtime_result {
        Some(Ok(())) => pass("stored a durable batch and read it back"),
        Some(Err(error)) => fail(error.clone()),
        None => unknown("not tested"),
    }
}

/// A failing runtime is only a warning. If it is the default runtime, the "engine" check fails too.
fn check_runtime(trial: Option<&Result<(), String>>, advice: &str) -> Finding {
    match trial {
        Some(Ok(())) => pass("works"),
        Some(Err(error)) => warn(error.clone()).with_advice(advice),
        None => unknown("not tested"),
    }
}

fn check_write_cache(facts: &SystemFacts) -> Finding {
    let device = facts.machine.device.as_ref();
    let cache = device.and_then(|device| device.write_cache.as_deref());
    let fua = device.and_then(|device| device.fua_support_flag).map(|fua| fua > 0);
    let RawIoResult::Works { synced_write_p50_us: synced_p50_us, .. } = facts.disk_probe.raw_io
    else {
        return unknown("not tested");
    };
    let fua_words = match fua {
        Some(true) => "with FUA",
        Some(false) => "without FUA",
        None => "FUA unknown",
    };
    let found = format!(
        "4 KiB durable in {}; write cache {}, {fua_words}",
        format_time(synced_p50_us),
        cache.unwrap_or("unknown")
    );
    if synced_p50_us < PLAUSIBLE_SYNC_LATENCY_MIN_US {
        return warn(found).with_advice(
            "too fast for a real device: the storage is memory-backed or ignores syncs (such as \
             a virtual disk with cache=unsafe); do not rely on its durability",
        );
    }
    if cache == Some("write back") && fua == Some(false) {
        return pass(found).with_advice(
            "each durable append needs a cache flush: a device with FUA or power-loss protection \
             is faster",
        );
    }
    pass(found)
}

fn check_sync_methods(facts: &SystemFacts) -> Finding {
    let mut medians = Vec::new();
    for (method, median_us) in &facts.disk_probe.p50_us_by_sync_method {
        match median_us {
            Ok(us) => medians.push(format!("{} {}", method.name(), format_time(*us))),
            Err(error) => {
                return unknown(format!("{} failed: {error}", method.name()));
            }
        }
    }
    let found = match &medians[..] {
        [] => return unknown("not tested"),
        [only] => format!("{only}; no other method is known to be safe on this file system"),
        several => several.join(", "),
    };
    pass(format!("a durable append: {found}"))
}

fn check_io_scheduler(machine: &Machine) -> Finding {
    let Some(device) = &machine.device else {
        return unknown("no underlying block device");
    };
    let Some(scheduler) = &device.scheduler else { return not_reported() };
    let queue = device.name.as_deref().unwrap_or("DISK");
    match (scheduler.as_str(), device.rotational_flag) {
        ("bfq", Some(0)) | ("kyber", _) => warn(scheduler.clone())
            .with_advice(format!("echo none > /sys/block/{queue}/queue/scheduler")),
        _ => pass(scheduler.clone()),
    }
}

fn check_disk_space(machine: &Machine) -> Finding {
    let Some(space) = machine.disk_space.filter(|space| space.total_bytes > 0) else {
        return not_reported();
    };
    let used = space.used_percent();
    let found =
        format!("{} free of {}", HumanBytes(space.available_bytes), HumanBytes(space.total_bytes));
    if space.available_bytes < FREE_DISK_BYTES_MIN {
        return fail(found)
            .with_advice(format!("free at least {}", HumanBytes(FREE_DISK_BYTES_MIN)));
    }
    if space.available_bytes < FREE_DISK_BYTES_RECOMMENDED {
        return warn(found)
            .with_advice("use a larger volume, or segments smaller than the default of 1 GiB");
    }
    if used > DISK_USAGE_WARNING_PERCENT {
        return warn(format!("{found}, {used:.0} % full"))
            .with_advice("free some space: nearly full SSDs and file systems are slow");
    }
    pass(found)
}

fn check_memlock(facts: &SystemFacts) -> Finding {
    let Some(limit) = facts.machine.memory.memlock_limit_bytes else {
        return not_reported();
    };
    let found = match limit {
        Limit::At(bytes) => format!("at most {}", format_block_size(bytes)),
        Limit::Max => "no limit".to_owned(),
    };
    if facts.machine.uring.setup_error.as_deref().is_some_and(|it| !is_refused_for_memory(it))
        && facts.disk_probe.default_runtime_result == Some(Ok(()))
    {
        return pass(format!("{found}: not needed without io_uring"));
    }
    let refused =
        matches!(facts.disk_probe.raw_io, RawIoResult::Works { has_registered_buffers: false, .. });
    if limit.is_below(MEMLOCK_BYTES_MIN) {
        let probe = &facts.disk_probe;
        let needs_glommio = matches!(probe.ring_runtime_result, Some(Err(_)));
        let status = if needs_glommio { CheckStatus::Fail } else { CheckStatus::Warning };
        let found = match (&probe.ring_runtime_result, &probe.default_runtime_result) {
            (None, Some(_)) => {
                format!("{found}: too low for io_uring, so the slower epoll runtime is used")
            }
            _ => format!("{found}: too low for registered buffers and the glommio runtime"),
        };
        return new_check(status, found).with_advice(MEMLOCK_ADVICE);
    }
    if refused {
        let found = format!("{found}: buffers cannot be registered");
        return warn(found).with_advice(MEMLOCK_ADVICE);
    }
    if limit.is_below(MEMLOCK_BYTES_RECOMMENDED) {
        return warn(found).with_advice(MEMLOCK_ADVICE);
    }
    pass(found)
}

fn check_open_files(machine: &Machine) -> Finding {
    match machine.memory.open_files_limit {
        None => not_reported(),
        Some(Limit::Max) => pass("no limit"),
        Some(limit @ Limit::At(files)) if limit.is_below(OPEN_FILES_RECOMMENDED) => {
            warn(format!("at most {files}")).with_advice(format!(
                "set ulimit -n or LimitNOFILE to {OPEN_FILES_RECOMMENDED} or more: a lower limit works, but \
                 files are reopened more often"
            ))
        }
        Some(Limit::At(files)) => pass(format!("at most {files}")),
    }
}

fn check_huge_pages(machine: &Machine) -> Finding {
    match machine.memory.transparent_huge_pages.as_deref() {
        None => not_reported(),
        Some(choice @ ("always" | "madvise")) => pass(format!("transparent, {choice}")),
        Some(choice) => warn(format!("transparent, {choice}")).with_advice(
            "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled, so that large requests \
             reach the device unsplit",
        ),
    }
}

fn check_memory(machine: &Machine) -> Finding {
    let total = machine.memory.total_bytes;
    let group = match machine.cgroup.memory_bytes {
        Some(Limit::At(bytes)) => Some(bytes),
        _ => None,
    };
    let Some(bytes) = [total, group].into_iter().flatten().min() else {
        return not_reported();
    };
    let found = match group {
        Some(group) if Some(group) == Some(bytes) => {
            format!("{} (control group)", HumanBytes(bytes))
        }
        _ => HumanBytes(bytes).to_string(),
    };
    if bytes < MEMORY_BYTES_RECOMMENDED {
        return warn(found).with_advice("add memory, or run fewer shards (--shards)");
    }
    pass(found)
}

fn check_cpus(machine: &Machine) -> Finding {
    let Some(cpus) = machine.cpu.usable_cpu_count else { return not_reported() };
    let quota = match machine.cgroup.cpus {
        Some(Limit::At(quota)) => Some(quota),
        _ => None,
    };
    if let Some(quota) = quota.filter(|quota| *quota < cpus as f64) {
        return warn(format!("{cpus}, limited to {quota} by the control group"))
            .with_advice("an exhausted quota pauses all shards: raise the quota or use cpusets");
    }
    if cpus == 1 {
        return warn("1")
            .with_advice("add a CPU: producers and the shard share one, so results include both");
    }
    pass(cpus.to_string())
}

fn check_governor(machine: &Machine) -> Finding {
    match machine.cpu.governor.as_deref() {
        None if machine.cpu.is_virtual == Some(true) => unknown("controlled by the hypervisor"),
        None => not_reported(),
        Some(governor @ ("powersave" | "conservative" | "ondemand")) => warn(governor)
            .with_advice("cpupower frequency-set -g performance, for repeatable results"),
        Some(governor) => pass(governor),
    }
}

fn check_load(machine: &Machine) -> Finding {
    match machine.background_load {
        None => not_reported(),
        Some(load) if load.is_busy() => warn(format!("the machine is busy: {load}"))
            .with_advice(BackgroundCpuLoad::BUSY_MACHINE_ADVICE),
        Some(load) => pass(load.to_string()),
    }
}
