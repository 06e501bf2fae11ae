//! A client that follows the leader as `docs/cluster.md` describes.
//!
//! It repeats a request only after status 58, which means that nothing was done, or after a closed
//! connection, which leaves the outcome unknown. Every other reply is returned to the test.

use std::io;
use std::ops::Range;

use corelog_testkit::wait::until;

use super::Nodes;
use crate::client::{Client, PASSWORD, Reply, join, name, named_id};
use crate::messages::{
    CONSUMER, PollFrom, STREAM, TOPIC, batch, parse_poll, poll_body, send_body, to_partition, topic,
};

pub(crate) const NOT_ACCEPTED: u32 = 58;
pub(crate) const GROUP: [u8; 4] = [2, 2, 1, b'g'];

/// Why a node has not served a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    NotAccepted,
    Closed,
}

pub(crate) fn classify_reply(reply: io::Result<Reply>) -> Result<Reply, Refusal> {
    match reply {
        Ok(reply) if reply.status() == NOT_ACCEPTED => Err(Refusal::NotAccepted),
        Ok(reply) => Ok(reply),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => panic!("no reply: {error}"),
        Err(_) => Err(Refusal::Closed),
    }
}

/// Like [`Client::execute`], but returns an error if the request should be retried. The reply to
/// `operation` must be one whose body starts with a list of error codes.
pub(crate) fn try_change(
    client: &mut Client,
    operation: u8,
    body: &[u8],
) -> Result<Reply, Refusal> {
    client.request += u64::from((128..160).contains(&operation));
    let reply = classify_reply(client.try_execute(operation, body))?;
    if reply.result() == NOT_ACCEPTED { Err(Refusal::NotAccepted) } else { Ok(reply) }
}

pub(crate) fn try_send(client: &mut Client, partition: u32, payload: &str) -> Result<(), Refusal> {
    try_change(client, 160, &send_body(&to_partition(partition), 1, &batch(&[payload])))?
        .expect_ok();
    Ok(())
}

/// Returns the prefix of the payload at `offset`.
pub(crate) fn label(offset: u64) -> String {
    format!("<message {offset}>")
}

pub(crate) fn offset_path(consumer: &[u8]) -> Vec<u8> {
    join([consumer, &topic(), &[1, 0, 0, 0, 0]])
}

pub(crate) fn store_body(consumer: &[u8], offset: u64) -> Vec<u8> {
    join([&offset_path(consumer), &offset.to_le_bytes(), &[1]])
}

/// Parses the offset in a reply to query 120 (get consumer offset).
pub(crate) fn stored_offset(reply: &Reply) -> Option<u64> {
    assert_eq!(reply.status(), 0);
    reply.body.last_chunk().map(|offset| u64::from_le_bytes(*offset))
}

impl Nodes {
    pub(crate) fn try_log_in(&self, node: usize) -> Result<Client, Refusal> {
        let secret = self.token.as_deref().map_or(vec!["iggy", PASSWORD], |token| vec![token]);
        self.try_log_in_with(node, &secret)
    }

    pub(crate) fn try_log_in_with(&self, node: usize, secret: &[&str]) -> Result<Client, Refusal> {
        let mut client = Client::connect(self.address(node));
        classify_reply(client.try_log_in_with("1.0", secret))?.expect_ok();
        Ok(client)
    }

    /// Returns a client that is logged in on `node` and does not follow the leader.
    pub(crate) fn log_in(&self, node: usize) -> Client {
        self.try_log_in(node).unwrap()
    }

    /// Calls `requests` with the leader, and again with the next one after a refusal.
    #[track_caller]
    pub(crate) fn on_leader<T>(&self, mut requests: impl FnMut(usize) -> Result<T, Refusal>) -> T {
        retry_until_served(|| requests(self.leader()))
    }

    /// Like [`Nodes::on_leader`], but passes a connection to the leader, which is kept for the next
    /// call.
    #[track_caller]
    pub(crate) fn with_client<T>(
        &self,
        mut requests: impl FnMut(&mut Client) -> Result<T, Refusal>,
    ) -> T {
        retry_until_served(|| {
            let log_in = || self.try_log_in(self.leader());
            let mut client = self.session.take().map_or_else(log_in, Ok)?;
            let result = requests(&mut client)?;
            self.session.set(Some(client));
            Ok(result)
        })
    }

