//! Facts about the processors and memory.

use std::fs;
use std::path::Path;
use std::thread;

use serde_json::{Map, Value, json};

use super::kernel_files::{
    Limit, field_value, limit_json, parse_bracketed_option, parse_kib_as_bytes, read_number,
    read_trimmed,
};

/// The processors and their frequency settings.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Cpu {
    pub(crate) model: Option<String>,
    /// The number of CPUs that this process may use.
    pub(crate) usable_cpu_count: Option<u64>,
    pub(crate) governor: Option<String>,
    /// Whether the CPU may run above its nominal frequency.
    pub(crate) is_turbo_enabled: Option<bool>,
    pub(crate) idle_driver: Option<String>,
    pub(crate) is_smt_enabled: Option<bool>,
    pub(crate) numa_nodes: Option<u64>,
    /// Whether the CPU reports a hypervisor. `None` if `/proc/cpuinfo` lists no flags.
    pub(crate) is_virtual: Option<bool>,
}

impl Cpu {
    pub(super) fn detect() -> Cpu {
        let info = read_trimmed("/proc/cpuinfo");
        Cpu {
            model: info.as_deref().and_then(|text| field_value(text, "model name")),
            usable_cpu_count: thread::available_parallelism().ok().map(|cpus| cpus.get() as u64),
            is_virtual: info.as_deref().and_then(|text| {
                let flags = field_value(text, "flags")?;
                Some(flags.split(' ').any(|flag| flag == "hypervisor"))
            }),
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

    pub(super) fn add_to_json(&self, into: &mut Map<String, Value>) {
        into.insert("cpu_model".into(), json!(self.model));
        into.insert("cpus".into(), json!(self.usable_cpu_count));
        into.insert("cpu_governor".into(), json!(self.governor));
        into.insert("cpu_turbo".into(), json!(self.is_turbo_enabled));
        into.insert("cpu_idle_driver".into(), json!(self.idle_driver));
        into.insert("smt".into(), json!(self.is_smt_enabled));
        into.insert("numa_nodes".into(), json!(self.numa_nodes));
        into.insert("virtual".into(), json!(self.is_virtual));
    }
}

/// The memory size, the huge page settings and the process's resource limits.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Memory {
    pub(crate) total_bytes: Option<u64>,
    /// `always`, `madvise` or `never`.
    pub(crate) transparent_huge_pages: Option<String>,
    /// The number of reserved but unused huge pages of the default size.
    pub(crate) huge_pages_free: Option<u64>,
    pub(crate) memlock_limit_bytes: Option<Limit<u64>>,
    pub(crate) open_files_limit: Option<Limit<u64>>,
}

impl Memory {
    pub(super) fn detect() -> Memory {
        use rustix::process::{Resource, getrlimit};
        let info = read_trimmed("/proc/meminfo").unwrap_or_default();
        let limit = |of| Some(getrlimit(of).current.map_or(Limit::Max, Limit::At));
        Memory {
            total_bytes: field_value(&info, "MemTotal").and_then(|text| parse_kib_as_bytes(&text)),
            transparent_huge_pages: read_trimmed("/sys/kernel/mm/transparent_hugepage/enabled")
                .and_then(|text| parse_bracketed_option(&text)),
            huge_pages_free: field_value(&info, "HugePages_Free")
                .and_then(|text| text.parse().ok()),
            memlock_limit_bytes: limit(Resource::Memlock),
            open_files_limit: limit(Resource::Nofile),
        }
    }

    pub(super) fn add_to_json(&self, into: &mut Map<String, Value>) {
        into.insert("memory_bytes".into(), json!(self.total_bytes));
        into.insert("transparent_huge_pages".into(), json!(self.transparent_huge_pages));
        into.insert("huge_pages_free".into(), json!(self.huge_pages_free));
        into.insert("memlock_bytes".into(), json!(self.memlock_limit_bytes.map(limit_json)));
        into.insert("open_files".into(), json!(self.open_files_limit.map(limit_json)));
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
