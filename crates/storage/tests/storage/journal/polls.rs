//! Polls of a log whose batches are spread over its segment, its tail buffer and its journal
//! backlog.

use corelog_format::segment_file_name;
use corelog_storage::PollQuery;

use super::test_shard::{ShardSetup, TestShard, partition_dir};
use crate::common::*;

/// The payload sizes of the three messages in a small batch.
const SMALL_PAYLOAD_SIZES: [usize; 3] = [50, 0, 700];

/// Polls exactly `messages` messages from `offset` on, and returns their bytes.
fn poll_exactly(shard: &TestShard<'_>, offset: u64, messages: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut next = offset;
    while next < offset + messages {
        let left = (offset + messages - next) as u32;
        let got = shard.run(poll(&shard.logs[0], From::Offset(next), left, 1 << 20)).unwrap();
        let verified: u32 = got.batches().iter().map(|batch| batch.header().message_count).sum();
        assert!((1..=left).contains(&got.message_count), "at {next}");
        assert_eq!(verified, got.message_count, "at {next}");
        next += u64::from(got.message_count);
        assert_eq!(got.next_offset, next);
        bytes.extend(got.bytes);
    }
    bytes
}

/// Checks every kind of poll start position. Returns the offset, message count and bytes of short
/// polls from every offset.
fn poll_from_every_offset(shard: &TestShard<'_>) -> Vec<(u64, u64, Vec<u8>)> {
    let log = &shard.logs[0];
    let model = &shard.models[0];
    let first = |from| shard.run(log.poll(query(from, 1, 1))).unwrap().first_offset;
    let end = model.end_offset();
    shard.assert_all_partitions_match_models();
    assert_eq!((first(From::First), first(From::Offset(end))), (Some(0), None));
    for (_, appended) in &model.batches {
        let next = appended.base_offset + u64::from(appended.message_count);
        assert_eq!(first(From::Timestamp(appended.base_timestamp)), Some(appended.base_offset));
        let after = first(From::Timestamp(appended.base_timestamp + 1));
        assert_eq!(after, (next < end).then_some(next));
    }
    let size = shard.run(log.figures());
    let bytes: usize = model.batches.iter().map(|(bytes, _)| bytes.len()).sum();
    assert_eq!((size.messages, size.bytes), (end, bytes as u64));
    let mut slices = Vec::new();
    for offset in 0..end {
        assert_eq!(first(From::Last((end - offset) as u32)), Some(offset));
        for messages in [1, 2, 7].map(|messages| (end - offset).min(messages)) {
            slices.push((offset, messages, poll_exactly(shard, offset, messages)));
        }
    }
    slices
}

#[test]
fn polls_return_the_same_data_from_segment_tail_and_backlog() {
    for cache_bytes in [0, 1 << 20] {
        let sim = Sim::new(1);
        let mut setup = ShardSetup::new(1);
        setup.limits.cache_bytes = cache_bytes;
        let mut shard = setup.start(&sim);
        let mut slices = Vec::new();
        let mut add = |shard: &mut TestShard<'_>, count, sizes: &[usize], ack| {
            (0..count).for_each(|_| shard.append_to_each(0..1, sizes, ack));
            slices.extend(poll_from_every_offset(shard));
        };
        // First all batches are in the backlog. After the restart, they are in a segment and a new
        // backlog.
        add(&mut shard, 3, &SMALL_PAYLOAD_SIZES, Ack::Durable);
        shard = shard.restart_after_power_cut();
        shard.replace_journal();
        add(&mut shard, 3, &SMALL_PAYLOAD_SIZES, Ack::Appended);
        assert_eq!(shard.stats().batches, 3);
        // A large batch moves the backlog to the tail buffer, and a new backlog then follows it.
        add(&mut shard, 1, &[70_000, 10], Ack::Appended);
        add(&mut shard, 2, &SMALL_PAYLOAD_SIZES, Ack::Appended);
        shard.sleep_ms(1_100);
        add(&mut shard, 4, &SMALL_PAYLOAD_SIZES, Ack::Written);
        assert!(shard.stats().batches >= 6 && shard.stats().backlog_bytes > 0);
        // After a close all batches are in the segment, and polls must return the same bytes.
        assert!(shard.try_close());
        let shard = shard.restart_after_power_cut();
        for (offset, messages, bytes) in slices {
            assert!(poll_exactly(&shard, offset, messages) == bytes, "{messages} from {offset}");
        }
    }
}

