//! A consumer offset beyond the end of the log is lowered at startup. Whatever interrupts that, no
//! power cut may bring the former offset back once there are new messages, or they count as consumed.

use super::{OFFSETS_FILE, RETRY_WAIT, fail_offsets_file_opens, offset_after_reopening};
use crate::common::*;
use corelog_format::names::LOWERING_OFFSETS_FILE;

/// Returns a disk whose log has lost messages up to the stored offset 39. With `replaces_file`, the
/// next store creates a new offsets file.
fn disk_with_offset_beyond_the_end(seed: u64, replaces_file: bool) -> Sim {
    let sim = Sim::new(seed);
    sim.run(async {
        let log = log_with_messages(&sim, 3).await;
        log.flush(Ack::Durable).await.unwrap();
        append_and_flush(&log, &batch(3, &[100; 37]), Ack::Appended).await;
        log.store_offset(consumer(1), 39, Ack::Durable).await.unwrap();
    });
    sim.disk().power_cut(seed);
    if replaces_file {
        sim.disk().put(partition_file("consumer_offsets.tmp"), &[]).unwrap();
    }
    sim
}

/// Opens the log and appends to it. Asserts that no power cut makes the new messages count as consumed.
/// Returns whether the log had lost messages.
fn append_and_check_power_cuts(sim: &Sim, is_unreadable_at_first: bool, context: &str) -> bool {
    let first_new = sim.run(async {
        if is_unreadable_at_first {
            fail_offsets_file_opens(sim);
        }
        let log = open(sim.platform(), small_segment_config()).await;
        sim.disk().lift_all();
        if is_unreadable_at_first {
            sim.clock().sleep(RETRY_WAIT).await;
        }
        append_and_flush(&log, &batch(4, &[10; 50]), Ack::Durable).await.base_offset
    });
    check_after_power_cuts(sim, 0..8, &small_segment_config(), async |log, cut| {
        let stored = log.consumer_offset(consumer(1)).unwrap();
        assert_eq!(stored, Some(first_new - 1), "{context}, cut {cut}");
    });
    assert!(sim.disk().contents(partition_file(LOWERING_OFFSETS_FILE)).is_err());
    first_new < 40
}

/// Returns one disk for each operation of the startup that lowers the offset, with the process killed
/// at that operation.
fn disks_killed_at_each_operation(replaces_file: bool) -> impl Iterator<Item = (Sim, String)> {
    (0..4).flat_map(move |seed| {
        (1..).map_while(move |nth| {
            let sim = disk_with_offset_beyond_the_end(seed, replaces_file);
            sim.disk().inject(Fault::halt().from_nth(nth));
            let opening = async { drop(open(sim.platform(), small_segment_config()).await) };
            let is_halted = sim.run_until_halt(u64::MAX, opening).is_none();
            sim.disk().process_kill(seed);
            sim.disk().lift_all();
            let context = format!("new file: {replaces_file}, seed {seed}, killed at {nth}");
            is_halted.then_some((sim, context))
        })
    })
}

#[test]
fn an_offset_that_a_killed_process_lowered_stays_lowered_even_if_the_first_read_of_it_fails() {
    for (replaces_file, read_fails) in [(false, false), (true, false), (false, true), (true, true)]
    {
        let lowered = disks_killed_at_each_operation(replaces_file)
            .filter(|(sim, context)| append_and_check_power_cuts(sim, read_fails, context))
            .count();
        assert!(lowered > 20, "only {lowered} runs had an offset to lower");
    }
}

#[test]
fn an_offset_that_a_startup_could_not_read_does_not_return_above_new_messages() {
    let sim = disk_with_offset_beyond_the_end(1, false);
    fail_all(&sim, errno::EIO, IoOp::Read, OFFSETS_FILE);
    sim.run(async {
        let log = open(sim.platform(), small_segment_config()).await;
        assert_eq!(log.consumer_offset(consumer(1)).unwrap(), None);
        assert_eq!(append_and_flush(&log, &batch(4, &[10; 50]), Ack::Durable).await.base_offset, 3);
    });
    sim.disk().power_cut(1);
    sim.disk().lift_all();
    assert_eq!(offset_after_reopening(&sim, consumer(1)), None);
}

