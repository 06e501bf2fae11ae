//! A trim deletes exactly the messages below its offset, in restarts, backups and statistics too.

use std::fs;
use std::path::Path;

use corelog::internal::ControlError;
use corelog::internal::storage::TrimError;
use corelog::{Ack, Engine, Poll, Topic};

use crate::handles::{append_numbers, offsets};
use crate::support::*;

fn open(dir: &Path) -> (Engine, Topic) {
    let engine = builder(dir, 1).open().unwrap();
    let orders = engine.topic_with("shop", "orders", small_segments_config()).wait().unwrap();
    (engine, orders)
}

fn segment_bytes_on_disk(dir: &Path) -> u64 {
    let dir = partition_dir(dir, PARTITION);
    // A segment may be deleted between the listing and this call.
    let len = |name| fs::metadata(dir.join(name)).map_or(0, |file| file.len());
    file_names(&dir, ".log").into_iter().map(len).sum()
}

#[test]
fn a_trim_inside_a_batch_holds_after_a_restart_and_in_a_backup() {
    let dir = fresh_dir("trim_exact");
    let backup = fresh_dir("trim_exact_backup");
    let (engine, orders) = open(&dir);
    (0..10).for_each(|_| append_numbers(&orders, 100));
    let batch_bytes = orders.size().wait().unwrap() / 10;
    orders.consumer("slow").wait().unwrap().commit(5).wait().unwrap();
    orders.trim(990).wait().unwrap();
    orders.trim(10).wait().unwrap();
    engine.client().backup(&backup).wait().unwrap();
    let check = |(engine, orders): (Engine, Topic)| {
        let client = engine.client();
        let slow = orders.consumer("slow").wait().unwrap();
        let since_ever = orders.read_since(std::time::UNIX_EPOCH);
        for reader in [orders.read(..), orders.read_last(500), since_ever, slow.read()] {
            assert_eq!(offsets(reader), Vec::from_iter(990..1000));
        }
        assert_eq!(offsets(orders.read(..990)), []);
        assert_eq!(orders.offsets().wait().unwrap(), 990..1000);
        assert_eq!(orders.size().wait().unwrap(), batch_bytes);
        assert_eq!(slow.position().wait().unwrap(), 990);
        assert_eq!(client.watermarks(PARTITION).wait().unwrap().start(), 990);
        let shard = client.stats().wait().unwrap().shards.remove(0);
        assert_eq!(
            (shard.consumers[0].messages, shard.partitions[0].1.readable_messages),
            (10, 10)
        );
    };
    check((engine, orders));
    check(open(&dir));
    check(open(&backup));
}

#[test]
fn a_trim_frees_whole_segments_and_rolls_an_emptied_one() {
    let dir = fresh_dir("trim_space");
    let (engine, orders) = open(&dir);
    let written = orders.with_ack(Ack::Written);
    (0..10).for_each(|_| _ = written.append(vec![7; 300_000]).wait().unwrap());
    let trimmed = engine.client().delete_before(PARTITION, 5).wait().unwrap();
    assert_eq!((trimmed.start, trimmed.segments), (5, 1));
    let error = orders.trim(11).wait().unwrap_err();
    let Some(ControlError::Trim(TrimError::BeyondEnd { end: 10, .. })) = error.downcast_ref()
    else {
        panic!("{error}")
    };
    assert_eq!(orders.offsets().wait().unwrap(), 5..10);
    orders.trim(10).wait().unwrap();
    corelog_testkit::wait::until("it is freed", || segment_bytes_on_disk(&dir), |it| *it == 0);
    drop(engine);
    let (_engine, orders) = open(&dir);
    assert_eq!(orders.append("next").wait().unwrap(), 10);
    assert_eq!(offsets(orders.read(..)), [10]);
}

#[test]
fn a_damaged_or_lost_manifest_shows_trimmed_messages_again_and_hides_no_other() {
    let dir = fresh_dir("trim_damage");
    let manifest = partition_dir(&dir, PARTITION).join("manifest");
    let flip = |positions: &[usize]| {
        let mut bytes = fs::read(&manifest).unwrap();
        positions.iter().for_each(|at| bytes[*at] ^= 0x40);
        fs::write(&manifest, bytes).unwrap();
    };
    let damages: [(&dyn Fn(), u64); 4] = [
        (&|| flip(&[96]), 7),
        (&|| flip(&[4096 + 96]), 7),
        (&|| flip(&[96, 4096 + 96]), 0),
        (&|| fs::remove_file(&manifest).unwrap(), 0),
    ];
    let (mut engine, mut orders) = open(&dir);
    append_numbers(&orders, 10);
    for (damage, start) in damages {
        orders.trim(7).wait().unwrap();
        engine.close_blocking().unwrap();
        damage();
        (engine, orders) = open(&dir);
        assert_eq!(offsets(orders.read(..)), Vec::from_iter(start..10));
    }
}

#[test]
fn the_start_of_a_log_is_stored_unless_a_state_machine_records_it() {
    let dir = fresh_dir("trim_set_start");
    let backup = fresh_dir("trim_set_start_backup");
    let first_offset = |engine: &Engine| {
        engine.client().log(PARTITION).set_visible(10).wait().unwrap();
        polled(&engine.client(), PARTITION, Poll::first()).first_offset()
    };
    let (engine, orders) = open(&dir);
    append_numbers(&orders, 10);
    assert_eq!(engine.client().log(PARTITION).set_start(2).wait().unwrap().visible_start, 2);
    drop(engine);

    let replica = builder(&dir, 1).replica(true).open().unwrap();
    assert_eq!(first_offset(&replica), Some(2));
    replica.client().log(PARTITION).set_start(4).wait().unwrap();
    drop(replica);

    let node = builder(&dir, 1).state_machine(true).open().unwrap();
    assert_eq!(first_offset(&node), Some(4));
    node.client().log(PARTITION).set_start(6).wait().unwrap();
    node.client().backup(&backup).wait().unwrap();
    drop(node);
    assert_eq!([&dir, &backup].map(|dir| first_offset(&open(dir).0)), [Some(4), Some(6)]);
}

#[test]
fn a_stored_start_does_not_hide_the_offsets_that_a_replica_receives_again() {
    let dir = fresh_dir("trim_replica_cut");
    let (engine, orders) = open(&dir);
    (0..4).for_each(|_| append_numbers(&orders, 10));
    orders.trim(25).wait().unwrap();
    let batch = engine.client().log(PARTITION).read_batches(Poll::offset(10).max_messages(1));
    let batch = batch.wait().unwrap().slices().concat();
    drop(engine);

    let replica = builder(&dir, 1).replica(true).open().unwrap();
    let log = replica.client().log(PARTITION);
    log.truncate_to(10).wait().unwrap();
    log.append_stamped(batch, Ack::Durable).wait().unwrap();
    let bounds = log.set_visible(20).wait().unwrap();
    assert_eq!((bounds.visible_start, bounds.visible), (10, 20));
}
