//! Checks that group commit works with the task scheduling of a real executor.

use corelog::{Ack, ShardContext, TopicConfig};
use futures_lite::future::block_on;

use crate::support::*;

#[test]
fn concurrent_durable_appends_of_producers_on_a_shard_share_one_write() {
    const PRODUCERS: u64 = 16;
    const APPENDS_PER_PRODUCER: u64 = 400;
    let config = TopicConfig { enforce_fsync: true, ..TopicConfig::default() };
    let (engine, client) = open_with_topic(&fresh_dir("group_commit"), 1, config);
    let (done_sender, done_receiver) = std::sync::mpsc::channel();
    let start = move |shard: ShardContext| async move {
        for tag in 0..PRODUCERS {
            let context = shard.clone();
            let done_sender = done_sender.clone();
            let bytes = tagged_batch(tag, 1, 50);
            shard.spawn(async move {
                for _ in 0..APPENDS_PER_PRODUCER {
                    context.append(PARTITION, bytes.clone(), Ack::Durable).await.expect("it fits");
                }
                done_sender.send(()).expect("the test waits");
            });
        }
    };
    block_on(engine.run_on_shard(0, start)).expect("it is open");
    assert_eq!(done_receiver.iter().count() as u64, PRODUCERS);
    let writes = client.stats().wait().expect("it is open").shards[0].counts.writes;
    // Ideally, each write carries one append of every producer. If the producers split into two
    // groups that take turns, there would be twice as many writes.
    assert!(
        writes < APPENDS_PER_PRODUCER * 3 / 2,
        "{writes} writes in {APPENDS_PER_PRODUCER} rounds"
    );
    engine.close_blocking().expect("nothing failed");
}
