//! The plan of which producer appends how many batches to which partition. All data is determined
//! before the run starts.

use corelog_io::sim::Rng;
use serde::{Deserialize, Serialize};

use crate::content::{BatchId, Content, random_in_range};

/// The batches that one producer appends to one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerAssignment {
    pub(crate) producer: u16,
    pub(crate) partition: u32,
    /// The number of batches. The first is an untimed warm-up that opens files and fills caches.
    pub(crate) batches: u32,
}

/// The order in which a producer sends to its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendOrder {
    /// Round-robin, so that all of a producer's partitions grow evenly.
    RoundRobin,
    /// A random order from this seed, weighted by each partition's remaining batches. Consecutive
    /// batches may or may not go to the same shard.
    Shuffled(u64),
}

/// The assignment of batches to producers and partitions for one phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AppendPlan {
    pub(crate) producers: u16,
    pub(crate) partitions: u32,
    order: SendOrder,
    assignments: Vec<ProducerAssignment>,
}

impl AppendPlan {
    /// Divides `batches` among producer-partition pairs, at least one each, and adds one warm-up
    /// batch per pair.
    ///
    /// With more partitions than producers each producer has several partitions; with fewer,
    /// several producers share one.
    pub(crate) fn new(producers: u16, partitions: u32, batches: u64) -> AppendPlan {
        let count = partitions.max(u32::from(producers));
        let pairs = (0..count)
            .map(|assignment| ((assignment % u32::from(producers)) as u16, assignment % partitions))
            .collect();
        AppendPlan::of_pairs(producers, partitions, SendOrder::RoundRobin, pairs, batches)
    }

    /// Like `new`, but every producer appends to every partition, in a random order derived from
    /// `seed`.
    pub(crate) fn shuffled(producers: u16, partitions: u32, batches: u64, seed: u64) -> AppendPlan {
        let all = (0..producers).flat_map(|producer| (0..partitions).map(move |to| (producer, to)));
        AppendPlan::of_pairs(
            producers,
            partitions,
            SendOrder::Shuffled(seed),
            all.collect(),
            batches,
        )
    }

    fn of_pairs(
        producers: u16,
        partitions: u32,
        order: SendOrder,
        pairs: Vec<(u16, u32)>,
        batches: u64,
    ) -> AppendPlan {
        let count = pairs.len() as f64;
        let mut assigned = 0;
        let assignment = |((producer, partition), number): ((u16, u32), u32)| {
            // Round the cumulative total, so that the shares add up to `batches` despite rounding.
            let until = (batches as f64 * (f64::from(number) / count)).round() as u64;
            let timed = (until - assigned).clamp(1, u64::from(u32::MAX - 1));
            assigned = until;
            ProducerAssignment { producer, partition, batches: timed as u32 + 1 }
        };
        let assignments = pairs.into_iter().zip(1..).map(assignment).collect();
        AppendPlan { producers, partitions, order, assignments }
    }

    /// Removes the limit on the number of batches, for phases that stop after a given time.
    pub(crate) fn without_batch_limit(mut self) -> AppendPlan {
        self.assignments.iter_mut().for_each(|assignment| assignment.batches = u32::MAX);
        self
    }

    /// Returns a cursor over a producer's batches, as pairs of partition and sequence number.
    /// Sequence numbers continue after the batches in `sent`.
    pub(crate) fn cursor_for_producer(&self, producer: u16, sent: &SentBatchCounts) -> PlanCursor {
        let assignments =
            self.assignments.iter().filter(|assignment| assignment.producer == producer);
        let assignment = |assignment: &ProducerAssignment| {
            let first = sent.counts_by_producer(assignment.partition)[usize::from(producer)];
            BatchSequenceRange {
                partition: assignment.partition,
                next_sequence: first,
                end_sequence: first.saturating_add(assignment.batches),
            }
        };
        let rng = match self.order {
            SendOrder::RoundRobin => None,
            SendOrder::Shuffled(seed) => Some(Rng::new(seed ^ u64::from(producer) << 32)),
        };
        PlanCursor {
            assignments: assignments.map(assignment).collect(),
            next_assignment_index: 0,
            rng,
        }
    }

    /// Returns the total number of batches, including the warm-up.
    pub(crate) fn total_batches(&self) -> u64 {
        self.assignments.iter().map(|assignment| u64::from(assignment.batches)).sum()
    }

    /// Returns the number of batches, excluding the warm-up.
    pub(crate) fn batches_after_warm_up(&self) -> u64 {
        self.total_batches() - self.assignments.len() as u64
    }

    /// Returns the number of producer-partition pairs, which is also the number of warm-up batches.
    pub(crate) fn producer_partition_pair_count(&self) -> u64 {
        self.assignments.len() as u64
    }
}

