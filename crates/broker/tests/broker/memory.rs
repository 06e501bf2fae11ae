//! The program's resident memory, idle and under a limit.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use corelog_testkit::broker::Process;
use corelog_testkit::wait::until;

use crate::client::Client;
use crate::launch::{broker_launcher, log_in, proc_status_kib, temp_dir};
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, encode_batch, encode_poll, encode_send, parse_poll,
    partition_selector, poll_body,
};
use crate::test_broker::TestBroker;

const MEMORY_LIMIT_MIB: u64 = 256;
const LARGE_MESSAGE_BYTES: usize = 4_000_000;
const FRAME_MEMORY_METRIC: &str = r#"corelog_broker_memory_bytes{what="frames"}"#;
const REPLY_MEMORY_WAITS_METRIC: &str = r#"corelog_broker_memory_waits_total{what="replies"}"#;
const SLOW_FRAME_DISCONNECTS_METRIC: &str =
    r#"corelog_broker_connections_ended_total{why="slow_frame"}"#;

fn start_with_memory_limit(data: &Path, flags: &str) -> Process {
    broker_launcher(data)
        .env("CORELOG_MEMORY_LIMIT", format!("{MEMORY_LIMIT_MIB}MiB"))
        .flags(flags)
        .start()
}

/// Runs `clients` producers and as many consumers concurrently, and then the consumers again after
/// a restart. Each producer sends `batches` batches of `bytes` to its own partition, after one
/// short message.
fn run_load_and_check_peak_memory(flags: &str, clients: u32, batches: u64, bytes: usize) {
    let data = temp_dir();
    let short = encode_batch(&["short"]);
    let long = encode_batch(&[&"x".repeat(bytes)]);
    let produce = &|mut client: Client, partition| {
        for batch in std::iter::once(&short).chain((0..batches).map(|_| &long)) {
            let frame =
                client.encode_frame(160, 0, &encode_send(&partition_selector(partition), 1, batch));
            let send = || {
                client.send_raw(&frame);
                client.receive().status()
            };
            // Status 58 is backpressure, after which clients retry.
            assert_eq!(until("an answer", send, |status| *status != 58), 0);
        }
    };
    let consume = &|mut client: Client, partition, mut offset| {
        while offset <= batches {
            let body = poll_body(partition, PollFrom::Offset(offset), 3);
            let count = until("a message", || client.query(100, &body).body[12], |it| *it > 0);
            offset += u64::from(count);
        }
    };
    for is_first_run in [true, false] {
        let program = start_with_memory_limit(data.path(), flags);
        let address = program.listen_address();
        if is_first_run {
            log_in(&program).create_test_topic(clients, &[]);
        }
        let from = if is_first_run { 0 } else { batches - 1 };
        thread::scope(|scope| {
            for partition in 0..clients {
                scope.spawn(move || consume(Client::connect_as_root(address), partition, from));
                if is_first_run {
                    scope.spawn(move || produce(Client::connect_as_root(address), partition));
                }
            }
        });
        let peak = proc_status_kib(&program, "VmHWM") >> 10;
        println!("{flags}, batches of {bytes} bytes: {peak} MiB");
        assert!(peak < MEMORY_LIMIT_MIB, "{peak} MiB");
        assert!(!program.terminate().contains("memory_insufficient"));
    }
}

#[test]
fn maximum_size_messages_keep_memory_below_the_limit() {
    run_load_and_check_peak_memory("--shards 2", 8, 1, 60_000_000);
}

#[test]
fn many_megabyte_batches_keep_memory_below_the_limit() {
    run_load_and_check_peak_memory("--shards 2", 64, 12, 1 << 20);
}

#[test]
fn explicit_settings_that_exceed_the_memory_limit_cause_a_warning() {
    let data = temp_dir();
    for (flags, part) in [
        // These three values equal the defaults, but are set explicitly.
        ("--reply-memory 256MiB", "reply_memory 256 MiB"),
        ("--frame-memory 256MiB", "frame_memory 256 MiB"),
        ("--engine-write-bytes 64MiB", "engine buffers 80 MiB"),
        ("--journal-bytes 200MiB", "journal_bytes 200 MiB"),
        ("--shards 8", "its shards 48 MiB"),
    ] {
        let log = start_with_memory_limit(data.path(), flags).terminate();
        assert!(log.contains("memory_insufficient") && log.contains(part), "{flags}: {log}");
    }
}

#[test]
fn an_idle_broker_releases_the_memory_of_password_hashes() {
    let data = temp_dir();
    let program = start_with_memory_limit(data.path(), "");
    for guess in ["first", "second"] {
        Client::connect(program.listen_address()).log_in(guess).eviction_reason();
        until(
            "below the size of one hash",
            || proc_status_kib(&program, "RssAnon"),
            |kib| *kib < 19 << 10,
        );
    }
}

#[test]
fn buffer_pools_are_resident_at_startup_only_with_the_prefault_flag() {
    let data = temp_dir();
    let start = |flag| {
        start_with_memory_limit(data.path(), &format!("--engine-registered-bytes 64MiB {flag}"))
    };
    let [lazy, eager] =
        ["", "--prefault"].map(|flag| proc_status_kib(&start(flag), "RssAnon") >> 10);
    assert!(lazy < 64 && eager >= 64, "{lazy} and {eager} MiB");
}

