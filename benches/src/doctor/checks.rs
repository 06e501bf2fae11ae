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
        check_uring(machine),
        check_uring_operations(machine),
        check_deferred_taskrun(machine),
        check_direct_io(facts),
        check_direct_io_alignment(machine),
        check_file_system(machine),
        check_engine_append_and_read_back(facts),
        check_runtime(
            "runtime ring",
            facts.disk_probe.ring_runtime_result.as_ref(),
            "it needs Linux 5.13 or newer",
        ),
        check_runtime(
            "runtime glommio",
            facts.disk_probe.glommio_runtime_result.as_ref(),
            "use --runtime ring",
        ),
        check_write_cache(facts),
        check_sync_methods(facts),
        check_io_scheduler(machine),
        check_disk_space(machine),
        check_memlock(facts),
        check_open_files(machine),
        check_huge_pages(machine),
        check_memory(machine),
        check_cpus(machine),
        check_governor(machine),
        check_load(machine),
    ];
    if let RawIoResult::Failed(error) = &facts.disk_probe.raw_io {
        let failed = new_check("raw I/O", CheckStatus::Fail, error);
        checks.push(failed.with_advice("fix the cause of this error, or choose another --dir"));
    }
    if facts.lacks_fallocate {
        let found = "not supported: the engine reserves space by writing zeros, which is slower";
        checks.push(
            new_check("fallocate", CheckStatus::Warning, found).with_advice("use ext4 or XFS"),
        );
    }
    checks
}

fn new_check(name: &'static str, status: CheckStatus, found: impl Into<String>) -> CheckResult {
    CheckResult { name, status, finding: found.into(), advice: None }
}

impl CheckResult {
    fn with_advice(mut self, advice: impl Into<String>) -> CheckResult {
        self.advice = Some(advice.into());
        self
    }
}

fn check_with_unknown_status(name: &'static str) -> CheckResult {
    new_check(name, CheckStatus::Unknown, "not reported by the kernel")
}

