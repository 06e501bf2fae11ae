//! Tests `losses`, `tier claim` and `tier discard` on the broker executable.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use corelog_testkit::broker::Signal;
use corelog_testkit::wait::until;

use super::{RunningBroker, STATUS_CANNOT_READ, TierFixture};
use crate::messages::{DURABLE_1_MIB_SEGMENTS, PollFrom, poll_to_end};

const PARTITION_DIR: &str = "data/streams/0/topics/0/partitions/0";

/// Returns a fixture whose bucket is a directory, even when the other tests use S3.
fn fixture_with_directory_bucket() -> TierFixture {
    let fixture = TierFixture::new();
    TierFixture { bucket_url: fixture.path("cold").display().to_string(), ..fixture }
}

fn fixture_without_tiering() -> TierFixture {
    TierFixture { bucket_url: "off".to_owned(), ..TierFixture::new() }
}

fn segment_path(fixture: &TierFixture, base: u64) -> PathBuf {
    fixture.path(&format!("{PARTITION_DIR}/{base:020}.log"))
}

fn bucket_object_paths(fixture: &TierFixture, extension: &str) -> Vec<PathBuf> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().map(|it| it.unwrap().path());
    let mut all: Vec<_> = list(fixture.path("cold")).flat_map(list).collect();
    all.retain(|path| path.extension().is_some_and(|it| it == extension));
    all.sort();
    all
}

/// Damages the `nth` message of a segment.
fn corrupt_message(path: &Path, nth: u64) {
    File::options()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(b"x", nth * (256 << 10) + 9_000)
        .unwrap();
}

/// Polls until an error or an empty reply. Returns the offsets received and the last status.
fn poll_offsets_and_final_status(broker: &mut RunningBroker) -> (Vec<u64>, u32) {
    let (messages, status) = poll_to_end(0, 0, |body| broker.client.query(100, body));
    (messages.into_iter().map(|(offset, _)| offset).collect(), status)
}

#[test]
fn polls_skip_lost_messages_only_after_the_operator_accepts_their_loss() {
    let fixture = fixture_without_tiering();
    let mut broker = fixture.start_broker("data", "");
    broker.client.create_test_topic(1, DURABLE_1_MIB_SEGMENTS);
    broker.send_messages(0..14);
    drop(broker);
    let mut broker = fixture.start_broker("data", "");
    [(0, 0), (0, 2), (12, 1)]
        .into_iter()
        .for_each(|(base, nth)| corrupt_message(&segment_path(&fixture, base), nth));
    let damaged = fs::read(segment_path(&fixture, 0)).unwrap();
    fixture.run("losses", 0, "Add --full");
    fs::remove_file(segment_path(&fixture, 4)).unwrap();
    fixture.run("losses --full", 1, "unresolved losses: 4");
    fixture.run("losses", 1, "4 to 7 (4 in all)\n  cause:        missing on the disk");
    fixture.run("losses --accept all", 1, "nothing was accepted");
    fixture.run("losses --accept 0/0/0:0-0,0/0/0:1-1 --yes", 1, "no loss has the id");
    assert_eq!(poll_offsets_and_final_status(&mut broker), (vec![], STATUS_CANNOT_READ));

    fixture.run("losses --accept 0/0/0:0-0 --yes", 0, "Accepted 0/0/0:0-0.");
    assert_eq!(poll_offsets_and_final_status(&mut broker), (vec![1], STATUS_CANNOT_READ));
    fixture.run("losses --accept all --yes", 0, "Accepted 0/0/0:13-13.");
    broker.send_messages(14..15);
    for _ in 0..2 {
        assert_eq!(
            poll_offsets_and_final_status(&mut broker),
            (vec![1, 3, 8, 9, 10, 11, 12, 14], 0)
        );
        assert_eq!(broker.client.poll(0, PollFrom::Timestamp(1), 1).messages[0].0, 1);
        broker.http.await_metric_value("corelog_damaged_segments", 0.0);
        fixture.run("scrub", 0, "damaged: 0");
        drop(broker);
        broker = fixture.start_broker("data", "");
    }
    assert!(fs::read(segment_path(&fixture, 0)).unwrap() == damaged);
}

