//! SIGTERM under load: every acknowledged message survives the restart, even if the topic is not
//! durable.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use corelog_testkit::broker::Signal;
use corelog_testkit::wait::until;

use crate::client::Client;
use crate::launch::{broker_launcher, temp_dir};
use crate::messages::{poll_to_end, send_body};

/// Sends until the connection closes, and returns the acknowledged payloads.
fn send_until_closed_and_collect_acked(
    address: SocketAddr,
    sender_id: usize,
    acknowledged: &AtomicUsize,
) -> Vec<String> {
    let mut client = Client::connect_as_root(address);
    let mut confirmed = Vec::new();
    for turn in 0.. {
        let payload = format!("{sender_id}.{turn}");
        let body = send_body((turn % 2) as u32, &payload);
        // The connection closes between replies, never within one.
        let Ok(reply) = client.try_execute(160, &body) else { break };
        assert_eq!(reply.status(), 0);
        confirmed.push(payload);
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    confirmed
}

#[test]
fn messages_acknowledged_before_a_stop_survive_it() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).flags("--shards 2").start();
    let address = process.listen_address();
    let mut client = Client::connect_as_root(address);
    client.create_test_topic(2, &[]);
    let acknowledged = AtomicUsize::new(0);
    let confirmed: Vec<String> = std::thread::scope(|scope| {
        let acknowledged = &acknowledged;
        let senders: Vec<_> = (0..4)
            .map(|number| {
                scope.spawn(move || {
                    send_until_closed_and_collect_acked(address, number, acknowledged)
                })
            })
            .collect();
        until("500 answers", || acknowledged.load(Ordering::Relaxed), |count| *count >= 500);
        process.signal(Signal::TERM);
        senders.into_iter().flat_map(|sender| sender.join().unwrap()).collect()
    });
    let log = process.wait().assert_success().log;
    assert!(log.contains("broker_stopped") && log.contains("engine_closed"), "{log}");
    let process = broker_launcher(&directory).start();
    let mut client = Client::connect_as_root(process.listen_address());
    let mut stored = BTreeSet::new();
    for partition in 0..2 {
        let (messages, status) = poll_to_end(partition, 0, |body| client.query(100, body));
        assert_eq!(status, 0);
        stored.extend(messages.into_iter().map(|(_, payload)| payload));
    }
    let lost: Vec<&String> = confirmed.iter().filter(|one| !stored.contains(*one)).collect();
    assert!(lost.is_empty(), "{} of {}: {lost:?}", lost.len(), confirmed.len());
    assert!(confirmed.len() >= 500);
}

/// A stop does not wait for an idle connection, but waits for one that is in the middle of a frame.
#[test]
fn a_stop_waits_for_requests_in_flight_until_a_second_signal() {
    let directory = temp_dir();
    let process = broker_launcher(&directory).flags("--stop-timeout 1h --frame-timeout 1h").start();
    let address = process.listen_address();
    let mut idle = Client::connect_as_root(address);
    idle.create_test_topic(1, &[]);
    let mut finishing = Client::connect(address);
    let mut stalled = Client::connect(address);
    for client in [&mut finishing, &mut stalled] {
        client.log_in("iggy").expect_ok();
        let frame = client.encode_frame(160, 0, &send_body(0, "x"));
        client.send_raw(&frame[..300]);
    }
    // All connections are on one shard, so the reply to this ping shows that the broker has seen
    // the partial frames.
    assert_eq!(idle.query(1, &[]).status(), 0);
    process.signal(Signal::TERM);
    assert!(idle.try_receive().is_err(), "idle connections are closed");
    let frame = finishing.encode_frame(160, 0, &send_body(0, "x"));
    finishing.send_raw(&frame[300..]);
    assert_eq!(finishing.receive().status(), 0, "the request in flight is served");
    assert!(finishing.try_receive().is_err(), "the connection closes after that reply");
    // Close the client's end. The broker waits for this, because closing its socket first could
    // send a TCP reset, which would discard the last reply.
    drop(finishing);
    assert!(!process.has_exited(), "the broker waits for the stalled connection");
    process.signal(Signal::TERM);
    let log = process.wait().assert_success().log;
    assert!(log.contains("broker_stopped"), "{log}");
    // The broker may not have noticed yet that the finished connection is closed.
    assert!(log.contains("left=1") || log.contains("left=2"), "{log}");
    drop(stalled);
}
