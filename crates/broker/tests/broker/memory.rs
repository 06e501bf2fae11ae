//! The program's resident memory, idle and under a limit.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use crate::client::{Client, PASSWORD};
use crate::exposition::metric;
use crate::messages::{From, ME, batch, create, poll_body, polled, send, send_body, to};
use crate::observe::until;
use crate::program::{Program, address, started, terminate};
use crate::running::Running;

const LIMIT_MIB: usize = 256;
const LONG: usize = 4_000_000;

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn limited(data: &Path, flags: &str) -> (Program, SocketAddr) {
    let mut program = started(data, |command| {
        command.env("CORELOG_MEMORY_LIMIT", format!("{LIMIT_MIB}MiB"));
        command.args(flags.split_whitespace());
    });
    let address = address(&mut program);
    (program, address)
}

fn log_in(address: SocketAddr) -> Client {
    let mut client = Client::connect(address);
    client.log_in(PASSWORD).done();
    client
}

fn mib(program: &Program, field: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", program.0.id())).unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() >> 10
}

/// Runs `clients` producers beside as many consumers, and the consumers again after a restart. Each
/// producer sends `batches` batches of `bytes` to its own partition, after one short message.
fn stays_below_the_limit(flags: &str, clients: u32, batches: u64, bytes: usize) {
    let (data, batch) = (directory(), batch(&[&"x".repeat(bytes)]));
    let produce = &|mut client: Client, partition| {
        until("accepted", || send(&mut client, &to(partition), &["short"]).status() == 0);
        let frame = client.frame(160, 0, &send_body(&to(partition), 1, &batch));
        for _ in 0..batches {
            until("accepted", || {
                client.send_raw(&frame);
                client.receive().status() == 0
            });
        }
    };
    let consume = &|mut client: Client, partition, mut offset| {
        while offset <= batches {
            until("a message", || {
                let body = poll_body(&ME, Some(partition), From::Offset(offset), 3, false);
                let count = client.question(100, &body).body[12];
                offset += u64::from(count);
                count > 0
            });
        }
    };
    for is_first_run in [true, false] {
        let (program, address) = limited(data.path(), flags);
        if is_first_run {
            create(&mut log_in(address), clients, &[]);
        }
        let from = if is_first_run { 0 } else { batches - 1 };
        thread::scope(|scope| {
            for partition in 0..clients {
                scope.spawn(move || consume(log_in(address), partition, from));
                if is_first_run {
                    scope.spawn(move || produce(log_in(address), partition));
                }
            }
        });
        let peak = mib(&program, "VmHWM");
        println!("{flags}, batches of {bytes} bytes: {peak} MiB");
        assert!(peak < LIMIT_MIB, "{peak} MiB");
        assert!(!terminate(program).contains("memory_insufficient"));
    }
}

#[test]
fn the_longest_messages_stay_below_the_limit() {
    stays_below_the_limit("--shards 2", 8, 1, 60_000_000);
}

#[test]
fn many_batches_of_a_megabyte_stay_below_the_limit() {
    stays_below_the_limit("--shards 2", 64, 40, 1 << 20);
}

#[test]
fn explicit_settings_that_cannot_fit_cause_a_warning() {
    let data = directory();
    for (flags, part) in [
        // These three equal their defaults.
        ("--reply-memory 256MiB", "reply_memory 256 MiB"),
        ("--frame-memory 256MiB", "frame_memory 256 MiB"),
        ("--engine-write-bytes 64MiB", "engine buffers 80 MiB"),
        ("--journal-bytes 200MiB", "journal_bytes 200 MiB"),
        ("--shards 8", "its shards 48 MiB"),
    ] {
        let log = terminate(limited(data.path(), flags).0);
        assert!(log.contains("memory_insufficient") && log.contains(part), "{flags}: {log}");
    }
}

#[test]
fn an_idle_broker_releases_the_memory_of_password_hashes() {
    let data = directory();
    let (program, address) = limited(data.path(), "");
    for guess in ["first", "second"] {
        Client::connect(address).log_in(guess).eviction();
        until("below the size of one hash", || mib(&program, "RssAnon") < 19);
    }
}

/// A broker with memory for one poll of a `LONG` message.
fn scarce() -> Running {
    Running::start_with(|config| {
        (config.memory_limit, config.metrics) = (Some(32 << 20), "127.0.0.1:0".parse().ok());
        (config.shards, config.clients.frame_bytes) = (Some(1), 4 << 20);
        (config.clients.frame_memory, config.clients.reply_memory) = (1 << 20, 1 << 20);
    })
}

