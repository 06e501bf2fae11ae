//! Sends and offset writes that a client repeats under one request number.

use crate::client::{Client, PASSWORD, Reply, join};
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, encode_batch, encode_send, encode_topic_path, send_body,
};
use crate::test_broker::TestBroker;

fn log_in_with_sdk_version(broker: &TestBroker, sdk_version: &str) -> Client {
    let mut client = broker.connect();
    client.log_in_with(sdk_version, &["iggy", PASSWORD]).expect_ok();
    client
}

impl Client {
    /// Executes a request with this number, which must succeed.
    fn execute_as(&mut self, number: u64, operation: u8, body: &[u8]) -> Reply {
        self.request_number = number;
        let reply = self.execute(operation, body);
        assert_eq!(reply.status(), 0);
        reply
    }
}

fn round_robin_send_body(text: &str) -> Vec<u8> {
    encode_send(&[1, 0], 1, &encode_batch(&[text]))
}

fn stored_message_count(client: &mut Client, partition: u32) -> usize {
    client.poll(partition, PollFrom::First, 1000).messages.len()
}

#[test]
fn a_send_that_sdk_0_11_retries_with_the_same_request_number_is_stored_once() {
    let broker = TestBroker::start();
    broker.log_in().create_test_topic(2, &[]);
    let mut client = log_in_with_sdk_version(&broker, "0.11.0");
    let same = round_robin_send_body("same");
    for number in 1..=100 {
        assert!(!client.execute_as(2 * number, 160, &same).body.is_empty());
        assert!(client.execute_as(2 * number, 160, &same).body.is_empty());
    }
    assert!(client.execute_as(138, 160, &same).body.is_empty(), "32 are remembered");
    assert_eq!([0, 1].map(|partition| stored_message_count(&mut client, partition)), [50, 50]);
    assert!(
        !client.execute_as(2, 160, &round_robin_send_body("other")).body.is_empty(),
        "a different body is not a retry"
    );
    client.log_in_with("0.11.0", &["iggy", PASSWORD]).expect_ok();
    assert!(
        !client.execute_as(200, 160, &same).body.is_empty(),
        "a login resets the request numbers"
    );
}

#[test]
fn a_refused_send_is_applied_when_it_is_repeated() {
    let broker = TestBroker::start();
    let mut client = log_in_with_sdk_version(&broker, "0.11.0");
    let body = send_body(0, "x");
    assert_eq!(client.execute(160, &body).status(), 20);
    broker.log_in().create_test_topic(1, &[]);
    client.execute_as(1, 160, &body);
    assert_eq!(stored_message_count(&mut client, 0), 1);
}

#[test]
fn a_repeated_offset_write_does_not_undo_a_later_one() {
    let broker = TestBroker::start();
    broker.log_in().create_test_topic(1, &[]);
    let mut client = log_in_with_sdk_version(&broker, "0.11.0");
    (1..=3).for_each(|number| drop(client.execute_as(number, 160, &round_robin_send_body("x"))));
    let path = join([&ENCODED_CONSUMER, &encode_topic_path(), &[1, 0, 0, 0, 0]]);
    let store = |at: u64| join([&path, &at.to_le_bytes(), &[1]]);
    let delete = join([&path, &[1]]);
    client.execute_as(4, 161, &store(1)).expect_ok();
    client.execute_as(5, 162, &delete).expect_ok();
    client.execute_as(6, 161, &store(2)).expect_ok();
    client.execute_as(4, 161, &store(1)).expect_ok();
    client.execute_as(5, 162, &delete).expect_ok();
    assert_eq!(client.query(120, &path).body[12..], 2_u64.to_le_bytes());
}

#[test]
fn sends_of_a_client_that_reuses_request_numbers_are_all_stored() {
    let broker = TestBroker::start();
    broker.log_in().create_test_topic(1, &[]);
    let mut total = 0;
    let same = round_robin_send_body("same");
    let padding = "x".repeat(5000);
    for sdk_version in ["0.11.0-edge.4", "0.9.0.dev4", "1.0", "0.11.0"] {
        let mut client = log_in_with_sdk_version(&broker, sdk_version);
        for number in 0..40 {
            let differs_at_its_end = round_robin_send_body(&format!("{padding}{number:02}"));
            let is_released = sdk_version == "0.11.0";
            client.execute_as(1, 160, if is_released { &differs_at_its_end } else { &same });
        }
        total += 40;
        assert_eq!(stored_message_count(&mut client, 0), total, "{sdk_version}");
    }
}
