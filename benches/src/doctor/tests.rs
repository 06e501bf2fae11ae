//! Tests of the checks against simulated machines.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::disk_probe::RawIoResult;
use super::*;
use crate::machine::{
    BackgroundCpuLoad, Cgroup, Cpu, Device, DirectIoAlignment, DiskSpace, Limit, Memory, Mount,
    UringSupport,
};
use crate::raw_io::UringCapabilities;

/// Returns the facts of a machine that passes every check.
fn suitable_machine() -> SystemFacts {
    let machine = Machine {
        cpu: Cpu {
            usable_cpu_count: Some(8),
            governor: Some("performance".into()),
            ..Cpu::default()
        },
        memory: Memory {
            total_bytes: Some(32 << 30),
            transparent_huge_pages: Some("madvise".into()),
            memlock_limit_bytes: Some(Limit::Max),
            open_files_limit: Some(Limit::At(65_536)),
            ..Memory::default()
        },
        uring: UringSupport {
            io_uring_disabled_sysctl: Some(0),
            capabilities: Some(UringCapabilities {
                features: vec!["nodrop"],
                required_operation_count: 23,
                supports_deferred_taskrun: true,
                ..UringCapabilities::default()
            }),
            setup_error: None,
        },
        cgroup: {
            let mut cgroup = Cgroup::default();
            cgroup.memory_bytes = Some(Limit::Max);
            cgroup
        },
        file_system: Some(Mount {
            fs_type: "ext4".into(),
            options: "rw,relatime;rw,discard".into(),
            source: "/dev/nvme0n1".into(),
        }),
        disk_space: Some(DiskSpace { total_bytes: 100 << 30, available_bytes: 50 << 30 }),
        direct_io_alignment: Some(DirectIoAlignment {
            file_offset_alignment: 512,
            buffer_alignment: 4,
        }),
        device: Some(Device {
            scheduler: Some("none".into()),
            write_cache: Some("write through".into()),
            fua_support_flag: Some(0),
            rotational_flag: Some(0),
            ..Device::default()
        }),
        background_load: Some(BackgroundCpuLoad { cpu_utilisation: 0.02, load_average: 0.5 }),
        ..Machine::default()
    };
    let raw_io = RawIoResult::Works { synced_write_p50_us: 40.0, has_registered_buffers: true };
    let works = || Some(Ok(()));
    let sync_methods = corelog::internal::SyncMethod::ALL
        .iter()
        .copied()
        .zip([4000.0, 4100.0, 300.0].map(Ok))
        .collect();
    SystemFacts {
        machine,
        lacks_fallocate: false,
        disk_probe: DiskProbeResults {
            raw_io,
            default_runtime_result: works(),
            ring_runtime_result: works(),
            glommio_runtime_result: works(),
            p50_us_by_sync_method: sync_methods,
        },
    }
}

fn checks_by_name(facts: &SystemFacts) -> BTreeMap<&'static str, CheckResult> {
    run_checks(facts).into_iter().map(|check| (check.name, check)).collect()
}

#[test]
fn a_suitable_machine_passes_every_check_without_advice() {
    let facts = suitable_machine();
    for check in run_checks(&facts) {
        assert_eq!((check.status, &check.advice), (CheckStatus::Pass, &None), "{check:?}");
    }
}

#[test]
fn ext4_without_a_journal_is_reported() {
    let mut facts = suitable_machine();
    facts.machine.has_ext4_journal = Some(false);
    let check = &checks_by_name(&facts)["file system"];
    assert!(check.status == CheckStatus::Pass && check.finding.contains("no journal"), "{check:?}");
}

#[test]
fn the_sync_methods_check_lists_the_latency_of_each_method() {
    let found = &checks_by_name(&suitable_machine())["sync methods"].finding;
    assert_eq!(found, "a durable append: dsync 4 ms, write+fdatasync 4.10 ms, thread 300 us");
}

#[test]
fn checks_without_information_are_unknown_rather_than_failed() {
    for check in run_checks(&SystemFacts::default()) {
        assert_eq!(check.status, CheckStatus::Unknown, "{check:?}");
    }
}

