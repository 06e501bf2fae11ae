//! Tests `tier take-over`, `tier hand-over` and `tier restore --read-only` on the broker executable.

use std::fs;
use std::process::Command;

use super::{RunningBroker, TierFixture};
use crate::accounts::{USER_PASSWORD, create_user};
use crate::client::Client;

#[test]
fn a_killed_brokers_bucket_can_be_handed_over_restored_read_only_and_taken_over() {
    let fixture = TierFixture::new();
    let mut former = fixture.start_with_evicted_messages(6);
    fixture.run("backup backup", 0, "backup");
    for command in ["tier hand-over", "tier take-over"] {
        fixture.run(command, 1, "stop the broker");
    }
    former.send_messages(6..10);
    create_user(&mut former.client, "alice", &[0]).expect_ok();
    drop(former);
    fixture.run("tier hand-over", 0, "0 of 1 partitions verified");
    fixture.run_on("drill", "tier restore --read-only", 0, "next offset 10");
    assert_eq!(fixture.start_broker("drill", "").verify_messages_and_get_end_offset(0), 10);
    fixture.run("tier hand-over", 0, "all 1 partitions");

    fixture.run_on("backup", "tier hand-over", 1, "tier take-over");
    fixture.run_on("backup", "tier take-over", 0, "at offset 6, next offset 10");
    let mut owner = fixture.start_broker("backup", "");
    Client::connect(owner.listen).log_in_as(&["alice", USER_PASSWORD]).expect_ok();
    owner.send_messages(10..15);
    owner.await_tier_metric_above("uploaded_segments_total", 0);
    owner.http.await_status_and_body("/ready", 200, "");
    assert_eq!(owner.verify_messages_and_get_end_offset(0), 15);
    drop(owner);

    // Make the former owner diverge by writing offset 10, which the new owner has already used. It
    // accepts that send only with tiering off.
    fixture.start_broker("data", "--tier off").send_messages(10..11);
    fixture.run("tier take-over", 1, "differs from offset 10");
    fixture.run("tier take-over --keep-local", 0, "kept the local messages from offset 10");
    assert_eq!(fixture.start_broker("data", "").verify_messages_and_get_end_offset(0), 11);
}

#[test]
fn a_backup_older_than_the_bucket_refuses_sends_until_it_takes_the_bucket_over() {
    let fixture = TierFixture::new();
    let mut former = fixture.start_with_evicted_messages(5);
    fixture.run("backup backup", 0, "backup");
    former.send_messages(5..9);
    former.await_tier_metric("evicted_segments_total", 2);
    drop(former);
    let mut older = fixture.start_broker("backup", "");
    older.await_tier_metric("fenced", 1);
    assert_ne!(older.client.send_to(0, &["refused"]).status(), 0);
    older.http.await_status_and_body("/ready", 503, "the bucket holds later messages");
    drop(older);
    fixture.run_on("backup", "tier take-over", 0, "next offset 8");
    let mut owner = fixture.start_broker("backup", "");
    owner.send_messages(8..9);
    assert_eq!(owner.verify_messages_and_get_end_offset(0), 9);
}

#[test]
fn a_copy_does_not_fence_the_running_broker_and_only_the_owner_accepts_sends() {
    let fixture = TierFixture::new();
    let is_refused =
        |broker: &mut RunningBroker| broker.client.send_to(0, &["refused"]).status() != 0;
    let mut original = fixture.start_with_evicted_messages(5);
    let paths = ["data", "copy"].map(|name| fixture.path(name));
    assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());
    let mut copy = fixture.start_broker("copy", "");
    copy.process.await_log("tier_unconfirmed");
    assert_eq!(copy.verify_messages_and_get_end_offset(0), 5);
    copy.send_messages(5..6);
    copy.http.await_status_and_body("/ready", 200, "");
    original.send_messages(5..9);
    original.await_tier_metric("evicted_segments_total", 2);
    assert!(!copy.process.log().contains("tier_started"));
    drop((original, copy));

    fixture.run_on("drill", "tier restore --read-only", 0, "next offset 8");
    let mut drill = fixture.start_broker("drill", "");
    drill.http.await_status_and_body("/ready", 200, "");
    assert!(is_refused(&mut drill));
    fixture.run_on("new", "tier restore", 0, "next offset 8");
    fixture.start_broker("data", "").process.await_log("tier_fenced");
    let mut fenced = fixture.start_broker("data", "--tier off");
    fenced.http.await_status_and_body("/ready", 503, "tier take-over");
    assert!(is_refused(&mut fenced));
    for data in ["data", "drill"] {
        fixture.run_on(data, "tier confirm", 1, "tier take-over");
        assert!(!fixture.path(data).join("tier-confirm").exists());
    }
    fixture.run("tier claim", 0, "Recorded");
    fixture.run("tier confirm", 0, "Recorded");
}

#[test]
fn tier_commands_with_invalid_flags_or_no_data_directory_fail_and_create_no_files() {
    let fixture = TierFixture::new();
    for flags in [
        "--read-only",
        "--keep-local",
        "--self-contained",
        "tier take-over --read-only",
        "tier restore --keep-local",
        "tier hand-over tier take-over",
    ] {
        fixture.run(flags, 2, "Usage");
    }
    for command in ["tier hand-over", "tier take-over"] {
        fixture.run(command, 1, "check --data");
    }
    assert_eq!(fs::read_dir(fixture.path("")).unwrap().count(), 0);
}

#[test]
fn a_self_contained_backup_needs_no_bucket() {
    let mut fixture = TierFixture::new();
    drop(fixture.start_with_evicted_messages(6));
    fixture.run("backup backup", 0, "backup");
    assert!(fixture.path("data/catalog.tier").exists());
    fixture.bucket_url = fixture.path("empty").display().to_string();
    assert_eq!(fixture.start_broker("backup", "").verify_messages_and_get_end_offset(0), 6);
}

#[test]
fn a_new_data_directory_with_a_non_empty_bucket_refuses_sends_until_it_is_restored() {
    const STATUS_NOT_ACCEPTED: u32 = 58;
    let mut fixture = TierFixture::new();
    drop(fixture.start_with_evicted_messages(6));
    // A store whose catalog cannot be read.
    fs::create_dir(fixture.path("broken")).unwrap();
    fs::write(fixture.path("broken/catalog"), "junk").unwrap();
    let broken = fixture.path("broken").display().to_string();
    let url = std::mem::replace(&mut fixture.bucket_url, broken);
    let mut new = fixture.start_broker("new", "--journal");
    new.client.create_test_topic(1, &[]);
    create_user(&mut new.client, "alice", &[0]).expect_ok();
    assert_eq!(new.client.send_to(0, &["early"]).status(), STATUS_NOT_ACCEPTED);
    drop(new);

    fixture.bucket_url = url;
    let mut new = fixture.start_broker("new", "--journal");
    assert_eq!(new.client.send_to(0, &["early"]).status(), STATUS_NOT_ACCEPTED);
    new.process.await_log("run `corelog-broker tier restore` with the same --data");
    new.http.await_status_and_body("/ready", 503, "tier restore");
    drop(new);
    fixture.run_on("new", "tier restore", 0, "next offset 4");
    assert!(!fixture.path("new/users").exists() && fixture.path("new/users.old-1").exists());
    fixture.run_on("new", "tier restore", 1, "is not empty");
    let mut new = fixture.start_broker("new", "");
    new.send_messages(4..5);
    assert_eq!(new.verify_messages_and_get_end_offset(0), 5);
}
