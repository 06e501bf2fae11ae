//! Turns openraft's metrics into the node's status and lease, and asks for checkpoints.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};

use crate::entry::Types;
use crate::shared::Running;
use crate::sync::lock;
use crate::timing::ELECTION_MAX;
use crate::{Member, Role, Status};

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Followers vote for no other node for [`ELECTION_MAX`] after they have answered the leader. The margin
/// allows for clocks that run at different rates.
const LEASE: Duration = ELECTION_MAX.saturating_sub(Duration::from_millis(150));
/// A node that has not answered for this long counts as unreachable.
const SILENCE: Duration = Duration::from_secs(2);
/// Writes in flight are given up when the node has not served for this long.
const ABANDON_AFTER: Duration = Duration::from_secs(2);
/// A leader whose own disk holds up committed entries for this long hands over.
const STALL: Duration = Duration::from_secs(10);
/// A checkpoint is also due after this many entries, or bytes of the entry log.
const CHECKPOINT_ENTRIES: u64 = 100_000;
const CHECKPOINT_BYTES: usize = 128 << 20;
/// A node that is further behind reports it as a problem.
const LAG_MAX: u64 = 10_000;
/// Room for deletions and checkpoints: this much of the disk, or an eighth if that is less.
const RESERVE_BYTES: u64 = 512 << 20;

type Metrics = RaftMetrics<Types>;

/// Runs until openraft stops.
pub(crate) async fn watch(node: &Running) -> io::Result<()> {
    let (shared, began) = (&node.shared, Instant::now());
    let (mut served, mut checkpointed, mut progressed) = (began, began, (began, 0));
    let (mut previous, installed) = (None, shared.status().snapshots);
    loop {
        let metrics: Metrics = node.raft.metrics().borrow_watched().clone();
        metrics.running_state.clone().map_err(io::Error::other)?;
        shared.serve_until(lease(node, &metrics));
        node.raft.runtime_config().elect(node.may_vote() || is_sole_voter(&metrics));
        if shared.serves() {
            served = Instant::now();
        } else if served.elapsed() > ABANDON_AFTER {
            shared.abandoned.send_replace(());
        }
        let mut status = status(node, &metrics);
        status.snapshots = installed + node.store.state().installed;
        if status.lag == 0 || status.applied != progressed.1 {
            progressed = (Instant::now(), status.applied);
        } else if progressed.0.elapsed() > STALL {
            progressed.0 = Instant::now();
            hand_over(node).await;
        }
        let matched =
            metrics.replication.iter().flatten().filter(|(id, _)| !is_silent(node, &metrics, **id));
        let wanted = matched.map(|(_, matched)| matched.map_or(0, |it| it.index)).min();
        node.store.release(wanted.unwrap_or(u64::MAX).min(status.applied) + 1);

        let last = metrics.snapshot.map(|last| last.index);
        // The entries since the checkpoint before stay, for followers that lag a little.
        if let Some(upto) =
            std::mem::replace(&mut previous, last).filter(|before| Some(*before) != last)
        {
            let _ = node.raft.trigger().purge_log(upto).await;
        }
        let entries = status.applied.saturating_sub(last.unwrap_or(0));
        let is_full =
            entries >= CHECKPOINT_ENTRIES || node.store.state().logged_bytes >= CHECKPOINT_BYTES;
        if entries > 0 && (is_full || checkpointed.elapsed() >= shared.options.checkpoint_every) {
            checkpointed = Instant::now();
            let _ = node.raft.trigger().snapshot().await;
        }
        publish(node, status);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Until when this node may serve.
fn lease(node: &Running, metrics: &Metrics) -> Option<Instant> {
    let leader = node.raft.as_leader().ok()?.to_committed_leader_id();
    let is_ready = *lock(&node.ready) == Some(leader) && *lock(&node.resigned) != Some(leader);
    let now = (is_ready && metrics.vote.leader_id == leader).then(Instant::now)?;
    // It sends no heartbeats that would renew the lease.
    if is_sole_voter(metrics) {
        return Some(now + LEASE);
    }
    Some(now + LEASE.checked_sub(metrics.last_quorum_acked?.into_inner().elapsed())?)
}

pub(crate) fn is_sole_voter(metrics: &Metrics) -> bool {
    [&metrics.membership_config, &metrics.committed_membership_config]
        .iter()
        .all(|config| config.voter_ids().eq([metrics.id]))
}

fn is_silent(node: &Running, metrics: &Metrics, id: u64) -> bool {
    match &metrics.heartbeat {
        _ if id == metrics.id => false,
        Some(heard) => {
            heard.get(&id).copied().flatten().is_none_or(|at| at.into_inner().elapsed() > SILENCE)
        }
        None if metrics.current_leader != Some(id) => false,
        None => Instant::now()
            .checked_sub(SILENCE)
            .is_some_and(|since| !node.shared.has_heard_leader_since(since)),
    }
}

fn status(node: &Running, metrics: &Metrics) -> Status {
    let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
    let member = |(id, addresses): (&u64, &crate::Addresses)| {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(id));
        let next = |index: Option<u64>| index.map_or(0, |index| index + 1);
        Member {
            id: *id,
            addresses: addresses.clone(),
            role: match voters.contains(id) {
                true if metrics.current_leader == Some(*id) => Role::Leader,
                true => Role::Follower,
                false => Role::Learner,
            },
            lag: matched
                .map(|it| next(metrics.last_log_index).saturating_sub(next(it.map(|it| it.index)))),
            is_silent: is_silent(node, metrics, *id),
        }
    };
    let members: Vec<Member> = metrics.membership_config.nodes().map(member).collect();
    let applied = metrics.last_applied.map_or(0, |last| last.index);
    let committed =
        metrics.cluster_committed.max(metrics.local_committed).map_or(0, |last| last.index);
    let mut status = Status {
        id: metrics.id,
        role: members.iter().find(|it| it.id == metrics.id).map_or(Role::None, |own| own.role),
        term: metrics.current_term,
        applied,
        lag: committed.saturating_sub(applied),
        failures: node.shared.status().failures,
        members,
        ..Status::default()
    };
    status.problem = problem(node, &status).map(str::to_owned);
    status
}

fn problem(node: &Running, status: &Status) -> Option<&'static str> {
    let is_joined = node.store.state().own.cluster.is_some();
    Some(match status.role {
        Role::None if !is_joined => "this node is in no cluster; initialise it, or add it to one",
        Role::None if status.members.is_empty() => "this node is waiting for its first snapshot",
        Role::None => "this node is not a member of its cluster",
        Role::Leader if !node.shared.serves() => "this leader has no majority, or is not ready yet",
        _ if status.leader().is_none() => "no leader is reachable",
        _ if status.lag > LAG_MAX || node.store.is_receiving() => "this node is catching up",
        _ if node.shared.is_full.load(Ordering::Relaxed) => {
            "the disk is nearly full, so this node accepts no sends"
        }
        _ => return None,
    })
}

