//! One read returns wrong bytes although the file is intact. No data is lost, whichever read is
//! affected.

use corelog_storage::OnGap;

use crate::common::*;

const PAYLOAD_SIZES: [usize; 3] = [3_500; 3];

/// Opens the log that `prepare` creates, once for each read that recovery makes, with a bit flipped
/// in that read. Then appends a batch and checks all contents.
fn assert_survives_each_bad_read(prepare: impl Fn(&Sim) -> LogModel) {
    let is_hit = |nth: u64, seed| {
        let sim = Sim::new(seed);
        let mut model = prepare(&sim);
        sim.run(async {
            let fault = sim.disk().inject(Fault::flip_read().from_nth(nth));
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            let hits = sim.disk().hits(fault);
            sim.disk().lift(fault);
            assert_eq!(log.watermarks().appended(), model.end_offset(), "read {nth}: {report:?}");
            assert!(report.damage.is_empty() && report.quarantined.is_empty(), "{report:?}");
            model.append(&log, batch(9, &[10]), Ack::Durable).await;
            log.close().await.unwrap();
            let log = open(sim.platform(), small_segment_config()).await;
            model.assert_matches(&log, &mut Rng::new(seed)).await;
            hits > 0
        })
    };
    for seed in 0..16 {
        assert!((1..).take_while(|nth| is_hit(*nth, seed)).count() > 2);
    }
}

#[test]
fn one_corrupted_read_is_harmless_when_opening_after_a_close() {
    assert_survives_each_bad_read(|sim| {
        write_closed_log(sim, small_segment_config(), &PAYLOAD_SIZES)
    });
}

#[test]
fn one_corrupted_read_is_harmless_when_opening_after_a_kill() {
    assert_survives_each_bad_read(|sim| {
        append_batches_and_kill(sim, small_segment_config(), &PAYLOAD_SIZES)
    });
}

#[test]
fn one_corrupted_read_is_harmless_when_a_backup_hard_links_the_segment() {
    assert_survives_each_bad_read(|sim| {
        let model = write_closed_log(sim, small_segment_config(), &PAYLOAD_SIZES);
        sim.disk().hard_link(log_file(0)).unwrap();
        model
    });
}

#[test]
fn one_corrupted_read_loses_no_consumer_offset() {
    simulate(1, async |sim| {
        let mut log = log_with_messages(sim, 3).await;
        for id in 0..200 {
            log.store_offset(consumer(id), 1, Ack::Durable).await.unwrap();
        }
        for round in 0..32 {
            log.close().await.unwrap();
            sim.disk().inject(Fault::flip_read().on("consumer_offsets").from_nth(1 + round % 4));
            log = open(sim.platform(), small_segment_config()).await;
            assert_eq!(log.consumer_offset(consumer(199)).unwrap(), Some(1));
        }
    });
}

#[test]
fn one_corrupted_read_does_not_make_a_poll_skip_an_intact_batch() {
    let counted = (0..16).map(|seed| {
        simulate(seed, async |sim| {
            append_batches_and_close(sim.platform(), small_segment_config(), &PAYLOAD_SIZES).await;
            let log = open(sim.platform(), small_segment_config()).await;
            set_policy_with(&log, |policy| policy.on_gap = OnGap::Skip);
            sim.disk().inject(Fault::flip_read().on(".log"));
            assert_eq!(poll_one(&log, From::Offset(1)).await.next_offset, 2);
            log.stats().corrupt_reads
        })
    });
    assert_eq!(counted.max(), Some(1));
}
