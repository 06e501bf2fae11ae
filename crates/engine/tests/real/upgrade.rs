//! Data directories of every released format open with all their data. `tests/fixtures/README.md`
//! lists their contents.

use std::path::{Path, PathBuf};

use corelog::consumers::ConsumerKey;
use corelog::{Ack, Client, PartitionId};
use corelog_testkit::wait::until;

use crate::handles::open_orders_with;
use crate::journal_support::{catalog_format_version, journaled_builder, replayed_batch_count};
use crate::support::*;

const EXPIRING_PARTITION: PartitionId = PartitionId::new(0, 1, 0);
const SIZE_LIMITED_PARTITION: PartitionId = PartitionId::new(0, 2, 0);

fn unpack_fixture(format: u32, test: &str) -> PathBuf {
    let dir = fresh_dir(&format!("upgrade_{test}_{format}"));
    std::fs::create_dir_all(&dir).unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(format!("tests/fixtures/format-{format}.tar.gz"));
    corelog_testkit::archive::extract(&archive, &dir);
    dir
}

fn start_offset(client: &Client, id: PartitionId) -> u64 {
    client.watermarks(id).wait().unwrap().start()
}

#[test]
fn every_released_format_opens_intact_after_a_close_and_after_a_kill() {
    for format in 1..=3 {
        let dir = unpack_fixture(format, "whole");
        for (ending, appended) in [("closed", 0), ("closed", 1), ("killed", 0), ("killed", 1)] {
            let (engine, client) = open_engine(builder(&dir.join(ending), 2));
            let opened = engine.opened();
            assert_eq!((opened.partitions, opened.unlisted.len()), (4, 0), "{opened:?}");
            assert!(
                client.catalog().topic("shop", "orders").unwrap().options.config().enforce_fsync
            );
            assert!(client.catalog().group("shop", "orders", "billing").is_some());
            let consumer = ConsumerKey::numbered(1);
            assert_eq!(client.offset(PARTITION, consumer).wait().unwrap(), Some(3));
            for partition in 0..2 {
                let id = nth_partition(partition);
                let stored = read_all(&client, id);
                assert_eq!(stored.len(), 11 + appended);
                for (offset, batch) in stored[..11].iter().enumerate() {
                    assert!(batch.ends_with(format!("orders/{partition}/{offset}").as_bytes()));
                }
                append_one(&client, id, 1, 1, Ack::Durable);
            }
            engine.close_blocking().unwrap();
        }
    }
}

#[test]
fn the_journal_of_format_3_is_replayed_and_its_unused_partitions_are_not_lost() {
    let dir = unpack_fixture(3, "journal");
    let idle = PartitionId::new(0, 1, 0);
    for (ending, batches) in [("closed", 0), ("killed", 12)] {
        let dir = dir.join(ending);
        assert_eq!(catalog_format_version(&dir), 4);
        let (engine, client) = open_engine(journaled_builder(&dir, 3));
        assert_eq!((replayed_batch_count(&engine), engine.opened().deferred), (batches, 2));
        assert!(!partition_dir(&dir, idle).exists() && !dir.join("journal/quarantine").exists());
        assert_eq!(append_one(&client, idle, 1, 1, Ack::Durable).base_offset, 0);
    }
}

#[test]
fn the_truncations_of_format_9_hold_and_an_interrupted_one_is_completed() {
    let dir = unpack_fixture(9, "truncation");
    for (ending, letters, position) in
        [("closed", "abcdefgxy", 7), ("killed", "abcdefgxy", 7), ("interrupted", "abcd", 4)]
    {
        let (_engine, orders) = open_orders_with(builder(&dir.join(ending), 1));
        let found = String::from_iter(orders.read(..).map(|it| it.unwrap().payload()[0] as char));
        let billing = orders.consumer("billing").wait().unwrap();
        assert_eq!((found.as_str(), billing.position().wait().unwrap()), (letters, position));
    }
}

#[test]
fn retention_options_from_format_1_delete_nothing_until_they_are_updated() {
    let dir = unpack_fixture(1, "retention").join("closed");
    let expiring = EXPIRING_PARTITION.topic;
    let capped = SIZE_LIMITED_PARTITION.topic;
    let engine = builder(&dir, 1).open().unwrap();
    update_option(&engine.client(), expiring, "max_topic_size", "9GiB");
    update_option(&engine.client(), capped, "message_expiry", "never_expire");
    engine.close_blocking().unwrap();
    let (_engine, client) = open_engine(builder(&dir, 1));
    wait_for_retention_pass(&client);
    assert_eq!(
        [EXPIRING_PARTITION, SIZE_LIMITED_PARTITION].map(|id| read_all(&client, id).len()),
        [10, 40]
    );
    update_option(&client, expiring, "message_expiry", "1s");
    update_option(&client, capped, "max_topic_size", "1MiB");
    let starts =
        || [EXPIRING_PARTITION, SIZE_LIMITED_PARTITION].map(|id| start_offset(&client, id));
    until("the updates take effect", starts, |starts| *starts == [10, 22]);
}
