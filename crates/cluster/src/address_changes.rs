//! Finds members whose addresses have changed, and records the new addresses.
//!
//! Every request carries the id of its target node, so a wrong address is harmless. The search for
//! an unreachable member covers only the other members' addresses and those that the operator
//! gives, because a node anywhere else may run on a copy of the member's directory.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;

use crate::net::{IO_TIMEOUT, Request, request};
use crate::shared_state::RunningNode;
use crate::{Addresses, events};

const MEMBER_PROBE_INTERVAL: Duration = Duration::from_millis(400);
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) type AddressesByNode = BTreeMap<u64, Addresses>;

/// Periodically probes for unreachable members at the recorded addresses where no other member
/// responds. Never returns.
pub(crate) async fn probe_for_moved_members(node: &RunningNode) {
    loop {
        tokio::time::sleep(MEMBER_PROBE_INTERVAL).await;
        let status = node.shared.status();
        let responding = reachable_addresses(node);
        let recorded = status.members.iter().map(|member| member.addresses.peer.clone());
        let vacant: Vec<_> = recorded.filter(|address| !responding.contains(address)).collect();
        node.store.peers.try_rediscover_unreachable_peers(&vacant).await;
    }
}

/// Checks whether an unreachable member has moved to `address`, which the operator gave.
///
/// If a member is found there, or no leader is reachable (this node itself may have moved), this
/// also sends every working address to the peers. The peers must find the moved members too,
/// because one of the peers may be the leader, or the only node whose log is recent enough to win
/// an election.
pub(crate) async fn probe_for_moved_member_at(node: &RunningNode, address: &String) {
    let is_found =
        node.store.peers.try_rediscover_unreachable_peers(std::slice::from_ref(address)).await;
    if is_found || node.shared.status().leader().is_none() {
        let mut addresses = reachable_addresses(node);
        addresses.push(address.clone());
        let credentials = &node.shared.options.credentials;
        let id = node.shared.status().id;
        let hint = Request::Locate(addresses.clone());
        join_all(addresses[1..].iter().map(|to| request(credentials, id, to, &hint, IO_TIMEOUT)))
            .await;
    }
}

/// Returns this node's peer address, followed by the addresses of the members that respond.
fn reachable_addresses(node: &RunningNode) -> Vec<String> {
    let peers = &node.store.peers;
    let others =
        peers.ids().into_iter().filter_map(|id| peers.recent_report(id).and(peers.address(id)));
    [node.shared.options.addresses.peer.clone()].into_iter().chain(others).collect()
}

/// On the leader, commits the members' current addresses whenever they change. Never returns.
pub(crate) async fn commit_address_changes(node: &RunningNode) {
    loop {
        tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
        let is_joint =
            node.raft.metrics().borrow_watched().membership_config.get_joint_config().len() > 1;
        if is_joint || !node.shared.is_serving_as_leader() {
            continue;
        }
        let recorded = addresses_in_membership(node);
        let current = current_addresses(node, &recorded);
        if current != recorded
            && node
                .raft
                .change_membership(ChangeMembers::SetNodes(current.clone()), false)
                .await
                .is_ok()
        {
            let moved = current.iter().filter(|(id, addresses)| recorded[id] != **addresses);
            moved.for_each(|(id, addresses)| events::log_member_address_changed(*id, addresses));
        }
    }
}

pub(crate) fn addresses_in_membership(node: &RunningNode) -> AddressesByNode {
    let metrics = node.raft.metrics();
    metrics.borrow_watched().membership_config.nodes().map(|(id, it)| (*id, it.clone())).collect()
}

fn current_addresses(node: &RunningNode, recorded: &AddressesByNode) -> AddressesByNode {
    let id = node.shared.status().id;
    let mut own = node.shared.options.addresses.clone();
    let observed = recorded
        .iter()
        .filter_map(|(id, it)| Some((*id, node.store.peers.observed_addresses(*id, it)?)));
    let observed = observed.collect::<AddressesByNode>();
    let mut members = recorded.clone();
    let Some(before) = recorded.get(&id) else { return members };
    // Keep this node's recorded address unless there is evidence that the node has moved. The
    // recorded address may be an alias of the advertised one.
    let has = |members: &AddressesByNode, peer: &str| members.values().any(|it| it.peer == peer);
    if !has(recorded, &own.peer) && !has(&observed, &before.peer) {
        own.peer.clone_from(&before.peer);
    }
    for (id, addresses) in [(id, own)].into_iter().chain(observed) {
        set_or_swap_addresses(&mut members, id, addresses);
    }
    members
}

/// Sets the addresses of the member `id`. If another member was recorded at the new peer address,
/// the two swap peer addresses. The former address of `id` thus stays among the recorded addresses,
/// which are the ones probed for unreachable members.
pub(crate) fn set_or_swap_addresses(members: &mut AddressesByNode, id: u64, addresses: Addresses) {
    if let Some(former) = members.remove(&id) {
        let displaced = members.values_mut().filter(|it| it.peer == addresses.peer);
        displaced.for_each(|it| it.peer.clone_from(&former.peer));
    }
    members.insert(id, addresses);
}
