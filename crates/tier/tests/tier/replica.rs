//! Tiering in state-machine mode, where batches that are not yet visible may still be truncated.

use std::ops::Range;

use corelog::internal::stamp;
use corelog::{Ack, BatchBuilder, Client, Message};

use crate::support::{
    Fixture, PARTITION, assert_messages, create_orders_topic, open_with_client, payload,
    sum_tier_counter, wait_for_evicted_segments,
};

fn append(client: &Client, offsets: Range<u64>, term: u64) {
    for offset in offsets {
        let mut batch = BatchBuilder::build([Message::new(&payload(offset, term))]).unwrap();
        stamp(&mut batch, PARTITION, offset, 1 + offset).unwrap();
        client.log(PARTITION).append_stamped(batch, Ack::Durable).wait().unwrap();
    }
}

#[test]
fn a_replica_uploads_only_segments_visible_to_consumers_and_a_log_reset_deletes_them() {
    let fixture = Fixture::new();
    let open = || {
        open_with_client(
            fixture.builder("data").tier(fixture.tier().seal_after(None)).state_machine(true),
        )
    };
    let (engine, client) = open();
    create_orders_topic(&client, 1, 1 << 20);
    append(&client, 0..13, 1);
    client.log(PARTITION).set_visible(6).wait().unwrap();
    wait_for_evicted_segments(&client, 1);
    assert_eq!(sum_tier_counter(&client, |tier| tier.uploaded_segments), 1);
    client.log(PARTITION).truncate_to(6).wait().unwrap();
    append(&client, 6..13, 2);
    client.log(PARTITION).set_visible(13).wait().unwrap();
    wait_for_evicted_segments(&client, 3);
    assert_messages(&client, PARTITION, 0..6, 1);
    assert_messages(&client, PARTITION, 6..13, 2);

    assert!(client.log(PARTITION).reset_to(13).wait().is_err());
    client.log(PARTITION).reset_to(100).wait().unwrap();
    append(&client, 100..105, 2);
    client.log(PARTITION).set_visible(105).wait().unwrap();
    wait_for_evicted_segments(&client, 4);
    fixture.wait_for_object_count(fixture.incarnations_in_bucket()[0], 3);
    engine.close_blocking().unwrap();
    let (_engine, client) = open();
    assert_eq!(client.log(PARTITION).set_visible(105).wait().unwrap().start, 100);
    assert_messages(&client, PARTITION, 100..105, 2);
}
