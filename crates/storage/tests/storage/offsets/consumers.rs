//! Consumer offsets: how they are persisted, limited in number, clamped to the log's end, and used
//! by polls.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{
    OFFSETS_FILE, closed_log_with_offset, fail_offsets_file_opens, lose_log_end_below_offset,
    offset_after_reopening,
};
use crate::common::*;
use corelog_format::{Identifier, Name, OffsetFile, OffsetRecord};
use corelog_storage::{ConsumerKey, OffsetError, OpenDamage, PollQuery};

fn consumer_group(id: u32) -> ConsumerKey {
    ConsumerKey::group(id)
}

#[test]
fn stored_offsets_persist_and_are_separate_for_consumers_and_groups() {
    simulate(1, async |sim| {
        let log = log_with_messages(sim, 10).await;
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), None);
        log.store_offset(consumer(1), 4, Ack::Durable).await.unwrap();
        log.store_offset(consumer_group(1), 7, Ack::Appended).await.unwrap();
        log.store_offset(consumer(2), 9, Ack::Appended).await.unwrap();
        log.store_offset(consumer(2), 0, Ack::Appended).await.unwrap();
        log.delete_offset(consumer(1), Ack::Appended).await.unwrap();
        let error = log.delete_offset(consumer(1), Ack::Appended).await.unwrap_err();
        assert!(matches!(error, OffsetError::NothingStored), "{error}");
        let stored_offsets = |log: &Log| {
            [consumer(1), consumer_group(1), consumer(2)]
                .map(|key| log.consumer_offset(key).unwrap())
        };
        assert_eq!(stored_offsets(&log), [None, Some(7), Some(0)]);
        log.close().await.unwrap();
        let error = log.store_offset(consumer_group(1), 1, Ack::Appended).await.unwrap_err();
        assert!(matches!(error, OffsetError::Closed), "{error}");
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert_eq!(stored_offsets(&log), [None, Some(7), Some(0)]);
        assert!(report.ignored.is_empty() && report.damage.is_empty(), "{report:?}");
        log.close().await.unwrap();
    });
}

/// A consumer name maps to the same key as in the reference server, Apache Iggy.
#[test]
fn a_consumer_name_is_hashed_to_its_key() {
    let name = Identifier::String(Name::new("my-consumer").unwrap());
    assert_eq!(ConsumerKey::consumer(name).without_name(), consumer(2_115_191_887));
    assert_eq!(ConsumerKey::consumer(Identifier::Numeric(7)), consumer(7));
    assert_ne!(ConsumerKey::consumer(Identifier::Numeric(7)), ConsumerKey::group(7));
}

#[test]
fn an_offset_beyond_the_last_message_cannot_be_stored() {
    simulate(2, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        let empty = log.store_offset(consumer(1), 0, Ack::Appended).await.unwrap_err();
        assert!(matches!(empty, OffsetError::OutOfRange { offset: 0, last: None }), "{empty}");
        append_batches(&log, 0..60, &[60_000], Ack::Durable).await;
        assert!(log.trim(40).await.unwrap().start > 0);
        // An offset below the log's start is allowed: the consumer then continues at the first
        // remaining message.
        for (offset, fine) in [(59, true), (60, false), (u64::MAX, false), (0, true), (58, true)] {
            let stored = log.store_offset(consumer(1), offset, Ack::Appended).await;
            assert_eq!(stored.is_ok(), fine, "{offset}");
        }
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(58));
        log.close().await.unwrap();
    });
}

