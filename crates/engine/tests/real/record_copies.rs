//! Copying records out of a shard's buffers releases the leases and keeps the bytes.

use corelog::{Ack, Client, Limits, Poll, Records, TopicConfig};
use corelog_testkit::wait::until;

use crate::support::{
    PARTITION, builder, fresh_dir, open_with_topic, reopen_and_assert_clean_shutdown, small_limits,
    tagged_batch, verified_batches,
};

/// Returns the number of leases, the buffer bytes that they keep alive, and how often reply data
/// was copied instead of leased.
fn lease_count_leased_bytes_and_copy_count(client: &Client) -> (usize, usize, u64) {
    let memory = client.totals().wait().expect("it is open").memory[0];
    (memory.leases, memory.lease_bytes, memory.copied)
}

fn concatenated_bytes(records: &Records) -> Vec<u8> {
    records.slices().concat()
}

/// Returns the length, message count and offsets of `records`.
fn byte_len_message_count_and_offsets(records: &Records) -> (usize, u32, Option<u64>, u64, u64) {
    let first = records.first_offset();
    let next = records.next_offset();
    let end = records.end_offset();
    (records.len(), records.messages(), first, next, end)
}

/// Polls records and copies them. Checks that no lease remains after the original is dropped, and
/// returns the copy.
fn assert_copy_releases_leases(client: &Client, sent: &[u8]) -> Records {
    let poll = || client.poll(PARTITION, Poll::first()).wait().expect("nothing is damaged");
    let records = poll();
    let (leases, bytes, copied) = lease_count_leased_bytes_and_copy_count(client);
    assert!(leases > 0 && bytes >= records.len() && copied == 0, "{leases}, {bytes}, {copied}");
    let owned = records.to_owned();
    assert_eq!(
        lease_count_leased_bytes_and_copy_count(client),
        (leases, bytes, 0),
        "the records still hold theirs"
    );
    assert_eq!(
        (byte_len_message_count_and_offsets(&owned), owned.slices().len()),
        (byte_len_message_count_and_offsets(&records), 1)
    );
    assert!(concatenated_bytes(&owned) == concatenated_bytes(&records), "the bytes are the same");
    assert!(concatenated_bytes(&owned) == sent, "and are those of the log");
    let address_range = |records: &Records| records.slices()[0].as_ptr_range();
    let theirs = address_range(&records);
    let ours = address_range(&owned);
    assert!(theirs.end <= ours.start || ours.end <= theirs.start, "memory of its own");
    drop(records);
    assert_eq!(
        lease_count_leased_bytes_and_copy_count(client),
        (0, 0, 0),
        "the copy holds no lease"
    );
    owned
}

/// Covers records from the tail buffer and from files.
#[test]
fn copying_records_releases_their_leases_and_keeps_the_bytes() {
    let dir = fresh_dir("views_copied");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    for tag in 0..20 {
        client
            .append(PARTITION, tagged_batch(tag, 3, 3_000), Ack::Written)
            .wait()
            .expect("it fits");
    }
    let records = client.poll(PARTITION, Poll::first()).wait().expect("nothing is damaged");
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
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    for tag in 0..20 {
        client
            .append(PARTITION, tagged_batch(tag, 3, 3_000), Ack::Written)
            .wait()
            .expect("it fits");
    }
    engine.close_blocking().expect("nothing is wrong");
    let few = Limits { leases: 2, ..small_limits() };
    let engine = builder(&dir, 1).limits(few).open().expect("it was closed");
    let client = engine.client();
    let poll =
        || client.poll(PARTITION, Poll::first().max_messages(3)).wait().expect("it is served");
    let mut kept = vec![poll()];
    let one = concatenated_bytes(&kept[0]);
    while lease_count_leased_bytes_and_copy_count(&client).2 == 0 {
        assert!(kept.len() < 4, "two leases are all there are");
        kept.push(poll());
    }
    let out = lease_count_leased_bytes_and_copy_count(&client);
    assert_eq!(out.0, 2, "the limit");
    kept.push(poll());
    let more = lease_count_leased_bytes_and_copy_count(&client);
    assert!((more.0, more.1) == (out.0, out.1) && more.2 > out.2, "{more:?} after {out:?}");
    assert!(kept.iter().all(|records| concatenated_bytes(records) == one), "a copy or not");
    drop(kept);
    until(
        "the leases come back",
        || lease_count_leased_bytes_and_copy_count(&client),
        |(leases, ..)| *leases == 0,
    );
    let view = poll();
    assert_eq!(
        (
            lease_count_leased_bytes_and_copy_count(&client).0 > 0,
            lease_count_leased_bytes_and_copy_count(&client).2
        ),
        (true, more.2),
        "lent again"
    );
    drop(view);
    engine.close_blocking().expect("nothing is wrong");
}
