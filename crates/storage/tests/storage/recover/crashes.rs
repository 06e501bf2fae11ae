//! Kills and power cuts at any moment. Acknowledged batches survive, and offsets and timestamps
//! keep increasing.
//!
//! The test oracle relies only on the documented durability guarantees, not on the implementation.
//! It keeps a list of acknowledged batches, and checks that they are present, in order, gap-free
//! and byte-identical.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::common::*;
use corelog_format::BatchHeader;
use corelog_testkit::sampled_or_all_seeds;

/// The expected state of one partition across several runs.
#[derive(Default)]
struct DurabilityOracle {
    /// The batches that must survive, by base offset: the producer's bytes and the append result.
    required_batches_by_offset: BTreeMap<u64, (Bytes, Appended)>,
    /// The highest timestamp of any acknowledged batch.
    max_timestamp: u64,
    /// Offsets below this had to survive the last crash, and must never be reused.
    min_end_offset: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Crash {
    Kill,
    PowerCut,
}

/// Runs random appends, flushes and polls. Records every append and its reply in `sent`.
async fn run_random_workload(
    platform: &SimPlatform,
    log: &Log,
    rng: &mut Rng,
    sent: &RefCell<Vec<(Bytes, Ack, AppendReply)>>,
) {
    for _ in 0..rng.between(5, 80) {
        let bytes = random_batch(rng, 60_000);
        let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
        let reply = append(log, &bytes, ack);
        sent.borrow_mut().push((bytes, ack, reply));
        match rng.below(12) {
            0 => log.flush(Ack::Durable).await.unwrap(),
            1 => log.flush(Ack::Written).await.unwrap(),
            2 => {
                let end = log.readable_end();
                let from = rng.below(end + 1);
                let got = poll(log, From::Offset(from), 5, 10_000).await.unwrap();
                assert!(got.message_count > 0 || from >= end);
            }
            3 => {
                let pause = Duration::from_micros(rng.below(9_000));
                platform.clock().sleep(pause).await;
            }
            _ => {}
        }
    }
}

impl DurabilityOracle {
    /// Checks a freshly opened log: it must hold every batch that has to survive, and no batch that
    /// was never appended.
    async fn check_recovered_log(
        &mut self,
        log: &Log,
        sent: &[(Bytes, Ack, AppendReply)],
        seed: u64,
    ) {
        let marks = log.watermarks();
        assert!(
            marks.appended() >= self.min_end_offset,
            "seed {seed}: offsets below the end are used"
        );
        let mut next = 0;
        let mut found = BTreeMap::new();
        while next < marks.appended() {
            let got = poll(log, From::Offset(next), u32::MAX, 1 << 20).await;
            let got = got.unwrap_or_else(|error| panic!("seed {seed}: poll at {next}: {error}"));
            assert!(
                got.message_count > 0,
                "seed {seed}: nothing at {next} of {}",
                marks.appended()
            );
            for batch in got.batches() {
                let header = *batch.header();
                assert_eq!(header.base_offset, next, "seed {seed}: dense");
                next = header.end_offset().unwrap();
                found.insert(header.base_offset, (header, batch.bytes()[256..].to_vec()));
            }
        }
        let mut time = 0;
        for (header, _) in found.values() {
            assert!(header.base_timestamp > time, "seed {seed}: time goes back");
            time = header.base_timestamp;
        }
        for (offset, (bytes, appended)) in &self.required_batches_by_offset {
            let Some((header, frames)) = found.get(offset) else {
                panic!("seed {seed}: acknowledged batch at {offset} is lost");
            };
            assert_eq!(header.base_timestamp, appended.base_timestamp, "seed {seed}");
            assert_eq!(frames[..], bytes[256..], "seed {seed}: batch at {offset} differs");
        }
        self.assert_no_unknown_batches(&found, sent, seed);
        // Recovery made these batches durable before serving them, so they must survive from now
        // on.
        for (offset, (header, frames)) in found {
            let mut bytes = vec![0; 256];
            bytes.extend_from_slice(&frames);
            let BatchHeader { base_offset, base_timestamp, message_count, .. } = header;
            let appended = Appended { base_offset, base_timestamp, message_count };
            self.required_batches_by_offset.entry(offset).or_insert((bytes.into(), appended));
        }
        self.min_end_offset = marks.appended();
    }

    fn assert_no_unknown_batches(
        &self,
        found: &BTreeMap<u64, (BatchHeader, Vec<u8>)>,
        sent: &[(Bytes, Ack, AppendReply)],
        seed: u64,
    ) {
        for (offset, (_, frames)) in found {
            let known = self.required_batches_by_offset.contains_key(offset)
                || sent.iter().any(|(bytes, _, _)| bytes[256..] == frames[..]);
            assert!(known, "seed {seed}: the batch at {offset} was never appended");
        }
    }

