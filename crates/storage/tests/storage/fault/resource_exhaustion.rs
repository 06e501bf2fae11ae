//! Running out of disk space or descriptors. Appends are refused with a specific error before they
//! use an offset, and work again without reopening once the shortage ends.

use crate::common::*;
use corelog_storage::{CloseError, OffsetError, OpenError};

fn append_error(reply: &AppendReply) -> Option<AppendError> {
    reply.get().expect("answered").err()
}

/// Opens `count` partitions on one shard, each with an empty model.
async fn open_with_models(sim: &Sim, count: usize, config: &LogConfig) -> Vec<(Log, LogModel)> {
    let logs = open_partitions(&default_shared(sim), count, config).await;
    logs.into_iter().map(|log| (log, LogModel::default())).collect()
}

/// Appends `each` batches to every log at once. Returns the number that were refused for lack of
/// space.
async fn append_and_count_refusals(logs: &mut [(Log, LogModel)], each: u64, tag: u64) -> u64 {
    let mut calls = Vec::new();
    for i in 0..each {
        for (number, (log, _)) in logs.iter().enumerate() {
            let bytes =
                batch(tag + i * 10 + number as u64, &[if i % 3 == 0 { 90_000 } else { 20_000 }]);
            let reply = append(log, &bytes, Ack::Written);
            calls.push((number, bytes, reply));
        }
    }
    for (log, _) in logs.iter() {
        log.flush(Ack::Durable).await.unwrap();
    }
    let mut full = 0;
    for (number, bytes, reply) in calls {
        match reply.get().expect("a flush covers it") {
            Ok(appended) => {
                let model = &mut logs[number].1;
                assert_eq!(appended.base_offset, model.end_offset(), "offsets have no gap");
                model.push(bytes, appended);
            }
            Err(AppendError::StorageFull(error)) => {
                assert!(error.is_full());
                full += 1;
            }
            Err(error) => panic!("{error}"),
        }
    }
    full
}

#[test]
fn appends_to_several_partitions_are_refused_until_space_returns() {
    for (seed, enforce_fsync, preallocate_segments) in
        [(1, false, false), (2, true, false), (3, false, true), (4, true, true)]
    {
        simulate(seed, async |sim| {
            let config =
                LogConfig { enforce_fsync, preallocate_segments, ..small_segment_config() };
            let mut logs = open_with_models(sim, 3, &config).await;
            assert_eq!(append_and_count_refusals(&mut logs, 3, 0).await, 0);
            for round in 1..4 {
                // Leave a little space each round, so that it runs out both when extending a
                // segment and when creating one.
                sim.disk().set_capacity(sim.disk().used() + round * 300_000);
                let full = append_and_count_refusals(&mut logs, 30, round * 1_000).await;
                assert!(full > 10, "round {round}: {full}");
                for (log, model) in &logs {
                    assert!(log.fault().is_none());
                    let end = log.watermarks().appended();
                    assert_eq!(end, model.end_offset(), "no offset was used");
                    model.assert_matches(log, &mut Rng::new(seed)).await;
                }
                sim.disk().set_capacity(u64::MAX);
                let full = append_and_count_refusals(&mut logs, 12, round * 5_000).await;
                assert_eq!(full, 0, "round {round}");
            }
            for (log, model) in &logs {
                model.assert_matches(log, &mut Rng::new(seed)).await;
                log.close().await.unwrap();
            }
            let sizes: u64 = logs.iter().flat_map(|l| &l.1.batches).map(|b| b.0.len() as u64).sum();
            assert!(sim.disk().used() < sizes + (1 << 20), "nothing reserved is left behind");
            for (number, (_, model)) in logs.iter().enumerate() {
                let opening =
                    Log::open(default_shared(sim), partition_location(number), config.clone());
                let (log, report) = opening.await.unwrap();
                assert_eq!(report.damage, []);
                model.assert_matches(&log, &mut Rng::new(seed)).await;
            }
        });
    }
}