#[test]
fn a_list_without_the_damage_of_unread_partitions_says_how_to_complete_it() {
    let fixture = fixture_without_tiering();
    let mut broker = fixture.start_broker("data", "");
    broker.client.create_test_topic(2, &[("segment_size", "1MiB")]);
    broker.send_messages(0..5);
    for offset in 0..5 {
        let payload = super::quarter_segment_payload(offset);
        broker.client.send_ok(1, &[&payload]);
    }
    broker.process.terminate();
    let first = segment_path(&fixture, 0);
    corrupt_message(&first, 0);
    corrupt_message(&first.parent().unwrap().with_file_name(format!("1/{:020}.log", 0)), 0);
    let mut broker = fixture.start_broker("data", "");
    assert_eq!(poll_offsets_and_final_status(&mut broker), (vec![], STATUS_CANNOT_READ));
    let known = fixture.run("losses", 1, "unresolved losses: 1");
    assert!(known.contains("may be partial") && known.contains("Add --full"), "{known}");
    let all = fixture.run("losses --full", 1, "unresolved losses: 2");
    assert!(!all.contains("may be partial"), "{all}");
}

#[test]
fn a_running_broker_can_accept_the_loss_of_a_directory() {
    let fixture = fixture_without_tiering();
    let mut broker = fixture.start_broker("data", "");
    broker.client.create_test_topic(1, &[]);
    broker.send_messages(0..2);
    drop(broker);
    fs::remove_dir_all(fixture.path(PARTITION_DIR)).unwrap();
    fixture.run("losses", 1, "any from 0 on");
    assert!(!fixture.path(PARTITION_DIR).exists());
    let mut broker = fixture.start_broker("data", "");
    broker.http.await_status_and_body("/ready", 503, "corelog-broker losses");
    fixture.run("losses --accept 0/0/0 --yes", 0, "Accepted 0/0/0.");
    broker.send_messages(0..1);
    assert_eq!(broker.verify_messages_and_get_end_offset(0), 1);
}

#[test]
fn polls_skip_accepted_losses_in_evicted_segments_also_after_a_backup_or_restore() {
    let setup = fixture_with_directory_bucket();
    let rest = (vec![0, 2, 3, 8, 9, 10, 11, 12], 0);
    drop(setup.start_with_evicted_messages(13));
    corrupt_message(&bucket_object_paths(&setup, "log")[0], 1);
    fs::remove_file(&bucket_object_paths(&setup, "log")[1]).unwrap();
    setup.run("backup failed", 1, "corelog-broker losses");
    fs::create_dir(setup.path("foreign")).unwrap();
    fs::copy(setup.path("cold/catalog"), setup.path("foreign/catalog")).unwrap();
    setup.run("losses --tier off", 1, "name its bucket");
    setup.run("losses --full --accept all --yes --tier ./foreign", 1, "restore access");

    let catalog = fs::read(setup.path("cold/catalog")).unwrap();
    setup.run("losses --full", 1, "unresolved losses: 2");
    setup.run("losses --accept 0/0/0:1-1 --yes", 0, "Accepted");
    assert!(
        fs::read(setup.path("cold/catalog")).unwrap() == catalog,
        "an offline command must not write to the bucket"
    );
    let mut broker = setup.start_broker("data", "");
    assert_eq!(poll_offsets_and_final_status(&mut broker), (vec![0, 2, 3], STATUS_CANNOT_READ));
    setup.run("losses --accept all --yes", 0, "Accepted 0/0/0:4-7.");
    assert_eq!(poll_offsets_and_final_status(&mut broker), rest);
    until("two gaps", || bucket_object_paths(&setup, "gap"), |gaps| gaps.len() == 2);
    broker.await_tier_metric("damaged_objects", 0);
    setup.run("backup whole", 0, "backup complete");
    drop(broker);
    assert_eq!(poll_offsets_and_final_status(&mut setup.start_broker("whole", "--tier off")), rest);

    setup.run("tier hand-over", 0, "tier restore");
    setup.run_on("new", "tier restore", 0, "Restored 1");
    let mut broker = setup.start_broker("new", "");
    assert_eq!(poll_offsets_and_final_status(&mut broker), rest);
    broker.await_tier_metric("catalog_current", 1);
    setup.run_on("new", "scrub", 0, "damaged: 0");
    assert!(!broker.process.terminate().contains("object_lost"));
}

