//! Carries out a command on a node. Each attempt takes a few seconds at most, and can be repeated.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;

use crate::action::{Action, Step};
use crate::entry::{Command, Level, Outcome};
use crate::net::{Reply, Request, levels, request};
use crate::shared::{Running, Shared};
use crate::store::WAITING;
use crate::{Addresses, Member, Role, Status, monitor, moves};

const STEP_TIME: Duration = Duration::from_secs(5);
/// A learner becomes a voter when it lacks no more entries than this.
const CAUGHT_UP: u64 = 1000;
/// A learner that receives nothing for this long is stuck. Creating its partitions can take minutes.
const STALL: Duration = Duration::from_secs(180);

/// The other result is a refusal.
type Attempt = Result<Step, String>;

pub(crate) async fn answer(shared: &Shared, action: Action, is_repeated: bool) -> Reply {
    if let (Action::Add(address), Some(node)) = (&action, shared.running()) {
        moves::search_at(&node, address).await;
    }
    let (status, node) = (shared.status(), shared.running());
    let leader = status.leader().filter(|leader| leader.id != status.id);
    let blocked =
        || Ok(Step::Blocked(status.problem.clone().unwrap_or_else(|| "no leader".to_owned())));
    let attempt = match (action, node, leader) {
        (Action::Init, Some(node), _) if node.store.state().own.cluster.is_none() => {
            init(node).await
        }
        (Action::ForceInit, Some(node), _) if node.store.state().own.cluster.is_some() => {
            force_init(&node, &status)
        }
        (Action::ForceInit, None, _) if status.problem.iter().any(|it| it.contains(WAITING)) => {
            shared.is_forced.store(true, Ordering::Relaxed);
            blocked()
        }
        (Action::Status, node, Some(_)) if is_repeated => report(node.as_deref(), &status),
        (_, node, Some(leader)) => {
            let address = node.and_then(|node| node.store.peers.address(leader.id));
            Ok(Step::Redirect(address.unwrap_or_else(|| leader.addresses.peer.clone())))
        }
        (_, Some(node), _) if node.store.state().own.cluster.is_none() => {
            Ok(Step::Outside(Status::clone(&status)))
        }
        (Action::Status, node, _) => report(node.as_deref(), &status),
        (action, Some(node), _) if shared.serves() && status.role == Role::Leader => {
            let attempt =
                tokio::time::timeout(2 * STEP_TIME, change(&node, &status, action, is_repeated))
                    .await;
            attempt.unwrap_or_else(|_| Ok(Step::Blocked("the change has no majority".to_owned())))
        }
        _ => blocked(),
    };
    attempt.map_or_else(Reply::Refused, Reply::Admin)
}

/// A node with a problem also says where its log ends, so that an operator can choose the survivor
/// for `force-init`. The applied index cannot tell that, because a restart sets it back.
fn report(node: Option<&Running>, status: &Status) -> Attempt {
    let mut status = status.clone();
    if let Some(problem) = &mut status.problem
        && let Some(last) = node.and_then(|node| node.store.state().last())
    {
        *problem +=
            &format!("; its log ends in term {} with entry {}", last.leader_id.term, last.index);
    }
    Ok(Step::Done(status))
}

async fn init(node: Arc<Running>) -> Attempt {
    let _joining = node.joining.lock().await;
    if node.store.state().own.cluster.is_none() {
        let founded = node.store.found(node.shared.options.addresses.clone()).await;
        founded.map_err(|error| format!("cannot initialise the cluster: {error}"))?;
        node.restart.notify_one();
    }
    Ok(Step::Blocked("the node is starting".to_owned()))
}

fn force_init(node: &Running, status: &Status) -> Attempt {
    let is_suspect = node.store.is_suspect();
    let is_alone = !is_suspect && monitor::is_sole_voter(&node.raft.metrics().borrow_watched());
    let has_leader = node.shared.serves() || status.leader().is_some_and(|it| it.id != status.id);
    if is_alone && node.shared.serves() {
        return Ok(Step::Done(status.clone()));
    } else if !is_alone && has_leader {
        return Err("the cluster has a leader; use `remove` or `replace`".to_owned());
    } else if !is_alone && node.began.elapsed() >= node.shared.options.election_timeout {
        if !is_suspect && (node.store.is_receiving() || status.members.is_empty()) {
            return Err("this node has not caught up from a snapshot; choose another".to_owned());
        }
        node.shared.is_forced.store(true, Ordering::Relaxed);
        node.restart.notify_one();
    }
    Ok(Step::Blocked("the node is starting".to_owned()))
}

