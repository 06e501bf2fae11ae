//! Members that restart at other addresses.

use super::healing::{assert_serves, formed, send_all};
use crate::nodes::Nodes;
use crate::observe::until;

/// The id that `status` lists with the present addresses of `node`.
fn listed(nodes: &Nodes, node: usize) -> Option<String> {
    let status = nodes.command(node, &["status"]).unwrap();
    let addresses = format!("{}  {}", nodes.peer(node), nodes.address(node));
    Some(status.lines().find(|row| row.contains(&addresses))?[..12].to_owned())
}

#[test]
fn swapped_addresses_are_found_and_recorded_even_while_one_node_is_down() {
    let (mut nodes, mut client) = formed(&[]);
    let ids = [0, 1, 2].map(|node| listed(&nodes, node));
    send_all(&mut client, 0..3, 10);
    nodes.settle();
    (0..3).for_each(|node| nodes.kill(node));
    nodes.ports[..3].rotate_left(1);
    (0..2).for_each(|node| nodes.start(node));
    until("recorded", || (0..2).all(|node| listed(&nodes, node) == ids[node]));
    nodes.start(2);
    nodes.command(0, &["add", &nodes.peer(2)]).unwrap();
    nodes.settle();
    assert_eq!([0, 1, 2].map(|node| listed(&nodes, node)), ids);
    assert_serves(&nodes, 0..3);
}

#[test]
fn add_records_new_addresses_without_a_leader() {
    let (mut nodes, mut client) = formed(&[]);
    let ids = [0, 1, 2].map(|node| listed(&nodes, node));
    // The node that gets the commands cannot win an election.
    nodes.settle();
    nodes.kill(2);
    send_all(&mut client, 0..3, 10);
    (0..2).for_each(|node| nodes.kill(node));
    nodes.ports = [5, 6, 7, 8, 9];
    (0..3).for_each(|node| nodes.start(node));
    (0..3).for_each(|node| drop(nodes.command(2, &["add", &nodes.peer(node)]).unwrap()));
    nodes.settle();
    assert_eq!([0, 1, 2].map(|node| listed(&nodes, node)), ids);
    assert_serves(&nodes, 0..3);
}
