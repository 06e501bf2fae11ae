//! The consumer offsets found at startup may have been written by a killed process and never
//! synced. They are made durable before anything relies on them.

use super::OFFSETS_FILE;
use crate::common::*;
use corelog_storage::OpenReport;

/// A wait that is long enough for the offsets found at startup to become durable.
const SYNC_WAIT: Duration = Duration::from_millis(1_100);
/// The last offset that is stored durably before the process is killed during the next store.
const DURABLE_OFFSET: u64 = 3;
const UNSYNCED_OFFSET: u64 = 39;
/// A number of consumers that is large enough to make the offsets file grow.
const CONSUMERS_TO_GROW_FILE: u32 = 400;

/// Kills a process while it stores [`UNSYNCED_OFFSET`], in the old file or, if `grows_file`, in a
/// new one. The offset is then readable, but a power cut can undo it. Returns `None` if the seed
/// does not produce that state.
fn kill_while_storing_offset(seed: u64, grows_file: bool) -> Option<Sim> {
    let sim = Sim::new(seed);
    sim.run(async {
        let (log, _) = filled_log(&sim, 60).await;
        log.store_offset(consumer(1), 0, Ack::Durable).await.unwrap();
        log.store_offset(consumer(1), DURABLE_OFFSET, Ack::Durable).await.unwrap();
        log.close().await.unwrap();
    });
    let halt = match grows_file {
        // The new file has been renamed into place, but the rename is not durable yet.
        true => Fault::halt().of(IoOp::SyncDir).on("partitions"),
        false => Fault::halt().of(IoOp::Write).on(OFFSETS_FILE),
    };
    sim.run_until_halt(u64::MAX, async {
        let log = open(sim.platform(), small_segment_config()).await;
        sim.clock().sleep(SYNC_WAIT).await;
        sim.disk().inject(halt);
        let others = if grows_file { 2..CONSUMERS_TO_GROW_FILE } else { 2..2 };
        for id in others {
            log.store_offset(consumer(id), UNSYNCED_OFFSET, Ack::Appended).await.unwrap();
        }
        log.store_offset(consumer(1), UNSYNCED_OFFSET, Ack::Durable).await.unwrap();
    });
    sim.disk().process_kill(seed);
    sim.disk().lift_all();
    let falls_back = (0..20)
        .any(|cut_seed| consumer_offset_after_power_cut(&sim, cut_seed).0 == Some(DURABLE_OFFSET));
    (offset_in_file(&sim) == Some(UNSYNCED_OFFSET) && falls_back).then_some(sim)
}

/// Returns three simulators killed while writing the old file, and three killed while replacing it.
fn sims_killed_while_storing_offset() -> Vec<Sim> {
    let three_sims =
        |grows| (0..100).filter_map(move |seed| kill_while_storing_offset(seed, grows)).take(3);
    let killed: Vec<Sim> = three_sims(false).chain(three_sims(true)).collect();
    assert_eq!(killed.len(), 6, "kills that left an unsynced offset");
    killed
}

/// Opens a copy of the disk as it would be after a power cut with seed `cut_seed`. Returns consumer
/// 1's offset and the open report.
fn consumer_offset_after_power_cut(sim: &Sim, cut_seed: u64) -> (Option<u64>, OpenReport) {
    let other = Sim::from_image(cut_seed, &sim.disk().image_of_power_cut(cut_seed));
    other.run(async {
        let (log, report) = try_open(other.platform(), small_segment_config()).await.unwrap();
        (log.consumer_offset(consumer(1)).unwrap(), report)
    })
}

fn offset_in_file(sim: &Sim) -> Option<u64> {
    let bytes = sim.disk().contents(partition_file(OFFSETS_FILE)).unwrap();
    let (table, ..) = corelog_format::OffsetTable::pick(&bytes).unwrap().unwrap();
    table.entries.iter().find(|entry| entry.id == 1).map(|entry| entry.offset)
}

fn assert_offset_is_durable(sim: &Sim, offset: u64, what: &str) {
    for cut_seed in 0..20 {
        let (stored, _) = consumer_offset_after_power_cut(sim, cut_seed);
        assert_eq!(stored, Some(offset), "{what}, cut {cut_seed}");
    }
}

#[test]
fn offsets_found_at_startup_become_durable_within_a_second_or_on_close() {
    for sim in sims_killed_while_storing_offset() {
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(UNSYNCED_OFFSET));
            log.close().await.unwrap();
        });
        assert_offset_is_durable(&sim, UNSYNCED_OFFSET, "closed");
    }
    for sim in sims_killed_while_storing_offset() {
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            sim.clock().sleep(SYNC_WAIT).await;
            assert_offset_is_durable(&sim, UNSYNCED_OFFSET, "a second later");
            let syncs = sim.disk().count(IoOp::Sync);
            sim.clock().sleep(Duration::from_secs(10)).await;
            assert_eq!(sim.disk().count(IoOp::Sync), syncs, "once is enough");
            log.close().await.unwrap();
        });
    }
}

