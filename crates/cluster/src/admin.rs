//! Carries out a command on a node. Each attempt takes a few seconds at most, and can be repeated.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;

use crate::admin_action::{Action, AdminAttemptOutcome};
use crate::entry::{ApplyOutcome, Command, FeatureLevel};
use crate::net::peers::NodeReport;
use crate::net::{Reply, Request, query_feature_levels, request};
use crate::shared_state::{RunningNode, SharedNodeState};
use crate::store::WAITING_FOR_PEER_MESSAGE;
use crate::tasks::boxed;
use crate::{Addresses, Member, Role, Status, address_changes, monitor};

const COMMAND_STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// A learner becomes a voter when it lacks no more entries than this.
const CAUGHT_UP_LAG_ENTRIES_MAX: u64 = 1000;
/// A learner that receives nothing for this long is considered stuck. The timeout is long because a
/// learner can need minutes to create its partitions.
const LEARNER_STALL_TIMEOUT: Duration = Duration::from_secs(180);

/// The result of one attempt at a command. The error is the reason for refusing the command.
type AttemptResult = Result<AdminAttemptOutcome, String>;

/// The command cannot proceed yet, and is to be repeated.
fn blocked(why: impl ToString) -> AttemptResult {
    Ok(AdminAttemptOutcome::Blocked(why.to_string()))
}

pub(crate) async fn handle_command(
    shared: &SharedNodeState,
    action: Action,
    is_repeated: bool,
) -> Reply {
    if let (Action::Add(address), Some(node)) = (&action, shared.running_node()) {
        address_changes::probe_for_moved_member_at(&node, address).await;
    }
    let status = shared.status();
    let node = shared.running_node();
    let leader = status.leader().filter(|leader| leader.id != status.id);
    let problem = status.problem.as_deref().unwrap_or("no leader");
    let attempt = match (action, node, leader) {
        (Action::Init, Some(node), _) if node.store.state().hard_state.cluster.is_none() => {
            init_cluster(node).await
        }
        (Action::ForceInit, Some(node), _) if node.store.state().hard_state.cluster.is_some() => {
            force_init_cluster(&node, &status)
        }
        (Action::ForceInit, None, _)
            if status.problem.iter().any(|it| it.contains(WAITING_FOR_PEER_MESSAGE)) =>
        {
            shared.is_force_init_requested.store(true, Ordering::Relaxed);
            blocked(problem)
        }
        (Action::Status, node, Some(_)) if is_repeated => report_status(node.as_deref(), &status),
        (_, node, Some(leader)) => {
            let address = node.and_then(|node| node.store.peers.address(leader.id));
            Ok(AdminAttemptOutcome::Redirect(
                address.unwrap_or_else(|| leader.addresses.peer.clone()),
            ))
        }
        (_, Some(node), _) if node.store.state().hard_state.cluster.is_none() => {
            Ok(AdminAttemptOutcome::Outside(Status::clone(&status)))
        }
        (Action::Status, node, _) => report_status(node.as_deref(), &status),
        (action, Some(node), _) if shared.is_serving_as_leader() && status.role == Role::Leader => {
            let attempt = tokio::time::timeout(
                2 * COMMAND_STEP_TIMEOUT,
                execute_on_leader(&node, &status, action, is_repeated),
            )
            .await;
            attempt.unwrap_or_else(|_| blocked("the change has no majority"))
        }
        _ => blocked(problem),
    };
    attempt.map_or_else(Reply::Refused, Reply::Admin)
}

/// Returns the status. A node with a problem also reports where its log ends, so that an operator
/// can choose the most current node for `force-init`. The applied index is unsuitable for that,
/// because a restart sets it back.
fn report_status(node: Option<&RunningNode>, status: &Status) -> AttemptResult {
    let mut status = status.clone();
    if let Some(problem) = &mut status.problem
        && let Some(last) = node.and_then(|node| node.store.state().last_log_id())
    {
        *problem +=
            &format!("; its log ends in term {} with entry {}", last.leader_id.term, last.index);
    }
    Ok(AdminAttemptOutcome::Done(status))
}

async fn init_cluster(node: Arc<RunningNode>) -> AttemptResult {
    let _joining = node.cluster_join_lock.lock().await;
    if node.store.state().hard_state.cluster.is_none() {
        let bootstrapped = node.store.bootstrap(node.shared.options.addresses.clone()).await;
        bootstrapped.map_err(|error| format!("cannot initialise the cluster: {error}"))?;
        node.restart_signal.notify_one();
    }
    blocked("the node is starting")
}

