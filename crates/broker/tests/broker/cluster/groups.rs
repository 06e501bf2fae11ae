//! Which clients may act for a consumer group, on a standalone broker and in a single-node cluster.

use crate::accounts::{SECRET, create_user, grant, set_permissions};
use crate::client::{Client, PASSWORD, join, name, named_id};
use crate::messages::{PollFrom, create, parse_poll, poll_body, send, to_partition, topic};
use crate::nodes::Nodes;
use crate::nodes::leader_client::{GROUP, offset_path, store_body};

fn group_path() -> Vec<u8> {
    join([&topic(), &named_id("g")])
}

fn with_group(nodes: &Nodes) -> Client {
    let mut root = nodes.log_in(0);
    create(&mut root, 1, &[]);
    send(&mut root, &to_partition(0), &["a", "b", "c", "d"]);
    root.execute(139, &join([&topic(), &name("g")])).expect_ok();
    root
}

fn store(client: &mut Client, offset: u64) -> u32 {
    client.execute(161, &store_body(&GROUP, offset)).status()
}

#[test]
fn only_a_topic_manager_that_was_not_evicted_can_set_an_idle_groups_offset() {
    let mut nodes = Nodes::new();
    nodes.start_with(0, &[]);
    let mut root = with_group(&nodes);
    create_user(&mut root, "ada", &grant(&["t.read_topic"], 0, 0)).expect_ok();
    let mut ada = Client::connect(nodes.address(0));
    ada.log_in_with("1.0", &["ada", SECRET]).expect_ok();
    assert_eq!(store(&mut ada, 1), 20);
    let manage = grant(&["t.manage_topic"], 0, 0);
    set_permissions(&mut root, "ada", &manage);
    assert_eq!(store(&mut ada, 1), 0);

    ada.execute(148, &group_path()).expect_ok();
    let next = parse_poll(&ada.query(100, &poll_body(&GROUP, Some(0), PollFrom::Next, 1, false)));
    assert_eq!(next.messages[0].1, "c");
    assert_eq!(store(&mut root, 3), 20, "it has a member");
    ada.execute(149, &group_path()).expect_ok();
    assert_eq!(store(&mut ada, 2), 0, "it left by itself");

    ada.execute(148, &group_path()).expect_ok();
    set_permissions(&mut root, "ada", &[0]);
    assert_eq!(store(&mut ada, 0), 41);
    set_permissions(&mut root, "ada", &manage);
    assert_eq!(store(&mut ada, 0), 20, "it was evicted");
    ada.log_out_and_in();
    assert_eq!(store(&mut ada, 0), 20, "also after another login");
    assert_eq!(nodes.stored_offset(&GROUP), Some(2));
    root.execute(162, &join([&offset_path(&GROUP), &[1]])).expect_ok();
    assert_eq!(nodes.stored_offset(&GROUP), None);
}

#[test]
fn a_connection_attached_to_a_members_session_is_fenced_when_the_member_logs_out() {
    let mut nodes = Nodes::new();
    nodes.form(1);
    let mut root = with_group(&nodes);
    let (mut member, mut attached) = (nodes.log_in(0), nodes.log_in(0));
    let session = member.log_in(PASSWORD).body[8..16].to_vec();
    assert_eq!(
        attached.query(14, &join([&member.id.to_le_bytes(), &session, &session])).status(),
        0
    );
    assert_eq!(store(&mut attached, 1), 0);
    member.execute(148, &group_path()).expect_ok();
    member.log_out_and_in();
    assert_eq!(store(&mut attached, 0), 20);
    assert_eq!(store(&mut root, 2), 0);
}

#[test]
fn a_second_connection_polls_for_a_member_of_the_same_user_and_session() {
    let mut nodes = Nodes::new();
    nodes.form(1);
    let (mut member, mut second) = (with_group(&nodes), nodes.log_in(0));
    member.execute(148, &group_path()).expect_ok();
    let poll = poll_body(&GROUP, Some(0), PollFrom::Next, 2, true);
    assert_eq!(parse_poll(&second.query(104, &poll)).partition, u32::MAX);
    let route = member.query(103, &poll).body;
    assert_eq!(
        (&route[..16], &route[route.len() - 10..][..2]),
        (&member.id.to_le_bytes()[..], &18090_u16.to_le_bytes()[..])
    );
    assert_eq!(member.query(123, &offset_path(&GROUP)).body, route);

    let mut other_session = route[..32].to_vec();
    other_session[16] ^= 64;
    assert_eq!(second.query(14, &other_session).status(), 58);
    create_user(&mut member, "other", &grant(&["read_streams"], 0, 0)).expect_ok();
    let mut stranger = Client::connect(nodes.address(0));
    stranger.log_in_with("1.0", &["other", SECRET]).expect_ok();
    assert_eq!(stranger.query(14, &route[..32]).status(), 58);
    assert_eq!(second.query(14, &route[..32]).status(), 0);
    assert_eq!(parse_poll(&second.query(104, &poll)).messages.len(), 2);
}
