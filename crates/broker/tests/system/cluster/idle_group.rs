//! Who may change the offsets of a group that has no members, on a single node and in a cluster.

use super::failover::{GROUP, offset_path, store_body, stored};
use crate::nodes::Nodes;
use crate::accounts::{SECRET, create_user, grant, permit};
use crate::client::{Client, PASSWORD, join, name, named};
use crate::messages::{From, create, poll_body, polled, send, to, topic};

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
    assert_eq!(stored(&mut root, &GROUP), Some(2));
    root.ask(162, &join([&offset_path(&GROUP), &[1]])).done();
    assert_eq!(stored(&mut root, &GROUP), None);
}

#[test]
fn an_idle_groups_offset_is_replicated_and_an_attached_connection_is_fenced() {
    let mut nodes = Nodes::new();
    nodes.form();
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
    assert_eq!(store(&mut nodes.log_in(1), 3), 58, "a follower knows no members");
    assert_eq!(store(&mut root, 2), 0);
    nodes.kill(0);
    assert_eq!(stored(&mut nodes.log_in(nodes.leader()), &GROUP), Some(2));
}
