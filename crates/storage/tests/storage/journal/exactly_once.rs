//! A writer that retries conditional appends stores each batch exactly once, despite errors and
//! crashes.

use corelog_format::BATCH_HEADER_LEN;
use corelog_storage::{AdmittedBatch, Position};

use super::test_shard::{ShardSetup, TestShard, incarnation_of};
use crate::common::*;

const BATCH_COUNT: u64 = 40;

/// Returns batch `number`, which has two messages. A few batches are too long for the journal.
fn numbered_batch(seed: u64, number: u64) -> bytes::Bytes {
    batch(number, &[10, if (seed + number).is_multiple_of(29) { 600_000 } else { 500 }])
}

fn append_at_expected_offset(
    shard: &TestShard<'_>,
    seed: u64,
    number: u64,
    ack: Ack,
) -> AppendReply {
    let position = Position { incarnation: incarnation_of(0), offset: 2 * number };
    let reply = AppendReply::default();
    let batch = AdmittedBatch::admit(numbered_batch(seed, number)).unwrap().only_at(position);
    shard.run(async { shard.logs[0].append(batch, ack, reply.clone()) });
    reply
}

/// Writes all batches with retries, under random faults and crashes. Returns the numbers of
/// conflicts, failed appends and journaled batches.
fn write_with_retries_and_count_outcomes(seed: u64, direct_partitions: usize) -> [u64; 3] {
    let sim = Sim::new(seed);
    let mut rng = Rng::new(seed);
    let mut shard =
        ShardSetup { max_partitions_without_journal: direct_partitions, ..ShardSetup::new(1) }
            .start(&sim);
    let mut stored = 0;
    let [mut conflicts, mut failures, mut journaled] = [0; 3];
    for _round in 0..2_000 {
        let fault = Fault::fail(errno::EIO).of([IoOp::Write, IoOp::Sync][rng.index(2)]);
        let fault = rng.chance(1, 8).then(|| sim.disk().inject(fault));
        let mut replies = Vec::new();
        for number in stored..BATCH_COUNT.min(stored + 1 + rng.below(4)) {
            // Simulate an earlier attempt whose reply the writer never received.
            if rng.chance(1, 2) {
                append_at_expected_offset(&shard, seed, number, Ack::Appended);
            }
            replies.push((number, append_at_expected_offset(&shard, seed, number, Ack::Durable)));
        }
        sim.run(async { sim.clock().sleep(Duration::from_micros(1 << rng.below(16))).await });
        let failures_before = failures;
        for (number, reply) in replies {
            match reply.get() {
                Some(Ok(appended)) => assert_eq!(appended.base_offset, 2 * number),
                Some(Err(AppendError::Conflict(end))) if end > 2 * number => conflicts += 1,
                other => {
                    failures += u64::from(other.is_some());
                    break;
                }
            }
            stored = number + 1;
        }
        fault.into_iter().for_each(|fault| sim.disk().lift(fault));
        if failures > failures_before || stored == BATCH_COUNT || rng.chance(1, 4) {
            journaled += shard.stats().batches;
            let is_power_cut = rng.chance(1, 2);
            let crash_seed = if is_power_cut { sim.steps() } else { seed };
            shard = shard.restart(|| crash(&sim, is_power_cut, crash_seed));
            assert!(
                shard.logs[0].watermarks().appended() >= 2 * stored,
                "seed {seed} lost a batch"
            );
            shard.replace_journal();
        }
        if stored == BATCH_COUNT {
            break;
        }
    }
    assert_eq!(shard.logs[0].watermarks().appended(), 2 * BATCH_COUNT, "seed {seed}");
    for number in 0..BATCH_COUNT {
        let got = shard.run(poll(&shard.logs[0], From::Offset(2 * number), 2, 1)).unwrap();
        let sent = numbered_batch(seed, number).slice(BATCH_HEADER_LEN..);
        assert!(got.batches()[0].bytes()[BATCH_HEADER_LEN..] == sent, "seed {seed}");
    }
    [conflicts, failures, journaled]
}

#[test]
fn retried_conditional_appends_store_each_batch_once_with_and_without_the_journal() {
    for direct_partitions in [0, 100] {
        let runs: Vec<_> = (0..60)
            .map(|seed| write_with_retries_and_count_outcomes(seed, direct_partitions))
            .collect();
        let reached = [0, 1, 2].map(|count| runs.iter().any(|run| run[count] > 0));
        assert_eq!(reached, [true, true, direct_partitions == 0]);
    }
}
