//! Tests what clients observe while cluster nodes stop, fail and restart.

use std::io::ErrorKind;

use corelog_testkit::wait::until;

use super::links::NetworkProxies;
use crate::accounts::create_user;
use crate::client::{Client, Reply, encode_name, encode_string_id, join};
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, encode_group_creation, encode_poll, encoded_group_path, parse_poll,
    poll_body, send_body,
};
use crate::nodes::TestCluster;
use crate::nodes::leader_client::{
    ENCODED_GROUP_CONSUMER, RetryableError, classify_reply, encode_store_offset,
    try_write_operation,
};

/// The TCP port, role and status of each node, by port.
fn parse_ports_roles_and_statuses(metadata: &Reply) -> Vec<(u16, u8, u8)> {
    let after_text = |bytes: &[u8]| bytes[4 + usize::from(bytes[0])..].to_vec();
    let mut rest = after_text(&metadata.body)[4..].to_vec();
    let mut nodes = Vec::new();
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
    let mut nodes = TestCluster::new();
    let large = "L".repeat(100_000);
    nodes.start_with(0, &["--journal"]);
    let mut client = nodes.log_in(0);
    client.create_test_topic(2, &[]);
    client.send_to(0, &["before", &large]).expect_ok();
    client.execute(161, &encode_store_offset(&ENCODED_CONSUMER, 1)).expect_ok();
    create_user(&mut client, "early", &[0]).expect_ok();
    nodes.stop(0);
    nodes.start_and_bootstrap(3);
    nodes.send_exactly_once(2, "after");
    nodes.send_exactly_once(3, &large);
    let other = [1, 1, 4, 2, 0, 0, 0];
    nodes.execute_on_leader(161, &encode_store_offset(&other, 3));
    let mut names = (0..).map(|number| encode_name(&format!("token-{number}")));
    let token = nodes.retry_with_leader_client(|client| {
        try_write_operation(client, 146, &join([&names.next().unwrap(), &[0; 8]]))
    });
    nodes.login_token = Some(String::from_utf8(token.expect_ok()[1..].to_vec()).unwrap());
    nodes.execute_on_leader(142, &join([&encode_string_id("early"), &[0, 1, 2]]));
    nodes.execute_on_leader(
        144,
        &join([&encode_string_id("iggy"), &encode_name("iggy"), &encode_name("changed")]),
    );
    let lost = nodes.await_leader();
    nodes.kill(lost);

    assert_eq!(nodes.poll_payload_prefixes(), ["before", "LLLLLLLL", "after", "LLLLLLLL"]);
    assert_eq!(
        (nodes.stored_offset(&ENCODED_CONSUMER), nodes.stored_offset(&other)),
        (Some(1), Some(3))
    );
    assert_eq!(nodes.query(31, &encode_string_id("early")).body[12], 2, "inactive");
    let unhealthy = (nodes.client_address(lost).port(), 1, 3);
    until(
        "an unhealthy node",
        || parse_ports_roles_and_statuses(&nodes.query(12, &[])),
        |all| all[lost] == unhealthy,
    );

    // The node restarts with the old root password in its environment, which it must ignore in
    // favour of the replicated one.
    nodes.start(lost);
    nodes.await_all_caught_up();
    nodes.try_log_in_with(lost, &["iggy", "changed"]).unwrap();
    nodes.await_logged(lost, "password_ignored");
    // A stopping leader must hand over before it exits. It logs `role=follower` only once it has
    // learnt that a successor was elected.
    let log = nodes.stop(nodes.await_leader());
    let handover = log.split_once("it is stopping");
    assert!(handover.is_some_and(|(_, after)| after.contains("role=follower")), "{log}");
    nodes.retry_on_leader(|leader| nodes.try_log_in_with(leader, &["iggy", "changed"]));
    assert_eq!(nodes.poll_payload_prefixes().len(), 4);
}

#[test]
fn a_follower_names_the_leader_and_refuses_all_but_pings() {
    let nodes = super::form_cluster(&[]);
    nodes.execute_on_leader(139, &encode_group_creation());
    nodes.await_all_caught_up();
    let mut clients = [0, 1, 2].map(|node| nodes.log_in(node));
    let node = nodes.other_running_nodes(nodes.await_leader())[0];
    let follower = &mut clients[node];
    let replies = [
        follower.send_to(0, &["refused"]),
        follower.query(201, &[]),
        follower.execute(128, &encode_name("s")),
        follower.execute(161, &encode_store_offset(&ENCODED_GROUP_CONSUMER, 0)),
        follower.query(1, &[]),
    ];
    assert_eq!(replies.map(|reply| reply.status()), [58, 58, 58, 58, 0]);
    assert!(nodes.poll_payload_prefixes().is_empty());

    let observe = || {
        let leader = nodes.await_leader();
        let follower = nodes.other_running_nodes(leader)[0];
        let leads = [0, 1, 2].map(|node| nodes.http(node).metric("corelog_broker_cluster_leader"));
        (
            leader,
            leads,
            nodes.readiness_status_and_body(follower).1,
            parse_ports_roles_and_statuses(&clients[follower].query(12, &[])),
        )
    };
    until("one leader in every view", observe, |(leader, leads, ready, roster)| {
        let row = |node| (nodes.client_address(node).port(), u8::from(node != *leader), 0);
        *leads == [0, 1, 2].map(|node| f64::from(node == *leader))
            && ready == "ready\nrole: follower\nlag: 0\n"
            && *roster == [0, 1, 2].map(row)
    });
    nodes.http(2).await_metric("corelog_broker_cluster_snapshots_total", |count| count == 1.0);
}