/// If `fallocate` fails with `ENOSPC` or `EDQUOT`, only the append is refused. Any other error
/// poisons the partition.
#[test]
fn an_allocation_error_poisons_the_partition_unless_the_disk_is_full() {
    for (code, is_full) in [
        (errno::ENOSPC, true),
        (errno::EDQUOT, true),
        (errno::EIO, false),
        (errno::EROFS, false),
        (errno::EINVAL, false),
    ] {
        for enforce_fsync in [false, true] {
            simulate(code as u64, async |sim| {
                let config = LogConfig { enforce_fsync, ..LogConfig::default() };
                let log = open(sim.platform(), config).await;
                let fault = sim.disk().inject(Fault::fail(code).of(IoOp::Allocate).for_ever());
                let reply = append(&log, &batch(1, &[10]), Ack::Written);
                let _ = log.flush(Ack::Written).await;
                let error = append_error(&reply).expect("there is no space");
                assert!(error.to_string().contains(".log"), "{error}");
                assert_eq!(log.watermarks().appended(), 0, "no offset was used");
                assert_eq!(log.fault().is_some(), !is_full, "{error}");
                match (is_full, &error) {
                    (true, AppendError::StorageFull(_)) => {}
                    (false, AppendError::Poisoned(_)) => {}
                    _ => panic!("{code}: {error}"),
                }
                sim.disk().lift(fault);
                let reply = append(&log, &batch(2, &[10]), Ack::Written);
                let _ = log.flush(Ack::Written).await;
                assert_eq!(reply.ok().map(|a| a.base_offset), is_full.then_some(0));
            });
        }
    }
}

/// A write can fail with `ENOSPC` although its space was reserved (thin provisioning, snapshots).
/// This poisons the partition instead of only refusing the append.
#[test]
fn enospc_when_writing_to_reserved_space_poisons_the_partition() {
    for enforce_fsync in [false, true] {
        simulate(5, async |sim| {
            let config = LogConfig { enforce_fsync, ..LogConfig::default() };
            let log = open(sim.platform(), config).await;
            append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
            sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Write).on(".log"));
            let reply = append(&log, &batch(2, &[10]), Ack::Written);
            assert!(log.flush(Ack::Written).await.is_err());
            assert!(matches!(append_error(&reply), Some(AppendError::Poisoned(_))));
            assert_eq!(log.readable_end(), 1);
        });
    }
}

#[test]
fn io_errors_never_remove_or_truncate_durable_data() {
    let ops = [IoOp::Write, IoOp::Sync, IoOp::Allocate, IoOp::SetLen, IoOp::Open, IoOp::SyncDir];
    for code in [errno::ENOSPC, errno::EIO] {
        for op in ops {
            for nth in 1..6 {
                let sim = Sim::new(nth);
                let before = sim.run(async {
                    let (log, _) = filled_log(&sim, 25).await;
                    let before = files_ending_with(&sim, ".log");
                    sim.disk().inject(Fault::fail(code).of(op).from_nth(nth).for_ever());
                    for tag in 25..60 {
                        append(&log, &batch(tag, &[60_000]), Ack::Durable);
                        let _ = log.flush(Ack::Durable).await;
                    }
                    let _ = log.close().await;
                    before
                });
                for (path, bytes) in before {
                    let used = bytes.iter().rposition(|b| *b != 0).unwrap() + 1;
                    let now = sim.disk().contents(&path).expect("it is there");
                    assert!(now.len() >= used && now[..used] == bytes[..used], "{op:?} {code}");
                }
            }
        }
    }
}

