//! Tests of full mailboxes and limits: requests fail immediately with `Busy`, and nothing is
//! stored.

use crate::common::*;

use corelog_io::sim::Sim;
use corelog_io::{Platform, Spawn};
use corelog_shard::{AppendError, ClientLimits, PollError, ShardLimits, Shards};
use corelog_storage::Ack;

/// Creates a shard with a mailbox for `requests` requests. It is not running yet, so the mailbox
/// fills.
fn shard_with_mailbox_capacity(requests: usize) -> (Shards, corelog_shard::ShardEndpoint) {
    let limits = ShardLimits { mailbox_requests: requests, ..ShardLimits::default() };
    let (shards, endpoints) = Shards::new(1, &limits);
    (shards, endpoints.into_iter().next().unwrap())
}

#[test]
fn a_full_mailbox_returns_busy_immediately_and_stores_nothing() {
    let sim = Sim::new(1);
    sim.run(async {
        let (shards, endpoint) = shard_with_mailbox_capacity(3);
        let client = shards.client(&ClientLimits::default());
        let open = open(&shards, id(0));
        let first = client.append(id(0), batch([1]), Ack::Durable);
        let second = client.append(id(0), batch([2]), Ack::Durable);
        for _ in 0..3 {
            let third = client.append(id(0), batch([3]), Ack::Durable);
            assert!(matches!(third.refusal(), Some(AppendError::Busy)));
            assert!(matches!(third.await, Err(AppendError::Busy)));
            assert!(matches!(client.poll(id(0), query_from(0)).refusal(), Some(PollError::Busy)));
            assert!(matches!(client.flush(id(0), Ack::Durable).await, Err(AppendError::Busy)));
        }
        assert_eq!(client.in_flight().0, 2, "what was refused is not in flight");
        sim.platform().spawn().spawn(shard(endpoint, &sim).run());
        open.await.unwrap();
        let last = client.append(id(0), batch([4]), Ack::Durable);
        // The first two appends arrived while the partition was being opened, and keep their order.
        for (call, offset) in [(first, 0), (second, 1), (last, 2)] {
            assert_eq!(call.await.unwrap().base_offset, offset);
        }
        assert_eq!(stored(&client, id(0)).await, [1, 2, 4]);
    });
}

#[test]
fn requests_and_bytes_in_flight_are_limited_per_client_and_per_shard() {
    let len = batch([0]).len();
    let shard_limits = ShardLimits {
        appends_in_flight: 4,
        append_bytes_in_flight: 3 * len,
        polls_in_flight: 2,
        ..ShardLimits::default()
    };
    let (shards, endpoints) = Shards::new(1, &shard_limits);
    let append = |client: &corelog_shard::Client| client.append(id(0), batch([1]), Ack::Appended);
    let busy = |call: &corelog_shard::AppendCall| matches!(call.refusal(), Some(AppendError::Busy));

    let one = shards.client(&limits(1, usize::MAX));
    let first = append(&one);
    let second = append(&one);
    assert!(!busy(&first) && busy(&second), "the client's requests");
    let two = shards.client(&limits(9, len + 1));
    let third = append(&two);
    let fourth = append(&two);
    assert!(!busy(&third) && busy(&fourth), "the client's bytes");
    assert_eq!(two.in_flight(), (1, len));
    let free = shards.client(&limits(9, usize::MAX));
    let fifth = append(&free);
    let sixth = append(&free);
    assert!(!busy(&fifth) && busy(&sixth), "the shard's bytes, of all clients");
    let polls = [0, 1, 2].map(|_| free.poll(id(0), query_from(0)));
    assert!(polls[1].refusal().is_none());
    assert!(matches!(polls[2].refusal(), Some(PollError::Busy)), "the shard's polls");

    // Dropping the shard fails all calls and releases all their capacity.
    drop(endpoints);
    for client in [&one, &two, &free] {
        assert_eq!(client.in_flight(), (0, 0));
    }
    assert!(matches!(first.wait(), Err(AppendError::Closed)));
}

/// An overloaded shard refuses a batch before verifying it, so even invalid bytes get `Busy`.
#[test]
fn an_overloaded_shard_refuses_an_append_as_busy_before_verifying_its_batch() {
    let (shards, _seat) = shard_with_mailbox_capacity(1);
    let client = shards.client(&ClientLimits::default());
    let _first = client.append(id(0), batch([1]), Ack::Appended);
    let invalid = client.append(id(0), batch([1]).slice(..99), Ack::Appended);
    assert!(matches!(invalid.refusal(), Some(AppendError::Busy)));
}
