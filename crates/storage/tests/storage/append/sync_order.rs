//! The required order of disk operations, checked against the simulated disk's trace.

use crate::common::*;
use corelog_io::sim::Event;
use corelog_storage::MANIFEST_FILE;

fn is_segment_event(event: &Event) -> bool {
    file_name(&event.path).ends_with(".log")
}

/// After a crash, recovery rewrites and syncs the batches that it accepts. It does so before it
/// advances the durable mark past them, and before the first poll is possible.
#[test]
fn recovered_batches_are_synced_before_they_are_served_or_marked_durable() {
    for enforce_fsync in [false, true] {
        let config = LogConfig { enforce_fsync, ..small_segment_config() };
        let sim = Sim::new(1);
        let model =
            append_batches_and_kill(&sim, config.clone(), &[600_000, 700_000, 800_000, 30, 40]);
        assert!(segment_offsets(&sim).len() > 1);
        sim.disk().clear_trace();
        sim.run(async {
            let (log, report) = try_open(sim.platform(), config.clone()).await.unwrap();
            assert!(report.recovered_batches > 0 && report.rewritten_bytes > 0);
            let trace = sim.disk().trace();
            let marked = |e: &&Event| e.op == IoOp::Write && e.path.ends_with(MANIFEST_FILE);
            let marked = trace.iter().rfind(marked).expect("the mark is moved");
            let written: Vec<_> =
                trace.iter().filter(|e| e.op == IoOp::Write && is_segment_event(e)).collect();
            assert!(!written.is_empty());
            for write in written {
                let safe = write.dsync
                    || trace.iter().any(|e| {
                        let covers = e.op == IoOp::Sync && e.path == write.path;
                        covers && e.begun > write.ended.unwrap() && e.ended.unwrap() < marked.begun
                    });
                assert!(safe, "{write:?}");
            }
            assert!(marked.ended.is_some(), "the mark is stored before recovery ends");
            // The batches that are visible now must survive an immediate power cut.
            check_after_power_cuts(&sim, 0..20, &config, async |log, seed| {
                model.assert_matches(&log, &mut Rng::new(seed)).await;
            });
            model.assert_matches(&log, &mut Rng::new(1)).await;
        });
    }
}

/// Writes get random delays, so they complete out of order. A sync does not cover a write that is
/// still in flight when the sync begins, so it must not cause that write's appends to be
/// acknowledged.
#[test]
fn a_durable_acknowledgement_waits_until_all_earlier_bytes_are_synced() {
    for seed in 0..30 {
        let sim = Sim::new(seed);
        let mut rng = Rng::new(seed);
        for nth in 0..40 {
            if rng.chance(1, 2) {
                let slow = Fault::delay(Duration::from_millis(rng.between(1, 50)));
                sim.disk().inject(slow.of(IoOp::Write).on(".log").from_nth(nth));
            }
        }
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            let mut waiting = Vec::new();
            for tag in 0..40 {
                let bytes = random_batch(&mut rng, 200_000);
                waiting.push((bytes.len(), append(&log, &bytes, Ack::Durable)));
                sim.clock().sleep(Duration::from_micros(rng.below(20_000))).await;
                let mut at = 0;
                let mut segment_at = 0;
                let trace = sim.disk().trace();
                let acknowledged = waiting.iter().take_while(|(_, reply)| reply.ok().is_some());
                for (len, reply) in acknowledged {
                    // Track the batch's position in its file. A batch that starts a new segment is
                    // at position 0.
                    if sim.disk().exists(log_file(reply.ok().unwrap().base_offset)) {
                        (at, segment_at) = (0, reply.ok().unwrap().base_offset);
                    }
                    let range = at..at + *len as u64;
                    at = range.end;
                    assert!(
                        is_written_and_synced(&trace, &log_file(segment_at), range.clone()),
                        "seed {seed}, append {tag}: {range:?} of {segment_at}"
                    );
                }
            }
            log.flush(Ack::Durable).await.unwrap();
            assert!(waiting.iter().all(|(_, reply)| reply.ok().is_some()));
        });
    }
}

/// Whether every byte of `range` was written by a completed write, followed by a completed sync of
/// the file that began after that write.
fn is_written_and_synced(
    trace: &[Event],
    path: &std::path::Path,
    range: std::ops::Range<u64>,
) -> bool {
    let of = |op| trace.iter().filter(move |e| e.op == op && e.path == path && e.errno.is_none());
    let last_sync = of(IoOp::Sync).filter(|e| e.ended.is_some()).map(|e| e.begun).max();
    let Some(synced) = last_sync else { return false };
    let mut at = range.start;
    while at < range.end {
        let covering = of(IoOp::Write).filter(|e| e.ended.is_some_and(|ended| ended < synced));
        let ends = covering.filter_map(|e| {
            let start = e.at?;
            let end = start + e.len as u64;
            (start <= at && at < end).then_some(end)
        });
        match ends.max() {
            Some(end) => at = end,
            None => return false,
        }
    }
    true
}
