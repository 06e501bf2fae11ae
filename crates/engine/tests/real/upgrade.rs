//! Data directories of every released format open with all their data. `tests/fixtures/README.md`
//! lists their contents.

use std::path::{Path, PathBuf};

use corelog::consumers::ConsumerKey;
use corelog::internal::format::{HeaderValue, Identifier, OptionsBuilder};
use corelog::{Ack, Client, PartitionId};
use corelog_testkit::wait::until;

use crate::journal_support::{
    catalog_format_version, journaled_builder, open_engine, replayed_batch_count,
};
use crate::support::{
    PARTITION, builder, fresh_dir, partition_dir, poll_to_end, tagged_batch,
    wait_for_retention_pass,
};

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
            let engine = builder(&dir.join(ending), 2).open().unwrap();
            let client = engine.client();
            let opened = engine.opened();
            assert_eq!((opened.partitions, opened.unlisted.len()), (4, 0), "{opened:?}");
            assert!(
                client.catalog().topic("shop", "orders").unwrap().options.config().enforce_fsync
            );
            assert!(client.catalog().group("shop", "orders", "billing").is_some());
            let consumer = ConsumerKey::consumer(Identifier::Numeric(1));
            assert_eq!(client.offset(PARTITION, consumer).wait().unwrap(), Some(3));
            for partition in 0..2 {
                let id = PartitionId { partition, ..PARTITION };
                let stored = poll_to_end(&client, id, 0, 1 << 20);
                assert_eq!(stored.len(), 11 + appended);
                for (offset, batch) in stored[..11].iter().enumerate() {
                    assert!(batch.ends_with(format!("orders/{partition}/{offset}").as_bytes()));
                }
                client.append(id, tagged_batch(1, 1, 1), Ack::Durable).wait().unwrap();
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
        assert_eq!(
            client.append(idle, tagged_batch(1, 1, 1), Ack::Durable).wait().unwrap().base_offset,
            0
        );
    }
}

#[test]
fn the_truncations_of_format_9_hold_and_an_interrupted_one_is_completed() {
    let dir = unpack_fixture(9, "truncation");
    for (ending, letters, position) in
        [("closed", "abcdefgxy", 7), ("killed", "abcdefgxy", 7), ("interrupted", "abcd", 4)]
    {
        let engine = builder(&dir.join(ending), 1).open().unwrap();
        let orders = engine.topic("shop", "orders").unwrap();
        let found = String::from_iter(orders.read(..).map(|it| it.unwrap().payload()[0] as char));
        let billing = orders.consumer("billing").wait().unwrap();
        assert_eq!((found.as_str(), billing.position().wait().unwrap()), (letters, position));
    }
}

#[test]
fn retention_options_from_format_1_delete_nothing_until_they_are_updated() {
    let dir = unpack_fixture(1, "retention").join("closed");
    let update = |client: &Client, topic, key, value| {
        let mut patch = OptionsBuilder::new();
        patch.push(key, HeaderValue::String(value)).unwrap();
        client.catalog().update_topic("shop", topic, topic, &patch.block()).wait().unwrap();
    };
    let engine = builder(&dir, 1).open().unwrap();
    update(&engine.client(), "expiring", "max_topic_size", "9GiB");
    update(&engine.client(), "capped", "message_expiry", "never_expire");
    engine.close_blocking().unwrap();
    let engine = builder(&dir, 1).open().unwrap();
    let client = engine.client();
    wait_for_retention_pass(&client);
    assert_eq!(
        [EXPIRING_PARTITION, SIZE_LIMITED_PARTITION]
            .map(|id| poll_to_end(&client, id, 0, 1 << 20).len()),
        [10, 40]
    );
    update(&client, "expiring", "message_expiry", "1s");
    update(&client, "capped", "max_topic_size", "1MiB");
    let starts =
        || [EXPIRING_PARTITION, SIZE_LIMITED_PARTITION].map(|id| start_offset(&client, id));
    until("the updates take effect", starts, |starts| *starts == [10, 22]);
}
