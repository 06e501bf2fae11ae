//! The steps of a replica's workload and the expected log after each, generated from the seed.

use corelog::internal::stamp;
use corelog::{Ack, BatchBuilder, Message, PartitionId};
use corelog_io::sim::Rng;

pub(super) const PARTITION: PartitionId = PartitionId::new(0, 0, 0);
pub(super) const SEGMENT_BYTES: u64 = 1 << 20;
/// Each batch has one message, and this many batches fill a segment.
const BATCHES_PER_SEGMENT: u64 = 4;
pub(super) const PAYLOAD_BYTES: usize = 270_000;
/// In an ordinary log, this many messages share those bytes.
pub(super) const ORDINARY_BATCH_MESSAGES: u64 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicaStep {
    /// Opens the engine and creates the topic.
    Create,
    Append(Ack),
    Truncate(u64),
    Reset(u64),
    /// Makes the messages below the offset visible and trims them.
    Trim(u64),
    Backup,
}

#[derive(Debug, Clone, Default)]
pub(super) struct LogState {
    pub(super) start: u64,
    /// The id of each message: the number of the step that appended it.
    pub(super) ids: Vec<u128>,
    /// The batches below this offset survive a power cut.
    pub(super) durable: u64,
}

impl LogState {
    pub(super) fn end_offset(&self) -> u64 {
        self.start + self.ids.len() as u64
    }
}

pub(super) struct Script {
    /// Every third seed has an ordinary log instead, which is truncated through its handle.
    pub(super) is_replica: bool,
    pub(super) enforce_fsync: bool,
    /// Each step, with the expected log after it.
    pub(super) steps: Vec<(ReplicaStep, LogState)>,
    expected_log: LogState,
}

impl Script {
    pub(super) fn generate(seed: u64) -> Script {
        let random = &mut Rng::from_words(&[seed, 4]);
        let enforce_fsync = random.once_in(3);
        let mut script = Script {
            is_replica: seed % 3 != 2,
            enforce_fsync,
            steps: Vec::new(),
            expected_log: LogState::default(),
        };
        script.push(ReplicaStep::Create);
        if !script.is_replica {
            script.push_steps_of_ordinary_log(random);
            return script;
        }
        script.append_until_batch_count(2 * BATCHES_PER_SEGMENT + 1, random);
        script.push(ReplicaStep::Backup);
        // Truncate within a segment that the backup has hard-linked.
        script.push(ReplicaStep::Truncate(
            BATCHES_PER_SEGMENT + random.between(1, BATCHES_PER_SEGMENT - 1),
        ));
        let mut kinds: Vec<u8> = (0..5).collect();
        while !kinds.is_empty() {
            script.append_until_batch_count(BATCHES_PER_SEGMENT + 1, random);
            let start = script.expected_log.start;
            let end = script.expected_log.end_offset();
            script.push(match kinds.swap_remove(random.below(kinds.len() as u64) as usize) {
                0 => ReplicaStep::Truncate(start + random.below(2) * BATCHES_PER_SEGMENT),
                1 => ReplicaStep::Truncate(random.between(start + 1, end - 1)),
                2 => ReplicaStep::Trim(start + BATCHES_PER_SEGMENT),
                3 => ReplicaStep::Reset(start + random.between(0, BATCHES_PER_SEGMENT)),
                _ => ReplicaStep::Reset(end + random.below(100)),
            });
        }
        script.append_until_batch_count(0, random);
        script
    }

    /// Its `Written` batches are large and its `Durable` ones small, so that those are journaled.
    fn push_steps_of_ordinary_log(&mut self, random: &mut Rng) {
        let segment = BATCHES_PER_SEGMENT * ORDINARY_BATCH_MESSAGES;
        (0..=2 * BATCHES_PER_SEGMENT).for_each(|_| self.push(ReplicaStep::Append(Ack::Written)));
        self.push(ReplicaStep::Backup);
        // Truncate within a segment that the backup has hard-linked.
        self.push(ReplicaStep::Truncate(segment + random.between(1, segment - 1)));
        for kind in 0..5 {
            (0..3).for_each(|_| self.push(ReplicaStep::Append(Ack::Durable)));
            let LogState { start, .. } = self.expected_log;
            let end = self.expected_log.end_offset();
            self.push(match kind {
                0 => ReplicaStep::Truncate(end - ORDINARY_BATCH_MESSAGES),
                1 => ReplicaStep::Truncate(end - ORDINARY_BATCH_MESSAGES - 1),
                2 => ReplicaStep::Trim(random.between(start + 1, end - 1)),
                3 => ReplicaStep::Truncate(random.between(start, end - 1)),
                _ => ReplicaStep::Reset(end + random.below(100)),
            });
        }
        self.push(ReplicaStep::Append(Ack::Durable));
    }

    /// Appends at least one batch, until the log has `len` batches or slightly more.
    fn append_until_batch_count(&mut self, len: u64, random: &mut Rng) {
        let missing = len.saturating_sub(self.expected_log.ids.len() as u64).max(1);
        for _ in 0..missing + random.below(2) {
            self.push(ReplicaStep::Append(random.pick(&[Ack::Written, Ack::Durable])));
        }
    }

    fn push(&mut self, step: ReplicaStep) {
        let log = &mut self.expected_log;
        match step {
            ReplicaStep::Create | ReplicaStep::Backup => {}
            ReplicaStep::Append(_) => {
                let count = if self.is_replica { 1 } else { ORDINARY_BATCH_MESSAGES };
                log.ids.extend((0..count).map(|_| self.steps.len() as u128));
            }
            ReplicaStep::Truncate(end) => log.ids.truncate((end - log.start) as usize),
            ReplicaStep::Reset(start) => *log = LogState { start, ..LogState::default() },
            ReplicaStep::Trim(start) => {
                log.ids.drain(..(start - log.start) as usize);
                log.start = start;
            }
        }
        log.durable = match step {
            ReplicaStep::Append(Ack::Written) | ReplicaStep::Trim(_) if !self.enforce_fsync => {
                log.durable
            }
            _ => log.end_offset(),
        };
        self.steps.push((step, log.clone()));
    }
}

/// Returns the stamped batch with message `id` at `offset`. All batches have the same length, so a
/// new batch exactly overwrites a truncated one. If the truncation was not durable, the next old
/// batch then looks like a valid continuation of the log, which exposes the bug.
pub(super) fn batch(id: u128, offset: u64) -> Vec<u8> {
    let payload = vec![id as u8; PAYLOAD_BYTES];
    let message = Message::new(&payload).id(id).origin_timestamp(1);
    let mut bytes = BatchBuilder::build([message]).expect("far below the limits of a batch");
    stamp(&mut bytes, PARTITION, offset, offset + 1).expect("a valid batch");
    bytes
}
