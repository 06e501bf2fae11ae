//! Named workloads, which supply the defaults for flags that the user omits.

use std::ops::Range;

/// A workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub(crate) enum Preset {
    /// Large appends, cold polls, then small durable appends
    #[default]
    Standard,
    /// Small durable appends: one producer, 64 on one partition, and 64 on a partition each
    Fsync,
    /// Appends while some consumers follow the end of the log and others catch up from disk
    Mixed,
    /// 1000 partitions
    ManyPartitions,
    /// Batches of 1 to 9 messages of 16 to 255 bytes
    SmallBatches,
    /// Startup time after a clean close and after a kill
    Recovery,
    /// Every producer appends to every partition, in random order
    Shuffle,
    /// Like standard, then verify every byte in the files without the engine
    Verify,
    /// One short run per batch size and number of readers and partitions; --html draws the chart
    Sweep,
    /// One run each with 1, 2, 4 ... shards, up to the CPU count or --shards; --html draws the chart
    Scale,
}

/// One step of a round. A workload lists its steps in execution order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RoundStep {
    /// Appends, with any tailing and catch-up consumers running concurrently.
    Append,
    /// Polls after a restart of the engine, so that all data comes from the disk.
    Poll,
    /// Durable appends from a single producer.
    DurableSingleProducer,
    /// Durable appends from many producers to one partition.
    DurableSharedPartition,
    /// Durable appends from many producers, each to its own partition.
    DurableSeparatePartitions,
    /// Engine startup after a clean close and after a kill.
    Startup,
    /// Verification of the segment files without the engine.
    Verify,
}

impl RoundStep {
    /// Returns the name that the progress display shows.
    pub(crate) fn name(self) -> &'static str {
        match self {
            RoundStep::Append => "append",
            RoundStep::Poll => "poll",
            RoundStep::DurableSingleProducer => "durable",
            RoundStep::DurableSharedPartition => "durable_shared",
            RoundStep::DurableSeparatePartitions => "durable_spread",
            RoundStep::Startup => "opening",
            RoundStep::Verify => "verify",
        }
    }
}

/// The default parameters of a preset, which the user's flags override.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Workload {
    pub(crate) steps: &'static [RoundStep],
    pub(crate) partitions: u32,
    pub(crate) producers: u16,
    /// The bytes of all rounds together, in a series and if the user sets only `--rounds`.
    pub(crate) total_bytes: u64,
    /// The bytes of one round of a single run whose length the user leaves open. A slow or small
    /// disk gets less.
    pub(crate) round_bytes: u64,
    pub(crate) batch_messages: Range<u32>,
    pub(crate) message_bytes: Range<u64>,
    pub(crate) in_flight_per_producer: u16,
    pub(crate) tail_consumers: u32,
    pub(crate) catch_up_consumers: u32,
    pub(crate) shuffle_partitions: bool,
}

impl Preset {
    /// Returns the preset's name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Preset::Standard => "standard",
            Preset::Fsync => "fsync",
            Preset::Mixed => "mixed",
            Preset::ManyPartitions => "many-partitions",
            Preset::SmallBatches => "small-batches",
            Preset::Recovery => "recovery",
            Preset::Shuffle => "shuffle",
            Preset::Verify => "verify",
            Preset::Sweep => "sweep",
            Preset::Scale => "scale",
        }
    }

    pub(crate) fn has_multiple_runs(self) -> bool {
        matches!(self, Preset::Sweep | Preset::Scale)
    }

    /// Returns the preset's steps and default parameters.
    pub(crate) fn workload(self) -> Workload {
        use RoundStep::{
            Append, DurableSeparatePartitions, DurableSharedPartition, DurableSingleProducer, Poll,
            Startup, Verify,
        };
        let standard = Workload {
            steps: &[Append, Poll, DurableSingleProducer],
            partitions: 4,
            producers: 4,
            total_bytes: 4_500_000_000,
            round_bytes: 2_000_000_000,
            batch_messages: 1000..1001,
            message_bytes: 1000..1001,
            in_flight_per_producer: 4,
            tail_consumers: 0,
            catch_up_consumers: 0,
            shuffle_partitions: false,
        };
        match self {
            Preset::Standard => standard,
            Preset::Sweep => {
                Workload { steps: &[Append, Poll], total_bytes: 1_000_000_000, ..standard }
            }
            Preset::Scale => {
                Workload { steps: &[Append, Poll], total_bytes: 1_500_000_000, ..standard }
            }
            Preset::Fsync => Workload {
                steps: &[DurableSingleProducer, DurableSharedPartition, DurableSeparatePartitions],
                ..standard
            },
            Preset::Mixed => Workload {
                steps: &[Append, Poll],
                producers: 2,
                tail_consumers: 2,
                catch_up_consumers: 2,
                batch_messages: 100..101,
                ..standard
            },
            Preset::ManyPartitions => Workload {
                steps: &[Append, Poll],
                partitions: 1000,
                total_bytes: 2_000_000_000,
                round_bytes: 500_000_000,
                batch_messages: 10..11,
                in_flight_per_producer: 64,
                ..standard
            },
            Preset::SmallBatches => Workload {
                steps: &[Append, Poll],
                total_bytes: 500_000_000,
                round_bytes: 100_000_000,
                batch_messages: 1..10,
                message_bytes: 16..256,
                in_flight_per_producer: 64,
                ..standard
            },
            Preset::Recovery => Workload { steps: &[Append, Startup], ..standard },
            Preset::Shuffle => Workload {
                steps: &[Append, Poll],
                partitions: 64,
                batch_messages: 100..101,
                in_flight_per_producer: 16,
                shuffle_partitions: true,
                ..standard
            },
            Preset::Verify => Workload { steps: &[Append, Poll, Verify], ..standard },
        }
    }
}
