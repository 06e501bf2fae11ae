//! The settings of a run, and the phases that are derived from them.

use std::time::Duration;

use corelog::machine::Runtime;
use corelog_cli::units::HumanBytes;

use super::DURABLE_PHASE_PAYLOAD_BYTES;
use super::preset::{Preset, RoundStep};
use crate::content::{Content, Sizes};
use crate::engine_adapter::{Ack, EngineRequirements, JournalOptions, TopicStorageOptions};
use crate::raw_io::Shape;
use crate::results::{Pacing, Phase, PhaseMetric};
use crate::size;

const MANY_PRODUCERS_BASELINE: &str = "synced writes, one for all producers or one for each";

/// The largest size that the engine gives a journal by default.
const DEFAULT_JOURNAL_BYTES_MAX: usize = 256 << 20;

/// All settings of a run, after combining the preset with the user's flags.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) preset: Preset,
    pub(crate) runtime: Runtime,
    pub(crate) steps: Vec<RoundStep>,
    pub(crate) shards: u16,
    pub(crate) partitions: u32,
    pub(crate) producers: u16,
    /// The maximum number of outstanding appends per producer.
    pub(crate) in_flight_per_producer: u16,
    /// The number of consumers in the cold poll phase.
    pub(crate) poll_phase_consumers: u32,
    /// The number of consumers that follow the end of the log while producers append.
    pub(crate) tail_consumers: u32,
    /// The number of consumers that catch up from the disk while producers append.
    pub(crate) catch_up_consumers: u32,
    /// Whether every producer appends to every partition, in random order.
    pub(crate) shuffle_partitions: bool,
    pub(crate) batch_sizes: Sizes,
    pub(crate) ack: Ack,
    pub(crate) log: TopicStorageOptions,
    /// The journal's options; None if the journal is disabled.
    pub(crate) journal: Option<JournalOptions>,
    /// The target rate of an open loop. None for a closed loop, which runs as fast as possible.
    pub(crate) rate: Option<Rate>,
    /// The bytes to append over all rounds. Does not limit the run if `duration` is set.
    pub(crate) total_bytes: u64,
    /// How long each round appends.
    pub(crate) duration: Option<Duration>,
    pub(crate) rounds: u32,
    /// How many of the `rounds` only fill the time limit. The run is complete without them.
    pub(crate) optional_rounds: u32,
    /// The time limit of the run. A round is not started if it would probably exceed this limit.
    pub(crate) time_limit: Option<Duration>,
    pub(crate) poll_bytes_max: usize,
    /// The number of appends in the single-producer durable phase, and of synced writes in its
    /// baseline.
    pub(crate) durable_append_samples: u32,
    /// The number of producers in the `durable_shared` and `durable_spread` phases.
    pub(crate) durable_phase_producers: u16,
    /// The duration of the `durable_shared` and `durable_spread` phases; None for the default.
    pub(crate) durable_phase_time: Option<Duration>,
    pub(crate) baseline_shape: Shape,
    pub(crate) seed: u64,
}

/// The combined send rate of all producers, which does not depend on acknowledgements.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Rate {
    /// Bytes of batches per second.
    BytesPerSecond(u64),
    MessagesPerSecond(u64),
}

impl Rate {
    /// Converts the rate to batches per second, using the mean batch size of `content`.
    pub(crate) fn batches_per_s(self, content: &Content) -> f64 {
        match self {
            Rate::BytesPerSecond(bytes) => bytes as f64 / content.batch_len_mean() as f64,
            Rate::MessagesPerSecond(messages) => messages as f64 / content.messages_mean(),
        }
    }
}

impl Settings {
    /// Returns the settings of a preset on one shard, before any flag is applied.
    pub(crate) fn of_preset(preset: Preset) -> Settings {
        let workload = preset.workload();
        let payload = workload.message_bytes.start as usize..workload.message_bytes.end as usize;
        Settings {
            preset,
            runtime: Runtime::default(),
            steps: workload.steps.to_vec(),
            shards: 1,
            partitions: workload.partitions,
            producers: workload.producers,
            in_flight_per_producer: workload.in_flight_per_producer,
            poll_phase_consumers: workload.producers.into(),
            tail_consumers: workload.tail_consumers,
            catch_up_consumers: workload.catch_up_consumers,
            shuffle_partitions: workload.shuffle_partitions,
            batch_sizes: Sizes { messages: workload.batch_messages, payload },
            ack: Ack::Durable,
            log: TopicStorageOptions::default(),
            journal: None,
            rate: None,
            total_bytes: workload.total_bytes,
            duration: None,
            rounds: 3,
            optional_rounds: 0,
            time_limit: None,
            poll_bytes_max: 2 << 20,
            durable_append_samples: 300,
            durable_phase_producers: 64,
            durable_phase_time: None,
            baseline_shape: Shape { block: 1 << 20, depth: 4, rings: 1 },
            seed: 1,
        }
    }

