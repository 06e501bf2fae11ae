//! `--journal` and `--open-lazily` with the program: kills, a lost journal, backups and rebuilds.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use corelog_testkit::broker::{Http, Process};
use corelog_testkit::wait::{LIMIT, until};
use tempfile::TempDir;

use crate::client::{Client, join, name, named};
use crate::launch::{self, broker, log_in, program};
use crate::messages::{From, ME, STREAM, TOPIC, block, create, poll_body, polled, send, to, topic};

const JOURNAL: &str = "--journal --journal-bytes 1MiB";
/// Partitions that get messages: enough for a shard to use its journal. Two more stay unused.
const USED: u32 = 24;
const GET_TOPIC: u32 = 300;
const PURGE_TOPIC: u8 = 135;

/// A broker process. Dropping it sends SIGKILL.
struct Run {
    program: Process,
    client: Client,
    http: Http,
}

impl Run {
    fn start(data: &Path, flags: &str) -> Run {
        let program = broker(data).flags("--metrics 127.0.0.1:0").flags(flags).start();
        Run { client: log_in(&program), http: program.http(), program }
    }

    /// A new broker with the journal, and `rounds` messages in each used partition.
    fn with_messages(data: &Path, rounds: u64) -> Run {
        let mut run = Run::start(data, JOURNAL);
        create(&mut run.client, USED + 2, &block(&[("durability", "persisted")]));
        run.journal(0..rounds);
        run
    }

    fn send(&mut self, offsets: std::ops::Range<u64>) {
        for offset in offsets {
            for partition in 0..USED {
                let reply = send(&mut self.client, &to(partition), &[&payload(partition, offset)]);
                assert_eq!(reply.status(), 0);
            }
        }
    }

    /// Sends, and checks that some of the messages are only in the journal.
    fn journal(&mut self, offsets: std::ops::Range<u64>) {
        self.http.await_value("corelog_journal_active", 1.0);
        // In parallel, because the journal is used only while many partitions are busy.
        let mut clients: Vec<_> = (0..USED).map(|_| log_in(&self.program)).collect();
        for offset in offsets {
            std::thread::scope(|scope| {
                for (partition, client) in (0..).zip(&mut clients) {
                    let text = payload(partition, offset);
                    scope.spawn(move || {
                        assert_eq!(send(client, &to(partition), &[&text]).status(), 0)
                    });
                }
            });
        }
        self.http.await_metric("corelog_journal_backlog_bytes", |bytes| bytes > 0.0);
    }

    /// Every used partition has exactly `rounds` messages.
    fn check(&mut self, rounds: u64) {
        for partition in 0..USED {
            let body = poll_body(&ME, Some(partition), From::First, rounds as u32 + 1, false);
            let sent: Vec<_> = (0..rounds).map(|at| (at, payload(partition, at))).collect();
            assert_eq!(polled(&self.client.question(100, &body)).messages, sent);
        }
    }

    /// Waits until the lines of `event` have a `field` above 0.
    fn await_some(&self, event: &str, field: &str) {
        until(field, || self.program.log(), |log| total(log, event, field) > 0);
    }

    /// Stops it cleanly and returns its log.
    fn stop(self) -> String {
        self.program.terminate()
    }
}

fn payload(partition: u32, offset: u64) -> String {
    format!("message {offset} of partition {partition}")
}

fn directory() -> (TempDir, PathBuf) {
    let dir = launch::directory();
    let data = dir.path().join("data");
    (dir, data)
}

fn partition(data: &Path, number: u32) -> PathBuf {
    data.join(format!("streams/0/topics/0/partitions/{number}"))
}

/// The sum of a numeric field over the lines of an event.
fn total(log: &str, event: &str, field: &str) -> u64 {
    let words = log.lines().filter(|line| line.contains(event)).flat_map(|line| line.split(' '));
    let values = words.filter_map(|word| word.strip_prefix(field)?.strip_prefix('='));
    values.map(|value| value.parse::<u64>().unwrap()).sum()
}

/// Runs a command of the program on `data`, and returns all that it printed.
fn command(data: &Path, args: &[&str]) -> String {
    program().dir(data.parent().unwrap()).arg("--data").arg(data).args(args).run().success().text()
}

