//! Journals that an engine writes: closed, copied as a crash leaves them, and in use.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog::consumers::ConsumerKey;
use corelog::{Ack, BatchBuilder, Client, Engine, Message, PartitionId, TopicConfig};
use corelog_testkit::wait::until;
use serde_json::json;

use crate::journal::report;
use crate::schema::assert_fits;
use crate::support::{Scratch, dump, with_path};

const PARTITION: &str = "streams/0/topics/0/partitions/0";
const RING_BYTES: usize = 256 << 10;

fn open(scratch: &Scratch) -> Engine {
    let builder = Engine::builder(scratch.path()).shards(1);
    builder.journal(true).journal_bytes(RING_BYTES).journal_above(0).open().unwrap()
}

/// An engine with two partitions, of which the second is never used.
fn created(scratch: &Scratch) -> Engine {
    let engine = open(scratch);
    let client = engine.client();
    client.catalog().create_stream("s").wait().unwrap();
    let config = TopicConfig { partitions: 2, ..TopicConfig::default() };
    client.catalog().create_topic("s", "t", config).wait().unwrap();
    engine
}

fn append(client: &Client, ack: Ack) {
    let mut batch = BatchBuilder::new();
    batch.push(Message::new(b"small")).unwrap();
    client.append_blocking(PartitionId::new(0, 0, 0), batch.finish().unwrap(), ack).unwrap();
}

fn shown(scratch: &Scratch) -> Vec<u64> {
    let args = with_path(&["show", "--ndjson"], scratch.path());
    dump(args).expect(0).lines().iter().map(|row| row["base_offset"].as_u64().unwrap()).collect()
}

#[test]
fn a_crash_leaves_a_backlog_that_opening_and_closing_removes() {
    let (scratch, crashed) = (Scratch::new(), Scratch::new());
    let engine = created(&scratch);
    let client = engine.client();
    (0..5).for_each(|_| append(&client, Ack::Durable));
    let id = PartitionId::new(0, 0, 0);
    client.store_offset(id, ConsumerKey::group(0), 4, Ack::Durable).wait().unwrap();
    assert_eq!(report(scratch.path(), 0)["state"], "live");
    assert!(
        dump(with_path(&["repair"], scratch.path())).expect(3).err.contains("close the engine")
    );
    corelog_testkit::copy_at_one_moment(scratch.path(), crashed.path());

    let verified = dump(with_path(&["verify", "--json"], crashed.path())).expect(0).json();
    assert_fits(&verified, "verify");
    let partition = &verified["partitions"][0];
    assert_eq!(partition["journal_only"]["last_offset"], 4, "{verified}");
    assert_eq!(partition["findings"], json!([]), "the stored offset is in the backlog");
    assert_eq!(shown(&crashed), [0, 1, 2, 3, 4]);
    dump(with_path(&["repair"], &crashed.path().join(PARTITION))).expect(3);

    open(&crashed).close_blocking().unwrap();
    let report = report(crashed.path(), 0);
    assert_eq!((&report["state"], &report["record_count"]), (&json!("closed"), &json!(0)));
    assert_eq!(shown(&crashed), [0, 1, 2, 3, 4]);
    dump(with_path(&["repair"], crashed.path())).expect(0);
}

#[test]
fn a_catalog_that_is_older_than_the_journal_is_a_fault() {
    let (scratch, crashed) = (Scratch::new(), Scratch::new());
    open(&scratch).close_blocking().unwrap();
    let older = fs::read(scratch.path().join("catalog.redb")).unwrap();
    let engine = created(&scratch);
    append(&engine.client(), Ack::Durable);
    corelog_testkit::copy_at_one_moment(scratch.path(), crashed.path());
    crashed.file("catalog.redb", &older);
    let out = dump(with_path(&["verify"], crashed.path())).expect(1).out;
    assert!(out.contains("older than the journals"), "{out}");
    assert!(Engine::builder(crashed.path()).shards(1).open().is_err());
}

#[test]
fn a_journal_that_the_catalog_lists_is_missed() {
    let scratch = Scratch::new();
    created(&scratch).close_blocking().unwrap();
    dump(with_path(&["verify"], scratch.path())).expect(0);
    let is_missed = || {
        assert_eq!(report(scratch.path(), 1)["state"], "lost");
        let out = dump(with_path(&["verify"], scratch.path())).expect(1).out;
        assert!(out.contains("the file is missing or empty"), "{out}");
    };
    scratch.file("journal/0.journal", b"");
    is_missed();
    fs::remove_dir_all(scratch.path().join("journal")).unwrap();
    is_missed();
}

#[test]
fn a_ring_that_is_reused_during_the_read_is_not_damaged() {
    /// Stops the producer even if an assertion fails.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let scratch = Scratch::new();
    let engine = created(&scratch);
    let (client, is_stopped) = (engine.client(), &AtomicBool::new(false));
    append(&client, Ack::Durable);
    std::thread::scope(|scope| {
        let _stop = Stop(is_stopped);
        scope.spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                append(&client, Ack::Written);
            }
        });
        let mut looks = 0;
        let look = || {
            looks += 1;
            let report = report(&scratch.path().join("journal"), 0);
            assert_eq!(report["faults"], json!([]));
            if looks <= 5 {
                let offsets = shown(&scratch);
                assert!(offsets.iter().copied().eq(0..offsets.len() as u64), "{offsets:?}");
            }
            (looks, report["head"]["start"].as_u64())
        };
        until("five laps", look, |(looks, at)| *looks > 20 && *at > Some(5 * RING_BYTES as u64));
    });
}
