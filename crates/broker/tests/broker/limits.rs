//! Slow, silent and excess clients are disconnected or made to wait, while other clients are
//! served.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use corelog_broker::{ClientsMay, Config};
use corelog_testkit::wait::until;

use crate::client::{Client, PASSWORD};
use crate::messages::{
    PollFrom, encode_batch, encode_send, partition_selector, poll_body, send_body,
};
use crate::test_broker::TestBroker;

/// A timeout that is short enough for a test to wait for.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
const HOUR: Duration = Duration::from_secs(3600);

const FRAME_MEMORY_METRIC: &str = r#"corelog_broker_memory_bytes{what="frames"}"#;
const FRAME_MEMORY_WAITS_METRIC: &str = r#"corelog_broker_memory_waits_total{what="frames"}"#;
const REPLY_MEMORY_METRIC: &str = r#"corelog_broker_memory_bytes{what="replies"}"#;
const REPLY_MEMORY_WAITS_METRIC: &str = r#"corelog_broker_memory_waits_total{what="replies"}"#;
const SLOW_FRAME_DISCONNECTS_METRIC: &str =
    r#"corelog_broker_connections_ended_total{why="slow_frame"}"#;
const SLOW_REPLY_DISCONNECTS_METRIC: &str =
    r#"corelog_broker_connections_ended_total{why="slow_reply"}"#;

fn start_with_limits(change: impl Fn(&mut ClientsMay) + 'static) -> TestBroker {
    TestBroker::start_with(move |config: &mut Config| {
        config.shards = Some(1);
        config.metrics = Some("127.0.0.1:0".parse().unwrap());
        change(&mut config.clients);
    })
}

/// Waits until the broker has closed the connection, and asserts that it sent no reply.
fn assert_closed(client: &mut Client) {
    let kind = client.try_receive().unwrap_err().kind();
    assert_ne!(kind, ErrorKind::WouldBlock, "the connection is still open");
}

#[test]
fn an_idle_connection_is_closed_and_an_active_one_is_not() {
    let broker = start_with_limits(|limits| limits.idle_timeout = 4 * SHORT_TIMEOUT);
    // The active client connects first, so without its requests it would time out first.
    let mut last_request_at = Instant::now();
    let mut active = broker.log_in();
    let mut silent = broker.log_in();
    let mut keep_active = || {
        let previous = std::mem::replace(&mut last_request_at, Instant::now());
        if active.try_query(201, &[]).is_err() {
            assert!(previous.elapsed() >= 4 * SHORT_TIMEOUT, "an active connection was closed");
            active = broker.log_in();
        }
    };
    silent.socket().set_nonblocking(true).unwrap();
    let observe = || {
        keep_active();
        silent.try_receive().unwrap_err().kind()
    };
    until("the silent one is ended", observe, |kind| *kind != ErrorKind::WouldBlock);
    keep_active();
}

#[test]
fn the_login_timeout_closes_an_unauthenticated_connection_despite_pings() {
    let broker = start_with_limits(|limits| limits.login_timeout = 10 * SHORT_TIMEOUT);
    let mut logged_in = broker.log_in();
    let mut unauthenticated = broker.connect();
    assert_eq!(unauthenticated.query(1, &[]).status(), 0);
    let ended =
        until("the stranger is ended", || unauthenticated.try_query(1, &[]), Result::is_err);
    assert_ne!(ended.unwrap_err().kind(), ErrorKind::WouldBlock);
    // This client connected before the unauthenticated one, so its login timeout has passed too.
    assert_eq!(logged_in.query(201, &[]).status(), 0, "a logged-in client stays connected");
}

/// Trickling bytes does not reset the timeout: the whole frame must arrive in time.
#[test]
fn an_incomplete_frame_closes_its_connection_after_the_timeout() {
    let broker = start_with_limits(|limits| limits.frame_timeout = SHORT_TIMEOUT);
    for len in [1, 255, 256, 300] {
        let mut client = broker.log_in();
        let frame = client.encode_frame(160, 0, &[7; 100]);
        client.send_raw(&frame[..len]);
        assert_closed(&mut client);
    }
    let mut trickler = broker.log_in();
    let frame = trickler.encode_frame(160, 0, &[7; 60_000]);
    let mut other = broker.log_in();
    let mut bytes = frame.chunks(1);
    let send_one_byte = || {
        assert_eq!(other.query(1, &[]).status(), 0);
        trickler.try_send_raw(bytes.next().unwrap())
    };
    until("the dripping one is ended", send_one_byte, |is_open| !is_open);
}

