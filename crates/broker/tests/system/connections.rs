//! Tests that need more connections than a limit of 1,024 open files allows.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::{Client, PASSWORD, encode_name, join};
use crate::messages::PollFrom;
use crate::test_broker::TestBroker;

/// Raises the limit of open files. Both ends of each connection are in this process, and half of
/// the limit is reserved for the engine.
fn raise_file_limit() {
    let files = getrlimit(Resource::Nofile);
    let enough = files.maximum.unwrap_or(u64::MAX).min(16_384);
    assert!(enough >= 8192, "raise the hard limit of open files, which is {enough}");
    let current = files.current.unwrap_or(u64::MAX).max(enough);
    setrlimit(Resource::Nofile, Rlimit { current: Some(current), ..files }).unwrap();
}

#[test]
fn a_thousand_idle_connections_do_not_block_other_clients() {
    raise_file_limit();
    let broker = TestBroker::start();
    let idle: Vec<Client> = (0..1000).map(|_| broker.connect()).collect();
    let mut client = broker.log_in_with_topic(2, &[]);
    for number in 0..200 {
        client.send_ok(number % 2, &["x"]);
    }
    assert_eq!(client.poll(1, PollFrom::First, 1000).messages.len(), 100);
    for mut client in idle.into_iter().step_by(100) {
        assert_eq!(client.query(1, &[]).status(), 0, "idle connections stay open");
    }
}

#[test]
fn two_thousand_clients_log_in_at_once_after_a_restart() {
    raise_file_limit();
    let mut broker = TestBroker::start();
    broker.restart();
    let texts = ["test", "1.0", "iggy", PASSWORD].map(encode_name).concat();
    let body = join([&11_264_u32.to_le_bytes(), &texts, &[0; 4]]);
    let mut clients: Vec<Client> = (0..2000).map(|_| broker.connect()).collect();
    for client in &mut clients {
        client.send_raw(&client.encode_frame(1, 0, &body));
    }
    let busy = clients
        .iter_mut()
        .map(|client| client.receive().body_error_code())
        .filter(|code| *code != 0);
    assert_eq!(busy.count(), 0, "logins were told to retry");
}