/// Starts a broker with only enough memory for one poll of a message of `LARGE_MESSAGE_BYTES`.
fn start_with_scarce_memory() -> TestBroker {
    TestBroker::start_with(|config| {
        (config.memory_limit, config.metrics) = (Some(32 << 20), "127.0.0.1:0".parse().ok());
        (config.shards, config.clients.frame_bytes) = (Some(1), 4 << 20);
        (config.clients.frame_memory, config.clients.reply_memory) = (1 << 20, 1 << 20);
    })
}

#[test]
fn a_client_stalled_in_a_large_request_is_disconnected_only_if_a_poll_needs_its_memory() {
    let mut broker = start_with_scarce_memory();
    broker.log_in().create_test_topic(1, &[]);
    broker.log_in().send_to(0, &[&"x".repeat(LARGE_MESSAGE_BYTES)]);
    broker.restart();
    let mut consumer = broker.log_in();
    let mut stalled = broker.log_in();
    let mut poll = |from, padding| {
        let body =
            [encode_poll(&ENCODED_CONSUMER, Some(0), from, 10, true), vec![0; padding]].concat();
        parse_poll(&consumer.query(100, &body)).messages.len()
    };
    // The padding makes the request larger than the frame memory, so it is charged to the budget
    // for oversized frames and batches. The poll needs that budget too, and must not wait for the
    // memory that its own request holds.
    assert_eq!(poll(PollFrom::Next, 1 << 20), 1);
    stalled.send_raw(&stalled.encode_frame(160, 0, &vec![0; 1 << 20])[..1000]);
    broker.http().await_metric(FRAME_MEMORY_METRIC, |bytes| bytes > 0.0);
    assert_eq!((poll(PollFrom::Next, 0), poll(PollFrom::Offset(1), 0)), (0, 0));
    broker.http().await_metric_value(SLOW_FRAME_DISCONNECTS_METRIC, 0.0);
    assert_eq!(poll(PollFrom::First, 0), 1);
    broker.http().await_metric_value(SLOW_FRAME_DISCONNECTS_METRIC, 1.0);
}

#[test]
fn tiering_causes_a_memory_limit_warning_only_if_its_cache_is_too_large() {
    let data = temp_dir();
    let bucket = temp_dir();
    for (cache, is_too_large) in [("auto", false), ("128MiB", true)] {
        let flags = format!("--tier {} --tier-cache-bytes {cache}", bucket.path().display());
        let log = start_with_memory_limit(data.path(), &flags).terminate();
        assert_eq!(log.contains("memory_insufficient"), is_too_large, "{log}");
    }
}

#[test]
fn small_polls_are_served_while_a_large_poll_waits_for_memory() {
    let mut broker = start_with_scarce_memory();
    let mut client = broker.log_in_with_topic(3, &[]);
    for (partition, len) in [(0, 100_000); 40].into_iter().chain([(1, LARGE_MESSAGE_BYTES)]) {
        client.send_ok(partition, &[&"x".repeat(len)]);
    }
    drop(client);
    broker.restart();
    let [mut consumer, mut waiter, mut stalled] = [(); 3].map(|()| broker.log_in());
    let poll = |client: &mut Client, partition, offset| {
        client.poll(partition, PollFrom::Offset(offset), 100).messages.len()
    };
    stalled.send_ok(2, &[&"x".repeat(3 << 20)]);
    assert_eq!(poll(&mut consumer, 2, 0), 1);
    assert_eq!([0; 4].map(|offset| poll(&mut consumer, 0, offset)), [10; 4]);

    stalled.send_raw(&stalled.encode_frame(160, 0, &vec![0; LARGE_MESSAGE_BYTES])[..1000]);
    // Keep sending bytes, because a client that is silent for 2 s is disconnected to free its
    // memory.
    let (stop, stopped) = mpsc::channel::<()>();
    let trickle = thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
            stalled.send_raw(&[0]);
        }
    });
    broker.http().await_metric(FRAME_MEMORY_METRIC, |bytes| bytes > 0.0);
    let waiter = thread::spawn(move || poll(&mut waiter, 1, 0));
    broker.http().await_metric_value(REPLY_MEMORY_WAITS_METRIC, 1.0);
    assert_eq!([10, 20, 30].map(|offset| poll(&mut consumer, 0, offset)), [10; 3]);
    assert_eq!(poll(&mut consumer, 2, 1), 0);
    broker.http().await_metric_value(REPLY_MEMORY_WAITS_METRIC, 1.0);
    drop(stop);
    trickle.join().unwrap();
    assert_eq!(waiter.join().unwrap(), 1);
}

#[test]
fn a_poll_size_reduced_to_fit_the_memory_limits_is_logged_once_with_its_final_value() {
    let data = temp_dir();
    for explicit in ["", "--engine-poll-bytes 4MiB"] {
        let flags = format!("--shards 1 --reply-memory 1MiB {explicit}");
        let log = start_with_memory_limit(data.path(), &flags).terminate();
        let lines = log.lines().filter(|line| line.contains("reduced engine_poll_bytes"));
        assert_eq!(
            lines.map(|line| line.contains("to 1048576")).collect::<Vec<_>>(),
            [true],
            "{log}"
        );
    }
}
