//! Tests `scrub`, and a lost partition directory, on the broker executable.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use super::TierFixture;

const PARTITION_DIR: &str = "data/streams/0/topics/0/partitions/0";

#[test]
fn a_scrub_repairs_a_damaged_segment_from_the_bucket_and_fails_if_it_was_not_uploaded() {
    let fixture = TierFixture::new();
    drop(fixture.start_with_evicted_messages(5));
    fixture.run("scrub", 1, "no broker is running");
    let mut broker = fixture.start_broker("data", "--tier-local-bytes 1GiB");
    broker.send_messages(5..10);
    broker.await_tier_metric_above("remote_bytes", 2 << 20);
    fixture.run("scrub", 0, "damaged: 0");
    let damage = |segment: u64| {
        let path = fixture.path(&format!("{PARTITION_DIR}/{segment:020}.log"));
        File::options().write(true).open(path).unwrap().write_all_at(b"x", 1_000).unwrap();
    };
    damage(4);
    fixture.run("scrub", 0, "damaged: 1, repaired: 1");
    assert_eq!(broker.verify_messages_and_get_end_offset(0), 10);
    damage(8);
    fixture.run("scrub", 1, "damaged: 1, repaired: 0");
    broker.http.await_metric_value("corelog_scrub_damaged_total", 2.0);
    broker.http.await_metric_value("corelog_damaged_segments", 1.0);
}

#[test]
fn a_lost_directory_is_served_from_the_bucket_and_readiness_names_the_remedy() {
    for flags in ["", "--journal"] {
        let fixture = TierFixture::new();
        drop(fixture.start_with_evicted_messages(10));
        fs::remove_dir_all(fixture.path(PARTITION_DIR)).unwrap();
        let mut broker = fixture.start_broker("data", flags);
        assert_eq!(broker.verify_messages_and_get_end_offset(0), 8);
        assert_ne!(broker.client.send_to(0, &["refused"]).status(), 0);
        let advice = "corelog-broker losses` to continue at offset 8";
        broker.http.await_status_and_body("/ready", 503, advice);
        fixture.run("losses", 1, "any from 8 on");
        assert!(!fixture.path(PARTITION_DIR).exists());

        fixture.run("losses --accept all --yes", 0, "restart the broker");
        drop(broker);
        let mut broker = fixture.start_broker("data", flags);
        broker.send_messages(8..13);
        broker.await_tier_metric("evicted_segments_total", 1);
        assert_eq!(broker.verify_messages_and_get_end_offset(0), 13);
    }
}
