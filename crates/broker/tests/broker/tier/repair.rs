//! `--scrub`, and a lost partition directory, with the program.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use super::Place;
use super::procedures::run;
use crate::messages::{send, to};

const PARTITION: &str = "data/streams/0/topics/0/partitions/0";

#[test]
fn a_scrub_repairs_a_published_segment_and_fails_on_one_without_a_copy() {
    let place = Place::new();
    drop(place.filled(5));
    run(&place, "data", "--scrub", 1, "no broker is running");
    let mut broker = place.start("data", "--tier-local-bytes 1GiB");
    broker.send(5..10);
    broker.await_above("remote_bytes", 2 << 20);
    run(&place, "data", "--scrub", 0, "damaged: 0");
    let damage = |segment: u64| {
        let path = place.path(&format!("{PARTITION}/{segment:020}.log"));
        File::options().write(true).open(path).unwrap().write_all_at(b"x", 1_000).unwrap();
    };
    damage(4);
    run(&place, "data", "--scrub", 0, "damaged: 1, repaired: 1");
    assert_eq!(broker.check(0), 10);
    damage(8);
    run(&place, "data", "--scrub", 1, "damaged: 1, repaired: 0");
    broker.http.await_value("corelog_scrub_damaged_total", 2.0);
    broker.http.await_value("corelog_damaged_segments", 1.0);
}

#[test]
fn a_lost_directory_is_served_from_the_bucket_and_readiness_names_the_way_on() {
    for flags in ["", "--journal"] {
        let place = Place::new();
        drop(place.filled(10));
        fs::remove_dir_all(place.path(PARTITION)).unwrap();
        let mut broker = place.start("data", flags);
        assert_eq!(broker.check(0), 8);
        assert_ne!(send(&mut broker.client, &to(0), &["refused"]).status(), 0);
        let advice = "corelog-broker losses` to continue at offset 8";
        broker.http.await_get("/ready", 503, advice);
        run(&place, "data", "--losses", 1, "any from 8 on");
        assert!(!place.path(PARTITION).exists());

        run(&place, "data", "--losses --accept all --yes", 0, "restart the broker");
        drop(broker);
        let mut broker = place.start("data", flags);
        broker.send(8..13);
        broker.await_value("evicted_segments_total", 1);
        assert_eq!(broker.check(0), 13);
    }
}
