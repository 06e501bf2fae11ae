//! Only the leader's committed decisions delete.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use super::failover::store_body;
use super::healing::{LARGE, assert_serves, consume, segments, send_all};
use crate::nodes::Nodes;
use crate::client::{Client, join, name};
use crate::messages::{ME, TOPIC, block, create, topic};
use crate::observe::until;

fn set_expiry(client: &mut Client, expiry: &str) {
    client.ask(133, &join([&topic(), &name(TOPIC), &block(&[("message_expiry", expiry)])])).done();
}

#[test]
fn expired_messages_that_a_consumer_holds_reach_new_nodes_and_go_everywhere_once_read() {
    let mut nodes = Nodes::new();
    nodes.start_with(0, &[]);
    let mut client = nodes.log_in(0);
    create(&mut client, 1, &block(&[("segment_size", "1MiB")]));
    send_all(&mut client, 0..16, LARGE);
    client.ask(161, &store_body(&ME, 3)).done();
    set_expiry(&mut client, "1s");
    until("expired", || consume(&mut client, 0).0[0] == 4);
    nodes.stop(0);
    nodes.form();
    nodes.make_leader(1);
    assert_serves(&nodes, 4..16);
    // Expiry seals segments during a snapshot too, so each node may have its own boundaries.
    let bases_up_to = |node: &str, last: u64| -> Vec<u64> {
        let base = |path: PathBuf| path.file_stem().unwrap().to_str().unwrap().parse().unwrap();
        segments(&nodes.path(node)).into_iter().map(base).filter(|base| *base <= last).collect()
    };
    let start = bases_up_to("1", 13).pop().unwrap();
    assert!(start > 9, "a segment holds at most four messages");
    nodes.log_in(1).ask(161, &store_body(&ME, 12)).done();
    for node in ["0", "1", "2"] {
        until("deleted", || bases_up_to(node, start).len() == 1);
    }
    assert_serves(&nodes, start..16);
}

#[test]
fn a_node_that_was_away_neither_expires_by_old_options_nor_revives_deleted_segments() {
    let mut nodes = Nodes::new();
    nodes.options = vec!["--cluster-checkpoint", "100ms"];
    nodes.form();
    let mut client = nodes.log_in(0);
    create(&mut client, 1, &block(&[("segment_size", "1MiB"), ("message_expiry", "18s")]));
    send_all(&mut client, 0..10, LARGE);
    nodes.settle();
    sleep(Duration::from_millis(300));
    nodes.stop(1);
    set_expiry(&mut client, "1000h");
    client.ask(138, &join([&topic(), &0_u32.to_le_bytes(), &1_u32.to_le_bytes()])).done();
    assert_eq!(segments(&nodes.path("0")).len(), 2);
    // No peer knows this port.
    nodes.start_with(1, &["--cluster-listen", &nodes.peer(4), "--cluster-secret-file", "secret"]);
    for number in 10..20 {
        send_all(&mut client, number..number + 1, 10);
        sleep(Duration::from_secs(2));
    }
    assert!(segments(&nodes.path("1"))[0].ends_with("00000000000000000000.log"));
    nodes.stop(1);
    nodes.start(1);
    nodes.make_leader(1);
    assert_serves(&nodes, 4..20);
}