#[test]
fn a_client_that_does_not_read_its_replies_is_disconnected() {
    let broker = start_with_limits(|limits| limits.reply_timeout = SHORT_TIMEOUT);
    let mut client = broker.log_in_with_topic(1, &[]);
    let payload = "x".repeat(1 << 20);
    for _ in 0..8 {
        client.send_ok(0, &[&payload]);
    }
    let mut slow = broker.log_in();
    let poll = slow.encode_frame(2, 100, &poll_body(0, PollFrom::First, 8));
    let send_poll = || {
        assert_eq!(client.query(1, &[]).status(), 0, "others are served");
        slow.try_send_raw(&poll)
    };
    until("the slow one is ended", send_poll, |is_open| !is_open);
}

#[test]
fn connections_beyond_the_limit_are_closed() {
    for (connections, per_shard) in [(3, None), (100, Some(3))] {
        let broker = start_with_limits(move |limits| {
            (limits.connections, limits.connections_per_shard) = (connections, per_shard);
        });
        let mut three = [(); 3].map(|()| broker.log_in());
        assert_closed(&mut broker.connect());
        assert!(three.iter_mut().all(|client| client.query(1, &[]).status() == 0));
        drop(three);
        // A disconnect frees a slot after a short delay.
        until("room", || broker.connect().try_query(1, &[]), Result::is_ok).unwrap();
    }
}

#[test]
fn a_frame_above_the_size_limit_closes_its_connection() {
    let broker = start_with_limits(|limits| limits.frame_bytes = 100_000);
    let mut client = broker.log_in_with_topic(1, &[]);
    let batch = encode_batch(&[&"x".repeat(90_000)]);
    assert_eq!(client.execute(160, &encode_send(&partition_selector(0), 1, &batch)).status(), 0);
    let frame = client.encode_frame(160, 0, &[7; 100_000]);
    client.send_raw(&frame[..256]);
    assert_closed(&mut client);
}

/// Large frames share a memory budget, so the second waits for the first, while small frames do not
/// wait. A stalled frame that blocks another loses its connection.
#[test]
fn large_frames_wait_for_memory_and_small_ones_do_not() {
    let broker =
        start_with_limits(|limits| (limits.frame_memory, limits.frame_timeout) = (1 << 20, HOUR));
    let mut small = broker.log_in_with_topic(1, &[]);
    let batch = encode_batch(&[&"x".repeat(900_000)]);
    let body = encode_send(&partition_selector(0), 1, &batch);
    let mut first = broker.log_in();
    let mut second = broker.log_in();
    let frame = first.encode_frame(160, 0, &body);
    first.send_raw(&frame[..frame.len() - 1]);
    broker.http().await_metric(FRAME_MEMORY_METRIC, |bytes| bytes > 0.0);
    let other = second.encode_frame(160, 0, &body);
    std::thread::scope(|scope| {
        let sent = scope.spawn(move || {
            second.send_raw(&other);
            second.receive().status()
        });
        for _ in 0..100 {
            small.send_ok(0, &["y"]);
        }
        assert_eq!(sent.join().unwrap(), 0, "the waiting frame is served eventually");
    });
    assert_closed(&mut first);
    broker.http().await_metric_value(FRAME_MEMORY_WAITS_METRIC, 1.0);
    broker.http().await_metric_value(SLOW_FRAME_DISCONNECTS_METRIC, 1.0);
}

