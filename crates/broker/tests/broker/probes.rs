//! The HTTP probes during startup and after a fault.

use std::fs;
use std::net::TcpStream;

use corelog_testkit::broker::BrokerHttpClient;
use corelog_testkit::wait::until;
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::launch::{broker_launcher, log_in, temp_dir, unique_address};
use crate::test_broker::TestBroker;

const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";

#[test]
fn a_starting_broker_is_healthy_and_reports_its_progress() {
    let data = temp_dir();
    let program = broker_launcher(&data).start();
    log_in(&program).create_test_topic(3, &[]);
    program.terminate();
    // Make the users file a named pipe. The broker blocks when it opens the pipe, which stalls its
    // startup.
    mkfifoat(CWD, data.path().join("users"), Mode::RWXU).unwrap();

    // Choose the address in advance, because the broker prints it only after startup.
    let http = BrokerHttpClient(unique_address(19_090));
    let _program = broker_launcher(&data).args(["--metrics", &http.0.to_string()]).spawn();
    until("bound", || TcpStream::connect(http.0), Result::is_ok).unwrap();
    http.await_status_and_body("/ready", 503, "3 of 3 partitions opened");
    assert_eq!(http.get("/health"), (200, "starting\n".to_owned()));
    assert_eq!(["/ready", "/serving", "/leader", "/metrics"].map(|it| http.get(it).0), [503; 4]);
}

#[test]
fn a_lost_partition_fails_only_the_ready_probe() {
    let mut broker = TestBroker::start_with_metrics();
    broker.log_in().create_test_topic(2, &[]);
    broker.restart_with(|config| fs::remove_dir_all(config.data.join(PARTITION_DIR)).unwrap());
    let http = broker.http();
    let probes = || ["/health", "/serving", "/leader", "/ready"].map(|it| http.get(it).0);
    assert_eq!(probes(), [200, 200, 200, 503]);
    broker.log_in().send_ok(1, &["served"]);
    broker.begin_shutdown();
    assert_eq!(probes(), [503; 4]);
}

#[test]
fn a_head_request_gets_the_head_of_the_response_to_a_get() {
    let broker = TestBroker::start_with_metrics();
    for path in ["/health", "/ready", "/serving", "/leader", "/options/topic", "/missing"] {
        let [head, get] = ["HEAD", "GET"].map(|method| {
            broker.http().send_raw_request(&format!("{method} {path} HTTP/1.1\r\n\r\n")).unwrap()
        });
        assert_eq!(get.split_inclusive("\r\n\r\n").next(), Some(&*head));
        assert!(get.len() > head.len());
    }
    let refused = broker.http().send_raw_request("PUT /health HTTP/1.1\r\n\r\n").unwrap();
    assert!(refused.contains("\r\nAllow: GET, HEAD\r\n"), "{refused}");
}
