//! The cost of searching for the next valid batch after damage. Neither zeros nor hostile payloads
//! may make recovery take unbounded time.

use crate::common::*;
use corelog_format::Message;

#[test]
fn fake_headers_in_a_payload_do_not_make_the_search_after_damage_quadratic() {
    // Each fake header describes a batch of this partition that extends almost to the end of the
    // payload.
    const PAYLOAD_BYTES: usize = 2 << 20;
    let mut payload = vec![0; PAYLOAD_BYTES];
    for at in (0..PAYLOAD_BYTES - (64 << 10)).step_by(256) {
        let header = forged_header(1, (PAYLOAD_BYTES - at) as u64 - 4096);
        payload[at..at + 256].copy_from_slice(&header.encode());
    }
    let sim = Sim::new(1);
    sim.run(async {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Written).await;
        append_and_flush(&log, &batch_of(Message::new(&payload).id(1)), Ack::Written).await;
        log.close().await.unwrap();
    });
    let at = 256 + 48 + 10;
    sim.disk().flip_bit(log_file(0), at + 17, 0).unwrap();
    let before = sim.disk().bytes(IoOp::Read);
    sim.run(async {
        let (log, report) = try_open(sim.platform(), LogConfig::default()).await.unwrap();
        assert_eq!(report.damage.len(), 1);
        let appended = append_and_flush(&log, &batch(2, &[10]), Ack::Durable).await;
        let reach = 2 + (PAYLOAD_BYTES as u64 + 304) / 48;
        assert!((2..=reach).contains(&appended.base_offset), "{}", appended.base_offset);
        assert_eq!(poll(&log, From::First, 9, 1 << 20).await.unwrap().message_count, 1);
    });
    let read = sim.disk().bytes(IoOp::Read) - before;
    assert!(read < 100 << 20, "{} MiB read of a file of 2 MiB", read >> 20);
}

#[test]
fn a_batch_whose_header_starts_with_zeros_is_found_after_any_number_of_zeros() {
    // The search skips zeros in large steps. With partition 0, offset 0 and timestamp 0, the first
    // 32 bytes of the header are zeros too.
    let stored = stamp_batch_header(&batch_of(Message::new(b"").origin_timestamp(0)), 0, 0, 0);
    assert_eq!(stored[..32], [0; 32]);
    for gap in (0..600).chain([4095, 4096, 70_000]) {
        let file = [&[1][..], &vec![0; gap], &stored].concat();
        let sim = Sim::new(gap as u64);
        sim.disk().put(log_file(0), &file).unwrap();
        sim.run(async {
            let place = Location { partition_id: 0, ..default_location() };
            let shared = default_shared(&sim);
            let (log, report) = Log::open(shared, place, LogConfig::default()).await.unwrap();
            assert_eq!(report.damage.len(), 1, "gap {gap}");
            assert_eq!(log.watermarks().appended(), 1, "gap {gap}: after the valid batch");
        });
    }
}
