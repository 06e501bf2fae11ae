//! Members that restart at other addresses.

use corelog_testkit::wait::until;

use super::form_cluster;
use crate::nodes::TestCluster;

/// Returns the member ids that `status` lists with the current addresses of the first `count`
/// nodes.
fn member_ids_at_current_addresses(nodes: &TestCluster, count: usize) -> Vec<String> {
    let id = |node| {
        let status = nodes.run_cluster_command(node, &["status"]).unwrap();
        let addresses =
            format!("{}  {}", nodes.peer_listen_address(node), nodes.client_address(node));
        Some(status.lines().find(|row| row.contains(&addresses))?[..12].to_owned())
    };
    (0..count).filter_map(id).collect()
}

fn await_members_at_current_addresses(nodes: &TestCluster, ids: &[String]) {
    until(
        "the new addresses",
        || member_ids_at_current_addresses(nodes, ids.len()),
        |listed| listed == ids,
    );
}

#[test]
fn nodes_restarted_on_each_others_ports_update_their_addresses_even_with_one_node_down() {
    let mut nodes = form_cluster(&[]);
    nodes.send_messages(0..3, 10);
    nodes.await_all_caught_up();
    let ids = member_ids_at_current_addresses(&nodes, 3);
    (0..3).for_each(|node| nodes.kill(node));
    nodes.port_offsets[..3].rotate_left(1);
    nodes.start_all(0..2);
    await_members_at_current_addresses(&nodes, &ids[..2]);
    nodes.start(2);
    nodes.add(0, 2).unwrap();
    nodes.await_all_caught_up();
    await_members_at_current_addresses(&nodes, &ids[..3]);
    nodes.assert_serves(0..3);
}

#[test]
fn cluster_add_records_new_addresses_without_a_leader() {
    let mut nodes = form_cluster(&[]);
    nodes.await_all_caught_up();
    let ids = member_ids_at_current_addresses(&nodes, 3);
    // Node 2, which gets the commands, misses these sends and so cannot win an election.
    nodes.kill(2);
    nodes.send_messages(0..3, 10);
    (0..2).for_each(|node| nodes.kill(node));
    nodes.port_offsets = [5, 6, 7, 8, 9];
    nodes.start_all(0..3);
    (0..3).for_each(|node| drop(nodes.add(2, node).unwrap()));
    nodes.await_all_caught_up();
    await_members_at_current_addresses(&nodes, &ids[..3]);
    nodes.assert_serves(0..3);
}

#[test]
fn cluster_add_can_be_sent_to_the_node_that_has_moved() {
    let mut nodes = form_cluster(&[]);
    nodes.await_all_caught_up();
    let ids = member_ids_at_current_addresses(&nodes, 3);
    nodes.kill(2);
    nodes.commit_dummy_raft_entry();
    nodes.port_offsets[2] = 7;
    nodes.start(2);
    nodes.await_unready(2, "if this node has moved, `add` it");
    nodes.add(2, 2).unwrap();
    await_members_at_current_addresses(&nodes, &ids);
}
