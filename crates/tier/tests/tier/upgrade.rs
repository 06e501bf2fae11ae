//! A tiered directory and its bucket of every released format open whole. `tests/fixtures/README.md` of
//! the engine lists their contents.

use std::fs;
use std::path::Path;

use corelog::consumers::ConsumerKey;
use corelog::format::Identifier;
use corelog::format::tier::{Fork, Origin, parse_restore_key};
use corelog::streams::rebuild_catalog;
use corelog::tier::{Tier, restore};
use corelog::{PartitionId, Poll, TopicConfig};
use corelog_tier::Store;

use crate::support::{P, Place, status, until_current, with_client};

fn extract(archive: &str, bucket: &str) -> (Place, Tier) {
    let mut place = Place::new();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    corelog_testkit::archive::extract(&fixtures.join(format!("{archive}.tar.gz")), &place.path(""));
    place.store = Store::open(place.path(&format!("{bucket}-bucket")).to_str().unwrap()).unwrap();
    let tier = Tier::new(place.store.clone()).seal_after(None).file("root-password");
    (place, tier)
}

/// Checks the contents of the directory `name`. Returns true if it counts as a copy.
fn check(place: &Place, name: &str, tier: Tier, messages: u64) -> bool {
    let (_engine, client) = with_client(place.builder(name).tier(tier));
    until_current(&client);
    assert!(client.catalog().group("shop", "orders", "billing").is_some());
    let consumer = ConsumerKey::consumer(Identifier::Numeric(1));
    assert_eq!(client.offset(P, consumer).wait().unwrap(), Some(3));
    for partition in 0..2 {
        let records = client.poll_blocking(PartitionId { partition, ..P }, Poll::first()).unwrap();
        let payloads: Vec<_> =
            records.iter().map(|record| record.unwrap().payload().to_vec()).collect();
        let sent: Vec<_> = (0..messages)
            .map(|offset| format!("orders/{partition}/{offset}").into_bytes())
            .collect();
        assert_eq!(payloads, sent, "{name}");
    }
    status(&client).is_provisional
}

#[test]
fn format_4_opens_after_a_close_and_after_a_kill_and_restores() {
    for (archive, published, has_origin) in
        [("format-4", 8, false), ("format-4-restored", 10, true)]
    {
        for name in ["closed", "killed"] {
            let (place, tier) = extract(archive, name);
            assert_eq!(check(&place, name, tier, 11), has_origin);
        }
        let (place, tier) = extract(archive, "killed");
        assert_eq!(restore(place.path("new"), &tier).unwrap().files, ["root-password"]);
        assert!(!check(&place, "new", tier, published));
    }
}

#[test]
fn the_records_of_a_restored_directory_are_understood() {
    let (place, tier) = extract("format-4-restored", "closed");
    Origin::decode(&fs::read(place.path("closed/tier-owner.origin")).unwrap()).unwrap();
    let files = fs::read_dir(place.path("closed/streams/0/topics/0/partitions/0")).unwrap();
    let forks = files.filter_map(|file| Fork::parse(file.unwrap().file_name().to_str()?));
    assert_eq!(Vec::from_iter(forks.map(|fork| fork.offset)), [8]);
    let keys = place.objects(place.incarnations()[0]);
    let restores = keys.iter().filter_map(|key| parse_restore_key(key));
    assert_eq!(Vec::from_iter(restores.map(|(offset, _)| offset)), [8]);

    fs::remove_file(place.path("closed/catalog.redb")).unwrap();
    assert!(rebuild_catalog(place.path("closed"), TopicConfig::default()).unwrap().is_from_bucket);
    check(&place, "closed", tier, 11);
}
