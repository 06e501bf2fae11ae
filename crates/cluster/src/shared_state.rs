//! The state that a node's thread shares with the embedder's handles.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use corelog::Client;
use corelog::consumers::ConsumerKey;
use corelog::internal::Proposal;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::append_budget::AppendBudget;
use crate::disk_space::DiskSpace;
use crate::entry::{ApplyOutcome, Command, LeaderId, PartitionIncarnation, Types};
use crate::events::EventLogger;
use crate::group_commit::GroupCommit;
use crate::store::Store;
use crate::sync::lock;
use crate::tasks::boxed;
use crate::timing::ElectionTimeout;
use crate::{Options, Status, WriteError};

pub(crate) type Raft = openraft::Raft<Types, Store>;

/// The consumer offsets that have changed in the engine, each with the callers that wait for its
/// replication. A key has no name, and stands for all names with its id.
pub(crate) type WaitersByChangedOffset =
    HashMap<(PartitionIncarnation, ConsumerKey), Vec<oneshot::Sender<()>>>;

/// An append of at most this many bytes may be delayed for group commit.
const GROUP_COMMIT_APPEND_BYTES_MAX: usize = 16 << 10;

type QueuedWrite = (Command, LeaderId, ProgressResponder<Types, ClientWriteResult<Types>>);

/// The state that outlives the node's internal restarts, such as after a storage error.
pub(crate) struct SharedNodeState {
    pub(crate) options: Options,
    pub(crate) engine_client: Client,
    pub(crate) events: EventLogger,
    pub(crate) catalog_proposals: mpsc::Sender<Proposal>,
    pub(crate) changed_consumer_offsets: Mutex<WaitersByChangedOffset>,
    /// Signalled when the offsets in `changed_consumer_offsets` should be replicated without delay.
    pub(crate) replicate_offsets_now: Notify,
    /// The incarnations of the partitions whose retention is due, and a signal that the set is not
    /// empty.
    pub(crate) incarnations_due_for_retention: (Mutex<HashSet<u64>>, Notify),
    /// The incarnations of the partitions that a consumer holds above their limit on a nearly full
    /// disk.
    pub(crate) incarnations_refusing_appends: Mutex<HashSet<u64>>,
    /// Whether the cluster is known to have feature level 3.
    pub(crate) has_level_three: AtomicBool,
    pub(crate) disk_space: DiskSpace,
    /// Set by `force-init`: the next run turns this node into a new single-node cluster.
    pub(crate) is_force_init_requested: AtomicBool,
    /// Signalled when callers should stop waiting for their writes in flight.
    pub(crate) abandon_writes_signal: watch::Sender<()>,
    pub(crate) status: Mutex<Arc<Status>>,
    pub(crate) running_node: Mutex<Option<Arc<RunningNode>>>,
    started_at: Instant,
    /// The end of the leader lease. This field and the next are microseconds since `started_at`.
    leader_lease_end_us: AtomicU64,
    last_leader_contact_us: AtomicU64,
}

/// The state of one run of the node. A run lasts from a recovery until the next error, restart or
/// shutdown.
pub(crate) struct RunningNode {
    pub(crate) shared: Arc<SharedNodeState>,
    pub(crate) raft: Raft,
    pub(crate) store: Store,
    /// The term in which this node is the leader and has applied all entries of earlier terms.
    pub(crate) ready_to_serve_term: Mutex<Option<LeaderId>>,
    /// The term in which this node has begun to hand over the leadership.
    pub(crate) resigned_term: Mutex<Option<LeaderId>>,
    /// Signalled to end this run without an error, so that the next run starts at once.
    pub(crate) restart_signal: Notify,
    /// Held while the node bootstraps or joins a cluster.
    pub(crate) cluster_join_lock: tokio::sync::Mutex<()>,
    /// Held from computing a catalog change or a segment deletion until its proposal has completed.
    /// Both are computed from the current state, which a concurrent one would make outdated.
    pub(crate) catalog_and_deletion_lock: tokio::sync::Mutex<()>,
    /// Whether this node is ready, and knows of no reason why another node should lead instead.
    pub(crate) is_fit_to_lead: AtomicBool,
    pub(crate) append_budget: AppendBudget,
    pub(crate) runtime: tokio::runtime::Handle,
    /// The queue of proposals. Each caller of [`RunningNode::propose_in_term`] holds a clone of the
    /// sender, so that the callers can be counted.
    write_queue: mpsc::Sender<QueuedWrite>,
    pub(crate) started_at: Instant,
}