/// A producer's progress through its part of the plan.
#[derive(Debug)]
pub(crate) struct PlanCursor {
    assignments: Vec<BatchSequenceRange>,
    next_assignment_index: usize,
    /// Picks the next partition at random. If `None`, the order is round-robin.
    rng: Option<Rng>,
}

#[derive(Debug)]
struct BatchSequenceRange {
    partition: u32,
    next_sequence: u32,
    end_sequence: u32,
}

impl PlanCursor {
    /// Takes one batch for each partition, as the warm-up. Returns the partition and sequence
    /// number of each batch.
    pub(crate) fn take_warm_up_partitions_and_sequences(&mut self) -> Vec<(u32, u32)> {
        self.assignments
            .iter_mut()
            .filter_map(BatchSequenceRange::next_partition_and_sequence)
            .collect()
    }

    /// Returns the next batch's partition and sequence number, or `None` if no batch remains.
    pub(crate) fn next_partition_and_sequence(&mut self) -> Option<(u32, u32)> {
        while !self.assignments.is_empty() {
            self.next_assignment_index = match &mut self.rng {
                Some(rng) => pick_weighted_by_remaining_batches(&self.assignments, rng),
                None => self.next_assignment_index % self.assignments.len(),
            };
            if let Some(batch) =
                self.assignments[self.next_assignment_index].next_partition_and_sequence()
            {
                self.next_assignment_index += 1;
                return Some(batch);
            }
            // `remove` preserves the round-robin order of the remaining partitions.
            self.assignments.remove(self.next_assignment_index);
        }
        None
    }
}

/// Picks a random index, weighted by the number of remaining batches. Returns 0 if no batches
/// remain.
fn pick_weighted_by_remaining_batches(assignments: &[BatchSequenceRange], rng: &mut Rng) -> usize {
    let left = |assignment: &BatchSequenceRange| {
        u64::from(assignment.end_sequence - assignment.next_sequence)
    };
    let all: u64 = assignments.iter().map(left).sum();
    if all == 0 {
        return 0;
    }
    let mut number = random_in_range(rng, 0, all);
    let holds = |assignment: &BatchSequenceRange| match number.checked_sub(left(assignment)) {
        Some(less) => {
            number = less;
            false
        }
        None => true,
    };
    assignments.iter().position(holds).expect("the number is below the total weight")
}

impl BatchSequenceRange {
    fn next_partition_and_sequence(&mut self) -> Option<(u32, u32)> {
        let sequence = self.next_sequence;
        (sequence < self.end_sequence).then(|| {
            self.next_sequence += 1;
            (self.partition, sequence)
        })
    }
}

/// How many batches each producer has sent to each partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SentBatchCounts {
    by_partition_and_producer: Vec<Vec<u32>>,
}

impl SentBatchCounts {
    /// Creates counts that are all zero.
    pub(crate) fn empty(producers: u16, partitions: u32) -> SentBatchCounts {
        SentBatchCounts {
            by_partition_and_producer: vec![vec![0; usize::from(producers)]; partitions as usize],
        }
    }

    /// Whether counts that were read from a file have equally long rows, with 1 to `u16::MAX` columns.
    pub(crate) fn is_valid(&self) -> bool {
        let producers = usize::from(self.producer_count());
        producers > 0 && self.by_partition_and_producer.iter().all(|row| row.len() == producers)
    }

    pub(crate) fn partition_count(&self) -> u32 {
        self.by_partition_and_producer.len() as u32
    }

    pub(crate) fn producer_count(&self) -> u16 {
        self.by_partition_and_producer.first().map_or(0, |row| row.len() as u16)
    }

    /// Returns the batch counts of `partition`, indexed by producer.
    pub(crate) fn counts_by_producer(&self, partition: u32) -> &[u32] {
        &self.by_partition_and_producer[partition as usize]
    }

    /// Counts a batch that was sent.
    pub(crate) fn increment(&mut self, producer: u16, partition: u32) {
        self.by_partition_and_producer[partition as usize][usize::from(producer)] += 1;
    }

    /// Raises the count of a producer and partition to at least `batches`.
    pub(crate) fn raise_count_to(&mut self, producer: u16, partition: u32, batches: u32) {
        let mine = &mut self.by_partition_and_producer[partition as usize][usize::from(producer)];
        *mine = batches.max(*mine);
    }

    /// Returns the total number of batches over all producers and partitions.
    pub(crate) fn total(&self) -> u64 {
        self.by_partition_and_producer.iter().flatten().map(|batches| u64::from(*batches)).sum()
    }

