//! Handles of a deleted topic never reach the topic that reuses its id.

use corelog::calls::Call;
use corelog::error::{AppendError, PollError};
use corelog::{Ack, PartitionId, Poll, TopicConfig};

use crate::support::*;
use futures_lite::future::block_on;

#[test]
fn a_producer_survives_a_purge_and_fails_after_a_deletion() {
    let (_engine, client) =
        open_with_topic(&fresh_dir("stale_producer"), 2, TopicConfig::default());
    let send = |producer: &mut corelog::calls::Producer, tag| {
        producer.send(tagged_batch(tag, 1, 1), Ack::Written).wait().and_then(Call::wait)
    };
    let mut producer = client.producer(PARTITION);
    let pinned = client.pinned();
    let mut early = client.producer(PartitionId::new(0, 1, 0));
    client.catalog().purge_topic(0, 0).wait().unwrap();
    send(&mut producer, 1).unwrap();
    client.catalog().delete_topic(0, 0).wait().unwrap();
    create_topic(&client, TopicConfig::default());
    create_topic(&client, TopicConfig::default());
    let refused = send(&mut producer, 2);
    assert!(matches!(refused, Err(AppendError::UnknownPartition(PARTITION))), "{refused:?}");
    assert!(matches!(
        pinned.poll(PARTITION, Poll::first()).wait(),
        Err(PollError::UnknownPartition(PARTITION))
    ));
    assert_eq!(send(&mut client.producer(PARTITION), 3).unwrap().base_offset, 0);
    send(&mut early, 4).expect("its id was never deleted");
}

#[test]
fn a_request_routed_before_a_deletion_fails_from_any_shard() {
    let (engine, client) = open_with_topic(&fresh_dir("stale_request"), 2, TopicConfig::default());
    for index in 0..2 {
        let catalog = client.catalog();
        let refused = block_on(engine.run_on_shard(index, |shard| async move {
            let pinned = shard.pinned();
            catalog.delete_topic(0, 0).await.unwrap();
            catalog.create_topic(0, "other", TopicConfig::default()).await.unwrap();
            shard.append(PARTITION, tagged_batch(1, 1, 1), Ack::Written).await.unwrap();
            pinned.append(PARTITION, tagged_batch(2, 1, 1), Ack::Written).await
        }));
        assert!(
            matches!(refused, Ok(Err(AppendError::UnknownPartition(PARTITION)))),
            "{refused:?}"
        );
    }
}

#[test]
fn a_conditional_catalog_change_does_not_affect_a_topic_that_reuses_the_id() {
    use corelog::internal::format::Identifier::Numeric;
    let (_engine, client) = open_with_topic(&fresh_dir("only_if"), 1, TopicConfig::default());
    let catalog = client.catalog();
    let router = client.catalog().router();
    let resolve = || router.resolve(Numeric(0), Some(Numeric(0)));
    let first = resolve().unwrap();
    let only = catalog.only_if(0.into(), Some(0.into()), first);
    only.purge_topic(0, 0).wait().unwrap();
    catalog.rename_stream(0, "renamed").wait().unwrap();
    assert_eq!(resolve(), Some(first));
    let _deleted = catalog.delete_topic(0, 0);
    let _created = catalog.create_topic(0, "next", TopicConfig::default());
    let late = only.delete_topic(0, 0);
    assert!(matches!(late.wait(), Err(corelog::error::ChangeError::Unknown { .. })));
    let next = resolve().expect("the new topic has the id and is still there");
    assert!(next.stream == first.stream && next.topic != first.topic);
}

#[test]
fn a_router_sees_added_partitions_and_deleted_topics() {
    use corelog::internal::format::Identifier::Numeric;
    use corelog::internal::format::Partitioning;
    let (_engine, client) = open_with_topic(&fresh_dir("router"), 1, TopicConfig::default());
    let catalog = client.catalog();
    let router = catalog.router();
    let route = |how| router.route(Numeric(0), Numeric(0), &how).map(|id| id.partition);
    assert_eq!(route(Partitioning::PartitionId(1)), None);
    catalog.add_partitions(0, 0, 1).wait().unwrap();
    assert_eq!([Partitioning::Balanced; 3].map(route), [0, 1, 0].map(Some));
    catalog.delete_topic(0, 0).wait().unwrap();
    assert_eq!(route(Partitioning::Balanced), None);
}
