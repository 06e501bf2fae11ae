//! Invalid requests get the right error code, and do not affect other clients.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::client::{Client, PASSWORD, Reply, encode_name, encode_string_id, join};
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, STREAM, encode_batch, encode_create_topic, encode_poll,
    encode_send, encode_topic_path, encoded_group_path, partition_selector, poll_body, send_body,
};
use crate::test_broker::TestBroker;

#[test]
fn requests_other_than_a_ping_are_refused_before_a_login() {
    let broker = TestBroker::start();
    let mut client = broker.connect();
    assert_eq!(client.query(1, &[]).status(), 0, "a ping");
    for code in [10, 12, 13, 20, 22, 100, 120, 201, 9999] {
        assert_eq!(client.query(code, &[]).status(), 40, "{code}");
    }
    for operation in [128, 132, 160, 161, 162, 148] {
        assert_eq!(client.execute(operation, &[]).eviction_reason(), 1, "{operation}");
    }
    assert_eq!(client.log_in("wrong").eviction_reason(), 9);
    assert_eq!(client.query(201, &[]).status(), 40, "still not logged in");
    client.log_in(PASSWORD).expect_ok();
    assert_eq!(client.query(201, &[]).status(), 0);
    assert_eq!(client.execute(3, &[]).status(), 0);
    assert_eq!(client.query(201, &[]).status(), 40, "logged out");
}

#[test]
fn an_invalid_login_gets_an_eviction_frame_with_the_matching_reason_code() {
    let broker = TestBroker::start();
    let mut client = broker.connect();
    let version =
        |version: u32| join([&version.to_le_bytes(), &encode_name("sdk"), &encode_name("1")]);
    let password = join([&encode_name("iggy"), &encode_name("iggy"), &[0; 4]]);
    let token = join([&encode_name("a-token"), &[0; 4]]);
    let mut log_in = |body: &[u8]| client.execute(1, body).eviction_reason();
    assert_eq!(log_in(&[]), 15);
    assert_eq!(log_in(&join([&version(11_264), &[9; 3]])), 15);
    assert_eq!(log_in(&join([&version(10 << 10), &password])), 14);
    assert_eq!(log_in(&join([&version(12 << 10), &password])), 14);
    assert_eq!(log_in(&join([&version(11_264), &token])), 10);
    // The login command of an older protocol.
    assert_eq!(client.query(38, &[]).eviction_reason(), 15);
}

#[test]
fn an_invalid_batch_is_refused_with_its_error_code() {
    let broker = TestBroker::start();
    let mut client = broker.log_in_with_topic(1, &[]);
    let good = encode_batch(&["a", "b"]);
    let mut send = |messages: u32, batch: &[u8]| {
        client.execute(160, &encode_send(&partition_selector(0), messages, batch)).status()
    };
    let damaged = |at: usize| {
        let mut batch = good.clone();
        batch[at] ^= 1;
        batch
    };
    assert_eq!(send(1, &good), 3, "another number of messages");
    assert_eq!(send(2, &good[..good.len() - 1]), 3, "truncated");
    assert_eq!(send(2, &good[..100]), 3, "not even a header");
    assert_eq!(send(2, &damaged(60)), 3, "reserved");
    assert_eq!(send(2, &damaged(40)), 4039, "the batch's checksum");
    assert_eq!(send(2, &damaged(256 + 48)), 4027, "a message's checksum");
    assert_eq!(send(2, &[&good[..], &[0]].concat()), 3, "a byte too many");
    // Send a valid batch. The poll must return only its two messages, which shows that no refused
    // batch was stored.
    assert_eq!(send(2, &good), 0);
    assert_eq!(client.poll(0, PollFrom::First, 10).messages.len(), 2);
}