fn check_uring(machine: &Machine) -> CheckResult {
    let name = "io_uring";
    let uring = &machine.uring;
    let Some(refusal) = &uring.setup_error else {
        return match &uring.capabilities {
            Some(capabilities) => {
                let features = capabilities.features.len();
                new_check(name, CheckStatus::Pass, format!("allowed, {features} features"))
            }
            None => check_with_unknown_status(name),
        };
    };
    let refused = new_check(
        name,
        CheckStatus::Warning,
        format!("refused: {refusal}; only the slower epoll runtime works"),
    );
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

fn check_uring_operations(machine: &Machine) -> CheckResult {
    let name = "io_uring operations";
    let Some(capabilities) = &machine.uring.capabilities else {
        return check_with_unknown_status(name);
    };
    let needed = capabilities.required_operation_count;
    if capabilities.missing_operations.is_empty() {
        return new_check(
            name,
            CheckStatus::Pass,
            format!("all {needed} required operations supported"),
        );
    }
    let missing = capabilities.missing_operations.join(", ");
    new_check(name, CheckStatus::Warning, format!("missing (of {needed} required): {missing}"))
        .with_advice("use a newer kernel: Linux 5.8 supports all of them")
}

fn check_deferred_taskrun(machine: &Machine) -> CheckResult {
    let name = "io_uring completions";
    let Some(capabilities) = &machine.uring.capabilities else {
        return check_with_unknown_status(name);
    };
    if capabilities.supports_deferred_taskrun {
        return new_check(name, CheckStatus::Pass, "DEFER_TASKRUN");
    }
    new_check(
        name,
        CheckStatus::Warning,
        "no DEFER_TASKRUN: each completion interrupts the program",
    )
    .with_advice("use Linux 6.1 or newer")
}

fn check_direct_io(facts: &SystemFacts) -> CheckResult {
    let name = "O_DIRECT";
    match &facts.disk_probe.raw_io {
        RawIoResult::Works { .. } => new_check(name, CheckStatus::Pass, "writes and reads work"),
        RawIoResult::NoDirectIo(error) => new_check(name, CheckStatus::Fail, error.clone())
            .with_advice("choose a directory on ext4 or XFS"),
        RawIoResult::Failed(_) | RawIoResult::NotTried => {
            new_check(name, CheckStatus::Unknown, "not tested")
        }
    }
}

fn check_direct_io_alignment(machine: &Machine) -> CheckResult {
    let name = "alignment";
    let Some(align) = machine.direct_io_alignment else {
        return new_check(
            name,
            CheckStatus::Unknown,
            "not reported by statx (needs Linux 6.1 and ext4 or XFS)",
        );
    };
    let found = format!(
        "{} for file offsets, {} for memory",
        format_block_size(align.file_offset_alignment),
        format_block_size(align.buffer_alignment)
    );
    if align.file_offset_alignment.max(align.buffer_alignment) <= BLOCK_BYTES {
        return new_check(name, CheckStatus::Pass, found);
    }
    new_check(name, CheckStatus::Fail, found)
        .with_advice("the engine writes 4 KiB blocks: use a device with sectors of at most 4 KiB")
}

fn check_file_system(machine: &Machine) -> CheckResult {
    let mut check = check_mount(machine);
    check.finding.extend(machine.file_system_note().map(|note| format!("; {note}")));
    check
}

fn check_mount(machine: &Machine) -> CheckResult {
    let name = "file system";
    let Some(mount) = &machine.file_system else { return check_with_unknown_status(name) };
    let found = format!("{} on {}", mount.fs_type, mount.source);
    let has = |option: &str| mount.options.split([',', ';']).any(|one| one == option);
    let poor = |why: &str| new_check(name, CheckStatus::Warning, format!("{found}: {why}"));
    match mount.fs_type.as_str() {
        "ext4" | "xfs" if has("nobarrier") || has("barrier=0") => {
            new_check(name, CheckStatus::Fail, format!("{found}, mounted without barriers"))
                .with_advice("remount with barriers: durability depends on them")
        }
        "ext4" | "xfs" if has("sync") || has("dirsync") => poor("mounted with sync")
            .with_advice("remount without sync and dirsync: the engine issues its own syncs"),
        "ext4" if has("data=journal") => {
            poor("data=journal writes all data twice and disables direct I/O")
                .with_advice("remount with data=ordered")
        }
        "ext4" | "xfs" => new_check(name, CheckStatus::Pass, found),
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

fn check_engine_append_and_read_back(facts: &SystemFacts) -> CheckResult {
    let name = "engine";
    match &facts.disk_probe.default_runtime_result {
        Some(Ok(())) => {
            new_check(name, CheckStatus::Pass, "stored a durable batch and read it back")
        }
        Some(Err(error)) => new_check(name, CheckStatus::Fail, error.clone()),
        None => new_check(name, CheckStatus::Unknown, "not tested"),
    }
}

/// A failing runtime is only a warning. If it is the default runtime, the "engine" check fails too.
fn check_runtime(
    name: &'static str,
    trial: Option<&Result<(), String>>,
    advice: &str,
) -> CheckResult {
    match trial {
        Some(Ok(())) => new_check(name, CheckStatus::Pass, "works"),
        Some(Err(error)) => {
            new_check(name, CheckStatus::Warning, error.clone()).with_advice(advice)
        }
        None => new_check(name, CheckStatus::Unknown, "not tested"),
    }
}

fn check_write_cache(facts: &SystemFacts) -> CheckResult {
    let name = "syncs";
    let device = facts.machine.device.as_ref();
    let cache = device.and_then(|device| device.write_cache.as_deref());
    let fua = device.and_then(|device| device.fua_support_flag).map(|fua| fua > 0);
    let RawIoResult::Works { synced_write_p50_us: synced_p50_us, .. } = facts.disk_probe.raw_io
    else {
        return new_check(name, CheckStatus::Unknown, "not tested");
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
        return new_check(name, CheckStatus::Warning, found).with_advice(
            "too fast for a real device: the storage is memory-backed or ignores syncs (such as \
             a virtual disk with cache=unsafe); do not rely on its durability",
        );
    }
    if cache == Some("write back") && fua == Some(false) {
        return new_check(name, CheckStatus::Pass, found).with_advice(
            "each durable append needs a cache flush: a device with FUA or power-loss protection \
             is faster",
        );
    }
    new_check(name, CheckStatus::Pass, found)
}

fn check_sync_methods(facts: &SystemFacts) -> CheckResult {
    let name = "sync methods";
    let mut medians = Vec::new();
    for (method, median_us) in &facts.disk_probe.p50_us_by_sync_method {
        match median_us {
            Ok(us) => medians.push(format!("{} {}", method.name(), format_time(*us))),
            Err(error) => {
                return new_check(
                    name,
                    CheckStatus::Unknown,
                    format!("{} failed: {error}", method.name()),
                );
            }
        }
    }
    let found = match &medians[..] {
        [] => return new_check(name, CheckStatus::Unknown, "not tested"),
        [only] => format!("{only}; no other method is known to be safe on this file system"),
        several => several.join(", "),
    };
    new_check(name, CheckStatus::Pass, format!("a durable append: {found}"))
}

fn check_io_scheduler(machine: &Machine) -> CheckResult {
    let name = "I/O scheduler";
    let Some(device) = &machine.device else {
        return new_check(name, CheckStatus::Unknown, "no underlying block device");
    };
    let Some(scheduler) = &device.scheduler else { return check_with_unknown_status(name) };
    let queue = device.name.as_deref().unwrap_or("DISK");
    match (scheduler.as_str(), device.rotational_flag) {
        ("bfq", Some(0)) | ("kyber", _) => new_check(name, CheckStatus::Warning, scheduler.clone())
            .with_advice(format!("echo none > /sys/block/{queue}/queue/scheduler")),
        _ => new_check(name, CheckStatus::Pass, scheduler.clone()),
    }
}

fn check_disk_space(machine: &Machine) -> CheckResult {
    let name = "space";
    let Some(space) = machine.disk_space.filter(|space| space.total_bytes > 0) else {
        return check_with_unknown_status(name);
    };
    let used = space.used_percent();
    let found =
        format!("{} free of {}", HumanBytes(space.available_bytes), HumanBytes(space.total_bytes));
    if space.available_bytes < FREE_DISK_BYTES_MIN {
        return new_check(name, CheckStatus::Fail, found)
            .with_advice(format!("free at least {}", HumanBytes(FREE_DISK_BYTES_MIN)));
    }
    if space.available_bytes < FREE_DISK_BYTES_RECOMMENDED {
        return new_check(name, CheckStatus::Warning, found)
            .with_advice("use a larger volume, or segments smaller than the default of 1 GiB");
    }
    if used > DISK_USAGE_WARNING_PERCENT {
        return new_check(name, CheckStatus::Warning, format!("{found}, {used:.0} % full"))
            .with_advice("free some space: nearly full SSDs and file systems are slow");
    }
    new_check(name, CheckStatus::Pass, found)
}

fn check_memlock(facts: &SystemFacts) -> CheckResult {
    let name = "locked memory";
    let Some(limit) = facts.machine.memory.memlock_limit_bytes else {
        return check_with_unknown_status(name);
    };
    let found = match limit {
        Limit::At(bytes) => format!("at most {}", format_block_size(bytes)),
        Limit::Max => "no limit".to_owned(),
    };
    if facts.machine.uring.setup_error.as_deref().is_some_and(|it| !is_refused_for_memory(it))
        && facts.disk_probe.default_runtime_result == Some(Ok(()))
    {
        return new_check(name, CheckStatus::Pass, format!("{found}: not needed without io_uring"));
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
        return new_check(name, status, found).with_advice(MEMLOCK_ADVICE);
    }
    if refused {
        let found = format!("{found}: buffers cannot be registered");
        return new_check(name, CheckStatus::Warning, found).with_advice(MEMLOCK_ADVICE);
    }
    if limit.is_below(MEMLOCK_BYTES_RECOMMENDED) {
        return new_check(name, CheckStatus::Warning, found).with_advice(MEMLOCK_ADVICE);
    }
    new_check(name, CheckStatus::Pass, found)
}

fn check_open_files(machine: &Machine) -> CheckResult {
    let name = "open files";
    match machine.memory.open_files_limit {
        None => check_with_unknown_status(name),
        Some(Limit::Max) => new_check(name, CheckStatus::Pass, "no limit"),
        Some(limit @ Limit::At(files)) if limit.is_below(OPEN_FILES_RECOMMENDED) => {
            new_check(name, CheckStatus::Warning, format!("at most {files}")).with_advice(format!(
                "set ulimit -n or LimitNOFILE to {OPEN_FILES_RECOMMENDED} or more: a lower limit works, but \
                 files are reopened more often"
            ))
        }
        Some(Limit::At(files)) => new_check(name, CheckStatus::Pass, format!("at most {files}")),
    }
}

fn check_huge_pages(machine: &Machine) -> CheckResult {
    let name = "huge pages";
    match machine.memory.transparent_huge_pages.as_deref() {
        None => check_with_unknown_status(name),
        Some(choice @ ("always" | "madvise")) => {
            new_check(name, CheckStatus::Pass, format!("transparent, {choice}"))
        }
        Some(choice) => new_check(name, CheckStatus::Warning, format!("transparent, {choice}")).with_advice(
            "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled, so that large requests \
             reach the device unsplit",
        ),
    }
}

fn check_memory(machine: &Machine) -> CheckResult {
    let name = "memory";
    let total = machine.memory.total_bytes;
    let group = match machine.cgroup.memory_bytes {
        Some(Limit::At(bytes)) => Some(bytes),
        _ => None,
    };
    let Some(bytes) = [total, group].into_iter().flatten().min() else {
        return check_with_unknown_status(name);
    };
    let found = match group {
        Some(group) if Some(group) == Some(bytes) => {
            format!("{} (control group)", HumanBytes(bytes))
        }
        _ => HumanBytes(bytes).to_string(),
    };
    if bytes < MEMORY_BYTES_RECOMMENDED {
        return new_check(name, CheckStatus::Warning, found)
            .with_advice("add memory, or run fewer shards (--shards)");
    }
    new_check(name, CheckStatus::Pass, found)
}

fn check_cpus(machine: &Machine) -> CheckResult {
    let name = "CPUs";
    let Some(cpus) = machine.cpu.usable_cpu_count else { return check_with_unknown_status(name) };
    let quota = match machine.cgroup.cpus {
        Some(Limit::At(quota)) => Some(quota),
        _ => None,
    };
    if let Some(quota) = quota.filter(|quota| *quota < cpus as f64) {
        return new_check(
            name,
            CheckStatus::Warning,
            format!("{cpus}, limited to {quota} by the control group"),
        )
        .with_advice("an exhausted quota pauses all shards: raise the quota or use cpusets");
    }
    if cpus == 1 {
        return new_check(name, CheckStatus::Warning, "1")
            .with_advice("add a CPU: producers and the shard share one, so results include both");
    }
    new_check(name, CheckStatus::Pass, cpus.to_string())
}

fn check_governor(machine: &Machine) -> CheckResult {
    let name = "CPU frequency";
    match machine.cpu.governor.as_deref() {
        None if machine.cpu.is_virtual == Some(true) => {
            new_check(name, CheckStatus::Unknown, "controlled by the hypervisor")
        }
        None => check_with_unknown_status(name),
        Some(governor @ ("powersave" | "conservative" | "ondemand")) => {
            new_check(name, CheckStatus::Warning, governor)
                .with_advice("cpupower frequency-set -g performance, for repeatable results")
        }
        Some(governor) => new_check(name, CheckStatus::Pass, governor),
    }
}

fn check_load(machine: &Machine) -> CheckResult {
    let name = "load";
    match machine.background_load {
        None => check_with_unknown_status(name),
        Some(load) if load.is_busy() => {
            new_check(name, CheckStatus::Warning, format!("the machine is busy: {load}"))
                .with_advice(BackgroundCpuLoad::BUSY_MACHINE_ADVICE)
        }
        Some(load) => new_check(name, CheckStatus::Pass, load.to_string()),
    }
}
