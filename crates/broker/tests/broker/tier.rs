//! Tests `--tier` and `tier restore` on the broker executable. The bucket is a directory, or S3 under
//! `scripts/test-s3.sh`.

mod accepted_losses;
mod credentials;
mod losses;
mod ownership_transfer;
mod partition_conditions;
mod repair;

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use corelog_testkit::broker::{BrokerHttpClient, Launcher, Process};
use corelog_testkit::wait::until;
use tempfile::TempDir;

use crate::accounts::{USER_PASSWORD, create_user};
use crate::client::Client;
use crate::launch::{ExpectExit, broker_launcher, command_on, log_in, temp_dir};
use crate::messages::{DURABLE_1_MIB_SEGMENTS, PollFrom, poll_body};

const AWS_KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "testtest")];
const STATUS_CANNOT_READ: u32 = 4011;

struct TierFixture {
    dir: TempDir,
    bucket_url: String,
}

/// A broker process. Dropping it sends SIGKILL.
struct RunningBroker {
    process: Process,
    client: Client,
    listen: SocketAddr,
    http: BrokerHttpClient,
}

impl TierFixture {
    fn new() -> TierFixture {
        let dir = temp_dir();
        let url = match std::env::var("CORELOG_TEST_S3") {
            Ok(endpoint) => format!("s3://test/{:x}?endpoint={endpoint}", fastrand::u64(..)),
            Err(_) => format!("{}/cold", dir.path().display()),
        };
        TierFixture { dir, bucket_url: url }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn start_broker(&self, data: &str, flags: &str) -> RunningBroker {
        let launcher =
            broker_launcher(self.path(data)).flags("--metrics 127.0.0.1:0 --tier-local-bytes 0");
        let program =
            launcher.args(["--tier", &self.bucket_url]).flags(flags).envs(&AWS_KEYS).start();
        RunningBroker {
            client: log_in(&program),
            listen: program.listen_address(),
            http: program.http(),
            process: program,
        }
    }

    /// The names of the local segments.
    fn local_segment_names(&self) -> Vec<String> {
        let files = fs::read_dir(self.path("data/streams/0/topics/0/partitions/0")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.ends_with(".log")).collect()
    }

    /// Waits until the local copy of the bucket's catalog names `user`.
    fn await_user_in_bucket_catalog_copy(&self, user: &str) {
        let read = || fs::read(self.path("data/catalog.tier")).unwrap_or_default();
        until(user, || read().escape_ascii().to_string(), |catalog| catalog.contains(user));
    }

    /// Starts a broker, sends `messages` messages, and waits until all but the last segment are
    /// evicted.
    fn start_with_evicted_messages(&self, messages: u64) -> RunningBroker {
        let mut running = self.start_broker("data", "");
        running.client.create_test_topic(1, DURABLE_1_MIB_SEGMENTS);
        running.send_messages(0..messages);
        running.await_tier_metric("evicted_segments_total", (messages - 1) / 4);
        // The counter rises before the files are removed.
        until("one local segment", || self.local_segment_names(), |names| names.len() == 1);
        running.await_tier_metric("catalog_current", 1);
        running
    }

    /// Runs a command on the directory `data`, and checks its exit status and part of its output.
    /// Returns the output.
    #[track_caller]
    fn run_on(&self, data: &str, flags: &str, status: i32, expected: &str) -> String {
        let launcher = command_on(data).working_dir(&self.dir).flags(flags).envs(&AWS_KEYS);
        let launcher = launcher.env("CORELOG_TIER", &self.bucket_url).env("CORELOG_SHARDS", "1");
        let output = launcher.expect_exit(status, expected).combined_output();
        assert!(!output.contains("tier_not_configured"), "{output}");
        output
    }

    /// As [`TierFixture::run_on`], on the directory named `data`.
    #[track_caller]
    fn run(&self, flags: &str, status: i32, expected: &str) -> String {
        self.run_on("data", flags, status, expected)
    }

    fn restore_command(&self, data: &str) -> Launcher {
        let launcher = command_on(self.path(data));
        launcher.args(["tier", "restore", "--tier", &self.bucket_url]).envs(&AWS_KEYS)
    }
}

/// Returns a payload that fills a quarter of a segment.
fn quarter_segment_payload(offset: u64) -> String {
    format!("{offset:8}").repeat(32 << 10)
}

fn poll_body_from(offset: u64) -> Vec<u8> {
    poll_body(0, PollFrom::Offset(offset), 100)
}

impl RunningBroker {
    fn send_messages(&mut self, offsets: std::ops::Range<u64>) {
        offsets.for_each(|at| self.client.send_ok(0, &[&quarter_segment_payload(at)]));
    }

    /// Checks the messages from offset `next` on, and returns the log's end offset.
    fn verify_messages_and_get_end_offset(&mut self, next: u64) -> u64 {
        self.client.verify_messages(next, quarter_segment_payload)
    }

    /// Waits for a value of a tiering metric.
    #[track_caller]
    fn await_tier_metric(&self, name: &str, value: u64) {
        self.http.await_metric_value(&format!("corelog_tier_{name}"), value as f64);
    }

