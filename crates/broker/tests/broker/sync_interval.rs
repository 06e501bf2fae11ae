//! `--sync-interval` and its metric.

use crate::launch::{broker_launcher, log_in, temp_dir};
use crate::messages::{create_test_topic, options_block, partition_selector, send};

const UNSYNCED_AGE_METRIC: &str = "corelog_unsynced_age_seconds";

#[test]
fn a_single_message_is_eventually_synced_unless_sync_interval_is_off() {
    let [(off, _off_dir), (default, _default_dir)] = ["--sync-interval off", ""].map(|flag| {
        let dir = temp_dir();
        let process = broker_launcher(&dir).flags("--metrics 127.0.0.1:0").flags(flag).start();
        let mut client = log_in(&process);
        create_test_topic(&mut client, 1, &options_block(&[]));
        assert_eq!(send(&mut client, &partition_selector(0), &["lone"]).status(), 0);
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
    let print = |flags| broker_launcher(&dir).flags("--print-config").flags(flags).run_to_exit();
    print("").assert_code_and_output(0, "\nsync_interval = \"5s\"");
    print("--sync-interval off").assert_code_and_output(0, "\nsync_interval = \"off\"");
    print("--sync-interval 0s").assert_code_and_output(1, "at least 10ms, or off");
}
