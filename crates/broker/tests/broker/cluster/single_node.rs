//! Tests single-node clusters: their options, data directories of earlier releases, and lost data.

use std::fs;

use corelog_testkit::wait::until;

use crate::client::{Client, PASSWORD, encode_name, encode_string_id, join};
use crate::launch::{ExpectExit, PASSWORD_VARIABLE, broker_launcher};
use crate::messages::ENCODED_CONSUMER;
use crate::nodes::TestCluster;
use crate::nodes::segments::{LARGE_PAYLOAD_BYTES, segment_paths};
use crate::test_broker::TestBroker;

#[test]
fn invalid_cluster_options_are_reported_with_a_hint() {
    let nodes = TestCluster::new();
    fs::write(nodes.path("short"), "too short\n").unwrap();
    let node = "--cluster-listen 127.0.0.1:1 --cluster-secret-file secret";
    for (args, hint) in [
        ("--cluster-listen 127.0.0.1:1".to_owned(), "needs cluster_secret_file"),
        ("--cluster-secret-file secret".to_owned(), "needs cluster_listen"),
        (format!("{node} --cluster-secret-file short"), "short: a secret needs at least 16 bytes"),
        (format!("{node} --cluster-listen 0.0.0.0:1"), "set cluster_advertise"),
        (format!("{node} --listen 0.0.0.0:2"), "set advertise"),
        (format!("{node} --listen 127.0.0.1:1"), "different ports"),
        (format!("{node} --advertise example"), "expected a host and a port"),
        (format!("{node} --cluster-tls-ca secret"), "needs tls_cert"),
        (format!("{node} --cluster-checkpoint 1ms"), "at least 100ms"),
        (format!("{node} cluster grow"), "unrecognized subcommand 'grow'"),
    ] {
        let only_check = (!args.contains("grow")).then_some("print-config");
        let args: Vec<&str> = args.split(' ').chain(["--data", "d"]).chain(only_check).collect();
        let error = nodes.run_broker_cli(&args).unwrap_err();
        assert!(error.contains(hint) && !error.contains("too short"), "{args:?}: {error}");
    }
    assert!(!nodes.path("d").exists());
}

#[test]
fn the_old_variable_does_not_restore_a_root_password_that_a_cluster_has_changed() {
    for is_reset in [false, true] {
        let mut nodes = TestCluster::new();
        nodes.start_and_bootstrap(1);
        if is_reset {
            let reset = nodes.cluster_command_launcher(0, &["reset-password"]);
            reset.env(PASSWORD_VARIABLE, "new").expect_exit(0, "");
        } else {
            let body =
                join([&encode_string_id("iggy"), &encode_name(PASSWORD), &encode_name("new")]);
            nodes.try_log_in(nodes.await_leader()).unwrap().execute(144, &body).expect_ok();
        }
        nodes.stop(0);
        fs::remove_file(nodes.data_dir(0).join("root-password")).unwrap();
        nodes.start(0);
        nodes.try_log_in_with(nodes.await_leader(), &["iggy", "new"]).unwrap();

        // A node's backup starts as a single broker, which does apply the variable.
        let copy = nodes.path("copy");
        nodes.run_broker_cli(&["--data", "0", "backup", "copy"]).unwrap();
        let single = broker_launcher(&copy).start();
        Client::connect(single.listen_address()).log_in("new").expect_ok();
    }
}

#[test]
fn a_standalone_broker_rejects_cluster_only_queries() {
    let broker = TestBroker::start();
    let mut client = broker.log_in();
    assert_eq!([14, 103, 104, 123].map(|code| client.query(code, &[]).status()), [3; 4]);
}

