//! Who appends what to which partition: every byte of a run is decided before the first one moves.

use corelog_io::sim::Rng;

use crate::content::{BatchId, Content, draw_in};

/// Batches that one producer appends to one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) producer: u16,
    pub(crate) partition: u32,
    /// The first of them is sent before the clock starts: it opens files and fills caches.
    pub(crate) batches: u32,
}

/// In which order a producer's lanes have their turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendOrder {
    /// One after the other, so that all of a producer's partitions grow alike.
    RoundRobin,
    /// Drawn from this seed, each by how many batches it has left: every batch crosses to another
    /// shard than the one before, or not.
    Shuffled(u64),
}

/// The lanes of a phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) producers: u16,
    pub(crate) partitions: u32,
    order: SendOrder,
    assignments: Vec<Assignment>,
}

impl Plan {
    /// Shares `batches` among the lanes, at least one each, and adds each lane's warm-up batch.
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

    /// The same where every producer appends to every partition, in an order drawn from `seed`.
    pub(crate) fn shuffled(producers: u16, partitions: u32, batches: u64, seed: u64) -> Plan {
        Plan::skewed(producers, partitions, batches, seed, 0.0)
    }

    /// The same where partitions are not alike: number `n` gets a share in proportion to
    /// `(n + 1)^-skew`, as a few hot keys make it (Zipf; 0 is even).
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
        let (mut weighed, mut shared) = (0.0, 0);
        let assignment = |(producer, partition): (u16, u32)| {
            weighed += weight(partition);
            // Up to here: so the shares of all lanes are all batches, whatever is rounded.
            let until = (batches as f64 * (weighed / all)).round() as u64;
            let timed = (until - shared).clamp(1, u64::from(u32::MAX - 1));
            shared = until;
            Assignment { producer, partition, batches: timed as u32 + 1 }
        };
        let assignments = pairs.into_iter().map(assignment).collect();
        Plan { producers, partitions, order, assignments }
    }

    /// The same lanes without an end: who uses them stops at a time.
    pub(crate) fn endless(mut self) -> Plan {
        self.assignments.iter_mut().for_each(|assignment| assignment.batches = u32::MAX);
        self
    }

    /// A producer's batches in their order, as pairs of partition and sequence: each lane's first
    /// one for the warm-up, then the others. Sequences go on behind what was `sent` before.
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

    /// All batches, warm-up included.
    pub(crate) fn batches(&self) -> u64 {
        self.assignments.iter().map(|assignment| u64::from(assignment.batches)).sum()
    }

    /// The batches that are timed.
    pub(crate) fn timed_batches(&self) -> u64 {
        self.batches() - self.assignments.len() as u64
    }

    /// How many lanes there are, which is how many batches warm up.
    pub(crate) fn assignment_count(&self) -> u64 {
        self.assignments.len() as u64
    }
}

/// A producer's lanes while it sends.
#[derive(Debug)]
pub(crate) struct PlanCursor {
    assignments: Vec<SequenceRange>,
    next_index: usize,
    /// Draws the next lane; in turns without one.
    rng: Option<Rng>,
}

#[derive(Debug)]
struct SequenceRange {
    partition: u32,
    next: u32,
    end: u32,
}

impl PlanCursor {
    /// Each lane's next batch, once: the warm-up.
    pub(crate) fn take_warm_up_batches(&mut self) -> Vec<(u32, u32)> {
        self.assignments.iter_mut().filter_map(SequenceRange::take).collect()
    }

    /// The next batch's partition and sequence; None when all were dealt.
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
            // In order, so that the turns of the others stay as they are.
            self.assignments.remove(self.next_index);
        }
        None
    }
}

/// A lane, each by how many batches it has left; any of them where none has.
fn pick_weighted(assignments: &[SequenceRange], rng: &mut Rng) -> usize {
    let left = |assignment: &SequenceRange| u64::from(assignment.end - assignment.next);
    let all: u64 = assignments.iter().map(left).sum();
    if all == 0 {
        return 0;
    }
    let mut number = draw_in(rng, 0, all);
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
    /// Nothing yet.
    pub(crate) fn empty(producers: u16, partitions: u32) -> SentCounts {
        SentCounts { by_partition: vec![vec![0; usize::from(producers)]; partitions as usize] }
    }

    /// By partition and producer; None when the rows differ in length or there is none.
    pub(crate) fn from_rows(by_partition: Vec<Vec<u32>>) -> Option<SentCounts> {
        let producers = by_partition.first()?.len();
        let is_even = by_partition.iter().all(|row| row.len() == producers);
        (is_even && producers > 0 && producers <= usize::from(u16::MAX))
            .then_some(SentCounts { by_partition })
    }

    /// How many partitions there are.
    pub(crate) fn partitions(&self) -> u32 {
        self.by_partition.len() as u32
    }

    /// How many producers there are.
    pub(crate) fn producers(&self) -> u16 {
        self.by_partition.first().map_or(0, |row| row.len() as u16)
    }

    /// By producer.
    pub(crate) fn batches(&self, partition: u32) -> &[u32] {
        &self.by_partition[partition as usize]
    }

    /// Counts a batch that was sent.
    pub(crate) fn add(&mut self, producer: u16, partition: u32) {
        self.by_partition[partition as usize][usize::from(producer)] += 1;
    }

    /// Counts up to the `batches`-th batch of a producer, where fewer were counted.
    pub(crate) fn raise_to(&mut self, producer: u16, partition: u32, batches: u32) {
        let mine = &mut self.by_partition[partition as usize][usize::from(producer)];
        *mine = batches.max(*mine);
    }

    /// Batches of all producers to all partitions.
    pub(crate) fn total(&self) -> u64 {
        self.by_partition.iter().flatten().map(|batches| u64::from(*batches)).sum()
    }

    /// Adds what another producer's count has more than `base`, which both began with.
    pub(crate) fn add_difference(&mut self, base: &SentCounts, other: &SentCounts) {
        let rows = self.by_partition.iter_mut().zip(&base.by_partition).zip(&other.by_partition);
        for ((mine, base), other) in rows {
            for ((mine, base), other) in mine.iter_mut().zip(base).zip(other) {
                *mine += other - base;
            }
        }
    }

    /// The offset behind everything that was sent to `partition`.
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

    /// All batches of a plan, and what was sent then.
    fn send_all(plan: &Plan, before: &SentCounts) -> (HashSet<(u16, u32, u32)>, SentCounts) {
        let (mut seen, mut sent) = (HashSet::new(), before.clone());
        for producer in 0..plan.producers {
            let mut cursor = plan.cursor_for(producer, before);
            let mut batches = cursor.take_warm_up_batches();
            batches.extend(std::iter::from_fn(|| cursor.next()));
            for (partition, sequence) in batches {
                // In the order of their sequences: that is the order of the log.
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
        // 1/1 of 1/1 + 1/2 + .. + 1/8 is 36.8 %, and half of that is the second one's.
        assert!((2930..2960).contains(&of(0)) && (1465..1485).contains(&of(1)), "{sent:?}");
        assert!((1..8).all(|partition| of(partition) < of(partition - 1)), "{sent:?}");
        let mut cursor = plan.cursor_for(0, &SentCounts::empty(2, 8));
        let dealt: Vec<u32> = std::iter::from_fn(|| cursor.next()).map(|batch| batch.0).collect();
        for part in dealt.chunks_exact(1000) {
            let hot = part.iter().filter(|partition| **partition == 0).count();
            assert!((300..450).contains(&hot), "{hot} of {}", part.len());
        }
        // A share of nothing is still a batch: every partition is written.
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
