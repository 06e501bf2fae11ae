//! Partitions that share a few file handles for appending. An idle partition is *parked*: it closes
//! its handle and reopens the file when needed. Parking must have no visible effect other than
//! fewer open descriptors.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

use crate::common::*;
use corelog_storage::{CloseError, Notice, Observer};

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
async fn open_logs(
    sim: &Sim,
    count: usize,
    active_files: usize,
    config: &LogConfig,
) -> (Vec<Log>, Shared<SimPlatform>) {
    let shared = shard_with_handle_limit(sim, active_files);
    (open_partitions(&shared, count, config).await, shared)
}

fn shard_with_handle_limit(sim: &Sim, active_files: usize) -> Shared<SimPlatform> {
    let limits = SharedLimits { active_files, cache_bytes: 64 << 10, ..SharedLimits::default() };
    Shared::new(sim.platform().clone(), limits)
}

/// Sleeps long enough for all in-flight I/O to complete.
async fn wait_for_io(sim: &Sim) {
    sim.clock().sleep(Duration::from_millis(50)).await;
}

fn config_for_seed(seed: u64) -> LogConfig {
    LogConfig { enforce_fsync: seed.is_multiple_of(3), ..small_segment_config() }
}

/// Appends to random partitions, with an occasional flush, poll or pause.
async fn run_random_workload(sim: &Sim, logs: &[Log], rng: &mut Rng, sent: &mut [AppendHistory]) {
    for _ in 0..rng.between(50, 300) {
        let number = rng.index(logs.len());
        let log = &logs[number];
        match rng.below(10) {
            0 => log.flush([Ack::Written, Ack::Durable][rng.index(2)]).await.unwrap(),
            1 => {
                let from = rng.below(log.readable_end() + 1);
                poll(log, From::Offset(from), 3, 5_000).await.unwrap();
            }
            2 => sim.clock().sleep(Duration::from_micros(rng.below(9_000))).await,
            _ => {
                let bytes = random_batch(rng, 40_000);
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
                sent[number].append(log, bytes, ack);
            }
        }
    }
}

/// Checks that each log holds its first appends, among them all that reached `least`.
async fn assert_logs_match(logs: &[Log], sent: &[AppendHistory], least: Ack, seed: u64) {
    for (number, (log, sent)) in logs.iter().zip(sent).enumerate() {
        sent.check_log_from(log, 0, least, &format!("seed {seed}, partition {number}")).await;
    }
}

