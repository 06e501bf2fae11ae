//! A rolling upgrade under load from the release in `CORELOG_OLD_BROKER`, including a rollback.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use corelog_interop::{
    Cluster, Endpoint, Signal, Transport, id, messages, offsets_and_payloads,
    program_path_from_env, test_data_parent_dir, until_async,
};
use corelog_testkit::wait::until;
use iggy::prelude::*;
use tokio::time::{sleep, timeout};

const OLD_BROKER_VAR: &str = "CORELOG_OLD_BROKER";
const NEW_BROKER_VAR: &str = "CORELOG_BROKER";
const BROKER_ARGS: [&str; 4] = ["--shards", "1", "--cluster-checkpoint", "1s"];
const TIMEOUT: Duration = Duration::from_secs(120);
/// The topics that must keep all messages. The first has no expiry. The second has one, but a
/// consumer's offset prevents deletion.
const TOPICS_KEEPING_ALL_MESSAGES: [&str; 2] = ["lasting", "held"];

/// The payload of message `number`. Every eighth is so large that the Raft log stores a reference
/// to its batch instead of a copy.
fn payload(number: u64) -> String {
    format!("{number:09} ").repeat(if number.is_multiple_of(8) { 20_000 } else { 10 })
}

/// Repeats a request until it is acknowledged.
async fn retry<T: Debug>(request: impl AsyncFn() -> Result<T, IggyError>) -> T {
    let reply = until_async("service", request, Result::is_ok);
    timeout(TIMEOUT, reply).await.expect("a request hangs").unwrap()
}

/// A client that generates load, and the record of its acknowledged requests.
struct LoadGenerator {
    client: IggyClient,
    completed_rounds: u64,
    /// For each topic, the message number at each offset, as the previous audit read it.
    audited_message_numbers_by_topic: RefCell<BTreeMap<&'static str, Vec<u64>>>,
    /// The highest start offset that the expiring topic has had.
    expiring_topic_start_offset: Cell<u64>,
}

impl LoadGenerator {
    /// Generates load until `audits` is closed, and runs an audit for each request on that channel.
    #[tokio::main(flavor = "current_thread")]
    async fn run(endpoint: Endpoint, audits: mpsc::Receiver<mpsc::Sender<u64>>) {
        let client = endpoint.root_client().await;
        let mut load = LoadGenerator {
            client,
            completed_rounds: 0,
            audited_message_numbers_by_topic: RefCell::default(),
            expiring_topic_start_offset: Cell::new(0),
        };
        load.client.create_stream("s").await.unwrap();
        load.create_topic("lasting", "none").await;
        load.create_topic("held", "2s").await;
        load.create_topic("expiring", "2s").await;
        loop {
            load.run_request_round().await;
            match audits.try_recv() {
                Ok(done) => {
                    load.audit_stored_data().await;
                    // Keep sending until the expiring topic's start offset advances, which shows
                    // that retention works under the current leader.
                    while load
                        .poll_offsets_and_payloads("expiring", 0)
                        .await
                        .first()
                        .is_none_or(|it| it.0 <= load.expiring_topic_start_offset.get())
                    {
                        load.run_request_round().await;
                    }
                    done.send(load.completed_rounds).unwrap();
                }
                Err(mpsc::TryRecvError::Empty) => {}
                Err(mpsc::TryRecvError::Disconnected) => return load.audit_stored_data().await,
            }
        }
    }

    async fn create_topic(&self, topic: &str, expiry: &str) {
        let options = TopicCreateOptions {
            partitions_count: Some(1),
            message_expiry: Some(expiry.parse().unwrap()),
            segment_size: Some((1 << 20).into()),
            ..Default::default()
        };
        retry(async || match self.client.get_topic(&id("s"), &id(topic)).await? {
            Some(topic) => Ok(topic),
            None => self.client.create_topic(&id("s"), topic, &options).await,
        })
        .await;
    }

