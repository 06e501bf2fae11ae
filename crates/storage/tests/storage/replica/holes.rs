//! Holes, which are offset ranges that a replica should have but lacks, and truncation next to
//! them.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use corelog_storage::{
    AcceptedLoss, Condition, LogError, Operation, RepairSource, SourceError, Verdict,
};

use super::*;

/// A repair source that serves the batches made by `leader_batch` for leader term 0, except at
/// offsets for which the wrapped closure returns an error.
pub(crate) struct FakePeer<F>(pub(crate) F);

impl<F: Fn(u64) -> Option<SourceError> + Send + Sync + 'static> RepairSource for FakePeer<F> {
    fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        let batch = || Ok(leader_batch(0, offset - offset % MESSAGES_PER_BATCH));
        Box::pin(std::future::ready(self.0(offset).map_or_else(batch, Err)))
    }

    fn accepted_loss(&self, offset: u64) -> AcceptedLoss {
        let failure = self.0(offset).filter(|why| matches!(why, SourceError::Unavailable(_)));
        Box::pin(std::future::ready(failure.map_or(Ok(None), Err)))
    }
}

pub(crate) async fn extend_with_missing_offsets(log: &Log, start: u64, end: u64) -> Log {
    match log.plan_holes(start..end).await.unwrap() {
        Some(plan) => log.cut(plan).await.unwrap().0,
        None => log.clone(),
    }
}

/// Returns the offset ranges that the log cannot serve without a peer. Asserts that all other
/// offsets hold the batches made by `leader_batch` for leader term 0.
pub(crate) async fn missing_offset_ranges(log: &Log) -> Vec<(u64, u64)> {
    let mut holes = Vec::<Range<u64>>::new();
    let mut next = log.bounds().start;
    while next < log.bounds().end {
        next = match log.read_batches(query(From::Offset(next), 1, 1)).await {
            Ok(read) => {
                let pieces: Vec<&[u8]> = read.pieces.iter().map(AsRef::as_ref).collect();
                assert!(pieces.concat() == leader_batch(0, next), "{next}");
                read.next_offset
            }
            Err(PollError::Corrupt { resume_offset: Some(end), .. }) => {
                let start = holes.pop_if(|last| last.end == next).map_or(next, |last| last.start);
                holes.push(start..end);
                end
            }
            Err(error) => panic!("{next}: {error}"),
        };
    }
    holes.into_iter().map(|hole| (hole.start, hole.end)).collect()
}

async fn sleep_secs(sim: &Sim, seconds: u64) {
    sim.clock().sleep(Duration::from_secs(seconds)).await;
}

#[test]
fn missing_ranges_at_both_log_ends_are_fetched_in_the_background_after_a_restart() {
    for held in [0, 2, 8] {
        simulate(1, async |sim| {
            let log = truncate_or_reset(&open_replica(sim).await.0, Cut::Reset(10)).await;
            append_up_to(&log, 0, 10 + held).await;
            log.set_visible(40);
            let log = extend_with_missing_offsets(&log, u64::MAX, 20).await;
            let log = extend_with_missing_offsets(&log, 4, 0).await;
            let log = extend_with_missing_offsets(&log, 0, 30).await;
            assert!(log.plan_holes(0..30).await.unwrap().is_none());
            let refused = log.plan_holes(0..u64::MAX).await;
            assert!(matches!(refused, Err(LogError::OffsetTooHigh { .. })));
            let expected = if held == 0 { vec![(0, 30)] } else { vec![(0, 10), (10 + held, 30)] };
            assert_eq!(missing_offset_ranges(&log).await, expected);
            log.close().await.unwrap();
            let (log, _) = open_replica(sim).await;
            log.set_repair_source(Some(Arc::new(FakePeer(|_| None))));
            log.set_visible(30);
            sleep_secs(sim, 5).await;
            append_up_to(&log, 0, 32).await;
            assert_eq!((log.bounds().start, missing_offset_ranges(&log).await), (0, vec![]));
        });
    }
}

