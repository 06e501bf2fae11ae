//! Tiered directories and buckets of every released format open with all their data. The engine's
//! `tests/fixtures/README.md` lists their contents.

use std::fs;
use std::path::Path;

use corelog::consumers::ConsumerKey;
use corelog::internal::format::Identifier;
use corelog::internal::format::tier::{Fork, Origin, parse_restore_key};
use corelog::internal::rebuild_catalog;
use corelog::tier::{Tier, restore};
use corelog::{PartitionId, Poll, TopicConfig};
use corelog_tier::Store;

use crate::support::{Fixture, PARTITION, tier_status, wait_for_catalog_upload};

fn extract_fixture(archive: &str, bucket: &str) -> (Fixture, Tier) {
    let mut fixture = Fixture::new();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    corelog_testkit::archive::extract(
        &fixtures.join(format!("{archive}.tar.gz")),
        &fixture.path(""),
    );
    fixture.store =
        Store::open(fixture.path(&format!("{bucket}-bucket")).to_str().unwrap()).unwrap();
    let tier = Tier::new(fixture.store.clone()).seal_after(None).file("root-password");
    (fixture, tier)
}

/// Checks the contents of the data directory `name`. Returns whether it had to be confirmed as the
/// bucket's owner, because the engine has detected that it was copied.
fn verify_data_and_detect_unconfirmed_owner(
    fixture: &Fixture,
    name: &str,
    tier: Tier,
    messages: u64,
) -> bool {
    let (_engine, client) = fixture.open_with(name, tier);
    let is_provisional = tier_status(&client).is_provisional;
    fs::create_dir(fixture.path(name).join("tier-confirm")).unwrap();
    wait_for_catalog_upload(&client);
    assert!(client.catalog().group("shop", "orders", "billing").is_some());
    let consumer = ConsumerKey::consumer(Identifier::Numeric(1));
    assert_eq!(client.offset(PARTITION, consumer).wait().unwrap(), Some(3));
    for partition in 0..2 {
        let records =
            client.poll(PartitionId { partition, ..PARTITION }, Poll::first()).wait().unwrap();
        let payloads: Vec<_> =
            records.iter().map(|record| record.unwrap().payload().to_vec()).collect();
        let sent: Vec<_> = (0..messages)
            .map(|offset| format!("orders/{partition}/{offset}").into_bytes())
            .collect();
        assert_eq!(payloads, sent, "{name}");
    }
    is_provisional
}

#[test]
fn format_4_opens_after_a_close_or_a_kill_and_can_be_restored() {
    for (archive, published, has_origin) in
        [("format-4", 8, false), ("format-4-restored", 10, true)]
    {
        for name in ["closed", "killed"] {
            let (fixture, tier) = extract_fixture(archive, name);
            assert_eq!(
                verify_data_and_detect_unconfirmed_owner(&fixture, name, tier, 11),
                has_origin
            );
        }
        let (fixture, tier) = extract_fixture(archive, "killed");
        assert_eq!(restore(fixture.path("new"), &tier).unwrap().files, ["root-password"]);
        assert!(!verify_data_and_detect_unconfirmed_owner(&fixture, "new", tier, published));
    }
}

#[test]
fn metadata_files_that_a_bucket_restore_wrote_in_format_4_can_still_be_parsed() {
    let (fixture, tier) = extract_fixture("format-4-restored", "closed");
    Origin::decode(&fs::read(fixture.path("closed/tier-owner.origin")).unwrap()).unwrap();
    let files = fs::read_dir(fixture.path("closed/streams/0/topics/0/partitions/0")).unwrap();
    let forks = files.filter_map(|file| Fork::parse(file.unwrap().file_name().to_str()?));
    assert_eq!(Vec::from_iter(forks.map(|fork| fork.offset)), [8]);
    let keys = fixture.object_keys(fixture.incarnations_in_bucket()[0]);
    let restores = keys.iter().filter_map(|key| parse_restore_key(key));
    assert_eq!(Vec::from_iter(restores.map(|(offset, _)| offset)), [8]);

    fs::remove_file(fixture.path("closed/catalog.redb")).unwrap();
    assert!(
        rebuild_catalog(fixture.path("closed"), TopicConfig::default()).unwrap().is_from_bucket
    );
    verify_data_and_detect_unconfirmed_owner(&fixture, "closed", tier, 11);
}

#[test]
fn the_origin_of_a_directory_on_btrfs_keeps_its_encoding() {
    let stored = include_bytes!("../fixtures/origin-2");
    let origin = Origin { inode: 257, born_ns: 1 << 60, machine: 7, subvolume: 256 };
    assert_eq!((Origin::decode(stored), origin.encode()), (Ok(origin), stored.to_vec()));
}

#[test]
fn format_7_keeps_the_start_of_a_trimmed_log_locally_and_in_the_bucket() {
    let visible_offsets = |fixture: &Fixture, name, tier| {
        let (_engine, client) = fixture.open_with(name, tier);
        [0, 1].map(|partition| {
            let id = PartitionId { partition, ..PARTITION };
            let records = Vec::from_iter(client.poll(id, Poll::first()).wait().unwrap());
            let offsets = records.into_iter().map(Result::unwrap).map(|record| {
                let payload = format!("orders/{partition}/{}", record.offset());
                assert_eq!(record.payload(), payload.as_bytes());
                record.offset()
            });
            Vec::from_iter(offsets)
        })
    };
    for name in ["closed", "killed"] {
        let (fixture, tier) = extract_fixture("format-7", name);
        assert_eq!(visible_offsets(&fixture, name, tier), [Vec::from_iter(3..11), vec![9, 10]]);
    }
    let (fixture, tier) = extract_fixture("format-7", "killed");
    restore(fixture.path("new"), &tier).unwrap();
    assert_eq!(visible_offsets(&fixture, "new", tier), [Vec::from_iter(3..8), vec![]]);
}
