//! `--take-over`, `--hand-over` and `--restore --read-only` with the program.

use std::fs;

use super::{KEYS, Place};
use crate::accounts::{SECRET, create_user};
use crate::client::Client;
use crate::launch::program;
use crate::messages::{block, create, send, to};

/// Runs a command on the directory `data`, and checks its exit status and part of its output.
#[track_caller]
pub(super) fn run(place: &Place, data: &str, flags: &str, status: i32, expected: &str) {
    let launcher = program().dir(&place.dir).args(["--data", data, "--tier", &place.url]);
    let exit = launcher.flags("--shards 1").flags(flags).envs(&KEYS).run().expect(status, expected);
    assert!(!exit.text().contains("tier_not_configured"), "{exit}");
}

#[test]
fn a_killed_broker_is_handed_over_to_a_drill_and_to_its_backup() {
    let place = Place::new();
    let mut former = place.filled(6);
    run(&place, "data", "--backup backup", 0, "backup");
    for command in ["--hand-over", "--take-over"] {
        run(&place, "data", command, 1, "stop the broker");
    }
    former.send(6..10);
    create_user(&mut former.client, "alice", &[0]).done();
    drop(former);
    run(&place, "data", "--hand-over", 0, "0 of 1 partitions verified");
    run(&place, "drill", "--restore --read-only", 0, "next offset 10");
    assert_eq!(place.start("drill", "").check(0), 10);
    run(&place, "data", "--hand-over", 0, "all 1 partitions");

    run(&place, "backup", "--hand-over", 1, "tier take-over");
    run(&place, "backup", "--take-over", 0, "at offset 6, next offset 10");
    assert!(place.path(&format!("backup/streams/0/topics/0/partitions/0/{:020}.log", 10)).exists());
    let mut owner = place.start("backup", "");
    Client::connect(owner.listen).log_in_with("1.0", &["alice", SECRET]).done();
    owner.send(10..15);
    owner.await_above("uploaded_segments_total", 0);
    owner.http.await_get("/ready", 200, "");
    assert_eq!(owner.check(0), 15);
    drop(owner);

    // Only a broker without its bucket assigns these offsets again.
    place.start("data", "--tier off").send(10..11);
    run(&place, "data", "--take-over", 1, "differs from offset 10");
    run(&place, "data", "--take-over --keep-local", 0, "kept the local messages from offset 10");
    assert_eq!(place.start("data", "").check(0), 11);
}

#[test]
fn an_older_directory_refuses_sends_until_it_takes_the_bucket_over() {
    let place = Place::new();
    let mut former = place.filled(5);
    run(&place, "data", "--backup backup", 0, "backup");
    former.send(5..9);
    former.await_value("evicted_segments_total", 2);
    drop(former);
    let mut older = place.start("backup", "");
    older.await_value("fenced", 1);
    assert_ne!(send(&mut older.client, &to(0), &["refused"]).status(), 0);
    older.http.await_get("/ready", 503, "the bucket holds later messages");
    drop(older);
    run(&place, "backup", "--take-over", 0, "next offset 8");
    let mut owner = place.start("backup", "");
    owner.send(8..9);
    assert_eq!(owner.check(0), 9);
}

#[test]
fn a_misplaced_switch_or_a_wrong_path_changes_nothing() {
    let place = Place::new();
    for flags in [
        "--read-only",
        "--keep-local",
        "--self-contained",
        "--take-over --read-only",
        "--restore --keep-local",
        "--hand-over --take-over",
    ] {
        run(&place, "data", &format!("{flags} --print-config"), 2, "Usage");
    }
    for command in ["--hand-over", "--take-over"] {
        run(&place, "data", command, 1, "check --data");
    }
    assert_eq!(fs::read_dir(place.path("")).unwrap().count(), 0);
}

#[test]
fn a_self_contained_backup_needs_no_bucket() {
    let mut place = Place::new();
    drop(place.filled(6));
    run(&place, "data", "--backup backup --self-contained", 0, "backup");
    assert!(place.path("data/catalog.tier").exists());
    place.url = place.path("empty").display().to_string();
    assert_eq!(place.start("backup", "").check(0), 6);
}

#[test]
fn a_new_volume_refuses_sends_until_it_is_restored() {
    const NOT_ACCEPTED: u32 = 58;
    let mut place = Place::new();
    drop(place.filled(6));
    // A store whose catalog cannot be read.
    fs::create_dir(place.path("broken")).unwrap();
    fs::write(place.path("broken/catalog"), "junk").unwrap();
    let broken = place.path("broken").display().to_string();
    let url = std::mem::replace(&mut place.url, broken);
    let mut new = place.start("new", "--journal");
    create(&mut new.client, 1, &block(&[]));
    create_user(&mut new.client, "alice", &[0]).done();
    assert_eq!(send(&mut new.client, &to(0), &["early"]).status(), NOT_ACCEPTED);
    drop(new);

    place.url = url;
    let mut new = place.start("new", "--journal");
    assert_eq!(send(&mut new.client, &to(0), &["early"]).status(), NOT_ACCEPTED);
    new.program.await_log("run `corelog-broker tier restore` with the same --data");
    new.http.await_get("/ready", 503, "tier restore");
    drop(new);
    run(&place, "new", "--restore", 0, "next offset 4");
    assert!(!place.path("new/users").exists() && place.path("new/users.old-1").exists());
    run(&place, "new", "--restore", 1, "is not empty");
    let mut new = place.start("new", "");
    new.send(4..5);
    assert_eq!(new.check(0), 5);
}
