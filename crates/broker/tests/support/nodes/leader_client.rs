//! A client that follows the leader as `docs/cluster.md` describes.
//!
//! It repeats a request only after status 58, which means that nothing was done, or after a closed
//! connection, which leaves the outcome unknown. Every other reply is returned to the test.

use std::io;
use std::ops::Range;

use corelog_testkit::wait::until;

use super::TestCluster;
use crate::client::{Client, PASSWORD, Reply, encode_name, join};
use crate::messages::{
    PollFrom, PollReply, STREAM, TOPIC, encode_create_topic, encode_topic_path, options_block,
    parse_poll, poll_body, poll_to_end, send_body,
};

pub(crate) const STATUS_NOT_ACCEPTED: u32 = 58;
pub(crate) const ENCODED_GROUP_CONSUMER: [u8; 4] = [2, 2, 1, b'g'];

/// Why a node has not served a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryableError {
    NotAccepted,
    ConnectionClosed,
}

pub(crate) fn classify_reply(reply: io::Result<Reply>) -> Result<Reply, RetryableError> {
    match reply {
        Ok(reply) if reply.status() == STATUS_NOT_ACCEPTED => Err(RetryableError::NotAccepted),
        Ok(reply) => Ok(reply),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => panic!("no reply: {error}"),
        Err(_) => Err(RetryableError::ConnectionClosed),
    }
}

/// Like [`Client::execute`], but returns an error if the request should be retried. The reply to
/// `operation` must be one whose body starts with a list of error codes.
pub(crate) fn try_write_operation(
    client: &mut Client,
    operation: u8,
    body: &[u8],
) -> Result<Reply, RetryableError> {
    client.request_number += u64::from((128..160).contains(&operation));
    let reply = classify_reply(client.try_execute(operation, body))?;
    if reply.body_error_code() == STATUS_NOT_ACCEPTED {
        Err(RetryableError::NotAccepted)
    } else {
        Ok(reply)
    }
}

pub(crate) fn try_send(
    client: &mut Client,
    partition: u32,
    payload: &str,
) -> Result<(), RetryableError> {
    try_write_operation(client, 160, &send_body(partition, payload))?.expect_ok();
    Ok(())
}

/// Returns the prefix of the payload at `offset`.
pub(crate) fn payload_prefix(offset: u64) -> String {
    format!("<message {offset}>")
}

pub(crate) fn encode_consumer_offset_path(consumer: &[u8]) -> Vec<u8> {
    join([consumer, &encode_topic_path(), &[1, 0, 0, 0, 0]])
}

pub(crate) fn encode_store_offset(consumer: &[u8], offset: u64) -> Vec<u8> {
    join([&encode_consumer_offset_path(consumer), &offset.to_le_bytes(), &[1]])
}

/// Parses the offset in a reply to query 120 (get consumer offset).
pub(crate) fn parse_stored_offset(reply: &Reply) -> Option<u64> {
    assert_eq!(reply.status(), 0);
    reply.body.last_chunk().map(|offset| u64::from_le_bytes(*offset))
}

impl TestCluster {
    pub(crate) fn try_log_in(&self, node: usize) -> Result<Client, RetryableError> {
        let secret =
            self.login_token.as_deref().map_or(vec!["iggy", PASSWORD], |token| vec![token]);
        self.try_log_in_with(node, &secret)
    }

    pub(crate) fn try_log_in_with(
        &self,
        node: usize,
        secret: &[&str],
    ) -> Result<Client, RetryableError> {
        let mut client = Client::connect(self.client_address(node));
        classify_reply(client.try_log_in_with("1.0", secret))?.expect_ok();
        Ok(client)
    }

    /// Returns a client that is logged in on `node` and does not follow the leader.
    pub(crate) fn log_in(&self, node: usize) -> Client {
        self.try_log_in(node).unwrap()
    }

    /// Calls `requests` with the leader, and again with the next one after a refusal.
    #[track_caller]
    pub(crate) fn retry_on_leader<T>(
        &self,
        mut requests: impl FnMut(usize) -> Result<T, RetryableError>,
    ) -> T {
        retry_until_served(|| requests(self.await_leader()))
    }

    /// Like [`TestCluster::retry_on_leader`], but passes a connection to the leader, which is kept
    /// for the next call.
    #[track_caller]
    pub(crate) fn retry_with_leader_client<T>(
        &self,
        mut requests: impl FnMut(&mut Client) -> Result<T, RetryableError>,
    ) -> T {
        retry_until_served(|| {
            let log_in = || self.try_log_in(self.await_leader());
            let mut client = self.cached_leader_client.take().map_or_else(log_in, Ok)?;
            let result = requests(&mut client)?;
            self.cached_leader_client.set(Some(client));
            Ok(result)
        })
    }

