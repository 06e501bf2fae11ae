//! Members that restart at other addresses.

use corelog_testkit::wait::until;

use super::form_cluster;
use crate::nodes::Nodes;

/// Returns the member ids that `status` lists with the current addresses of the first `count`
/// nodes.
fn listed_ids(nodes: &Nodes, count: usize) -> Vec<String> {
    let id = |node| {
        let status = nodes.command(node, &["status"]).unwrap();
        let addresses = format!("{}  {}", nodes.peer(node), nodes.address(node));
        Some(status.lines().find(|row| row.contains(&addresses))?[..12].to_owned())
    };
    (0..count).filter_map(id).collect()
}

fn await_listed(nodes: &Nodes, ids: &[String]) {
    until("the new addresses", || listed_ids(nodes, ids.len()), |listed| listed == ids);
}

#[test]
fn swapped_addresses_are_found_and_recorded_even_while_one_node_is_down() {
    let mut nodes = form_cluster(&[]);
    nodes.send_all(0..3, 10);
    nodes.settle();
    let ids = listed_ids(&nodes, 3);
    (0..3).for_each(|node| nodes.kill(node));
    nodes.ports[..3].rotate_left(1);
    nodes.start_all(0..2);
    await_listed(&nodes, &ids[..2]);
    nodes.start(2);
    nodes.command(0, &["add", &nodes.peer(2)]).unwrap();
    nodes.settle();
    await_listed(&nodes, &ids[..3]);
    nodes.assert_serves(0..3);
}

#[test]
fn cluster_add_records_new_addresses_without_a_leader() {
    let mut nodes = form_cluster(&[]);
    nodes.settle();
    let ids = listed_ids(&nodes, 3);
    // Node 2, which gets the commands, misses these sends and so cannot win an election.
    nodes.kill(2);
    nodes.send_all(0..3, 10);
    (0..2).for_each(|node| nodes.kill(node));
    nodes.ports = [5, 6, 7, 8, 9];
    nodes.start_all(0..3);
    (0..3).for_each(|node| drop(nodes.command(2, &["add", &nodes.peer(node)]).unwrap()));
    nodes.settle();
    await_listed(&nodes, &ids[..3]);
    nodes.assert_serves(0..3);
}

#[test]
fn cluster_add_can_be_sent_to_the_node_that_has_moved() {
    let mut nodes = form_cluster(&[]);
    nodes.settle();
    let ids = listed_ids(&nodes, 3);
    nodes.kill(2);
    nodes.commit_entry();
    nodes.ports[2] = 7;
    nodes.start(2);
    nodes.await_unready(2, "if this node has moved, `add` it");
    nodes.command(2, &["add", &nodes.peer(2)]).unwrap();
    await_listed(&nodes, &ids);
}
