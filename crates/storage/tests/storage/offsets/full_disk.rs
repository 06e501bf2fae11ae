//! Consumer offsets can block retention, so it must be possible to advance and delete them on a
//! full disk.

use corelog_format::{ConsumerKind, OffsetEntry, OffsetTable, SLOT_LEN};
use corelog_io::{Disk, File, Open};

use super::OFFSETS_FILE;
use crate::common::*;

fn fill_disk(sim: &Sim) {
    sim.disk().set_capacity(sim.disk().used());
}

/// Opens a log whose consumers are at offset 1. The offsets file has a sparse second slot, as
/// releases up to 0.1.4 wrote it.
async fn open_with_sparse_offsets_file(sim: &Sim, consumers: u32) -> Log {
    log_with_messages(sim, 10).await.close().await.unwrap();
    let entry = |id| OffsetEntry { kind: ConsumerKind::Consumer, id, name_hash: 0, offset: 1 };
    let entries = (0..consumers).map(entry).collect();
    let mut slot = [0; SLOT_LEN];
    OffsetTable { sequence: 1, incarnation: default_location().incarnation, entries }
        .encode(&mut slot);
    sim.disk().put(partition_file(OFFSETS_FILE), &slot).unwrap();
    let how = Open { write: true, ..Open::default() };
    let file = sim.disk().open(&partition_file(OFFSETS_FILE), how).await.unwrap();
    file.set_len(2 * SLOT_LEN as u64).await.unwrap();
    file.sync().await.unwrap();
    file.close().await.unwrap();
    open(sim.platform(), small_segment_config()).await
}

fn offset_after_power_cut(sim: &Sim, seed: u64, id: u32) -> Option<u64> {
    let copy = Sim::from_image(seed, &sim.disk().image_of_power_cut(seed));
    copy.run(async {
        let (log, report) = try_open(copy.platform(), small_segment_config()).await.unwrap();
        assert_eq!(report.damage, [], "seed {seed}");
        log.consumer_offset(consumer(id)).unwrap()
    })
}

async fn assert_offset_updates_work_on_full_disk(sim: &Sim, log: &Log) {
    fill_disk(sim);
    log.store_offset(consumer(0), 5, Ack::Durable).await.unwrap();
    assert_eq!(offset_after_power_cut(sim, 1, 0), Some(5));
    log.delete_offset(consumer(0), Ack::Durable).await.unwrap();
    assert_eq!(offset_after_power_cut(sim, 1, 0), None);
}

#[test]
fn offsets_advance_on_a_full_disk_even_after_the_file_failed_to_grow() {
    simulate(1, async |sim| {
        let log = log_with_messages(sim, 10).await;
        log.flush(Ack::Durable).await.unwrap();
        // 253 entries fill a slot of the offsets file, so one more consumer makes the file grow.
        (1..253).for_each(|id| drop(log.store_offset(consumer(id), 1, Ack::Appended)));
        log.store_offset(consumer(0), 1, Ack::Durable).await.unwrap();
        fill_disk(sim);
        log.store_offset(consumer(253), 1, Ack::Durable).await.unwrap_err();
        assert!(!sim.disk().exists(partition_file("consumer_offsets.tmp")));
        log.delete_offset(consumer(253), Ack::Durable).await.unwrap();
        assert_offset_updates_work_on_full_disk(sim, &log).await;
    });
}

#[test]
fn a_sparse_offsets_file_is_fully_allocated_after_startup() {
    simulate(1, async |sim| {
        let log = open_with_sparse_offsets_file(sim, 200).await;
        sim.clock().sleep(Duration::from_secs(2)).await;
        assert_offset_updates_work_on_full_disk(sim, &log).await;
    });
}

#[test]
fn a_sparse_offsets_file_is_overwritten_in_place_until_there_is_space() {
    simulate(1, async |sim| {
        let log = open_with_sparse_offsets_file(sim, 29).await;
        assert_offset_updates_work_on_full_disk(sim, &log).await;
        sim.disk().set_capacity(u64::MAX);
        log.store_offset(consumer(0), 7, Ack::Durable).await.unwrap();
        assert_eq!(offset_after_power_cut(sim, 1, 0), Some(7));
    });
}

#[test]
fn a_sparse_offsets_file_is_overwritten_in_place_only_if_the_write_cannot_tear() {
    for (consumers, id, is_safe) in [(29, 28, true), (29, 29, false), (30, 29, false)] {
        let sim = Sim::new(1);
        let ended = sim.run_until_halt(u64::MAX, async {
            let log = open_with_sparse_offsets_file(&sim, consumers).await;
            fill_disk(&sim);
            sim.disk().inject(Fault::halt().of(IoOp::Write).on(OFFSETS_FILE).over(0..1));
            log.store_offset(consumer(id), 5, Ack::Durable).await.unwrap_err();
        });
        assert_eq!(ended.is_none(), is_safe, "{consumers} consumers, id {id}");
        for seed in 0..20 {
            assert!(matches!(offset_after_power_cut(&sim, seed, 28), Some(1 | 5)), "seed {seed}");
        }
    }
}
