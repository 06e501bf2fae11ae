//! Retention in a cluster: segments are deleted only by a committed decision of the leader.

use corelog_testkit::wait::until;

use super::form_cluster;
use crate::client::{encode_name, join};
use crate::messages::{ENCODED_CONSUMER, TOPIC, encode_topic_path, options_block};
use crate::nodes::TestCluster;
use crate::nodes::leader_client::encode_store_offset;
use crate::nodes::segments::{LARGE_PAYLOAD_BYTES, base_offsets};

fn set_expiry(nodes: &TestCluster, expiry: &str) {
    nodes.execute_on_leader(
        133,
        &join([
            &encode_topic_path(),
            &encode_name(TOPIC),
            &options_block(&[("message_expiry", expiry)]),
        ]),
    );
}

#[test]
fn expired_unread_messages_reach_new_nodes_and_are_deleted_everywhere_once_read() {
    let mut nodes = TestCluster::new();
    nodes.start_with(0, &[]);
    nodes.create_test_topic(1, &[("segment_size", "1MiB")]);
    nodes.send_messages(0..16, LARGE_PAYLOAD_BYTES);
    nodes.execute_on_leader(161, &encode_store_offset(&ENCODED_CONSUMER, 3));
    set_expiry(&nodes, "1s");
    until("an expired segment", || base_offsets(&nodes.data_dir(0)), |bases| bases[0] == 4);
    nodes.stop(0);
    nodes.start_and_bootstrap(3);
    nodes.await_all_caught_up();
    nodes.stop(0);
    nodes.assert_serves(4..16);
    nodes.start(0);

    // Retention seals an expired active segment even while a node is copying a snapshot, so the
    // segment boundaries may differ between nodes.
    let bases_up_to = |node, last| -> Vec<u64> {
        base_offsets(&nodes.data_dir(node)).into_iter().filter(|base| *base <= last).collect()
    };
    let starts = [0, 1, 2].map(|node| bases_up_to(node, 13).pop().unwrap());
    nodes.execute_on_leader(161, &encode_store_offset(&ENCODED_CONSUMER, 12));
    let start =
        until("a later start", || nodes.poll_offsets_and_final_status(0).0[0], |start| *start > 4);
    assert!(start > 9 && starts.contains(&start), "{start} with the boundaries {starts:?}");
    for node in 0..3 {
        until("deleted segments", || bases_up_to(node, start), |bases| bases.len() == 1);
    }
    nodes.assert_serves(start..16);
}

#[test]
fn a_rejoining_node_neither_applies_an_outdated_expiry_nor_revives_deleted_segments() {
    let mut nodes = form_cluster(&["--cluster-checkpoint", "100ms"]);
    nodes.send_messages(0..10, LARGE_PAYLOAD_BYTES);
    nodes.await_all_caught_up();
    // Wait for two checkpoints, because only the second is certain to have begun after the sends
    // were applied.
    for _ in 0..2 {
        nodes.write_and_await_checkpoint(1, || {
            nodes.execute_on_leader(161, &encode_store_offset(&ENCODED_CONSUMER, 0))
        });
    }
    set_expiry(&nodes, "1s");
    nodes.await_all_caught_up();
    nodes.stop(1);
    set_expiry(&nodes, "1000h");
    nodes.execute_on_leader(161, &encode_store_offset(&ENCODED_CONSUMER, 3));
    nodes.execute_on_leader(
        138,
        &join([&encode_topic_path(), &0_u32.to_le_bytes(), &1_u32.to_le_bytes()]),
    );
    for node in [0, 2] {
        until("a deleted segment", || base_offsets(&nodes.data_dir(node)), |bases| bases[0] == 4);
    }

    // Start node 1 in isolation, on a port that no peer knows. It still has the outdated expiry of
    // 1 s, by which all of its messages have expired.
    let peer = nodes.peer_listen_address(4);
    let alone = ["--cluster-listen", &peer, "--cluster-secret-file", "secret"];
    nodes.start_with(1, &[&alone[..], &["--retention-ignores-consumers", "true"]].concat());
    // Make the leader purge the entries that the node lacks.
    for offset in 10..14 {
        nodes.write_and_await_checkpoint(nodes.await_leader(), || {
            nodes.send_messages(offset..offset + 1, 10)
        });
    }
    // A new segment at offset 10 shows that a retention pass has sealed the expired one. If the
    // node deleted segments on its own, it would do so in the same pass, and stopping the node
    // waits for that pass to end.
    until("a pass of retention", || base_offsets(&nodes.data_dir(1)), |bases| bases.contains(&10));
    nodes.stop(1);
    assert_eq!(base_offsets(&nodes.data_dir(1))[0], 0);
    nodes.start(1);
    nodes.remove_all_members_except(1);
    nodes.assert_serves(4..14);
    nodes.http(1).await_metric("corelog_broker_cluster_snapshots_total", |count| count >= 1.0);
}