#[test]
fn damage_that_the_bucket_can_repair_is_not_a_loss() {
    let setup = fixture_with_directory_bucket();
    drop(setup.start_with_evicted_messages(5));
    let mut broker = setup.start_broker("data", "--tier-local-bytes 1GiB");
    broker.send_messages(5..10);
    broker.await_tier_metric_above("remote_bytes", 2 << 20);
    corrupt_message(&segment_path(&setup, 4), 1);
    corrupt_message(&segment_path(&setup, 4), 2);
    corrupt_message(&bucket_object_paths(&setup, "log")[1], 2);
    let listed = "6 to 6 (1 in all)\n  cause:        corrupt or unreadable on the disk\n  other copies: bucket (damaged too)";
    setup.run("losses --full --accept all --yes", 0, listed);
    drop(broker);
    assert_eq!(
        poll_offsets_and_final_status(&mut setup.start_broker("data", "")),
        (vec![0, 1, 2, 3, 4, 5, 7, 8, 9], 0)
    );
}

#[test]
fn the_tier_claim_command_takes_ownership_of_an_empty_bucket() {
    let setup = fixture_with_directory_bucket();
    let broker = setup.start_with_evicted_messages(1);
    broker.await_tier_metric("catalog_current", 1);
    drop(broker);
    fs::remove_dir_all(setup.path("cold")).unwrap();
    setup.run("tier discard", 1, "add --yes");
    setup.run_on("typo", "tier claim", 1, "typo");
    setup.run("tier claim", 0, "Restart the broker");
    let broker = setup.start_broker("data", "");
    broker.await_tier_metric("catalog_current", 1);
}

#[test]
fn the_record_of_an_accepted_loss_is_removed_once_the_lost_bucket_object_is_put_back() {
    let setup = fixture_with_directory_bucket();
    let broker = setup.start_with_evicted_messages(5);
    let object = bucket_object_paths(&setup, "log").remove(0);
    let intact = fs::read(&object).unwrap();
    fs::remove_file(&object).unwrap();
    setup.run("losses --full --accept all --yes", 0, "Accepted 0/0/0:0-3.");
    until("recorded", || bucket_object_paths(&setup, "gap"), |gaps| gaps.len() == 1);
    fs::write(&object, intact).unwrap();
    setup.run("scrub", 0, "damaged: 0");
    until("withdrawn", || bucket_object_paths(&setup, "gap"), Vec::is_empty);
    drop(broker);
    corrupt_message(&object, 1);
    assert_eq!(
        poll_offsets_and_final_status(&mut setup.start_broker("data", "")),
        (vec![0], STATUS_CANNOT_READ)
    );
}

const ACCEPT_ALL_LOSSES_FLAGS: &str = "losses --accept all --yes";

fn rename_fixture_path(fixture: &TierFixture, from: &str, to: &str) {
    fs::rename(fixture.path(from), fixture.path(to)).unwrap();
}

/// Returns a fixture with tiering off, whose partition holds `messages` messages. Its broker is
/// stopped.
fn untiered_fixture_with_messages(segment_size: &str, messages: u64) -> TierFixture {
    let fixture = fixture_without_tiering();
    let mut broker = fixture.start_broker("data", "");
    let options = [("segment_size", segment_size), ("durability", "persisted")];
    broker.client.create_test_topic(1, &options);
    broker.send_messages(0..messages);
    broker.process.terminate();
    fixture
}

