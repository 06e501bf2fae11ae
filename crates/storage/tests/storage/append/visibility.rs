//! Polls see a batch when it has the level that its append requested, and so have all before it.

use crate::common::*;

async fn polled_messages(log: &Log) -> u32 {
    poll(log, From::First, 10, 100_000).await.unwrap().message_count
}

#[test]
fn a_durable_append_hides_itself_and_later_batches_until_it_is_synced() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Written).await;
        sim.disk().inject(Fault::delay(Duration::from_secs(1)).of(IoOp::Sync).on(".log"));
        for ack in [Ack::Appended, Ack::Durable, Ack::Written, Ack::Appended] {
            append(&log, &batch(2, &[10]), ack);
        }
        sim.clock().sleep(Duration::from_millis(500)).await;
        assert_eq!((log.watermarks().written(), polled_messages(&log).await), (5, 2));
        log.changed().await;
        assert_eq!(polled_messages(&log).await, 5);
    });
}

#[test]
fn a_written_append_is_hidden_until_it_is_written() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        sim.disk().inject(Fault::delay(Duration::from_secs(1)).of(IoOp::Write).on(".log"));
        append(&log, &batch(1, &[10]), Ack::Written);
        sim.clock().sleep(Duration::from_millis(500)).await;
        assert_eq!((log.watermarks().appended(), polled_messages(&log).await), (1, 0));
        log.changed().await;
        assert_eq!((log.watermarks().durable(), polled_messages(&log).await), (0, 1));
    });
}

#[test]
fn a_durable_append_whose_sync_failed_stays_hidden_until_recovery_syncs_it() {
    simulate(1, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync).on(".log"));
        append(&log, &batch(2, &[10]), Ack::Durable);
        sim.clock().sleep(Duration::from_millis(500)).await;
        assert_eq!((log.watermarks().written(), polled_messages(&log).await), (2, 1));

        let full = sim.disk().inject(Fault::fail(errno::ENOSPC).of(IoOp::Write).for_ever());
        let (log, report) = log.reopen().await.unwrap();
        assert!(report.read_only);
        assert_eq!((log.watermarks().written(), polled_messages(&log).await), (2, 1));

        sim.disk().lift(full);
        let (log, _) = log.reopen().await.unwrap();
        assert_eq!((log.watermarks().durable(), polled_messages(&log).await), (2, 2));
    });
}
