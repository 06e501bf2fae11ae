//! `verify` and `repair` on a data directory that an engine wrote.

use std::fs;
use std::os::unix::fs::symlink;

use corelog::consumers::ConsumerKey;
use corelog::{Ack, BatchBuilder, Engine, Message, PartitionId, TopicConfig};

use crate::support::{Scratch, dump, verify, with_path};

const PARTITION: &str = "streams/0/topics/0/partitions/0";

fn written() -> Scratch {
    let scratch = Scratch::new();
    let engine = Engine::builder(scratch.path()).shards(1).open().unwrap();
    let (client, id) = (engine.client(), PartitionId::new(0, 0, 0));
    client.catalog().create_stream("s").wait().unwrap();
    client.catalog().create_topic("s", "t", TopicConfig::default()).wait().unwrap();
    for _ in 0..3 {
        let mut batch = BatchBuilder::new();
        batch.push(Message::new(&[1; 696])).unwrap();
        client.append_blocking(id, batch.finish().unwrap(), Ack::Written).unwrap();
    }
    client.store_offset(id, ConsumerKey::group(0), 1, Ack::Durable).wait().unwrap();
    scratch
}

#[test]
fn junk_over_any_record_is_damage() {
    let scratch = written();
    let (offsets, manifest) =
        (format!("{PARTITION}/consumer_offsets"), format!("{PARTITION}/manifest"));
    for (name, from, junk) in [
        ("catalog.redb", 0, 7),
        ("catalog.redb", 4096, 7),
        (&offsets, 0, 7),
        (&offsets, 0, 0),
        (&manifest, 0, 7),
    ] {
        verify(scratch.path(), 0);
        let path = scratch.path().join(name);
        let sound = fs::read(&path).unwrap();
        let mut damaged = sound.clone();
        damaged[from..].fill(junk);
        fs::write(&path, &damaged).unwrap();
        verify(scratch.path(), 1);
        assert!(fs::read(&path).unwrap() == damaged, "verify changes nothing");
        fs::write(&path, sound).unwrap();
    }
}

#[test]
fn a_linked_partition_is_verified() {
    let scratch = written();
    let (partition, elsewhere) =
        (scratch.path().join(PARTITION), scratch.path().join("other-disk"));
    fs::rename(&partition, &elsewhere).unwrap();
    symlink(&elsewhere, &partition).unwrap();
    assert_eq!(verify(scratch.path(), 0)[0]["batches"], 3);
    fs::remove_dir_all(elsewhere).unwrap();
    dump(with_path(&["verify"], scratch.path())).expect(2);
}
