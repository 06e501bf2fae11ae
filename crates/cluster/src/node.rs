//! A node's thread. It recovers, runs openraft, and after an error pauses and starts again.

use std::io;
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::error::ChangeError;
use corelog::internal::{Proposal, durable};
use corelog::{Client, Engine};
use tokio::sync::{mpsc, watch};

use crate::disk_space::DiskMonitor;
use crate::engine_callbacks::NodeCoordinator;
use crate::entry::{ApplyOutcome, Command};
use crate::error::COMMAND_BYTES_MAX;
use crate::net::peers::Peers;
use crate::replicate::peer::PeerClientFactory;
use crate::serve::accept_connections;
use crate::shared_state::{Raft, RunningNode, SharedNodeState};
use crate::store::{Store, open_wal};
use crate::sync::lock;
use crate::tasks::spawn;
use crate::{
    Cluster, DIRECTORY, Options, Record, Role, Status, WriteError, address_changes, canary,
    consumer_offsets, monitor, peer_reports, retention,
};

const RESTART_DELAY_MIN: Duration = Duration::from_millis(500);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(8);
/// The maximum number of queued catalog changes.
const QUEUED_CATALOG_PROPOSALS_MAX: usize = 256;

/// A running node. Dropping it stops the node; do that before closing the engine.
#[must_use = "dropping the node stops it"]
pub struct Node {
    cluster: Cluster,
    requested_state: watch::Sender<RequestedState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestedState {
    Run,
    ResignLeadership,
    Stop,
}

struct NodeThread {
    shared: Arc<SharedNodeState>,
    embedder_state: Arc<dyn Record>,
    listener: TcpListener,
    catalog_proposals: mpsc::Receiver<Proposal>,
    requested_state: watch::Receiver<RequestedState>,
}

impl Node {
    /// Starts a node on the engine of `client`, which must be a
    /// [state machine](corelog::EngineBuilder::state_machine), and accepts peers on `listener`. It recovers
    /// in the background. A new node waits until it is [initialised or added](crate::Action).
    ///
    /// After a storage error the node leaves replication, and tries again after a pause. The embedder
    /// [reopens](Client::reopen_partition) failed partitions.
    ///
    /// # Errors
    /// The Raft WAL cannot be opened, a thread cannot be started, TLS lacks a certificate, or the
    /// election timeout is too short.
    pub fn start(
        client: Client,
        options: Options,
        listener: TcpListener,
        record: Arc<dyn Record>,
    ) -> io::Result<Node> {
        if options.credentials.lacks_certificate() {
            return Err(io::Error::other("a node that uses TLS needs a certificate"));
        }
        crate::timing::ElectionTimeout(options.election_timeout).raft_config()?;
        listener.set_nonblocking(true)?;
        let dir = options.data.join(DIRECTORY);
        // The directory is private because the Raft WAL holds the embedding application's `Record`,
        // which may contain credentials.
        durable::create_dir(&dir, 0o700)?;
        let wal = open_wal(&dir, &options)?;
        let (propose, proposals) = mpsc::channel(QUEUED_CATALOG_PROPOSALS_MAX);
        let (requested_state, state_receiver) = watch::channel(RequestedState::Run);
        let shared = Arc::new(SharedNodeState::new(options, client, propose));
        if !canary::is_enabled("local-retention") {
            shared
                .engine_client
                .set_coordinator(Arc::new(NodeCoordinator(Arc::downgrade(&shared))));
        }
        let thread = NodeThread {
            shared: Arc::clone(&shared),
            embedder_state: record,
            listener,
            catalog_proposals: proposals,
            requested_state: state_receiver,
        };
        let thread = thread::Builder::new()
            .name("corelog-cluster".to_owned())
            .spawn(|| thread.run_until_stopped(wal))?;
        Ok(Node { cluster: Cluster(shared), requested_state, thread: Some(thread) })
    }

    /// Returns the handle through which changes are made.
    pub fn cluster(&self) -> Cluster {
        self.cluster.clone()
    }