/// Each case injects one fault into a suitable machine. Only the corresponding check must report
/// it, with advice.
#[test]
fn each_simulated_machine_problem_is_reported_only_by_the_corresponding_check() {
    type InjectFault = fn(&mut SystemFacts);
    use CheckStatus::{Fail, Warning};
    let cases: [(InjectFault, &str, CheckStatus, &str); 27] = [
        (
            |f| f.machine.background_load.as_mut().unwrap().cpu_utilisation = 1.0,
            "load",
            Warning,
            "idle",
        ),
        (|f| deny_io_uring(f, Some(2)), "io_uring", Warning, "io_uring_disabled=0"),
        (|f| deny_io_uring(f, Some(1)), "io_uring", Warning, "io_uring_group"),
        (|f| deny_io_uring(f, Some(0)), "io_uring", Warning, "seccomp"),
        (|f| deny_io_uring(f, None), "io_uring", Warning, "Linux 5.8"),
        (
            |f| capabilities_mut(f).missing_operations = vec!["STATX", "OPENAT"],
            "io_uring operations",
            Warning,
            "newer kernel",
        ),
        (
            |f| capabilities_mut(f).supports_deferred_taskrun = false,
            "io_uring completions",
            Warning,
            "6.1",
        ),
        (
            |f| f.disk_probe.raw_io = RawIoResult::NoDirectIo("no".into()),
            "O_DIRECT",
            Fail,
            "ext4 or XFS",
        ),
        (|f| f.disk_probe.raw_io = RawIoResult::Failed("no".into()), "raw I/O", Fail, "--dir"),
        (|f| alignment_mut(f).file_offset_alignment = 16_384, "alignment", Fail, "4 KiB"),
        (|f| mount_mut(f).options.push_str(",nobarrier"), "file system", Fail, "barriers"),
        (|f| mount_mut(f).options.push_str(",data=journal"), "file system", Warning, "ordered"),
        (
            |f| mount_mut(f).fs_type = "tmpfs".into(),
            "file system",
            Warning,
            "disk that will be used",
        ),
        (|f| mount_mut(f).fs_type = "overlay".into(), "file system", Warning, "volume"),
        (|f| mount_mut(f).fs_type = "btrfs".into(), "file system", Warning, "chattr"),
        (|f| mount_mut(f).fs_type = "nfs4".into(), "file system", Warning, "this machine"),
        (|f| set_sync_latency(f, 2.0), "syncs", Warning, "cache=unsafe"),
        (|f| device_mut(f).scheduler = Some("bfq".into()), "I/O scheduler", Warning, "echo none"),
        (|f| space_mut(f).available_bytes = 1 << 20, "space", Fail, "free at least"),
        (|f| space_mut(f).available_bytes = 1 << 30, "space", Warning, "larger volume"),
        (|f| space_mut(f).available_bytes = 5 << 30, "space", Warning, "nearly full"),
        (
            |f| f.machine.memory.memlock_limit_bytes = finite_limit(65_536),
            "locked memory",
            Warning,
            "ulimit -l",
        ),
        (
            |f| f.machine.memory.memlock_limit_bytes = finite_limit(1 << 20),
            "locked memory",
            Warning,
            "memlock=-1",
        ),
        (
            |f| f.machine.memory.open_files_limit = finite_limit(1024),
            "open files",
            Warning,
            "ulimit -n",
        ),
        (
            |f| f.machine.memory.transparent_huge_pages = Some("never".into()),
            "huge pages",
            Warning,
            "madvise",
        ),
        (|f| f.machine.cgroup.cpus = Some(Limit::At(1.5)), "CPUs", Warning, "quota"),
        (
            |f| f.machine.cpu.governor = Some("powersave".into()),
            "CPU frequency",
            Warning,
            "cpupower",
        ),
    ];
    for (number, (change, name, status, advice)) in cases.into_iter().enumerate() {
        let mut facts = suitable_machine();
        change(&mut facts);
        let results = checks_by_name(&facts);
        let found = &results[name];
        assert_eq!(found.status, status, "case {number}: {found:?}");
        assert!(found.advice.as_ref().unwrap().contains(advice), "case {number}: {found:?}");
        for other in results.values().filter(|other| other.name != name) {
            // Other checks may become unknown if the fault prevents the test I/O that they
            // evaluate.
            let may = [CheckStatus::Pass, CheckStatus::Unknown].contains(&other.status);
            assert!(may, "case {number}: {other:?}");
        }
        let diagnosis = Diagnosis::new("here".into(), facts);
        assert_eq!(diagnosis.is_suitable, status != CheckStatus::Fail, "case {number}");
    }
}

#[test]
fn a_low_memlock_limit_fails_its_check_only_if_the_ring_runtime_is_unavailable() {
    let mut facts = suitable_machine();
    facts.machine.memory.memlock_limit_bytes = finite_limit(65_536);
    facts.disk_probe.glommio_runtime_result = Some(Err("RLIMIT_MEMLOCK is 65536 bytes".into()));
    assert!(run_checks(&facts).iter().all(|check| check.status != CheckStatus::Fail));
    assert_eq!(checks_by_name(&facts)["runtime glommio"].status, CheckStatus::Warning);
    facts.disk_probe.ring_runtime_result = Some(Err("unsupported".into()));
    assert_eq!(checks_by_name(&facts)["locked memory"].status, CheckStatus::Fail);
}

