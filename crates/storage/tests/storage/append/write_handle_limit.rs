//! Partitions that share a few file handles for appending. An idle partition is *parked*: it closes
//! its handle and reopens the file when needed. Parking must have no visible effect other than
//! fewer open descriptors.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

use crate::common::*;
use corelog_storage::{CloseError, Notice, Observer};

fn partition_location(number: usize) -> Location {
    let dir = PathBuf::from(format!("/streams/1/topics/2/partitions/{number}"));
    Location { dir, ..default_location() }
}

/// An observer that records the path of each `Notice::NoFile`.
#[derive(Default)]
struct ReopenFailureRecorder(RefCell<Vec<PathBuf>>);

impl Observer for ReopenFailureRecorder {
    fn notice(&self, notice: &Notice<'_>) {
        if let Notice::NoFile(error) = notice {
            self.0.borrow_mut().push(error.path.clone());
        }
    }
}

fn first_segment_path(number: usize) -> PathBuf {
    partition_location(number).dir.join(format!("{:020}.log", 0))
}

/// Opens `count` partitions on one shard, with at most `active_files` handles for appending.
async fn open_partitions(
    platform: &SimPlatform,
    count: usize,
    active_files: usize,
    config: &LogConfig,
) -> (Vec<Log>, Shared<SimPlatform>) {
    open_partitions_with_observer(platform, count, active_files, config, &Rc::default()).await
}

async fn open_partitions_with_observer(
    platform: &SimPlatform,
    count: usize,
    active_files: usize,
    config: &LogConfig,
    observer: &Rc<ReopenFailureRecorder>,
) -> (Vec<Log>, Shared<SimPlatform>) {
    let limits = SharedLimits { active_files, cache_bytes: 64 << 10, ..SharedLimits::default() };
    let shared = Shared::new(platform.clone(), limits)
        .observed_by(Rc::<ReopenFailureRecorder>::clone(observer));
    let mut logs = Vec::new();
    for number in 0..count {
        let opened = Log::open(shared.clone(), partition_location(number), config.clone()).await;
        logs.push(opened.unwrap().0);
    }
    (logs, shared)
}

/// Sleeps long enough for all in-flight I/O to complete.
async fn wait_for_io(platform: &SimPlatform) {
    platform.clock().sleep(Duration::from_millis(50)).await;
}

async fn close_all(logs: &[Log]) {
    for log in logs {
        log.close().await.unwrap();
    }
}

/// The appends sent to one partition: each batch, its acknowledgement level and its reply.
type SentAppends = Vec<(Bytes, Ack, AppendReply)>;

fn config_for_seed(seed: u64) -> LogConfig {
    LogConfig { enforce_fsync: seed.is_multiple_of(3), ..small_segment_config() }
}

/// Appends to random partitions, with an occasional flush, poll or pause.
async fn run_random_workload(
    platform: &SimPlatform,
    logs: &[Log],
    rng: &mut Rng,
    sent: &mut [SentAppends],
) {
    for _ in 0..rng.between(50, 300) {
        let number = rng.index(logs.len());
        let log = &logs[number];
        match rng.below(10) {
            0 => log.flush([Ack::Written, Ack::Durable][rng.index(2)]).await.unwrap(),
            1 => {
                let from = rng.below(log.readable_end() + 1);
                poll(log, From::Offset(from), 3, 5_000).await.unwrap();
            }
            2 => platform.clock().sleep(Duration::from_micros(rng.below(9_000))).await,
            _ => {
                let bytes = random_batch(rng, 40_000);
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
                sent[number].push((bytes.clone(), ack, append(log, &bytes, ack)));
            }
        }
    }
}

/// Checks that the log holds the acknowledged batches in order, and no batch that was never sent. A
/// batch may be missing only if `must_survive` is false for its acknowledgement level.
async fn assert_log_matches_appends(
    log: &Log,
    sent: &SentAppends,
    must_survive: impl Fn(Ack) -> bool,
    what: &str,
) {
    let mut next = 0;
    let mut found = Vec::new();
    while next < log.watermarks().appended() {
        let got = poll(log, From::Offset(next), u32::MAX, 1 << 20).await.unwrap();
        for batch in got.batches() {
            assert_eq!(batch.header().base_offset, next, "{what}: dense");
            next = batch.header().end_offset().unwrap();
            found.push((batch.header().base_offset, batch.bytes()[256..].to_vec()));
        }
    }
    let mut last = None;
    for (bytes, ack, reply) in sent {
        let index = found.iter().position(|(_, frames)| frames[..] == bytes[256..]);
        let Some(Appended { base_offset, .. }) = reply.ok() else { continue };
        match index {
            Some(index) => assert_eq!(found[index].0, base_offset, "{what}: moved"),
            None => {
                assert!(!must_survive(*ack), "{what}: acknowledged batch at {base_offset} is lost")
            }
        }
        assert!(last < Some(base_offset), "{what}: order");
        last = Some(base_offset);
    }
    let known = |frames: &[u8]| sent.iter().any(|(bytes, _, _)| bytes[256..] == frames[..]);
    assert!(found.iter().all(|(_, frames)| known(frames)), "{what}: never appended");
}