/// Makes this node one of `cluster`, unless that would destroy anything.
pub(crate) async fn join(node: &Running, cluster: u128) -> Reply {
    let _joining = node.joining.lock().await;
    let (own, id) = node.store.identity();
    let catalog = &node.store.catalog;
    let joined = match own {
        Some(own) if own == cluster => Ok(()),
        Some(_) => Err("it belongs to another cluster; start it on an empty directory".to_owned()),
        None if catalog.applied().is_some() || !catalog.streams().is_empty() => {
            Err("it has data, which joining would delete; start it on an empty directory"
                .to_owned())
        }
        None => node
            .store
            .save_own(|own| own.cluster = Some(cluster))
            .await
            .map(drop)
            .map_err(|it| it.to_string()),
    };
    let client = node.shared.options.addresses.client.clone();
    joined.map_or_else(Reply::Refused, |()| Reply::Joined { id, client })
}

async fn change(node: &Running, status: &Status, action: Action, is_repeated: bool) -> Attempt {
    let (old, new) = match action {
        Action::Status | Action::Init | Action::ForceInit => return Ok(Step::Done(status.clone())),
        Action::Upgrade => return upgrade(node, status).await,
        Action::Amend(request) => return amend(node, status, &request).await,
        Action::Add(new) => (None, Some(new)),
        Action::Remove(old) => (Some(old), None),
        Action::Replace(old, new) => (Some(old), Some(new)),
    };
    let is_named = |member: &&Member| {
        old.as_ref()
            .is_some_and(|old| *old == member.id.to_string() || *old == member.addresses.peer)
    };
    if let Some(old) =
        old.as_ref().filter(|_| !is_repeated && !status.members.iter().any(|it| is_named(&it)))
    {
        return Err(format!("no member has the id or peer address {old:?}; see `status`"));
    }
    let new = match new {
        Some(address) => match introduce(node, status.id, address).await {
            Ok(new) => Some(new),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(error.to_string());
            }
            Err(error) => return Ok(Step::Blocked(error.to_string())),
        },
        None => None,
    };
    let is_new = |member: &Member| new.as_ref().is_some_and(|(id, _)| *id == member.id);
    let old: Vec<&Member> =
        status.members.iter().filter(is_named).filter(|it| !is_new(it)).collect();
    if let Some((id, addresses)) = &new {
        let is_in_the_way =
            |it: &&Member| it.addresses.peer == addresses.peer && !is_new(it) && !old.contains(it);
        let member = status.members.iter().find(|it| is_new(it));
        if let (None, Some(other)) = (member, status.members.iter().find(is_in_the_way)) {
            return Err(format!(
                "{} is the address of node {}; use `replace`",
                addresses.peer, other.id
            ));
        }
        match member {
            Some(member) if member.addresses == *addresses => {
                if member.role == Role::Learner && !has_caught_up(node, member) {
                    return Ok(catching_up(node, member));
                }
            }
            Some(member)
                if !member.is_silent
                    && node.store.peers.address(*id).is_some_and(|it| it != addresses.peer) =>
            {
                return Ok(Step::Blocked(format!(
                    "node {id} still answers at {}; never run a copy of a node's directory",
                    member.addresses.peer
                )));
            }
            _ => {
                let mut members = moves::recorded(node);
                moves::assign(&mut members, *id, addresses.clone());
                return Ok(commit(node, ChangeMembers::SetNodes(members)).await);
            }
        }
    }
    change_voters(node, status, &old, new.map(|(id, _)| id)).await
}

async fn upgrade(node: &Running, status: &Status) -> Attempt {
    if status.level == Level::HIGHEST as u32 {
        return Ok(Step::Done(status.clone()));
    }
    for Member { id, addresses: Addresses { peer, .. }, .. } in
        status.members.iter().filter(|it| it.id != status.id)
    {
        match levels(&node.shared.options.credentials, peer).await {
            Ok(levels) if levels.supported >= Level::HIGHEST as u32 => {}
            Ok(_) => {
                return Err(format!("node {id} at {peer} runs an older release; upgrade it first"));
            }
            Err(error) => {
                return Ok(Step::Blocked(format!(
                    "cannot reach node {id} ({error}); start or remove it"
                )));
            }
        }
    }
    if node.store.state().level < Level::HIGHEST {
        let mut others = Vec::new();
        for id in node.store.peers.ids() {
            match node.store.peers.holdings(id).await {
                Ok(holdings) => others.extend(holdings),
                Err(error) => return Ok(Step::Blocked(format!("node {id}: {error}"))),
            }
        }
        let starts = node.store.first_starts(&others).await.map_err(|error| error.to_string())?;
        let _ = node.shared.propose(Command::Upgrade(starts)).await;
    }
    Ok(Step::Blocked("the upgrade is not committed yet".to_owned()))
}

async fn amend(node: &Running, status: &Status, request: &[u8]) -> Attempt {
    let (version, state) = node.store.state().record.clone();
    let amended = node.store.record.amend(&state, request).map_err(|error| error.to_string())?;
    Ok(match node.shared.propose(Command::Record(version, amended.into())).await {
        Ok(Outcome::Done) => Step::Done(status.clone()),
        _ => Step::Blocked("the change is not committed yet".to_owned()),
    })
}

