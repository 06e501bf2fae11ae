//! The plan of which producer appends how many batches to which partition. All data is determined
//! before the run starts.

use corelog_io::sim::Rng;

use crate::content::{BatchId, Content, random_in_range};

/// The batches that one producer appends to one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Assignment {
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
pub(crate) struct Plan {
    pub(crate) producers: u16,
    pub(crate) partitions: u32,
    order: SendOrder,
    assignments: Vec<Assignment>,
}

impl Plan {
    /// Divides `batches` among producer-partition pairs, at least one each, and adds one warm-up
    /// batch per pair.
    ///
    /// With more partitions than producers each producer has several partitions; with fewer,
    /// several producers share one.
    pub(crate) fn new(producers: u16, partitions: u32, batches: u64) -> Plan {
        let count = partitions.max(u32::from(producers));
        let pairs = (0..count)
            .map(|assignment| ((assignment % u32::from(producers)) as u16, assignment % partitions))
            .collect();
        Plan::from_pairs(producers, partitions, SendOrder::RoundRobin, pairs, batches, |_| 1.0)
    }

    /// Like `new`, but every producer appends to every partition, in a random order derived from
    /// `seed`.
    pub(crate) fn shuffled(producers: u16, partitions: u32, batches: u64, seed: u64) -> Plan {
        Plan::skewed(producers, partitions, batches, seed, 0.0)
    }

    /// Like `shuffled`, but with a Zipf distribution, as caused by hot keys: partition `n` gets a
    /// share proportional to `(n + 1)^-skew`. A skew of 0 is uniform.
    pub(crate) fn skewed(
        producers: u16,
        partitions: u32,
        batches: u64,
        seed: u64,
        skew: f64,
    ) -> Plan {
        let all = (0..producers).flat_map(|producer| (0..partitions).map(move |to| (producer, to)));
        let weight = |partition: u32| (f64::from(partition) + 1.0).powf(-skew);
        Plan::from_pairs(
            producers,
            partitions,
            SendOrder::Shuffled(seed),
            all.collect(),
            batches,
            weight,
        )
    }

    fn from_pairs(
        producers: u16,
        partitions: u32,
        order: SendOrder,
        pairs: Vec<(u16, u32)>,
        batches: u64,
        weight: impl Fn(u32) -> f64,
    ) -> Plan {
        let all: f64 = pairs.iter().map(|(_, partition)| weight(*partition)).sum();
        let (mut cumulative_weight, mut assigned) = (0.0, 0);
        let assignment = |(producer, partition): (u16, u32)| {
            cumulative_weight += weight(partition);
            // Round the cumulative total, so that the shares add up to `batches` despite rounding.
            let until = (batches as f64 * (cumulative_weight / all)).round() as u64;
            let timed = (until - assigned).clamp(1, u64::from(u32::MAX - 1));
            assigned = until;
            Assignment { producer, partition, batches: timed as u32 + 1 }
        };
        let assignments = pairs.into_iter().map(assignment).collect();
        Plan { producers, partitions, order, assignments }
    }

    /// Removes the limit on the number of batches, for phases that stop after a given time.
    pub(crate) fn endless(mut self) -> Plan {
        self.assignments.iter_mut().for_each(|assignment| assignment.batches = u32::MAX);
        self
    }

    /// Returns a cursor over a producer's batches, as pairs of partition and sequence number.
    /// Sequence numbers continue after the batches in `sent`.
    pub(crate) fn cursor_for(&self, producer: u16, sent: &SentCounts) -> PlanCursor {
        let assignments =
            self.assignments.iter().filter(|assignment| assignment.producer == producer);
        let assignment = |assignment: &Assignment| {
            let first = sent.batches(assignment.partition)[usize::from(producer)];
            SequenceRange {
                partition: assignment.partition,
                next: first,
                end: first.saturating_add(assignment.batches),
            }
        };
        let rng = match self.order {
            SendOrder::RoundRobin => None,
            SendOrder::Shuffled(seed) => Some(Rng::new(seed ^ u64::from(producer) << 32)),
        };
        PlanCursor { assignments: assignments.map(assignment).collect(), next_index: 0, rng }
    }

    /// Returns the total number of batches, including the warm-up.
    pub(crate) fn batches(&self) -> u64 {
        self.assignments.iter().map(|assignment| u64::from(assignment.batches)).sum()
    }

    /// Returns the number of batches, excluding the warm-up.
    pub(crate) fn timed_batches(&self) -> u64 {
        self.batches() - self.assignments.len() as u64
    }

    /// Returns the number of producer-partition pairs, which is also the number of warm-up batches.
    pub(crate) fn assignment_count(&self) -> u64 {
        self.assignments.len() as u64
    }
}

