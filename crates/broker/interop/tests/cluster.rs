//! Tests that released clients find a cluster's leader, and find the new leader after a kill.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use corelog_interop::{
    Cluster, Endpoint, PASSWORD, Transport, USER, id, messages, offsets_and_payloads,
    over_tcp_and_tls, program_path_from_env, test_data_parent_dir, until_async,
};
use futures_util::StreamExt;
use iggy::prelude::*;
use tempfile::TempDir;
use tokio::time::timeout;

over_tcp_and_tls!(a_client_of_a_follower_finds_the_leader, a_producer_and_a_group_survive_a_kill);

/// A cluster with the topic `shop/orders`.
struct ClusterWithTopic {
    cluster: Cluster,
    directory: TempDir,
}

impl ClusterWithTopic {
    async fn open(transport: Transport, partitions: u32) -> ClusterWithTopic {
        let directory = tempfile::tempdir_in(test_data_parent_dir()).unwrap();
        let mut cluster =
            Cluster::new(&program_path_from_env("CORELOG_BROKER"), directory.path(), transport);
        cluster.start_and_form(&["--shards", "1"]).unwrap();
        let client = cluster.endpoint(0).root_client().await;
        let options =
            TopicCreateOptions { partitions_count: Some(partitions), ..Default::default() };
        client.create_stream("shop").await.unwrap();
        client.create_topic(&id("shop"), "orders", &options).await.unwrap();
        ClusterWithTopic { cluster, directory }
    }

    /// Waits for a leader, and returns the endpoint of a running follower.
    fn follower(&self) -> Endpoint {
        let leader = self.cluster.await_ready_leader().unwrap();
        let follows = |&node: &usize| node != leader && self.cluster.nodes[node].pid().is_some();
        self.cluster.endpoint((0..3).find(follows).unwrap())
    }

    fn kill_leader(&mut self) {
        let leader = self.cluster.await_ready_leader().unwrap();
        self.cluster.nodes[leader].kill();
    }
}

async fn a_client_of_a_follower_finds_the_leader(transport: Transport) {
    let shop = ClusterWithTopic::open(transport, 1).await;
    let client = shop.follower().root_client().await;
    let leader = shop.cluster.endpoint(shop.cluster.await_ready_leader().unwrap()).address;
    assert_eq!(client.get_connection_info().await.server_address, leader);
    let nodes = client.get_cluster_metadata().await.unwrap().nodes;
    let leaders = nodes.iter().filter(|node| node.role == ClusterNodeRole::Leader);
    let leaders: Vec<_> =
        leaders.map(|node| format!("{}:{}", node.ip, node.endpoints.tcp)).collect();
    assert_eq!((nodes.len(), leaders), (3, vec![leader]));

    let stream = id("shop");
    let topic = id("orders");
    let me = Consumer::new(id("me"));
    let to = Partitioning::partition_id(0);
    let next = PollingStrategy::next();
    client.send_messages(&stream, &topic, &to, &mut messages(&["a", "b"])).await.unwrap();
    // Polls with auto-commit and offset writes use a second connection, which the SDK routes
    // itself.
    let poll = async || {
        offsets_and_payloads(
            &client.poll_messages(&stream, &topic, Some(0), &me, &next, 1, true).await.unwrap(),
        )
    };
    assert_eq!(poll().await, [(0, "a".to_owned())]);
    assert_eq!(poll().await, [(1, "b".to_owned())]);
    client.delete_consumer_offset(&me, &stream, &topic, Some(0)).await.unwrap();
    client.store_consumer_offset(&me, &stream, &topic, Some(0), 0).await.unwrap();
    assert_eq!(poll().await, [(1, "b".to_owned())]);
}