#[test]
fn a_truncation_in_or_next_to_damage_keeps_every_intact_batch_below_it() {
    for end in (0..=22).step_by(2) {
        simulate(1, async |sim| {
            let (log, _) = open_replica(sim).await;
            append_up_to(&log, 0, 10).await;
            let log = extend_with_missing_offsets(&log, 0, 16).await;
            append_up_to(&log, 0, 22).await;
            for segment in [0, 16] {
                sim.disk().flip_bit(log_file(segment), 400_000, 0).unwrap();
            }
            sim.disk().delete(log_file(0).with_extension("index")).unwrap();
            let plan = log.plan_cut(Cut::Truncate(end)).await.unwrap();
            let (log, _) = log.cut(plan).await.unwrap();
            assert_eq!(log.bounds().end, end);
            append_up_to(&log, 0, end + 2).await;
            let lost = [(2, 4), (10, 16), (18, 20)].into_iter().filter(|lost| lost.0 < end);
            let lost: Vec<_> = lost.map(|(from, to)| (from, end.min(to))).collect();
            assert_eq!(missing_offset_ranges(&log).await, lost, "{end}");
            log.set_repair_source(Some(Arc::new(FakePeer(|_| None))));
            sleep_secs(sim, 5).await;
            assert_eq!(missing_offset_ranges(&log).await, [], "{end}");
        });
    }
}

#[test]
fn missing_offsets_that_a_peer_has_are_served_and_copied_to_the_replica() {
    simulate(1, async |sim| {
        let log = extend_with_missing_offsets(&open_replica(sim).await.0, 0, 30).await;
        log.set_visible(30);
        log.set_repair_source(Some(Arc::new(FakePeer(|offset| match offset {
            0..4 => Some(SourceError::Deleted),
            10..16 | 20..22 => Some(SourceError::Damaged),
            _ => None,
        }))));
        let lost = poll(&log, From::Offset(10), 1, 1).await;
        assert!(matches!(lost, Err(PollError::Corrupt { resume_offset: Some(16), .. })));
        assert_eq!(poll_one(&log, From::Offset(17)).await.next_offset, 18);
        sleep_secs(sim, 2).await;
        assert_eq!(missing_offset_ranges(&log).await, [(0, 4), (10, 16), (20, 22)]);
        assert_eq!(log.bounds().last_timestamp, 29_000);
        log.set_repair_source(Some(Arc::new(FakePeer(|_| None))));
        sleep_secs(sim, 5).await;
        assert_eq!(missing_offset_ranges(&log).await, []);
    });
}

#[test]
fn missing_offsets_beyond_the_visible_end_are_fetched_soon_after_they_become_visible() {
    let sim = Sim::new(1);
    let committed = Arc::new(std::sync::OnceLock::new());
    sim.run(async {
        let log = extend_with_missing_offsets(&open_replica(&sim).await.0, 0, 4).await;
        let known = Arc::clone(&committed);
        let peer = FakePeer(move |_| known.get().is_none().then_some(SourceError::Behind));
        log.set_repair_source(Some(Arc::new(peer)));
        sleep_secs(&sim, 100).await;
        log.set_visible(4);
        sleep_secs(&sim, 1).await;
        committed.set(()).unwrap();
        sleep_secs(&sim, 2).await;
        assert_eq!((log.stats().repaired_segments, log.stats().repair_errors), (1, 0));
    });
}

