//! Sealed segments that are deleted or emptied while their partition is open. Each reader records
//! what it finds, and continues.

use corelog_storage::LossQuery;

use crate::common::*;

/// Opens a log whose segments begin at the offsets 0, 4, 8, 12 and 16.
async fn open_five_segments(sim: &Sim) -> (Log, Shared<SimPlatform>, LogModel) {
    let model =
        append_batches_and_close(sim.platform(), small_segment_config(), &[300_000; 18]).await;
    let (log, shared) = open_with_shared(sim, small_segment_config()).await;
    (log, shared, model)
}

/// Runs `test` for a deleted and for an emptied `segment`, whose length the log had measured.
fn with_vanished_segment(segment: u64, test: impl AsyncFn(&Log, &LogModel, bool)) {
    for is_deleted in [true, false] {
        simulate(1, async |sim| {
            let (log, shared, model) = open_five_segments(sim).await;
            log.sealed_segments().await;
            match is_deleted {
                true => sim.disk().delete(log_file(segment)).unwrap(),
                false => sim.disk().truncate(log_file(segment), 0).unwrap(),
            }
            test(&log, &model, is_deleted).await;
            sim.clock().sleep(Duration::from_secs(1)).await;
            assert_eq!(shared.damaged_segments(), 1, "deleted: {is_deleted}");
            assert!(sim.disk().exists(log_file(segment).with_extension("damaged")));
            let accepted = log.losses(LossQuery::Accept(segment..segment + 4)).await.unwrap();
            assert_eq!(accepted.len(), 1);
            assert_eq!(log.snapshot().await.unwrap().missing(), []);
            assert_eq!(shared.damaged_segments(), 0);
        });
    }
}

#[test]
fn a_snapshot_records_the_damage_and_lists_only_files_that_exist() {
    with_vanished_segment(4, async |log, _, is_deleted| {
        let snapshot = log.snapshot().await.unwrap();
        assert_eq!(snapshot.missing(), Vec::from_iter(Some(4..8)));
        assert_eq!(snapshot.sealed().contains(&4), !is_deleted);
    });
}

#[test]
fn a_list_of_losses_includes_a_file_that_nothing_has_read() {
    with_vanished_segment(4, async |log, _, _| {
        let losses = log.losses(LossQuery::Known).await.unwrap();
        assert_eq!(losses.first().map(|it| it.offsets.clone()), Some(4..8));
    });
}

#[test]
fn a_read_for_replication_learns_where_the_damage_ends() {
    with_vanished_segment(4, async |log, _, _| {
        let error = log.read_batches(query(From::Offset(5), 1, 1)).await.err().unwrap();
        assert!(matches!(error, PollError::Corrupt { resume_offset: Some(8), .. }), "{error}");
    });
}

#[test]
fn a_lookup_by_time_records_a_segment_that_it_passes() {
    with_vanished_segment(8, async |log, model, _| {
        let time = model.batches[13].1.base_timestamp;
        assert_eq!(poll_one(log, From::Timestamp(time)).await.next_offset, 14);
    });
}

#[test]
fn measuring_a_shortened_segment_or_the_size_of_a_missing_one_records_the_damage() {
    for is_for_retention in [true, false] {
        simulate(1, async |sim| {
            let (log, shared, _) = open_five_segments(sim).await;
            if is_for_retention {
                sim.disk().truncate(log_file(4), 400_000).unwrap();
                assert_eq!(log.sealed_segments().await.len(), 4);
            } else {
                sim.disk().delete(log_file(4)).unwrap();
                assert_eq!(log.figures().await.segments, 5);
            }
            sim.clock().sleep(Duration::from_secs(1)).await;
            assert_eq!(shared.damaged_segments(), 1);
        });
    }
}

#[test]
fn a_rebuild_of_an_index_records_the_damage_that_stops_it() {
    simulate(1, async |sim| {
        let (log, shared, _) = open_five_segments(sim).await;
        sim.disk().delete(index_file(4)).unwrap();
        sim.disk().truncate(log_file(4), 1_000_000).unwrap();
        assert_eq!(poll_one(&log, From::Offset(6)).await.next_offset, 7);
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(shared.damaged_segments(), 1);
    });
}

#[test]
fn damage_among_deleted_messages_is_not_recorded() {
    simulate(1, async |sim| {
        let (log, shared, _) = open_five_segments(sim).await;
        log.delete_before(6).await.unwrap();
        sim.disk().flip_bit(log_file(4), 1_000, 0).unwrap();
        assert_eq!(scrub_and_count_damaged_and_repaired(&log, u64::MAX).await, (0, 0));
        assert_eq!(log.losses(LossQuery::All).await.unwrap(), []);
        assert_eq!(shared.damaged_segments(), 0);
    });
}