fn force_init_cluster(node: &RunningNode, status: &Status) -> AttemptResult {
    let is_suspect = node.store.may_have_lost_entries();
    let is_alone = !is_suspect && monitor::is_sole_voter(&node.raft.metrics().borrow_watched());
    let has_leader =
        node.shared.is_serving_as_leader() || status.leader().is_some_and(|it| it.id != status.id);
    if is_alone && node.shared.is_serving_as_leader() {
        return Ok(AdminAttemptOutcome::Done(status.clone()));
    } else if !is_alone && has_leader {
        return Err("the cluster has a leader; use `remove` or `replace`".to_owned());
    } else if !is_alone && node.started_at.elapsed() >= node.shared.options.election_timeout {
        if !is_suspect && (node.store.is_receiving_snapshot() || status.members.is_empty()) {
            return Err("this node has not caught up from a snapshot; choose another".to_owned());
        }
        node.shared.is_force_init_requested.store(true, Ordering::Relaxed);
        node.restart_signal.notify_one();
    }
    blocked("the node is starting")
}

/// Makes this node a member of `cluster`, unless that would destroy data.
pub(crate) async fn handle_join_invitation(node: &RunningNode, cluster: u128) -> Reply {
    let _joining = node.cluster_join_lock.lock().await;
    let (own, id) = node.store.cluster_and_node_id();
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
            .save_hard_state(|own| own.cluster = Some(cluster))
            .await
            .map(drop)
            .map_err(|it| it.to_string()),
    };
    let client = node.shared.options.addresses.client.clone();
    joined.map_or_else(Reply::Refused, |()| Reply::Joined { id, client })
}

async fn execute_on_leader(
    node: &RunningNode,
    status: &Status,
    action: Action,
    is_repeated: bool,
) -> AttemptResult {
    let (old, new) = match action {
        Action::Status | Action::Init | Action::ForceInit => {
            return Ok(AdminAttemptOutcome::Done(status.clone()));
        }
        Action::Upgrade => return upgrade_feature_level(node, status).await,
        Action::Amend(request) => return amend_embedder_record(node, status, &request).await,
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
        Some(address) => match invite_node_to_join(node, status.id, address).await {
            Ok(new) => Some(new),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(error.to_string());
            }
            Err(error) => return blocked(error),
        },
        None => None,
    };
    let is_new = |member: &Member| new.as_ref().is_some_and(|(id, _)| *id == member.id);
    let old: Vec<&Member> =
        status.members.iter().filter(is_named).filter(|it| !is_new(it)).collect();
    if let Some((id, addresses)) = &new {
        let has_same_address =
            |it: &&Member| it.addresses.peer == addresses.peer && !is_new(it) && !old.contains(it);
        let member = status.members.iter().find(|it| is_new(it));
        if let (None, Some(other)) = (member, status.members.iter().find(has_same_address)) {
            return Err(format!(
                "{} is the address of node {}; use `replace`",
                addresses.peer, other.id
            ));
        }
        match member {
            Some(member) if member.addresses == *addresses => {
                if member.role == Role::Learner && !has_caught_up(node, member) {
                    return Ok(outcome_for_lagging_learner(node, member));
                }
            }
            Some(member)
                if !member.is_silent
                    && node.store.peers.address(*id).is_some_and(|it| it != addresses.peer) =>
            {
                return blocked(format!(
                    "node {id} still answers at {}; never run a copy of a node's directory",
                    member.addresses.peer
                ));
            }
            _ => {
                let mut members = address_changes::addresses_in_membership(node);
                address_changes::set_or_swap_addresses(&mut members, *id, addresses.clone());
                return commit_membership(node, ChangeMembers::SetNodes(members)).await;
            }
        }
    }
    change_voters(node, status, &old, new.map(|(id, _)| id)).await
}

