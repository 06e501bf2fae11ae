//! The engine configuration and workload of a round. They are generated from the seed, so the
//! writer and the checker processes get the same plan.

use std::time::Duration;

use corelog::internal::SyncMethod;
use corelog::{Ack, PartitionId, TopicConfig};
use corelog_io::sim::Rng;

use crate::batch_generator::BatchGenerator;
use crate::setup::{Setup, batch_generator_for_journal_runs};

/// The engine and its load in one round.
#[derive(Debug, Clone)]
pub struct WorkloadPlan {
    /// The batch generator.
    pub generator: BatchGenerator,
    /// The number of shards in the engine.
    pub shards: usize,
    /// The topics of stream 0, indexed by id.
    pub topics: Vec<TopicConfig>,
    /// The number of producer threads per partition.
    pub producers: u32,
    /// The maximum number of appends in flight per producer.
    pub max_in_flight: usize,
    /// The duration of each run. All runs but the last end with a clean shutdown.
    pub run_durations: Vec<Duration>,
    /// Whether the last run ends with a clean shutdown too. Otherwise it is killed.
    pub ends_cleanly: bool,
    /// The percentage of appends that request `Ack::Written`.
    pub written_ack_percent: u64,
    /// The percentage of appends that request `Ack::Durable`.
    pub durable_ack_percent: u64,
    /// Whether an operator also changes topics in a separate stream.
    pub makes_admin_changes: bool,
    /// Whether journals are used, with a random [`Setup`] for each start instead of `shards`.
    pub uses_journal: bool,
}

impl WorkloadPlan {
    /// Generates the plan for `seed`.
    pub fn generate(seed: u64, journal: bool) -> WorkloadPlan {
        let mut random = Rng::from_words(&[seed, 1]);
        let generator = BatchGenerator::new(seed).with_max_batch_bytes(random.pick(&[
            4 << 10,
            30 << 10,
            300 << 10,
        ]));
        let generator = if journal { batch_generator_for_journal_runs(seed) } else { generator };
        // A device flush makes all completed writes durable, whichever partition caused it. A
        // missing sync is therefore easiest to detect when no other partition syncs.
        let topics: &[bool] = random.pick(&[&[false], &[false], &[true], &[false, true]]);
        let partitions = random.pick(if journal { &[1, 2, 4] } else { &[1, 1, 2] });
        let run_count = random.pick(&[1, 1, 2, 3]);
        WorkloadPlan {
            generator,
            shards: random.pick(&[1, 2]),
            topics: topics
                .iter()
                .map(|sync| random_topic_config(&mut random, partitions, *sync))
                .collect(),
            producers: random.pick(&[1, 1, 3]),
            max_in_flight: random.pick(&[1, 4, 16]),
            run_durations: (0..run_count)
                .map(|_| Duration::from_millis(random.between(100, 500)))
                .collect(),
            ends_cleanly: random.once_in(3),
            written_ack_percent: random.pick(&[0, 30, 60]),
            durable_ack_percent: random.pick(&[2, 10, 30, 90]),
            // Only in some rounds, because the operator's syncs can hide missing syncs elsewhere.
            makes_admin_changes: random.once_in(3),
            uses_journal: journal,
        }
    }

    /// Returns how the writer opens the engine in the given run. In a plan with journals, the last
    /// run always has them.
    pub fn setup(&self, run_number: usize) -> Setup {
        if !self.uses_journal {
            return Setup::without_journal(self.shards);
        }
        let mut random = Rng::from_words(&[self.generator.seed(), 4, run_number as u64]);
        loop {
            let setup = Setup::random(&mut random);
            if setup.journal_bytes.is_some() || run_number + 1 < self.run_durations.len() {
                return setup;
            }
        }
    }

    /// Returns the writer's sync method for the given run. It cycles through all methods and
    /// `None`, which lets the engine choose.
    pub fn sync_method(&self, run_number: usize) -> Option<SyncMethod> {
        let turn = (self.generator.seed() as usize).wrapping_add(run_number);
        SyncMethod::ALL.get(turn % (SyncMethod::ALL.len() + 1)).copied()
    }

    /// Returns the setups for the checker's first and second startup on a disk image. `image_seed`
    /// makes them differ between images.
    pub fn checker_setups(&self, image_seed: u64) -> [Setup; 2] {
        let mut random = Rng::from_words(&[self.generator.seed(), 5, image_seed]);
        match self.uses_journal {
            true => [Setup::random(&mut random), Setup::random(&mut random)],
            false => [Setup::without_journal(self.shards), Setup::without_journal(self.shards + 1)],
        }
    }

    /// Returns a producer's pause after each append. Without it, bursts would bypass the journal.
    pub fn pause_between_appends(&self) -> Duration {
        Duration::from_micros(if self.uses_journal { 700 } else { 0 }) * self.producers
    }

    /// Returns all partitions, each with its topic's `enforce_fsync` option.
    pub fn partitions_with_fsync_flag(&self) -> impl Iterator<Item = (PartitionId, bool)> + '_ {
        self.topics.iter().zip(0..).flat_map(|(config, topic)| {
            let of = move |partition| PartitionId::new(0, topic, partition);
            (0..config.partitions).map(move |partition| (of(partition), config.enforce_fsync))
        })
    }

    /// Picks the acknowledgement level for an append.
    pub fn random_level(&self, random: &mut Rng) -> Ack {
        match random.below(100) {
            one if one < self.durable_ack_percent => Ack::Durable,
            one if one < self.durable_ack_percent + self.written_ack_percent => Ack::Written,
            _ => Ack::Appended,
        }
    }
}

/// Picks topic options that make segment rolls, index entries and file growth frequent, because
/// these involve syncs.
fn random_topic_config(random: &mut Rng, partitions: u32, enforce_fsync: bool) -> TopicConfig {
    TopicConfig {
        partitions,
        segment_bytes: 1 << 20,
        enforce_fsync,
        messages_required_to_save: random.pick(&[8, 1_024]),
        size_of_messages_required_to_save: random.pick(&[16 << 10, 1 << 20]),
        preallocate_segments: random.once_in(3),
        flush_after: Duration::from_millis(random.pick(&[1, 5, 50])),
        index_step: random.pick(&[4 << 10, 64 << 10]),
        ..TopicConfig::default()
    }
}
