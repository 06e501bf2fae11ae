//! A tiered directory and its bucket of every released format open whole. `tests/fixtures/README.md` of
//! the engine lists their contents.

use std::path::Path;

use corelog::consumers::ConsumerKey;
use corelog::format::Identifier;
use corelog::tier::{Tier, restore};
use corelog::{PartitionId, Poll};
use corelog_tier::Store;

use crate::support::{P, Place, until_current, with_client};

#[test]
fn format_4_opens_after_a_close_and_after_a_kill_and_restores() {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/format-4.tar.gz");
    for (name, bucket, messages) in
        [("new", "killed", 8), ("closed", "closed", 11), ("killed", "killed", 11)]
    {
        let place = Place::new();
        corelog_testkit::archive::extract(&archive, &place.path(""));
        let tier = Tier::new(
            Store::open(place.path(&format!("{bucket}-bucket")).to_str().unwrap()).unwrap(),
        );
        if name == "new" {
            assert_eq!(restore(place.path(name), &tier).unwrap().files, ["root-password"]);
        }
        let (_engine, client) =
            with_client(place.builder(name).tier(tier.seal_after(None).file("root-password")));
        until_current(&client);
        assert!(client.catalog().group("shop", "orders", "billing").is_some());
        assert_eq!(
            client.offset(P, ConsumerKey::consumer(Identifier::Numeric(1))).wait().unwrap(),
            Some(3)
        );
        for partition in 0..2 {
            let records =
                client.poll_blocking(PartitionId { partition, ..P }, Poll::first()).unwrap();
            let payloads: Vec<_> =
                records.iter().map(|record| record.unwrap().payload().to_vec()).collect();
            let sent: Vec<_> = (0..messages)
                .map(|offset| format!("orders/{partition}/{offset}").into_bytes())
                .collect();
            assert_eq!(payloads, sent, "{name}");
        }
    }
}
