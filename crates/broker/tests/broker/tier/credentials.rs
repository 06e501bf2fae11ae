//! The credential files, the catalog and its deletions, after losses and kills.

use std::fs;

use corelog_testkit::wait::until;

use super::Place;
use crate::accounts::{SECRET, create_user};
use crate::client::Client;

#[test]
fn lost_or_damaged_credentials_are_reported_and_come_back_at_the_next_start() {
    let place = Place::new();
    let mut run = place.start("data", "");
    let copy = place.path("data/catalog.tier");
    until("saved", || copy.exists(), |exists| *exists);
    let older = fs::read(&copy).unwrap();
    create_user(&mut run.client, "alice", &[0]).done();
    place.await_published("alice");
    let paths = ["data/users", "data/root-password"].map(|name| place.path(name));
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
        run = place.start("data", "");
        assert_eq!(contents(), before);
        Client::connect(run.listen).log_in_with("1.0", &["alice", SECRET]).done();
    }
}

#[test]
fn a_lost_catalog_fails_readiness_with_its_remedies() {
    let place = Place::new();
    drop(place.filled(5));
    fs::remove_file(place.path("data/catalog.redb")).unwrap();
    fs::remove_dir_all(place.path("data/streams")).unwrap();
    let run = place.start("data", "");
    run.await_value("catalog_outdated", 1);
    run.http.await_get("/ready", 503, "tier restore");
    run.program.await_log("tier_catalog_outdated");
    place.restore("new").run().success();
    drop(run);
    assert_eq!(place.start("new", "").check(0), 4);
}

#[test]
fn a_confirmation_before_the_start_is_not_requested_again() {
    let place = Place::new();
    drop(place.filled(5));
    fs::write(place.path("data/tier-owner.origin"), "junk").unwrap();
    fs::create_dir(place.path("data/tier-confirm")).unwrap();
    let log = place.start("data", "").program.await_log("tier_confirmed");
    assert!(!log.contains("tier_unconfirmed"), "{log}");
}

#[test]
fn a_deletion_survives_kills_before_and_after_its_publication() {
    let mut place = Place::new();
    drop(place.filled(5));
    let unmounted = place.path("unmounted").display().to_string();
    let url = std::mem::replace(&mut place.url, unmounted);
    let (delete_stream, stream_0) = (130, [1, 4, 0, 0, 0, 0]);
    place.start("data", "").client.ask(delete_stream, &stream_0).done();
    place.url = url;
    for (grace, pending) in [("1h", 1), ("1h", 1), ("1s", 0), ("1h", 0)] {
        let run = place.start("data", &format!("--tier-delete-after {grace}"));
        run.await_value("catalog_current", 1);
        run.await_value("ended_partitions", pending);
        run.await_value("catalog_current", 1);
        run.await_value("catalog_errors_total", 0);
    }
}
