//! `--journal` and `--open-lazily` with the program: kills, a lost journal, backups and rebuilds.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::client::{Client, join, name, named};
use crate::exposition::metric_at;
use crate::messages::{From, ME, STREAM, TOPIC, block, create, poll_body, polled, send, to, topic};
use crate::observe::{get, scrape, until};
use crate::program::{Program, signal, started};

const JOURNAL: &str = "--journal --journal-bytes 1MiB";
/// Partitions that get messages: enough for a shard to use its journal. Two more stay unused.
const USED: u32 = 24;
const GET_TOPIC: u32 = 300;
const PURGE_TOPIC: u8 = 135;

/// A broker process. Dropping it sends SIGKILL.
struct Run {
    program: Program,
    client: Client,
    http: SocketAddr,
    log: PathBuf,
}

impl Run {
    fn start(data: &Path, flags: &str) -> Run {
        let log = data.with_extension("log");
        let mut program = started(data, |command| {
            command.args(["--metrics", "127.0.0.1:0"]).args(flags.split_whitespace());
            command.stderr(File::create(&log).unwrap());
        });
        let lines = BufReader::new(program.0.stdout.as_mut().unwrap()).lines().take(2);
        let address = |line: String| line.rsplit(' ').next().unwrap().parse().unwrap();
        let addresses: Vec<SocketAddr> = lines.map(Result::unwrap).map(address).collect();
        let [http, listen] = addresses[..] else { panic!("{}", fs::read_to_string(log).unwrap()) };
        let mut client = Client::connect(listen);
        client.log_in("iggy").done();
        Run { program, client, http, log }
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
                assert_eq!(reply.status(), 0, "{}", self.log());
            }
        }
    }

    /// Sends, and checks that some of the messages are only in the journal.
    fn journal(&mut self, offsets: std::ops::Range<u64>) {
        until("active", || self.metric("corelog_journal_active") == 1.0);
        // In parallel, because the journal is used only while many partitions are busy.
        let address = self.client.socket().peer_addr().unwrap();
        let mut clients: Vec<_> = (0..USED).map(|_| Client::connect(address)).collect();
        clients.iter_mut().for_each(|client| _ = client.log_in("iggy").done());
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
        assert!(self.metric("corelog_journal_backlog_bytes") > 0.0);
    }

    /// Every used partition has exactly `rounds` messages.
    fn check(&mut self, rounds: u64) {
        for partition in 0..USED {
            let body = poll_body(&ME, Some(partition), From::First, 1000, false);
            let sent: Vec<_> = (0..rounds).map(|at| (at, payload(partition, at))).collect();
            assert_eq!(polled(&self.client.question(100, &body)).messages, sent);
        }
    }

    fn metric(&self, name: &str) -> f64 {
        metric_at(self.http, name, &[])
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Stops it cleanly and returns its log.
    fn stop(mut self) -> String {
        signal(&self.program, Signal::TERM);
        assert!(self.program.0.wait().unwrap().success(), "{}", self.log());
        self.log()
    }
}

fn payload(partition: u32, offset: u64) -> String {
    format!("message {offset} of partition {partition}")
}

