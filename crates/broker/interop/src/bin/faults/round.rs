//! A round: one cluster, from its start to the final comparison of its nodes. A campaign is split
//! into rounds to bound its disk usage.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::{Endpoint, Node, PASSWORD, USER, disk, wait_for};
use corelog_io::sim::Rng;
use iggy::prelude::*;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::catalog_churn::{self, CatalogModel};
use crate::fault::Fault;
use crate::harness::{
    Harness, MAY_HAVE_LOST_ENTRIES_EVENT, ProcessState, SNAPSHOT_RECEIVED_EVENT,
    SNAPSHOT_STARTED_EVENT,
};
use crate::operator_client::Retention;
use crate::random::RngExt;
use crate::session::{
    self, ClientSession, EXPIRING_PARTITION, RECOVERY_TIMEOUT, RetryPolicy, RoundState,
    SLOW_CONSUMER_PARTITION,
};
use crate::{Args, audit, segment_files, traffic};

/// After healing, some producer must get an acknowledgement within this time.
const WRITES_RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// Longer than the delay before auto-commits are replicated.
const AUTO_COMMIT_WAIT: Duration = Duration::from_millis(1500);

pub struct FaultInjectionRound<'a> {
    pub args: &'a Args,
    pub seed: u64,
    pub directory: &'a Path,
    pub round_state: Arc<RoundState>,
    pub runtime: Runtime,
}