#[test]
fn an_offset_in_an_unreadable_newer_slot_does_not_return_above_new_messages() {
    let sim = Sim::new(1);
    sim.run(async {
        let log = log_with_messages(&sim, 3).await;
        log.flush(Ack::Durable).await.unwrap();
        log.store_offset(consumer(1), 1, Ack::Durable).await.unwrap();
        append_and_flush(&log, &batch(3, &[100; 37]), Ack::Appended).await;
        log.store_offset(consumer(1), 39, Ack::Durable).await.unwrap();
    });
    sim.disk().power_cut(1);
    let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(OFFSETS_FILE).over(4096..8192);
    sim.disk().inject(fault.for_ever());
    for base_offset in [3, 53] {
        sim.run(async {
            let log = open(sim.platform(), small_segment_config()).await;
            assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(1));
            let appended = append_and_flush(&log, &batch(4, &[10; 50]), Ack::Durable).await;
            assert_eq!(appended.base_offset, base_offset);
        });
        sim.disk().power_cut(1);
        sim.disk().lift_all();
    }
}

#[test]
fn an_offset_that_a_startup_could_not_import_does_not_return_above_new_messages() {
    let sim = Sim::new(1);
    sim.run(async {
        log_with_messages(&sim, 3).await.close().await.unwrap();
        let path = partition_file("offsets/consumers/1");
        sim.disk().put(path, &39_u64.to_le_bytes()).unwrap();
        fail_all(&sim, errno::EIO, IoOp::Read, "consumers/1");
        let log = open(sim.platform(), small_segment_config()).await;
        append_and_flush(&log, &batch(4, &[10; 50]), Ack::Durable).await;
    });
    sim.disk().lift_all();
    sim.disk().power_cut(1);
    assert_eq!(offset_after_reopening(&sim, consumer(1)), None);
}

#[test]
fn neither_one_failed_read_nor_an_unreadable_older_slot_on_a_full_disk_loses_an_offset() {
    let fault = || Fault::fail(errno::EIO).of(IoOp::Read).on(OFFSETS_FILE);
    for fault in [fault().over(4096..8192).for_ever(), fault().over(0..4096).times(1)] {
        simulate(1, async |sim| {
            let log = log_with_messages(sim, 3).await;
            log.store_offset(consumer(1), 2, Ack::Durable).await.unwrap();
            log.close().await.unwrap();
            sim.disk().set_capacity(sim.disk().used());
            sim.disk().inject(fault);
            let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
            assert!(!report.read_only && report.damage.is_empty(), "{report:?}");
            assert_eq!(log.consumer_offset(consumer(1)).unwrap(), Some(2));
        });
    }
}

/// After a failed sync, another one proves nothing about what the killed process has written.
#[test]
fn an_offset_stays_lowered_after_a_kill_and_a_failed_sync() {
    for (replaces_file, op) in [(true, IoOp::SyncDir), (false, IoOp::Sync)] {
        let mut failed_syncs = 0;
        for (sim, context) in disks_killed_at_each_operation(replaces_file) {
            let path = if replaces_file { "partitions" } else { OFFSETS_FILE };
            let fault = sim.disk().inject(Fault::fail(errno::EIO).of(op).on(path));
            sim.run(async {
                let _opened = try_open(sim.platform(), small_segment_config()).await;
                sim.clock().sleep(RETRY_WAIT).await;
            });
            failed_syncs += sim.disk().hits(fault);
            sim.disk().process_kill(1);
            sim.disk().lift_all();
            append_and_check_power_cuts(&sim, replaces_file, &format!("{op:?}, {context}"));
        }
        assert!(failed_syncs > 0, "{op:?}");
    }
}