    #[track_caller]
    fn await_tier_metric_above(&self, name: &str, bound: u64) {
        self.http.await_metric(&format!("corelog_tier_{name}"), |value| value > bound as f64);
    }
}

#[test]
fn a_restore_from_the_bucket_includes_users_and_makes_the_previous_owner_unready() {
    let fixture = TierFixture::new();
    let mut former = fixture.start_with_evicted_messages(10);
    create_user(&mut former.client, "alice", &[0]).expect_ok();
    fixture.await_user_in_bucket_catalog_copy("alice");
    assert_eq!(former.verify_messages_and_get_end_offset(0), 10);
    fixture.restore_command("new").expect_exit(0, "first offset 0, next offset 8, 2 segments");
    assert!(fixture.path("new/root-password").exists());
    fixture.restore_command("new").expect_exit(1, "is not empty");
    former.send_messages(10..13);
    former.http.await_status_and_body("/ready", 503, "owns the bucket");
    drop(former);
    let mut restored = fixture.start_broker("new", "");
    Client::connect(restored.listen).log_in_as(&["alice", USER_PASSWORD]).expect_ok();
    restored.send_messages(8..9);
    assert_eq!(restored.verify_messages_and_get_end_offset(0), 9);
}

#[test]
fn kills_during_uploads_evictions_and_restores_lose_nothing() {
    let fixture = TierFixture::new();
    let mut rng = fastrand::Rng::with_seed(1);
    let mut end = 5;
    let mut running = fixture.start_with_evicted_messages(5);
    for _ in 0..8 {
        running.send_messages(end..end + 24);
        // The delay selects the step that the kill interrupts. Any outcome must pass.
        sleep(Duration::from_millis(rng.u64(..60)));
        drop(running);
        running = fixture.start_broker("data", "");
        end += 24;
        assert_eq!(running.verify_messages_and_get_end_offset(end - 25), end);
        running.await_tier_metric("catalog_current", 1);
    }
    drop(running);
    let running = fixture.start_broker("data", "--tier-seal-after 1ms");
    let last = format!("{end:020}.log");
    until(
        "all evicted",
        || fixture.local_segment_names(),
        |names| names.iter().all(|name| *name == last),
    );
    drop(running);
    for delay_ms in std::iter::successors(Some(0), |ms| Some(ms + 3 + ms / 16)) {
        assert!(delay_ms < 30_000, "no restore completes");
        let restore = fixture.restore_command("new").spawn();
        sleep(Duration::from_millis(delay_ms));
        restore.kill();
        if fixture.path("new/catalog.redb").exists()
            && !fixture.path("new/RESTORE-INCOMPLETE").exists()
        {
            break;
        }
    }
    assert_eq!(fixture.start_broker("new", "").verify_messages_and_get_end_offset(0), end);
}

/// Returns a fixture whose first segment is evicted, and whose store accepts connections but never
/// responds.
fn fixture_with_unresponsive_store() -> (TierFixture, TcpListener) {
    let mut fixture = TierFixture::new();
    drop(fixture.start_with_evicted_messages(6));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    fixture.bucket_url = format!("s3://test?endpoint=http://{}", silent.local_addr().unwrap());
    (fixture, silent)
}

#[test]
fn polls_that_wait_for_an_unresponsive_object_store_hold_no_reply_memory() {
    let (fixture, _silent) = fixture_with_unresponsive_store();
    // Enough reply memory for one poll.
    let mut running = fixture.start_broker("data", "--reply-memory 8MiB --tier-poll-timeout 1h");
    let mut waiting: Vec<Client> =
        (0..4).map(|_| Client::connect_as_root(running.listen)).collect();
    waiting
        .iter_mut()
        .for_each(|client| client.send_raw(&client.encode_frame(2, 100, &poll_body_from(0))));
    running.await_tier_metric("fetches_total", 1);
    running.send_messages(6..12);
    assert_eq!(running.verify_messages_and_get_end_offset(4), 12);
    for socket in waiting.iter().map(Client::socket) {
        socket.set_nonblocking(true).unwrap();
        assert_eq!(socket.peek(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}

#[test]
fn a_poll_of_an_unresponsive_object_store_times_out_and_no_secret_key_is_logged() {
    let (fixture, _silent) = fixture_with_unresponsive_store();
    let mut running = fixture.start_broker("data", "--tier-poll-timeout 300ms --log-level trace");
    assert_eq!(running.client.query(100, &poll_body_from(0)).status(), STATUS_CANNOT_READ);
    let log = running.process.await_log("poll_timed_out");
    assert!(!log.contains("testtest") && !log.contains("hyper"), "{log}");
}

#[test]
fn the_tiering_guide_lists_exactly_the_exported_tier_metrics() {
    let fixture = TierFixture::new();
    let scraped = fixture.start_broker("data", "").http.scrape();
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
fn a_bad_bucket_url_or_missing_credentials_fail_startup_without_printing_secrets() {
    let fixture = TierFixture::new();
    let endpoint = "s3://test?endpoint=http://127.0.0.1:1";
    let secret = ("AWS_SECRET_ACCESS_KEY", "hunter2");
    let inside = fixture.path("data/cold");
    for (args, id, code, expected) in [
        (&["--tier", "s3://id:hunter2@test"][..], "id", 2, "must not contain keys"),
        (&["--tier", endpoint], "", 1, "no credentials"),
        (&["tier", "restore"], "id", 1, "--tier"),
        (&["--tier", inside.to_str().unwrap()], "id", 1, "inside the data directory"),
        (
            &["--tier", endpoint, "--tier-seal-after", "off", "print-config"],
            "id",
            0,
            "tier_seal_after = \"off\"",
        ),
    ] {
        let launcher = command_on(fixture.path("data")).args(args);
        let exit = launcher.envs(&[secret, ("AWS_ACCESS_KEY_ID", id)]).expect_exit(code, expected);
        assert!(!exit.combined_output().contains("hunter2"), "{exit}");
        assert!(!fixture.path("data").exists());
    }
}
