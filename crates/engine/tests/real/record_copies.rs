//! Copying records out of a shard's buffers releases the leases and keeps the bytes.

use corelog::{Ack, Client, Limits, Poll, Records, TopicConfig};
use corelog_testkit::wait::until;

use crate::support::*;

#[derive(Debug, Default, Clone, Copy, PartialEq)]
struct Leases {
    count: usize,
    /// The buffer bytes that the leases keep alive.
    bytes: usize,
    /// How often reply data was copied instead of leased.
    copied: u64,
}

fn leases(client: &Client) -> Leases {
    let memory = client.totals().wait().expect("it is open").memory[0];
    Leases { count: memory.leases, bytes: memory.lease_bytes, copied: memory.copied }
}

/// Opens an engine whose partition has 20 batches of three messages.
fn open_with_batches(dir: &std::path::Path) -> (corelog::Engine, Client) {
    let (engine, client) = open_with_topic(dir, 1, TopicConfig::default());
    for tag in 0..20 {
        send_batch(&client, PARTITION, tagged_batch(tag, 3, 3_000), Ack::Written);
    }
    (engine, client)
}

fn concatenated_bytes(records: &Records) -> Vec<u8> {
    records.slices().concat()
}

/// Returns the length, message count and offsets of `records`.
fn summary(records: &Records) -> (usize, u32, Option<u64>, u64, u64) {
    let first = records.first_offset();
    let next = records.next_offset();
    let end = records.end_offset();
    (records.len(), records.messages(), first, next, end)
}

/// Polls records and copies them. Checks that no lease remains after the original is dropped, and
/// returns the copy.
fn assert_copy_releases_leases(client: &Client, sent: &[u8]) -> Records {
    let poll = || polled(client, PARTITION, Poll::first());
    let records = poll();
    let held = leases(client);
    assert!(held.count > 0 && held.bytes >= records.len() && held.copied == 0, "{held:?}");
    let owned = records.to_owned();
    assert_eq!(leases(client), held, "the records still hold theirs");
    assert_eq!((summary(&owned), owned.slices().len()), (summary(&records), 1));
    assert!(concatenated_bytes(&owned) == concatenated_bytes(&records), "the bytes are the same");
    assert!(concatenated_bytes(&owned) == sent, "and are those of the log");
    let address_range = |records: &Records| records.slices()[0].as_ptr_range();
    let theirs = address_range(&records);
    let ours = address_range(&owned);
    assert!(theirs.end <= ours.start || ours.end <= theirs.start, "memory of its own");
    drop(records);
    assert_eq!(leases(client), Leases::default(), "the copy holds no lease");
    owned
}

/// Covers records from the tail buffer and from files.
#[test]
fn copying_records_releases_their_leases_and_keeps_the_bytes() {
    let dir = fresh_dir("views_copied");
    let (engine, client) = open_with_batches(&dir);
    let records = polled(&client, PARTITION, Poll::first());
    let sent = concatenated_bytes(&records);
    let stored = verified_batches(&records);
    assert_eq!((stored.len(), stored.concat() == sent), (20, true));
    drop(records);
    let of_memory = assert_copy_releases_leases(&client, &sent);
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    let of_files = assert_copy_releases_leases(&client, &sent);
    assert!(client.totals().wait().expect("it is open").shards[0].counts.disk_reads > 0);
    engine.close_blocking().expect("nothing is wrong");
    // The copies stay readable although closing the engine has freed the shard's buffers.
    assert!(concatenated_bytes(&of_memory) == sent && verified_batches(&of_memory) == stored);
    assert!(concatenated_bytes(&of_files) == sent && verified_batches(&of_files) == stored);
}

/// Above the lease budget the engine returns copies: they have the same bytes and take no further
/// lease.
#[test]
fn polls_return_copies_while_the_lease_budget_is_exhausted() {
    let dir = fresh_dir("views_budget");
    open_with_batches(&dir).0.close_blocking().expect("nothing is wrong");
    let few = Limits { leases: 2, ..small_limits() };
    let (engine, client) = open_engine(builder(&dir, 1).limits(few));
    let poll = || polled(&client, PARTITION, Poll::first().max_messages(3));
    let mut kept = vec![poll()];
    let one = concatenated_bytes(&kept[0]);
    while leases(&client).copied == 0 {
        assert!(kept.len() < 4, "two leases are all there are");
        kept.push(poll());
    }
    let out = leases(&client);
    assert_eq!(out.count, 2, "the limit");
    kept.push(poll());
    let more = leases(&client);
    assert!(more == Leases { copied: more.copied, ..out } && more.copied > out.copied, "{more:?}");
    assert!(kept.iter().all(|records| concatenated_bytes(records) == one), "a copy or not");
    drop(kept);
    until("the leases come back", || leases(&client), |leases| leases.count == 0);
    let view = poll();
    let again = leases(&client);
    assert!(again.count > 0 && again.copied == more.copied, "lent again: {again:?}");
    drop(view);
    engine.close_blocking().expect("nothing is wrong");
}
