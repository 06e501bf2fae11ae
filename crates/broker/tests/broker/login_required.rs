//! Checks for every operation and query code that only a ping is served before a login.

use crate::client::{Client, PASSWORD};
use crate::test_broker::TestBroker;

/// The broker's response to a client that has not logged in.
#[derive(Debug, PartialEq, Eq)]
enum PreLoginResponse {
    EmptySuccess,
    Unauthenticated,
    EvictedWithReason(u8),
    /// The request was ignored, without a reply.
    Ignored,
}

/// Sends `frame` followed by a ping, and classifies the response to `frame`.
fn response_to(client: &mut Client, frame: &[u8]) -> PreLoginResponse {
    let mut ping = client.encode_frame(2, 1, &[]);
    // Give the ping a unique timestamp. Replies echo the timestamp, so it identifies the ping's
    // reply.
    ping[160..168].copy_from_slice(&77_u64.to_le_bytes());
    client.send_raw(&[frame, &ping].concat());
    let reply = client.receive();
    if reply.frame_kind() == 8 && reply.header[192..200] == 77_u64.to_le_bytes() {
        return PreLoginResponse::Ignored;
    }
    let response = match (reply.frame_kind(), reply.body.len()) {
        (13, 0) => PreLoginResponse::EvictedWithReason(reply.eviction_reason()),
        (8, 0) if reply.status() == 40 => PreLoginResponse::Unauthenticated,
        (8, 0) if reply.status() == 0 => PreLoginResponse::EmptySuccess,
        _ => panic!("unexpected reply before a login: {reply:?}"),
    };
    assert_eq!(client.receive().status(), 0, "the ping's reply");
    response
}

#[test]
fn every_operation_requires_a_login() {
    let broker = TestBroker::start();
    let mut client = broker.connect();
    let known: Vec<u8> = (128..=149).chain(160..=162).collect();
    for operation in 0..=255_u8 {
        let expected = match operation {
            1 => PreLoginResponse::EvictedWithReason(15),
            // The next test covers the individual query codes, including the ping.
            2 => PreLoginResponse::Unauthenticated,
            // A logout without a login succeeds and changes nothing.
            3 => PreLoginResponse::EmptySuccess,
            known_one if known.contains(&known_one) => PreLoginResponse::EvictedWithReason(1),
            _ => PreLoginResponse::Ignored,
        };
        for body in [&[][..], &[0; 40], &[255; 300]] {
            let frame = client.encode_frame(operation, 0, body);
            assert_eq!(response_to(&mut client, &frame), expected, "operation {operation}");
        }
    }
    client.log_in(PASSWORD).expect_ok();
    assert!(client.query(201, &[]).body.is_empty(), "no stream was created");
}

#[test]
fn every_query_except_a_ping_requires_a_login() {
    let broker = TestBroker::start();
    let mut client = broker.connect();
    let codes = (0..1000_u32).chain([u32::MAX, 1 << 16, 1 << 31]);
    for code in codes {
        let expected = match code {
            1 => PreLoginResponse::EmptySuccess,
            // Logins of an older protocol.
            38 | 44 => PreLoginResponse::EvictedWithReason(15),
            _ => PreLoginResponse::Unauthenticated,
        };
        let frame = client.encode_frame(2, code, &[1, 1, 4, 0, 0, 0, 0]);
        assert_eq!(response_to(&mut client, &frame), expected, "code {code}");
    }
}
