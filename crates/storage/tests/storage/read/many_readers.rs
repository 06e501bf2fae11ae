//! Read amplification (bytes read from the device per stored byte consumed), with many sequential
//! readers and the default cache.

use std::cell::Cell;
use std::rc::Rc;

use super::open_uncached_logs;
use crate::common::*;

/// Each reader consumes its own range of `messages` messages of 1,000 bytes, `per_poll` at a time,
/// with random pauses. Asserts that read amplification is at most 1.25.
fn check_read_amplification(
    partitions: u64,
    readers: u64,
    per_batch: u64,
    per_poll: u32,
    messages: u64,
) {
    simulate(readers + per_batch, async |sim| {
        let shared = default_shared(sim);
        let bytes = batch(1, &vec![1000; per_batch as usize]);
        let config = if partitions > 64 {
            LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() }
        } else {
            LogConfig::default()
        };
        let batches = readers / partitions * messages / per_batch;
        let logs = open_uncached_logs(&shared, partitions, &config, &bytes, batches).await;
        let finished = Rc::new(Cell::new(0));
        let reads_before = sim.disk().count(IoOp::Read);
        for reader in 0..readers {
            let log = logs[(reader % partitions) as usize].clone();
            let clock = sim.clock().clone();
            let finished = Rc::clone(&finished);
            sim.platform().spawn().spawn(async move {
                let mut rng = Rng::new(reader);
                let first = reader / partitions * messages;
                let mut next = first;
                while next < first + messages {
                    clock.sleep(Duration::from_micros(rng.below(2_000))).await;
                    let polled = log.poll(query(From::Offset(next), per_poll, 8 << 20)).await;
                    next = polled.unwrap().next_offset;
                }
                finished.update(|count| count + 1);
            });
        }
        for _ in 0..600 {
            sim.clock().sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(finished.get(), readers);
        let counts = shared.counts();
        let stored = readers * messages / per_batch * bytes.len() as u64;
        let ratio = counts.disk_read_bytes as f64 / stored as f64;
        let index_reads = sim.disk().count(IoOp::Read) - reads_before - counts.disk_reads;
        let shape =
            format!("{readers} readers, {per_batch} / {per_poll}: {ratio:.2}, {index_reads}");
        println!("{shape}");
        assert!((1.0..=1.25).contains(&ratio) && index_reads <= 3 * readers, "{shape}");
    });
}

#[test]
fn a_few_readers_do_not_evict_each_others_cached_data() {
    check_read_amplification(1, 1, 100, 100, 40_000);
    check_read_amplification(4, 4, 100, 100, 20_000);
    check_read_amplification(8, 8, 1_000, 10, 10_000);
    check_read_amplification(8, 8, 1, 1, 6_000);
    check_read_amplification(12, 12, 1_000, 5_000, 10_000);
}

#[test]
fn many_readers_share_the_cache_with_little_read_amplification() {
    check_read_amplification(32, 32, 100, 100, 4_000);
    check_read_amplification(64, 64, 100, 7, 2_000);
    check_read_amplification(200, 200, 100, 10, 1_200);
    check_read_amplification(256, 256, 20, 5, 1_200);
    check_read_amplification(256, 256, 1, 10, 1_000);
}

#[test]
fn many_readers_of_one_partition_cause_little_read_amplification() {
    check_read_amplification(1, 128, 10, 10, 1_500);
}