#[test]
fn invalid_requests_get_the_same_error_codes_as_from_apache_iggy() {
    let broker = TestBroker::start();
    let mut client = broker.log_in_with_topic(1, &[]);
    let missing_topic = join([&encode_string_id(STREAM), &encode_string_id("nothing")]);
    let missing_stream = join([&encode_string_id("nothing"), &encode_string_id("nothing")]);
    assert_eq!(client.query(200, &encode_string_id("nothing")).body, b"");
    assert_eq!(client.query(300, &missing_topic).body, b"");
    assert_eq!(client.query(301, &encode_string_id("nothing")).body, [0; 4]);
    assert_eq!(client.query(600, &join([&missing_topic, &encode_string_id("g")])).status(), 2010);
    assert_eq!(client.query(601, &missing_stream).status(), 1009);
    assert_eq!(client.query(600, &encoded_group_path()).body, b"");
    assert_eq!(client.execute(130, &encode_string_id("nothing")).body_error_code(), 1009);
    assert_eq!(client.execute(134, &missing_topic).body_error_code(), 2010);
    assert_eq!(client.execute(128, &encode_name(STREAM)).body_error_code(), 1012);
    assert_eq!(client.execute(148, &encoded_group_path()).body_error_code(), 5000);
    let segments = join([&encode_topic_path(), &7_u32.to_le_bytes(), &1_u32.to_le_bytes()]);
    assert_eq!(client.execute(138, &segments).body_error_code(), 3007);
    let poll = poll_body(7, PollFrom::First, 1);
    assert_eq!(client.query(100, &poll).status(), 3007);
    assert_eq!(client.send_to(7, &["x"]).status(), 20);
    // Invalid options and partition counts.
    let unknown = [&[2, 4, 0, 0, 0][..], b"what", &[3, 1, 0, 0, 0, 1]].concat();
    assert_eq!(client.execute(128, &join([&encode_name("s"), &unknown])).status(), 4041);
    let many = encode_create_topic(STREAM, 1001, "t", &[]);
    assert_eq!(client.execute(132, &many).status(), 2015);
    assert_eq!(
        client.execute(136, &join([&encode_topic_path(), &0_u32.to_le_bytes()])).status(),
        2015
    );
    assert_eq!(
        client.execute(137, &join([&encode_topic_path(), &5_u32.to_le_bytes()])).body_error_code(),
        2019
    );
    // An invalid partition count is reported in preference to a missing stream or topic.
    for operation in [136, 137] {
        assert_eq!(client.execute(operation, &join([&missing_stream, &[0; 4]])).status(), 2015);
    }
    let many = encode_create_topic("nothing", 1001, "t", &[]);
    assert_eq!(client.execute(132, &many).status(), 2015);
    // An option that is unknown, immutable or of the wrong type is also reported in preference to a
    // missing stream or topic.
    let fixed = join([&[2, 13, 0, 0, 0], b"enforce_fsync", &[3, 1, 0, 0, 0, 1]]);
    let kind = join([&[2, 14, 0, 0, 0], b"message_expiry", &[3, 1, 0, 0, 0, 1]]);
    for (options, code) in [(&unknown, 4041), (&fixed, 4041), (&kind, 4042)] {
        for path in [&missing_stream, &missing_topic, &encode_topic_path()] {
            assert_eq!(
                client.execute(133, &join([path, &encode_name("t"), options])).status(),
                code
            );
        }
    }
    assert_eq!(
        client.execute(133, &join([&missing_topic, &encode_name("t")])).body_error_code(),
        2010
    );
    // Malformed or unknown commands.
    assert_eq!(client.execute(128, &[]).status(), 3);
    assert_eq!(client.execute(141, &[]).status(), 3);
    assert_eq!(client.query(9999, &[]).status(), 3);
    assert_eq!(client.query(202, &[]).status(), 5);
    assert_eq!(client.query(13, &[9]).status(), 3);
}

#[test]
fn a_retried_create_stream_request_is_applied_only_once() {
    let broker = TestBroker::start();
    let mut client = broker.log_in();
    let first = client.execute(128, &encode_name("s"));
    first.expect_ok();
    // Send the same request again, as a client does if the reply is late.
    let again = client.encode_frame(128, 0, &encode_name("s"));
    client.send_raw(&again);
    assert_eq!(client.receive().body, first.body);
    // A different change with the same request number is refused, and does not get the cached
    // reply.
    for (operation, body) in [(128, encode_name("other")), (130, encode_string_id("s"))] {
        let other = client.encode_frame(operation, 0, &body);
        client.send_raw(&other);
        assert_eq!(client.receive().status(), 3, "{operation}");
    }
    assert_eq!(client.query(201, &[]).body.len(), first.body.len() - 4, "one stream");
}

