//! `--acknowledge`, and `--sync-interval` with its metric.

use crate::launch::{broker_launcher, log_in, temp_dir};

const UNSYNCED_AGE_METRIC: &str = "corelog_unsynced_age_seconds";

#[test]
fn a_send_is_durable_unless_the_broker_and_the_topic_both_allow_less() {
    for (flags, durability, is_synced) in [
        ("", "replicated", true),
        ("--acknowledge written", "replicated", false),
        ("--acknowledge appended", "replicated", false),
        ("--acknowledge appended", "persisted", true),
    ] {
        let dir = temp_dir();
        let launcher = broker_launcher(&dir).flags("--metrics 127.0.0.1:0 --sync-interval off");
        let process = launcher.flags(flags).start();
        let mut client = log_in(&process);
        client.create_test_topic(1, &[("durability", durability)]);
        client.send_ok(0, &["lone"]);
        process.http().await_metric_value("corelog_append_batches_total", 1.0);
        let syncs = process.http().metric("corelog_log_syncs_total");
        assert_eq!(syncs > 0.0, is_synced, "{flags}, {durability}");
    }
}

#[test]
fn an_unknown_level_or_a_weaker_one_in_a_cluster_is_refused() {
    let dir = temp_dir();
    let print = |flags| broker_launcher(&dir).flags("print-config").flags(flags).run_to_exit();
    print("").assert_code_and_output(0, "\nacknowledge = \"durable\"");
    print("--acknowledge fast").assert_code_and_output(2, "one of appended, written, durable");
    print("--acknowledge written --cluster-listen 127.0.0.1:0")
        .assert_code_and_output(1, "acknowledge must be durable");
}

#[test]
fn a_single_message_is_eventually_synced_unless_sync_interval_is_off() {
    let [(off, _off_dir), (default, _default_dir)] = ["--sync-interval off", ""].map(|flag| {
        let dir = temp_dir();
        let process = broker_launcher(&dir)
            .flags("--metrics 127.0.0.1:0 --acknowledge appended")
            .flags(flag)
            .start();
        let mut client = log_in(&process);
        client.create_test_topic(1, &[]);
        client.send_ok(0, &["lone"]);
        (process, dir)
    });
    default.http().await_metric_value(UNSYNCED_AGE_METRIC, 0.0);
    assert_eq!(default.http().metric("corelog_log_syncs_total"), 1.0);
    assert!(off.http().metric(UNSYNCED_AGE_METRIC) >= 5.0);
    assert_eq!(off.http().metric("corelog_log_syncs_total"), 0.0);
}

#[test]
fn print_config_accepts_a_sync_interval_of_off_and_refuses_zero() {
    let dir = temp_dir();
    let print = |flags| broker_launcher(&dir).flags("print-config").flags(flags).run_to_exit();
    print("").assert_code_and_output(0, "\nsync_interval = \"5s\"");
    print("--sync-interval off").assert_code_and_output(0, "\nsync_interval = \"off\"");
    print("--sync-interval 0s").assert_code_and_output(1, "at least 10ms, or off");
}
