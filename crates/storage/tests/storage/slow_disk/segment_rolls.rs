//! Segment rolls on a device with a large write cache.

use super::*;

#[test]
fn a_roll_does_not_stall_appends_for_a_whole_segment_flush() {
    let sim = Sim::new(1);
    sim.disk().set_throughput(100_000, 2_000_000_000);
    sim.disk().set_flush_rate(500_000_000);
    sim.run(async {
        let config = LogConfig { segment_bytes: 192 << 20, ..LogConfig::default() };
        let log = open(sim.platform(), config).await;
        let bytes = batch(1, &[1_000_000]);
        let mut slowest = Duration::ZERO;
        while log.stats().segments < 2 {
            let began = sim.clock().elapsed();
            append_and_flush(&log, &bytes, Ack::Appended).await;
            slowest = slowest.max(sim.clock().elapsed() - began);
        }
        assert!(slowest < Duration::from_millis(60), "{slowest:?}");
        // Flushing the segment's 192 MiB from the device's cache takes 403 ms by itself, so this
        // limit leaves little time for anything else.
        assert!(sim.clock().elapsed() < Duration::from_millis(500), "{:?}", sim.clock().elapsed());
    });
}
