//! Describes the machine on which a benchmark runs, so that results can be compared. Unknown values
//! are null in JSON.

mod cpu;
mod device;
mod json;
mod kernel_files;
mod load;
mod mount;

use std::path::Path;

use schemars::JsonSchema;
use serde::Serialize;

use crate::raw_io::{UringCapabilities, uring_capabilities};

pub(crate) use corelog::internal::Cgroup;
pub(crate) use cpu::{Cpu, Memory};
pub(crate) use device::{Device, sysfs_device_dir};
pub(crate) use kernel_files::Limit;
pub(crate) use load::BackgroundCpuLoad;
pub(crate) use mount::{DirectIoAlignment, DiskSpace, Mount};

/// Facts about the CPU, kernel, file system and device under a directory.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[serde(into = "json::MachineJson")]
#[schemars(with = "json::MachineJson")]
pub(crate) struct Machine {
    pub(crate) cpu: Cpu,
    pub(crate) memory: Memory,
    pub(crate) kernel_version: Option<String>,
    pub(crate) os: Option<String>,
    pub(crate) uring: UringSupport,
    pub(crate) cgroup: Cgroup,
    pub(crate) file_system: Option<Mount>,
    /// Whether ext4 has a journal; None if unknown, and on other file systems.
    pub(crate) has_ext4_journal: Option<bool>,
    pub(crate) disk_space: Option<DiskSpace>,
    pub(crate) direct_io_alignment: Option<DirectIoAlignment>,
    pub(crate) device: Option<Device>,
    /// Sampling the load takes time, so `detect` leaves this `None`. `with_background_load` fills it in.
    pub(crate) background_load: Option<BackgroundCpuLoad>,
}

/// The kernel's support for io_uring.
#[derive(Debug, Clone, Default)]
pub(crate) struct UringSupport {
    /// `kernel.io_uring_disabled`: 0 allows io_uring, 1 allows it for one group only, and 2
    /// disables it.
    pub(crate) io_uring_disabled_sysctl: Option<u64>,
    /// `None` if the kernel refused to create a ring. `setup_error` then holds the reason.
    pub(crate) capabilities: Option<UringCapabilities>,
    pub(crate) setup_error: Option<String>,
}

impl Machine {
    /// Collects the facts about the machine, and about the file system and device that hold `dir`.
    pub(crate) fn detect(dir: &Path) -> Machine {
        Machine {
            cpu: Cpu::detect(),
            memory: Memory::detect(),
            kernel_version: kernel_files::read_trimmed("/proc/sys/kernel/osrelease"),
            os: kernel_files::read_trimmed("/etc/os-release")
                .and_then(|text| parse_os_pretty_name(&text)),
            uring: UringSupport::detect(),
            cgroup: Cgroup::look(),
            file_system: Mount::find_for_dir(dir),
            has_ext4_journal: mount::has_ext4_journal(Path::new("/sys"), dir),
            disk_space: mount::disk_space(dir),
            direct_io_alignment: mount::direct_io_alignment(dir),
            device: sysfs_device_dir(dir).map(|disk| Device::from_sysfs(&disk)),
            background_load: None,
        }
    }

    /// Also samples the load, for commands that warn about it.
    pub(crate) fn with_background_load(self) -> Machine {
        Machine { background_load: BackgroundCpuLoad::sample(), ..self }
    }

