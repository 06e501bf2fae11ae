//! Tests `--journal` and `--open-lazily` on the broker executable: kills, a lost journal, backups
//! and rebuilds.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use corelog_testkit::broker::{BrokerHttpClient, Process};
use corelog_testkit::wait::{WAIT_TIMEOUT, until};
use tempfile::TempDir;

use crate::client::{Client, encode_name, encode_string_id, join};
use crate::launch::{self, ExpectExit, broker_launcher, launcher_without_args, log_in};
use crate::messages::{PollFrom, STREAM, TOPIC, encode_topic_path, parse_poll, poll_body};

const JOURNAL_FLAGS: &str = "--journal --journal-bytes 1MiB";
/// Partitions that get messages: enough for a shard to use its journal. Two more stay unused.
const PARTITIONS_WITH_MESSAGES: u32 = 24;
const GET_TOPIC: u32 = 300;
const PURGE_TOPIC: u8 = 135;

/// A broker process. Dropping it sends SIGKILL.
struct RunningBroker {
    process: Process,
    client: Client,
    http: BrokerHttpClient,
}

impl RunningBroker {
    fn start(data: &Path, flags: &str) -> RunningBroker {
        let program = broker_launcher(data).flags("--metrics 127.0.0.1:0").flags(flags).start();
        RunningBroker { client: log_in(&program), http: program.http(), process: program }
    }

    /// Starts a broker with the journal, and sends `messages_per_partition` messages to each used
    /// partition.
    fn start_with_journaled_messages(data: &Path, messages_per_partition: u64) -> RunningBroker {
        let mut running = RunningBroker::start(data, JOURNAL_FLAGS);
        running
            .client
            .create_test_topic(PARTITIONS_WITH_MESSAGES + 2, &[("durability", "persisted")]);
        running.send_through_journal(0..messages_per_partition);
        running
    }

    /// Like `start_with_journaled_messages`, but the messages are in their segments.
    fn start_with_drained_journal(data: &Path, messages_per_partition: u64) -> RunningBroker {
        RunningBroker::start_with_journaled_messages(data, messages_per_partition)
            .stop_and_get_log();
        let running = RunningBroker::start(data, JOURNAL_FLAGS);
        running.http.await_metric_value("corelog_journal_active", 1.0);
        running
    }

    fn send_to_each_partition(&mut self, offsets: std::ops::Range<u64>) {
        for offset in offsets {
            for partition in 0..PARTITIONS_WITH_MESSAGES {
                let reply = self.client.send_to(partition, &[&payload(partition, offset)]);
                assert_eq!(reply.status(), 0);
            }
        }
    }

    /// Sends, and checks that some of the messages are only in the journal.
    fn send_through_journal(&mut self, offsets: std::ops::Range<u64>) {
        self.http.await_metric_value("corelog_journal_active", 1.0);
        // Send in parallel, because the journal is used only while many partitions are busy.
        let mut clients: Vec<_> =
            (0..PARTITIONS_WITH_MESSAGES).map(|_| log_in(&self.process)).collect();
        for offset in offsets {
            std::thread::scope(|scope| {
                for (partition, client) in (0..).zip(&mut clients) {
                    let text = payload(partition, offset);
                    scope.spawn(move || client.send_ok(partition, &[&text]));
                }
            });
        }
        self.http.await_metric("corelog_journal_backlog_bytes", |bytes| bytes > 0.0);
    }

    /// Checks that every used partition has exactly `expected_count` messages.
    fn assert_messages_per_partition(&mut self, expected_count: u64) {
        for partition in 0..PARTITIONS_WITH_MESSAGES {
            let body = poll_body(partition, PollFrom::First, expected_count as u32 + 1);
            let sent: Vec<_> = (0..expected_count).map(|at| (at, payload(partition, at))).collect();
            assert_eq!(parse_poll(&self.client.query(100, &body)).messages, sent);
        }
    }

    /// Waits until a log line of `event` has a `field` above 0.
    fn await_nonzero_log_field(&self, event: &str, field: &str) {
        until(field, || self.process.log(), |log| sum_log_field(log, event, field) > 0);
    }