    /// Records the acknowledged batches that must survive this kind of crash.
    fn record_crash(
        &mut self,
        sent: &[(Bytes, Ack, AppendReply)],
        crash: Crash,
        enforce_fsync: bool,
    ) {
        for (bytes, ack, reply) in sent {
            let Some(appended) = reply.ok() else { continue };
            self.max_timestamp = self.max_timestamp.max(appended.base_timestamp);
            let level = if enforce_fsync { Ack::Durable } else { *ack };
            let survives = match crash {
                Crash::Kill => level >= Ack::Written,
                Crash::PowerCut => level == Ack::Durable,
            };
            if survives {
                self.required_batches_by_offset
                    .insert(appended.base_offset, (bytes.clone(), appended));
                let end = appended.base_offset + u64::from(appended.message_count);
                self.min_end_offset = self.min_end_offset.max(end);
            }
        }
    }
}

fn run_crash_cycles(seed: u64, count: usize) {
    let sim = Sim::new(seed);
    let mut rng = Rng::new(seed ^ 0xC0FFEE);
    let config = LogConfig {
        enforce_fsync: rng.chance(1, 3),
        preallocate_segments: rng.chance(1, 4),
        ..small_segment_config()
    };
    let limits = SharedLimits {
        cache_bytes: [0, 64 << 10, 16 << 20][rng.index(3)],
        write_bytes: [8 << 10, 64 << 10, 1 << 20][rng.index(3)],
        writes_in_flight: [1, 3, 8][rng.index(3)],
        ..SharedLimits::default()
    };
    let mut oracle = DurabilityOracle::default();
    for cycle in 0..count {
        let sent = RefCell::new(Vec::new());
        let steps = rng.between(1, 1_500);
        let mut inner = rng.fork();
        let body = async {
            let opened = open_with_limits(sim.platform(), config.clone(), limits.clone()).await;
            let (log, _) = opened.unwrap_or_else(|e| panic!("seed {seed} run {cycle}: {e}"));
            run_random_workload(sim.platform(), &log, &mut inner, &sent).await;
            if inner.chance(1, 3) {
                log.close().await.unwrap();
            } else {
                // Idle until the step limit is reached, so that the crash can come at any moment.
                loop {
                    sim.clock().sleep(Duration::from_millis(10)).await;
                }
            }
        };
        // Half of the crashes hit the startup or the first appends.
        let steps = if rng.chance(1, 2) { steps / 10 } else { steps };
        let _ = sim.run_until_halt(steps, body);
        let crash = if rng.chance(1, 2) { Crash::Kill } else { Crash::PowerCut };
        let sent = sent.into_inner();
        oracle.record_crash(&sent, crash, config.enforce_fsync);
        match crash {
            Crash::Kill => sim.disk().process_kill(rng.next_u64()),
            Crash::PowerCut => sim.disk().power_cut(rng.next_u64()),
        }
        sim.clock().step(rng.below(3_000_000) as i64 - 2_000_000);
        sim.run(async {
            let opened = open_with_limits(sim.platform(), config.clone(), limits.clone()).await;
            let (log, report) = opened.unwrap_or_else(|e| panic!("seed {seed} run {cycle}: {e}"));
            assert_eq!(report.damage, [], "seed {seed} run {cycle}: no damage was injected");
            assert_no_tail_quarantined_as_altered(&sim, &format!("seed {seed} life {cycle}"));
            oracle.check_recovered_log(&log, &sent, seed).await;
            let bytes = batch(seed, &[10]);
            let appended = append_and_flush(&log, &bytes, Ack::Durable).await;
            assert!(
                appended.base_offset >= oracle.min_end_offset,
                "seed {seed}: an offset used again"
            );
            assert!(appended.base_timestamp > oracle.max_timestamp, "seed {seed}: time goes back");
            oracle.required_batches_by_offset.insert(appended.base_offset, (bytes, appended));
            oracle.min_end_offset = appended.base_offset + 1;
            if seed.is_multiple_of(2) {
                log.close().await.unwrap();
            }
        });
        if seed % 2 == 1 {
            sim.disk().process_kill(rng.next_u64());
        }
    }
}

/// Returns the seeds to test. Set `CORELOG_SEEDS` to a larger count for a longer test run.
fn seeds() -> std::ops::Range<u64> {
    std::env::var("CORELOG_SEEDS")
        .ok()
        .and_then(|n| n.parse().ok())
        .map_or_else(|| sampled_or_all_seeds(50, 150), |count| 0..count)
}

#[test]
fn repeated_crashes_lose_no_acknowledged_batch() {
    for seed in seeds() {
        run_crash_cycles(seed, 4);
    }
}
