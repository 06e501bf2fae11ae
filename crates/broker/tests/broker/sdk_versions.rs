//! Tests the requests in which Iggy clients of version 0.11.0 and later differ from the pre-release
//! 0.11.0-edge.4.

use corelog::internal::format::{HeaderValue, OptionsBuilder};

use crate::client::{PASSWORD, encode_name, join};
use crate::messages::{STREAM, encode_create_topic, encode_topic_path, options_block};
use crate::reply_fields::parse_reply_fields;
use crate::test_broker::TestBroker;

fn login_body(protocol_version: u32, sdk_version: &str) -> Vec<u8> {
    join([
        &protocol_version.to_le_bytes(),
        &encode_name("rust-sdk"),
        &encode_name(sdk_version),
        &encode_name("iggy"),
        &encode_name(PASSWORD),
        &[0; 4],
    ])
}

#[test]
fn durability_is_stored_and_reported_with_the_option_keys_of_each_sdk_version() {
    let mut broker = TestBroker::start();
    let offsets = ("consumer_offset_durability", "replicated");
    broker.log_in().create_test_topic(1, &[("durability", "PERSISTED"), offsets]);
    broker.restart();
    let mut old = OptionsBuilder::new();
    old.push("enforce_fsync", HeaderValue::Bool(true)).unwrap();
    let both = join([&options_block(&[offsets, ("durability", "persisted")]), old.block().bytes()]);
    for (sdk, keys, explicit) in [
        ("1", 10, both),
        ("0.11.0", 9, options_block(&[offsets, ("durability", "persisted")])),
        ("0.11.0-edge.4", 8, old.block().bytes().to_vec()),
    ] {
        let mut client = broker.connect();
        client.execute(1, &login_body(11 << 10, sdk)).expect_ok();
        let topic = parse_reply_fields(2, 300, &client.query(300, &encode_topic_path()).body);
        assert!(topic.contains(&("explicit options".to_owned(), explicit)), "{sdk}: {topic:?}");
        assert_eq!(client.query(13, &[1]).body[0], keys);
    }
}

#[test]
fn an_unrecognised_sdk_gets_both_the_enforce_fsync_and_the_durability_option_keys() {
    let broker = TestBroker::start();
    broker.log_in().create_test_topic(1, &[]);
    for version in ["1", "0.11.0", "2.0.dev1"] {
        let mut client = broker.connect();
        client.log_in_with(version, &["iggy", PASSWORD]).expect_ok();
        for reply in [client.query(300, &encode_topic_path()), client.query(13, &[1])] {
            let text = String::from_utf8_lossy(&reply.body);
            let keys = ["enforce_fsync", "consumer_offset_durability"];
            assert!(keys.iter().all(|key| text.contains(key)), "{version}: {text:?}");
        }
    }
}

#[test]
fn contradictory_or_unknown_durability_is_refused() {
    let broker = TestBroker::start();
    let mut client =
        broker.log_in_with_topic(1, &[("durability", "persisted"), ("enforce_fsync", "true")]);
    for options in [
        &[("durability", "replicated"), ("enforce_fsync", "true")][..],
        &[("enforce_fsync", "false"), ("durability", "persisted")],
        &[("consumer_offset_durability", "true")],
    ] {
        let body = encode_create_topic(STREAM, 1, "t", &options_block(options));
        assert_eq!(client.execute(132, &body).status(), 4042, "{options:?}");
    }
}

#[test]
fn a_login_of_protocol_0_12_gets_the_version_error() {
    let broker = TestBroker::start();
    let mut client = broker.connect();
    let mut frame = client.encode_frame(1, 0, &login_body(12 << 10, "0.11.1-edge.5"));
    // Protocol 0.12 puts a random request id in the header field where 0.11 has the checksum.
    frame[144..160].fill(0xA7);
    client.send_raw(&frame);
    assert_eq!(client.receive().eviction_reason(), 14);
}