/// A producer's progress through its part of the plan.
#[derive(Debug)]
pub(crate) struct PlanCursor {
    assignments: Vec<SequenceRange>,
    next_index: usize,
    /// Picks the next partition at random. If `None`, the order is round-robin.
    rng: Option<Rng>,
}

#[derive(Debug)]
struct SequenceRange {
    partition: u32,
    next: u32,
    end: u32,
}

impl PlanCursor {
    /// Takes one batch for each partition, as the warm-up.
    pub(crate) fn take_warm_up_batches(&mut self) -> Vec<(u32, u32)> {
        self.assignments.iter_mut().filter_map(SequenceRange::take).collect()
    }

    /// Returns the next batch's partition and sequence number, or `None` if no batch remains.
    pub(crate) fn next(&mut self) -> Option<(u32, u32)> {
        while !self.assignments.is_empty() {
            self.next_index = match &mut self.rng {
                Some(rng) => pick_weighted(&self.assignments, rng),
                None => self.next_index % self.assignments.len(),
            };
            if let Some(batch) = self.assignments[self.next_index].take() {
                self.next_index += 1;
                return Some(batch);
            }
            // `remove` preserves the round-robin order of the remaining partitions.
            self.assignments.remove(self.next_index);
        }
        None
    }
}

/// Picks a random index, weighted by the number of remaining batches. Returns 0 if no batches
/// remain.
fn pick_weighted(assignments: &[SequenceRange], rng: &mut Rng) -> usize {
    let left = |assignment: &SequenceRange| u64::from(assignment.end - assignment.next);
    let all: u64 = assignments.iter().map(left).sum();
    if all == 0 {
        return 0;
    }
    let mut number = random_in_range(rng, 0, all);
    let holds = |assignment: &SequenceRange| match number.checked_sub(left(assignment)) {
        Some(less) => {
            number = less;
            false
        }
        None => true,
    };
    assignments.iter().position(holds).expect("the number is less than all that is left")
}

impl SequenceRange {
    fn take(&mut self) -> Option<(u32, u32)> {
        let sequence = self.next;
        (sequence < self.end).then(|| {
            self.next += 1;
            (self.partition, sequence)
        })
    }
}

/// How many batches each producer has sent to each partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SentCounts {
    by_partition: Vec<Vec<u32>>,
}

impl SentCounts {
    /// Creates counts that are all zero.
    pub(crate) fn empty(producers: u16, partitions: u32) -> SentCounts {
        SentCounts { by_partition: vec![vec![0; usize::from(producers)]; partitions as usize] }
    }

    /// Creates counts from one row per partition and one column per producer. Returns `None` if the
    /// rows are empty, differ in length or have more than `u16::MAX` columns.
    pub(crate) fn from_rows(by_partition: Vec<Vec<u32>>) -> Option<SentCounts> {
        let producers = by_partition.first()?.len();
        let is_even = by_partition.iter().all(|row| row.len() == producers);
        (is_even && producers > 0 && producers <= usize::from(u16::MAX))
            .then_some(SentCounts { by_partition })
    }

    pub(crate) fn partitions(&self) -> u32 {
        self.by_partition.len() as u32
    }

    pub(crate) fn producers(&self) -> u16 {
        self.by_partition.first().map_or(0, |row| row.len() as u16)
    }

    /// Returns the batch counts of `partition`, indexed by producer.
    pub(crate) fn batches(&self, partition: u32) -> &[u32] {
        &self.by_partition[partition as usize]
    }

    /// Counts a batch that was sent.
    pub(crate) fn add(&mut self, producer: u16, partition: u32) {
        self.by_partition[partition as usize][usize::from(producer)] += 1;
    }

    /// Raises the count of a producer and partition to at least `batches`.
    pub(crate) fn raise_to(&mut self, producer: u16, partition: u32, batches: u32) {
        let mine = &mut self.by_partition[partition as usize][usize::from(producer)];
        *mine = batches.max(*mine);
    }

    /// Returns the total number of batches over all producers and partitions.
    pub(crate) fn total(&self) -> u64 {
        self.by_partition.iter().flatten().map(|batches| u64::from(*batches)).sum()
    }