#[test]
fn accepting_the_loss_of_a_partition_directory_requires_access_to_the_right_bucket() {
    let setup = fixture_with_directory_bucket();
    drop(setup.start_with_evicted_messages(9));
    fs::remove_dir_all(setup.path(PARTITION_DIR)).unwrap();
    fs::create_dir(setup.path("typo")).unwrap();
    setup.run(
        &format!("{ACCEPT_ALL_LOSSES_FLAGS} --tier ./typo"),
        1,
        "not this directory's bucket",
    );
    let broker = setup.start_broker("data", "--tier off");
    setup.run(ACCEPT_ALL_LOSSES_FLAGS, 1, "restart with --tier");
    drop(broker);
    rename_fixture_path(&setup, "cold", "unmounted");
    fs::create_dir(setup.path("cold")).unwrap();
    let mut broker = setup.start_broker("data", "");
    setup.run(ACCEPT_ALL_LOSSES_FLAGS, 1, "the store is mounted");
    assert!(!setup.path(PARTITION_DIR).exists());

    rename_fixture_path(&setup, "unmounted", "cold");
    setup.run(ACCEPT_ALL_LOSSES_FLAGS, 0, "any from 8 on");
    broker.send_messages(8..9);
    assert_eq!(broker.verify_messages_and_get_end_offset(0), 9);
}

#[test]
fn accepting_the_loss_of_both_a_partition_and_the_bucket_requires_tier_claim_first() {
    let setup = fixture_with_directory_bucket();
    drop(setup.start_with_evicted_messages(5));
    [PARTITION_DIR, "cold"].iter().for_each(|it| fs::remove_dir_all(setup.path(it)).unwrap());
    setup.run(ACCEPT_ALL_LOSSES_FLAGS, 1, "run `corelog-broker tier claim` and restart");
    setup.run("tier claim", 0, "Restart");
    let mut broker = setup.start_broker("data", "");
    broker.await_tier_metric("catalog_current", 1);
    setup.run(ACCEPT_ALL_LOSSES_FLAGS, 0, "Accepted 0/0/0.");
    broker.send_messages(0..1);
}

#[test]
fn after_a_partitions_loss_is_accepted_sends_resume_only_if_the_same_bucket_is_configured() {
    let setup = fixture_with_directory_bucket();
    drop(setup.start_with_evicted_messages(9));
    fs::remove_dir_all(setup.path(PARTITION_DIR)).unwrap();
    setup.run(ACCEPT_ALL_LOSSES_FLAGS, 0, "any from 8 on");
    for tier in ["off".to_owned(), setup.path("typo").display().to_string()] {
        let mut broker = setup.start_broker("data", &format!("--tier {tier}"));
        assert_ne!(broker.client.send_to(0, &["refused"]).status(), 0);
    }
    let mut broker = setup.start_broker("data", "");
    broker.send_messages(8..9);
    assert_eq!(broker.verify_messages_and_get_end_offset(0), 9);
    assert!(!setup.path(PARTITION_DIR).join("accept-loss").exists());
}

#[test]
fn sends_after_an_altered_one_above_the_mark_keep_their_offsets() {
    let fixture = untiered_fixture_with_messages("16MiB", 2);
    let manifest = fixture.path(PARTITION_DIR).join("manifest");
    let earlier_mark = fs::read(&manifest).unwrap();
    fixture.start_broker("data", "").send_messages(2..6);
    fs::write(&manifest, &earlier_mark).unwrap();
    corrupt_message(&segment_path(&fixture, 0), 3);
    let mut broker = fixture.start_broker("data", "");
    assert_eq!(poll_offsets_and_final_status(&mut broker), (vec![0, 1, 2], 4011));
    broker.send_messages(6..7);
    fixture.run(ACCEPT_ALL_LOSSES_FLAGS, 0, "Accepted 0/0/0:3-3.");
    assert_eq!(poll_offsets_and_final_status(&mut broker), (vec![0, 1, 2, 4, 5, 6], 0));
}

