//! `--sync-interval` and its metric.

use crate::launch::{broker, directory, log_in};
use crate::messages::{create, options_block, send, to_partition};

const AGE: &str = "corelog_unsynced_age_seconds";

#[test]
fn a_lone_message_is_synced_unless_the_timer_is_off() {
    let [(off, _off_dir), (default, _default_dir)] = ["--sync-interval off", ""].map(|flag| {
        let dir = directory();
        let process = broker(&dir).flags("--metrics 127.0.0.1:0").flags(flag).start();
        let mut client = log_in(&process);
        create(&mut client, 1, &options_block(&[]));
        assert_eq!(send(&mut client, &to_partition(0), &["lone"]).status(), 0);
        (process, dir)
    });
    default.http().await_value(AGE, 0.0);
    assert_eq!(default.http().metric("corelog_log_syncs_total"), 1.0);
    assert!(off.http().metric(AGE) >= 5.0);
    assert_eq!(off.http().metric("corelog_log_syncs_total"), 0.0);
}

#[test]
fn sync_interval_off_is_printed_and_zero_is_refused() {
    let dir = directory();
    let print = |flags| broker(&dir).flags("--print-config").flags(flags).run();
    print("").expect(0, "\nsync_interval = \"5s\"");
    print("--sync-interval off").expect(0, "\nsync_interval = \"off\"");
    print("--sync-interval 0s").expect(1, "at least 10ms, or off");
}