    /// Whether a round has this step.
    pub(crate) fn has_step(&self, step: RoundStep) -> bool {
        self.steps.contains(&step)
    }

    /// Returns the bytes that a round appends, unless `duration` is set.
    pub(crate) fn round_bytes(&self) -> u64 {
        self.total_bytes.div_ceil(u64::from(self.rounds))
    }

    /// Returns the number of rounds that a complete run has at least.
    pub(super) fn required_rounds(&self) -> u32 {
        self.rounds - self.optional_rounds
    }

    /// Removes the optional rounds that a run omitted, so that the settings describe that run.
    pub(crate) fn remove_omitted_rounds(&mut self, completed_rounds: u32) {
        let rounds = completed_rounds.max(self.required_rounds());
        if rounds < self.rounds {
            self.total_bytes = self.round_bytes() * u64::from(rounds);
            (self.rounds, self.optional_rounds) = (rounds, rounds - self.required_rounds());
        }
    }

    /// Returns the first partition of the `durable_spread` phase. The lower-numbered partitions
    /// belong to the `durable` and `durable_shared` phases.
    pub(super) fn first_partition_of_durable_spread_phase(&self) -> u32 {
        1 + u32::from(self.has_step(RoundStep::DurableSharedPartition))
    }

    /// Returns the number of partitions in the topic for durable appends.
    fn durable_topic_partitions(&self) -> u32 {
        let spread = if self.has_step(RoundStep::DurableSeparatePartitions) {
            self.durable_phase_producers
        } else {
            0
        };
        self.first_partition_of_durable_spread_phase() + u32::from(spread)
    }

    /// Returns the total number of partitions in the main topic and the topic for durable appends.
    pub(crate) fn total_partitions(&self) -> u64 {
        u64::from(self.partitions) + u64::from(self.durable_topic_partitions())
    }

    /// Returns the maximum disk space that the journals of one engine use.
    pub(crate) fn journal_disk_bytes(&self) -> u64 {
        let each = self
            .journal
            .map_or(0, |journal| journal.capacity_bytes.unwrap_or(DEFAULT_JOURNAL_BYTES_MAX));
        each as u64 * u64::from(self.shards)
    }

    /// Describes the journal for a report heading. Returns an empty string if there is no journal.
    pub(crate) fn journal_heading_suffix(&self) -> String {
        match self.journal.map(|journal| journal.capacity_bytes) {
            None => String::new(),
            Some(None) => ", journal".to_owned(),
            Some(Some(bytes)) => format!(", journal of {}", size::format_block_size(bytes as u64)),
        }
    }

    /// Returns the engine configuration and capacity that the run needs, with `in_flight`
    /// outstanding appends per producer.
    pub(crate) fn engine_requirements(
        &self,
        content: &Content,
        in_flight: usize,
    ) -> EngineRequirements {
        let appends = usize::from(self.producers) * in_flight;
        let consumer_polls = if self.tail_consumers + self.catch_up_consumers > 0 {
            2 * self.partitions as usize
        } else {
            0
        };
        EngineRequirements {
            runtime: self.runtime,
            shards: self.shards,
            main_topic_partitions: self.partitions,
            durable_topic_partitions: self.durable_topic_partitions(),
            ack: self.ack,
            topic_storage: self.log.clone(),
            journal: self.journal,
            appends_in_flight_max: appends.max(usize::from(self.durable_phase_producers))
                + consumer_polls,
            bytes_in_flight_max: appends.saturating_mul(content.batch_len_max()),
            poll_bytes_max: self.poll_bytes_max,
            allows_crash_recovery: false,
        }
    }

    /// Returns the phases of a round, without any measurements. `batches_per_s` is the scheduled
    /// rate, or None in a closed loop.
    pub(crate) fn phases(&self, batches_per_s: Option<f64>) -> Vec<Phase> {
        self.steps.iter().flat_map(|step| self.phases_of_step(*step, batches_per_s)).collect()
    }

    fn phases_of_step(&self, step: RoundStep, batches_per_s: Option<f64>) -> Vec<Phase> {
        let consumers = self.poll_phase_consumers.min(self.partitions) as usize;
        let read = |name, operation| Phase {
            ack_level: "",
            pacing: Pacing::ClosedLoop { outstanding: consumers },
            ..empty_phase(name, operation, PhaseMetric::MbPerS, "sequential read")
        };
        let durable = |name, operation, metric, baseline_name, outstanding| Phase {
            ack_level: "durable",
            pacing: Pacing::ClosedLoop { outstanding },
            ..empty_phase(name, operation, metric, baseline_name)
        };
        let many = usize::from(self.durable_phase_producers);
        match step {
            RoundStep::Append => self.append_phases(batches_per_s),
            RoundStep::Poll => vec![read("poll", "cold poll, every byte checked")],
            RoundStep::Verify => vec![read(
                "verify",
                "direct file read, bypassing the engine and the page cache; every byte and \
                 checksum checked",
            )],
            RoundStep::DurableSingleProducer => vec![durable(
                "durable",
                "small append from a single producer, acknowledged when durable",
                PhaseMetric::MedianLatencyUs,
                "synced write, one at a time",
                1,
            )],
            RoundStep::DurableSharedPartition => vec![durable(
                "durable_shared",
                "small append to a shared partition, acknowledged when durable",
                PhaseMetric::OperationsPerS,
                MANY_PRODUCERS_BASELINE,
                many,
            )],
            RoundStep::DurableSeparatePartitions => vec![durable(
                "durable_spread",
                "small append to the producer's own partition, acknowledged when durable",
                PhaseMetric::OperationsPerS,
                MANY_PRODUCERS_BASELINE,
                many,
            )],
            RoundStep::Startup => ["open_clean", "open_killed"].map(startup_phase).into(),
        }
    }