#[test]
fn the_offset_table_grows_up_to_the_consumer_limit() {
    let sim = Sim::new(3);
    sim.run(async {
        let limits = SharedLimits { consumers: 600, ..SharedLimits::default() };
        let log = open_limited(sim.platform(), small_segment_config(), limits.clone()).await;
        append_and_flush(&log, &batch(1, &[100; 8]), Ack::Durable).await;
        for id in 0..600 {
            let ack = if id % 50 == 0 { Ack::Durable } else { Ack::Appended };
            log.store_offset(consumer(id * 7), u64::from(id) % 8, ack).await.unwrap();
        }
        let error = log.store_offset(consumer_group(0), 1, Ack::Appended).await.unwrap_err();
        assert!(matches!(error, OffsetError::TooMany { max: 600 }), "{error}");
        log.store_offset(consumer(7), 0, Ack::Appended).await.unwrap();
        // Deleting an offset frees its entry in the table.
        log.delete_offset(consumer(0), Ack::Appended).await.unwrap();
        log.store_offset(consumer_group(0), 1, Ack::Appended).await.unwrap();
        let error = log.store_offset(consumer(0), 0, Ack::Appended).await.unwrap_err();
        assert!(matches!(error, OffsetError::TooMany { max: 600 }), "{error}");
        log.delete_offset(consumer_group(0), Ack::Appended).await.unwrap();
        log.store_offset(consumer(0), 0, Ack::Appended).await.unwrap();
        log.close().await.unwrap();
        let log = open_limited(sim.platform(), small_segment_config(), limits).await;
        for id in 0..600 {
            let stored = log.consumer_offset(consumer(id * 7)).unwrap();
            assert_eq!(stored, Some(if id == 1 { 0 } else { u64::from(id) % 8 }), "{id}");
        }
        log.close().await.unwrap();
    });
    let file = sim.disk().contents(partition_file(OFFSETS_FILE)).unwrap();
    assert_eq!(file.len(), 2 * 16_384);
}

/// A consumer group's id is never reused. An offset stored late for a deleted group would therefore
/// never advance, and would block retention for ever.
#[test]
fn no_offset_is_stored_for_a_deleted_group() {
    simulate(11, async |sim| {
        let log = log_with_messages(sim, 3).await;
        let all = [consumer_group(0), consumer_group(1), consumer_group(2), consumer(0)];
        for key in all {
            log.store_offset(key, 1, Ack::Appended).await.unwrap();
        }
        log.keep_groups(&Arc::from([1]), 3);
        let stored_offsets = |log: &Log| all.map(|key| log.consumer_offset(key).unwrap());
        assert_eq!(stored_offsets(&log), [None, Some(1), None, Some(1)]);
        let error = log.store_offset(consumer_group(2), 1, Ack::Durable).await.unwrap_err();
        assert!(matches!(error, OffsetError::GroupIsGone { id: 2 }), "{error}");
        for key in [consumer_group(1), consumer_group(3), consumer(2)] {
            log.store_offset(key, 2, Ack::Durable).await.unwrap();
        }
        // Simulate a committing poll of a deleted group that was already in flight at the deletion.
        let late = PollQuery::new(From::Offset(0), 9, 1 << 20);
        let late = PollQuery { commit: Some(consumer_group(0)), ..late };
        let error = log.poll(late).await.unwrap_err();
        assert!(error.to_string().contains("group 0 was deleted"), "{error}");
        assert_eq!(stored_offsets(&log), [None, Some(2), None, Some(1)]);
        log.close().await.unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(stored_offsets(&log), [None, Some(2), None, Some(1)]);
    });
}

/// The offsets of deleted groups are removed durably within a second, even if no other offset is
/// stored. Otherwise they would return after a crash and block retention.
#[test]
fn offsets_of_deleted_groups_do_not_return_after_a_power_cut() {
    let sim = Sim::new(14);
    sim.run(async {
        let log = log_with_messages(&sim, 3).await;
        log.flush(Ack::Durable).await.unwrap();
        for key in [consumer_group(0), consumer_group(1)] {
            log.store_offset(key, 1, Ack::Durable).await.unwrap();
        }
        log.keep_groups(&Arc::from([1]), 2);
        sim.clock().sleep(Duration::from_millis(1_100)).await;
    });
    sim.disk().power_cut(1);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        let stored_offsets =
            [consumer_group(0), consumer_group(1)].map(|key| log.consumer_offset(key).unwrap());
        assert_eq!(stored_offsets, [None, Some(1)]);
        log.close().await.unwrap();
    });
}