#[test]
fn a_replica_stays_in_the_refilling_state_while_a_peer_may_have_its_missing_messages() {
    simulate(1, async |sim| {
        let log = extend_with_missing_offsets(&open_replica(sim).await.0, 0, 30).await;
        let state = || (log.condition(), log.stats().missing_messages);
        let refuse_from = |first, why: SourceError| {
            let peer = FakePeer(move |offset| match offset {
                0..4 => Some(SourceError::Deleted),
                _ => (offset >= first).then(|| why.clone()),
            });
            log.set_repair_source(Some(Arc::new(peer)));
        };
        log.set_visible(30);
        log.set_start(4);
        refuse_from(20, SourceError::Unavailable("down".to_owned()));
        assert_eq!(state(), (Condition::Refilling, 26));
        sleep_secs(sim, 60).await;
        assert_eq!(state(), (Condition::Refilling, 10));
        append_up_to(&log, 0, 32).await;
        refuse_from(26, SourceError::Damaged);
        sleep_secs(sim, 10).await;
        assert_eq!(state(), (Condition::Serving, 0));
        assert_eq!(missing_offset_ranges(&log).await.last(), Some(&(26, 30)));
    });
}

#[test]
fn readiness_and_hand_over_checks_fail_at_once_on_a_stopping_replica_that_lacks_data() {
    simulate(1, async |sim| {
        let log = extend_with_missing_offsets(&open_replica(sim).await.0, 0, 30).await;
        log.set_visible(30);
        log.set_repair_source(Some(Arc::new(FakePeer(|_| Some(SourceError::Behind)))));
        log.end_waits();
        let stats = log.stats();
        assert_eq!(stats.condition, Condition::Stopping);
        for operation in [Operation::Ready, Operation::HandOver] {
            assert!(matches!(stats.condition.verdict(operation), Verdict::Wait(_)));
            assert_eq!(stats.verdict(operation), Verdict::Fail(Condition::Refilling));
        }
    });
}

#[test]
fn a_refill_that_a_deletion_overtakes_has_not_failed() {
    // The replica learns of the deletion before the peer does, after it, or never.
    for (delay_secs, start) in [(0, 20), (0, 30), (10, 20), (10, 30), (100, 0)] {
        simulate(1, async |sim| {
            let log = extend_with_missing_offsets(&open_replica(sim).await.0, 0, 30).await;
            log.set_visible(30);
            // A backup keeps the deleted segments in place, as long as nothing is to be copied.
            let _backup = match start {
                30 => Some(log.snapshot().await.unwrap()),
                _ => None,
            };
            let peer = FakePeer(move |it| (it < start.max(20)).then_some(SourceError::Deleted));
            log.set_repair_source(Some(Arc::new(peer)));
            if delay_secs > 0 {
                sleep_secs(sim, delay_secs).await;
            }
            log.set_start(start);
            sleep_secs(sim, 100).await;
            let is_marked = sim.disk().files().iter().any(|it| file_name(it).ends_with(".damaged"));
            let stats = log.stats();
            assert_eq!(stats.repair_errors > 0, start == 0, "start {start} after {delay_secs} s");
            assert_eq!(is_marked, start == 0, "start {start} after {delay_secs} s");
            assert_eq!(stats.missing_messages, 0, "start {start} after {delay_secs} s");
        });
    }
}

#[test]
fn a_refill_does_not_wait_for_a_revocable_snapshot_and_revokes_it_only_to_replace_a_file() {
    for (is_revocable, is_file_damaged) in [(false, false), (true, false), (true, true)] {
        simulate(1, async |sim| {
            let (log, _) = open_replica(sim).await;
            append_up_to(&log, 0, 30).await;
            log.close().await.unwrap();
            let intact = sim.disk().contents(log_file(8)).unwrap();
            match is_file_damaged {
                true => sim.disk().truncate(log_file(8), 1_000).unwrap(),
                false => sim.disk().delete(log_file(8)).unwrap(),
            }
            let (log, _) = open_replica(sim).await;
            log.set_visible(30);
            let snapshot = log.snapshot().await.unwrap();
            if is_revocable {
                snapshot.allow_revocation();
            }
            log.set_repair_source(Some(Arc::new(FakePeer(|_| None))));
            sleep_secs(sim, 5).await;
            let is_refilled = sim.disk().contents(log_file(8)).is_ok_and(|bytes| bytes == intact);
            assert_eq!(is_refilled, is_revocable);
            assert_eq!(snapshot.revocation_check()(), is_file_damaged);
        });
    }
}
