//! Panics in a reply callback or in a partition's task. No other reply is lost, and the partition
//! can still be closed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::common::*;
use corelog_storage::{AdmittedBatch, CloseError};

async fn open_partition(sim: &Sim) -> Log {
    open(sim.platform(), small_segment_config()).await
}

fn append_with_callback(log: &Log, tag: u64, ack: Ack, callback: AppendReply) {
    log.append(AdmittedBatch::admit(batch(tag, &[100])).unwrap(), ack, callback);
}

fn append_with_reply(log: &Log, tag: u64, ack: Ack) -> AppendReply {
    append(log, &batch(tag, &[100]), ack)
}

/// One write completes four appends, and the second reply panics in the write's task. The remaining
/// replies are still delivered in order, and an append that waits for a sync gets the fault.
#[test]
fn later_replies_are_delivered_after_one_reply_callback_panics() {
    simulate(61, async |sim| {
        let log = open_partition(sim).await;
        // The first write is in flight, so the following appends share the second write.
        append_with_reply(&log, 0, Ack::Written);
        let before = append_with_reply(&log, 1, Ack::Written);
        append_with_callback(&log, 2, Ack::Written, AppendReply::panicking());
        let after =
            [append_with_reply(&log, 3, Ack::Written), append_with_reply(&log, 4, Ack::Written)];
        let durable = append_with_reply(&log, 5, Ack::Durable);
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(sim.take_panics().len(), 1);
        assert!(before.ok().is_some());
        for reply in &after {
            assert!(reply.ok().is_some(), "it was written: {:?}", reply.get());
        }
        assert!(matches!(durable.get(), Some(Err(AppendError::Poisoned(_)))));
        assert!(log.close().await.is_err());
    });
}

/// A panic that unwinds out of `append` reaches the caller, and the partition keeps working.
#[test]
fn a_panic_inside_the_append_call_reaches_the_caller_without_poisoning() {
    simulate(62, async |sim| {
        let log = open_partition(sim).await;
        append_with_reply(&log, 0, Ack::Appended);
        log.flush(Ack::Written).await.unwrap();
        let called = || append_with_callback(&log, 1, Ack::Appended, AppendReply::panicking());
        let result = catch_unwind(AssertUnwindSafe(called));
        assert!(result.is_err(), "the callback runs within the call");
        log.flush(Ack::Durable).await.unwrap();
        assert!(log.fault().is_none() && log.watermarks().durable() == 2);
        log.close().await.unwrap();
    });
}

/// The reply to an append that waited for the next segment panics. No step of the roll may remain
/// in progress, or a close would wait for it for ever.
#[test]
fn a_reply_panic_after_a_segment_roll_does_not_block_the_close() {
    simulate(64, async |sim| {
        let log = open_partition(sim).await;
        append_and_flush(&log, &batch(0, &[1 << 20]), Ack::Written).await;
        append_with_callback(&log, 1, Ack::Appended, AppendReply::panicking());
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(sim.take_panics().len(), 1);
        assert_eq!(segment_offsets(sim).len(), 2, "the append waited for the roll");
        assert!(log.fault().is_some());
        let partition = log.clone();
        let closed = spawn_task(sim, async move { partition.close().await });
        sim.clock().sleep(Duration::from_secs(60)).await;
        assert!(matches!(closed.take(), Some(Err(_))));
    });
}

/// Injects a panic after `op`, like a failed internal assertion. Checks that later appends are
/// refused, that a close completes, and that durable data is there after reopening.
fn assert_panic_is_contained(what: &str, op: IoOp, nth: u64, work: impl FnOnce(&Log)) {
    simulate(65, async |sim| {
        let log = open_partition(sim).await;
        append_one(&log, 0, 100).await;
        let fault = sim.disk().inject(Fault::panic().of(op).on(".log").from_nth(nth));
        work(&log);
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!((sim.disk().hits(fault), sim.take_panics().len()), (1, 1), "{what}");
        assert!(log.fault().is_some(), "{what}");
        let late = append_with_reply(&log, 9, Ack::Appended).get().expect("answered at once");
        assert!(matches!(late, Err(AppendError::Poisoned(_))), "{what}: {late:?}");
        let partition = log.clone();
        let closed = spawn_task(sim, async move { partition.close().await });
        sim.clock().sleep(Duration::from_secs(60)).await;
        let closed = closed.take();
        assert!(matches!(closed, Some(Err(CloseError::Poisoned(_)))), "{what}: {closed:?}");
        assert_eq!(sim.disk().open_files(), 0, "{what}");
        let again = open_partition(sim).await;
        assert!(again.watermarks().durable() >= 1, "{what}");
        again.close().await.unwrap();
    });
}

#[test]
fn a_panic_in_any_io_step_does_not_block_the_close() {
    let full = |log: &Log| drop(append(log, &batch(1, &[1 << 20]), Ack::Written));
    assert_panic_is_contained("a sync", IoOp::Sync, 1, |log| {
        drop(append_with_reply(log, 1, Ack::Durable))
    });
    assert_panic_is_contained("an allocation", IoOp::Allocate, 1, full);
    let roll = |log: &Log| {
        full(log);
        append_with_reply(log, 2, Ack::Written);
    };
    assert_panic_is_contained("the cut of a roll", IoOp::SetLen, 1, roll);
    assert_panic_is_contained("the sync of a roll", IoOp::Sync, 1, roll);
    assert_panic_is_contained("the next segment's file", IoOp::Open, 1, roll);
}

#[test]
fn a_panic_during_a_close_returns_an_error_and_releases_the_files() {
    for op in [IoOp::SetLen, IoOp::Sync, IoOp::Close] {
        simulate(66, async |sim| {
            let log = open_partition(sim).await;
            append_one(&log, 0, 100).await;
            sim.disk().inject(Fault::panic().of(op).on(".log"));
            let error = log.close().await.unwrap_err();
            assert!(matches!(error, CloseError::Poisoned(_)), "{op:?}: {error}");
            assert_eq!(sim.take_panics().len(), 1, "{op:?}");
            assert_eq!(sim.disk().open_files(), 0, "{op:?}: a lock would prevent reopening");
            assert!(matches!(log.close().await, Err(CloseError::Closed)));
            let (log, _) = log.reopen().await.unwrap();
            assert_eq!(log.watermarks().durable(), 1, "{op:?}");
            log.close().await.unwrap();
        });
    }
}

/// A thread that unwinds for an unrelated reason drops its tasks while their writes are in flight.
/// No reply callback may run then, because a second panic would abort the process.
#[test]
fn no_reply_callback_runs_while_the_thread_unwinds() {
    let sim = Sim::new(63);
    sim.run(async {
        let log = open_partition(&sim).await;
        append_and_flush(&log, &batch(0, &[100]), Ack::Written).await;
        sim.disk().inject(Fault::stall().of(IoOp::Write).times(1));
        append_with_callback(&log, 1, Ack::Written, AppendReply::panicking());
        sim.clock().sleep(Duration::from_millis(1)).await;
    });
    let ended = catch_unwind(AssertUnwindSafe(move || {
        let _sim = sim;
        panic!("a bug of the host's");
    }));
    assert!(ended.is_err());
}