#[test]
fn a_ring_that_is_refused_memory_gets_the_advice_for_locked_memory() {
    let mut facts = suitable_machine();
    facts.machine.memory.memlock_limit_bytes = finite_limit(0);
    facts.machine.uring.setup_error = Some(rustix::io::Errno::NOMEM.to_string());
    facts.disk_probe.ring_runtime_result = None;
    let checks = checks_by_name(&facts);
    assert!(format!("{:?}", checks["locked memory"]).contains("epoll"));
    for name in ["io_uring", "locked memory"] {
        assert!(format!("{:?}", checks[name]).contains("ulimit -l"), "{:?}", checks[name]);
    }
}

#[test]
fn a_write_back_cache_without_fua_passes_with_advice() {
    let mut facts = suitable_machine();
    device_mut(&mut facts).write_cache = Some("write back".into());
    let syncs = checks_by_name(&facts).remove("syncs").unwrap();
    assert_eq!(syncs.status, CheckStatus::Pass);
    assert!(syncs.advice.unwrap().contains("flush"));
    device_mut(&mut facts).fua_support_flag = Some(1);
    assert_eq!(checks_by_name(&facts)["syncs"].advice, None);
}

#[test]
fn the_text_and_json_diagnoses_agree() {
    let mut facts = suitable_machine();
    space_mut(&mut facts).available_bytes = 1 << 20;
    facts.machine.memory.open_files_limit = finite_limit(1024);
    let diagnosis = Diagnosis::new("/data".into(), facts);
    let mut text = Vec::new();
    diagnosis.print(&mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    assert!(text.contains("UNFIT    space                1.05 MB free of 107 GB\n"), "{text}");
    assert!(text.contains("                              -> free at least 67.1 MB\n"), "{text}");
    assert!(text.ends_with("/data is NOT suitable: 1 of 20 checks failed.\n"), "{text}");
    assert!(text.lines().count() <= 24, "more than one screen:\n{text}");

    let json = json!(diagnosis);
    assert_eq!((&json["schema"], &json["fit"]), (&json!(1), &json!(false)));
    let find = |name: &str| {
        let all = json["checks"].as_array().unwrap();
        all.iter().find(|check| check["name"] == name).unwrap().clone()
    };
    assert_eq!(find("space")["standing"], "unfit");
    assert_eq!(find("open files")["standing"], "poor");
    assert_eq!(find("CPUs")["advice"], Value::Null);
}

/// Runs the whole diagnosis on the build directory's disk, which must be suitable for the engine's
/// tests anyway.
#[test]
fn the_build_directory_passes_doctor_and_no_files_are_left_behind() {
    let dir = crate::work_dir::tests::test_dir("doctor");
    let names = || std::fs::read_dir(dir.path()).unwrap().count();
    let before = names();
    let own = WorkDir::create_in(dir.path(), false).unwrap();
    let diagnosis = diagnose_machine(dir.path(), &own, &Interrupt::default());
    drop(own);
    let runtimes = ["runtime ring", "runtime glommio"];
    for name in
        ["io_uring", "io_uring operations", "O_DIRECT", "engine"].into_iter().chain(runtimes)
    {
        let check = diagnosis.checks.iter().find(|check| check.name == name).unwrap();
        assert_eq!(check.status, CheckStatus::Pass, "{check:?}");
    }
    assert_eq!(names(), before);
}

fn deny_io_uring(facts: &mut SystemFacts, disabled: Option<u64>) {
    let setup_error = Some("Operation not permitted".to_owned());
    facts.machine.uring =
        UringSupport { io_uring_disabled_sysctl: disabled, capabilities: None, setup_error };
}

fn capabilities_mut(facts: &mut SystemFacts) -> &mut UringCapabilities {
    facts.machine.uring.capabilities.as_mut().unwrap()
}

fn alignment_mut(facts: &mut SystemFacts) -> &mut DirectIoAlignment {
    facts.machine.direct_io_alignment.as_mut().unwrap()
}

fn mount_mut(facts: &mut SystemFacts) -> &mut Mount {
    facts.machine.file_system.as_mut().unwrap()
}

fn device_mut(facts: &mut SystemFacts) -> &mut Device {
    facts.machine.device.as_mut().unwrap()
}

fn space_mut(facts: &mut SystemFacts) -> &mut DiskSpace {
    facts.machine.disk_space.as_mut().unwrap()
}

fn set_sync_latency(facts: &mut SystemFacts, synced_p50_us: f64) {
    facts.disk_probe.raw_io =
        RawIoResult::Works { synced_write_p50_us: synced_p50_us, has_registered_buffers: true };
}

fn finite_limit(limit: u64) -> Option<Limit<u64>> {
    Some(Limit::At(limit))
}