#[test]
fn a_tail_truncated_by_recovery_is_listed_as_a_loss_until_the_operator_accepts_it() {
    let fixture = untiered_fixture_with_messages("16MiB", 2);
    let manifest = fixture.path(PARTITION_DIR).join("manifest");
    let earlier_mark = fs::read(&manifest).unwrap();
    for first in ["losses --full", "backup backup"] {
        fixture.start_broker("data", "").send_messages(2..6);
        fs::write(&manifest, &earlier_mark).unwrap();
        (2..6).for_each(|nth| corrupt_message(&segment_path(&fixture, 0), nth));
        match first {
            "losses --full" => fixture.run(first, 1, ": truncated"),
            _ => fixture.run(first, 0, "tail_altered"),
        };
        fixture.run("losses", 1, "truncated 4 or more messages");
        let _broker = fixture.start_broker("data", "");
        fixture.run("losses --accept 0/0/0:2-end --yes", 0, "Accepted 0/0/0:2-end.");
        fixture.run("losses", 0, "No unresolved loss");
    }
    // Put a damaged copy of messages that the log still has into the quarantine, as recovery does
    // when it restores a batch from the journal. Such a copy must not count as a loss.
    let copy = fixture.path(&format!("{PARTITION_DIR}/quarantine/{:020}.altered", 0));
    assert!(copy.with_file_name(format!("{:020}.log.accepted.1", 2)).exists());
    fs::copy(segment_path(&fixture, 0), &copy).unwrap();
    corrupt_message(&copy, 0);
    fixture.run("losses", 0, "No unresolved loss");
}

#[test]
fn the_hand_over_command_fails_until_the_loss_of_a_truncated_tail_is_accepted() {
    let mut fixture = untiered_fixture_with_messages("16MiB", 2);
    let manifest = fixture.path(PARTITION_DIR).join("manifest");
    let earlier_mark = fs::read(&manifest).unwrap();
    fixture.start_broker("data", "").send_messages(2..6);
    fs::write(&manifest, &earlier_mark).unwrap();
    (2..6).for_each(|nth| corrupt_message(&segment_path(&fixture, 0), nth));
    fixture.bucket_url = fixture.path("cold").display().to_string();
    // The first `tier hand-over` runs recovery, which truncates the tail. The second must still fail,
    // because the loss has not been accepted.
    for expected in ["truncated 4 or more messages", "corelog-broker losses"] {
        fixture.run("tier hand-over", 1, expected);
    }
    fixture.run(ACCEPT_ALL_LOSSES_FLAGS, 0, "Accepted 0/0/0:2-end.");
    fixture.run("tier hand-over", 0, "all 1 partitions");
}

#[test]
fn accepting_a_loss_is_refused_once_the_missing_files_are_put_back() {
    let fixture = untiered_fixture_with_messages("1MiB", 13);
    for lost in [segment_path(&fixture, 4), fixture.path(PARTITION_DIR)] {
        fs::rename(&lost, fixture.path("away")).unwrap();
        let broker = fixture.start_broker("data", "");
        fixture.run("losses --full", 1, "unresolved losses: 1");
        fs::rename(fixture.path("away"), &lost).unwrap();
        fixture.run(ACCEPT_ALL_LOSSES_FLAGS, 1, "files are back; restart the broker");
        drop(broker);
        assert_eq!(fixture.start_broker("data", "").verify_messages_and_get_end_offset(0), 13);
        fixture.run("losses", 0, "No unresolved loss");
    }
}

#[test]
fn accepting_a_loss_at_a_dangling_symlink_fails_and_advises_removing_the_link() {
    for link in [PARTITION_DIR, "data/streams/0"] {
        let fixture = untiered_fixture_with_messages("1MiB", 1);
        let link = fixture.path(link);
        fs::remove_dir_all(&link).unwrap();
        std::os::unix::fs::symlink(fixture.path("volume/gone"), &link).unwrap();
        let mut broker = fixture.start_broker("data", "");
        fixture.run(ACCEPT_ALL_LOSSES_FLAGS, 1, &format!("remove the link {})", link.display()));
        fs::remove_file(&link).unwrap();
        fixture.run(ACCEPT_ALL_LOSSES_FLAGS, 0, "Accepted 0/0/0.");
        broker.send_messages(0..1);
    }
}