#[test]
fn ten_partitions_share_two_file_handles() {
    for seed in 0..30 {
        let sim = Sim::new(seed);
        let config = config_for_seed(seed);
        sim.run(async {
            let platform = sim.platform();
            let mut rng = Rng::new(seed);
            let (logs, shared) = open_partitions(platform, 10, 2, &config).await;
            wait_for_io(platform).await;
            assert!(shared.active_handles() <= 2, "seed {seed}: after opening");
            let mut sent = vec![SentAppends::new(); logs.len()];
            run_random_workload(platform, &logs, &mut rng, &mut sent).await;
            for log in &logs {
                log.flush(Ack::Durable).await.unwrap();
                assert!(shared.active_handles() <= 2, "seed {seed}");
            }
            for ((log, sent), number) in logs.iter().zip(&sent).zip(0..) {
                assert!(sent.iter().all(|(_, _, reply)| reply.ok().is_some()), "seed {seed}");
                assert_log_matches_appends(
                    log,
                    sent,
                    |_| true,
                    &format!("seed {seed}, partition {number}"),
                )
                .await;
            }
            wait_for_io(platform).await;
            // Subtract the read handles (`open_handles`), which have their own limit.
            let open = sim.disk().open_files() - shared.open_handles();
            assert!(open <= 2, "seed {seed}: {open} files");
            close_all(&logs).await;
            assert_eq!((shared.active_handles(), sim.disk().open_files()), (0, 0), "seed {seed}");
        });
    }
}

#[test]
fn a_crash_loses_no_acknowledged_batch_when_partitions_share_one_handle() {
    for seed in 0..60 {
        let sim = Sim::new(seed);
        let config = config_for_seed(seed);
        let mut rng = Rng::new(seed);
        let mut sent = vec![SentAppends::new(); 5];
        let until = Duration::from_micros(rng.between(2_000, 120_000));
        sim.run(async {
            let platform = sim.platform();
            let (logs, _) = open_partitions(platform, 5, 1, &config).await;
            let mut workload =
                std::pin::pin!(run_random_workload(platform, &logs, &mut rng, &mut sent));
            let mut crash = std::pin::pin!(platform.clock().sleep(until));
            std::future::poll_fn(|cx| match workload.as_mut().poll(cx) {
                std::task::Poll::Pending => crash.as_mut().poll(cx),
                done => done,
            })
            .await;
        });
        let is_power_cut = seed.is_multiple_of(2);
        if is_power_cut {
            sim.disk().power_cut(seed)
        } else {
            sim.disk().process_kill(seed)
        }
        sim.run(async {
            let (logs, _) = open_partitions(sim.platform(), 5, 1, &config).await;
            for ((log, sent), number) in logs.iter().zip(&sent).zip(0..) {
                let must_survive = |ack| match is_power_cut {
                    true => ack == Ack::Durable || config.enforce_fsync,
                    false => ack != Ack::Appended || config.enforce_fsync,
                };
                assert_log_matches_appends(
                    log,
                    sent,
                    must_survive,
                    &format!("seed {seed}, partition {number}"),
                )
                .await;
            }
            close_all(&logs).await;
        });
    }
}

