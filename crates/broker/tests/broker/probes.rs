//! The HTTP probes during startup and after a fault.

use std::fs;
use std::net::{SocketAddr, TcpStream};

use rustix::fs::{CWD, Mode, mkfifoat};

use crate::client::{Client, PASSWORD};
use crate::messages::{create, send, to};
use crate::observe::{get, until};
use crate::program::{address, started, terminate};
use crate::running::Running;

const PARTITION: &str = "streams/0/topics/0/partitions/0";

#[test]
fn a_starting_broker_is_healthy_and_reports_its_progress() {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut program = started(data.path(), |_| ());
    let mut client = Client::connect(address(&mut program));
    client.log_in(PASSWORD).done();
    create(&mut client, 3, &[]);
    terminate(program);
    // Opening a pipe blocks, which stalls the startup.
    mkfifoat(CWD, data.path().join("users"), Mode::RWXU).unwrap();

    // The address is printed only after startup, so use a loopback address of this process's own.
    let [low, middle, high, _] = std::process::id().to_le_bytes();
    let http = SocketAddr::from(([127, 128 | high, middle, low], 19_090));
    let _program = started(data.path(), |command| {
        command.args(["--metrics", &http.to_string()]);
    });
    until("bound", || TcpStream::connect(http).is_ok());
    until("progress", || get(http, "/ready").1.contains("3 of 3 partitions opened"));
    assert_eq!(get(http, "/health"), (200, "starting\n".to_owned()));
    assert_eq!(["/ready", "/serving", "/leader", "/metrics"].map(|it| get(http, it).0), [503; 4]);
}

#[test]
fn a_lost_partition_fails_only_the_ready_probe() {
    let mut broker = Running::start_with(|config| config.metrics = "127.0.0.1:0".parse().ok());
    create(&mut broker.log_in(), 2, &[]);
    broker.restart_with(|config| fs::remove_dir_all(config.data.join(PARTITION)).unwrap());
    let http = broker.broker().metrics().unwrap();
    let probes = || ["/health", "/serving", "/leader", "/ready"].map(|it| get(http, it).0);
    assert_eq!(probes(), [200, 200, 200, 503]);
    assert_eq!(send(&mut broker.log_in(), &to(1), &["served"]).status(), 0);
    broker.drain();
    assert_eq!(probes(), [503; 4]);
}

#[test]
fn idle_connections_do_not_delay_a_probe() {
    let broker = Running::start_with(|config| config.metrics = "127.0.0.1:0".parse().ok());
    let http = broker.broker().metrics().unwrap();
    let is_open = |socket: &&TcpStream| {
        socket.set_nonblocking(true).unwrap();
        socket.peek(&mut [0]).is_err()
    };
    // A probe that waits for an idle connection to time out fails every attempt.
    until("answered beside six idle connections", || {
        let idle = [(); 6].map(|()| TcpStream::connect(http).unwrap());
        assert_eq!(get(http, "/health").0, 200);
        idle.iter().filter(is_open).count() == 6
    });
}