#[test]
fn acknowledged_messages_survive_kills_with_the_journal_on_and_off() {
    let (_dir, data) = directory();
    let mut run = Run::with_messages(&data, 4);
    run.http.await_value("corelog_journal_capacity_bytes", f64::from(1 << 20));
    let described = run.client.question(GET_TOPIC, &topic()).body;
    run.http.await_value("corelog_partitions_deferred", 2.0);
    assert!(!partition(&data, USED).exists());
    run.http.await_get("/ready", 200, "");
    drop(run);

    let mut run = Run::start(&data, JOURNAL);
    assert_eq!(run.client.question(GET_TOPIC, &topic()).body, described);
    run.check(4);
    run.journal(4..8);
    run.await_some("partition_recovered", "replayed_batches");
    assert_eq!(
        total(&run.program.await_log("engine_opened"), "engine_opened", "not_clean"),
        0,
        "it opens lazily"
    );
    drop(run);

    let mut run = Run::start(&data, &format!("{JOURNAL} --open-lazily false"));
    run.check(8);
    run.journal(8..12);
    run.await_some("engine_opened", "not_clean");
    drop(run);

    let mut run = Run::start(&data, "--shards 2");
    run.check(12);
    run.send(12..13);
    assert!(!data.join("journal").exists() && partition(&data, USED + 1).exists());
    assert!(total(&run.stop(), "partition_recovered", "replayed_batches") > 0);

    let mut run = Run::start(&data, "");
    run.check(13);
    assert!(!run.http.scrape().contains("corelog_journal"));
}

#[test]
fn lazy_opening_without_the_journal_finds_a_missing_directory_unasked() {
    let (_dir, data) = directory();
    let mut run = Run::start(&data, "");
    create(&mut run.client, USED + 1, &[]);
    run.send(0..1);
    run.stop();
    fs::remove_dir_all(partition(&data, USED)).unwrap();
    let mut run = Run::start(&data, "--open-lazily");
    run.http.await_get("/ready", 503, &format!("partitions/{USED}"));
    run.check(1);
    assert_eq!(total(&run.stop(), "engine_opened", "not_clean"), 0);
    assert!(!data.join("journal").exists());
}

#[test]
fn a_lost_journal_leaves_partitions_read_only_until_that_is_accepted() {
    let (_dir, data) = directory();
    Run::with_messages(&data, 3).stop();
    fs::remove_file(data.join("journal/0.journal")).unwrap();
    let mut run = Run::start(&data, JOURNAL);
    let names_the_remedy =
        |why: &str| why.lines().all(|line| line.contains("corelog-broker losses"));
    until("explained", || run.http.get("/ready"), |it| it.0 == 503 && names_the_remedy(&it.1));
    run.program.await_log("partition_read_only");
    // This opens every partition.
    run.check(3);
    // A reopening cannot help. It would count another fault, and be due after a second.
    run.http.await_value("corelog_faults_total", f64::from(USED));
    run.http.await_rise("corelog_broker_health_checks_total", 4);
    assert_eq!(run.http.metric("corelog_faults_total"), f64::from(USED));
    run.check(3);
    assert_eq!(send(&mut run.client, &to(0), &["refused"]).status(), 1);
    assert_eq!(send(&mut run.client, &to(USED), &["unaffected"]).status(), 0);
    let accept = program().flags("--losses --accept journal --yes --data").arg(&data);
    let said = accept.run().success().stdout;
    assert_eq!(said.matches("any from 3 on").count(), USED as usize, "{said}");
    assert!(said.ends_with("Accepted journal; restart the broker to apply it.\n"), "{said}");
    drop(run);

    let mut run = Run::start(&data, JOURNAL);
    run.journal(3..6);
    run.check(6);
    run.http.await_get("/ready", 200, "");
    assert!(run.stop().contains("journal_loss_accepted"));
    assert!(!data.join("journal/accept-loss").exists());
}

#[test]
fn a_decision_about_journal_losses_covers_only_the_files_that_were_listed() {
    let (_dir, data) = directory();
    Run::with_messages(&data, 3).stop();
    let (file, losses) =
        (data.join("journal/0.journal"), program().flags("--losses --data").arg(&data));
    let accept = program().flags("--losses --accept all --yes --data").arg(&data);
    fs::remove_file(&file).unwrap();
    let run = Run::start(&data, JOURNAL);
    accept.run().success();
    losses.run().expect(0, "journal  accepted; restart");
    fs::write(&file, vec![1; 1 << 20]).unwrap();
    accept.run().expect(1, "journal  files are back; restart");
    drop(run);
    losses.run().expect(1, "head is damaged");
    accept.run().success();
    Run::start(&data, JOURNAL).send(3..4);
}