/// A store with `Ack::Appended` returns once the offset takes effect in memory. With any stronger
/// level, or with `enforce_fsync`, it returns once the offset is durable.
#[test]
fn a_consumer_offset_acknowledged_as_durable_survives_a_power_cut() {
    for (enforce_fsync, ack) in [
        (false, Ack::Appended),
        (false, Ack::Written),
        (false, Ack::Durable),
        (true, Ack::Appended),
        (true, Ack::Durable),
    ] {
        let sim = Sim::new(15);
        let config = LogConfig { enforce_fsync, ..small_segment_config() };
        sim.run(async {
            let log = open(sim.platform(), config.clone()).await;
            append_and_flush(&log, &batch(1, &[10; 3]), Ack::Durable).await;
            log.store_offset(consumer(1), 2, ack).await.unwrap();
        });
        sim.disk().power_cut(1);
        let waits = enforce_fsync || ack != Ack::Appended;
        let stored = offset_after_reopening(&sim, consumer(1));
        assert_eq!(stored, waits.then_some(2), "{enforce_fsync}, {ack:?}");
    }
}

/// One write completes all stores that were waiting for it. Stores that do not wait for durability
/// cause no immediate write.
#[test]
fn several_offset_stores_share_one_write() {
    simulate(4, async |sim| {
        let log = log_with_messages(sim, 10).await;
        let writes = count_operations(sim, IoOp::Write, OFFSETS_FILE);
        for offset in 0..9 {
            log.store_offset(consumer(1), offset, Ack::Appended).await.unwrap();
        }
        assert_eq!(sim.disk().hits(writes), 0);
        let waiting: Vec<_> =
            (0..9).map(|id| log.store_offset(consumer(id), 3, Ack::Durable)).collect();
        for stored in waiting {
            stored.await.unwrap();
        }
        assert!(sim.disk().hits(writes) <= 2, "{}", sim.disk().hits(writes));
        sim.clock().sleep(Duration::from_secs(2)).await;
        let before = sim.disk().hits(writes);
        for offset in 0..9 {
            log.store_offset(consumer(1), offset, Ack::Appended).await.unwrap();
            sim.clock().sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(sim.disk().hits(writes), before, "non-durable stores wait for a second");
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(sim.disk().hits(writes), before + 1);
        let before = sim.disk().hits(writes);
        sim.clock().sleep(Duration::from_secs(60)).await;
        assert_eq!(sim.disk().hits(writes), before, "nothing new, no store");
        log.close().await.unwrap();
    });
}

/// When the table grows, a larger file replaces the old one, atomically and durably.
#[test]
fn offsets_survive_a_power_cut_right_after_the_table_grows() {
    simulate(13, async |sim| {
        let log = log_with_messages(sim, 10).await;
        log.flush(Ack::Durable).await.unwrap();
        let mut grown = 0;
        for id in 0..900 {
            let before = sim.disk().count(IoOp::Rename);
            log.store_offset(consumer(id), u64::from(id % 10), Ack::Durable).await.unwrap();
            if sim.disk().count(IoOp::Rename) == before {
                continue;
            }
            grown += 1;
            check_after_power_cuts(sim, 0..10, &small_segment_config(), async |log, _| {
                for id in 0..=id {
                    let stored = log.consumer_offset(consumer(id)).unwrap();
                    assert_eq!(stored, Some(u64::from(id % 10)), "{id}, grown {grown} times");
                }
            });
        }
        assert!(grown >= 3, "{grown}");
        log.close().await.unwrap();
    });
}

/// The offsets that each consumer may have after a crash: the last one that was acknowledged as
/// durable, and those stored later. `None` is no offset.
type AllowedOffsets = BTreeMap<u32, Vec<Option<u64>>>;

/// Runs random stores and appends, with enough consumers to make the offsets file grow.
async fn store_random_offsets(sim: &Sim, allowed: &mut AllowedOffsets, mut rng: Rng) {
    let log = open(sim.platform(), LogConfig::default()).await;
    for tag in 0..200 {
        let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
        append_and_flush(&log, &batch(tag, &[50]), ack).await;
        let id = if rng.below(2) == 0 { rng.below(5) as u32 } else { tag as u32 * 3 + 100 };
        let values = allowed.entry(id).or_insert_with(|| vec![None]);
        let is_set = values.last() != Some(&None);
        let value = if is_set && rng.below(8) == 0 { None } else { Some(rng.below(tag + 1)) };
        values.push(value);
        let ack = if rng.below(3) == 0 { Ack::Durable } else { Ack::Appended };
        match value {
            Some(offset) => log.store_offset(consumer(id), offset, ack).await.unwrap(),
            None => log.delete_offset(consumer(id), ack).await.unwrap(),
        }
        if ack == Ack::Durable {
            *values = vec![value];
        }
    }
    log.close().await.unwrap();
    allowed.values_mut().for_each(|values| drop(values.drain(..values.len() - 1)));
}

/// The run ends at a random point, by a kill or a power cut. Each consumer then has its last
/// durable offset or one stored later, clamped to the log's end.
#[test]
fn durable_offsets_survive_a_crash_at_any_point() {
    let mut halted = 0;
    for seed in 0..150 {
        let sim = Sim::new(seed);
        let mut rng = Rng::new(seed);
        let mut history = AllowedOffsets::new();
        let steps = rng.between(50, 1_500);
        let is_power_cut = rng.below(2) == 0;
        let ended =
            sim.run_until_halt(steps, store_random_offsets(&sim, &mut history, Rng::new(seed + 1)));
        halted += u32::from(ended.is_none());
        crash(&sim, is_power_cut, seed);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
            assert!(report.damage.is_empty(), "seed {seed}: {report:?}");
            let last = log.readable_end().checked_sub(1);
            for (id, allowed) in &history {
                let stored = log.consumer_offset(consumer(*id)).unwrap();
                let clamp = |value: &Option<u64>| value.and_then(|v| last.map(|last| v.min(last)));
                let fits = allowed.iter().any(|value| clamp(value) == stored);
                assert!(fits, "seed {seed}, consumer {id}: {stored:?} of {allowed:?}, {last:?}");
            }
            log.close().await.unwrap();
        });
    }
    assert!(halted > 50, "{halted} of 150 runs were interrupted");
}