async fn upgrade_feature_level(node: &RunningNode, status: &Status) -> AttemptResult {
    if status.level == FeatureLevel::HIGHEST as u32 {
        return Ok(AdminAttemptOutcome::Done(status.clone()));
    }
    for Member { id, addresses: Addresses { peer, .. }, .. } in
        status.members.iter().filter(|it| it.id != status.id)
    {
        match query_feature_levels(&node.shared.options.credentials, peer).await {
            Ok(levels) if levels.supported >= FeatureLevel::HIGHEST as u32 => {}
            Ok(_) => {
                return Err(format!("node {id} at {peer} runs an older release; upgrade it first"));
            }
            Err(error) => {
                return blocked(format!("cannot reach node {id} ({error}); start or remove it"));
            }
        }
    }
    let level = node.store.state().level;
    if level == FeatureLevel::Two {
        let _ = node.shared.propose(Command::UpgradeToLevelThree).await;
    } else if level == FeatureLevel::One {
        let mut others = Vec::new();
        for id in node.store.peers.ids() {
            match node.store.peers.query_stored_offset_ranges(id).await {
                Ok(ranges) => others.extend(ranges),
                Err(error) => return blocked(format!("node {id}: {error}")),
            }
        }
        let starts = node
            .store
            .start_offsets_for_level_upgrade(&others)
            .await
            .map_err(|error| error.to_string())?;
        let _ = node.shared.propose(Command::Upgrade(starts)).await;
    }
    blocked("the upgrade is not committed yet")
}

async fn amend_embedder_record(
    node: &RunningNode,
    status: &Status,
    request: &[u8],
) -> AttemptResult {
    let (version, state) = node.store.state().versioned_embedder_state.clone();
    let amended =
        node.store.embedder_state.amend(&state, request).map_err(|error| error.to_string())?;
    Ok(match node.shared.propose(Command::Record(version, amended.into())).await {
        Ok(ApplyOutcome::Done) => AdminAttemptOutcome::Done(status.clone()),
        _ => AdminAttemptOutcome::Blocked("the change is not committed yet".to_owned()),
    })
}

async fn change_voters(
    node: &RunningNode,
    status: &Status,
    old: &[&Member],
    new: Option<u64>,
) -> AttemptResult {
    if let Some(learner) = old.iter().find(|it| it.role == Role::Learner) {
        return commit_membership(node, ChangeMembers::RemoveNodes(BTreeSet::from([learner.id])))
            .await;
    }
    let (stored, committed) = {
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        (Arc::clone(&metrics.membership_config), Arc::clone(&metrics.committed_membership_config))
    };
    // There are two voter sets (joint consensus) while a change is in progress, or after one was
    // interrupted.
    let configs = stored.membership().get_joint_config();
    let mut voters = configs.last().cloned().unwrap_or_default();
    if configs.len() > 1 {
        if !voters.contains(&status.id)
            && monitor::try_hand_over_leadership(node, "it is being removed").await
        {
            return blocked("the leader is handing over");
        }
        return commit_membership(node, ChangeMembers::ReplaceAllVoters(voters)).await;
    }
    voters.retain(|id| old.iter().all(|it| it.id != *id));
    voters.extend(new);
    let is_current = |it: &Member| voters.contains(&it.id) == (it.role != Role::Learner);
    if configs.first() == Some(&voters) {
        return Ok(match stored == committed && status.members.iter().all(is_current) {
            true => AdminAttemptOutcome::Done(status.clone()),
            false => AdminAttemptOutcome::Blocked("the change is not committed yet".to_owned()),
        });
    }
    let responsive = || status.members.iter().filter(|it| voters.contains(&it.id) && !it.is_silent);
    // A reachable node is removed only once its replacement and a majority of the remaining voters
    // have all messages.
    let has_all_messages = |it: &&Member| {
        let is_complete = match it.id == status.id {
            true => it.missing_messages == 0,
            false => (node.store.peers.catch_up_progress(it.id))
                .is_some_and(|(report, _)| report.missing_messages == 0 && !report.is_exhausted),
        };
        is_complete && it.lag <= Some(CAUGHT_UP_LAG_ENTRIES_MAX)
    };
    let has_copies = 2 * responsive().filter(has_all_messages).count() > voters.len();
    let lacking =
        responsive().find(|it| !has_all_messages(it) && (!has_copies || new == Some(it.id)));
    if voters.is_empty() {
        return Err("the last voter cannot be removed".to_owned());
    } else if 2 * responsive().count() <= voters.len() {
        return blocked("a majority of the remaining voters is unreachable");
    } else if let Some(Member { id, .. }) = lacking
        && old.iter().any(|it| !it.is_silent)
    {
        return blocked(format!("node {id} lacks messages; repeat this once it is ready"));
    } else if !voters.contains(&status.id)
        && monitor::try_hand_over_leadership(node, "it is being removed").await
    {
        return blocked("the leader is handing over");
    }
    // If the leader is being removed but found no follower to hand over to, it stays a voter in
    // this step. A later attempt removes it, once the new node is a voter.
    voters.insert(status.id);
    commit_membership(node, ChangeMembers::ReplaceAllVoters(voters)).await
}