#[test]
fn a_poll_continues_from_the_backlog_into_a_segment() {
    let sim = Sim::new(4);
    let mut setup = ShardSetup::new(1);
    setup.limits.cache_bytes = 0;
    let mut shard = setup.start(&sim);
    shard.append_to_each(0..1, &SMALL_PAYLOAD_SIZES, Ack::Durable);
    shard.append_to_each(0..1, &[70_000], Ack::Durable);
    assert!(shard.stats().backlog_bytes > 0);
    assert!(shard.logs[0].poll_memory(query(From::First, 3, 1 << 20)).is_some());
    assert!(shard.logs[0].poll_memory(query(From::First, 4, 1 << 20)).is_none());
    assert_eq!(shard.run(poll(&shard.logs[0], From::First, 4, 1 << 20)).unwrap().message_count, 4);
}

#[test]
fn the_backlog_is_served_without_reading_a_file() {
    let sim = Sim::new(2);
    let mut shard = ShardSetup::new(4).start(&sim);
    shard.append_rounds(5, 0..4, 100);
    assert_eq!(shard.stats().batches, 20);
    let reads = sim.disk().count(IoOp::Read);
    shard.assert_all_partitions_match_models();
    assert_eq!(sim.disk().count(IoOp::Read), reads);
}

#[test]
fn with_enforce_fsync_a_waiting_poll_returns_when_the_journal_is_synced() {
    let sim = Sim::new(3);
    let mut shard = ShardSetup::new(1).enforcing_fsync(true).start(&sim);
    let hang = sim.disk().inject(Fault::stall().of(IoOp::Write).for_ever());
    let sent = shard.start_appends(0..1, &[100], Ack::Appended);
    shard.sleep_ms(50);
    assert_eq!(shard.stats().batches, 1);
    assert_eq!((shard.logs[0].readable_end(), sent[0].reply.ok()), (0, None));
    let began = sim.clock().elapsed();
    let disk = sim.disk().clone();
    let polled = sim.run(async {
        spawn_after(&sim, Duration::from_millis(10), async move { disk.lift(hang) });
        let max_wait = Duration::from_secs(10);
        shard.logs[0].poll(PollQuery { max_wait, ..query(From::First, 1, 1) }).await
    });
    assert_eq!(polled.unwrap().messages, 1);
    assert!(sim.clock().elapsed() - began < Duration::from_millis(20));
}

#[test]
fn a_poll_of_damage_does_not_resume_at_an_earlier_journaled_batch() {
    let sim = Sim::new(1);
    let mut setup = ShardSetup::new(1);
    setup.limits.cache_bytes = 0;
    let mut shard = setup.start(&sim);
    // Drained batches stay in the backlog until the mark is stored.
    fail_all(&sim, errno::EIO, IoOp::Write, "manifest");
    for size in [70_000, 100, 70_000] {
        shard.append_rounds(1, 0..1, size);
        shard.sleep_ms(1_500);
    }
    assert_eq!(shard.stats().batches, 1);
    sim.disk().zero(partition_dir(0) + &segment_file_name(0), 0..140_000).unwrap();
    let resume_offset = |from| match shard.run(shard.logs[0].poll(query(from, 1, 1 << 20))) {
        Err(PollError::Corrupt { resume_offset, .. }) => resume_offset,
        other => panic!("{:?}", other.map(|polled| polled.first_offset)),
    };
    assert_eq!(resume_offset(From::Offset(0)), Some(1));
    assert_eq!(resume_offset(From::Offset(2)), None);
}
