//! `--tier` and `--restore` with the program, on a directory or, under `scripts/test-s3.sh`, on S3.

mod credentials;
mod losses;
mod repair;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::thread::sleep;
use std::time::Duration;

use tempfile::TempDir;

use crate::accounts::{SECRET, create_user};
use crate::client::Client;
use crate::exposition::metric_at;
use crate::messages::{From, ME, block, create, poll_body, polled, send, to};
use crate::observe::{get, scrape, until};
use crate::program::{Program, started};

mod procedures;

const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "testtest")];
const CANNOT_READ: u32 = 4011;

struct Place {
    dir: TempDir,
    url: String,
}

/// A broker process. Dropping it sends SIGKILL.
struct Run {
    _program: Program,
    client: Client,
    listen: SocketAddr,
    http: SocketAddr,
}

impl Place {
    fn new() -> Place {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let url = match std::env::var("CORELOG_TEST_S3") {
            Ok(endpoint) => format!("s3://test/{:x}?endpoint={endpoint}", fastrand::u64(..)),
            Err(_) => format!("{}/cold", dir.path().display()),
        };
        Place { dir, url }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn start(&self, data: &str, flags: &str) -> Run {
        let log = self.path("log");
        let mut program = started(&self.path(data), |command| {
            command.args([
                "--metrics",
                "127.0.0.1:0",
                "--tier-local-bytes",
                "0",
                "--tier",
                &self.url,
            ]);
            command.args(flags.split_whitespace()).envs(KEYS).stderr(File::create(&log).unwrap());
        });
        let lines = BufReader::new(program.0.stdout.as_mut().unwrap()).lines().take(2);
        let address = |line: String| line.rsplit(' ').next().unwrap().parse().unwrap();
        let addresses: Vec<SocketAddr> = lines.map(Result::unwrap).map(address).collect();
        let [http, listen] = addresses[..] else { panic!("{}", fs::read_to_string(log).unwrap()) };
        Run { _program: program, client: log_in(listen), listen, http }
    }

    /// A broker with `messages` messages, of which it has evicted all but those of the last segment.
    fn filled(&self, messages: u64) -> Run {
        let mut run = self.start("data", "");
        create(
            &mut run.client,
            1,
            &block(&[("segment_size", "1MiB"), ("durability", "persisted")]),
        );
        run.send(0..messages);
        until("evicted", || run.metric("evicted_segments_total") == (messages - 1) / 4);
        // The counter rises before the files are removed.
        let dir = self.path("data/streams/0/topics/0/partitions/0");
        let files = || dir.read_dir().unwrap().map(|file| file.unwrap().path());
        until("removed", || {
            files().filter(|it| it.extension() == Some("log".as_ref())).count() == 1
        });
        until("current", || run.metric("catalog_current") == 1);
        run
    }

    fn restore(&self, data: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-broker"));
        command
            .arg("--data")
            .arg(self.path(data))
            .args(["--restore", "--tier", &self.url])
            .envs(KEYS);
        command
    }
}

fn log_in(address: SocketAddr) -> Client {
    let mut client = Client::connect(address);
    client.log_in("iggy").done();
    client
}

/// A quarter of a segment.
fn payload(offset: u64) -> String {
    format!("{offset:8}").repeat(32 << 10)
}

fn poll(offset: u64) -> Vec<u8> {
    poll_body(&ME, Some(0), From::Offset(offset), 100, false)
}

fn text(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap()
}

impl Run {
    fn send(&mut self, offsets: std::ops::Range<u64>) {
        offsets
            .for_each(|at| assert_eq!(send(&mut self.client, &to(0), &[&payload(at)]).status(), 0));
    }

    /// Checks the messages from `next` on, and returns the end of the log.
    fn check(&mut self, mut next: u64) -> u64 {
        loop {
            let messages = polled(&self.client.question(100, &poll(next))).messages;
            if messages.is_empty() {
                return next;
            }
            for (offset, message) in messages {
                assert!(offset == next && message == payload(offset), "{offset} at {next}");
                next += 1;
            }
        }
    }

