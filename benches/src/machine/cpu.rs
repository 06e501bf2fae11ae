//! Facts about the processors and memory.

use std::fs;
use std::path::Path;
use std::thread;

use procfs::{CpuInfo, Current, Meminfo};
use schemars::JsonSchema;
use serde::Serialize;

use super::kernel_files::{Limit, parse_bracketed_option, read_number, read_trimmed};

/// The processors and their frequency settings.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
pub(crate) struct Cpu {
    #[serde(rename = "cpu_model")]
    pub(crate) model: Option<String>,
    /// The number of CPUs that this process may use.
    #[serde(rename = "cpus")]
    pub(crate) usable_cpu_count: Option<u64>,
    #[serde(rename = "cpu_governor")]
    pub(crate) governor: Option<String>,
    /// Whether the CPU may run above its nominal frequency.
    #[serde(rename = "cpu_turbo")]
    pub(crate) is_turbo_enabled: Option<bool>,
    #[serde(rename = "cpu_idle_driver")]
    pub(crate) idle_driver: Option<String>,
    #[serde(rename = "smt")]
    pub(crate) is_smt_enabled: Option<bool>,
    pub(crate) numa_nodes: Option<u64>,
    /// Whether the CPU reports a hypervisor. `None` if `/proc/cpuinfo` lists no flags.
    #[serde(rename = "virtual")]
    pub(crate) is_virtual: Option<bool>,
}

impl Cpu {
    pub(super) fn detect() -> Cpu {
        let info = CpuInfo::current().ok();
        Cpu {
            model: info.as_ref().and_then(|info| Some(info.model_name(0)?.to_owned())),
            usable_cpu_count: thread::available_parallelism().ok().map(|cpus| cpus.get() as u64),
            is_virtual: info.as_ref().and_then(|info| Some(info.flags(0)?.contains(&"hypervisor"))),
            ..Cpu::from_sysfs(Path::new("/sys/devices/system"))
        }
    }

    /// Reads the CPU settings from the sysfs directory `system`.
    fn from_sysfs(system: &Path) -> Cpu {
        let cpu = system.join("cpu");
        Cpu {
            governor: read_trimmed(cpu.join("cpu0/cpufreq/scaling_governor")),
            is_turbo_enabled: read_number(cpu.join("intel_pstate/no_turbo"))
                .map(|no| no == 0)
                .or_else(|| read_number(cpu.join("cpufreq/boost")).map(|yes| yes == 1)),
            idle_driver: read_trimmed(cpu.join("cpuidle/current_driver")),
            is_smt_enabled: read_number(cpu.join("smt/active")).map(|active| active == 1),
            numa_nodes: fs::read_dir(system.join("node")).ok().map(|entries| {
                let is_node = |name: &str| {
                    let number = name.strip_prefix("node");
                    number.is_some_and(|number| number.parse::<u32>().is_ok())
                };
                entries
                    .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
                    .filter(|name| is_node(name))
                    .count() as u64
            }),
            ..Cpu::default()
        }
    }
}

/// The memory size, the huge page settings and the process's resource limits.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
pub(crate) struct Memory {
    #[serde(rename = "memory_bytes")]
    pub(crate) total_bytes: Option<u64>,
    /// `always`, `madvise` or `never`.
    pub(crate) transparent_huge_pages: Option<String>,
    /// The number of reserved but unused huge pages of the default size.
    pub(crate) huge_pages_free: Option<u64>,
    #[serde(skip)]
    pub(crate) memlock_limit_bytes: Option<Limit<u64>>,
    #[serde(skip)]
    pub(crate) open_files_limit: Option<Limit<u64>>,
}

impl Memory {
    pub(super) fn detect() -> Memory {
        use rustix::process::{Resource, getrlimit};
        let info = Meminfo::current().ok();
        let limit = |of| Some(getrlimit(of).current.map_or(Limit::Max, Limit::At));
        Memory {
            total_bytes: info.as_ref().map(|info| info.mem_total),
            transparent_huge_pages: read_trimmed("/sys/kernel/mm/transparent_hugepage/enabled")
                .and_then(|text| parse_bracketed_option(&text)),
            huge_pages_free: info.and_then(|info| info.hugepages_free),
            memlock_limit_bytes: limit(Resource::Memlock),
            open_files_limit: limit(Resource::Nofile),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_settings_are_read_from_sysfs_and_missing_ones_are_unknown() {
        let dir = crate::work_dir::tests::test_dir("machine-cpu");
        let system = dir.path().join("ceiling");
        assert_eq!(Cpu::from_sysfs(&system), Cpu::default());
        for (file, text) in [
            ("cpu/cpu0/cpufreq/scaling_governor", "powersave\n"),
            ("cpu/intel_pstate/no_turbo", "1\n"),
            ("cpu/smt/active", "1\n"),
            ("node/node0/x", ""),
            ("node/node1/x", ""),
            ("node/possible", "0-1\n"),
        ] {
            let path = system.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let expected = Cpu {
            governor: Some("powersave".into()),
            is_turbo_enabled: Some(false),
            is_smt_enabled: Some(true),
            numa_nodes: Some(2),
            ..Cpu::default()
        };
        assert_eq!(Cpu::from_sysfs(&system), expected);
    }
}