/// Sends a request that cannot be committed, and waits until the followers lag by `lag` entries in
/// total.
fn send_uncommittable_request(
    nodes: &TestCluster,
    leader: usize,
    (operation, body): (u8, &[u8]),
    lag: f64,
) -> Result<Client, RetryableError> {
    let mut client = nodes.try_log_in(leader)?;
    client.send_raw(&client.encode_frame(operation, 0, body));
    let socket = client.socket();
    socket.set_nonblocking(true).unwrap();
    let observe = || {
        let lags = nodes.http(leader).metrics().try_sum("corelog_broker_cluster_peer_lag_entries");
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
    let mut nodes = TestCluster::new();
    let links = NetworkProxies::start_cluster_behind_proxies(&mut nodes, 3);
    nodes.create_test_topic(1, &[]);
    nodes.send_exactly_once(0, "one");
    nodes.send_exactly_once(1, "two");
    nodes.execute_on_leader(161, &encode_store_offset(&ENCODED_CONSUMER, 0));
    nodes.await_all_caught_up();
    // Drop large batches between the nodes. Heartbeats still get through, so the leader keeps
    // serving, but neither the Raft entry of a large batch nor any later entry can be committed.
    links.drop_large_batches(true);
    let large = send_body(0, &"X".repeat(100_000));
    let (old, waiting) = nodes.retry_on_leader(|leader| {
        let producer = send_uncommittable_request(&nodes, leader, (160, &large), 2.0)?;
        let consumer = send_uncommittable_request(
            &nodes,
            leader,
            (161, &encode_store_offset(&ENCODED_CONSUMER, 1)),
            4.0,
        )?;
        let poll = poll_body(0, PollFrom::First, 100);
        let reply = classify_reply(nodes.try_log_in(leader)?.try_query(100, &poll))?;
        assert_eq!(parse_poll(&reply).messages.len(), 2);
        Ok((leader, [producer, consumer]))
    });
    let others = nodes.other_running_nodes(old);
    let mut reader = nodes.log_in(old);
    others.iter().for_each(|node| nodes.kill(*node));
    for mut client in waiting {
        classify_reply(client.try_receive()).unwrap_err();
    }
    nodes.await_unready(old, "no majority");
    let poll = poll_body(0, PollFrom::First, 100);
    assert_eq!(reader.query(100, &poll).status(), 58);
    nodes.stop(old);

    links.drop_large_batches(false);
    nodes.start_all(others);
    nodes.send_exactly_once(2, "three");
    nodes.start(old);
    nodes.remove_all_members_except(old);
    assert_eq!(nodes.poll_payload_prefixes(), ["one", "two", "three"]);
    assert_eq!(nodes.stored_offset(&ENCODED_CONSUMER), Some(0));
    let refusal = nodes
        .run_cluster_command(old, &["remove", &nodes.advertised_peer_address(old)])
        .unwrap_err();
    assert!(refusal.contains("last voter"), "{refusal}");
}

/// A cluster with three messages and a group without members.
fn cluster_with_consumer_group() -> TestCluster {
    let nodes = super::form_cluster(&[]);
    nodes.send_messages(0..3, 10);
    nodes.execute_on_leader(139, &encode_group_creation());
    nodes
}

#[test]
fn offsets_auto_committed_on_a_group_members_second_connection_survive_a_failover() {
    let mut nodes = cluster_with_consumer_group();
    let leader = nodes.retry_on_leader(|leader| {
        let mut member = nodes.try_log_in(leader)?;
        let mut second = nodes.try_log_in(leader)?;
        try_write_operation(&mut member, 148, &encoded_group_path())?.expect_ok();
        let poll = encode_poll(&ENCODED_GROUP_CONSUMER, Some(0), PollFrom::Offset(0), 2, true);
        let route = classify_reply(member.try_query(103, &poll))?.body;
        assert_eq!(classify_reply(second.try_query(14, &route[..32]))?.status(), 0);
        assert_eq!(parse_poll(&classify_reply(second.try_query(104, &poll))?).messages.len(), 2);
        // An acknowledged offset store also replicates the earlier auto-commits.
        try_write_operation(&mut second, 161, &encode_store_offset(&ENCODED_CONSUMER, 0))?
            .expect_ok();
        Ok(leader)
    });
    nodes.kill(leader);
    assert_eq!(nodes.stored_offset(&ENCODED_GROUP_CONSUMER), Some(1));
}

#[test]
fn an_offset_stored_for_a_group_without_members_survives_a_failover() {
    let mut nodes = cluster_with_consumer_group();
    nodes.execute_on_leader(161, &encode_store_offset(&ENCODED_GROUP_CONSUMER, 2));
    nodes.kill(nodes.await_leader());
    assert_eq!(nodes.stored_offset(&ENCODED_GROUP_CONSUMER), Some(2));
}
