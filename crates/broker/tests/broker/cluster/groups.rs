//! Who may act for a consumer group, on a single node and on a sole voter.

use crate::accounts::{SECRET, create_user, grant, permit};
use crate::client::{Client, PASSWORD, join, name, named};
use crate::messages::{From, create, poll_body, polled, send, to, topic};
use crate::nodes::Nodes;
use crate::nodes::leader::{GROUP, offset_path, store_body};

fn path() -> Vec<u8> {
    join([&topic(), &named("g")])
}

fn with_group(nodes: &Nodes) -> Client {
    let mut root = nodes.log_in(0);
    create(&mut root, 1, &[]);
    send(&mut root, &to(0), &["a", "b", "c", "d"]);
    root.ask(139, &join([&topic(), &name("g")])).done();
    root
}

fn store(client: &mut Client, offset: u64) -> u32 {
    client.ask(161, &store_body(&GROUP, offset)).status()
}

#[test]
fn only_a_manager_that_was_not_evicted_moves_an_idle_group() {
    let mut nodes = Nodes::new();
    nodes.start_with(0, &[]);
    let mut root = with_group(&nodes);
    create_user(&mut root, "ada", &grant(&["t.read_topic"], 0, 0)).done();
    let mut ada = Client::connect(nodes.address(0));
    ada.log_in_with("1.0", &["ada", SECRET]).done();
    assert_eq!(store(&mut ada, 1), 20);
    let manage = grant(&["t.manage_topic"], 0, 0);
    permit(&mut root, "ada", &manage);
    assert_eq!(store(&mut ada, 1), 0);

    ada.ask(148, &path()).done();
    let next = polled(&ada.question(100, &poll_body(&GROUP, Some(0), From::Next, 1, false)));
    assert_eq!(next.messages[0].1, "c");
    assert_eq!(store(&mut root, 3), 20, "it has a member");
    ada.ask(149, &path()).done();
    assert_eq!(store(&mut ada, 2), 0, "it left by itself");

    ada.ask(148, &path()).done();
    permit(&mut root, "ada", &[0]);
    assert_eq!(store(&mut ada, 0), 41);
    permit(&mut root, "ada", &manage);
    assert_eq!(store(&mut ada, 0), 20, "it was evicted");
    ada.log_out_and_in();
    assert_eq!(store(&mut ada, 0), 20, "also after another login");
    assert_eq!(nodes.stored(&GROUP), Some(2));
    root.ask(162, &join([&offset_path(&GROUP), &[1]])).done();
    assert_eq!(nodes.stored(&GROUP), None);
}

#[test]
fn an_attached_connection_is_fenced_with_its_member() {
    let mut nodes = Nodes::new();
    nodes.form(1);
    let mut root = with_group(&nodes);
    let (mut member, mut attached) = (nodes.log_in(0), nodes.log_in(0));
    let session = member.log_in(PASSWORD).body[8..16].to_vec();
    assert_eq!(
        attached.question(14, &join([&member.id.to_le_bytes(), &session, &session])).status(),
        0
    );
    assert_eq!(store(&mut attached, 1), 0);
    member.ask(148, &path()).done();
    member.log_out_and_in();
    assert_eq!(store(&mut attached, 0), 20);
    assert_eq!(store(&mut root, 2), 0);
}

#[test]
fn a_second_connection_polls_for_a_member_of_the_same_user_and_session() {
    let mut nodes = Nodes::new();
    nodes.form(1);
    let (mut member, mut second) = (with_group(&nodes), nodes.log_in(0));
    member.ask(148, &path()).done();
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
    stranger.log_in_with("1.0", &["other", SECRET]).done();
    assert_eq!(stranger.question(14, &route[..32]).status(), 58);
    assert_eq!(second.question(14, &route[..32]).status(), 0);
    assert_eq!(polled(&second.question(104, &poll)).messages.len(), 2);
}
