//! Tiering in state-machine mode, where batches that are not yet visible may still be truncated.

use std::ops::Range;

use corelog::replication::stamp;
use corelog::{Ack, BatchBuilder, Client, Message};

use crate::support::{
    Fixture, P, assert_messages, create_orders, open_with_client, payload, tier_total,
    until_evicted,
};

fn append(client: &Client, offsets: Range<u64>, term: u64) {
    for offset in offsets {
        let mut batch = BatchBuilder::build([Message::new(&payload(offset, term))]).unwrap();
        stamp(&mut batch, P, offset, 1 + offset).unwrap();
        client.log(P).append_stamped(batch, Ack::Durable).wait().unwrap();
    }
}

#[test]
fn only_visible_segments_are_uploaded_and_a_reset_discards_them() {
    let fixture = Fixture::new();
    let open = || {
        open_with_client(
            fixture.builder("data").tier(fixture.tier().seal_after(None)).state_machine(true),
        )
    };
    let (engine, client) = open();
    create_orders(&client, 1, 1 << 20);
    append(&client, 0..13, 1);
    client.log(P).set_visible(6).wait().unwrap();
    until_evicted(&client, 1);
    assert_eq!(tier_total(&client, |tier| tier.uploaded_segments), 1);
    client.log(P).truncate_to(6).wait().unwrap();
    append(&client, 6..13, 2);
    client.log(P).set_visible(13).wait().unwrap();
    until_evicted(&client, 3);
    assert_messages(&client, P, 0..6, 1);
    assert_messages(&client, P, 6..13, 2);

    assert!(client.log(P).reset_to(13).wait().is_err());
    client.log(P).reset_to(100).wait().unwrap();
    append(&client, 100..105, 2);
    client.log(P).set_visible(105).wait().unwrap();
    until_evicted(&client, 4);
    fixture.until_objects(fixture.incarnations()[0], 3);
    engine.close_blocking().unwrap();
    let (_engine, client) = open();
    assert_eq!(client.log(P).set_visible(105).wait().unwrap().start, 100);
    assert_messages(&client, P, 100..105, 2);
}