#[test]
fn appends_are_refused_without_data_loss_while_the_file_cannot_be_reopened() {
    let sim = Sim::new(1);
    let config = LogConfig::default();
    sim.run(async {
        let platform = sim.platform();
        let observer = Rc::default();
        let (logs, _) = open_partitions_with_observer(platform, 2, 1, &config, &observer).await;
        let one = batch(1, &[1000]);
        let other = batch(2, &[1000]);
        append_and_flush(&logs[0], &one, Ack::Written).await;
        append_and_flush(&logs[1], &other, Ack::Written).await;
        wait_for_io(platform).await;
        let fault = Fault::fail(errno::EACCES).of(IoOp::Open).on("partitions/0/").for_ever();
        let fault = sim.disk().inject(fault);
        // Partition 0 has given up its file handle with data still unsynced, so a durable flush
        // must reopen the file.
        let flushed = logs[0].flush(Ack::Durable).await;
        assert!(matches!(flushed, Err(AppendError::NoFile(_))), "{flushed:?}");
        let refused = append(&logs[0], &batch(3, &[1000]), Ack::Appended);
        wait_for_io(platform).await;
        assert!(matches!(refused.get(), Some(Err(AppendError::NoFile(_)))), "{:?}", refused.get());
        assert_eq!(logs[0].watermarks().appended(), 1, "no offset was used");
        assert_eq!(
            *observer.0.borrow(),
            [(); 2].map(|()| first_segment_path(0)),
            "each attempt is reported"
        );
        append_and_flush(&logs[1], &batch(4, &[10]), Ack::Durable).await;
        sim.disk().lift(fault);
        logs[0].flush(Ack::Durable).await.unwrap();
        let appended = append_and_flush(&logs[0], &batch(5, &[1000]), Ack::Durable).await;
        assert_eq!(appended.base_offset, 1);
        close_all(&logs).await;
    });
}

/// If closing the file fails, the error is returned and the partition is still closed: it holds no
/// handle and no longer counts as open.
#[test]
fn a_partition_is_closed_even_if_closing_its_file_fails() {
    let sim = Sim::new(1);
    let config = LogConfig::default();
    sim.run(async {
        let (logs, shared) = open_partitions(sim.platform(), 2, 2, &config).await;
        for log in &logs {
            append_and_flush(log, &batch(1, &[1000]), Ack::Written).await;
        }
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Close).on("0.log"));
        let closed = logs[0].close().await;
        let Err(CloseError::Io(error)) = closed else { panic!("{closed:?}") };
        assert_eq!((error.op, &error.path), (IoOp::Close, &first_segment_path(0)));
        assert_eq!((shared.open_partitions(), shared.active_handles()), (1, 1));
        logs[1].close().await.unwrap();
        assert_eq!((shared.open_partitions(), shared.active_handles()), (0, 0));
    });
}

#[test]
fn a_hung_write_does_not_block_partitions_that_share_the_other_handles() {
    let sim = Sim::new(2);
    let config = LogConfig::default();
    sim.run(async {
        let platform = sim.platform();
        let (logs, shared) = open_partitions(platform, 4, 2, &config).await;
        let hang = sim.disk().inject(Fault::stall().of(IoOp::Write).on("partitions/3/").for_ever());
        let hung = append(&logs[3], &batch(9, &[100]), Ack::Written);
        for tag in 0..30 {
            append_and_flush(&logs[tag as usize % 3], &batch(tag, &[100]), Ack::Written).await;
            assert!(shared.active_handles() <= 2);
        }
        assert!(hung.get().is_none());
        sim.disk().lift(hang);
        logs[3].flush(Ack::Written).await.unwrap();
        assert!(hung.ok().is_some());
        close_all(&logs).await;
    });
}

#[test]
fn idle_partitions_release_their_handles_when_descriptors_run_out() {
    let sim = Sim::new(3);
    let config = LogConfig::default();
    sim.run(async {
        let platform = sim.platform();
        sim.disk().set_open_files_max(12);
        let (logs, shared) = open_partitions(platform, 30, 1000, &config).await;
        for (log, tag) in logs.iter().zip(0..) {
            append_and_flush(log, &batch(tag, &[100]), Ack::Written).await;
        }
        assert!((1..=12).contains(&shared.active_handles()), "{}", shared.active_handles());
        close_all(&logs).await;
    });
}

/// The descriptors run out during a close, before its last manifest write or its directory sync.
/// Closing one idle handle is not enough.
#[test]
fn a_close_takes_as_many_descriptors_from_idle_partitions_as_it_needs() {
    for manifest_write in [1, 2] {
        let sim = Sim::new(3);
        let config = LogConfig::default();
        sim.run(async {
            let platform = sim.platform();
            let (logs, shared) = open_partitions(platform, 10, 10, &config).await;
            append_and_flush(&logs[0], &batch(1, &[100]), Ack::Written).await;
            let stall = Fault::stall().of(IoOp::Write).on("manifest").from_nth(manifest_write);
            let stall = sim.disk().inject(stall);
            let log = logs[0].clone();
            let closed = Rc::new(RefCell::new(None));
            let result = Rc::clone(&closed);
            platform.spawn().spawn(async move { _ = result.replace(Some(log.close().await)) });
            wait_for_io(platform).await;
            assert_eq!(sim.disk().hits(stall), 1);
            sim.disk().set_open_files_max(sim.disk().open_files() - 4);
            sim.disk().lift(stall);
            wait_for_io(platform).await;
            assert!(matches!(*closed.borrow(), Some(Ok(()))), "{closed:?}");
            assert_eq!(shared.active_handles(), 5, "no more handles were closed than needed");
        });
    }
}

