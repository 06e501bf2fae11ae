//! Determines which resource limited a phase, by dividing the use of each resource by its measured
//! capacity.

use serde_json::{Value, json};

use super::Report;
use crate::results::{Pacing, Phase};
use crate::units::format_percent;
use crate::usage::ResourceUsage;

/// The utilisation at or above which a resource counts as the bottleneck.
const SATURATION_THRESHOLD: f64 = 0.8;

/// The fraction of each resource that was used; None if unknown.
#[derive(Debug, Default)]
pub(super) struct Utilisation {
    iops_fraction: Option<f64>,
    bandwidth_fraction: Option<f64>,
    /// Like `bandwidth_fraction`, but the times of both sides include their final sync.
    sustained_bandwidth_fraction: Option<f64>,
    cpu_fraction: Option<f64>,
    /// Whether the shard busy-polls while it waits for each request. High CPU use then does not
    /// mean that the CPU is the bottleneck.
    is_shard_busy_polling: bool,
}

impl Report<'_> {
    pub(super) fn utilisation(&self, phase: &Phase) -> Utilisation {
        let used = ResourceUsage::merged(phase.rounds.iter().map(|round| &round.resource_usage));
        let Some(used) = used.filter(|_| phase.is_long_enough_to_analyse()) else {
            return Utilisation::default();
        };
        let wall = used.wall_time.as_secs_f64();
        let iops = used.device.zip(self.results.device_iops).map(|(device, iops)| {
            (device.reads as f64 / iops.reads_per_s + device.writes as f64 / iops.writes_per_s)
                / wall
        });
        let bandwidth = used.device.zip(self.baseline_mb_per_s(phase)).map(|(device, raw)| {
            (device.read_bytes + device.written_bytes) as f64 / 1e6 / wall / raw
        });
        let sustained = used.device.and_then(|device| {
            let raw = phase.throughput_with_final_sync()?.raw_io_mb_per_s;
            let seconds_with_sync = phase.rounds.iter().map(|round| {
                Some(round.bytes as f64 / 1e6 / round.synced_engine_and_baseline_mb_per_s?.0)
            });
            Some(device.written_bytes as f64 / 1e6 / seconds_with_sync.sum::<Option<f64>>()? / raw)
        });
        let process = used.total_cpu_time().zip(self.machine.cpu.usable_cpu_count);
        let process = process.map(|(time, cpus)| time.as_secs_f64() / wall / cpus as f64);
        let thread = used.busiest_thread_cpu_time.map(|time| time.as_secs_f64() / wall);
        let cpu = process.into_iter().chain(thread).reduce(f64::max);
        Utilisation {
            iops_fraction: iops,
            bandwidth_fraction: bandwidth,
            sustained_bandwidth_fraction: sustained,
            cpu_fraction: cpu,
            is_shard_busy_polling: phase.pacing == Pacing::ClosedLoop { outstanding: 1 }
                && !phase.ack_level.is_empty(),
        }
    }

    /// Returns the bandwidth of the raw I/O baseline for the phase's mix of reads and writes.
    fn baseline_mb_per_s(&self, phase: &Phase) -> Option<f64> {
        let raw = |name| self.phase(name).and_then(Phase::baseline_median);
        match phase.name {
            "poll" | "verify" => phase.baseline_median(),
            "open_clean" | "open_killed" => None,
            _ => {
                let synced = self.phase("append")?.throughput_with_final_sync();
                let written = raw("append")?.max(synced.map_or(0.0, |it| it.raw_io_mb_per_s));
                Some(written + raw("catch_up").unwrap_or(0.0))
            }
        }
    }
}

impl Utilisation {
    fn utilisation_by_resource(&self) -> [(&'static str, Option<f64>); 3] {
        let bandwidth = [self.bandwidth_fraction, self.sustained_bandwidth_fraction];
        [
            ("IOPS", self.iops_fraction),
            ("bandwidth", bandwidth.into_iter().flatten().reduce(f64::max)),
            ("CPU", self.cpu_fraction),
        ]
    }

    /// Returns the name of the saturated resource, if any. A saturated device takes precedence,
    /// because more CPU would not help then.
    fn limiting_resource(&self) -> Option<&'static str> {
        let [iops, bandwidth, cpu] = self.utilisation_by_resource();
        let device = if iops.1 > bandwidth.1 { iops } else { bandwidth };
        let cpu = (cpu.0, cpu.1.filter(|_| !self.is_shard_busy_polling));
        [device, cpu]
            .into_iter()
            .find(|(_, share)| *share >= Some(SATURATION_THRESHOLD))
            .map(|(name, _)| name)
    }

    pub(super) fn describe(&self) -> String {
        let known = |(name, share): (&str, Option<f64>)| {
            share.map(|share| format!("{name} {}", format_percent(share)))
        };
        let shares: Vec<_> = self.utilisation_by_resource().into_iter().filter_map(known).collect();
        let limit = self.limiting_resource().unwrap_or("cannot tell");
        match shares.is_empty() {
            true => format!("limit: {limit}"),
            false => format!("limit: {limit} (used: {})", shares.join(", ")),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "resource": self.limiting_resource().unwrap_or("unknown").to_lowercase(),
            "iops_share": self.iops_fraction,
            "bandwidth_share": self.bandwidth_fraction,
            "sustained_bandwidth_share": self.sustained_bandwidth_fraction,
            "cpu_share": self.cpu_fraction,
        })
    }
}
