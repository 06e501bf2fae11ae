//! Tests the credential files, the catalog and pending deletions of a tiered broker after lost
//! files and kills.

use std::fs;

use corelog_testkit::wait::until;

use super::TierFixture;
use crate::accounts::{SECRET, create_user};
use crate::client::Client;

#[test]
fn lost_or_damaged_credentials_are_reported_and_come_back_at_the_next_start() {
    let fixture = TierFixture::new();
    let mut run = fixture.start("data", "");
    let copy = fixture.path("data/catalog.tier");
    until("saved", || copy.exists(), |exists| *exists);
    let older = fs::read(&copy).unwrap();
    create_user(&mut run.client, "alice", &[0]).expect_ok();
    fixture.await_user_in_catalog("alice");
    let paths = ["data/users", "data/root-password"].map(|name| fixture.path(name));
    let contents = || paths.each_ref().map(|path| fs::read(path).unwrap());
    let before = contents();
    for (lost, damaged, state) in [(0, 1, "current"), (1, 0, "lost"), (0, 1, "older")] {
        fs::remove_file(&paths[lost]).unwrap();
        fs::write(&paths[damaged], b"\xffjunk").unwrap();
        run.await_value("lost_files", 2);
        run.await_value("catalog_current", 1);
        run.http.await_get("/ready", 503, "credential file");
        drop(run);
        match state {
            "lost" => fs::remove_file(&copy).unwrap(),
            "older" => fs::write(&copy, &older).unwrap(),
            _ => {}
        }
        run = fixture.start("data", "");
        assert_eq!(contents(), before);
        Client::connect(run.listen).log_in_with("1.0", &["alice", SECRET]).expect_ok();
    }
}

#[test]
fn a_lost_catalog_fails_readiness_and_names_the_remedy() {
    let fixture = TierFixture::new();
    drop(fixture.start_filled(5));
    fs::remove_file(fixture.path("data/catalog.redb")).unwrap();
    fs::remove_dir_all(fixture.path("data/streams")).unwrap();
    let run = fixture.start("data", "");
    run.await_value("catalog_outdated", 1);
    run.http.await_get("/ready", 503, "tier restore");
    run.program.await_log("tier_catalog_outdated");
    fixture.restore("new").run().success();
    drop(run);
    assert_eq!(fixture.start("new", "").verify_from(0), 4);
}

#[test]
fn a_tier_confirmation_made_before_startup_is_not_requested_again() {
    let fixture = TierFixture::new();
    drop(fixture.start_filled(5));
    fs::write(fixture.path("data/tier-owner.origin"), "junk").unwrap();
    fs::create_dir(fixture.path("data/tier-confirm")).unwrap();
    let log = fixture.start("data", "").program.await_log("tier_confirmed");
    assert!(!log.contains("tier_unconfirmed"), "{log}");
}

#[test]
fn a_deletion_survives_kills_before_and_after_its_publication() {
    let mut fixture = TierFixture::new();
    drop(fixture.start_filled(5));
    let unmounted = fixture.path("unmounted").display().to_string();
    let url = std::mem::replace(&mut fixture.url, unmounted);
    let (delete_stream, stream_0) = (130, [1, 4, 0, 0, 0, 0]);
    fixture.start("data", "").client.execute(delete_stream, &stream_0).expect_ok();
    fixture.url = url;
    for (grace, pending) in [("1h", 1), ("1h", 1), ("1s", 0), ("1h", 0)] {
        let run = fixture.start("data", &format!("--tier-delete-after {grace}"));
        run.await_value("catalog_current", 1);
        run.await_value("ended_partitions", pending);
        run.await_value("catalog_current", 1);
        run.await_value("catalog_errors_total", 0);
    }
}