#[test]
fn hung_manifests_delay_neither_a_durable_offset_nor_for_ever_the_marks_of_others() {
    let sim = Sim::new(5);
    let config = LogConfig::default();
    sim.run(async {
        let platform = sim.platform();
        let (logs, _) = open_partitions(platform, 9, 2, &config).await;
        for log in &logs {
            append_and_flush(log, &batch(1, &[100]), Ack::Durable).await;
        }
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).on("manifest").for_ever());
        platform.clock().sleep(Duration::from_secs(2)).await;
        logs[8].store_offset(consumer(1), 0, Ack::Durable).await.unwrap();
        for hung in [4, 8, 9] {
            assert_eq!(sim.disk().hits(stall), hung);
            platform.clock().sleep(Duration::from_secs(5)).await;
        }
    });
}

/// Each partition has its own timers for the durable mark and the consumer offsets, and they may all
/// expire together.
#[test]
fn many_partitions_store_their_marks_and_offsets_with_few_descriptors() {
    let sim = Sim::new(5);
    let config = LogConfig::default();
    sim.run(async {
        let platform = sim.platform();
        let (logs, _) = open_partitions(platform, 40, 2, &config).await;
        for log in &logs {
            append_and_flush(log, &batch(1, &[100]), Ack::Durable).await;
            log.store_offset(consumer(1), 0, Ack::Appended).await.unwrap();
        }
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).for_ever());
        platform.clock().sleep(Duration::from_secs(3)).await;
        assert_eq!(sim.disk().open_files(), 2 + 4);
        sim.disk().lift(stall);
        platform.clock().sleep(Duration::from_secs(3)).await;
    });
    sim.disk().power_cut(5);
    sim.run(async {
        let (logs, _) = open_partitions(sim.platform(), 40, 2, &config).await;
        assert!(logs.iter().all(|log| log.consumer_offset(consumer(1)).unwrap() == Some(0)));
    });
}

#[test]
fn a_close_syncs_a_partition_that_released_its_handle_but_not_an_unchanged_one() {
    let sim = Sim::new(4);
    let config = LogConfig::default();
    sim.run(async {
        let platform = sim.platform();
        let (logs, _) = open_partitions(platform, 3, 1, &config).await;
        for (log, tag) in logs.iter().zip(0..) {
            append_and_flush(log, &batch(tag, &[3000]), Ack::Written).await;
        }
        close_all(&logs).await;
        for number in 0..3 {
            let log = partition_location(number).dir.join(format!("{:020}.log", 0));
            let bytes = sim.disk().durable_contents(log).unwrap();
            assert_eq!(batch_offsets_in(&bytes), [0], "durable, and truncated to its length");
        }
        let changes = [IoOp::Write, IoOp::Sync, IoOp::SetLen, IoOp::SyncDir];
        let count = || changes.map(|op| sim.disk().count(op));
        let before = count();
        let (logs, _) = open_partitions(platform, 3, 1, &config).await;
        close_all(&logs).await;
        let after = count();
        assert_eq!(before[0], after[0], "no write");
        assert_eq!(before[1], after[1], "no sync");
        assert_eq!(before[3], after[3], "no sync of a directory");
    });
}

#[test]
fn waiting_for_a_handle_does_not_wait_for_another_partitions_flush_timer() {
    let sim = Sim::new(5);
    let config = LogConfig { flush_after: Duration::from_secs(60), ..LogConfig::default() };
    sim.run(async {
        let platform = sim.platform();
        let (logs, _) = open_partitions(platform, 5, 1, &config).await;
        let send = |log| append(log, &batch(1, &[100]), Ack::Appended);
        let replies: Vec<AppendReply> = logs.iter().map(send).collect();
        platform.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(replies.iter().filter_map(AppendReply::ok).count(), 5, "all at once");
        for log in &logs {
            let reply = send(log);
            platform.clock().sleep(Duration::from_secs(1)).await;
            assert!(reply.ok().is_some(), "one after the other");
        }
        close_all(&logs).await;
    });
}
