//! Consumer groups with released clients: three members, of which one leaves. No message may be
//! lost or delivered twice.

use std::collections::BTreeMap;

use corelog_interop::{Broker, Transport, id, messages, over_tcp_and_tls, until_async};
use iggy::prelude::*;

over_tcp_and_tls!(nothing_is_lost_or_seen_twice_when_a_member_leaves);

async fn create_group(broker: &Broker, partitions: u32) -> IggyClient {
    let client = broker.client().await;
    client.create_stream("shop").await.unwrap();
    let options =
        TopicCreateOptions { partitions_count: Some(partitions), ..TopicCreateOptions::default() };
    client.create_topic(&id("shop"), "orders", &options).await.unwrap();
    client.create_consumer_group(&id("shop"), &id("orders"), "g").await.unwrap();
    client
}

async fn join_group(client: &IggyClient) {
    client.join_consumer_group(&id("shop"), &id("orders"), &id("g")).await.unwrap();
}

/// Returns the partitions that are assigned to each member.
async fn partitions_per_member(client: &IggyClient) -> Vec<Vec<u32>> {
    let group = client.get_consumer_group(&id("shop"), &id("orders"), &id("g")).await;
    group.unwrap().unwrap().members.into_iter().map(|member| member.partitions).collect()
}

#[tokio::test]
async fn partitions_are_rebalanced_when_one_of_three_members_leaves() {
    let broker = Broker::start();
    let a = create_group(&broker, 4).await;
    let b = broker.client().await;
    let c = broker.client().await;
    for client in [&a, &b, &c] {
        join_group(client).await;
    }
    assert_eq!(partitions_per_member(&a).await, [vec![0, 1], vec![3], vec![2]]);
    a.leave_consumer_group(&id("shop"), &id("orders"), &id("g")).await.unwrap();
    assert_eq!(partitions_per_member(&b).await, [vec![0, 2], vec![1, 3]]);
}

/// Each message is delivered exactly once across the members, although one member leaves midway.
async fn nothing_is_lost_or_seen_twice_when_a_member_leaves(transport: Transport) {
    const MESSAGES_PER_PARTITION: u64 = 20;
    let broker = Broker::start_with_transport(transport);
    let a = create_group(&broker, 3).await;
    let b = broker.client().await;
    let c = broker.client().await;
    for client in [&a, &b, &c] {
        join_group(client).await;
    }
    for number in 0..MESSAGES_PER_PARTITION {
        for partition in 0..3 {
            let text = format!("{partition}/{number}");
            let to = Partitioning::partition_id(partition);
            let mut one = messages(&[&text]);
            a.send_messages(&id("shop"), &id("orders"), &to, &mut one).await.unwrap();
        }
    }
    let mut seen: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    let mut members = vec![&a, &b, &c];
    let count = |seen: &BTreeMap<u32, Vec<u64>>| seen.values().map(Vec::len).sum::<usize>();
    let poll = async || {
        for client in &members {
            let polled = poll_next(client).await;
            let offsets = polled.messages.iter().map(|message| message.header.offset);
            seen.entry(polled.partition_id).or_default().extend(offsets);
        }
        if members.len() == 3 && count(&seen) >= 30 {
            c.leave_consumer_group(&id("shop"), &id("orders"), &id("g")).await.unwrap();
            members.pop();
        }
        seen.clone()
    };
    // Members refresh their assignments with their heartbeat, every five seconds.
    let seen = until_async("all messages", poll, |seen| {
        count(seen) >= 3 * MESSAGES_PER_PARTITION as usize
    })
    .await;
    let all: Vec<u64> = (0..MESSAGES_PER_PARTITION).collect();
    for partition in 0..3 {
        assert_eq!(seen[&partition], all, "partition {partition}");
    }
}

/// Polls one message with auto-commit from the member's next assigned partition.
async fn poll_next(client: &IggyClient) -> PolledMessages {
    let stream = id("shop");
    let topic = id("orders");
    let group = Consumer::group(id("g"));
    let next = PollingStrategy::next();
    client.poll_messages(&stream, &topic, None, &group, &next, 1, true).await.unwrap()
}

#[tokio::test]
async fn leaving_without_membership_and_joining_an_unknown_group_fail() {
    let broker = Broker::start();
    let a = create_group(&broker, 1).await;
    let leave = a.leave_consumer_group(&id("shop"), &id("orders"), &id("g")).await.unwrap_err();
    assert_eq!(leave.as_code(), 5006);
    let unknown = a.join_consumer_group(&id("shop"), &id("orders"), &id("h")).await.unwrap_err();
    assert_eq!(unknown.as_code(), 5000);
}