impl FaultInjectionRound<'_> {
    /// Injects and heals each of the `episodes`, which are groups of overlapping faults. Violations
    /// that leave the cluster working are recorded in `round_state`.
    pub fn run(&self, episodes: &[Vec<Fault>], random: &mut Rng) -> Result<(), String> {
        let runtime = self.runtime.handle().clone();
        let mut harness =
            Harness::new(self.args, self.seed, self.directory, self.round_state.clone(), runtime)?;
        let endpoint = harness.cluster.endpoint(0);
        let token = self.block_on_with_timeout("creating the topics", async {
            let client = endpoint.login(USER, PASSWORD).await?;
            traffic::create_stream_and_topics(&client).await?;
            client.create_stream(catalog_churn::STREAM).await?;
            client.create_personal_access_token("faults", IggyExpiry::NeverExpire).await
        })?;
        self.round_state.root_access_token.get_or_init(|| token.token.to_string());
        harness.operator.block_retention_with_consumer_offset()?;
        // Send enough data for the first faults to find sealed and evicted segments.
        for _ in 0..30 {
            harness.operator.send(0, true)?;
        }
        harness.set_retention(Retention::Short)?;
        let (clients, churn) = self.start_clients(&harness, random);
        self.round_state.await_progress_of_all_clients()?;
        for episode in episodes {
            self.inject_and_heal_faults(&mut harness, episode, &mut random.fork())?;
            if self.args.should_stop_for(&self.round_state.violations.lock().unwrap()) {
                return Ok(());
            }
        }
        harness.append_to_fault_log("end of the faults");
        harness.set_retention(Retention::Long)?;
        harness.operator.check_start_offsets()?;
        self.round_state.await_progress_of_all_clients()?;
        self.round_state.is_ending.store(true, Ordering::Relaxed);
        for client in clients {
            self.block_on_with_timeout("a client", client)?;
        }
        let model = self.block_on_with_timeout("the churn", churn)?;
        let started = harness.count_events(SNAPSHOT_STARTED_EVENT);
        let received = harness.count_events(SNAPSHOT_RECEIVED_EVENT);
        self.round_state.add_to_counter("snapshots received", received);
        self.round_state.add_to_counter("snapshots interrupted", started - received);
        self.round_state.add_to_counter(
            "starts as a suspect",
            harness.count_events(MAY_HAVE_LOST_ENTRIES_EVENT),
        );
        self.audit_and_compare_nodes(&mut harness, &model)
    }

    fn start_clients(
        &self,
        harness: &Harness,
        seeds: &mut Rng,
    ) -> (Vec<JoinHandle<()>>, JoinHandle<CatalogModel>) {
        use RetryPolicy::{FailFast, SdkDefault};
        let mut session = |name: &str, retry_policy| {
            let endpoints = harness
                .all_nodes()
                .into_iter()
                .map(|node| harness.cluster.endpoint(node))
                .collect();
            self.round_state
                .last_success_by_client
                .lock()
                .unwrap()
                .insert(name.to_owned(), Instant::now());
            ClientSession::new(
                name.to_owned(),
                retry_policy,
                endpoints,
                self.round_state.clone(),
                seeds.fork(),
            )
        };
        let runtime = &self.runtime;
        let clients = vec![
            runtime.spawn(traffic::produce(session("producer 0", SdkDefault))),
            runtime.spawn(traffic::produce(session("producer 1", SdkDefault))),
            runtime.spawn(traffic::produce(session("producer 2", FailFast))),
            runtime.spawn(traffic::produce(session("producer 3", FailFast))),
            runtime.spawn(traffic::tail_partitions(session("poller 0", SdkDefault), vec![0, 3])),
            runtime.spawn(traffic::tail_partitions(
                session("poller 1", FailFast),
                vec![1, 2, 4, SLOW_CONSUMER_PARTITION],
            )),
            runtime.spawn(traffic::consume_without_group(session("plain consumer", SdkDefault), 3)),
            runtime.spawn(traffic::consume_in_group(session("member 0", SdkDefault), "persisted")),
            runtime.spawn(traffic::consume_in_group(session("member 1", FailFast), "persisted")),
        ];
        (clients, runtime.spawn(catalog_churn::churn_topics_and_users(session("churn", FailFast))))
    }

    fn inject_and_heal_faults(
        &self,
        harness: &mut Harness,
        faults: &[Fault],
        random: &mut Rng,
    ) -> Result<(), String> {
        for fault in faults {
            fault.inject(harness, random)?;
            self.round_state.add_to_counter(&format!("faults: {fault:?}"), 1);
        }
        // Only sometimes check that the cluster serves during the faults. That check waits for a
        // leader, and faults should also be healed in the middle of an election.
        if random.once_in(2) && harness.has_at_most_one_faulty_node() {
            harness.check_send_and_poll()?;
        }
        harness.undo_faults(random)?;
        let healed = Instant::now();
        let resumed = wait_for("an acknowledged send after healing", WRITES_RESUME_TIMEOUT, || {
            let progress = self.round_state.last_success_by_client.lock().unwrap();
            progress.iter().find(|(name, at)| name.starts_with("producer") && **at > healed)?;
            Some(())
        });
        harness.cluster.nodes.iter_mut().try_for_each(Node::check_alive)?;
        resumed?;
        let took = healed.elapsed();
        harness.append_to_fault_log(&format!("  writes resumed after {took:.1?}"));
        self.round_state
            .add_to_counter(&format!("writes resumed within {:2} s", took.as_secs() + 1), 1);
        if let Some(backup) = harness.backup.take() {
            backup.wait_and_verify(faults.len() > 1, &self.round_state)?;
        }
        harness.operator.check_start_offsets()?;
        harness.check_logs_for_unexpected_errors()?;
        // Give the other clients time to reconnect and to send new data before the next fault.
        sleep(random.duration_in_ms_range(100..700));
        Ok(())
    }

    /// Audits the cluster, stops it, and compares each node's files and catalog with the others'.
    fn audit_and_compare_nodes(
        &self,
        harness: &mut Harness,
        model: &CatalogModel,
    ) -> Result<(), String> {
        let audit = |endpoint: &Endpoint, location: &str| {
            let what = format!("the audit of {location}");
            self.block_on_with_timeout(
                &what,
                audit::audit_broker_data(endpoint, location, &self.round_state, model),
            )
        };
        sleep(AUTO_COMMIT_WAIT);
        let expected =
            audit(&harness.cluster.endpoint(harness.cluster.await_ready_leader()?), "the cluster")?;
        harness.cluster.await_caught_up()?;
        harness.halt_nodes_and_wait(&harness.all_nodes(), ProcessState::Stopping)?;
        harness.check_logs_for_unexpected_errors()?;
        // Self-contained backups also hold the evicted segments, and can be opened as single nodes.
        let mut copies = Vec::new();
        for node in harness.all_nodes() {
            let copy =
                Node::new(&self.args.broker_executable, self.directory, &format!("copy-{node}"));
            std::fs::create_dir_all(&copy.data_dir).unwrap();
            disk::run_command(harness.broker_command(node).arg("backup").arg(&copy.data_dir))?;
            copies.push(copy);
        }
        let start = |at| {
            (
                session::partition_directory(at),
                self.round_state.partition_model(at).known_offset_range().start,
            )
        };
        let starts = [SLOW_CONSUMER_PARTITION, EXPIRING_PARTITION].map(start);
        self.round_state
            .add_to_counter("messages deleted by retention", starts.iter().map(|it| it.1).sum());
        let stores: Vec<_> = copies.iter().map(|copy| copy.data_dir.as_path()).collect();
        self.round_state.add_to_counter(
            "log bytes equal on all nodes",
            segment_files::compare_partition_bytes(&stores, &starts.into())?,
        );
        for (node, mut copy) in copies.into_iter().enumerate() {
            copy.spawn(&[]);
            copy.await_listening()?;
            let endpoint = Endpoint { address: copy.client_port.address(), ca: None };
            let found = audit(&endpoint, &format!("node {node}"))?;
            if found != expected {
                let only = |these: &[String], those: &[String]| -> Vec<String> {
                    these.iter().filter(|line| !those.contains(line)).cloned().collect()
                };
                let has = only(&found, &expected);
                let lacks = only(&expected, &found);
                return Err(format!("node {node}'s catalog has {has:?} instead of {lacks:?}"));
            }
        }
        Ok(())
    }

    fn block_on_with_timeout<T, E: std::fmt::Display>(
        &self,
        what: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, String> {
        match self
            .runtime
            .block_on(async { tokio::time::timeout(2 * RECOVERY_TIMEOUT, work).await })
        {
            Ok(result) => result.map_err(|error| format!("{what} failed: {error}")),
            Err(_) => Err(format!("{what} hangs")),
        }
    }
}