/// A power cut loses the end of the log, to which a stored offset points. Messages appended
/// afterwards must not count as consumed, even after another crash.
#[test]
fn an_offset_beyond_the_end_is_clamped_before_any_append() {
    for seed in 0..20 {
        let sim = lose_log_end_below_offset(seed, consumer_group(1));
        let last = sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            let last = log.readable_end() - 1;
            assert_eq!(log.consumer_offset(consumer_group(1)).unwrap(), Some(last.min(39)));
            append_batches(&log, 40..80, &[10], Ack::Written).await;
            last
        });
        sim.disk().process_kill(1);
        let stored = offset_after_reopening(&sim, consumer_group(1));
        assert_eq!(stored, Some(last.min(39)), "seed {seed}");
    }
}

#[test]
fn appends_are_refused_while_a_clamped_offset_cannot_be_stored() {
    simulate(5, async |sim| {
        let log = log_with_messages(sim, 30).await;
        log.store_offset(consumer_group(1), 29, Ack::Durable).await.unwrap();
        log.close().await.unwrap();
        sim.disk().truncate(log_file(0), 0).unwrap();
        sim.disk().delete(manifest_path()).unwrap();
        let fault = fail_all(sim, errno::EIO, IoOp::Write, OFFSETS_FILE);
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert!(report.read_only, "{report:?}");
        assert_eq!(log.readable_end(), 0, "the log is gone");
        let refused = append(&log, &batch(1, &[10]), Ack::Appended).get().unwrap();
        assert!(refused.is_err(), "{refused:?}");
        sim.disk().lift(fault);
        let (log, _) = log.reopen().await.unwrap();
        append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        assert_eq!(log.consumer_offset(consumer_group(1)).unwrap(), None);
        log.close().await.unwrap();
    });
}

#[test]
fn a_failed_offset_store_is_reported_and_retried() {
    let sim = Sim::new(6);
    sim.run(async {
        let log = log_with_messages(&sim, 10).await;
        log.store_offset(consumer(1), 1, Ack::Durable).await.unwrap();
        let fault = fail_all(&sim, errno::EIO, IoOp::Write, OFFSETS_FILE);
        let error = log.store_offset(consumer(1), 5, Ack::Durable).await.unwrap_err();
        let OffsetError::Io(io) = &error else { panic!("{error}") };
        assert_eq!(io.source.raw_os_error(), Some(errno::EIO));
        assert!(io.path.ends_with(OFFSETS_FILE), "{error}");
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(5), "it applies in memory");
        append_and_flush(&log, &batch(99, &[10]), Ack::Durable).await;
        sim.disk().lift(fault);
        sim.clock().sleep(Duration::from_secs(3)).await;
    });
    sim.disk().process_kill(1);
    assert_eq!(offset_after_reopening(&sim, consumer(1)), Some(5));
}