    /// Stops the broker cleanly and returns its log.
    fn stop_and_get_log(self) -> String {
        self.process.terminate()
    }
}

fn payload(partition: u32, offset: u64) -> String {
    format!("message {offset} of partition {partition}")
}

fn temp_data_dir() -> (TempDir, PathBuf) {
    let dir = launch::temp_dir();
    let data = dir.path().join("data");
    (dir, data)
}

fn partition_dir(data: &Path, number: u32) -> PathBuf {
    data.join(format!("streams/0/topics/0/partitions/{number}"))
}

/// The sum of a numeric field over the lines of an event.
fn sum_log_field(log: &str, event: &str, field: &str) -> u64 {
    let words = log.lines().filter(|line| line.contains(event)).flat_map(|line| line.split(' '));
    let values = words.filter_map(|word| word.strip_prefix(field)?.strip_prefix('='));
    values.map(|value| value.parse::<u64>().unwrap()).sum()
}

/// Runs a command of the program on `data`, and returns all that it printed.
fn run_broker_command(data: &Path, args: &[&str]) -> String {
    launcher_without_args()
        .working_dir(data.parent().unwrap())
        .arg("--data")
        .arg(data)
        .args(args)
        .expect_exit(0, "")
        .combined_output()
}

#[test]
fn acknowledged_messages_survive_kills_with_the_journal_on_and_off() {
    let (_dir, data) = temp_data_dir();
    let mut running = RunningBroker::start_with_journaled_messages(&data, 4);
    running.http.await_metric_value("corelog_journal_capacity_bytes", f64::from(1 << 20));
    let described = running.client.query(GET_TOPIC, &encode_topic_path()).body;
    running.http.await_metric_value("corelog_partitions_deferred", 2.0);
    assert!(!partition_dir(&data, PARTITIONS_WITH_MESSAGES).exists());
    running.http.await_status_and_body("/ready", 200, "");
    drop(running);

    let mut running = RunningBroker::start(&data, JOURNAL_FLAGS);
    assert_eq!(running.client.query(GET_TOPIC, &encode_topic_path()).body, described);
    running.assert_messages_per_partition(4);
    running.send_through_journal(4..8);
    running.await_nonzero_log_field("partition_recovered", "replayed_batches");
    assert_eq!(
        sum_log_field(&running.process.await_log("engine_opened"), "engine_opened", "not_clean"),
        0,
        "it opens lazily"
    );
    drop(running);

    let mut running = RunningBroker::start(&data, &format!("{JOURNAL_FLAGS} --open-lazily false"));
    running.assert_messages_per_partition(8);
    running.send_through_journal(8..12);
    running.await_nonzero_log_field("engine_opened", "not_clean");
    drop(running);

    let mut running = RunningBroker::start(&data, "--shards 2");
    running.assert_messages_per_partition(12);
    running.send_to_each_partition(12..13);
    assert!(
        !data.join("journal").exists()
            && partition_dir(&data, PARTITIONS_WITH_MESSAGES + 1).exists()
    );
    assert!(
        sum_log_field(&running.stop_and_get_log(), "partition_recovered", "replayed_batches") > 0
    );

    let mut running = RunningBroker::start(&data, "");
    running.assert_messages_per_partition(13);
    assert!(!running.http.scrape().contains("corelog_journal"));
}

#[test]
fn with_lazy_opening_a_missing_partition_directory_fails_readiness_before_any_request() {
    let (_dir, data) = temp_data_dir();
    let mut running = RunningBroker::start(&data, "");
    running.client.create_test_topic(PARTITIONS_WITH_MESSAGES + 1, &[]);
    running.send_to_each_partition(0..1);
    running.stop_and_get_log();
    fs::remove_dir_all(partition_dir(&data, PARTITIONS_WITH_MESSAGES)).unwrap();
    let mut running = RunningBroker::start(&data, "--open-lazily");
    running.http.await_status_and_body(
        "/ready",
        503,
        &format!("partitions/{PARTITIONS_WITH_MESSAGES}"),
    );
    running.assert_messages_per_partition(1);
    assert_eq!(sum_log_field(&running.stop_and_get_log(), "engine_opened", "not_clean"), 0);
    assert!(!data.join("journal").exists());
}