    pub(crate) fn query(&self, code: u32, body: &[u8]) -> Reply {
        self.retry_with_leader_client(|client| classify_reply(client.try_query(code, body)))
    }

    fn poll(&self, partition: u32, from: PollFrom, count: u32) -> PollReply {
        parse_poll(&self.query(100, &poll_body(partition, from, count)))
    }

    /// Applies a change through the leader. It must succeed, unless it retries an attempt whose
    /// outcome is unknown.
    pub(crate) fn execute_on_leader(&self, operation: u8, body: &[u8]) {
        let mut is_unknown = false;
        let reply = self.retry_with_leader_client(|client| {
            try_write_operation(client, operation, body)
                .inspect_err(|why| is_unknown |= *why == RetryableError::ConnectionClosed)
        });
        assert!(is_unknown || reply.body_error_code() == 0, "{reply:?}");
    }

    /// Creates the stream and the topic.
    pub(crate) fn create_test_topic(&self, partitions: u32, options: &[(&str, &str)]) {
        self.execute_on_leader(128, &encode_name(STREAM));
        let options = options_block(options);
        self.execute_on_leader(132, &encode_create_topic(STREAM, partitions, TOPIC, &options));
    }

    /// Commits a Raft entry that does not affect the test topic, by creating an unrelated stream.
    pub(crate) fn commit_dummy_raft_entry(&self) {
        self.execute_on_leader(128, &encode_name(&format!("scratch-{}", fastrand::u64(..))));
    }

    /// Stores `payload` exactly once, at `offset` of partition 0.
    pub(crate) fn send_exactly_once(&self, offset: u64, payload: &str) {
        let send = |client: &mut Client| match try_send(client, 0, payload) {
            Err(RetryableError::ConnectionClosed) => Ok(false),
            sent => sent.map(|()| true),
        };
        while !self.retry_with_leader_client(send) {
            self.cached_leader_client.take();
            // The connection closed, so the send may or may not be committed later. Committing a
            // later Raft entry decides that, and the poll then shows whether to send again.
            self.commit_dummy_raft_entry();
            if !self.poll(0, PollFrom::Offset(offset), 1).messages.is_empty() {
                return;
            }
        }
    }

    /// Sends one message for each offset. Its payload is the offset's [`payload_prefix`] and `len`
    /// more bytes.
    pub(crate) fn send_messages(&self, offsets: Range<u64>, len: usize) {
        offsets.for_each(|offset| {
            self.send_exactly_once(offset, &(payload_prefix(offset) + &"x".repeat(len)))
        });
    }

    /// Polls from `next` until an error or an empty reply. Returns the offsets received and the
    /// last status.
    pub(crate) fn poll_offsets_and_final_status(&self, next: u64) -> (Vec<u64>, u32) {
        let (messages, status) = poll_to_end(0, next, |body| self.query(100, body));
        assert!(messages.iter().all(|(offset, text)| text.starts_with(&payload_prefix(*offset))));
        (messages.into_iter().map(|(offset, _)| offset).collect(), status)
    }

    /// Asserts that the leader becomes ready, and serves exactly these offsets, as
    /// [`TestCluster::send_messages`] sent them.
    #[track_caller]
    pub(crate) fn assert_serves(&self, offsets: Range<u64>) {
        until(
            "a ready leader",
            || self.readiness_status_and_body(self.await_leader()),
            |(status, _)| *status == 200,
        );
        assert_eq!(self.poll_offsets_and_final_status(0), (offsets.collect(), 0));
    }

    /// The first eight characters of each message.
    pub(crate) fn poll_payload_prefixes(&self) -> Vec<String> {
        let all = self.poll(0, PollFrom::First, 100);
        all.messages.into_iter().map(|(_, payload)| payload.chars().take(8).collect()).collect()
    }

    pub(crate) fn stored_offset(&self, consumer: &[u8]) -> Option<u64> {
        parse_stored_offset(&self.query(120, &encode_consumer_offset_path(consumer)))
    }
}

#[track_caller]
fn retry_until_served<T>(mut requests: impl FnMut() -> Result<T, RetryableError>) -> T {
    let mut result = None;
    let observe = || requests().map(|served| result = Some(served));
    until("a leader that serves the request", observe, Result::is_ok).unwrap();
    result.unwrap()
}
