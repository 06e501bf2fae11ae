//! What clients see of a cluster whose nodes come and go.

use crate::nodes::Nodes;
use crate::accounts::{create_token, create_user, grant, set_active};
use crate::client::{Client, join, name, named};
use crate::exposition::metric_at;
use crate::messages::{From, ME, batch, create, poll_body, polled, send, send_body, to, topic};
use crate::observe::until;

pub(super) const GROUP: [u8; 4] = [2, 2, 1, b'g'];

pub(super) fn payloads(client: &mut Client) -> Vec<String> {
    let all = polled(&client.question(100, &poll_body(&ME, Some(0), From::First, 100, false)));
    all.messages.into_iter().map(|(_, payload)| payload.chars().take(8).collect()).collect()
}

pub(super) fn offset_path(consumer: &[u8]) -> Vec<u8> {
    join([consumer, &topic(), &[1, 0, 0, 0, 0]])
}

pub(super) fn store_body(consumer: &[u8], offset: u64) -> Vec<u8> {
    join([&offset_path(consumer), &offset.to_le_bytes(), &[1]])
}

pub(super) fn stored(client: &mut Client, consumer: &[u8]) -> Option<u64> {
    let reply = client.question(120, &offset_path(consumer));
    assert_eq!(reply.status(), 0);
    reply.body.last_chunk().map(|offset| u64::from_le_bytes(*offset))
}

/// The TCP port, role and status of each node, by port.
fn roster(client: &mut Client) -> Vec<(u16, u8, u8)> {
    let after_text = |bytes: &[u8]| bytes[4 + usize::from(bytes[0])..].to_vec();
    let (mut rest, mut nodes) =
        (after_text(&client.question(12, &[]).body)[4..].to_vec(), Vec::new());
    while !rest.is_empty() {
        let node = after_text(&after_text(&rest));
        nodes.push((u16::from_le_bytes([node[0], node[1]]), node[8], node[9]));
        rest = node[10..].to_vec();
    }
    nodes.sort_unstable();
    nodes
}

#[test]
fn a_single_node_becomes_a_cluster_and_everything_survives_its_loss() {
    let (mut nodes, large) = (Nodes::new(), "L".repeat(100_000));
    nodes.start_with(0, &["--journal"]);
    let mut client = nodes.log_in(0);
    create(&mut client, 2, &[]);
    send(&mut client, &to(0), &["before", &large]);
    client.ask(161, &store_body(&ME, 1)).done();
    create_user(&mut client, "early", &[0]).done();
    nodes.stop(0);
    nodes.form();

    let mut follower = nodes.log_in(2);
    assert_eq!(roster(&mut follower), [(18090, 0, 0), (18091, 1, 0), (18092, 1, 0)]);
    assert_eq!(send(&mut follower, &to(0), &["refused"]).status(), 58);
    assert_eq!(
        (follower.question(201, &[]).status(), follower.ask(128, &name("s")).status()),
        (58, 58)
    );
    assert_eq!(follower.question(1, &[]).status(), 0);
    until("current", || nodes.ready(2) == (200, "ready\nrole: follower\nlag: 0\n".to_owned()));
    let metric = |node, name: &str| {
        metric_at(nodes.metrics(node), &format!("corelog_broker_cluster_{name}"), &[])
    };
    assert_eq!(
        [metric(0, "leader"), metric(2, "leader"), metric(2, "snapshots_total")],
        [1.0, 0.0, 1.0]
    );

    let mut client = nodes.log_in(0);
    assert_eq!(
        [send(&mut client, &to(0), &["after"]), send(&mut client, &to(0), &[&large])]
            .map(|it| it.status()),
        [0, 0]
    );
    let other = [1, 1, 4, 2, 0, 0, 0];
    client.ask(161, &store_body(&other, 3)).done();
    let token = create_token(&mut client, "token", 0);
    set_active(&mut client, "early", false).done();
    client.ask(144, &join([&named("iggy"), &name("iggy"), &name("changed")])).done();
    nodes.kill(0);

    let leader = nodes.leader();
    let mut client = Client::connect(nodes.address(leader));
    client.log_in_with("1.0", &[&token]).done();
    assert_eq!(payloads(&mut client), ["before", "LLLLLLLL", "after", "LLLLLLLL"]);
    assert_eq!((stored(&mut client, &ME), stored(&mut client, &other)), (Some(1), Some(3)));
    assert_eq!(client.question(31, &named("early")).body[12], 2, "inactive");
    assert_eq!(roster(&mut client)[0], (18090, 1, 3));

    // Its environment still has the old password.
    nodes.start(0);
    until("rejoined", || nodes.ready(0).0 == 200);
    Client::connect(nodes.address(0)).log_in("changed").done();
    until("logged", || nodes.log(0).contains("password_ignored"));
    // The old leader knows of no election unless it was told.
    nodes.stop(leader);
    let next = nodes.leader();
    let log = nodes.log(leader);
    assert!(
        log.split_once("it is stopping").unwrap().1.contains("role=follower"),
        "it has handed over"
    );
    let mut client = Client::connect(nodes.address(next));
    client.log_in("changed").done();
    assert_eq!(payloads(&mut client).len(), 4);
}

