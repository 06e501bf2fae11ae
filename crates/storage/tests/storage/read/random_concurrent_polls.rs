//! Random polls concurrent with random appends, with scarce buffers and small caches. Every poll
//! returns only appended data, no poll below the end is empty, and lookups by time find the right
//! batch.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::common::*;

/// The acknowledged batches, in the order of their offsets.
type AcknowledgedBatches = Rc<RefCell<LogModel>>;

/// Runs one reader, which polls at random until `stop` is set and compares each result with the
/// appended batches.
async fn run_random_reader(
    log: Log,
    platform: SimPlatform,
    mut rng: Rng,
    acknowledged: AcknowledgedBatches,
    stop: Rc<Cell<bool>>,
    seed: u64,
) {
    let mut next = 0;
    while !stop.get() {
        let end = log.readable_end();
        let known = acknowledged.borrow().batches.clone();
        let from = match rng.below(8) {
            // Continue where the last poll ended, which triggers read-ahead.
            5.. => From::Offset(next),
            0 => From::First,
            1 => From::Last(rng.below(20) as u32),
            2 if !known.is_empty() => {
                let time = known[rng.index(known.len())].1.base_timestamp;
                From::Timestamp(time - rng.below(2))
            }
            _ => From::Offset(rng.below(end + 2)),
        };
        let got = poll(&log, from, 1 + rng.below(40) as u32, rng.below(200_000) as usize).await;
        let got = got.unwrap_or_else(|error| panic!("seed {seed}: {from:?}: {error}"));
        next = if got.message_count > 0 { got.next_offset } else { rng.below(end + 1) };
        let now = acknowledged.borrow().batches.clone();
        for batch in got.batches() {
            let header = *batch.header();
            // Batches that are not acknowledged yet are not in the list, and cannot be compared.
            let known = now.binary_search_by_key(&header.base_offset, |(_, it)| it.base_offset);
            if let Ok((bytes, appended)) = known.map(|at| &now[at]) {
                assert_eq!(header.base_timestamp, appended.base_timestamp, "seed {seed}");
                let frames = &batch.bytes()[256..];
                let is_part = bytes[256..].windows(frames.len()).any(|it| it == frames);
                assert!(is_part, "seed {seed}: other bytes");
            }
        }
        match from {
            From::Offset(offset) if offset < end => {
                assert!(got.message_count > 0, "seed {seed}: nothing at {offset} of {end}");
                assert_eq!(got.batches()[0].first_offset(), offset, "seed {seed}");
            }
            From::Timestamp(time) => {
                let first = known.iter().find(|(_, it)| it.base_timestamp >= time);
                if let Some(base) = first.map(|(_, it)| it.base_offset).filter(|base| *base < end) {
                    assert!(
                        got.message_count > 0,
                        "seed {seed}: none at {time}, offset {base}; end {end}, now {}, next {}",
                        log.readable_end(),
                        got.next_offset
                    );
                    // A batch that is not acknowledged yet may precede the expected one.
                    let batches = got.batches();
                    let at = batches[0].first_offset();
                    let stamped = batches[0].header().base_timestamp;
                    assert!(at <= base && stamped >= time, "seed {seed}: {at} instead of {base}");
                }
            }
            _ => {}
        }
        platform.clock().sleep(Duration::from_micros(rng.below(3_000))).await;
    }
}

fn run_random_workload(seed: u64) {
    let sim = Sim::new(seed);
    let mut rng = Rng::new(seed ^ 0xBEEF);
    let config = LogConfig {
        enforce_fsync: rng.chance(1, 4),
        verify_reads: rng.chance(3, 4),
        ..small_segment_config()
    };
    let limits = SharedLimits {
        cache_bytes: [0, 8 << 10, 64 << 10, 16 << 20][rng.index(4)],
        write_bytes: [4 << 10, 64 << 10, 1 << 20][rng.index(3)],
        flying_bytes: [0, 64 << 10, 1 << 20][rng.index(3)],
        writes_in_flight: [1, 2, 8][rng.index(3)],
        read_bytes: [4 << 10, 64 << 10, 1 << 20][rng.index(3)],
        read_ahead_bytes: [0, 16 << 10, 256 << 10, 8 << 20][rng.index(4)],
        held_bytes: [0, 64 << 10, 32 << 20][rng.index(3)],
        open_files: [1, 256][rng.index(2)],
        active_files: 1,
        consumers: 10_000,
        loaded_indexes: [1, 64][rng.index(2)],
    };
    if rng.chance(1, 3) {
        sim.disk().buffers().set_limit([12 << 10, 96 << 10, 1 << 20][rng.index(3)]);
    }
    sim.run(async {
        let log = open_limited(sim.platform(), config, limits).await;
        let acknowledged: AcknowledgedBatches = Rc::default();
        let stop = Rc::new(Cell::new(false));
        let readers = [(); 3].map(|()| {
            let platform = sim.platform().clone();
            let reader = run_random_reader(
                log.clone(),
                platform,
                rng.fork(),
                acknowledged.clone(),
                stop.clone(),
                seed,
            );
            spawn_task(&sim, reader)
        });
        let mut waiting = Vec::new();
        for _ in 0..rng.between(10, 80) {
            let max = if rng.chance(1, 10) { 700_000 } else { 40_000 };
            let bytes = random_batch(&mut rng, max);
            let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
            waiting.push((bytes.clone(), append(&log, &bytes, ack)));
            if rng.chance(1, 3) {
                sim.clock().sleep(Duration::from_micros(rng.below(4_000))).await;
            }
            if rng.chance(1, 6) {
                log.flush(Ack::Appended).await.unwrap();
            }
            waiting.retain(|(bytes, reply)| {
                let Some(appended) = reply.ok() else { return true };
                let batches = &mut acknowledged.borrow_mut().batches;
                let at = batches.partition_point(|(_, it)| it.base_offset < appended.base_offset);
                batches.insert(at, (bytes.clone(), appended));
                false
            });
        }
        log.flush(Ack::Durable).await.unwrap();
        stop.set(true);
        let is_done = || readers.iter().all(|reader| reader.borrow().is_some());
        for _ in (0..10_000).take_while(|_| !is_done()) {
            sim.clock().sleep(Duration::from_millis(1)).await;
        }
        assert!(is_done(), "seed {seed}: a reader panicked or waits for ever");
        log.close().await.unwrap();
    });
}

#[test]
fn random_polls_during_appends_return_consistent_data() {
    let seeds = std::env::var("CORELOG_SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(60);
    for seed in 0..seeds {
        run_random_workload(seed);
    }
}
