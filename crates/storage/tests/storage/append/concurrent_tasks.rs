//! Concurrent tasks of one partition: storing the durable mark, storing the index, sealing and
//! closing at the same time.

use crate::common::*;

#[test]
fn the_index_is_stored_by_one_task_at_a_time() {
    // Three tasks can write the index file: the periodic task that stores the durable mark, the one
    // that seals a segment, and the one that closes the partition.
    for (seed, how) in ["seal", "close"].into_iter().enumerate() {
        let sim = Sim::new(seed as u64);
        let end = sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            append_and_flush(&log, &batch(1, &[400_000]), Ack::Durable).await;
            let slow = Fault::delay(Duration::from_millis(300)).of(IoOp::Write).on(".index");
            sim.disk().inject(slow);
            sim.clock().sleep(Duration::from_millis(1_010)).await;
            // The timer that stores the durable mark has fired, and its index write is now in
            // flight.
            append_and_flush(&log, &batch(2, &[400_000]), Ack::Durable).await;
            if how == "seal" {
                append_and_flush(&log, &batch(3, &[400_000]), Ack::Durable).await;
                append_and_flush(&log, &batch(4, &[5_000]), Ack::Durable).await;
            }
            log.close().await.unwrap();
            log.watermarks().appended()
        });
        let index = sim.disk().contents(index_file(0)).unwrap();
        assert_eq!(index.len() / 24, if how == "seal" { 3 } else { 2 }, "{how}");
        if how == "seal" {
            assert_eq!(sim.disk().contents(index_file(3)).unwrap().len(), 24, "the next one's");
        }
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            assert_eq!(log.watermarks().appended(), end);
        });
    }
}

#[test]
fn closing_a_poisoned_partition_waits_for_its_in_flight_io() {
    // A write fails while another operation is in flight and holds the file and its lock.
    for (seed, slow) in [IoOp::Sync, IoOp::Allocate].into_iter().enumerate() {
        simulate(seed as u64, async |sim| {
            let log = open(sim.platform(), LogConfig::default()).await;
            append_and_flush(&log, &batch(0, &[700_000]), Ack::Written).await;
            let delay = Fault::delay(Duration::from_millis(500)).of(slow).on(".log");
            sim.disk().inject(delay);
            append(&log, &batch(1, &[10]), Ack::Durable);
            sim.clock().sleep(Duration::from_millis(50)).await;
            sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
            append(&log, &batch(2, &[100_000]), Ack::Written);
            sim.clock().sleep(Duration::from_millis(50)).await;
            if slow == IoOp::Sync {
                assert!(log.fault().is_some());
            }
            let _ = log.close().await;
            assert_eq!(sim.disk().open_files(), 0, "{slow:?}: closed, but it still holds a file");
            open(sim.platform(), LogConfig::default()).await;
        });
    }
}

#[test]
fn closing_a_poisoned_partition_waits_for_its_manifest_write() {
    simulate(3, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(1, &[10]), Ack::Durable).await;
        sim.disk().inject(Fault::delay(Duration::from_secs(2)).of(IoOp::Write).on("manifest"));
        sim.clock().sleep(Duration::from_millis(1_100)).await;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log"));
        append(&log, &batch(2, &[10]), Ack::Written);
        assert!(log.flush(Ack::Written).await.is_err());
        assert!(log.close().await.is_err());
        // The reopened partition writes to the same manifest file, so it would race with a manifest
        // write that the close had left in flight.
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(3, &[10]), Ack::Durable).await;
        log.close().await.unwrap();
        sim.clock().sleep(Duration::from_secs(3)).await;
    });
}

#[test]
fn manifest_and_index_are_stored_when_the_cache_fills_the_buffer_pool() {
    simulate(5, async |sim| {
        sim.disk().buffers().set_limit(64 << 10);
        let (log, model) = filled_log(sim, 40).await;
        log.close().await.expect("cached buffers are freed for the manifest write");
        let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
        assert_eq!(report.recovered_batches, 0);
        model.assert_matches(&log, &mut Rng::new(5)).await;
        assert!(sim.disk().contents(index_file(0)).unwrap().len() > 24 * 10);
    });
}

#[test]
fn an_append_after_a_segment_roll_does_not_wait_for_the_manifest() {
    simulate(6, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(1, &[1 << 20]), Ack::Written).await;
        sim.clock().sleep(Duration::from_millis(100)).await;
        sim.disk().inject(Fault::stall().of(IoOp::Write).on("manifest").for_ever());
        let reply = append(&log, &batch(2, &[10]), Ack::Written);
        sim.clock().sleep(Duration::from_millis(500)).await;
        assert!(reply.ok().is_some(), "the mark may lag, appends may not");
        sim.disk().lift_all();
    });
}

#[test]
fn tasks_do_not_pile_up_while_a_manifest_write_hangs() {
    simulate(7, async |sim| {
        let log = open(sim.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(0, &[1 << 20]), Ack::Durable).await;
        sim.disk().inject(Fault::stall().of(IoOp::Write).on("manifest").for_ever());
        // The stored durable mark lags by a whole segment, so every sync requests an immediate
        // manifest write.
        for tag in 1..200 {
            append(&log, &batch(tag, &[10]), Ack::Durable);
            sim.clock().sleep(Duration::from_millis(10)).await;
        }
        assert!(log.watermarks().durable() > 190);
        let steps = sim.steps();
        sim.disk().lift_all();
        sim.clock().sleep(Duration::from_millis(100)).await;
        let woken = sim.steps() - steps;
        assert!(woken < 100, "{woken} polls of tasks that waited to store one mark");
    });
}