#[test]
fn purging_makes_a_topic_writable_after_a_journal_loss() {
    let (_dir, data) = directory();
    drop(Run::with_messages(&data, 3));
    fs::remove_file(data.join("journal/0.journal")).unwrap();
    let mut run = Run::start(&data, JOURNAL);
    run.program.await_log("partition_read_only");
    run.client.ask(PURGE_TOPIC, &topic()).done();
    run.send(0..1);
    run.check(1);
    run.http.await_get("/ready", 200, "");
}

#[test]
fn backups_hold_journaled_messages_and_unused_partitions() {
    let (dir, data) = directory();
    let mut run = Run::with_messages(&data, 3);
    command(&data, &["--backup", "online"]);
    run.journal(3..6);
    drop(run);
    let said = command(&data, &["--backup", "offline", "--journal"]);
    assert!(!said.contains("journal_started"), "{said}");
    for (name, rounds) in [("online", 3), ("offline", 6), ("data", 6)] {
        let copy = dir.path().join(name);
        assert!(!copy.join("journal").exists(), "{name}");
        let mut run = Run::start(&copy, "");
        run.check(rounds);
        assert_eq!(send(&mut run.client, &to(USED + 1), &["first"]).status(), 0);
        assert_eq!(total(&run.stop(), "engine_opened", "not_clean"), 0, "{name}");
    }
}

#[test]
fn a_rebuilt_catalog_keeps_journaled_messages_and_warns_of_unused_partitions() {
    let (_dir, data) = directory();
    drop(Run::with_messages(&data, 3));
    let said = command(&data, &["--rebuild-catalog"]);
    assert!(said.contains("lists every partition directory"), "{said}");
    assert!(!said.contains("missing") && !said.contains("never used"), "{said}");
    fs::remove_file(data.join("catalog.redb")).unwrap();
    let said = command(&data, &["--rebuild-catalog"]);
    assert!(said.contains(&format!("partitions: {USED},")), "{said}");
    assert!(said.contains("never used"), "{said}");
    let mut run = Run::start(&data, JOURNAL);
    run.client.ask(129, &join([&named("stream-0"), &name(STREAM)])).done();
    run.client.ask(133, &join([&named(STREAM), &named("topic-0"), &name(TOPIC)])).done();
    run.check(3);
    assert!(total(&run.stop(), "partition_recovered", "replayed_batches") > 0);
}

#[test]
fn a_new_directory_gets_a_journal_on_first_need_and_an_older_one_on_request() {
    for (first, second) in [("", ""), ("--journal=false", "--journal=auto")] {
        let (_dir, data) = directory();
        let mut run = Run::start(&data, first);
        create(&mut run.client, USED + 1, &block(&[]));
        run.send(0..1);
        run.stop();
        Run::start(&data, "").stop();
        assert_eq!(data.join("journal-auto").exists(), first.is_empty());
        assert!(partition(&data, USED).exists() && !data.join("journal").exists());

        let (mut run, mut rounds) =
            (Run::start(&data, &format!("{second} --journal-bytes 8MiB")), 1);
        assert!(!run.http.scrape().contains("corelog_journal_active"));
        // The need is a rate of writes, so the load is steady.
        let began = Instant::now();
        while !run.program.log().contains("journal_started") {
            assert!(began.elapsed() < LIMIT, "no journal was needed");
            run.send(rounds..rounds + 1);
            rounds += 1;
            std::thread::sleep(Duration::from_millis(10));
        }
        run.http.await_value("corelog_journal_active", 1.0);
        run.send(rounds..rounds + 2);
        let is_in_its_segment = |number| {
            let file = fs::read(partition(&data, number).join(format!("{:020}.log", 0))).unwrap();
            String::from_utf8_lossy(&file).contains(&payload(number, rounds + 1))
        };
        let undrained = || (0..USED).filter(|number| !is_in_its_segment(*number)).collect();
        until("every partition drained", undrained, Vec::<u32>::is_empty);
        run.http.await_metric("corelog_journal_batches_total", |batches| batches > 0.0);
        drop(run);
        Run::start(&data, second).check(rounds + 2);
        assert!(!data.join("journal").exists());
    }
}