#[test]
fn the_losses_command_times_out_on_an_unresponsive_object_store() {
    let (fixture, _silent) = super::fixture_with_unresponsive_store();
    let command = format!("{ACCEPT_ALL_LOSSES_FLAGS} --full --timeout 200ms");
    fixture.run(&command, 1, "not verified: the store does not respond");
    let _broker = fixture.start_broker("data", "");
    fixture.run(&command, 1, "not verified: 1");
}

#[test]
fn the_tier_discard_command_is_refused_unless_the_local_catalog_was_reported_outdated() {
    let setup = fixture_with_directory_bucket();
    drop(setup.start_with_evicted_messages(1));
    setup.run("tier discard --yes", 1, "nothing to discard");
    assert!(!setup.path("data/tier-discard").exists());
    fs::remove_file(setup.path("data/catalog.redb")).unwrap();
    fs::remove_dir_all(setup.path("data/streams")).unwrap();
    let broker = setup.start_broker("data", "");
    broker.process.await_log("tier_catalog_outdated");
    drop(broker);
    setup.run("tier discard", 1, "only the bucket has: 1");
    setup.run("tier discard --yes", 0, "Recorded");
    setup.start_broker("data", "").await_tier_metric("catalog_current", 1);
    setup.run("tier discard --yes", 1, "nothing to discard");
}

#[test]
fn a_missing_bucket_object_is_not_listed_as_a_loss_if_the_local_segment_exists() {
    let setup = fixture_with_directory_bucket();
    drop(setup.start_with_evicted_messages(5));
    fs::rename(&bucket_object_paths(&setup, "log")[0], segment_path(&setup, 0)).unwrap();
    setup.run(&format!("{ACCEPT_ALL_LOSSES_FLAGS} --full"), 1, "files are back");
    assert_eq!(setup.start_broker("data", "").verify_messages_and_get_end_offset(0), 5);
}

#[test]
fn polls_succeed_after_a_corrupt_segment_is_replaced_and_the_losses_command_verifies_it() {
    let fixture = untiered_fixture_with_messages("1MiB", 5);
    fs::copy(segment_path(&fixture, 0), fixture.path("sound")).unwrap();
    corrupt_message(&segment_path(&fixture, 0), 0);
    let mut broker = fixture.start_broker("data", "");
    assert_eq!(poll_offsets_and_final_status(&mut broker), (vec![], STATUS_CANNOT_READ));
    fs::rename(fixture.path("sound"), segment_path(&fixture, 0)).unwrap();
    fixture.run("losses", 0, "No unresolved loss");
    assert_eq!(broker.verify_messages_and_get_end_offset(0), 5);
}

#[test]
fn a_second_truncation_at_the_same_offset_keeps_the_first_loss_listed() {
    let fixture = untiered_fixture_with_messages("16MiB", 2);
    let manifest = fixture.path(PARTITION_DIR).join("manifest");
    let mut copies = Vec::new();
    let earlier_mark = fs::read(&manifest).unwrap();
    let copy =
        |name| fs::read(fixture.path(&format!("{PARTITION_DIR}/quarantine/{:020}.{name}", 2)));
    for _ in 0..2 {
        fixture.start_broker("data", "").send_messages(2..3);
        fs::write(&manifest, &earlier_mark).unwrap();
        corrupt_message(&segment_path(&fixture, 0), 2);
        fixture.run("losses", 1, "truncated 1 or more messages");
        copies.push(copy("altered").unwrap());
    }
    assert!(copies[0] != copies[1] && copy("log.altered.0").unwrap() == copies[0]);
    // Make the second quarantined file match the log, as if its messages had been restored from the
    // journal. Only the first quarantined file then holds lost messages.
    fixture.start_broker("data", "").send_messages(2..3);
    let second = fixture.path(&format!("{PARTITION_DIR}/quarantine/{:020}.altered", 2));
    fs::copy(segment_path(&fixture, 0), second).unwrap();
    fixture.run("losses", 1, "log.altered.0");
    fixture.run(ACCEPT_ALL_LOSSES_FLAGS, 0, "Accepted 0/0/0:2-end.");
    fixture.run("losses", 0, "No unresolved loss");
    assert!(copy("log.accepted.0").unwrap() == copies[0]);
}