    fn metric(&self, name: &str) -> u64 {
        metric_at(self.http, &format!("corelog_tier_{name}"), &[]) as u64
    }
}

#[test]
fn a_lost_node_is_restored_with_its_users_and_the_former_one_turns_unready() {
    let place = Place::new();
    let mut former = place.filled(10);
    create_user(&mut former.client, "alice", &[0]).done();
    let saved = || fs::read(place.path("data/catalog.tier")).unwrap();
    until("stored", || String::from_utf8_lossy(&saved()).contains("alice"));
    assert_eq!(former.check(0), 10);
    let output = place.restore("new").output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    assert!(
        text(&output).contains("first offset 0, next offset 8, 2 segments"),
        "{}",
        text(&output)
    );
    assert!(place.path("new/root-password").exists());
    assert!(text(&place.restore("new").output().unwrap()).contains("is not empty"));
    former.send(10..13);
    until("unready", || get(former.http, "/ready").1.contains("owns the bucket"));
    let mut restored = place.start("new", "");
    Client::connect(restored.listen).log_in_with("1.0", &["alice", SECRET]).done();
    restored.send(8..9);
    assert_eq!(restored.check(0), 9);
}

#[test]
fn kills_during_uploads_evictions_and_restores_lose_nothing() {
    let (place, mut rng) = (Place::new(), fastrand::Rng::with_seed(1));
    let (mut end, mut run) = (5, place.filled(5));
    for _ in 0..8 {
        run.send(end..end + 24);
        sleep(Duration::from_millis(rng.u64(..60)));
        drop(run);
        run = place.start("data", "");
        end += 24;
        assert_eq!(run.check(end - 25), end);
        until("current", || run.metric("catalog_current") == 1);
    }
    drop(run);
    let run = place.start("data", "--tier-seal-after 1ms");
    let files =
        || fs::read_dir(place.path("data/streams/0/topics/0/partitions/0")).unwrap().flatten();
    let last = format!("{end:020}.log");
    until("evicted", || {
        files()
            .filter_map(|file| file.file_name().into_string().ok())
            .all(|name| name == last || !name.ends_with(".log"))
    });
    drop(run);
    for delay_ms in (0..).step_by(3) {
        let mut restore = Program(place.restore("new").stdout(Stdio::null()).spawn().unwrap());
        sleep(Duration::from_millis(delay_ms));
        let _ = restore.0.kill();
        restore.0.wait().unwrap();
        if place.path("new/catalog.redb").exists() && !place.path("new/RESTORE-INCOMPLETE").exists()
        {
            break;
        }
    }
    assert_eq!(place.start("new", "").check(0), end);
}

#[test]
fn polls_that_wait_for_a_silent_store_leave_the_reply_memory_to_the_others() {
    let mut place = Place::new();
    drop(place.filled(6));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    place.url = format!("s3://test?endpoint=http://{}", silent.local_addr().unwrap());
    // Room for one poll.
    let mut run = place.start("data", "--reply-memory 8MiB --log-level trace");
    let mut waiting: Vec<Client> = (0..4).map(|_| log_in(run.listen)).collect();
    std::thread::scope(|scope| {
        let polls: Vec<_> = waiting
            .iter_mut()
            .map(|client| scope.spawn(|| client.question(100, &poll(0))))
            .collect();
        until("fetching", || run.metric("fetches_total") == 1);
        run.send(6..12);
        assert_eq!(run.check(4), 12);
        assert!(polls.iter().all(|poll| !poll.is_finished()));
        polls.into_iter().for_each(|poll| assert_eq!(poll.join().unwrap().status(), CANNOT_READ));
    });
    // Another thread writes the log, so a line may follow the reply.
    let read_log = || fs::read_to_string(place.path("log")).unwrap();
    until("logged", || read_log().contains("poll_timed_out"));
    let log = read_log();
    assert!(
        log.contains("poll_timed_out") && !log.contains("testtest") && !log.contains("hyper"),
        "{log}"
    );
}

#[test]
fn the_document_lists_every_metric_of_tiering_and_no_other() {
    let place = Place::new();
    let scraped = scrape(place.start("data", "").http);
    let names = |text: &str, before: &str| -> BTreeSet<String> {
        let rests = text
            .lines()
            .filter_map(|line| line.strip_prefix(before)?.strip_prefix("corelog_tier_"));
        rests.map(|rest| rest.split([' ', '`']).next().unwrap().to_owned()).collect()
    };
    assert_eq!(
        names(&scraped, "# TYPE "),
        names(include_str!("../../../../docs/tiering.md"), "| `")
    );
}

#[test]
fn a_bad_url_or_missing_keys_stop_the_start_and_no_secret_is_printed() {
    let place = Place::new();
    let endpoint = "s3://test?endpoint=http://127.0.0.1:1";
    let (secret, inside) = (("AWS_SECRET_ACCESS_KEY", "hunter2"), place.path("data/cold"));
    for (args, id, code, said) in [
        (&["--tier", "s3://id:hunter2@test"][..], "id", 2, "must not contain keys"),
        (&["--tier", endpoint], "", 1, "no credentials"),
        (&["--restore"], "id", 1, "--tier"),
        (&["--tier", inside.to_str().unwrap()], "id", 1, "inside the data directory"),
        (
            &["--tier", endpoint, "--tier-seal-after", "off", "--print-config"],
            "id",
            0,
            "tier_seal_after = \"off\"",
        ),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_corelog-broker"));
        command
            .arg("--data")
            .arg(place.path("data"))
            .args(args)
            .envs([secret, ("AWS_ACCESS_KEY_ID", id)]);
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", text(&output));
        assert!(
            text(&output).contains(said) && !text(&output).contains("hunter2"),
            "{}",
            text(&output)
        );
        assert!(!place.path("data").exists());
    }
}