    /// If this node is the leader, replicates its consumer offsets and hands over to a follower, so
    /// that stopping it does not cost an election timeout. Blocks for up to `timeout`.
    pub fn resign(&self, timeout: Duration) {
        let began = Instant::now();
        self.requested_state.send_replace(RequestedState::ResignLeadership);
        let can_hand_over = |status: &Status| {
            status.role == Role::Leader
                && self
                    .cluster
                    .0
                    .running_node()
                    .is_some_and(|node| monitor::next_leader_id_and_fitness(&node).is_some())
        };
        let is_electing =
            |status: &Status| status.role == Role::Follower && status.leader().is_none();
        let has_led = can_hand_over(&self.cluster.status());
        while has_led && began.elapsed() < timeout {
            // Wait for the election too, because the successor needs this node's vote if another
            // node is down.
            let status = self.cluster.status();
            if !can_hand_over(&status) && !is_electing(&status) {
                break;
            }
            thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.requested_state.send_replace(RequestedState::Stop);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl NodeThread {
    fn run_until_stopped(mut self, wal: Engine) {
        let mut wal = Some(wal);
        let mut pause = RESTART_DELAY_MIN;
        while *self.requested_state.borrow() != RequestedState::Stop {
            let began = Instant::now();
            let ended = catch_unwind(AssertUnwindSafe(|| self.recover_and_run(wal.take())));
            self.clean_up_after_run();
            let error = match ended {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "a task panicked".to_owned(),
            };
            pause = if began.elapsed() > RESTART_DELAY_MAX {
                RESTART_DELAY_MIN
            } else {
                RESTART_DELAY_MAX.min(2 * pause)
            };
            if error == monitor::APPEND_BLOCKED_ON_SPACE_ERROR {
                // This node has the longest log and would win again, so pause until the others have
                // held their election.
                pause = 4 * self.shared.options.election_timeout;
            }
            self.shared.events.log_node_paused(&error, pause);
            // Keep the list of members, so that clients can still learn which other nodes to try.
            let mut status = Status::clone(&self.shared.status());
            status.members.iter_mut().for_each(|it| it.is_silent = it.role == Role::Leader);
            (status.role, status.failures) = (Role::None, status.failures + 1);
            status.problem = Some(format!("this node has paused: {error}"));
            *lock(&self.shared.status) = Arc::new(status);
            if self
                .run_while_accepting_peers(async |_| {
                    tokio::time::sleep(pause).await;
                    Ok(())
                })
                .is_err()
            {
                thread::sleep(pause);
            }
        }
    }

    /// Runs `work` on a new runtime that also serves the cluster port, until `work` ends or the
    /// node stops. All tasks end with the runtime.
    fn run_while_accepting_peers(
        &mut self,
        work: impl AsyncFnOnce(&mut NodeThread) -> io::Result<()>,
    ) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(4)
            .build()?;
        let mut requested_state = self.requested_state.clone();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(self.listener.try_clone()?)?;
            spawn(accept_connections(listener, Arc::clone(&self.shared)));
            let shared = Arc::clone(&self.shared);
            let result = tokio::select! {
                result = work(self) => result,
                _ = requested_state.wait_for(|requested_state| *requested_state == RequestedState::Stop) => Ok(()),
            };
            shared.set_leader_lease_end(None);
            result
        })
    }

