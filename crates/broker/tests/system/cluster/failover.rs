//! Tests what clients observe while cluster nodes stop, fail and restart.

use std::io::ErrorKind;

use corelog_testkit::wait::until;

use super::links::Links;
use crate::accounts::create_user;
use crate::client::{Client, Reply, join, name, named_id};
use crate::messages::{
    CONSUMER, PollFrom, batch, create, parse_poll, poll_body, send, send_body, to_partition, topic,
};
use crate::nodes::Nodes;
use crate::nodes::leader_client::{GROUP, Refusal, classify_reply, store_body, try_change};

/// The TCP port, role and status of each node, by port.
fn roster(metadata: &Reply) -> Vec<(u16, u8, u8)> {
    let after_text = |bytes: &[u8]| bytes[4 + usize::from(bytes[0])..].to_vec();
    let (mut rest, mut nodes) = (after_text(&metadata.body)[4..].to_vec(), Vec::new());
    while !rest.is_empty() {
        let node = after_text(&after_text(&rest));
        nodes.push((u16::from_le_bytes([node[0], node[1]]), node[8], node[9]));
        rest = node[10..].to_vec();
    }
    nodes.sort_unstable();
    nodes
}

#[test]
fn a_standalone_broker_becomes_a_cluster_and_all_state_survives_a_failover() {
    let (mut nodes, large) = (Nodes::new(), "L".repeat(100_000));
    nodes.start_with(0, &["--journal"]);
    let mut client = nodes.log_in(0);
    create(&mut client, 2, &[]);
    send(&mut client, &to_partition(0), &["before", &large]).expect_ok();
    client.execute(161, &store_body(&CONSUMER, 1)).expect_ok();
    create_user(&mut client, "early", &[0]).expect_ok();
    nodes.stop(0);
    nodes.form(3);
    nodes.send(2, "after");
    nodes.send(3, &large);
    let other = [1, 1, 4, 2, 0, 0, 0];
    nodes.change(161, &store_body(&other, 3));
    let mut names = (0..).map(|number| name(&format!("token-{number}")));
    let token = nodes
        .with_client(|client| try_change(client, 146, &join([&names.next().unwrap(), &[0; 8]])));
    nodes.token = Some(String::from_utf8(token.expect_ok()[1..].to_vec()).unwrap());
    nodes.change(142, &join([&named_id("early"), &[0, 1, 2]]));
    nodes.change(144, &join([&named_id("iggy"), &name("iggy"), &name("changed")]));
    let lost = nodes.leader();
    nodes.kill(lost);

    assert_eq!(nodes.payloads(), ["before", "LLLLLLLL", "after", "LLLLLLLL"]);
    assert_eq!((nodes.stored_offset(&CONSUMER), nodes.stored_offset(&other)), (Some(1), Some(3)));
    assert_eq!(nodes.query(31, &named_id("early")).body[12], 2, "inactive");
    let unhealthy = (nodes.address(lost).port(), 1, 3);
    until("an unhealthy node", || roster(&nodes.query(12, &[])), |all| all[lost] == unhealthy);

    // The node restarts with the old root password in its environment, which it must ignore in
    // favour of the replicated one.
    nodes.start(lost);
    nodes.settle();
    nodes.try_log_in_with(lost, &["iggy", "changed"]).unwrap();
    nodes.await_log(lost, "password_ignored");
    // A stopping leader must hand over before it exits. It logs `role=follower` only once it has
    // learnt that a successor was elected.
    let log = nodes.stop(nodes.leader());
    let handover = log.split_once("it is stopping");
    assert!(handover.is_some_and(|(_, after)| after.contains("role=follower")), "{log}");
    nodes.on_leader(|leader| nodes.try_log_in_with(leader, &["iggy", "changed"]));
    assert_eq!(nodes.payloads().len(), 4);
}

#[test]
fn a_follower_names_the_leader_and_refuses_all_but_pings() {
    let nodes = super::form_cluster(&[]);
    nodes.change(139, &join([&topic(), &name("g")]));
    nodes.settle();
    let mut clients = [0, 1, 2].map(|node| nodes.log_in(node));
    let node = nodes.others(nodes.leader())[0];
    let follower = &mut clients[node];
    let replies = [
        send(follower, &to_partition(0), &["refused"]),
        follower.query(201, &[]),
        follower.execute(128, &name("s")),
        follower.execute(161, &store_body(&GROUP, 0)),
        follower.query(1, &[]),
    ];
    assert_eq!(replies.map(|reply| reply.status()), [58, 58, 58, 58, 0]);
    assert!(nodes.payloads().is_empty());

    let observe = || {
        let leader = nodes.leader();
        let follower = nodes.others(leader)[0];
        let leads = [0, 1, 2].map(|node| nodes.http(node).metric("corelog_broker_cluster_leader"));
        (leader, leads, nodes.ready(follower).1, roster(&clients[follower].query(12, &[])))
    };
    until("one leader in every view", observe, |(leader, leads, ready, roster)| {
        let row = |node| (nodes.address(node).port(), u8::from(node != *leader), 0);
        *leads == [0, 1, 2].map(|node| f64::from(node == *leader))
            && ready == "ready\nrole: follower\nlag: 0\n"
            && *roster == [0, 1, 2].map(row)
    });
    nodes.http(2).await_metric("corelog_broker_cluster_snapshots_total", |count| count == 1.0);
}