    /// Returns the warnings that apply to any measurement on this machine.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let in_memory = self.file_system.as_ref().and_then(Mount::ram_backed_warning);
        in_memory
            .into_iter()
            .chain(self.background_load.and_then(BackgroundCpuLoad::warning))
            .collect()
    }

    /// Returns a note if the file system is known to improve the results artificially.
    pub(crate) fn file_system_note(&self) -> Option<&'static str> {
        (self.has_ext4_journal == Some(false)).then_some(
            "this ext4 has no journal, which makes metadata updates cheap for the engine and the \
             baseline alike",
        )
    }

    /// Returns a one-line summary of the facts.
    pub(crate) fn summary_line(&self) -> String {
        fn or_unknown<T: ToString>(fact: Option<T>) -> String {
            fact.map_or_else(|| "unknown".to_owned(), |fact| fact.to_string())
        }
        let mount = self.file_system.as_ref();
        let device = self.device.as_ref();
        let cpu_model = self.cpu.model.as_deref().unwrap_or("unknown CPU");
        format!(
            "{} x {cpu_model}, Linux {}; {} on {} (scheduler {}, write cache {}, FUA {}){}",
            or_unknown(self.cpu.usable_cpu_count),
            or_unknown(self.kernel_version.as_deref()),
            or_unknown(mount.map(|mount| &mount.fs_type)),
            or_unknown(mount.map(|mount| &mount.source)),
            or_unknown(device.and_then(|device| device.scheduler.as_deref())),
            or_unknown(device.and_then(|device| device.write_cache.as_deref())),
            or_unknown(device.and_then(|device| device.fua_support_flag)),
            self.file_system_note().map_or(String::new(), |note| format!("; {note}")),
        )
    }
}

impl UringSupport {
    fn detect() -> UringSupport {
        let capabilities = uring_capabilities();
        UringSupport {
            io_uring_disabled_sysctl: kernel_files::read_number(
                "/proc/sys/kernel/io_uring_disabled",
            ),
            setup_error: capabilities.as_ref().err().map(ToString::to_string),
            capabilities: capabilities.ok(),
        }
    }
}

/// Returns the value of `PRETTY_NAME` from the contents of an `os-release` file.
fn parse_os_pretty_name(text: &str) -> Option<String> {
    let value = text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
    Some(value.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_limit_is_serialised_as_a_number_or_max() {
        let mut machine = Machine::default();
        machine.cgroup.memory_bytes = Some(Limit::At(1000));
        machine.cgroup.memory_high_bytes = Some(Limit::Max);
        let cgroup = &json!(machine)["cgroup"];
        assert!(cgroup["memory_bytes"] == 1000 && cgroup["memory_high_bytes"] == "max", "{cgroup}");
    }

    #[test]
    fn the_json_has_every_key_and_unknown_values_are_null() {
        fn collect_key_paths(path: &str, value: &Value, into: &mut Vec<String>) {
            into.push(path.to_owned());
            for (key, value) in value.as_object().into_iter().flatten() {
                collect_key_paths(&format!("{path}/{key}"), value, into);
            }
        }
        let unknown = json!(Machine::default());
        let dir = crate::work_dir::tests::test_dir("machine");
        let known = json!(Machine::detect(dir.path()));
        let mut of_unknown = Vec::new();
        let mut of_known = Vec::new();
        collect_key_paths("", &unknown, &mut of_unknown);
        collect_key_paths("", &known, &mut of_known);
        assert_eq!(of_unknown, of_known);
        for path in of_unknown {
            let value = unknown.pointer(&path).unwrap();
            assert!(
                value.is_object() || value.is_null() || path == "/architecture",
                "{path}: {value}"
            );
        }
        for path in [
            "/kernel",
            "/file_system",
            "/free_bytes",
            "/memory_bytes",
            "/memlock_bytes",
            "/open_files",
        ] {
            assert!(!known.pointer(path).unwrap().is_null(), "{path}: {known}");
        }
        assert!(known["io_uring"]["features"].as_array().unwrap().len() > 3, "{known}");
    }

    #[test]
    fn the_distribution_name_is_parsed_from_os_release() {
        let text = "NAME=\"X\"\nPRETTY_NAME=\"X 12 (y)\"\nID=x\n";
        assert_eq!(parse_os_pretty_name(text).as_deref(), Some("X 12 (y)"));
        assert_eq!(parse_os_pretty_name("NAME=X\n"), None);
    }
}