    /// Recovers the store and runs the node until it fails, stops or restarts. After `Ok`, the next
    /// run starts without a pause.
    fn recover_and_run(&mut self, wal: Option<Engine>) -> io::Result<()> {
        // Reset the flag first, so that a failed run does not leave the `force-init` request to a
        // later run.
        let is_force_init = self.shared.is_force_init_requested.swap(false, Ordering::Relaxed);
        let dir = self.shared.options.data.join(DIRECTORY);
        let wal = wal.map_or_else(|| open_wal(&dir, &self.shared.options), Ok)?;
        self.run_while_accepting_peers(async |this| {
            let shared = Arc::clone(&this.shared);
            let peers = Peers::new(shared.options.credentials.clone(), shared.election_timeout());
            let client = shared.engine_client.clone();
            let record = Arc::clone(&this.embedder_state);
            let store =
                Store::open(client, wal.client(), &dir, record, peers, is_force_init).await?;
            if is_force_init && store.is_receiving_snapshot() && !store.may_have_lost_entries() {
                return Err(io::Error::other(
                    "it has not caught up from a snapshot; choose another",
                ));
            } else if is_force_init {
                return store.force_new_cluster(shared.options.addresses.clone()).await;
            }
            let disk_monitor =
                DiskMonitor::new(&shared.options.data).measure(&store, &shared.disk_space).await?;
            store.recount_missing_messages().await?;
            let node = Arc::new(start_raft(shared, store).await?);
            *lock(&node.shared.running_node) = Some(Arc::clone(&node));
            tokio::select! {
                biased;
                why = node.store.wait_for_failure() => Err(io::Error::other(why)),
                () = node.restart_signal.notified() => Ok(()),
                result = consumer_offsets::keep_offsets_in_sync(&node) => result,
                result = monitor::monitor_node(&node) => result,
                result = disk_monitor.measure_periodically(&node.store, &node.shared.disk_space) => result,
                result = peer_reports::count_missing_messages_periodically(&node) => result,
                () = peer_reports::poll_peer_reports(&node) => Ok(()),
                () = address_changes::probe_for_moved_members(&node) => Ok(()),
                () = address_changes::commit_address_changes(&node) => Ok(()),
                () = retention::propose_due_deletions(&node) => Ok(()),
                () = propose_catalog_changes(&node, &mut this.catalog_proposals) => Ok(()),
                () = resign_on_request(&node, &mut this.requested_state) => Ok(()),
            }
        })
    }

    /// Fails all requests that were still pending when `recover_and_run` returned.
    fn clean_up_after_run(&mut self) {
        self.shared.set_leader_lease_end(None);
        let ended = lock(&self.shared.running_node).take();
        ended.into_iter().for_each(|node| node.append_budget.close());
        lock(&self.shared.changed_consumer_offsets).clear();
        self.shared.abandon_writes_signal.send_replace(());
        while let Ok(proposal) = self.catalog_proposals.try_recv() {
            proposal.refuse(ChangeError::Busy);
        }
    }
}

pub(crate) async fn start_raft(
    shared: Arc<SharedNodeState>,
    store: Store,
) -> io::Result<RunningNode> {
    let id = store.cluster_and_node_id().1;
    let config = shared.election_timeout().raft_config()?;
    let network = PeerClientFactory { shared: Arc::clone(&shared), store: store.clone() };
    let raft = Raft::new(id, config, network, store.clone(), store.clone()).await;
    Ok(RunningNode::new(shared, raft.map_err(io::Error::other)?, store))
}

/// Plans and proposes changes of the catalog, one at a time.
async fn propose_catalog_changes(node: &RunningNode, proposals: &mut mpsc::Receiver<Proposal>) {
    while let Some(proposal) = proposals.recv().await {
        let shared = &node.shared;
        let _planning = node.catalog_and_deletion_lock.lock().await;
        if !shared.is_serving_as_leader() {
            proposal.refuse(ChangeError::Busy);
            continue;
        }
        let Some(planned) = proposal.plan() else { continue };
        if planned.rows().len() > COMMAND_BYTES_MAX {
            let error =
                io::Error::other("the change exceeds 48 MiB; change fewer partitions at a time");
            planned.finish(Err(corelog::internal::CatalogError::Store(error.into()).into()));
            continue;
        }
        let result =
            match shared.propose(Command::Catalog(Bytes::copy_from_slice(planned.rows()))).await {
                Ok(ApplyOutcome::Done) => Ok(()),
                Err(WriteError::Unknown) => Err(ChangeError::Closed),
                _ => Err(ChangeError::Busy),
            };
        planned.finish(result);
    }
}

async fn resign_on_request(
    node: &RunningNode,
    requested_state: &mut watch::Receiver<RequestedState>,
) {
    let _ =
        requested_state.wait_for(|requested_state| *requested_state != RequestedState::Run).await;
    loop {
        if node.shared.is_serving_as_leader() {
            monitor::try_hand_over_leadership(node, "it is stopping").await;
        }
        tokio::time::sleep(node.shared.election_timeout().heartbeat_interval()).await;
    }
}