    /// Adds the batches that `other` has counted since it was copied from `base`.
    pub(crate) fn add_difference(&mut self, base: &SentCounts, other: &SentCounts) {
        let rows = self.by_partition.iter_mut().zip(&base.by_partition).zip(&other.by_partition);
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
        (0..).zip(self.batches(partition)).map(messages).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Takes all batches of a plan. Returns them and the resulting counts.
    fn send_all(plan: &Plan, before: &SentCounts) -> (HashSet<(u16, u32, u32)>, SentCounts) {
        let (mut seen, mut sent) = (HashSet::new(), before.clone());
        for producer in 0..plan.producers {
            let mut cursor = plan.cursor_for(producer, before);
            let mut batches = cursor.take_warm_up_batches();
            batches.extend(std::iter::from_fn(|| cursor.next()));
            for (partition, sequence) in batches {
                // Batches come in sequence order, which is also their order in the log.
                assert_eq!(sequence, sent.batches(partition)[usize::from(producer)]);
                sent.add(producer, partition);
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
                    Plan::new(producers, partitions, 100),
                    Plan::shuffled(producers, partitions, 100, 7),
                ] {
                    assert_eq!(plan.timed_batches(), 100);
                    let (seen, sent) = send_all(&plan, &SentCounts::empty(producers, partitions));
                    assert_eq!(seen.len() as u64, plan.batches());
                    assert!((0..producers).all(|one| seen.iter().any(|batch| batch.0 == one)));
                    let is_written = |one| sent.batches(one).iter().any(|batches| *batches > 0);
                    assert!((0..partitions).all(is_written));
                }
            }
        }
    }

    #[test]
    fn every_assignment_gets_at_least_one_timed_batch() {
        let plan = Plan::new(3, 5, 1);
        assert_eq!((plan.timed_batches(), plan.assignment_count()), (5, 5));
    }

    #[test]
    fn a_second_phase_continues_the_sequences_of_the_first() {
        let plan = Plan::new(2, 3, 12);
        let (_, before) = send_all(&plan, &SentCounts::empty(2, 3));
        let (_, after) = send_all(&plan, &before);
        assert_eq!(after.batches(1), [0, 2 * before.batches(1)[1]]);
        let mut joined = before.clone();
        joined.add_difference(&before, &after);
        assert_eq!(joined, after);
    }

    #[test]
    fn round_robin_order_is_cyclic_and_shuffled_order_is_reproducible() {
        let order = |plan: &Plan| {
            let mut cursor = plan.cursor_for(0, &SentCounts::empty(1, 4));
            std::iter::from_fn(|| cursor.next()).map(|batch| batch.0).collect::<Vec<_>>()
        };
        assert_eq!(order(&Plan::new(1, 4, 4)), [0, 1, 2, 3, 0, 1, 2, 3]);
        let shuffled = Plan::shuffled(1, 4, 400, 3);
        assert_eq!(order(&shuffled), order(&shuffled));
        let first = &order(&shuffled)[..40];
        assert!(first.iter().zip(&first[4..]).any(|(one, next)| one != next), "{first:?}");
    }

    #[test]
    fn a_skewed_plan_has_hot_partitions_from_its_first_batch_to_its_last() {
        let plan = Plan::skewed(2, 8, 8000, 5, 1.0);
        assert_eq!(plan.timed_batches(), 8000);
        let (_, sent) = send_all(&plan, &SentCounts::empty(2, 8));
        let of = |partition| sent.batches(partition).iter().sum::<u32>();
        // Partition 0 gets 1 / (1 + 1/2 + .. + 1/8) = 36.8 %, and partition 1 gets half of that.
        assert!((2930..2960).contains(&of(0)) && (1465..1485).contains(&of(1)), "{sent:?}");
        assert!((1..8).all(|partition| of(partition) < of(partition - 1)), "{sent:?}");
        let mut cursor = plan.cursor_for(0, &SentCounts::empty(2, 8));
        let partition_order: Vec<u32> =
            std::iter::from_fn(|| cursor.next()).map(|batch| batch.0).collect();
        for part in partition_order.chunks_exact(1000) {
            let hot = part.iter().filter(|partition| **partition == 0).count();
            assert!((300..450).contains(&hot), "{hot} of {}", part.len());
        }
        // A share that rounds to zero still gets one batch, so every partition is written.
        let steep = Plan::skewed(1, 100, 100, 5, 4.0);
        let (_, sent) = send_all(&steep, &SentCounts::empty(1, 100));
        assert!((0..100).all(|partition| sent.batches(partition)[0] >= 2));
    }

    #[test]
    fn the_end_offset_is_the_message_count_of_all_sent_batches() {
        let content = Content::new(1, 3, 10).unwrap();
        let mut sent = SentCounts::empty(2, 2);
        (0..5).for_each(|_| sent.add(0, 1));
        (0..2).for_each(|_| sent.add(1, 1));
        assert_eq!((sent.end_offset(0, &content, 0), sent.end_offset(1, &content, 0)), (0, 21));
    }
}
