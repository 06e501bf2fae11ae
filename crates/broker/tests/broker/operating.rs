//! Operational scenarios: restarts, low limits, damage and abandoned consumers.

use std::fs;
use std::path::Path;
use std::process::Command;

use corelog_testkit::broker::{Process, Signal};
use corelog_testkit::wait::until;
use redb::{ReadableDatabase, ReadableTableMetadata, TableDefinition};

use crate::client::{Client, encode_name, encode_string_id, join};
use crate::launch::{
    ExpectExit, PASSWORD_VARIABLE, broker_launcher, launcher_without_args, log_in, temp_dir,
    unique_address,
};
use crate::messages::{
    DURABLE_1_MIB_SEGMENTS, ENCODED_CONSUMER, PollFrom, STREAM, TOPIC, encode_poll,
    encode_topic_path, options_block, parse_poll, poll_body,
};
use crate::test_broker::TestBroker;

const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";
const CONSUMER_LAG_METRIC: &str = "corelog_broker_consumer_lag_messages";

/// Sends 40 messages, of which 11 fill a segment of 1 MiB.
fn send_forty_large_messages(client: &mut Client) {
    for _ in 0..40 {
        client.send_ok(0, &[&".".repeat(100_000)]);
    }
}

/// Polls with `Next` until an error or an empty reply. Returns the offsets received and the last
/// status.
fn poll_offsets_and_final_status(broker: &TestBroker, consumer: &str) -> (Vec<u64>, u32) {
    let mut client = broker.log_in();
    let mut offsets = Vec::new();
    loop {
        let body = encode_poll(
            &join([&[1], &encode_string_id(consumer)]),
            Some(0),
            PollFrom::Next,
            7,
            true,
        );
        let reply = client.query(100, &body);
        if reply.status() != 0 || parse_poll(&reply).messages.is_empty() {
            return (offsets, reply.status());
        }
        offsets.extend(parse_poll(&reply).messages.iter().map(|(offset, _)| offset));
    }
}

#[test]
fn polls_fail_at_damaged_or_missing_messages_unless_repaired_or_skip_damage_is_set() {
    for lost in [13..14, 21..22, 11..22, 0..11] {
        let mut broker = TestBroker::start();
        broker.log_in().create_test_topic(1, &[("segment_size", "1MiB")]);
        send_forty_large_messages(&mut broker.log_in());
        broker.restart_with(|config| {
            let log = config.data.join(format!("{PARTITION_DIR}/{:020}.log", lost.start / 11 * 11));
            let mut bytes = fs::read(&log).unwrap();
            bytes[lost.start as usize % 11 * 100_304 + 500] ^= 1;
            match lost.end - lost.start {
                1 => fs::write(log, bytes).unwrap(),
                _ => fs::remove_file(log).unwrap(),
            }
        });
        assert_eq!(poll_offsets_and_final_status(&broker, "a"), ((0..lost.start).collect(), 4011));
        broker.restart_with(|config| config.skip_damage = true);
        assert_eq!(
            poll_offsets_and_final_status(&broker, "b"),
            ((0..lost.start).chain(lost.end..40).collect(), 0)
        );
        broker.restart_with(|config| {
            drop(corelog_dump::repair(&config.data.join(PARTITION_DIR), true).unwrap())
        });
        assert_eq!(poll_offsets_and_final_status(&broker, "a"), ((lost.end..40).collect(), 0));
    }
}

#[test]
fn an_unavailable_partition_fails_polls_and_readiness() {
    let mut broker = TestBroker::start_with_metrics();
    broker.log_in().create_test_topic(1, &[]);
    assert_eq!(broker.http().await_status_and_body("/ready", 200, ""), "ready\n");
    broker.restart_with(|config| fs::remove_dir_all(config.data.join(PARTITION_DIR)).unwrap());
    broker.http().await_status_and_body("/ready", 503, PARTITION_DIR);
    assert_eq!(poll_offsets_and_final_status(&broker, "a"), (Vec::new(), 4011));
}