#[test]
fn a_lost_journal_leaves_partitions_read_only_until_the_loss_is_accepted() {
    let (_dir, data) = temp_data_dir();
    drop(RunningBroker::start_with_drained_journal(&data, 3));
    fs::remove_file(data.join("journal/0.journal")).unwrap();
    let mut running = RunningBroker::start(&data, JOURNAL_FLAGS);
    let names_the_remedy =
        |why: &str| why.lines().all(|line| line.contains("corelog-broker losses"));
    until("explained", || running.http.get("/ready"), |it| it.0 == 503 && names_the_remedy(&it.1));
    running.process.await_log("partition_read_only");
    // Partitions are opened lazily, and polling each one opens them all.
    running.assert_messages_per_partition(3);
    // The broker must not reopen the read-only partitions, because that cannot bring the journal
    // back. It would do so after a second and count another fault, so check that the fault count
    // stays constant over four health checks.
    running.http.await_metric_value("corelog_faults_total", f64::from(PARTITIONS_WITH_MESSAGES));
    running.http.await_metric_increase("corelog_broker_health_checks_total", 4);
    assert_eq!(running.http.metric("corelog_faults_total"), f64::from(PARTITIONS_WITH_MESSAGES));
    running.assert_messages_per_partition(3);
    assert_eq!(running.client.send_to(0, &["refused"]).status(), 1);
    running.client.send_ok(PARTITIONS_WITH_MESSAGES, &["unaffected"]);
    let accept = launcher_without_args().flags("losses --accept journal --yes --data").arg(&data);
    let output = accept.expect_exit(0, "").stdout;
    assert_eq!(
        output.matches("any from 3 on").count(),
        PARTITIONS_WITH_MESSAGES as usize,
        "{output}"
    );
    assert!(output.ends_with("Accepted journal; restart the broker to apply it.\n"), "{output}");
    drop(running);

    let mut running = RunningBroker::start(&data, JOURNAL_FLAGS);
    running.send_through_journal(3..6);
    running.assert_messages_per_partition(6);
    running.http.await_status_and_body("/ready", 200, "");
    assert!(running.stop_and_get_log().contains("journal_loss_accepted"));
    assert!(!data.join("journal/accept-loss").exists());
}

#[test]
fn accepting_the_loss_of_a_missing_journal_does_not_cover_a_damaged_one_found_later() {
    let (_dir, data) = temp_data_dir();
    drop(RunningBroker::start_with_drained_journal(&data, 3));
    let file = data.join("journal/0.journal");
    let losses = launcher_without_args().flags("losses --data").arg(&data);
    let accept = launcher_without_args().flags("losses --accept all --yes --data").arg(&data);
    fs::remove_file(&file).unwrap();
    let running = RunningBroker::start(&data, JOURNAL_FLAGS);
    accept.expect_exit(0, "");
    losses.expect_exit(0, "journal  accepted; restart");
    fs::write(&file, vec![1; 1 << 20]).unwrap();
    accept.expect_exit(1, "journal  files are back; restart");
    drop(running);
    losses.expect_exit(1, "head is damaged");
    accept.expect_exit(0, "");
    RunningBroker::start(&data, JOURNAL_FLAGS).send_to_each_partition(3..4);
}

#[test]
fn purging_makes_a_topic_writable_after_a_journal_loss() {
    let (_dir, data) = temp_data_dir();
    drop(RunningBroker::start_with_journaled_messages(&data, 3));
    fs::remove_file(data.join("journal/0.journal")).unwrap();
    let mut running = RunningBroker::start(&data, JOURNAL_FLAGS);
    running.process.await_log("partition_read_only");
    running.client.execute(PURGE_TOPIC, &encode_topic_path()).expect_ok();
    running.send_to_each_partition(0..1);
    running.assert_messages_per_partition(1);
    running.http.await_status_and_body("/ready", 200, "");
}