/// Delivery is at least once, so messages may repeat, but none may be missing.
async fn a_producer_and_a_group_survive_a_kill(transport: Transport) {
    const MESSAGE_COUNT: usize = 200;
    let mut shop = ClusterWithTopic::open(transport, 2).await;
    let sending = shop.follower().root_client().await;
    let receiving = shop.follower().root_client().await;
    let producer = sending.producer("shop", "orders").unwrap();
    let producer = producer.partitioning(Partitioning::balanced()).build();
    producer.init().await.unwrap();
    let mut consumer = receiving
        .consumer_group("readers", "shop", "orders")
        .unwrap()
        .create_consumer_group_if_not_exists()
        .auto_join_consumer_group()
        .auto_commit(AutoCommit::When(AutoCommitWhen::ConsumingEachMessage))
        .polling_strategy(PollingStrategy::next())
        .poll_interval(IggyDuration::from(Duration::from_millis(5)))
        .batch_length(10)
        .build();
    consumer.init().await.unwrap();
    let consumed = Cell::new(0);
    let produce = async {
        for number in 0..MESSAGE_COUNT {
            producer.send(messages(&[&number.to_string()])).await.unwrap();
            // The producer stays close to the consumer, so that the kill interrupts both.
            until_async(
                "the consumer",
                async || consumed.get(),
                |count| number < count + MESSAGE_COUNT / 4,
            )
            .await;
        }
    };
    let mut seen = BTreeSet::<usize>::new();
    let consume = async {
        while seen.len() < MESSAGE_COUNT {
            // The consumer reports the broken connection and then continues.
            let Ok(received) = consumer.next().await.unwrap() else { continue };
            let number = std::str::from_utf8(&received.message.payload).unwrap().parse().unwrap();
            if seen.insert(number) && seen.len() == MESSAGE_COUNT / 4 {
                shop.kill_leader();
            }
            consumed.set(seen.len());
        }
    };
    let both = timeout(Duration::from_secs(90), async { tokio::join!(produce, consume) }).await;
    assert_eq!(seen, (0..MESSAGE_COUNT).collect());
    both.expect("the producer hangs");
}

#[tokio::test]
async fn the_command_line_client_works_through_a_follower_and_after_a_kill() {
    let mut shop = ClusterWithTopic::open(Transport::Tcp, 1).await;
    let iggy = |shop: &ClusterWithTopic, args: &str| {
        let home = shop.directory.path();
        let mut command = Command::new(program_path_from_env("CORELOG_IGGY_CLI"));
        command.env_clear().env("HOME", home);
        command.env("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={}/none", home.display()));
        command.args([
            "--tcp-server-address",
            &shop.follower().address,
            "-u",
            USER,
            "-p",
            PASSWORD,
        ]);
        run_and_capture_output(command.args(args.split(' ')))
    };
    iggy(&shop, "message send --partition-id 0 shop orders before");
    shop.kill_leader();
    iggy(&shop, "message send --partition-id 0 shop orders after");
    let text = iggy(&shop, "message poll shop orders 0 --offset 0 --message-count 10");
    assert!(["Polled 2 messages", "before", "after"].iter().all(|s| text.contains(s)), "{text}");
}

#[tokio::test]
async fn the_python_client_works_through_a_follower_and_after_a_kill() {
    let mut shop = ClusterWithTopic::open(Transport::Tcp, 1).await;
    // The scenario sends its first argument, and asserts that the partition then holds the other
    // arguments followed by the first.
    let send_and_poll = |shop: &ClusterWithTopic, payloads: &[&str]| {
        let mut command = Command::new(program_path_from_env("CORELOG_PYTHON"));
        command.args(["-I", concat!(env!("CARGO_MANIFEST_DIR"), "/python/scenarios.py")]);
        command.env("BROKER_ADDRESS", shop.follower().address).env("BROKER_PASSWORD", PASSWORD);
        run_and_capture_output(command.env("BROKER_CA", "").arg("send_and_poll").args(payloads));
    };
    send_and_poll(&shop, &["before"]);
    shop.kill_leader();
    send_and_poll(&shop, &["after", "before"]);
}

/// Runs a program, asserts that it succeeds, and returns its output.
fn run_and_capture_output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{command:?}: {text}");
    text
}
