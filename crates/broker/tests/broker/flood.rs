//! Floods a broker process with requests whose replies are never read, and with short-lived
//! connections. Its memory must stay bounded, and other clients must be served.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use corelog_testkit::broker::Process;
use corelog_testkit::wait::until;
use tempfile::TempDir;

use crate::client::Client;
use crate::launch::{broker_launcher, open_descriptor_count, proc_status_kib, temp_dir};

/// Starts a broker with a topic. Returns its directory, process and address, and a logged-in
/// client.
fn start_broker_with_topic() -> (TempDir, Process, SocketAddr, Client) {
    let directory = temp_dir();
    let process =
        broker_launcher(&directory).flags("--log-level error --metrics 127.0.0.1:0").start();
    let address = process.listen_address();
    let mut root = Client::connect_as_root(address);
    root.create_test_topic(2, &[]);
    root.send_ok(0, &["x"]);
    (directory, process, address, root)
}

/// Sends `frame` repeatedly until the socket buffers are full or `max_bytes` have been sent.
/// Returns the bytes sent.
fn send_until_blocked(client: &Client, frame: &[u8], max_bytes: usize) -> usize {
    let mut socket = client.socket();
    socket.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let frames = frame.repeat(200);
    let mut sent = 0;
    while sent < max_bytes {
        match socket.write(&frames[sent % frames.len()..]) {
            Ok(bytes) => sent += bytes,
            Err(_) => break,
        }
    }
    sent
}

#[test]
fn a_client_that_never_reads_replies_gets_backpressure() {
    /// Far more than socket buffers hold, which is some megabytes in each direction.
    const FLOOD_BYTES_MAX: usize = 200 << 20;
    let (_directory, process, address, mut root) = start_broker_with_topic();
    let before = proc_status_kib(&process, "VmRSS");
    let floods: Vec<_> = (0..6)
        .map(|number| {
            let client = Client::connect_as_root(address);
            // Pings, and queries whose replies are longer than the requests.
            let frame = client.encode_frame(2, if number % 2 == 0 { 1 } else { 10 }, &[]);
            std::thread::spawn(move || {
                (send_until_blocked(&client, &frame, FLOOD_BYTES_MAX), client)
            })
        })
        .collect();
    for number in 0..200 {
        assert_eq!(root.send_to(number % 2, &["y"]).status(), 0, "others are served");
    }
    for flood in floods {
        let (sent, _client) = flood.join().unwrap();
        assert!(sent > 0 && sent < FLOOD_BYTES_MAX, "{sent} bytes were taken");
    }
    let grown = proc_status_kib(&process, "VmRSS").saturating_sub(before);
    assert!(grown < 64 << 10, "{grown} KiB more than before");
    assert_eq!(root.query(1, &[]).status(), 0);
    let log = process.terminate();
    assert!(!log.contains("panicked"), "{log}");
}

#[test]
fn short_lived_connections_leak_no_memory_or_descriptors() {
    const CONNECTIONS: usize = 3000;
    let (_directory, process, address, mut root) = start_broker_with_topic();
    let mut ended = 0.0;
    let mut connect_and_close = |connections: usize| {
        for number in 0..connections {
            let mut client = Client::connect(address);
            match number % 4 {
                // Send nothing, part of a header, a header with part of its body, or a complete
                // ping.
                0 => {}
                1 => client.send_raw(&[5; 100]),
                2 => client.send_raw(&client.encode_frame(160, 0, &[7; 100_000])[..300]),
                _ => assert_eq!(client.query(1, &[]).status(), 0),
            }
        }
        ended += connections as f64;
        process.http().await_metric_value("corelog_broker_connections_ended_total", ended);
    };
    connect_and_close(200);
    let memory = proc_status_kib(&process, "VmRSS");
    let files = open_descriptor_count(&process);
    connect_and_close(CONNECTIONS);
    let grown = proc_status_kib(&process, "VmRSS").saturating_sub(memory);
    assert!(grown < 16 << 10, "{grown} KiB more than before");
    until(
        &format!("about {files} descriptors"),
        || open_descriptor_count(&process),
        |open| *open <= files + 8,
    );
    assert_eq!(root.query(1, &[]).status(), 0);
    assert!(TcpStream::connect(address).is_ok());
    let log = process.terminate();
    assert!(!log.contains("panicked"), "{log}");
}
