//! What a round does to the engine, drawn from its seed: the recorded process and those that judge
//! it draw the same.

use std::time::Duration;

use corelog::machine::SyncMethod;
use corelog::{Ack, PartitionId, TopicConfig};
use corelog_io::sim::Rng;

use crate::content::Content;
use crate::setup::{Setup, journal_content};

/// The engine and its load in one round.
#[derive(Debug, Clone)]
pub struct Plan {
    /// What is appended.
    pub content: Content,
    /// Shards of the engine.
    pub shards: usize,
    /// The topics of stream 0, by number.
    pub topics: Vec<TopicConfig>,
    /// Threads that append to each partition.
    pub producers: u32,
    /// Appends that each has in flight.
    pub max_in_flight: usize,
    /// How long each life lasts. All but the last end with a close in order, and so does the last
    /// if `closes`; else it is killed.
    pub run_durations: Vec<Duration>,
    /// The last life ends in order.
    pub ends_cleanly: bool,
    /// Of how many appends each asks for a level above `appended`, and for `durable`, of a hundred.
    pub written_percent: u64,
    /// See `written_percent`.
    pub durable_percent: u64,
    /// Beside all that, topics of a stream of their own are changed.
    pub has_operator: bool,
    /// Journals are used, and each start draws its [`Setup`] instead of using `shards`.
    pub journal: bool,
}

impl Plan {
    /// The plan of `seed`.
    pub fn generate(seed: u64, journal: bool) -> Plan {
        let mut random = Rng::from_words(&[seed, 1]);
        let content = Content::new(seed).bytes_max(random.pick(&[4 << 10, 30 << 10, 300 << 10]));
        let content = if journal { journal_content(seed) } else { content };
        // A flush makes everything durable that was answered before it, whoever asked for it. So a
        // sync that is missing in one partition shows best where no other syncs.
        let topics: &[bool] = random.pick(&[&[false], &[false], &[true], &[false, true]]);
        let partitions = random.pick(if journal { &[1, 2, 4] } else { &[1, 1, 2] });
        let run_count = random.pick(&[1, 1, 2, 3]);
        Plan {
            content,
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
            written_percent: random.pick(&[0, 30, 60]),
            durable_percent: random.pick(&[2, 10, 30, 90]),
            // What they sync hides what others do not.
            has_operator: random.once_in(3),
            journal,
        }
    }

    /// How the writer opens the engine in life number `life`. The last life always has journals.
    pub fn setup(&self, run_number: usize) -> Setup {
        if !self.journal {
            return Setup::plain(self.shards);
        }
        let mut random = Rng::from_words(&[self.content.seed(), 4, run_number as u64]);
        loop {
            let setup = Setup::random(&mut random);
            if setup.journal_bytes.is_some() || run_number + 1 < self.run_durations.len() {
                return setup;
            }
        }
    }

    /// The writer's sync method in run number `life`: each in turn, and `None` for the engine's own choice.
    pub fn sync_method(&self, run_number: usize) -> Option<SyncMethod> {
        let turn = (self.content.seed() as usize).wrapping_add(run_number);
        SyncMethod::ALL.get(turn % (SyncMethod::ALL.len() + 1)).copied()
    }

    /// How the checker opens an image, and then opens it again. `image` tells images apart.
    pub fn checker_setups(&self, image: u64) -> [Setup; 2] {
        let mut random = Rng::from_words(&[self.content.seed(), 5, image]);
        match self.journal {
            true => [Setup::random(&mut random), Setup::random(&mut random)],
            false => [Setup::plain(self.shards), Setup::plain(self.shards + 1)],
        }
    }

    /// A producer's pause after each append. Bursts would bypass the journal.
    pub fn pause(&self) -> Duration {
        Duration::from_micros(if self.journal { 700 } else { 0 }) * self.producers
    }

    /// All partitions, and whether their topic enforces syncs.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, bool)> + '_ {
        self.topics.iter().zip(0..).flat_map(|(config, topic)| {
            let of = move |partition| PartitionId::new(0, topic, partition);
            (0..config.partitions).map(move |partition| (of(partition), config.enforce_fsync))
        })
    }

    /// The level that an append asks for.
    pub fn random_level(&self, random: &mut Rng) -> Ack {
        match random.below(100) {
            one if one < self.durable_percent => Ack::Durable,
            one if one < self.durable_percent + self.written_percent => Ack::Written,
            _ => Ack::Appended,
        }
    }
}

/// Options with which everything that syncs happens soon: rolls, index entries, growing files.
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
