//! How busy other programs keep the machine.

use std::time::Duration;
use std::{fmt, thread};

use procfs::{Current, LoadAverage};
use rustix::thread::{CpuSet, sched_getaffinity};

use super::kernel_files;

const SAMPLE_DURATION: Duration = Duration::from_millis(200);
const BUSY_CPU_THRESHOLD: f64 = 0.3;

/// The CPU load caused by other programs, sampled while this process sleeps.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct BackgroundCpuLoad {
    /// The utilisation, from 0 to 1, of the CPUs that this process may run on. It includes steal
    /// time.
    pub(crate) cpu_utilisation: f64,
    /// The one-minute load average. It is only displayed and does not decide whether the machine is
    /// busy, because it includes past activity and CPUs that this process cannot use.
    pub(crate) load_average: f64,
}

impl BackgroundCpuLoad {
    pub(crate) const BUSY_MACHINE_ADVICE: &str =
        "stop other programs, or measure when the machine is idle";

    /// Samples the load briefly. If the machine seems busy, samples once more to ignore a short
    /// spike.
    pub(crate) fn sample() -> Option<BackgroundCpuLoad> {
        BackgroundCpuLoad::sample_once()
            .filter(|load| !load.is_busy())
            .or_else(BackgroundCpuLoad::sample_once)
    }

    fn sample_once() -> Option<BackgroundCpuLoad> {
        let allowed = sched_getaffinity(None).ok()?;
        let before = kernel_files::read_trimmed("/proc/stat")?;
        thread::sleep(SAMPLE_DURATION);
        let after = kernel_files::read_trimmed("/proc/stat")?;
        let average = LoadAverage::current().ok()?.one.into();
        BackgroundCpuLoad::parse(&before, &after, average, |cpu| {
            cpu < CpuSet::MAX_CPU && allowed.is_set(cpu)
        })
    }

    fn parse(
        before: &str,
        after: &str,
        load_average: f64,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<BackgroundCpuLoad> {
        let sum = |stat: &str| {
            let cpus = stat
                .lines()
                .filter_map(parse_cpu_busy_and_total_ticks)
                .filter(|(cpu, ..)| is_allowed(*cpu));
            cpus.fold((0_u64, 0_u64), |sum, (_, busy, all)| (sum.0 + busy, sum.1 + all))
        };
        let first = sum(before);
        let last = sum(after);
        let all = last.1.checked_sub(first.1).filter(|all| *all > 0)?;
        Some(BackgroundCpuLoad {
            cpu_utilisation: last.0.saturating_sub(first.0) as f64 / all as f64,
            load_average,
        })
    }

    pub(crate) fn is_busy(self) -> bool {
        self.cpu_utilisation >= BUSY_CPU_THRESHOLD
    }

    pub(crate) fn warning(self) -> Option<String> {
        self.is_busy().then(|| {
            format!(
                "The machine was busy before the run ({self}): {}.",
                BackgroundCpuLoad::BUSY_MACHINE_ADVICE
            )
        })
    }
}

impl fmt::Display for BackgroundCpuLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "CPUs {:.0} % used, load average {:.1}",
            self.cpu_utilisation * 100.0,
            self.load_average
        )
    }
}

/// Parses a `cpuN` line of `/proc/stat` into the CPU's number, its busy ticks and its total ticks.
/// `procfs` drops the number, which differs from the line's position if a CPU is offline.
fn parse_cpu_busy_and_total_ticks(line: &str) -> Option<(usize, u64, u64)> {
    let mut fields = line.split_whitespace();
    let cpu = fields.next()?.strip_prefix("cpu")?.parse().ok()?;
    // Skip the fields after the eighth: they count virtual machine guest time, which the `user` and
    // `nice` fields already include.
    let ticks: Vec<u64> = fields.take(8).map(str::parse).collect::<Result<_, _>>().ok()?;
    let all = ticks.iter().sum::<u64>();
    let idle = ticks.get(3)?;
    let iowait = ticks.get(4)?;
    Some((cpu, all - idle - iowait, all))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_utilisation_covers_only_the_cpus_that_this_process_may_use() {
        let before = "cpu 2 2 2 2 2 2 2 2\ncpu0 1 1 1 1 1 1 1 1 0\ncpu1 1 1 1 1 1 1 1 1 0\nctxt 9";
        let after = "cpu 7 2 2 22 12 2 2 7\ncpu0 6 1 1 11 1 1 1 6 5\ncpu1 1 1 1 11 11 1 1 1 0";
        let load = |allowed_cpu, average| {
            BackgroundCpuLoad::parse(before, after, average, |cpu| cpu == allowed_cpu)
        };
        let used = load(0, 0.25).unwrap();
        assert_eq!(used, BackgroundCpuLoad { cpu_utilisation: 0.5, load_average: 0.25 });
        assert!(used.is_busy());
        assert!(!load(1, 15.0).unwrap().is_busy());
        assert_eq!(load(2, 1.0), None);
    }
}