fn directory() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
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
    let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-broker"));
    command.current_dir(data.parent().unwrap()).arg("--data").arg(data).args(args);
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn acknowledged_messages_survive_kills_with_the_journal_on_and_off() {
    let (_dir, data) = directory();
    let mut run = Run::with_messages(&data, 4);
    assert_eq!(run.metric("corelog_journal_capacity_bytes"), f64::from(1 << 20));
    let described = run.client.question(GET_TOPIC, &topic()).body;
    assert_eq!(run.metric("corelog_partitions_deferred"), 2.0);
    assert!(!partition(&data, USED).exists());
    assert_eq!(get(run.http, "/ready").0, 200);
    drop(run);

    let mut run = Run::start(&data, JOURNAL);
    assert_eq!(run.client.question(GET_TOPIC, &topic()).body, described);
    run.check(4);
    run.journal(4..8);
    until("logged", || total(&run.log(), "partition_recovered", "replayed_batches") > 0);
    assert_eq!(total(&run.log(), "engine_opened", "not_clean"), 0, "it opens lazily");
    drop(run);

    let mut run = Run::start(&data, &format!("{JOURNAL} --open-lazily false"));
    run.check(8);
    run.journal(8..12);
    until("logged", || total(&run.log(), "engine_opened", "not_clean") > 0);
    drop(run);

    let mut run = Run::start(&data, "--shards 2");
    run.check(12);
    run.send(12..13);
    assert!(!data.join("journal").exists() && partition(&data, USED + 1).exists());
    assert!(total(&run.stop(), "partition_recovered", "replayed_batches") > 0);

    let mut run = Run::start(&data, "");
    run.check(13);
    assert!(!scrape(run.http).contains("corelog_journal"));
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
    until("unready", || get(run.http, "/ready").1.contains(&format!("partitions/{USED}")));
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
    until("explained", || {
        let (status, why) = get(run.http, "/ready");
        status == 503 && why.lines().all(|line| line.contains("--losses"))
    });
    until("logged", || run.log().contains("partition_read_only"));
    // This opens every partition.
    run.check(3);
    // Each reopening counts a fault, and the next ones would be due within this time.
    let mut faults = 0.0;
    until("no more reopenings", || {
        faults = run.metric("corelog_faults_total");
        sleep(Duration::from_millis(2500));
        run.metric("corelog_faults_total") == faults
    });
    assert!(faults > 0.0 && faults <= f64::from(2 * USED), "{faults}");
    run.check(3);
    assert_eq!(send(&mut run.client, &to(0), &["refused"]).status(), 1);
    assert_eq!(send(&mut run.client, &to(USED), &["unaffected"]).status(), 0);
    let mut accept = std::process::Command::new(env!("CARGO_BIN_EXE_corelog-broker"));
    accept.arg("--data").arg(&data).args(["--losses", "--accept", "journal", "--yes"]);
    let said = String::from_utf8(accept.output().unwrap().stdout).unwrap();
    assert_eq!(said.matches("any from 3 on").count(), USED as usize, "{said}");
    assert!(said.ends_with("Accepted journal; restart the broker to apply it.\n"), "{said}");
    drop(run);

    let mut run = Run::start(&data, JOURNAL);
    run.journal(3..6);
    run.check(6);
    assert_eq!(get(run.http, "/ready").0, 200);
    assert!(run.stop().contains("journal_loss_accepted"));
    assert!(!data.join("journal/accept-loss").exists());
}

#[test]
fn purging_makes_a_topic_writable_after_a_journal_loss() {
    let (_dir, data) = directory();
    drop(Run::with_messages(&data, 3));
    fs::remove_file(data.join("journal/0.journal")).unwrap();
    let mut run = Run::start(&data, JOURNAL);
    until("logged", || run.log().contains("partition_read_only"));
    run.client.ask(PURGE_TOPIC, &topic()).done();
    run.send(0..1);
    run.check(1);
    until("ready", || get(run.http, "/ready").0 == 200);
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
        assert!(!scrape(run.http).contains("corelog_journal_active"));
        while !run.log().contains("journal_started") {
            assert!(rounds < 990, "no journal was needed");
            run.send(rounds..rounds + 1);
            rounds += 1;
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        run.send(rounds..rounds + 2);
        let is_in_its_segment = |number| {
            let file = fs::read(partition(&data, number).join(format!("{:020}.log", 0))).unwrap();
            String::from_utf8_lossy(&file).contains(&payload(number, rounds + 1))
        };
        (0..USED).for_each(|number| until("drained", || is_in_its_segment(number)));
        assert!(run.metric("corelog_journal_batches_total") > 0.0);
        drop(run);
        Run::start(&data, second).check(rounds + 2);
        assert!(!data.join("journal").exists());
    }
}