async fn change_voters(
    node: &Running,
    status: &Status,
    old: &[&Member],
    new: Option<u64>,
) -> Attempt {
    if let Some(learner) = old.iter().find(|it| it.role == Role::Learner) {
        return Ok(commit(node, ChangeMembers::RemoveNodes(BTreeSet::from([learner.id]))).await);
    }
    let (stored, committed) = {
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        (Arc::clone(&metrics.membership_config), Arc::clone(&metrics.committed_membership_config))
    };
    // There are two while a change is under way, or after one was interrupted.
    let configs = stored.membership().get_joint_config();
    let mut voters = configs.last().cloned().unwrap_or_default();
    if configs.len() > 1 {
        if !voters.contains(&status.id) && monitor::hand_over(node, "it is being removed").await {
            return Ok(Step::Blocked("the leader is handing over".to_owned()));
        }
        return Ok(commit(node, ChangeMembers::ReplaceAllVoters(voters)).await);
    }
    voters.retain(|id| old.iter().all(|it| it.id != *id));
    voters.extend(new);
    let is_current = |it: &Member| voters.contains(&it.id) == (it.role != Role::Learner);
    if configs.first() == Some(&voters) {
        return Ok(match stored == committed && status.members.iter().all(is_current) {
            true => Step::Done(status.clone()),
            false => Step::Blocked("the change is not committed yet".to_owned()),
        });
    }
    let answering = || status.members.iter().filter(|it| voters.contains(&it.id) && !it.is_silent);
    // A running node leaves only if its successor and a majority have all messages.
    let is_copy = |it: &&Member| {
        it.missing_messages == 0
            && it.lag <= Some(CAUGHT_UP)
            && !node.store.peers.is_exhausted(it.id)
    };
    let has_copies = 2 * answering().filter(is_copy).count() > voters.len();
    let lacking = answering().find(|it| !is_copy(it) && (!has_copies || new == Some(it.id)));
    if voters.is_empty() {
        return Err("the last voter cannot be removed".to_owned());
    } else if 2 * answering().count() <= voters.len() {
        return Ok(Step::Blocked("a majority of the remaining voters is unreachable".to_owned()));
    } else if let Some(Member { id, .. }) = lacking
        && old.iter().any(|it| !it.is_silent)
    {
        return Ok(Step::Blocked(format!(
            "node {id} lacks messages; repeat this once it is ready"
        )));
    } else if !voters.contains(&status.id) && monitor::hand_over(node, "it is being removed").await
    {
        return Ok(Step::Blocked("the leader is handing over".to_owned()));
    }
    // Without a follower to hand over to, the new node becomes one first.
    voters.insert(status.id);
    Ok(commit(node, ChangeMembers::ReplaceAllVoters(voters)).await)
}

/// The id and addresses of the node at `peer`, which belongs to this cluster afterwards.
async fn introduce(node: &Running, from: u64, peer: String) -> io::Result<(u64, Addresses)> {
    let join = Request::Join { cluster: node.store.state().own.cluster.unwrap_or_default() };
    let (credentials, level) = (&node.shared.options.credentials, node.store.state().level as u32);
    let joined = async {
        if levels(credentials, &peer).await?.supported < level {
            let why = format!("its release is too old for a cluster of level {level}");
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        request(credentials, from, &peer, &join, STEP_TIME).await
    };
    match joined.await {
        Ok((Reply::Joined { id, client }, _)) => Ok((id, Addresses { peer, client })),
        Ok((Reply::Admin(Step::Blocked(why)), _)) => {
            Err(io::Error::other(format!("cannot add {peer}: {why}")))
        }
        Ok(_) => Err(crate::net::unexpected()),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot add {peer}: {error}"))),
    }
}

fn catching_up(node: &Running, &Member { id, is_silent, .. }: &Member) -> Step {
    let peers = &node.store.peers;
    match peers.progress(id) {
        _ if is_silent => Step::Blocked(format!("node {id} does not answer")),
        Some((progress, advanced)) if peers.is_full(id) || advanced.elapsed() > STALL => {
            let why = progress.problem.unwrap_or_else(|| "see the leader's log".to_owned());
            Step::Blocked(format!(
                "node {id} cannot catch up ({why}). Fix that and repeat the command, or run `remove {id}`"
            ))
        }
        _ => Step::Progress(format!("node {id} is catching up")),
    }
}

fn has_caught_up(node: &Running, learner: &Member) -> bool {
    let metrics = node.raft.metrics();
    let matched =
        metrics.borrow_watched().replication.as_ref().and_then(|it| *it.get(&learner.id)?);
    let has_log = matched.is_some() && !node.store.peers.is_exhausted(learner.id);
    let keeps_up =
        learner.lag == Some(0) || node.store.peers.report(learner.id).is_none_or(|it| it.is_fit);
    has_log && keeps_up && !learner.is_silent && learner.lag.is_some_and(|lag| lag <= CAUGHT_UP)
}

async fn commit(node: &Running, change: ChangeMembers<u64, Addresses>) -> Step {
    match node.raft.change_membership(change, false).await {
        Ok(_) => Step::Blocked("the members are changing".to_owned()),
        Err(error) => Step::Blocked(error.to_string()),
    }
}