/// The memory of medium-sized partial frames is bounded too, however many clients begin one. Small
/// frames, which fit a connection's own buffer, and large frames still proceed.
#[test]
fn partial_frames_of_many_clients_use_bounded_memory() {
    let broker =
        start_with_limits(|limits| (limits.frame_memory, limits.frame_timeout) = (1 << 20, HOUR));
    let mut other = broker.log_in_with_topic(1, &[]);
    let body = send_body(0, &"x".repeat(60_000));
    let mut stalled: Vec<Client> = (0..4).map(|_| broker.log_in()).collect();
    for client in &mut stalled {
        let frame = client.encode_frame(160, 0, &body);
        client.send_raw(&frame[..frame.len() - 1]);
    }
    let http = broker.http();
    http.await_metric(FRAME_MEMORY_METRIC, |bytes| bytes >= 4.0 * 60_000.0);
    // Frames of this size may together use only a quarter of the frame memory, so a fifth one has
    // to wait.
    let mut waits = broker.log_in();
    let frame = waits.encode_frame(160, 0, &body);
    std::thread::scope(|scope| {
        let sent = scope.spawn(|| {
            waits.send_raw(&frame);
            waits.receive().status()
        });
        http.await_metric(FRAME_MEMORY_WAITS_METRIC, |waits| waits > 0.0);
        let in_use = http.metric(FRAME_MEMORY_METRIC);
        assert!(in_use <= f64::from(256 << 10), "{in_use}");
        for _ in 0..100 {
            other.send_ok(0, &["y"]);
        }
        let large = "z".repeat(200_000);
        other.send_ok(0, &[&large]);
        assert_eq!(sent.join().unwrap(), 0, "the waiting frame is served eventually");
    });
    // The stalled connections that blocked the fifth frame were closed.
    http.await_metric(SLOW_FRAME_DISCONNECTS_METRIC, |ended| ended >= 1.0);
}

/// A poll reserves its reply memory before it starts, so all replies together stay below the limit
/// even if clients do not read them.
#[test]
fn replies_never_exceed_the_reply_memory_limit() {
    let broker =
        start_with_limits(|limits| (limits.reply_memory, limits.reply_timeout) = (1 << 20, HOUR));
    let mut client = broker.log_in_with_topic(1, &[]);
    let payload = "x".repeat(100_000);
    for _ in 0..40 {
        client.send_ok(0, &[&payload]);
    }
    let body = poll_body(0, PollFrom::First, 40);
    let mut slow: Vec<Client> = (0..8).map(|_| broker.log_in()).collect();
    for client in &mut slow {
        // More replies than the socket buffers hold.
        let polls = client.encode_frame(2, 100, &body).repeat(16);
        client.send_raw(&polls);
    }
    let http = broker.http();
    let mut samples = 0;
    http.await_metric(REPLY_MEMORY_WAITS_METRIC, |waits| waits > 0.0);
    http.await_metric(REPLY_MEMORY_METRIC, |bytes| {
        assert!(bytes <= f64::from(1 << 20), "{bytes}");
        assert_eq!(client.query(1, &[]).status(), 0, "others are served");
        samples += usize::from(bytes >= 500_000.0);
        samples == 20
    });
}

#[test]
fn an_address_with_too_many_failed_logins_is_throttled() {
    let broker = start_with_limits(|limits| limits.failed_logins = 5);
    let mut logged_in = broker.log_in();
    for number in 0..5 {
        assert_eq!(broker.connect().log_in(&format!("guess {number}")).eviction_reason(), 9);
    }
    // The password is not checked, whether it is right or wrong. The client may retry later.
    for password in ["guess", PASSWORD] {
        assert_eq!(broker.connect().log_in(password).body_error_code(), 58, "{password}");
    }
    broker.http().await_metric_value(r#"corelog_broker_logins_total{result="busy"}"#, 2.0);
    assert_eq!(logged_in.query(201, &[]).status(), 0, "an existing login is not affected");
}

/// While unread replies fill the reply memory, the broker does not read data for further polls.
#[test]
fn polls_wait_while_unread_replies_fill_the_reply_memory() {
    let broker =
        start_with_limits(|limits| (limits.reply_memory, limits.reply_timeout) = (1 << 20, HOUR));
    let mut client = broker.log_in_with_topic(1, &[]);
    let payload = "x".repeat(1 << 20);
    for _ in 0..8 {
        client.send_ok(0, &[&payload]);
    }
    let body = poll_body(0, PollFrom::First, 8);
    let mut slow: Vec<Client> = (0..2).map(|_| broker.log_in()).collect();
    for client in &mut slow {
        // More replies than the socket buffers hold.
        let poll = client.encode_frame(2, 100, &body).repeat(64);
        client.send_raw(&poll);
    }
    broker.http().await_metric(REPLY_MEMORY_WAITS_METRIC, |waits| waits >= 1.0);
    // Other requests proceed. A poll succeeds eventually, because the stalled clients are
    // disconnected to free memory.
    for _ in 0..100 {
        client.send_ok(0, &["y"]);
    }

    assert_eq!(client.poll(0, PollFrom::First, 1).messages.len(), 1);
    broker.http().await_metric(SLOW_REPLY_DISCONNECTS_METRIC, |ended| ended >= 1.0);
}