/// Creates a topic, lets `consumer` read one message, and then fills the topic beyond its size
/// limit.
fn overfill_topic_with_stalled_consumer(client: &mut Client, consumer: &[u8]) {
    client.create_test_topic(1, &[("segment_size", "1MiB"), ("max_topic_size", "1MiB")]);
    client.send_to(0, &["first"]);
    parse_poll(&client.query(100, &encode_poll(consumer, Some(0), PollFrom::Next, 1, true)));
    send_forty_large_messages(client);
}

#[test]
fn an_abandoned_consumer_shows_in_metrics_and_retention_can_ignore_it() {
    let mut broker = TestBroker::start_with_metrics();
    overfill_topic_with_stalled_consumer(&mut broker.log_in(), &ENCODED_CONSUMER);
    broker.http().await_metric_value("corelog_broker_retention_held_bytes", 2_206_997.0);
    broker.http().await_metric_value(
        &format!(r#"{CONSUMER_LAG_METRIC}{{partition="0",kind="consumer",id="1"}}"#),
        40.0,
    );
    broker.restart_with(|config| config.retention_ignores_consumers = true);
    let mut client = broker.log_in();
    let next = poll_body(0, PollFrom::Next, 1);
    until("deleted", || parse_poll(&client.query(100, &next)).messages[0].0, |first| *first == 23);
}

#[test]
fn deleting_a_stream_removes_its_consumer_lag_metrics() {
    let broker = TestBroker::start_with_metrics();
    let mut client = broker.log_in();
    overfill_topic_with_stalled_consumer(&mut client, &ENCODED_CONSUMER);
    broker.http().await_metric(CONSUMER_LAG_METRIC, |lag| lag > 0.0);
    client.execute(DELETE_STREAM, &ENCODED_STREAM_ID_0).expect_ok();
    until(
        "no lag series",
        || broker.http().metrics().try_sum(CONSUMER_LAG_METRIC),
        Option::is_none,
    );
}

#[test]
fn a_stalled_consumer_that_blocks_retention_is_named_in_the_log() {
    let data = temp_dir();
    let program = broker_launcher(&data).start();
    overfill_topic_with_stalled_consumer(
        &mut log_in(&program),
        &join([&[1], &encode_string_id("nightly-export")]),
    );
    program.await_log("nightly-export");
}

#[test]
fn consumers_that_block_segment_deletion_are_named_in_the_log() {
    let data = temp_dir();
    let program = broker_launcher(&data).start();
    let mut client = log_in(&program);
    client.create_test_topic(1, DURABLE_1_MIB_SEGMENTS);
    send_forty_large_messages(&mut client);
    for (consumer, offset) in [("forgotten", 0), ("straggler", 20), ("finished", 21)] {
        let consumer = join([&[1], &encode_string_id(consumer)]);
        let poll = encode_poll(&consumer, Some(0), PollFrom::Offset(offset), 1, true);
        parse_poll(&client.query(100, &poll));
    }
    client
        .execute(138, &join([&encode_topic_path(), &0_u32.to_le_bytes(), &2_u32.to_le_bytes()]))
        .expect_ok();
    program.signal(Signal::TERM);
    let log = program.wait().log;
    let held = Vec::from_iter(log.lines().filter(|it| it.contains("consumer_blocks_deletion")));
    assert_eq!(held.len(), 2, "{log}");
    assert!(held[0].contains("forgotten") && held[1].contains("straggler"), "{log}");
}

#[test]
fn a_refused_topic_option_is_logged_with_its_remedy() {
    let data = temp_dir();
    let program = broker_launcher(&data).start();
    let mut client = log_in(&program);
    client.execute(128, &encode_name(STREAM)).expect_ok();
    let mut create = |options: &[(&str, &str)]| {
        let stream = encode_string_id(STREAM);
        let name = encode_name(TOPIC);
        client.execute(132, &join([&stream, &1_u32.to_le_bytes(), &name, &options_block(options)]))
    };
    let limit = ("max_topic_size", "250 MB");
    assert_eq!(create(&[limit]).status(), 1019);
    program.await_log("= 250000000 is less than segment_size = 1073741824");
    program.await_log("create a topic with a smaller segment_size, such as 1048576");
    create(&[limit, ("segment_size", "67108864")]).expect_ok();

    let mut update = |option| {
        let body = join([&encode_topic_path(), &encode_name(TOPIC), &options_block(&[option])]);
        client.execute(133, &body).status()
    };
    assert_eq!(update(("max_topic_size", "50 MB")), 1019);
    program.await_log("= 50000000 is less than segment_size = 67108864");
    assert_ne!(update(("segment_size", "1048576")), 0);
    program.await_log("segment_size is fixed");
    assert_eq!(program.terminate().matches("topic_option_refused").count(), 3);
}

#[test]
fn group_lag_includes_partitions_without_a_stored_offset() {
    let broker = TestBroker::start_with_metrics();
    let mut client = broker.log_in_with_topic(3, &[]);
    for (partition, count) in [(0, 5), (1, 40), (2, 60)] {
        client.send_to(partition, &vec!["x"; count]).expect_ok();
    }
    // In the second iteration there are more per-partition lag metrics than a shard exports. A
    // group's total lag must still include the partitions whose metrics are omitted.
    for groups in [0..2, 2..1100] {
        for group in groups.clone() {
            client
                .execute(139, &join([&encode_topic_path(), &encode_name(&format!("g{group}"))]))
                .expect_ok();
        }
        client.execute(148, &join([&encode_topic_path(), &encode_string_id("g0")])).expect_ok();
        let poll =
            encode_poll(&join([&[2], &encode_string_id("g0")]), Some(0), PollFrom::First, 5, true);
        parse_poll(&client.query(100, &poll));
        let metrics = broker.http().metrics();
        let total =
            |id| metrics.try_sum(&format!(r#"corelog_broker_group_lag_messages{{id="{id}"}}"#));
        assert_eq!([total(0), total(1)], [Some(100.0), Some(105.0)]);
        let names = format!(r#"stream_name="{STREAM}",topic_name="{TOPIC}",group_name="g1""#);
        let info = format!(r#"corelog_broker_group_info{{stream="0",topic="0",id="1",{names}}}"#);
        assert_eq!(metrics.try_sum(&info), Some(1.0));
        let lag = |id| {
            metrics.try_sum(&format!(
                r#"{CONSUMER_LAG_METRIC}{{partition="{id}",kind="group",id="0"}}"#
            ))
        };
        match groups.start {
            0 => assert_eq!([0, 1, 2].map(lag), [0.0, 40.0, 60.0].map(Some)),
            _ => assert_eq!(lag(0), None),
        }
    }
}

#[test]
fn help_wraps_to_the_terminal() {
    for (flag, columns) in [("-h", 80), ("--help", 80), ("-h", 300)] {
        let help = launcher_without_args()
            .arg(flag)
            .env("COLUMNS", columns.to_string())
            .expect_exit(0, "")
            .stdout;
        assert_eq!(help.lines().find(|line| line.len() > columns.min(100)), None);
    }
}

#[test]
fn the_port_is_free_at_once_after_a_stop_with_a_client_connected() {
    let data = temp_dir();
    let listen = unique_address(19_091).to_string();
    let mut clients = Vec::new();
    for stop in [Signal::TERM, Signal::KILL, Signal::TERM] {
        let program = broker_launcher(&data).args(["--listen", &listen, "--shards", "2"]).start();
        clients.push(log_in(&program));
        program.signal(stop);
        assert_eq!(program.wait().status.success(), stop == Signal::TERM);
    }
}

#[test]
fn a_thousand_partitions_work_under_a_low_open_file_limit() {
    let data = temp_dir();
    // Without `--shards`, the broker has as many shards as the machine has CPUs.
    let launcher = launcher_without_args().flags("--listen 127.0.0.1:0 --data").arg(data.path());
    let launcher = launcher.env(PASSWORD_VARIABLE, "iggy");
    let program = launcher.with_shell_setup("ulimit -n 1024 && ulimit -Sn 256").start();
    let mut client = log_in(&program);
    client.create_test_topic(1000, &[]);
    for partition in 0..1000 {
        client.send_ok(partition, &["x"]);
    }
    let log = program.terminate();
    // Ignore `io_slow` warnings, which depend on the machine's load and not on the limits.
    let warns = log.lines().any(|line| line.contains("WARN") && !line.contains("io_slow"));
    assert!(log.contains("from 256 to 1024") && !warns, "{log}");
    assert_eq!(log.matches("defaults_scaled").count(), 1);
}

#[test]
fn no_extreme_value_of_any_option_panics() {
    let help = launcher_without_args().arg("--help").expect_exit(0, "").stdout;
    let mut served = 0;
    for (flag, kind) in help.lines().filter_map(|line| line.trim().split_once(' ')) {
        let values: &[&str] = match kind {
            "<N>" | "<SIZE>" => &["0", "1", "1099511627776", "18446744073709551615"],
            "<TIME>" => &["0s", "18446744073709551615s"],
            _ => &[],
        };
        for value in values {
            let data = temp_dir();
            let exit = broker_launcher(&data).args([flag, value]).try_start().map(|program| {
                let mut client = log_in(&program);
                client.create_test_topic(1, &[]);
                client.send_to(0, &[&".".repeat(100_000)]);
                client
                    .query(100, &encode_poll(&ENCODED_CONSUMER, Some(0), PollFrom::Next, 1, true));
                program.signal(Signal::TERM);
                served += 1;
                program.wait()
            });
            let (Ok(exit) | Err(exit)) = exit;
            assert!(
                matches!(exit.status.code(), Some(0..=2)) && !exit.log.contains("panic"),
                "{exit}"
            );
        }
    }
    assert!(served > 20, "{served}");
}

fn copy_dir(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

/// Starts the broker on `data` and creates a topic with one message.
fn start_broker_with_one_message(data: &Path) -> (Process, Client) {
    let program = broker_launcher(data).start();
    let mut client = log_in(&program);
    client.create_test_topic(1, &[("durability", "persisted")]);
    client.send_ok(0, &["x"]);
    (program, client)
}

const DELETE_STREAM: u8 = 130;
const ENCODED_STREAM_ID_0: [u8; 6] = [1, 4, 0, 0, 0, 0];

/// The number of deletions that a running broker's catalog records as incomplete.
fn tombstone_count(data: &Path) -> Result<u64, Box<dyn std::error::Error>> {
    let dir = temp_dir();
    let copy = dir.path().join("catalog.redb");
    fs::write(&copy, fs::read(data.join("catalog.redb"))?)?;
    let catalog = redb::Database::open(copy)?;
    Ok(catalog
        .begin_read()?
        .open_table(TableDefinition::<(u64, u64), ()>::new("deleted"))?
        .len()?)
}

#[test]
fn startup_keeps_a_deleted_streams_files_that_were_copied_back_after_a_kill() {
    let data = temp_dir();
    let backup = temp_dir();
    let (program, mut client) = start_broker_with_one_message(data.path());
    copy_dir(&data.path().join("streams"), backup.path());
    client.execute(DELETE_STREAM, &ENCODED_STREAM_ID_0).expect_ok();
    until("no tombstone", || tombstone_count(data.path()), |left| matches!(left, Ok(0))).unwrap();
    drop(program);
    copy_dir(backup.path(), &data.path().join("streams"));
    let log = broker_launcher(&data).start().terminate();
    assert!(
        data.path().join(PARTITION_DIR).is_dir() && log.contains("directory_unlisted"),
        "{log}"
    );
}

#[test]
fn a_deletion_that_resumes_at_startup_is_logged() {
    let data = temp_dir();
    let (program, mut client) = start_broker_with_one_message(data.path());
    // A file in place of the trash directory makes the deletion fail after its commit.
    fs::write(data.path().join("trash"), "").unwrap();
    client.execute(DELETE_STREAM, &ENCODED_STREAM_ID_0);
    drop(program);
    fs::remove_file(data.path().join("trash")).unwrap();
    let log = broker_launcher(&data).start().terminate();
    assert!(!data.path().join(PARTITION_DIR).exists());
    assert!(
        log.lines().any(|line| line.contains("deletion_resumed") && line.contains(PARTITION_DIR))
    );
}

#[test]
fn symlinked_data_that_a_deletion_leaves_behind_is_logged() {
    let data = temp_dir();
    let elsewhere = temp_dir();
    start_broker_with_one_message(data.path()).0.terminate();
    let link = data.path().join(PARTITION_DIR);
    let target = elsewhere.path().join("moved-log");
    fs::rename(&link, &target).unwrap();
    std::os::unix::fs::symlink(&target, &link).unwrap();
    let program = broker_launcher(&data).start();
    log_in(&program).execute(DELETE_STREAM, &ENCODED_STREAM_ID_0).expect_ok();
    let log = program.terminate();
    assert!(log.lines().any(|line| line.contains("directory_left") && line.contains("moved-log")));
}

#[test]
fn a_catalog_rebuild_reports_renamed_streams_and_missing_directories() {
    let data = temp_dir();
    let catalog = data.path().join("catalog.redb");
    let rebuild = || {
        launcher_without_args()
            .flags("rebuild-catalog --data")
            .arg(data.path())
            .run_to_exit()
            .stdout
    };
    let (program, mut client) = start_broker_with_one_message(data.path());
    client.execute(129, &join([&ENCODED_STREAM_ID_0, &encode_name("alice")])).expect_ok();
    program.terminate();
    let saved = fs::read(&catalog).unwrap();
    let program = broker_launcher(&data).start();
    log_in(&program).execute(DELETE_STREAM, &ENCODED_STREAM_ID_0).expect_ok();
    program.terminate();
    start_broker_with_one_message(data.path()).0.terminate();
    fs::write(&catalog, saved).unwrap();
    let output = rebuild();
    assert!(output.contains(r#"renamed from "alice" to "stream-0""#), "{output}");
    fs::remove_dir_all(data.path().join(PARTITION_DIR)).unwrap();
    let output = rebuild();
    assert!(output.contains(&format!("{PARTITION_DIR}: listed, but")), "{output}");
}

#[test]
fn the_broker_stays_unready_for_as_long_as_it_cannot_create_a_segment() {
    let broker = TestBroker::start_with_metrics();
    let http = broker.http();
    let mut client = broker.log_in_with_topic(1, &[("segment_size", "1MiB")]);
    // A directory with the second segment's name blocks its creation. Unlike a change of
    // permissions, this also works for root.
    let partition = broker.directory().join("data").join(PARTITION_DIR);
    let obstacle = partition.join(format!("{:020}.log", 11));
    fs::create_dir(&obstacle).unwrap();
    let large = ".".repeat(100_000);
    until("a refusal", || client.send_to(0, &[&large]).status(), |status| *status != 0);
    // A refused append alone makes `/ready` fail for three seconds. Wait for four health checks,
    // which are a second apart, to show that it keeps failing while the segment cannot be created.
    http.await_metric_increase("corelog_broker_health_checks_total", 4);
    let why = http.await_status_and_body("/ready", 503, "appends are failing");
    assert!(why.contains(PARTITION_DIR), "{why}");
    fs::remove_dir(obstacle).unwrap();
    http.await_status_and_body("/ready", 200, "");
    client.send_ok(0, &["last"]);
}