    async fn run_request_round(&mut self) {
        let client = &self.client;
        let number = self.completed_rounds;
        let s = id("s");
        let to = Partitioning::partition_id(0);
        let text = payload(number);
        let me = Consumer::default();
        // A stored offset of 0 protects the first batch from deletion only if the batch has a
        // second, unconsumed message.
        let batch = vec![text.as_str(); if number == 0 { 2 } else { 1 }];
        for topic in ["lasting", "held", "expiring"].map(id) {
            retry(async || client.send_messages(&s, &topic, &to, &mut messages(&batch)).await)
                .await;
        }
        let store = async |topic, offset| {
            retry(async || {
                client.store_consumer_offset(&me, &s, &id(topic), Some(0), offset).await
            })
            .await;
        };
        store("lasting", number).await;
        if number == 0 {
            store("held", 0).await;
        }
        if number.is_multiple_of(10) {
            self.create_topic(&format!("passing-{}", number / 10 + 1), "none").await;
            let before = id(&format!("passing-{}", number / 10));
            retry(async || match client.get_topic(&s, &before).await? {
                Some(_) => client.delete_topic(&s, &before).await,
                None => Ok(()),
            })
            .await;
        }
        self.completed_rounds += 1;
        sleep(Duration::from_millis(20)).await;
    }

    async fn poll_offsets_and_payloads(&self, topic: &str, offset: u64) -> Vec<(u64, String)> {
        let s = id("s");
        let topic = id(topic);
        let me = Consumer::default();
        let from = PollingStrategy::offset(offset);
        let poll =
            async || self.client.poll_messages(&s, &topic, Some(0), &me, &from, 50, false).await;
        offsets_and_payloads(&retry(poll).await)
    }

    async fn audit_stored_data(&self) {
        let client = &self.client;
        let s = id("s");
        let me = Consumer::default();
        for (topic, stored) in
            TOPICS_KEEPING_ALL_MESSAGES.into_iter().zip([self.completed_rounds - 1, 0])
        {
            let mut numbers = Vec::new();
            while let polled @ [_, ..] =
                &self.poll_offsets_and_payloads(topic, numbers.len() as u64).await[..]
            {
                for (offset, text) in polled {
                    let number = text[..9].parse().unwrap();
                    assert!(
                        *offset == numbers.len() as u64 && *text == payload(number),
                        "{topic} at {offset}"
                    );
                    numbers.push(number);
                }
            }
            let before =
                self.audited_message_numbers_by_topic.borrow_mut().insert(topic, numbers.clone());
            assert!(numbers.starts_with(&before.unwrap_or_default()), "{topic} has changed");
            // A repeated send may be stored twice.
            numbers.dedup();
            assert_eq!(numbers, Vec::from_iter(0..self.completed_rounds), "{topic}");
            let found =
                retry(async || client.get_consumer_offset(&me, &s, &id(topic), Some(0)).await);
            assert_eq!(found.await.map(|it| it.stored_offset), Some(stored), "{topic}");
        }
        let topics = retry(async || client.get_topics(&s).await).await;
        let mut names: Vec<_> = topics.into_iter().map(|topic| topic.name).collect();
        names.sort();
        let passing = format!("passing-{}", self.completed_rounds.div_ceil(10));
        assert_eq!(names, ["expiring", "held", "lasting", &passing]);
        let start =
            self.poll_offsets_and_payloads("expiring", 0).await.first().map_or(0, |first| first.0);
        self.expiring_topic_start_offset.set(self.expiring_topic_start_offset.get().max(start));
    }
}

/// A cluster whose nodes may run different releases. Nodes are started through a symbolic link,
/// which is pointed at the wanted release's program first.
struct MixedVersionCluster {
    cluster: Cluster,
    program_symlink: PathBuf,
    release_by_node: [&'static str; 3],
    audit_requests: mpsc::Sender<mpsc::Sender<u64>>,
}

fn select_release(link: &Path, release: &str) {
    let _ = fs::remove_file(link);
    std::os::unix::fs::symlink(program_path_from_env(release), link).unwrap();
}

impl MixedVersionCluster {
    /// Makes the client audit all data, and returns the leader.
    fn audit_data_and_find_leader(&self) -> usize {
        let leader = self.cluster.await_ready_leader().unwrap();
        let (done, audited) = mpsc::channel();
        self.audit_requests.send(done).unwrap();
        let rounds = audited.recv_timeout(TIMEOUT).expect("the audit failed, or nothing expires");
        println!("{:?}, node {leader} leads: {rounds} rounds are intact", self.release_by_node);
        leader
    }

    fn restart(&mut self, node: usize, release: &'static str, downtime: Duration) {
        self.cluster.nodes[node].signal(Signal::TERM);
        self.cluster.nodes[node].await_stopped().unwrap();
        self.cluster.await_ready_leader().unwrap();
        std::thread::sleep(downtime);
        select_release(&self.program_symlink, release);
        self.release_by_node[node] = release;
        self.cluster.nodes[node].spawn(&BROKER_ARGS);
        self.cluster.nodes[node].await_listening().unwrap();
        let applied = |node: usize| self.cluster.nodes[node].cluster_metric("applied_index");
        let goal = applied(self.audit_data_and_find_leader());
        until("the node to catch up", || applied(node), |index| *index >= goal);
    }

