//! The write budget that the partitions of a shard share. It bounds the bytes in flight, and every
//! queued write eventually gets its turn.

use crate::common::*;
use corelog_storage::AdmittedBatch;

/// Returns limits that allow only one write in flight.
fn one_write_in_flight_limits() -> SharedLimits {
    SharedLimits { flying_bytes: 1, write_bytes: 64 << 10, ..SharedLimits::default() }
}

async fn open_logs(sim: &Sim, count: usize, limits: SharedLimits) -> Vec<Log> {
    let shared = Shared::new(sim.platform().clone(), limits);
    open_partitions(&shared, count, &small_segment_config()).await
}

fn append_with_written_ack(log: &Log, tag: u64, bytes: usize) -> AppendReply {
    append(log, &batch(tag, &[bytes]), Ack::Written)
}

#[test]
fn partitions_share_the_write_budget_and_all_appends_complete() {
    let peak_and_waits = |limits: SharedLimits| {
        simulate(31, async |sim| {
            let logs = open_logs(sim, 5, limits).await;
            let mut replies = Vec::new();
            let watched = logs.clone();
            let in_flight = move || watched.iter().map(|log| log.stats().writes_in_flight).sum();
            // Each partition fills three segments, so it rolls while others hold the write budget.
            let work = async {
                for tag in 0..12 {
                    replies
                        .extend(logs.iter().map(|log| append_with_written_ack(log, tag, 250_000)));
                }
                flush_all(&logs, Ack::Written).await;
            };
            let ((), peak) = sample_peak(sim, Duration::from_micros(1), in_flight, work).await;
            let waits: u64 = logs.iter().map(|log| log.stats().room_waits).sum();
            for reply in &replies {
                assert!(reply.ok().is_some(), "{:?}", reply.get());
            }
            for log in &logs {
                assert!(log.stats().segments > 2, "{:?}", log.stats());
                let polled = log.poll(query(From::Offset(0), u32::MAX, 8 << 20)).await.unwrap();
                assert!(polled.messages > 0);
                log.close().await.unwrap();
            }
            assert!(sim.take_panics().is_empty());
            (peak, waits)
        })
    };
    let (peak, waits) = peak_and_waits(one_write_in_flight_limits());
    assert_eq!(peak, 1);
    assert!(waits >= 5, "waits for the write budget are counted: {waits}");
    let (peak, waits) =
        peak_and_waits(SharedLimits { flying_bytes: 1 << 30, ..one_write_in_flight_limits() });
    assert!(peak > 10, "without the limit each has several: {peak}");
    assert_eq!(waits, 0);
}

#[test]
fn a_close_waits_for_appends_that_are_queued_for_the_write_budget() {
    simulate(32, async |sim| {
        let logs = open_logs(sim, 1, one_write_in_flight_limits()).await;
        sim.disk().inject(Fault::delay(Duration::from_millis(50)).of(IoOp::Write).times(1));
        let replies: Vec<_> =
            (0..3).map(|tag| append_with_written_ack(&logs[0], tag, 150_000)).collect();
        logs[0].close().await.unwrap();
        for reply in replies {
            assert!(reply.ok().is_some(), "{:?}", reply.get());
        }
    });
}

#[test]
fn a_write_that_fails_or_panics_releases_its_write_budget() {
    for (seed, panics) in [(33, false), (34, true)] {
        simulate(seed, async |sim| {
            let logs = open_logs(sim, 4, one_write_in_flight_limits()).await;
            logs.iter().for_each(|log| drop(append_with_written_ack(log, 0, 10)));
            flush_all(&logs, Ack::Written).await;
            if panics {
                let batch = AdmittedBatch::admit(batch(1, &[10])).unwrap();
                logs[0].append(batch, Ack::Written, AppendReply::panicking());
            } else {
                let fault = Fault::fail(errno::EIO).of(IoOp::Write).on("partitions/0/");
                sim.disk().inject(fault);
                append_with_written_ack(&logs[0], 1, 200_000);
            }
            // Each of these appends needs several writes, and all but the first write wait for the
            // budget.
            let others: Vec<_> =
                logs[1..].iter().map(|log| append_with_written_ack(log, 1, 200_000)).collect();
            sim.clock().sleep(Duration::from_secs(1)).await;
            assert_eq!(sim.take_panics().len(), usize::from(panics));
            assert!(logs[0].fault().is_some());
            for reply in others {
                assert!(reply.ok().is_some(), "{:?}", reply.get());
            }
            assert!(logs[0].close().await.is_err());
            for log in &logs[1..] {
                log.close().await.unwrap();
            }
        });
    }
}

#[test]
fn acknowledgements_arrive_in_append_order() {
    simulate(35, async |sim| {
        let mut rng = Rng::new(35);
        let limits = SharedLimits { flying_bytes: 4 << 10, ..one_write_in_flight_limits() };
        let logs = open_logs(sim, 3, limits).await;
        let mut sent: Vec<Vec<AppendReply>> = vec![Vec::new(); logs.len()];
        for tag in 0..60 {
            let at = rng.index(logs.len());
            let bytes = rng.between(10, 100_000) as usize;
            sent[at].push(append_with_written_ack(&logs[at], tag, bytes));
            if rng.chance(1, 3) {
                sim.clock().sleep(Duration::from_micros(rng.below(200))).await;
            }
            for replies in &sent {
                let acknowledged = replies.iter().take_while(|reply| reply.get().is_some()).count();
                assert!(replies[acknowledged..].iter().all(|reply| reply.get().is_none()));
            }
        }
        close_all(&logs).await;
    });
}