#[test]
fn a_stalled_oversized_frame_is_evicted_for_a_poll_of_a_long_batch_only() {
    let mut broker = scarce();
    create(&mut broker.log_in(), 1, &[]);
    send(&mut broker.log_in(), &to(0), &[&"x".repeat(LONG)]);
    broker.restart();
    let (mut consumer, mut stalled) = (broker.log_in(), broker.log_in());
    let mut poll = |from, padding| {
        let body = [poll_body(&ME, Some(0), from, 10, true), vec![0; padding]].concat();
        polled(&consumer.question(100, &body)).messages.len()
    };
    // This request is oversized itself, and must not wait for its own memory.
    assert_eq!(poll(From::Next, 1 << 20), 1);
    stalled.send_raw(&stalled.frame(160, 0, &vec![0; 1 << 20])[..1000]);
    until("reserved", || metric(&broker, "corelog_broker_memory_bytes", &["frames"]) > 0.0);
    let evicted = || metric(&broker, "corelog_broker_connections_ended_total", &["slow_frame"]);
    assert_eq!((poll(From::Next, 0), poll(From::Offset(1), 0), evicted()), (0, 0, 0.0));
    assert_eq!((poll(From::First, 0), evicted()), (1, 1.0));
}

#[test]
fn tiering_fits_the_limit_unless_its_cache_is_too_large() {
    let (data, bucket) = (directory(), directory());
    for (cache, is_too_large) in [("auto", false), ("128MiB", true)] {
        let flags = format!("--tier {} --tier-cache-bytes {cache}", bucket.path().display());
        let log = terminate(limited(data.path(), &flags).0);
        assert_eq!(log.contains("memory_insufficient"), is_too_large, "{log}");
    }
}

#[test]
fn ordinary_backlogs_are_served_while_other_polls_wait_for_oversized_memory() {
    let mut broker = scarce();
    let mut client = broker.log_in();
    create(&mut client, 3, &[]);
    for (partition, len) in [(0, 100_000); 40].into_iter().chain([(1, LONG)]) {
        assert_eq!(send(&mut client, &to(partition), &[&"x".repeat(len)]).status(), 0);
    }
    drop(client);
    broker.restart();
    let [mut consumer, mut waiter, mut stalled] = [(); 3].map(|()| broker.log_in());
    let poll = |client: &mut Client, partition, offset| {
        let body = poll_body(&ME, Some(partition), From::Offset(offset), 100, false);
        polled(&client.question(100, &body)).messages.len()
    };
    assert_eq!(send(&mut stalled, &to(2), &[&"x".repeat(3 << 20)]).status(), 0);
    assert_eq!(poll(&mut consumer, 2, 0), 1);
    assert_eq!([0; 4].map(|offset| poll(&mut consumer, 0, offset)), [10; 4]);

    stalled.send_raw(&stalled.frame(160, 0, &vec![0; LONG])[..1000]);
    // A client that is silent for 2 s would lose its memory.
    let (stop, stopped) = mpsc::channel::<()>();
    let trickle = thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
            stalled.send_raw(&[0]);
        }
    });
    until("reserved", || metric(&broker, "corelog_broker_memory_bytes", &["frames"]) > 0.0);
    let waits = || metric(&broker, "corelog_broker_memory_waits_total", &["replies"]);
    let waiter = thread::spawn(move || poll(&mut waiter, 1, 0));
    until("waiting", || waits() > 0.0);
    assert_eq!([10, 20, 30].map(|offset| poll(&mut consumer, 0, offset)), [10; 3]);
    assert_eq!((poll(&mut consumer, 2, 1), waits()), (0, 1.0));
    drop(stop);
    trickle.join().unwrap();
    assert_eq!(waiter.join().unwrap(), 1);
}

#[test]
fn the_final_poll_size_is_logged() {
    let data = directory();
    for explicit in ["", "--engine-poll-bytes 4MiB"] {
        let flags = format!("--shards 1 --reply-memory 1MiB {explicit}");
        let log = terminate(limited(data.path(), &flags).0);
        let lines = log.lines().filter(|line| line.contains("reduced engine_poll_bytes"));
        assert_eq!(
            lines.map(|line| line.contains("to 1048576")).collect::<Vec<_>>(),
            [true],
            "{log}"
        );
    }
}