/// The offsets file has two slots, written alternately. The killed process left the newer one
/// unsynced, so the next store overwrites the only durable one. The newer slot must be synced
/// before that write begins.
#[test]
fn a_power_cut_in_the_first_offset_write_after_a_kill_keeps_the_old_or_new_offset() {
    for (number, sim) in sims_killed_while_storing_offset().iter().enumerate() {
        sim.disk().inject(Fault::halt().of(IoOp::Write).on(OFFSETS_FILE));
        let ended = sim.run_until_halt(u64::MAX, async {
            let log = open(sim.platform(), small_segment_config()).await;
            log.store_offset(consumer(1), UNSYNCED_OFFSET + 1, Ack::Durable).await.unwrap();
        });
        assert!(ended.is_none(), "it stops while it writes");
        for cut_seed in 0..40 {
            let (stored, report) = consumer_offset_after_power_cut(sim, cut_seed);
            assert!(report.damage.is_empty(), "{number}, cut {cut_seed}: {report:?}");
            let allowed = [UNSYNCED_OFFSET, UNSYNCED_OFFSET + 1].map(Some);
            assert!(allowed.contains(&stored), "{number}: {stored:?}");
        }
    }
    // An acknowledged store survives, whether or not the file's rename was durable at startup.
    for sim in sims_killed_while_storing_offset() {
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            log.store_offset(consumer(1), UNSYNCED_OFFSET + 1, Ack::Durable).await.unwrap();
            assert_offset_is_durable(&sim, UNSYNCED_OFFSET + 1, "acknowledged");
            log.close().await.unwrap();
        });
    }
}

/// No segment is deleted that a consumer would need again if a power cut undid its offset.
#[test]
fn segments_are_deleted_only_below_durable_consumer_offsets() {
    for sim in sims_killed_while_storing_offset() {
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            let start = log.delete_segments(9).await.unwrap().start;
            assert!(start > DURABLE_OFFSET + 1, "{start}");
            assert_offset_is_durable(&sim, UNSYNCED_OFFSET, "segments were deleted");
        });
    }
    // If the offsets cannot be made durable, the durable values are unknown, so no segment is
    // deleted.
    for sim in sims_killed_while_storing_offset() {
        sim.run(async {
            let fault = fail_all(&sim, errno::EIO, IoOp::Sync, OFFSETS_FILE);
            fail_all(&sim, errno::EIO, IoOp::Open, "consumer_offsets.tmp");
            let log = open(sim.platform(), small_segment_config()).await;
            assert_eq!(log.delete_segments(9).await.unwrap().segments, 0);
            assert!(sim.disk().hits(fault) > 0);
            sim.disk().lift_all();
            assert!(log.delete_segments(9).await.unwrap().segments > 0);
            assert_offset_is_durable(&sim, UNSYNCED_OFFSET, "segments were deleted at last");
            log.close().await.unwrap();
        });
    }
    // Offsets stored since startup also allow deletion only once they are durable. Until then, the
    // previous durable offset limits which segments are deleted.
    simulate(1, async |sim| {
        let (log, _) = filled_log(sim, 60).await;
        log.store_offset(consumer(1), DURABLE_OFFSET, Ack::Durable).await.unwrap();
        log.store_offset(consumer(1), UNSYNCED_OFFSET, Ack::Appended).await.unwrap();
        let full = fail_all(sim, errno::EIO, IoOp::Write, OFFSETS_FILE);
        assert_eq!(log.delete_segments(9).await.unwrap().segments, 0);
        sim.disk().lift(full);
        assert!(log.delete_segments(9).await.unwrap().start > DURABLE_OFFSET + 1);
        assert_offset_is_durable(sim, UNSYNCED_OFFSET, "segments were deleted");
        // A deleted offset no longer blocks retention, once the deletion is durable.
        log.delete_offset(consumer(1), Ack::Appended).await.unwrap();
        assert!(log.delete_segments(9).await.unwrap().segments > 0);
        assert_eq!(consumer_offset_after_power_cut(sim, 1).0, None);
        log.close().await.unwrap();
    });
}

/// After a failed sync the file's contents on disk are unknown, so a new file replaces it.
#[test]
fn the_offsets_file_is_replaced_after_a_failed_sync() {
    for sim in sims_killed_while_storing_offset().into_iter().take(4) {
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            let fault =
                sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Sync).on(OFFSETS_FILE).times(1));
            let renames = sim.disk().count(IoOp::Rename);
            sim.clock().sleep(2 * SYNC_WAIT).await;
            assert_eq!(sim.disk().hits(fault), 1);
            assert_eq!(sim.disk().count(IoOp::Rename), renames + 1);
            assert!(log.fault().is_none());
            assert_offset_is_durable(&sim, UNSYNCED_OFFSET, "a new file");
            log.close().await.unwrap();
        });
    }
}

/// The failed sync may drop the killed process's rename, and no later sync covers it.
#[test]
fn a_commit_survives_although_the_first_directory_sync_after_a_kill_has_failed() {
    for is_sync_of_a_commit in [false, true] {
        let sim = (0..100).find_map(|seed| kill_while_storing_offset(seed, true)).unwrap();
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            let fault = sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::SyncDir));
            if is_sync_of_a_commit {
                log.store_offset(consumer(1), UNSYNCED_OFFSET, Ack::Durable).await.unwrap_err();
            }
            // Otherwise it is the sync of a new segment.
            for tag in 0..40 {
                drop(append(&log, &batch(tag, &[60_000]), Ack::Durable));
                sim.clock().sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(sim.disk().hits(fault), 1);
            let (log, _) = log.reopen().await.unwrap();
            log.store_offset(consumer(1), UNSYNCED_OFFSET + 1, Ack::Durable).await.unwrap();
        });
        assert_offset_is_durable(&sim, UNSYNCED_OFFSET + 1, &format!("{is_sync_of_a_commit}"));
    }
}