#[test]
fn unreadable_offsets_return_an_error_instead_of_none() {
    simulate(7, async |sim| {
        closed_log_with_offset(sim, 4).await;
        let fault = fail_offsets_file_opens(sim);
        let log = open(sim.platform(), small_segment_config()).await;
        let error = log.consumer_offset(consumer(1)).unwrap_err();
        assert!(matches!(error, OffsetError::Unreadable(_)), "{error}");
        let error = log.store_offset(consumer(1), 1, Ack::Durable).await.unwrap_err();
        assert!(matches!(error, OffsetError::Unreadable(_)), "{error}");
        let next = log.poll(query(From::Next(consumer(1)), 1, 1)).await.map(drop).unwrap_err();
        assert!(matches!(next, PollError::Offsets(_)), "{next}");
        assert_eq!(poll_one(&log, From::First).await.message_count, 1);
        sim.disk().lift(fault);
        log.close().await.unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(4));
        log.close().await.unwrap();
    });
}

#[test]
fn the_offsets_file_survives_one_damaged_slot_and_reports_damage_to_both() {
    simulate(8, async |sim| {
        let log = log_with_messages(sim, 10).await;
        log.store_offset(consumer(1), 1, Ack::Durable).await.unwrap();
        log.store_offset(consumer(1), 2, Ack::Durable).await.unwrap();
        log.close().await.unwrap();
        // The first store created the file and wrote slot A. The second store wrote slot B.
        sim.disk().flip_bit(partition_file(OFFSETS_FILE), 4096 + 60, 0).unwrap();
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(1));
        assert!(report.damage.is_empty());
        log.close().await.unwrap();
        sim.disk().flip_bit(partition_file(OFFSETS_FILE), 60, 0).unwrap();
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), None);
        assert_eq!(report.damage, [OpenDamage::ConsumerOffsets]);
        log.store_offset(consumer(1), 3, Ack::Durable).await.unwrap();
        log.close().await.unwrap();
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert_eq!((log.consumer_offset(consumer(1)).unwrap(), report.damage.len()), (Some(3), 0));
        log.close().await.unwrap();
    });
}

#[test]
fn an_empty_zeroed_or_oversized_offsets_file_is_reported_as_damaged() {
    for len in [0, 100, 8192, (32 << 20) + 1] {
        simulate(8, async |sim| {
            log_with_messages(sim, 10).await.close().await.unwrap();
            sim.disk().put(partition_file(OFFSETS_FILE), &vec![0; len]).unwrap();
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            assert_eq!(report.damage, [OpenDamage::ConsumerOffsets], "{len} bytes");
            log.close().await.unwrap();
        });
    }
}

#[test]
fn offset_files_of_apache_iggy_are_imported() {
    simulate(9, async |sim| {
        log_with_messages(sim, 50).await.close().await.unwrap();
        let dir = partition_file("offsets");
        let put = |path: &str, bytes: &[u8]| sim.disk().put(dir.join(path), bytes).unwrap();
        put("consumers/7", &OffsetRecord { offset: 41 }.encode());
        put("consumers/8", &900_u64.to_le_bytes());
        put("consumers/9", &[1; 16]);
        put("consumers/notes", b"hello");
        put("groups/7", &OffsetRecord { offset: 3 }.encode());
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert!(report.ignored.is_empty(), "{report:?}");
        let stored_offsets = |log: &Log| {
            [consumer(7), consumer(8), consumer(9), consumer_group(7)]
                .map(|key| log.consumer_offset(key).unwrap())
        };
        let wanted = [Some(41), Some(49), None, Some(3)];
        assert_eq!(stored_offsets(&log), wanted);
        log.delete_offset(consumer_group(7), Ack::Durable).await.unwrap();
        log.close().await.unwrap();
        // From now on Corelog's own offsets file applies, and the imported files are ignored.
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(stored_offsets(&log), [wanted[0], wanted[1], None, None]);
        log.close().await.unwrap();
    });
}