/// Appends to a log while descriptors may be exhausted, and closes it. Returns false if the append
/// was refused because the consumer offsets could not be read yet.
async fn try_append_and_close(log: Log) -> bool {
    let reply = append(&log, &batch(1, &[10]), Ack::Durable);
    log.flush(Ack::Durable).await.unwrap();
    let refused = reply.get().and_then(Result::err);
    if let Some(refused) = &refused {
        assert!(matches!(refused, AppendError::Offsets(_)), "{refused}");
    } else if let Err(error) = log.store_offset(consumer(1), 0, Ack::Durable).await {
        let OffsetError::Io(error) = error else { panic!("{error}") };
        assert!(error.is_out_of_files(), "{error}");
    }
    if let Err(error) = log.close().await {
        // The close was not clean and reports why, but it has released its handles.
        let CloseError::Io(error) = error else { panic!("{error}") };
        assert!(error.is_out_of_files(), "{error}");
    }
    refused.is_none()
}

/// Descriptors run out at every point that opens a file. The errors are typed and include the path,
/// no data is lost, and everything works again once descriptors are available.
#[test]
fn descriptor_exhaustion_returns_typed_errors_and_is_recoverable() {
    simulate(6, async |sim| {
        let limits = SharedLimits { cache_bytes: 0, open_files: 2, ..SharedLimits::default() };
        let shared = Shared::new(sim.platform().clone(), limits);
        let log = open_at(&shared, default_location(), small_segment_config()).await;
        let mut model = LogModel::default();
        let mut rng = Rng::new(6);
        let mut appends = 0;
        let mut polls = 0;
        let mut opens = 0;
        let mut unread = 0;
        for round in 0..60_u64 {
            let few = sim.disk().open_files() + rng.below(3) as usize;
            sim.disk().set_open_files_max(few);
            for tag in 0..4 {
                let bytes = batch(round * 100 + tag, &[100_000]);
                let reply = append(&log, &bytes, Ack::Written);
                log.flush(Ack::Written).await.unwrap();
                match reply.get().unwrap() {
                    Ok(appended) => model.push(bytes, appended),
                    // There is no descriptor for the next segment, or for reopening the active one
                    // after its handle was released.
                    Err(AppendError::NoSegment(error) | AppendError::NoFile(error)) => {
                        let code = error.source.raw_os_error();
                        assert_eq!(code, Some(errno::EMFILE), "{error}");
                        appends += 1;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
            let offset = rng.below(model.end_offset());
            match poll(&log, From::Offset(offset), 1, 1).await {
                Ok(got) => assert_eq!(got.batches()[0].header().base_offset, offset),
                Err(PollError::Io(error)) => {
                    assert_eq!((error.op, error.source.raw_os_error()), (IoOp::Open, Some(24)));
                    polls += 1;
                }
                Err(error) => panic!("{error}"),
            }
            let other =
                Location { dir: partition_file(format!("o{}", round % 3)), ..default_location() };
            match Log::open(shared.clone(), other, small_segment_config()).await {
                Ok((other, _)) => unread += u32::from(!try_append_and_close(other).await),
                Err(OpenError::Io(error)) => {
                    assert_eq!((error.op, error.source.raw_os_error()), (IoOp::Open, Some(24)));
                    opens += 1;
                }
                Err(error) => panic!("{error}"),
            }
            sim.disk().set_open_files_max(usize::MAX);
            if round % 10 == 9 {
                model.assert_matches(&log, &mut rng).await;
            }
        }
        let counts = [appends, polls, opens, unread];
        assert!(appends > 2 && polls > 5 && opens > 5 && unread > 0, "{counts:?}");
        assert!(log.fault().is_none());
        log.close().await.unwrap();
        let log = open(sim.platform(), small_segment_config()).await;
        model.assert_matches(&log, &mut rng).await;
    });
}

#[test]
fn a_failed_preallocation_frees_its_blocks_for_other_partitions() {
    simulate(1, async |sim| {
        let config = LogConfig { preallocate_segments: true, ..LogConfig::default() };
        let mut logs = open_with_models(sim, 2, &config).await;
        sim.disk().set_capacity(4 << 20);
        assert_eq!(append_and_count_refusals(&mut logs[..1], 1, 0).await, 0);
        assert_eq!(append_and_count_refusals(&mut logs[1..], 1, 100).await, 0);
    });
}