#[test]
fn a_request_with_a_wrong_checksum_is_refused() {
    let broker = TestBroker::start();
    let mut client = broker.log_in();
    let mut frame = client.encode_frame(128, 0, &encode_name("s"));
    frame[144] ^= 1;
    client.send_raw(&frame);
    assert_eq!(client.receive().status(), 4);
    assert!(client.query(201, &[]).body.is_empty(), "no stream was created");
}

#[test]
fn an_invalid_frame_closes_only_its_own_connection() {
    let broker = TestBroker::start();
    let mut other = broker.log_in();
    for size in [0_u32, 255, (64 << 20) + 1, u32::MAX] {
        let mut client = broker.connect();
        let mut frame = client.encode_frame(2, 1, &[]);
        frame[48..52].copy_from_slice(&size.to_le_bytes());
        client.send_raw(&frame);
        assert!(client.try_receive().is_err(), "{size}");
    }
    // A complete frame with an unknown command is ignored.
    let mut client = broker.connect();
    let mut frame = client.encode_frame(2, 1, &[7; 33]);
    frame[60] = 99;
    client.send_raw(&frame);
    assert_eq!(client.query(1, &[]).status(), 0);
    // A client disconnects in the middle of a frame.
    let half = client.encode_frame(2, 1, &[7; 33]);
    client.send_raw(&half[..280]);
    drop(client);
    assert_eq!(other.query(1, &[]).status(), 0);
}

#[test]
fn a_new_login_with_the_same_client_id_fences_the_old_connection() {
    let broker = TestBroker::start();
    let mut new = broker.log_in_with_topic(1, &[]);
    new.send_to(0, &["a"]);
    let path = join([&ENCODED_CONSUMER, &encode_topic_path(), &[1, 0, 0, 0, 0]]);
    let store = join([&path, &[0; 8], &[1]]);
    let mut fenced = |request: &dyn Fn(&mut Client) -> Reply| {
        let mut old = broker.connect();
        old.id = new.id;
        old.log_in(PASSWORD).expect_ok();
        new.log_out_and_in();
        assert_eq!(old.query(1, &[]).status(), 0, "a ping");
        assert_eq!(request(&mut old).eviction_reason(), 7);
        assert_eq!(old.query(201, &[]).status(), 40, "it has no login any more");
    };
    fenced(&|old| old.execute(128, &encode_name("s")));
    fenced(&|old| old.send_to(0, &["b"]));
    fenced(&|old| old.execute(161, &store));
    fenced(&|old| {
        old.query(100, &encode_poll(&ENCODED_CONSUMER, Some(0), PollFrom::Next, 1, true))
    });
    new.execute(128, &encode_name("s")).expect_ok();
    assert!(new.query(120, &path).body.is_empty(), "nothing was stored");
    assert_eq!(new.poll(0, PollFrom::First, 10).messages.len(), 1, "nothing was sent");
}

#[test]
fn frames_may_arrive_fragmented_or_coalesced() {
    let broker = TestBroker::start();
    let mut client: Client = broker.log_in();
    client.create_test_topic(1, &[]);
    let body = send_body(0, "a");
    let frame = client.encode_frame(160, 0, &body);
    for byte in frame.chunks(7) {
        client.send_raw(byte);
    }
    assert_eq!(client.receive().status(), 0);
    let many: Vec<u8> = std::iter::repeat_n(&frame, 50).flatten().copied().collect();
    client.send_raw(&many);
    for number in 1..=50_u64 {
        assert_eq!(client.receive().body[16..24], number.to_le_bytes());
    }
}

/// One client pipelines pings, which never block, at full speed. Other clients must still be
/// served.
#[test]
fn a_flood_of_pings_does_not_starve_other_clients() {
    let broker = TestBroker::start();
    let flood = broker.connect();
    let pings = flood.encode_frame(2, 1, &[]).repeat(256);
    let mut out = flood.socket();
    let mut back = flood.socket();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                if out.write_all(&pings).is_err() {
                    break;
                }
            }
        });
        scope.spawn(|| std::io::copy(&mut back, &mut std::io::sink()));
        // Enough logins to reach all shards.
        for _ in 0..16 {
            broker.log_in();
        }
        is_over.store(true, Ordering::Relaxed);
        let _ = flood.socket().shutdown(std::net::Shutdown::Both);
    });
}