#[test]
fn ten_partitions_share_two_file_handles() {
    for seed in 0..30 {
        let sim = Sim::new(seed);
        let config = config_for_seed(seed);
        sim.run(async {
            let mut rng = Rng::new(seed);
            let (logs, shared) = open_logs(&sim, 10, 2, &config).await;
            wait_for_io(&sim).await;
            assert!(shared.active_handles() <= 2, "seed {seed}: after opening");
            let mut sent = vec![AppendHistory::default(); logs.len()];
            run_random_workload(&sim, &logs, &mut rng, &mut sent).await;
            for log in &logs {
                log.flush(Ack::Durable).await.unwrap();
                assert!(shared.active_handles() <= 2, "seed {seed}");
            }
            assert!(sent.iter().all(AppendHistory::is_all_acknowledged), "seed {seed}");
            assert_logs_match(&logs, &sent, Ack::Appended, seed).await;
            wait_for_io(&sim).await;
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
        let mut sent = vec![AppendHistory::default(); 5];
        let until = Duration::from_micros(rng.between(2_000, 120_000));
        sim.run(async {
            let (logs, _) = open_logs(&sim, 5, 1, &config).await;
            with_timeout(&sim, until, run_random_workload(&sim, &logs, &mut rng, &mut sent)).await;
        });
        let is_power_cut = seed.is_multiple_of(2);
        crash(&sim, is_power_cut, seed);
        sim.run(async {
            let (logs, _) = open_logs(&sim, 5, 1, &config).await;
            assert_logs_match(&logs, &sent, surviving_level(is_power_cut, &config), seed).await;
            close_all(&logs).await;
        });
    }
}

#[test]
fn appends_are_refused_without_data_loss_while_the_file_cannot_be_reopened() {
    let sim = Sim::new(1);
    let config = LogConfig::default();
    sim.run(async {
        let observer = Rc::new(ReopenFailureRecorder::default());
        let shared = shard_with_handle_limit(&sim, 1).observed_by(observer.clone());
        let logs = open_partitions(&shared, 2, &config).await;
        append_and_flush(&logs[0], &batch(1, &[1000]), Ack::Written).await;
        append_and_flush(&logs[1], &batch(2, &[1000]), Ack::Written).await;
        wait_for_io(&sim).await;
        let fault = fail_all(&sim, errno::EACCES, IoOp::Open, "partitions/0/");
        // Partition 0 has given up its file handle with data still unsynced, so a durable flush
        // must reopen the file.
        let flushed = logs[0].flush(Ack::Durable).await;
        assert!(matches!(flushed, Err(AppendError::NoFile(_))), "{flushed:?}");
        let refused = append(&logs[0], &batch(3, &[1000]), Ack::Appended);
        wait_for_io(&sim).await;
        assert!(matches!(refused.get(), Some(Err(AppendError::NoFile(_)))), "{:?}", refused.get());
        assert_eq!(logs[0].watermarks().appended(), 1, "no offset was used");
        let expected = [first_segment_path(0), first_segment_path(0)];
        assert_eq!(*observer.0.borrow(), expected, "each attempt is reported");
        append_and_flush(&logs[1], &batch(4, &[10]), Ack::Durable).await;
        sim.disk().lift(fault);
        logs[0].flush(Ack::Durable).await.unwrap();
        assert_eq!(append_one(&logs[0], 5, 1000).await, 1);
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
        let (logs, shared) = open_logs(&sim, 2, 2, &config).await;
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
        let (logs, shared) = open_logs(&sim, 4, 2, &config).await;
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
        sim.disk().set_open_files_max(12);
        let (logs, shared) = open_logs(&sim, 30, 1000, &config).await;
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
            let (logs, shared) = open_logs(&sim, 10, 10, &config).await;
            append_and_flush(&logs[0], &batch(1, &[100]), Ack::Written).await;
            let stall = Fault::stall().of(IoOp::Write).on("manifest").from_nth(manifest_write);
            let stall = sim.disk().inject(stall);
            let log = logs[0].clone();
            let closed = spawn_task(&sim, async move { log.close().await });
            wait_for_io(&sim).await;
            assert_eq!(sim.disk().hits(stall), 1);
            sim.disk().set_open_files_max(sim.disk().open_files() - 4);
            sim.disk().lift(stall);
            wait_for_io(&sim).await;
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
        let (logs, _) = open_logs(&sim, 9, 2, &config).await;
        for log in &logs {
            append_and_flush(log, &batch(1, &[100]), Ack::Durable).await;
        }
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).on("manifest").for_ever());
        sim.clock().sleep(Duration::from_secs(2)).await;
        logs[8].store_offset(consumer(1), 0, Ack::Durable).await.unwrap();
        for hung in [4, 8, 9] {
            assert_eq!(sim.disk().hits(stall), hung);
            sim.clock().sleep(Duration::from_secs(5)).await;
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
        let (logs, _) = open_logs(&sim, 40, 2, &config).await;
        for log in &logs {
            append_and_flush(log, &batch(1, &[100]), Ack::Durable).await;
            log.store_offset(consumer(1), 0, Ack::Appended).await.unwrap();
        }
        let stall = sim.disk().inject(Fault::stall().of(IoOp::Write).for_ever());
        sim.clock().sleep(Duration::from_secs(3)).await;
        assert_eq!(sim.disk().open_files(), 2 + 4);
        sim.disk().lift(stall);
        sim.clock().sleep(Duration::from_secs(3)).await;
    });
    sim.disk().power_cut(5);
    sim.run(async {
        let (logs, _) = open_logs(&sim, 40, 2, &config).await;
        assert!(logs.iter().all(|log| log.consumer_offset(consumer(1)).unwrap() == Some(0)));
    });
}

#[test]
fn a_close_syncs_a_partition_that_released_its_handle_but_not_an_unchanged_one() {
    let sim = Sim::new(4);
    let config = LogConfig::default();
    sim.run(async {
        let (logs, _) = open_logs(&sim, 3, 1, &config).await;
        for (log, tag) in logs.iter().zip(0..) {
            append_and_flush(log, &batch(tag, &[3000]), Ack::Written).await;
        }
        close_all(&logs).await;
        for number in 0..3 {
            let bytes = sim.disk().durable_contents(first_segment_path(number)).unwrap();
            assert_eq!(batch_offsets_in(&bytes), [0], "durable, and truncated to its length");
        }
        let changes = [IoOp::Write, IoOp::Sync, IoOp::SetLen, IoOp::SyncDir];
        let count = || changes.map(|op| sim.disk().count(op));
        let before = count();
        let (logs, _) = open_logs(&sim, 3, 1, &config).await;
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
        let (logs, _) = open_logs(&sim, 5, 1, &config).await;
        let send = |log| append(log, &batch(1, &[100]), Ack::Appended);
        let replies: Vec<AppendReply> = logs.iter().map(send).collect();
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(replies.iter().filter_map(AppendReply::ok).count(), 5, "all at once");
        for log in &logs {
            let reply = send(log);
            sim.clock().sleep(Duration::from_secs(1)).await;
            assert!(reply.ok().is_some(), "one after the other");
        }
        close_all(&logs).await;
    });
}