#[test]
fn backups_hold_journaled_messages_and_unused_partitions() {
    let (dir, data) = temp_data_dir();
    let mut running = RunningBroker::start_with_journaled_messages(&data, 3);
    run_broker_command(&data, &["backup", "online"]);
    running.send_through_journal(3..6);
    drop(running);
    let output = run_broker_command(&data, &["backup", "offline"]);
    assert!(!output.contains("journal_started"), "{output}");
    for (name, rounds) in [("online", 3), ("offline", 6), ("data", 6)] {
        let copy = dir.path().join(name);
        assert!(!copy.join("journal").exists(), "{name}");
        let mut running = RunningBroker::start(&copy, "");
        running.assert_messages_per_partition(rounds);
        running.client.send_ok(PARTITIONS_WITH_MESSAGES + 1, &["first"]);
        assert_eq!(
            sum_log_field(&running.stop_and_get_log(), "engine_opened", "not_clean"),
            0,
            "{name}"
        );
    }
}

#[test]
fn a_rebuilt_catalog_keeps_journaled_messages_and_warns_of_unused_partitions() {
    let (_dir, data) = temp_data_dir();
    drop(RunningBroker::start_with_journaled_messages(&data, 3));
    let output = run_broker_command(&data, &["rebuild-catalog"]);
    assert!(output.contains("lists every partition directory"), "{output}");
    assert!(!output.contains("missing") && !output.contains("never used"), "{output}");
    fs::remove_file(data.join("catalog.redb")).unwrap();
    let output = run_broker_command(&data, &["rebuild-catalog"]);
    assert!(output.contains(&format!("partitions: {PARTITIONS_WITH_MESSAGES},")), "{output}");
    assert!(output.contains("never used"), "{output}");
    let mut running = RunningBroker::start(&data, JOURNAL_FLAGS);
    running
        .client
        .execute(129, &join([&encode_string_id("stream-0"), &encode_name(STREAM)]))
        .expect_ok();
    running
        .client
        .execute(
            133,
            &join([&encode_string_id(STREAM), &encode_string_id("topic-0"), &encode_name(TOPIC)]),
        )
        .expect_ok();
    running.assert_messages_per_partition(3);
    assert!(
        sum_log_field(&running.stop_and_get_log(), "partition_recovered", "replayed_batches") > 0
    );
}

#[test]
fn auto_mode_starts_a_journal_under_load_and_is_the_default_for_every_data_directory() {
    for (first, second) in
        [("", ""), ("--journal=false", ""), ("--journal=false", "--journal=auto")]
    {
        let (_dir, data) = temp_data_dir();
        let mut running = RunningBroker::start(&data, first);
        running.client.create_test_topic(PARTITIONS_WITH_MESSAGES + 1, &[]);
        running.send_to_each_partition(0..1);
        running.stop_and_get_log();
        RunningBroker::start(&data, "").stop_and_get_log();
        assert!(
            partition_dir(&data, PARTITIONS_WITH_MESSAGES).exists()
                && !data.join("journal").exists()
        );

        let mut running = RunningBroker::start(&data, &format!("{second} --journal-bytes 8MiB"));
        let mut rounds = 1;
        assert!(!running.http.scrape().contains("corelog_journal_active"));
        // The journal starts only at a sustained rate of writes, so send at a steady pace.
        let began = Instant::now();
        while !running.process.log().contains("journal_started") {
            assert!(began.elapsed() < WAIT_TIMEOUT, "no journal was needed");
            running.send_to_each_partition(rounds..rounds + 1);
            rounds += 1;
            std::thread::sleep(Duration::from_millis(10));
        }
        running.http.await_metric_value("corelog_journal_active", 1.0);
        running.send_to_each_partition(rounds..rounds + 2);
        let is_in_its_segment = |number| {
            let file =
                fs::read(partition_dir(&data, number).join(format!("{:020}.log", 0))).unwrap();
            String::from_utf8_lossy(&file).contains(&payload(number, rounds + 1))
        };
        let undrained =
            || (0..PARTITIONS_WITH_MESSAGES).filter(|number| !is_in_its_segment(*number)).collect();
        until("every partition drained", undrained, Vec::<u32>::is_empty);
        running.http.await_metric("corelog_journal_batches_total", |batches| batches > 0.0);
        drop(running);
        RunningBroker::start(&data, second).assert_messages_per_partition(rounds + 2);
        assert!(!data.join("journal").exists());
    }
}