/// Requests that the node at `peer` join this cluster, and returns its id and addresses.
async fn invite_node_to_join(
    node: &RunningNode,
    own_node_id: u64,
    peer: String,
) -> io::Result<(u64, Addresses)> {
    let join = Request::Join { cluster: node.store.state().hard_state.cluster.unwrap_or_default() };
    let credentials = &node.shared.options.credentials;
    let level = node.store.state().level as u32;
    let joined = async {
        if query_feature_levels(credentials, &peer).await?.supported < level {
            let why = format!("its release is too old for a cluster of level {level}");
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        boxed(request(credentials, own_node_id, &peer, &join, COMMAND_STEP_TIMEOUT)).await
    };
    match joined.await {
        Ok((Reply::Joined { id, client }, _)) => Ok((id, Addresses { peer, client })),
        Ok((Reply::Admin(AdminAttemptOutcome::Blocked(why)), _)) => {
            Err(io::Error::other(format!("cannot add {peer}: {why}")))
        }
        Ok(_) => Err(crate::net::unexpected_message()),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot add {peer}: {error}"))),
    }
}

fn outcome_for_lagging_learner(
    node: &RunningNode,
    &Member { id, is_silent, .. }: &Member,
) -> AdminAttemptOutcome {
    let peers = &node.store.peers;
    match peers.catch_up_progress(id).filter(|_| !is_silent) {
        None => AdminAttemptOutcome::Blocked(format!("node {id} does not answer")),
        Some((progress, advanced))
            if peers.is_disk_nearly_full(id) || advanced.elapsed() > LEARNER_STALL_TIMEOUT =>
        {
            let why = progress.problem.unwrap_or_else(|| "see the leader's log".to_owned());
            AdminAttemptOutcome::Blocked(format!(
                "node {id} cannot catch up ({why}). Fix that and repeat the command, or run `remove {id}`"
            ))
        }
        Some(_) => AdminAttemptOutcome::Progress(format!("node {id} is catching up")),
    }
}

fn has_caught_up(node: &RunningNode, learner: &Member) -> bool {
    let metrics = node.raft.metrics();
    let matched =
        metrics.borrow_watched().replication.as_ref().and_then(|it| *it.get(&learner.id)?);
    let report = node.store.peers.recent_report(learner.id);
    matched.is_some()
        && !node.store.peers.is_disk_nearly_full(learner.id)
        && keeps_up(learner, report)
}

/// A node without a recent report may have paused because its disk is full. As a voter, it could
/// cost the cluster its majority.
fn keeps_up(learner: &Member, recent_report: Option<NodeReport>) -> bool {
    recent_report.is_some_and(|it| it.is_fit_to_lead || learner.lag == Some(0))
        && !learner.is_silent
        && learner.lag.is_some_and(|lag| lag <= CAUGHT_UP_LAG_ENTRIES_MAX)
}

async fn commit_membership(
    node: &RunningNode,
    change: ChangeMembers<u64, Addresses>,
) -> AttemptResult {
    match node.raft.change_membership(change, false).await {
        Ok(_) => blocked("the members are changing"),
        Err(error) => blocked(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_is_promoted_only_on_the_evidence_of_its_own_report() {
        for (lag, is_fit, expected) in [
            (0, None, false),
            (40, None, false),
            (0, Some(false), true),
            (40, Some(false), false),
            (40, Some(true), true),
            (CAUGHT_UP_LAG_ENTRIES_MAX + 1, Some(true), false),
        ] {
            let learner = Member {
                id: 2,
                addresses: Addresses { peer: String::new(), client: String::new() },
                role: Role::Learner,
                lag: Some(lag),
                is_silent: false,
                missing_messages: 0,
            };
            let report =
                is_fit.map(|is_fit_to_lead| NodeReport { is_fit_to_lead, ..NodeReport::default() });
            assert_eq!(keeps_up(&learner, report), expected, "{lag}, {is_fit:?}");
        }
    }
}