impl SharedNodeState {
    pub(crate) fn new(
        options: Options,
        client: Client,
        proposals: mpsc::Sender<Proposal>,
    ) -> SharedNodeState {
        let status =
            Status { problem: Some("the node is recovering".to_owned()), ..Status::default() };
        SharedNodeState {
            disk_space: DiskSpace::measured(&options.data),
            options,
            engine_client: client,
            events: EventLogger::default(),
            catalog_proposals: proposals,
            changed_consumer_offsets: Mutex::default(),
            replicate_offsets_now: Notify::new(),
            incarnations_due_for_retention: Default::default(),
            incarnations_refusing_appends: Mutex::default(),
            has_level_three: AtomicBool::new(false),
            is_force_init_requested: AtomicBool::new(false),
            abandon_writes_signal: watch::Sender::new(()),
            status: Mutex::new(Arc::new(status)),
            running_node: Mutex::default(),
            started_at: Instant::now(),
            leader_lease_end_us: AtomicU64::new(0),
            last_leader_contact_us: AtomicU64::new(0),
        }
    }

    pub(crate) fn election_timeout(&self) -> ElectionTimeout {
        ElectionTimeout(self.options.election_timeout)
    }

    pub(crate) fn running_node(&self) -> Option<Arc<RunningNode>> {
        lock(&self.running_node).clone()
    }

    pub(crate) fn status(&self) -> Arc<Status> {
        Arc::clone(&lock(&self.status))
    }

    fn micros_since_start(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.started_at).as_micros() as u64
    }

    pub(crate) fn is_serving_as_leader(&self) -> bool {
        self.micros_since_start(Instant::now()) < self.leader_lease_end_us.load(Ordering::Acquire)
    }

    pub(crate) fn set_leader_lease_end(&self, end: Option<Instant>) {
        self.leader_lease_end_us
            .store(end.map_or(0, |end| self.micros_since_start(end)), Ordering::Release);
    }

    pub(crate) fn record_leader_contact(&self) {
        self.last_leader_contact_us
            .store(self.micros_since_start(Instant::now()), Ordering::Relaxed);
    }

    pub(crate) fn has_heard_leader_since(&self, since: Instant) -> bool {
        self.last_leader_contact_us.load(Ordering::Relaxed) > self.micros_since_start(since)
    }

    /// Proposes `command` if this node is the serving leader, and waits until it is applied here.
    pub(crate) async fn propose(&self, command: Command) -> Result<ApplyOutcome, WriteError> {
        let mut abandoned = self.abandon_writes_signal.subscribe();
        let node = self
            .running_node()
            .filter(|_| self.is_serving_as_leader())
            .ok_or(WriteError::NotAccepted)?;
        let leader = (*lock(&node.ready_to_serve_term)).ok_or(WriteError::NotAccepted)?;
        tokio::select! {
            biased;
            result = node.propose_in_term(command, leader) => result,
            _ = abandoned.changed() => Err(WriteError::Unknown),
        }
    }
}

impl RunningNode {
    pub(crate) fn new(shared: Arc<SharedNodeState>, raft: Raft, store: Store) -> RunningNode {
        let runtime = tokio::runtime::Handle::current();
        let (writes, queue) = mpsc::channel(4096);
        runtime.spawn(boxed(submit_writes(raft.clone(), queue, writes.downgrade())));
        RunningNode {
            shared,
            raft,
            store,
            ready_to_serve_term: Mutex::default(),
            resigned_term: Mutex::default(),
            restart_signal: Notify::new(),
            cluster_join_lock: Default::default(),
            catalog_and_deletion_lock: Default::default(),
            is_fit_to_lead: AtomicBool::new(false),
            append_budget: AppendBudget::new(runtime.clone()),
            runtime,
            write_queue: writes,
            started_at: Instant::now(),
        }
    }

    /// Returns the leader id, which includes the term, if this node is the leader.
    pub(crate) fn leader_id_if_leading(&self) -> Option<LeaderId> {
        Some(self.raft.as_leader().ok()?.to_committed_leader_id())
    }

    /// Proposes `command` in the term of `leader`, and waits until it is applied or discarded here.
    pub(crate) async fn propose_in_term(
        &self,
        command: Command,
        leader: LeaderId,
    ) -> Result<ApplyOutcome, WriteError> {
        let (responder, response) = ProgressResponder::complete_only();
        let writes = self.write_queue.clone();
        writes.send((command, leader, responder)).await.map_err(|_| WriteError::NotAccepted)?;
        match response.await {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(WriteError::NotAccepted),
            _ => Err(WriteError::Unknown),
        }
    }
}

/// Passes the queued writes to openraft, in order, until openraft stops.
async fn submit_writes(
    raft: Raft,
    mut queue: mpsc::Receiver<QueuedWrite>,
    writers: mpsc::WeakSender<QueuedWrite>,
) {
    let mut group_commit = GroupCommit::default();
    let outstanding = || writers.strong_count().saturating_sub(1);
    let is_small = |write: &QueuedWrite| matches!(&write.0, Command::Send(send) if send.bytes.len() <= GROUP_COMMIT_APPEND_BYTES_MAX);
    while !queue.is_closed() {
        for (command, leader, responder) in
            group_commit.collect_next_group(&mut queue, outstanding, is_small).await
        {
            if raft.write(command).with_leader(leader).responder(responder).await.is_err() {
                return;
            }
        }
    }
}
