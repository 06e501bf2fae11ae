//! Determines which resource limited a phase, by dividing the use of each resource by its measured
//! capacity.

use schemars::JsonSchema;
use serde::Serialize;

use super::Report;
use crate::results::{Pacing, Phase, PhaseRound, median_over};
use crate::units::format_percent;

/// The utilisation at or above which a resource counts as the bottleneck.
const SATURATION_THRESHOLD: f64 = 0.8;

/// The used fraction of each resource, and the one that limited the phase.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Utilisation {
    resource: Resource,
    iops_share: Option<f64>,
    bandwidth_share: Option<f64>,
    /// Like `bandwidth_share`, for writes, but the times of both sides include their final sync.
    sustained_bandwidth_share: Option<f64>,
    cpu_share: Option<f64>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Resource {
    Iops,
    Bandwidth,
    Cpu,
    #[default]
    Unknown,
}

impl Resource {
    fn label(self) -> &'static str {
        match self {
            Resource::Iops => "IOPS",
            Resource::Bandwidth => "bandwidth",
            Resource::Cpu => "CPU",
            Resource::Unknown => "cannot tell",
        }
    }
}

impl Report<'_> {
    pub(super) fn utilisation(&self, phase: &Phase) -> Utilisation {
        if !phase.is_long_enough_to_analyse() {
            return Utilisation::default();
        }
        let used = phase.usage();
        let wall = used.wall_s;
        let iops_share = self.results.device_iops.and_then(|iops| {
            let reading_s = used.device_reads? as f64 / iops.reads_per_s;
            Some((reading_s + used.device_writes? as f64 / iops.writes_per_s) / wall)
        });
        let share = |bytes: Option<u64>, seconds: f64, raw: Option<f64>| {
            Some(bytes? as f64 / 1e6 / seconds / raw?)
        };
        let has_final_sync = phase.rounds.iter().all(|round| round.final_sync_time.is_some());
        let seconds_with_sync = phase.rounds.iter().map(PhaseRound::seconds).sum();
        let synced_raw = phase.baseline_median().filter(|_| has_final_sync);
        let process = used.cpu_s().zip(self.machine.cpu.usable_cpu_count);
        let process = process.map(|(seconds, cpus)| seconds / cpus as f64);
        let cpu_s = process.into_iter().chain(used.busiest_thread_cpu_s).reduce(f64::max);
        let shares = Utilisation {
            resource: Resource::Unknown,
            iops_share,
            bandwidth_share: share(used.device_bytes(), wall, self.baseline_mb_per_s(phase)),
            sustained_bandwidth_share: share(
                used.device_written_bytes,
                seconds_with_sync,
                synced_raw,
            ),
            cpu_share: cpu_s.map(|seconds| seconds / wall),
        };
        let is_shard_busy_polling =
            phase.pacing == Pacing::ClosedLoop { outstanding: 1 } && !phase.ack_level.is_empty();
        Utilisation { resource: shares.limiting_resource(is_shard_busy_polling), ..shares }
    }

    /// Returns the bandwidth of the raw I/O baseline for the phase's mix of reads and writes.
    fn baseline_mb_per_s(&self, phase: &Phase) -> Option<f64> {
        let raw = |name| self.phase(name).and_then(Phase::baseline_median);
        match phase.name {
            "poll" | "verify" => phase.baseline_median(),
            "open_clean" | "open_killed" => None,
            _ => {
                let burst =
                    median_over(&self.phase("append")?.rounds, |it| it.burst_baseline_mb_per_s);
                let written = raw("append")?.max(burst.unwrap_or(0.0));
                Some(written + raw("catch_up").unwrap_or(0.0))
            }
        }
    }
}

impl Utilisation {
    fn utilisation_by_resource(&self) -> [(Resource, Option<f64>); 3] {
        let bandwidth = [self.bandwidth_share, self.sustained_bandwidth_share];
        [
            (Resource::Iops, self.iops_share),
            (Resource::Bandwidth, bandwidth.into_iter().flatten().reduce(f64::max)),
            (Resource::Cpu, self.cpu_share),
        ]
    }

    /// Returns the saturated resource, if any. A saturated device takes precedence,
    /// because more CPU would not help then. If the shard busy-polls while it waits for each request,
    /// high CPU use does not make the CPU the bottleneck.
    fn limiting_resource(&self, is_shard_busy_polling: bool) -> Resource {
        let [iops, bandwidth, cpu] = self.utilisation_by_resource();
        let device = if iops.1 > bandwidth.1 { iops } else { bandwidth };
        let cpu = (cpu.0, cpu.1.filter(|_| !is_shard_busy_polling));
        [device, cpu]
            .into_iter()
            .find(|(_, share)| *share >= Some(SATURATION_THRESHOLD))
            .map_or(Resource::Unknown, |(resource, _)| resource)
    }

    pub(super) fn describe(&self) -> String {
        let known = |(resource, share): (Resource, Option<f64>)| {
            share.map(|share| format!("{} {}", resource.label(), format_percent(share)))
        };
        let shares: Vec<_> = self.utilisation_by_resource().into_iter().filter_map(known).collect();
        let limit = self.resource.label();
        match shares.is_empty() {
            true => format!("limit: {limit}"),
            false => format!("limit: {limit} (used: {})", shares.join(", ")),
        }
    }
}