    /// Adds the batches that `other` has counted since it was copied from `base`.
    pub(crate) fn add_batches_sent_since_base(
        &mut self,
        base: &SentBatchCounts,
        other: &SentBatchCounts,
    ) {
        let rows = self
            .by_partition_and_producer
            .iter_mut()
            .zip(&base.by_partition_and_producer)
            .zip(&other.by_partition_and_producer);
        for ((mine, base), other) in rows {
            for ((mine, base), other) in mine.iter_mut().zip(base).zip(other) {
                *mine += other - base;
            }
        }
    }

    /// Returns the offset after the last message sent to `partition`.
    pub(crate) fn end_offset(&self, partition: u32, content: &Content, round: u32) -> u64 {
        let messages = |(producer, batches): (u16, &u32)| {
            content.messages_of(BatchId { round, producer, partition, sequence: 0 }, *batches)
        };
        (0..).zip(self.counts_by_producer(partition)).map(messages).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Takes all batches of a plan. Returns them and the resulting counts.
    fn simulate_sending_all_batches(
        plan: &AppendPlan,
        before: &SentBatchCounts,
    ) -> (HashSet<(u16, u32, u32)>, SentBatchCounts) {
        let mut seen = HashSet::new();
        let mut sent = before.clone();
        for producer in 0..plan.producers {
            let mut cursor = plan.cursor_for_producer(producer, before);
            let mut batches = cursor.take_warm_up_partitions_and_sequences();
            batches.extend(std::iter::from_fn(|| cursor.next_partition_and_sequence()));
            for (partition, sequence) in batches {
                // Batches come in sequence order, which is also their order in the log.
                assert_eq!(sequence, sent.counts_by_producer(partition)[usize::from(producer)]);
                sent.increment(producer, partition);
                assert!(seen.insert((producer, partition, sequence)));
            }
        }
        (seen, sent)
    }

    #[test]
    fn a_plan_uses_every_producer_and_every_partition() {
        for producers in 1..6 {
            for partitions in 1..9 {
                for plan in [
                    AppendPlan::new(producers, partitions, 100),
                    AppendPlan::shuffled(producers, partitions, 100, 7),
                ] {
                    assert_eq!(plan.batches_after_warm_up(), 100);
                    let (seen, sent) = simulate_sending_all_batches(
                        &plan,
                        &SentBatchCounts::empty(producers, partitions),
                    );
                    assert_eq!(seen.len() as u64, plan.total_batches());
                    assert!((0..producers).all(|one| seen.iter().any(|batch| batch.0 == one)));
                    let is_written =
                        |one| sent.counts_by_producer(one).iter().any(|batches| *batches > 0);
                    assert!((0..partitions).all(is_written));
                }
            }
        }
    }

    #[test]
    fn every_producer_partition_pair_gets_at_least_one_batch_after_its_warm_up() {
        let plan = AppendPlan::new(3, 5, 1);
        assert_eq!((plan.batches_after_warm_up(), plan.producer_partition_pair_count()), (5, 5));
    }

    #[test]
    fn a_second_append_phase_continues_the_batch_sequence_numbers_of_the_first() {
        let plan = AppendPlan::new(2, 3, 12);
        let (_, before) = simulate_sending_all_batches(&plan, &SentBatchCounts::empty(2, 3));
        let (_, after) = simulate_sending_all_batches(&plan, &before);
        assert_eq!(after.counts_by_producer(1), [0, 2 * before.counts_by_producer(1)[1]]);
        let mut joined = before.clone();
        joined.add_batches_sent_since_base(&before, &after);
        assert_eq!(joined, after);
    }

    #[test]
    fn round_robin_order_is_cyclic_and_shuffled_order_is_reproducible() {
        let order = |plan: &AppendPlan| {
            let mut cursor = plan.cursor_for_producer(0, &SentBatchCounts::empty(1, 4));
            std::iter::from_fn(|| cursor.next_partition_and_sequence())
                .map(|batch| batch.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(order(&AppendPlan::new(1, 4, 4)), [0, 1, 2, 3, 0, 1, 2, 3]);
        let shuffled = AppendPlan::shuffled(1, 4, 400, 3);
        assert_eq!(order(&shuffled), order(&shuffled));
        let first = &order(&shuffled)[..40];
        assert!(first.iter().zip(&first[4..]).any(|(one, next)| one != next), "{first:?}");
    }

    #[test]
    fn the_end_offset_is_the_message_count_of_all_sent_batches() {
        let content = Content::new(1, 3, 10).unwrap();
        let mut sent = SentBatchCounts::empty(2, 2);
        (0..5).for_each(|_| sent.increment(0, 1));
        (0..2).for_each(|_| sent.increment(1, 1));
        assert_eq!((sent.end_offset(0, &content, 0), sent.end_offset(1, &content, 0)), (0, 21));
    }
}