#[test]
fn a_pending_tier_discard_command_is_cancelled_if_the_local_catalog_is_replaced() {
    let setup = fixture_with_directory_bucket();
    drop(setup.start_with_evicted_messages(1));
    rename_fixture_path(&setup, "data/catalog.redb", "catalog");
    rename_fixture_path(&setup, "data/streams", "streams");
    setup.start_broker("data", "").process.await_log("tier_catalog_outdated");
    setup.run("tier discard --yes", 0, "Recorded");
    rename_fixture_path(&setup, "catalog", "data/catalog.redb");
    rename_fixture_path(&setup, "streams", "data/streams");
    drop(setup.start_broker("data", "--tier off"));
    assert!(!setup.path("data/tier-discard").exists());
}

/// Removes `path` under a running broker and follows each remedy that `/ready` names. Returns the
/// offsets that a consumer gets after one more send.
fn offsets_served_after_removing_path_while_running(path: &str, flags: &str) -> Vec<u64> {
    let fixture = untiered_fixture_with_messages("8MiB", 1);
    let mut broker = fixture.start_broker("data", flags);
    if !flags.is_empty() {
        broker.http.await_metric_value("corelog_journal_active", 1.0);
    }
    rename_fixture_path(&fixture, path, "away");
    broker.http.await_status_and_body("/ready", 503, "move the original back");
    broker.process.await_log("files_removed");
    rename_fixture_path(&fixture, "away", path);
    broker.http.await_status_and_body("/ready", 200, "");
    broker.process.await_log("files_returned");
    broker.send_messages(1..2);

    rename_fixture_path(&fixture, path, "away");
    broker.http.await_status_and_body("/ready", 503, "restart and then accept any loss");
    assert_eq!(broker.client.send_to(0, &["refused"]).status(), 1);
    fixture.run(ACCEPT_ALL_LOSSES_FLAGS, 1, "restart and then accept any loss");
    broker.process.signal(Signal::TERM);
    broker.process.wait();
    let broker = fixture.start_broker("data", flags);
    // The clean stop has recorded that the journal was drained.
    let result = if path.ends_with("journal") { "No unresolved loss" } else { "Accepted" };
    fixture.run(ACCEPT_ALL_LOSSES_FLAGS, 0, result);
    drop(broker);
    let mut broker = fixture.start_broker("data", flags);
    broker.http.await_status_and_body("/ready", 200, "");
    broker.send_messages(2..3);
    poll_offsets_and_final_status(&mut broker).0
}

#[test]
fn a_topic_directory_that_is_removed_while_running_is_a_reported_loss() {
    assert_eq!(
        offsets_served_after_removing_path_while_running("data/streams/0/topics/0", ""),
        [0]
    );
}

#[test]
fn the_offsets_of_a_segment_that_is_removed_while_running_are_not_reused() {
    assert_eq!(
        offsets_served_after_removing_path_while_running(
            &format!("{PARTITION_DIR}/{:020}.log", 0),
            ""
        ),
        [2]
    );
}

#[test]
fn a_journal_that_is_removed_while_running_loses_no_message() {
    assert_eq!(
        offsets_served_after_removing_path_while_running(
            "data/journal",
            "--journal --journal-bytes 1MiB"
        ),
        [0, 1, 2]
    );
}
