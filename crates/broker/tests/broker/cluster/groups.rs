//! Which clients may act for a consumer group, on a standalone broker and in a single-node cluster.

use crate::accounts::{USER_PASSWORD, create_user, encode_permissions, set_permissions};
use crate::client::{Client, PASSWORD, join};
use crate::messages::{
    PollFrom, encode_group_creation, encode_poll, encoded_group_path, parse_poll,
};
use crate::nodes::TestCluster;
use crate::nodes::leader_client::{
    ENCODED_GROUP_CONSUMER, encode_consumer_offset_path, encode_store_offset,
};

fn create_topic_and_group(nodes: &TestCluster) -> Client {
    let mut root = nodes.log_in(0);
    root.create_test_topic(1, &[]);
    root.send_to(0, &["a", "b", "c", "d"]);
    root.execute(139, &encode_group_creation()).expect_ok();
    root
}

fn store_group_offset(client: &mut Client, offset: u64) -> u32 {
    client.execute(161, &encode_store_offset(&ENCODED_GROUP_CONSUMER, offset)).status()
}

#[test]
fn setting_an_empty_groups_offset_needs_manage_topic_and_is_denied_to_expelled_members() {
    let mut nodes = TestCluster::new();
    nodes.start_with(0, &[]);
    let mut root = create_topic_and_group(&nodes);
    create_user(&mut root, "ada", &encode_permissions(&["t.read_topic"], 0, 0)).expect_ok();
    let mut ada = Client::connect(nodes.client_address(0));
    ada.log_in_as(&["ada", USER_PASSWORD]).expect_ok();
    assert_eq!(store_group_offset(&mut ada, 1), 20);
    let manage = encode_permissions(&["t.manage_topic"], 0, 0);
    set_permissions(&mut root, "ada", &manage);
    assert_eq!(store_group_offset(&mut ada, 1), 0);

    ada.execute(148, &encoded_group_path()).expect_ok();
    let next = parse_poll(
        &ada.query(100, &encode_poll(&ENCODED_GROUP_CONSUMER, Some(0), PollFrom::Next, 1, false)),
    );
    assert_eq!(next.messages[0].1, "c");
    assert_eq!(store_group_offset(&mut root, 3), 20, "it has a member");
    ada.execute(149, &encoded_group_path()).expect_ok();
    assert_eq!(store_group_offset(&mut ada, 2), 0, "it left by itself");

    ada.execute(148, &encoded_group_path()).expect_ok();
    set_permissions(&mut root, "ada", &[0]);
    assert_eq!(store_group_offset(&mut ada, 0), 41);
    set_permissions(&mut root, "ada", &manage);
    assert_eq!(store_group_offset(&mut ada, 0), 20, "it was evicted");
    ada.log_out_and_in();
    assert_eq!(store_group_offset(&mut ada, 0), 20, "also after another login");
    assert_eq!(nodes.stored_offset(&ENCODED_GROUP_CONSUMER), Some(2));
    root.execute(162, &join([&encode_consumer_offset_path(&ENCODED_GROUP_CONSUMER), &[1]]))
        .expect_ok();
    assert_eq!(nodes.stored_offset(&ENCODED_GROUP_CONSUMER), None);
}

#[test]
fn a_connection_attached_to_a_members_session_is_fenced_when_the_member_logs_out() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(1);
    let mut root = create_topic_and_group(&nodes);
    let mut member = nodes.log_in(0);
    let mut attached = nodes.log_in(0);
    let session = member.log_in(PASSWORD).body[8..16].to_vec();
    assert_eq!(
        attached.query(14, &join([&member.id.to_le_bytes(), &session, &session])).status(),
        0
    );
    assert_eq!(store_group_offset(&mut attached, 1), 0);
    member.execute(148, &encoded_group_path()).expect_ok();
    member.log_out_and_in();
    assert_eq!(store_group_offset(&mut attached, 0), 20);
    assert_eq!(store_group_offset(&mut root, 2), 0);
}

#[test]
fn a_connection_can_poll_as_a_group_member_after_attaching_to_the_same_users_session() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(1);
    let mut member = create_topic_and_group(&nodes);
    let mut second = nodes.log_in(0);
    member.execute(148, &encoded_group_path()).expect_ok();
    let poll = encode_poll(&ENCODED_GROUP_CONSUMER, Some(0), PollFrom::Next, 2, true);
    assert_eq!(parse_poll(&second.query(104, &poll)).partition, u32::MAX);
    let route = member.query(103, &poll).body;
    assert_eq!(
        (&route[..16], &route[route.len() - 10..][..2]),
        (&member.id.to_le_bytes()[..], &18090_u16.to_le_bytes()[..])
    );
    assert_eq!(
        member.query(123, &encode_consumer_offset_path(&ENCODED_GROUP_CONSUMER)).body,
        route
    );

    let mut other_session = route[..32].to_vec();
    other_session[16] ^= 64;
    assert_eq!(second.query(14, &other_session).status(), 58);
    create_user(&mut member, "other", &encode_permissions(&["read_streams"], 0, 0)).expect_ok();
    let mut other_user = Client::connect(nodes.client_address(0));
    other_user.log_in_as(&["other", USER_PASSWORD]).expect_ok();
    assert_eq!(other_user.query(14, &route[..32]).status(), 58);
    assert_eq!(second.query(14, &route[..32]).status(), 0);
    assert_eq!(parse_poll(&second.query(104, &poll)).messages.len(), 2);
}