#[test]
fn what_no_majority_has_is_neither_acknowledged_nor_seen_and_is_taken_back() {
    let mut nodes = Nodes::new();
    nodes.form();
    let (mut producer, mut consumer, mut reader) =
        (nodes.log_in(0), nodes.log_in(0), nodes.log_in(0));
    create(&mut producer, 1, &[]);
    send(&mut producer, &to(0), &["one", "two"]);
    consumer.ask(161, &store_body(&ME, 0)).done();
    nodes.kill(1);
    nodes.kill(2);
    // Within the leader's lease, unless this machine stalls.
    producer.send_raw(&producer.frame(
        160,
        0,
        &send_body(&to(0), 1, &batch(&[&"X".repeat(100_000)])),
    ));
    consumer.send_raw(&consumer.frame(161, 0, &store_body(&ME, 1)));
    until("refusing", || {
        let reply = reader.question(100, &poll_body(&ME, Some(0), From::First, 100, false));
        assert!(reply.status() == 58 || polled(&reply).messages.len() == 2);
        reply.status() == 58
    });
    for client in [&mut producer, &mut consumer] {
        assert!(client.try_receive().map_or(true, |reply| reply.status() == 58));
    }
    until("unready", || matches!(nodes.ready(0), (503, why) if why.contains("no majority")));
    nodes.stop(0);

    nodes.start(1);
    nodes.start(2);
    let leader = nodes.leader();
    assert_eq!(send(&mut nodes.log_in(leader), &to(0), &["three"]).status(), 0);
    nodes.start(0);
    for other in [3 - leader, leader] {
        nodes.command(0, &["remove", &nodes.peer(other)]).unwrap();
    }
    let mut client = nodes.log_in(0);
    assert_eq!(
        (payloads(&mut client), stored(&mut client, &ME)),
        (vec!["one".into(), "two".into(), "three".into()], Some(0))
    );
    assert!(nodes.command(0, &["remove", &nodes.peer(0)]).unwrap_err().contains("last voter"));
}

#[test]
fn a_second_connection_polls_for_a_member_and_its_commits_reach_the_next_leader() {
    let mut nodes = Nodes::new();
    nodes.form();
    let (mut member, mut second) = (nodes.log_in(0), nodes.log_in(0));
    create(&mut member, 1, &[]);
    send(&mut member, &to(0), &["a", "b", "c"]);
    member.ask(139, &join([&topic(), &name("g")])).done();
    member.ask(148, &join([&topic(), &named("g")])).done();
    let poll = poll_body(&GROUP, Some(0), From::Next, 2, true);
    assert_eq!(polled(&second.question(104, &poll)).partition, u32::MAX);
    let route = member.question(103, &poll).body;
    assert_eq!(
        (&route[..16], &route[route.len() - 10..][..2]),
        (&member.id.to_le_bytes()[..], &18090_u16.to_le_bytes()[..])
    );
    assert_eq!(member.question(123, &offset_path(&GROUP)).body, route);

    let mut other_session = route[..32].to_vec();
    other_session[16] ^= 64;
    assert_eq!(second.question(14, &other_session).status(), 58);
    create_user(&mut member, "other", &grant(&["read_streams"], 0, 0)).done();
    let mut stranger = Client::connect(nodes.address(0));
    stranger.log_in_with("1.0", &["other", crate::accounts::SECRET]).done();
    assert_eq!(stranger.question(14, &route[..32]).status(), 58);
    assert_eq!(second.question(14, &route[..32]).status(), 0);
    assert_eq!(polled(&second.question(104, &poll)).messages.len(), 2);

    // An acknowledged offset takes the earlier auto-commits with it.
    second.ask(161, &store_body(&ME, 0)).done();
    nodes.kill(0);
    assert_eq!(stored(&mut nodes.log_in(nodes.leader()), &GROUP), Some(1));
}