fn publish(node: &Running, status: Status) {
    let (before, events) = (node.shared.status(), &node.shared.events);
    if status.role != before.role || (status.role == Role::Leader && status.term != before.term) {
        events.role_changed(status.id, status.role, status.term);
    }
    let seats = |status: &Status| {
        status.members.iter().map(|it| (it.id, it.role == Role::Learner)).collect::<Vec<_>>()
    };
    if seats(&status) != seats(&before) {
        let learners = status.members.iter().filter(|it| it.role == Role::Learner).count();
        events.members_changed(status.members.len() - learners, learners);
    }
    *lock(&node.shared.status) = Arc::new(status);
}

/// Keeps `is_full` current.
pub(crate) async fn watch_disk(node: &Running) -> io::Result<()> {
    loop {
        let data = node.shared.options.data.clone();
        let disk = crate::sync::blocking(move || Ok(rustix::fs::statvfs(data)?)).await?;
        let (free, total) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
        node.shared.is_full.store(free < RESERVE_BYTES.min(total / 8), Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Asks openraft to make the most current follower the leader. False if this node does not lead, or no
/// follower answers.
pub(crate) async fn hand_over(node: &Running) -> bool {
    let Ok(leader) = node.raft.as_leader().map(|leader| leader.to_committed_leader_id()) else {
        return false;
    };
    let status = node.shared.status();
    let followers = status.members.iter().filter(|it| it.role == Role::Follower && !it.is_silent);
    let Some(next) = followers.min_by_key(|it| it.lag) else { return false };
    // The successor does not wait for the lease.
    *lock(&node.resigned) = Some(leader);
    node.shared.serve_until(None);
    node.raft.trigger().transfer_leader(next.id).await.is_ok()
}
