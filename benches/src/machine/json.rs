//! The machine as results record it. Every key is present, and unknown values are null.

use schemars::JsonSchema;
use serde::Serialize;

use super::{Cpu, Device, Limit, Machine, Memory};

/// The machine, and the file system and device of the working directory.
#[derive(Serialize, JsonSchema)]
pub(super) struct MachineJson {
    #[serde(flatten)]
    cpu: Cpu,
    #[serde(flatten)]
    memory: Memory,
    memlock_bytes: Option<LimitJson<u64>>,
    open_files: Option<LimitJson<u64>>,
    kernel: Option<String>,
    os: Option<String>,
    architecture: &'static str,
    io_uring: UringJson,
    cgroup: CgroupJson,
    file_system: Option<String>,
    /// Null if unknown, and on other file systems.
    ext4_journal: Option<bool>,
    /// How the file system favours the results.
    file_system_note: Option<&'static str>,
    mount_options: Option<String>,
    mount_source: Option<String>,
    total_bytes: Option<u64>,
    free_bytes: Option<u64>,
    used_percent: Option<f64>,
    direct_io_align_bytes: Option<u64>,
    direct_io_memory_align_bytes: Option<u64>,
    device: Device,
}

#[derive(Serialize, JsonSchema)]
struct UringJson {
    disabled: Option<u64>,
    refusal: Option<String>,
    features: Option<Vec<&'static str>>,
    missing_operations: Option<Vec<&'static str>>,
    deferred_taskrun: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
struct CgroupJson {
    version: Option<&'static str>,
    memory_bytes: Option<LimitJson<u64>>,
    memory_high_bytes: Option<LimitJson<u64>>,
    cpus: Option<LimitJson<f64>>,
    cpuset: Option<String>,
    io: Option<Vec<String>>,
}

/// A number, or "max" if there is no limit.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum LimitJson<T> {
    At(T),
    Max(&'static str),
}

fn limit_json<T>(limit: Limit<T>) -> LimitJson<T> {
    match limit {
        Limit::At(at) => LimitJson::At(at),
        Limit::Max => LimitJson::Max("max"),
    }
}

impl From<Machine> for MachineJson {
    fn from(machine: Machine) -> MachineJson {
        let file_system_note = machine.file_system_note();
        let Machine { memory, uring, cgroup, file_system, disk_space, direct_io_alignment, .. } =
            machine;
        let capabilities = uring.capabilities.as_ref();
        MachineJson {
            cpu: machine.cpu,
            memlock_bytes: memory.memlock_limit_bytes.map(limit_json),
            open_files: memory.open_files_limit.map(limit_json),
            memory,
            kernel: machine.kernel_version,
            os: machine.os,
            architecture: std::env::consts::ARCH,
            io_uring: UringJson {
                disabled: uring.io_uring_disabled_sysctl,
                refusal: uring.setup_error,
                features: capabilities.map(|it| it.features.clone()),
                missing_operations: capabilities.map(|it| it.missing_operations.clone()),
                deferred_taskrun: capabilities.map(|it| it.supports_deferred_taskrun),
            },
            cgroup: CgroupJson {
                version: cgroup.version,
                memory_bytes: cgroup.memory_bytes.map(limit_json),
                memory_high_bytes: cgroup.memory_high_bytes.map(limit_json),
                cpus: cgroup.cpus.map(limit_json),
                cpuset: cgroup.cpuset,
                io: cgroup.io,
            },
            file_system: file_system.as_ref().map(|mount| mount.fs_type.clone()),
            ext4_journal: machine.has_ext4_journal,
            file_system_note,
            mount_options: file_system.as_ref().map(|mount| mount.options.clone()),
            mount_source: file_system.map(|mount| mount.source),
            total_bytes: disk_space.map(|space| space.total_bytes),
            free_bytes: disk_space.map(|space| space.available_bytes),
            used_percent: disk_space.map(|space| space.used_percent()),
            direct_io_align_bytes: direct_io_alignment.map(|it| it.file_offset_alignment),
            direct_io_memory_align_bytes: direct_io_alignment.map(|it| it.buffer_alignment),
            device: machine.device.unwrap_or_default(),
        }
    }
}