/// The engine's `tests/fixtures/README.md` lists the fixture's contents.
#[test]
fn a_data_directory_in_format_5_is_served_and_all_cluster_metrics_are_documented() {
    for directory in ["closed", "killed"] {
        let mut nodes = TestCluster::from_fixture("format-5.tar.gz", directory);
        nodes.start(0);
        assert_eq!(
            nodes.poll_payload_prefixes(),
            ["before", "small", "LLLLLLLL", "last"],
            "{directory}"
        );
        assert_eq!(nodes.stored_offset(&ENCODED_CONSUMER), Some(2));
        assert!(!nodes.query(31, &encode_string_id("late")).body.is_empty());
        assert!(!nodes.query(200, &encode_string_id("late")).body.is_empty());

        let manual = include_str!("../../../../../docs/cluster.md");
        let metrics = nodes.http(0).scrape();
        let names =
            metrics.lines().filter_map(|line| line.strip_prefix("# TYPE corelog_broker_cluster_"));
        let listed: Vec<_> = names
            .map(|line| manual.contains(&format!("`{}`", line.split(' ').next().unwrap())))
            .collect();
        assert_eq!(listed, [true; 12]);
    }
}

#[test]
fn a_format_6_data_directory_keeps_its_start_offset_and_needs_force_init_if_suspect() {
    for directory in ["closed", "killed", "suspect"] {
        let mut nodes = TestCluster::from_fixture("format-6.tar.gz", directory);
        nodes.start(0);
        if directory == "suspect" {
            nodes.await_unready(0, "suspect");
            nodes.run_cluster_command(0, &["force-init"]).unwrap();
        }
        nodes.assert_serves(8..11);
        nodes.http(0).await_metric("corelog_broker_cluster_level", |level| level == 2.0);
    }
}

#[test]
fn segments_of_a_stale_copy_of_the_streams_directory_are_detected_and_not_served() {
    let mut nodes = TestCluster::from_fixture("forks.tar.gz", "closed");
    nodes.start(0);
    nodes.assert_serves(0..2);
    assert!(!nodes.stop(0).contains("file_ignored"));
    fs::remove_dir_all(nodes.path("0/streams")).unwrap();
    fs::rename(nodes.path("stale-streams"), nodes.path("0/streams")).unwrap();
    nodes.start(0);
    nodes.await_logged(0, "00000000000000000001.stale-2-");
    assert_eq!(nodes.poll_offsets_and_final_status(1), (vec![], 4011));
}

#[test]
fn a_single_node_cluster_reuses_no_offset_after_the_loss_of_a_directory_is_accepted() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(1);
    nodes.create_test_topic(1, &[]);
    nodes.send_messages(0..3, LARGE_PAYLOAD_BYTES);
    nodes.stop(0);
    fs::remove_dir_all(nodes.path("0/streams")).unwrap();
    nodes.start(0);
    let accept = ["--data", "0", "losses", "--accept", "all", "--yes"];
    assert!(nodes.run_broker_cli(&accept).unwrap().contains("Accepted 0/0/0; restart"));
    nodes.kill(0);
    nodes.start(0);
    nodes.send_messages(3..4, 10);
    assert!(nodes.run_broker_cli(&accept).unwrap().contains("Accepted 0/0/0:0-2."));
    assert_eq!(nodes.poll_offsets_and_final_status(0), (vec![3], 0));
}

#[test]
fn a_poll_of_a_segment_truncated_to_zero_bytes_fails_and_counts_as_a_corrupt_read() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(1);
    nodes.create_test_topic(1, &[("segment_size", "1MiB")]);
    nodes.send_messages(0..10, LARGE_PAYLOAD_BYTES);
    nodes.stop(0);
    nodes.start(0);
    assert_eq!(nodes.poll_offsets_and_final_status(9), (vec![9], 0));
    fs::write(&segment_paths(&nodes.data_dir(0))[0], "").unwrap();
    assert_eq!(nodes.poll_offsets_and_final_status(0), (vec![], 4011));
    let counted = || nodes.http(0).metric("corelog_corrupt_reads_total");
    until("a corrupt read", counted, |count| *count > 0.0);
}

#[test]
fn the_applied_index_includes_every_acknowledged_entry() {
    let mut nodes = TestCluster::new();
    nodes.start_and_bootstrap(1);
    nodes.create_test_topic(1, &[]);
    for offset in 0..20 {
        let before = nodes.applied_index(0);
        nodes.send_messages(offset..offset + 1, 10);
        assert!(nodes.applied_index(0) > before, "message {offset}");
    }
}