    /// Restarts the node with `release`, after a downtime so long that it needs a snapshot. All
    /// other nodes must run the other release, so that the snapshot is transferred between
    /// releases.
    fn restart_and_catch_up_by_snapshot(&mut self, node: usize, release: &'static str) {
        assert!((0..3).all(|other| other == node || self.release_by_node[other] != release));
        let has_snapshot = [6, 12, 24].into_iter().any(|seconds| {
            self.restart(node, release, Duration::from_secs(seconds));
            self.cluster.nodes[node].cluster_metric("snapshots_total") > Some(0)
        });
        assert!(has_snapshot);
    }

    fn raise_feature_level(&self, via_node: usize) -> Result<String, String> {
        select_release(&self.program_symlink, NEW_BROKER_VAR);
        self.cluster.run_admin_command(via_node, &["upgrade"])
    }
}

/// The segments of a topic's partition, concatenated.
fn segment_bytes(data: &Path, topic: usize) -> Vec<u8> {
    let files = fs::read_dir(data.join(format!("streams/0/topics/{topic}/partitions/0"))).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>().concat()
}

#[test]
fn a_cluster_is_upgraded_one_node_at_a_time() {
    let directory = tempfile::tempdir_in(test_data_parent_dir()).unwrap().keep();
    println!("after a failure, the nodes' logs are in {}", directory.display());
    let link = directory.join("corelog-broker");
    select_release(&link, OLD_BROKER_VAR);
    let mut cluster = Cluster::new(link.to_str().unwrap(), &directory, Transport::Tcp);
    cluster.start_and_form(&BROKER_ARGS).unwrap();
    let endpoint = cluster.endpoint(0);
    let (audits, requests) = mpsc::channel();
    let load = std::thread::spawn(|| LoadGenerator::run(endpoint, requests));
    let mut mixed = MixedVersionCluster {
        cluster,
        program_symlink: link,
        release_by_node: [OLD_BROKER_VAR; 3],
        audit_requests: audits,
    };
    mixed.audit_data_and_find_leader();

    mixed.restart_and_catch_up_by_snapshot(1, NEW_BROKER_VAR);
    mixed.restart(2, NEW_BROKER_VAR, Duration::ZERO);
    mixed.restart_and_catch_up_by_snapshot(0, OLD_BROKER_VAR);
    mixed.restart(0, NEW_BROKER_VAR, Duration::ZERO);

    // A node that has led an upgraded cluster can still return to the old release.
    let leader = mixed.audit_data_and_find_leader();
    mixed.restart(leader, OLD_BROKER_VAR, Duration::ZERO);
    mixed.restart(leader, NEW_BROKER_VAR, Duration::ZERO);

    let status = mixed.raise_feature_level(leader).unwrap();
    assert!(status.contains("Level 3"), "{status}");
    let leader = mixed.audit_data_and_find_leader();
    mixed.cluster.nodes[leader].kill();
    select_release(&mixed.program_symlink, OLD_BROKER_VAR);
    mixed.cluster.nodes[leader].spawn(&BROKER_ARGS);
    let node = &mut mixed.cluster.nodes[leader];
    until("a refusal", || node.output(), |log| log.contains("use a newer release"));
    assert!(node.role_if_ready().is_none() && !node.output().contains("damaged"));
    mixed.cluster.nodes[leader].kill();
    select_release(&mixed.program_symlink, NEW_BROKER_VAR);
    mixed.cluster.nodes[leader].spawn(&BROKER_ARGS);
    mixed.audit_data_and_find_leader();

    let MixedVersionCluster { mut cluster, audit_requests: audits, .. } = mixed;
    drop(audits);
    load.join().unwrap();
    cluster.await_caught_up().unwrap();
    for node in &mut cluster.nodes {
        node.signal(Signal::TERM);
        node.await_stopped().unwrap();
        assert!(!fs::read_to_string(&node.log_file).unwrap().contains("node_suspect"));
    }
    for (topic, name) in TOPICS_KEEPING_ALL_MESSAGES.iter().enumerate() {
        let logs: Vec<_> =
            cluster.nodes.iter().map(|node| segment_bytes(&node.data_dir, topic)).collect();
        assert!(logs.iter().all(|log| !log.is_empty() && *log == logs[0]), "{name} differs");
    }
    fs::remove_dir_all(directory).unwrap();
}