    fn append_phases(&self, batches_per_s: Option<f64>) -> Vec<Phase> {
        let outstanding = usize::from(self.producers) * usize::from(self.in_flight_per_producer);
        let pacing = match batches_per_s {
            None => Pacing::ClosedLoop { outstanding },
            Some(operations_per_s) => Pacing::OpenLoop { operations_per_s },
        };
        let (write, read) = match self.catch_up_consumers {
            0 => ("sequential write", "sequential read"),
            _ => ("sequential write beside a read", "sequential read beside a write"),
        };
        let operation = match self.ack {
            Ack::Appended => "batch, acknowledged when appended",
            Ack::Written => "batch, acknowledged when written",
            Ack::Durable => "batch, acknowledged when durable",
        };
        let append = Phase {
            ack_level: self.ack.name(),
            pacing,
            ..empty_phase("append", operation, PhaseMetric::MbPerS, write)
        };
        let tail = Phase {
            pacing,
            ..empty_phase(
                "tail",
                "batch, from append to delivery to a consumer",
                PhaseMetric::MbPerS,
                write,
            )
        };
        let catch_up = Phase {
            pacing: Pacing::ClosedLoop { outstanding: self.partitions as usize },
            ..empty_phase("catch_up", "poll from disk during appends", PhaseMetric::MbPerS, read)
        };
        let consumers = [(tail, self.tail_consumers), (catch_up, self.catch_up_consumers)];
        let consumers = consumers.into_iter().filter(|(_, count)| *count > 0);
        std::iter::once(append).chain(consumers.map(|(phase, _)| phase)).collect()
    }

    /// Returns a one-line description of the settings for the text report.
    pub(crate) fn summary_line(&self, batch_bytes: u64) -> String {
        if !self.has_step(RoundStep::Append) {
            return format!(
                "{}: shards {}, producers 1 and {} (closed loop), batches of 1 x {} B",
                self.preset.name(),
                self.shards,
                self.durable_phase_producers,
                DURABLE_PHASE_PAYLOAD_BYTES,
            );
        }
        let Sizes { messages, payload } = &self.batch_sizes;
        let format_range = |start: u64, end: u64| match end - start {
            1 => start.to_string(),
            _ => format!("{start}..{end}"),
        };

        let pacing = match self.rate {
            None => {
                format!("with {} appends in flight each (closed loop)", self.in_flight_per_producer)
            }
            Some(Rate::BytesPerSecond(bytes)) => {
                format!("at {}/s (open loop)", HumanBytes(bytes))
            }
            Some(Rate::MessagesPerSecond(messages)) => {
                format!("at {messages} messages/s (open loop)")
            }
        };
        let preset = match self.preset {
            Preset::Standard => String::new(),
            preset => format!("{}: ", preset.name()),
        };
        format!(
            "{preset}shards {}, partitions {}, producers {} {pacing}, batches of {} x {} B ({})",
            self.shards,
            self.partitions,
            self.producers,
            format_range(messages.start.into(), messages.end.into()),
            format_range(payload.start as u64, payload.end as u64),
            HumanBytes(batch_bytes),
        )
    }

    #[cfg(test)]
    pub(crate) fn for_tests() -> Settings {
        Settings {
            ack: Ack::Written,
            total_bytes: 3_000_000_000,
            ..Settings::of_preset(Preset::Standard)
        }
    }
}

/// Returns a phase without measurements, in a closed loop with one outstanding operation.
fn empty_phase(
    name: &'static str,
    operation: &'static str,
    metric: PhaseMetric,
    baseline_name: &'static str,
) -> Phase {
    Phase {
        name,
        operation_description: operation,
        ack_level: "",
        pacing: Pacing::ClosedLoop { outstanding: 1 },
        metric,
        baseline_name,
        rounds: Vec::new(),
    }
}

fn startup_phase(name: &'static str) -> Phase {
    let operation = match name {
        "open_clean" => "startup after a clean close",
        _ => "startup after a kill; every acknowledged byte checked",
    };
    empty_phase(
        name,
        operation,
        PhaseMetric::ElapsedMs,
        "a sequential read of as many bytes as opening reads",
    )
}