#[test]
fn a_poll_from_next_continues_after_the_stored_offset() {
    simulate(10, async |sim| {
        let log = log_with_messages(sim, 10).await;
        let make_query = |from, messages| PollQuery {
            commit: Some(consumer(1)),
            ..PollQuery::new(from, messages, 1 << 20)
        };
        let mut served = Vec::new();
        loop {
            let polled = log.poll(make_query(From::Next(consumer(1)), 3)).await.unwrap();
            if polled.messages == 0 {
                break;
            }
            served.extend(polled.first_offset.unwrap()..polled.next_offset);
            assert!(served.len() <= 10, "{served:?}");
            assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(polled.next_offset - 1));
        }
        assert_eq!(served, (0..10).collect::<Vec<_>>());
        // A committing poll of earlier messages does not move the offset back, but an explicit
        // store does.
        log.poll(make_query(From::First, 2)).await.unwrap();
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(9));
        log.store_offset(consumer(1), 4, Ack::Appended).await.unwrap();
        let polled = log.poll(query(From::Next(consumer(1)), 1, 1)).await.unwrap();
        assert_eq!(polled.first_offset, Some(5));
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(4), "this poll stores nothing");
        // A consumer without a stored offset begins at the start of the log.
        let polled = log.poll(query(From::Next(consumer_group(1)), 1, 1)).await.unwrap();
        assert_eq!(polled.first_offset, Some(0));
        log.close().await.unwrap();
    });
}

#[test]
fn a_waiting_poll_returns_on_the_first_message_or_on_timeout() {
    simulate(11, async |sim| {
        let log = log_with_messages(sim, 2).await;
        let make_query =
            |max_wait| PollQuery { max_wait, ..PollQuery::new(From::Offset(2), 9, 1 << 20) };
        let before = sim.clock().now_us();
        let polled = log.poll(make_query(Duration::from_millis(300))).await.unwrap();
        assert_eq!(polled.messages, 0);
        assert!(sim.clock().now_us() - before >= 300_000);

        let writer = log.clone();
        spawn_after(sim, Duration::from_secs(5), async move {
            append(&writer, &batch(7, &[10]), Ack::Appended);
        });
        let before = sim.clock().now_us();
        let polled = log.poll(make_query(Duration::from_secs(3_600))).await.unwrap();
        assert_eq!((polled.messages, polled.first_offset), (1, Some(2)));
        assert!(sim.clock().now_us() - before < 6_000_000);

        // A close does not wait for a waiting poll.
        let reader = log.clone();
        let query = PollQuery { from: From::Offset(3), ..make_query(Duration::from_secs(3_600)) };
        let result = spawn_task(sim, async move { reader.poll(query).await.map(|it| it.messages) });
        sim.clock().sleep(Duration::from_millis(1)).await;
        let before = sim.clock().now_us();
        log.close().await.unwrap();
        sim.clock().sleep(Duration::from_millis(1)).await;
        assert!(sim.clock().now_us() - before < 60_000_000);
        let result = result.take().expect("the poll has returned");
        assert!(matches!(result, Ok(0) | Err(PollError::Closed)), "{result:?}");
    });
}

#[test]
fn awaited_commits_keep_one_handle_and_still_reach_a_file_that_was_replaced_or_removed() {
    let sim = Sim::new(1);
    let disk = sim.disk();
    let path = partition_file(OFFSETS_FILE);
    sim.run(async {
        let log = log_with_messages(&sim, 10).await;
        let commit = async |offset| {
            log.store_offset(consumer(1), offset, Ack::Durable).await.unwrap();
            let stored = OffsetFile::decode(&disk.durable_contents(&path).unwrap(), None).unwrap();
            assert_eq!(stored.table.entries[0].offset, offset);
        };
        commit(0).await;
        let files_before = disk.open_files();
        let writes_and_syncs = || [IoOp::Write, IoOp::Sync].map(|op| disk.count(op));
        let [writes, syncs] = writes_and_syncs();
        for offset in 1..=5 {
            commit(offset).await;
            assert_eq!(disk.open_files(), files_before + 1);
        }
        assert_eq!(writes_and_syncs(), [writes + 5, syncs]);
        let copy = disk.contents(&path).unwrap();
        disk.delete(&path).unwrap();
        disk.put(&path, &copy).unwrap();
        commit(6).await;
        disk.delete(&path).unwrap();
        commit(7).await;
        commit(8).await;
        log.close().await.unwrap();
        sim.clock().sleep(Duration::from_millis(10)).await;
        assert_eq!(disk.open_files(), 0);
    });
}
