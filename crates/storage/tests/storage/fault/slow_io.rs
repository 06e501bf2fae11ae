//! Slow or hung I/O, and a durable mark that cannot be stored. Neither blocks unrelated work.

use crate::common::*;

async fn open_named_partition(shared: &Shared<SimPlatform>, name: &str, config: LogConfig) -> Log {
    let place = Location { dir: default_location().dir.with_file_name(name), ..default_location() };
    open_at(shared, place, config).await
}

/// Each kind of disk operation in turn hangs in one partition. Another partition can still append,
/// poll, roll, trim and close, even when the stuck partition takes all the buffers that it can get.
#[test]
fn hung_io_blocks_only_its_own_partition() {
    for op in [IoOp::Write, IoOp::Sync, IoOp::Allocate, IoOp::SetLen, IoOp::Open, IoOp::Read] {
        simulate(1, async |sim| {
            sim.disk().buffers().set_limit(24 << 20);
            let shared = default_shared(sim);
            // Use small segments only for operations that occur in a segment roll, so that the
            // stuck partition reaches them.
            let rolls = matches!(op, IoOp::SetLen | IoOp::Open);
            let config = if rolls { small_segment_config() } else { LogConfig::default() };
            let stuck = open_named_partition(&shared, "stuck", config).await;
            let healthy = open_named_partition(&shared, "well", small_segment_config()).await;
            append_and_flush(&stuck, &batch(0, &[10]), Ack::Durable).await;
            sim.disk().inject(Fault::stall().of(op).on("/stuck/").for_ever());
            (0..60).for_each(|tag| drop(append(&stuck, &batch(tag, &[1_000_000]), Ack::Written)));
            let _durable = append(&stuck, &batch(99, &[10]), Ack::Durable);
            sim.clock().sleep(Duration::from_secs(5)).await;
            let mut model = LogModel::default();
            for tag in 0..40 {
                let before = sim.clock().elapsed();
                model.append(&healthy, batch(tag, &[60_000]), Ack::Durable).await;
                assert!(sim.clock().elapsed() - before < Duration::from_secs(2), "{op:?}");
            }
            model.assert_matches(&healthy, &mut Rng::new(1)).await;
            assert!(healthy.trim(u64::MAX).await.unwrap().segments > 0);
            healthy.close().await.unwrap();
            assert!(stuck.watermarks().durable() >= 1, "and it can still be asked");
            if op != IoOp::Read {
                let got = poll_one(&stuck, From::First).await;
                assert_eq!(got.message_count, 1, "{op:?}");
            }
            sim.disk().lift_all();
            stuck.flush(Ack::Durable).await.unwrap();
            stuck.close().await.unwrap();
        });
    }
}

/// While the manifest cannot be stored, the durable mark lags and retries are infrequent. Once a
/// retry succeeds, the next recovery has almost nothing to scan.
#[test]
fn a_failed_manifest_write_is_retried_until_the_durable_mark_catches_up() {
    for (op, code) in
        [(IoOp::Open, errno::ENOSPC), (IoOp::Write, errno::ENOSPC), (IoOp::Write, errno::EIO)]
    {
        let sim = Sim::new(2);
        let model = sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            let fault = fail_all(&sim, code, op, "manifest");
            let mut model = LogModel::default();
            let started = sim.clock().elapsed();
            for tag in 0..80 {
                model.append(&log, batch(tag, &[60_000]), Ack::Durable).await;
                sim.clock().sleep(Duration::from_millis(50)).await;
            }
            let seconds = (sim.clock().elapsed() - started).as_secs();
            let rolls = segment_offsets(&sim).len() as u64 - 1;
            let tried = sim.disk().hits(fault);
            assert!(
                tried <= seconds + 2 * rolls + 2,
                "{tried} attempts in {seconds} s, {rolls} rolls"
            );
            assert!(tried >= 3);
            sim.disk().lift(fault);
            for tag in 80..83 {
                model.append(&log, batch(tag, &[100]), Ack::Durable).await;
                sim.clock().sleep(Duration::from_millis(1_500)).await;
            }
            model
        });
        sim.disk().power_cut(2);
        sim.run(async {
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            assert!(report.recovered_batches <= 1, "{report:?}");
            model.assert_matches(&log, &mut Rng::new(2)).await;
        });
    }
}

/// The partition keeps its first fault. Later failures do not replace it.
#[test]
fn a_poisoned_partition_reports_its_first_fault() {
    simulate(3, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        append_and_flush(&log, &batch(0, &[10]), Ack::Durable).await;
        // Two writes are in flight. The second fails first with `EIO`, and the first fails later
        // with `EROFS`.
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on(".log").from_nth(2));
        let late = Fault::delay(Duration::from_secs(1)).of(IoOp::Write).on(".log");
        sim.disk().inject(late);
        sim.disk().inject(Fault::fail(errno::EROFS).of(IoOp::Write).on(".log"));
        append(&log, &batch(1, &[3_000_000]), Ack::Written);
        sim.clock().sleep(Duration::from_millis(500)).await;
        let first = log.fault().expect("a write has failed");
        assert_eq!(first.error.source.raw_os_error(), Some(errno::EIO));
        sim.clock().sleep(Duration::from_secs(5)).await;
        for (tag, ack) in [(2, Ack::Appended), (3, Ack::Durable)] {
            let reply = append(&log, &batch(tag, &[10]), ack).get();
            let Some(Err(AppendError::Poisoned(reported))) = reply else { panic!("{reply:?}") };
            assert_eq!(reported.since_us, first.since_us);
            assert_eq!(reported.error.source.raw_os_error(), Some(errno::EIO));
        }
        let Err(corelog_storage::CloseError::Poisoned(reported)) = log.close().await else {
            panic!()
        };
        assert_eq!(reported.since_us, first.since_us);
    });
}