    pub(crate) fn query(&self, code: u32, body: &[u8]) -> Reply {
        self.with_client(|client| classify_reply(client.try_query(code, body)))
    }

    /// Applies a change through the leader. It must succeed, unless it retries an attempt whose
    /// outcome is unknown.
    pub(crate) fn change(&self, operation: u8, body: &[u8]) {
        let mut is_unknown = false;
        let reply = self.with_client(|client| {
            try_change(client, operation, body)
                .inspect_err(|why| is_unknown |= *why == Refusal::Closed)
        });
        assert!(is_unknown || reply.result() == 0, "{reply:?}");
    }

    /// Creates the stream and the topic.
    pub(crate) fn create(&self, partitions: u32, options: &[u8]) {
        self.change(128, &name(STREAM));
        self.change(
            132,
            &join([&named_id(STREAM), &partitions.to_le_bytes(), &name(TOPIC), options]),
        );
    }

    /// Commits a Raft entry that does not affect the test topic, by creating an unrelated stream.
    pub(crate) fn commit_entry(&self) {
        self.change(128, &name(&format!("scratch-{}", fastrand::u64(..))));
    }

    /// Stores `payload` exactly once, at `offset` of partition 0.
    pub(crate) fn send(&self, offset: u64, payload: &str) {
        let send = |client: &mut Client| match try_send(client, 0, payload) {
            Err(Refusal::Closed) => Ok(false),
            sent => sent.map(|()| true),
        };
        while !self.with_client(send) {
            self.session.take();
            // The connection closed, so the send may or may not be committed later. Committing a
            // later Raft entry decides that, and the poll then shows whether to send again.
            self.commit_entry();
            let poll = poll_body(&CONSUMER, Some(0), PollFrom::Offset(offset), 1, false);
            if !parse_poll(&self.query(100, &poll)).messages.is_empty() {
                return;
            }
        }
    }

    /// Sends one message for each offset. Its payload is the offset's [`label`] and `len` more
    /// bytes.
    pub(crate) fn send_all(&self, offsets: Range<u64>, len: usize) {
        offsets.for_each(|offset| self.send(offset, &(label(offset) + &"x".repeat(len))));
    }

    /// Polls from `next` until an error or an empty reply. Returns the offsets received and the
    /// last status.
    pub(crate) fn consume(&self, mut next: u64) -> (Vec<u64>, u32) {
        let mut offsets = Vec::new();
        loop {
            let reply =
                self.query(100, &poll_body(&CONSUMER, Some(0), PollFrom::Offset(next), 10, false));
            let messages =
                if reply.status() == 0 { parse_poll(&reply).messages } else { Vec::new() };
            if messages.is_empty() {
                return (offsets, reply.status());
            }
            for (offset, payload) in messages {
                assert!(payload.starts_with(&label(offset)));
                offsets.push(offset);
                next = offset + 1;
            }
        }
    }

    /// Asserts that the leader becomes ready, and serves exactly these offsets, as
    /// [`Nodes::send_all`] sent them.
    #[track_caller]
    pub(crate) fn assert_serves(&self, offsets: Range<u64>) {
        until("a ready leader", || self.ready(self.leader()), |(status, _)| *status == 200);
        assert_eq!(self.consume(0), (offsets.collect(), 0));
    }

    /// The first eight characters of each message.
    pub(crate) fn payloads(&self) -> Vec<String> {
        let all = parse_poll(
            &self.query(100, &poll_body(&CONSUMER, Some(0), PollFrom::First, 100, false)),
        );
        all.messages.into_iter().map(|(_, payload)| payload.chars().take(8).collect()).collect()
    }

    pub(crate) fn stored_offset(&self, consumer: &[u8]) -> Option<u64> {
        stored_offset(&self.query(120, &offset_path(consumer)))
    }
}

#[track_caller]
fn retry_until_served<T>(mut requests: impl FnMut() -> Result<T, Refusal>) -> T {
    let mut result = None;
    let observe = || requests().map(|served| result = Some(served));
    until("a leader that serves the request", observe, Result::is_ok).unwrap();
    result.unwrap()
}
