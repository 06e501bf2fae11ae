//! Tests the credential files, the catalog and pending deletions of a tiered broker after lost
//! files and kills.

use std::fs;

use corelog_testkit::wait::until;

use super::TierFixture;
use crate::accounts::{USER_PASSWORD, create_user};
use crate::client::Client;
use crate::launch::ExpectExit;

#[test]
fn lost_or_damaged_user_and_password_files_are_reported_and_restored_at_the_next_start() {
    let fixture = TierFixture::new();
    let mut run = fixture.start_broker("data", "");
    let copy = fixture.path("data/catalog.tier");
    until("saved", || copy.exists(), |exists| *exists);
    let older = fs::read(&copy).unwrap();
    create_user(&mut run.client, "alice", &[0]).expect_ok();
    fixture.await_user_in_bucket_catalog_copy("alice");
    let paths = ["data/users", "data/root-password"].map(|name| fixture.path(name));
    let contents = || paths.each_ref().map(|path| fs::read(path).unwrap());
    let before = contents();
    for (lost, damaged, state) in [(0, 1, "current"), (1, 0, "lost"), (0, 1, "older")] {
        fs::remove_file(&paths[lost]).unwrap();
        fs::write(&paths[damaged], b"\xffjunk").unwrap();
        run.await_tier_metric("lost_files", 2);
        run.await_tier_metric("catalog_current", 1);
        run.http.await_status_and_body("/ready", 503, "credential file");
        drop(run);
        match state {
            "lost" => fs::remove_file(&copy).unwrap(),
            "older" => fs::write(&copy, &older).unwrap(),
            _ => {}
        }
        run = fixture.start_broker("data", "");
        assert_eq!(contents(), before);
        Client::connect(run.listen).log_in_as(&["alice", USER_PASSWORD]).expect_ok();
    }
}

#[test]
fn a_lost_catalog_fails_readiness_and_names_the_remedy() {
    let fixture = TierFixture::new();
    drop(fixture.start_with_evicted_messages(5));
    fs::remove_file(fixture.path("data/catalog.redb")).unwrap();
    fs::remove_dir_all(fixture.path("data/streams")).unwrap();
    let run = fixture.start_broker("data", "");
    run.await_tier_metric("catalog_outdated", 1);
    run.http.await_status_and_body("/ready", 503, "tier restore");
    run.process.await_log("tier_catalog_outdated");
    fixture.restore_command("new").expect_exit(0, "");
    drop(run);
    assert_eq!(fixture.start_broker("new", "").verify_messages_and_get_end_offset(0), 4);
}

#[test]
fn bucket_ownership_confirmed_before_startup_is_never_logged_as_unconfirmed() {
    let fixture = TierFixture::new();
    drop(fixture.start_with_evicted_messages(5));
    fs::write(fixture.path("data/tier-owner.origin"), "junk").unwrap();
    fs::create_dir(fixture.path("data/tier-confirm")).unwrap();
    let log = fixture.start_broker("data", "").process.await_log("tier_confirmed");
    assert!(!log.contains("tier_unconfirmed"), "{log}");
}

#[test]
fn a_stream_deletion_completes_in_the_bucket_despite_an_outage_and_repeated_kills() {
    let mut fixture = TierFixture::new();
    drop(fixture.start_with_evicted_messages(5));
    let unmounted = fixture.path("unmounted").display().to_string();
    let url = std::mem::replace(&mut fixture.bucket_url, unmounted);
    let delete_stream = 130;
    let stream_0 = [1, 4, 0, 0, 0, 0];
    fixture.start_broker("data", "").client.execute(delete_stream, &stream_0).expect_ok();
    fixture.bucket_url = url;
    for (grace, pending) in [("1h", 1), ("1h", 1), ("1s", 0), ("1h", 0)] {
        let run = fixture.start_broker("data", &format!("--tier-delete-after {grace}"));
        run.await_tier_metric("catalog_current", 1);
        run.await_tier_metric("ended_partitions", pending);
        run.await_tier_metric("catalog_current", 1);
        run.await_tier_metric("catalog_errors_total", 0);
    }
}
