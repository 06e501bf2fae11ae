//! Local appends and polls take no lock that shards share.
//!
//! Background work takes such locks by the clock, so a total would depend on the machine's speed.
//! The test therefore looks for one round of requests that takes none, which cannot exist if every
//! sixteenth request takes one. The I/O scheduler's lock depends on the device's speed, and is
//! counted in virtual time by the tests of `corelog-storage`.

use corelog::internal::format::{Identifier, Name, Partitioning};
use corelog::internal::{ClientId, GroupId, Member, Router};
use corelog::{Ack, Client, Engine, PartitionId, Poll, ShardContext};
use corelog_io::counted;
use futures_lite::future::block_on;

use crate::support::*;

const REQUESTS_PER_ROUND: u64 = 16;
const ROUNDS_MAX: u64 = 32;

#[derive(Debug, Clone, Copy)]
enum Request {
    Append {
        ack: Ack,
        bytes: usize,
        in_flight: u64,
    },
    BalancedRoute,
    Poll,
    /// A poll that first asks for the member's partitions, as the broker's does if it names none.
    GroupPoll,
    Tail,
}

/// Returns the fewest acquisitions in a round of `request` to the shard's own partition.
async fn fewest_locks(
    shard: ShardContext,
    client: Client,
    member: Member,
    request: Request,
) -> u64 {
    let groups = client.groups();
    let router = client.catalog().router();
    let mut partitions = (0..).map(|number| PartitionId::new(0, 0, number));
    let id = partitions.find(|id| shard.owns(*id)).unwrap();
    let first = Poll::first().max_messages(1);
    let mut fewest = u64::MAX;
    for _ in 0..ROUNDS_MAX {
        let mut tail = client.tail(id, first);
        let before = counted::counts().others;
        let mut appends = Vec::new();
        for number in 0..REQUESTS_PER_ROUND {
            match request {
                Request::Append { ack, bytes, in_flight } => {
                    appends.push(shard.append(id, tagged_batch(0, 1, bytes), ack));
                    if (number + 1) % in_flight == 0 {
                        for append in appends.drain(..) {
                            append.await.unwrap();
                        }
                    }
                }
                Request::BalancedRoute => {
                    let topic = Identifier::Numeric(0);
                    router.route(topic, topic, &Partitioning::Balanced).unwrap();
                }
                Request::Poll => {
                    let poll = Poll::offset(4 * (REQUESTS_PER_ROUND - number)).max_messages(1);
                    assert_eq!(shard.poll(id, poll).await.unwrap().messages(), 1);
                }
                Request::GroupPoll => {
                    assert!(groups.sync(member).unwrap().partitions.contains(&id.partition));
                    let poll = first.auto_commit(member.group.consumer());
                    let records = shard.poll_as(&groups, member, id.partition, poll).await;
                    assert_eq!(records.unwrap().messages(), 1);
                }
                Request::Tail => _ = tail.next().await.unwrap().unwrap(),
            }
        }
        fewest = fewest.min(counted::counts().others - before);
        if fewest == 0 {
            break;
        }
    }
    fewest
}

fn assert_no_locks(engine: &Engine, shards: usize, member: Member, request: Request) {
    for index in [0, shards - 1] {
        let client = engine.client();
        let run =
            engine.run_on_shard(index, move |shard| fewest_locks(shard, client, member, request));
        assert_eq!(block_on(run).unwrap(), 0, "{request:?} on shard {index} of {shards}");
    }
}

#[test]
fn local_requests_take_no_shared_lock_with_any_number_of_shards() {
    for shards in [2, 16, 64] {
        let dir = fresh_dir(&format!("shared-locks-{shards}"));
        let config = default_partitions(shards as u32);
        let (engine, client) = open_with_topic(&dir, shards, config);
        let (stream, topic, group) = client.catalog().create_group(0, 0, "all").wait().unwrap();
        let member = Member { group: GroupId { stream, topic, group }, client: ClientId(1) };
        client.groups().join(member).unwrap();
        for ack in [Ack::Appended, Ack::Written, Ack::Durable] {
            // Few syncs keep a round shorter than the background work's period on any disk.
            let low_depth = if ack == Ack::Durable { 8 } else { 1 };
            for (bytes, in_flight) in [(100, low_depth), (16_000, REQUESTS_PER_ROUND)] {
                assert_no_locks(&engine, shards, member, Request::Append { ack, bytes, in_flight });
            }
        }
        for request in [Request::BalancedRoute, Request::Poll, Request::GroupPoll, Request::Tail] {
            assert_no_locks(&engine, shards, member, request);
        }
        block_on(engine.close()).unwrap();
        // After a restart, polls read from the disk.
        let (engine, _) = reopen_and_assert_clean_shutdown(&dir, shards);
        assert_no_locks(&engine, shards, member, Request::Poll);
    }
}

#[test]
fn balanced_routing_is_strict_for_one_router_and_even_for_several() {
    let (_engine, client) = open_with_topic(&fresh_dir("balanced"), 1, default_partitions(7));
    let catalog = client.catalog();
    let id = Identifier::Numeric(0);
    let route = |router: &Router, stream| {
        router.route(stream, id, &Partitioning::Balanced).unwrap().partition
    };
    let mut router = catalog.router();
    let name = Identifier::String(Name::new("only").unwrap());
    for turn in 0..350 {
        match turn {
            100 => drop(catalog.create_stream("clears the router's caches").wait().unwrap()),
            200 => router = catalog.router(),
            _ => {}
        }
        assert_eq!(route(&router, if turn % 3 == 0 { name } else { id }), turn % 7);
    }
    drop(router);
    let routers = [(); 3].map(|()| catalog.router());
    let mut batches = [0; 7];
    for turn in 0..10_000 {
        let partition = route(&routers[turn % 4 % 3], id) as usize;
        assert!(turn >= 100 || partition == turn % 7, "the first turns are shared");
        batches[partition] += 1;
    }
    let spread = batches.iter().max().unwrap() - batches.iter().min().unwrap();
    assert!(spread <= 1 + routers.len(), "{batches:?}");
}
