//! Retention in a cluster: segments are deleted only by a committed decision of the leader.

use corelog_testkit::wait::until;

use super::form_cluster;
use crate::client::{join, name};
use crate::messages::{CONSUMER, TOPIC, options_block, topic};
use crate::nodes::Nodes;
use crate::nodes::leader_client::store_body;
use crate::nodes::segments::{LARGE, base_offsets};

fn set_expiry(nodes: &Nodes, expiry: &str) {
    nodes.change(
        133,
        &join([&topic(), &name(TOPIC), &options_block(&[("message_expiry", expiry)])]),
    );
}

#[test]
fn expired_unread_messages_reach_new_nodes_and_are_deleted_everywhere_once_read() {
    let mut nodes = Nodes::new();
    nodes.start_with(0, &[]);
    nodes.create(1, &options_block(&[("segment_size", "1MiB")]));
    nodes.send_all(0..16, LARGE);
    nodes.change(161, &store_body(&CONSUMER, 3));
    set_expiry(&nodes, "1s");
    until("an expired segment", || base_offsets(&nodes.data(0)), |bases| bases[0] == 4);
    nodes.stop(0);
    nodes.form(3);
    nodes.settle();
    nodes.stop(0);
    nodes.assert_serves(4..16);
    nodes.start(0);

    // Retention seals an expired active segment even while a node is copying a snapshot, so the
    // segment boundaries may differ between nodes.
    let bases_up_to = |node, last| -> Vec<u64> {
        base_offsets(&nodes.data(node)).into_iter().filter(|base| *base <= last).collect()
    };
    let starts = [0, 1, 2].map(|node| bases_up_to(node, 13).pop().unwrap());
    nodes.change(161, &store_body(&CONSUMER, 12));
    let start = until("a later start", || nodes.consume(0).0[0], |start| *start > 4);
    assert!(start > 9 && starts.contains(&start), "{start} with the boundaries {starts:?}");
    for node in 0..3 {
        until("deleted segments", || bases_up_to(node, start), |bases| bases.len() == 1);
    }
    nodes.assert_serves(start..16);
}

#[test]
fn a_node_that_was_down_neither_expires_by_old_options_nor_revives_deleted_segments() {
    let mut nodes = form_cluster(&["--cluster-checkpoint", "100ms"]);
    nodes.send_all(0..10, LARGE);
    nodes.settle();
    // Wait for two checkpoints, because only the second is certain to have begun after the sends
    // were applied.
    for _ in 0..2 {
        nodes.await_checkpoint(1, || nodes.change(161, &store_body(&CONSUMER, 0)));
    }
    set_expiry(&nodes, "1s");
    nodes.settle();
    nodes.stop(1);
    set_expiry(&nodes, "1000h");
    nodes.change(161, &store_body(&CONSUMER, 3));
    nodes.change(138, &join([&topic(), &0_u32.to_le_bytes(), &1_u32.to_le_bytes()]));
    for node in [0, 2] {
        until("a deleted segment", || base_offsets(&nodes.data(node)), |bases| bases[0] == 4);
    }

    // Start node 1 in isolation, on a port that no peer knows. It still has the outdated expiry of
    // 1 s, by which all of its messages have expired.
    let peer = nodes.peer(4);
    let alone = ["--cluster-listen", &peer, "--cluster-secret-file", "secret"];
    nodes.start_with(1, &[&alone[..], &["--retention-ignores-consumers", "true"]].concat());
    // Make the leader purge the entries that the node lacks.
    for offset in 10..14 {
        nodes.await_checkpoint(nodes.leader(), || nodes.send_all(offset..offset + 1, 10));
    }
    // A new segment at offset 10 shows that a retention pass has sealed the expired one. If the
    // node deleted segments on its own, it would do so in the same pass, and stopping the node
    // waits for that pass to end.
    until("a pass of retention", || base_offsets(&nodes.data(1)), |bases| bases.contains(&10));
    nodes.stop(1);
    assert_eq!(base_offsets(&nodes.data(1))[0], 0);
    nodes.start(1);
    nodes.keep_only(1);
    nodes.assert_serves(4..14);
    nodes.http(1).await_metric("corelog_broker_cluster_snapshots_total", |count| count >= 1.0);
}
