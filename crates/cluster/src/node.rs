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
use corelog::replication::Proposal;
use corelog::{Client, Engine, durable};
use tokio::sync::{mpsc, watch};

use crate::engine_callbacks::NodeCoordinator;
use crate::entry::{ApplyOutcome, Command};
use crate::error::COMMAND_BYTES_MAX;
use crate::net::peers::Peers;
use crate::replicate::peer::Network;
use crate::serve::accept_all;
use crate::shared_state::{Raft, RunningNode, Shared};
use crate::disk_space::DiskMonitor;
use crate::store::{Store, open_wal};
use crate::sync::lock;
use crate::{
    Cluster, DIRECTORY, Options, Record, Role, Status, WriteError, address_changes, canary,
    monitor, consumer_offsets, peer_reports, retention,
};

const RESTART_DELAY_MIN: Duration = Duration::from_millis(500);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(8);
/// The maximum number of queued catalog changes.
const PROPOSALS_MAX: usize = 256;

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
    Resign,
    Stop,
}

struct NodeThread {
    shared: Arc<Shared>,
    record: Arc<dyn Record>,
    listener: TcpListener,
    proposals: mpsc::Receiver<Proposal>,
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
        crate::timing::Timing(options.election_timeout).raft_config()?;
        listener.set_nonblocking(true)?;
        let dir = options.data.join(DIRECTORY);
        // The directory is private because the Raft WAL holds the embedding application's `Record`,
        // which may contain credentials.
        durable::create_dir(&dir, 0o700)?;
        let wal = open_wal(&dir, &options)?;
        let ((propose, proposals), (requested_state, state_receiver)) =
            (mpsc::channel(PROPOSALS_MAX), watch::channel(RequestedState::Run));
        let shared = Arc::new(Shared::new(options, client, propose));
        if !canary::is_enabled("local-retention") {
            shared.client.set_coordinator(Arc::new(NodeCoordinator(Arc::downgrade(&shared))));
        }
        let thread = NodeThread {
            shared: Arc::clone(&shared),
            record,
            listener,
            proposals,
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
        self.requested_state.send_replace(RequestedState::Resign);
        let can_hand_over = |status: &Status| {
            status.role == Role::Leader
                && self.cluster.0.running().is_some_and(|node| monitor::successor(&node).is_some())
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
        let (mut wal, mut pause) = (Some(wal), RESTART_DELAY_MIN);
        while *self.requested_state.borrow() != RequestedState::Stop {
            let began = Instant::now();
            let ended = catch_unwind(AssertUnwindSafe(|| self.run_once(wal.take())));
            self.end_run();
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
            if error == monitor::BLOCKED_SEND_ERROR {
                // This node has the longest log and would win again, so pause until the others have
                // held their election.
                pause = 4 * self.shared.options.election_timeout;
            }
            self.shared.events.node_paused(&error, pause);
            // Keep the list of members, so that clients can still learn which other nodes to try.
            let mut status = Status::clone(&self.shared.status());
            status.members.iter_mut().for_each(|it| it.is_silent = it.role == Role::Leader);
            (status.role, status.failures) = (Role::None, status.failures + 1);
            status.problem = Some(format!("this node has paused: {error}"));
            *lock(&self.shared.status) = Arc::new(status);
            if self
                .with_listener(async |_| {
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
    fn with_listener(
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
            tokio::spawn(accept_all(listener, Arc::clone(&self.shared)));
            let shared = Arc::clone(&self.shared);
            let result = tokio::select! {
                result = work(self) => result,
                _ = requested_state.wait_for(|requested_state| *requested_state == RequestedState::Stop) => Ok(()),
            };
            shared.set_lease_end(None);
            result
        })
    }

    /// Recovers the store and runs the node until it fails, stops or restarts. After `Ok`, the next
    /// run starts without a pause.
    fn run_once(&mut self, wal: Option<Engine>) -> io::Result<()> {
        // Reset the flag first, so that a failed run does not leave the `force-init` request to a
        // later run.
        let is_force_init = self.shared.is_force_init_requested.swap(false, Ordering::Relaxed);
        let dir = self.shared.options.data.join(DIRECTORY);
        let wal = wal.map_or_else(|| open_wal(&dir, &self.shared.options), Ok)?;
        self.with_listener(async |this| {
            let shared = Arc::clone(&this.shared);
            let peers = Peers::new(shared.options.credentials.clone(), shared.timing());
            let (client, record) = (shared.client.clone(), Arc::clone(&this.record));
            let store =
                Store::open(client, wal.client(), &dir, record, peers, is_force_init).await?;
            if is_force_init && store.is_receiving_snapshot() && !store.is_suspect() {
                return Err(io::Error::other(
                    "it has not caught up from a snapshot; choose another",
                ));
            } else if is_force_init {
                return store.force_new_cluster(shared.options.addresses.clone()).await;
            }
            let disk_monitor =
                DiskMonitor::new(&shared.options.data).measure(&store, &shared.space).await?;
            store.count_missing().await?;
            let node = Arc::new(start_raft(shared, store).await?);
            *lock(&node.shared.running) = Some(Arc::clone(&node));
            tokio::select! {
                biased;
                why = node.store.wait_for_failure() => Err(io::Error::other(why)),
                () = node.restart.notified() => Ok(()),
                result = consumer_offsets::synchronise(&node) => result,
                result = monitor::watch(&node) => result,
                result = disk_monitor.watch(&node.store, &node.shared.space) => result,
                result = peer_reports::count_missing(&node) => result,
                () = peer_reports::collect(&node) => Ok(()),
                () = address_changes::search(&node) => Ok(()),
                () = address_changes::commit_changes(&node) => Ok(()),
                () = retention::run(&node) => Ok(()),
                () = propose_catalog_changes(&node, &mut this.proposals) => Ok(()),
                () = resign_on_request(&node, &mut this.requested_state) => Ok(()),
            }
        })
    }

    /// Fails all requests that were still pending when `recover_and_run` returned.
    fn end_run(&mut self) {
        self.shared.set_lease_end(None);
        let ended = lock(&self.shared.running).take();
        ended.into_iter().for_each(|node| node.append_budget.close());
        lock(&self.shared.changed_offsets).clear();
        self.shared.writes_abandoned.send_replace(());
        while let Ok(proposal) = self.proposals.try_recv() {
            proposal.refuse(ChangeError::Busy);
        }
    }
}

pub(crate) async fn start_raft(shared: Arc<Shared>, store: Store) -> io::Result<RunningNode> {
    let (id, config) = (store.identity().1, shared.timing().raft_config()?);
    let network = Network { shared: Arc::clone(&shared), store: store.clone() };
    let raft = Raft::new(id, config, network, store.clone(), store.clone()).await;
    Ok(RunningNode::new(shared, raft.map_err(io::Error::other)?, store))
}

/// Plans and proposes changes of the catalog, one at a time.
async fn propose_catalog_changes(node: &RunningNode, proposals: &mut mpsc::Receiver<Proposal>) {
    while let Some(proposal) = proposals.recv().await {
        let (shared, _planning) = (&node.shared, node.planning_lock.lock().await);
        if !shared.is_serving() {
            proposal.refuse(ChangeError::Busy);
            continue;
        }
        let Some(planned) = proposal.plan() else { continue };
        if planned.rows().len() > COMMAND_BYTES_MAX {
            let error =
                io::Error::other("the change exceeds 48 MiB; change fewer partitions at a time");
            planned.finish(Err(corelog::error::CatalogError::Store(error.into()).into()));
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
        if node.shared.is_serving() {
            monitor::hand_over(node, "it is stopping").await;
        }
        tokio::time::sleep(node.shared.timing().heartbeat()).await;
    }
}