/// Sends a request that cannot be committed, and waits until the followers lag by `lag` entries in
/// total.
fn propose(
    nodes: &Nodes,
    leader: usize,
    (operation, body): (u8, &[u8]),
    lag: f64,
) -> Result<Client, Refusal> {
    let mut client = nodes.try_log_in(leader)?;
    client.send_raw(&client.frame(operation, 0, body));
    let socket = client.socket();
    socket.set_nonblocking(true).unwrap();
    let observe = || {
        let lags = nodes.http(leader).metrics().find("corelog_broker_cluster_peer_lag_entries");
        (lags, socket.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
    };
    let (_, is_waiting) = until("an entry or a refusal", observe, |(lags, is_waiting)| {
        *lags >= Some(lag) || !is_waiting
    });
    socket.set_nonblocking(false).unwrap();
    if is_waiting { Ok(client) } else { Err(classify_reply(client.try_receive()).unwrap_err()) }
}

#[test]
fn uncommitted_writes_are_not_acknowledged_or_visible_and_are_rolled_back() {
    let mut nodes = Nodes::new();
    let links = Links::form(&mut nodes, 3);
    nodes.create(1, &[]);
    nodes.send(0, "one");
    nodes.send(1, "two");
    nodes.change(161, &store_body(&CONSUMER, 0));
    nodes.settle();
    // Drop large batches between the nodes. Heartbeats still get through, so the leader keeps
    // serving, but neither the Raft entry of a large batch nor any later entry can be committed.
    links.change(|conditions| conditions.drops_batches = true);
    let large = send_body(&to_partition(0), 1, &batch(&[&"X".repeat(100_000)]));
    let (old, waiting) = nodes.on_leader(|leader| {
        let producer = propose(&nodes, leader, (160, &large), 2.0)?;
        let consumer = propose(&nodes, leader, (161, &store_body(&CONSUMER, 1)), 4.0)?;
        let poll = poll_body(&CONSUMER, Some(0), PollFrom::First, 100, false);
        let reply = classify_reply(nodes.try_log_in(leader)?.try_query(100, &poll))?;
        assert_eq!(parse_poll(&reply).messages.len(), 2);
        Ok((leader, [producer, consumer]))
    });
    let (others, mut reader) = (nodes.others(old), nodes.log_in(old));
    others.iter().for_each(|node| nodes.kill(*node));
    for mut client in waiting {
        classify_reply(client.try_receive()).unwrap_err();
    }
    nodes.await_unready(old, "no majority");
    let poll = poll_body(&CONSUMER, Some(0), PollFrom::First, 100, false);
    assert_eq!(reader.query(100, &poll).status(), 58);
    nodes.stop(old);

    links.change(|conditions| conditions.drops_batches = false);
    nodes.start_all(others);
    nodes.send(2, "three");
    nodes.start(old);
    nodes.keep_only(old);
    assert_eq!(nodes.payloads(), ["one", "two", "three"]);
    assert_eq!(nodes.stored_offset(&CONSUMER), Some(0));
    let refusal = nodes.command(old, &["remove", &nodes.member_address(old)]).unwrap_err();
    assert!(refusal.contains("last voter"), "{refusal}");
}

/// A cluster with three messages and a group without members.
fn with_group() -> Nodes {
    let nodes = super::form_cluster(&[]);
    nodes.send_all(0..3, 10);
    nodes.change(139, &join([&topic(), &name("g")]));
    nodes
}

#[test]
fn the_auto_commits_of_a_second_connection_reach_the_next_leader() {
    let mut nodes = with_group();
    let leader = nodes.on_leader(|leader| {
        let (mut member, mut second) = (nodes.try_log_in(leader)?, nodes.try_log_in(leader)?);
        try_change(&mut member, 148, &join([&topic(), &named_id("g")]))?.expect_ok();
        let poll = poll_body(&GROUP, Some(0), PollFrom::Offset(0), 2, true);
        let route = classify_reply(member.try_query(103, &poll))?.body;
        assert_eq!(classify_reply(second.try_query(14, &route[..32]))?.status(), 0);
        assert_eq!(parse_poll(&classify_reply(second.try_query(104, &poll))?).messages.len(), 2);
        // An acknowledged offset store also replicates the earlier auto-commits.
        try_change(&mut second, 161, &store_body(&CONSUMER, 0))?.expect_ok();
        Ok(leader)
    });
    nodes.kill(leader);
    assert_eq!(nodes.stored_offset(&GROUP), Some(1));
}

#[test]
fn the_offset_of_an_idle_group_reaches_the_next_leader() {
    let mut nodes = with_group();
    nodes.change(161, &store_body(&GROUP, 2));
    nodes.kill(nodes.leader());
    assert_eq!(nodes.stored_offset(&GROUP), Some(2));
}
