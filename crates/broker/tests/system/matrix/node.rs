//! Runs the programs on one data directory and bucket, and keeps a transcript of their output.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use corelog_testkit::broker::{ExitedProcess, Launcher, Process, Signal};
use corelog_testkit::wait::until;

use super::requests::{TOPICS_PER_STREAM, TopicPartition};
use crate::client::{Client, PASSWORD};
use crate::launch::{BROKER_EXECUTABLE, PASSWORD_VARIABLE};

pub(crate) const SEAL_IMMEDIATELY_FLAGS: &str = "--tier-seal-after 1ms";
pub(crate) const EVICT_ALL_FLAGS: &str = "--tier-local-bytes 0";
pub(crate) const JOURNAL_FLAGS: &str = "--journal --journal-bytes 256KiB";

const COMMON_FLAGS: &str = "--listen 127.0.0.1:0 --metrics 127.0.0.1:0 --shards 1 \
                      --failed-logins 10000 --engine-registered-bytes 64KiB";

#[derive(Clone)]
pub(crate) struct NodeUnderTest {
    /// The directory that contains `corelog-broker` and `corelog-dump`.
    pub(crate) bin_dir: PathBuf,
    /// The parent of the data directory and the bucket.
    pub(crate) root: PathBuf,
    pub(crate) data_dir: PathBuf,
    /// Options of every broker command.
    pub(crate) broker_flags: Vec<&'static str>,
    pub(crate) sets_root_password_variable: bool,
}

pub(crate) struct BrokerProcess {
    pub(crate) process: Process,
    node: NodeUnderTest,
}

impl NodeUnderTest {
    pub(crate) fn new(root: PathBuf) -> NodeUnderTest {
        let built = Path::new(BROKER_EXECUTABLE).parent().unwrap();
        let bin = super::settings::parse_env_var("CORELOG_BIN").unwrap_or(built.to_owned());
        fs::create_dir_all(&root).unwrap();
        NodeUnderTest {
            bin_dir: bin,
            data_dir: root.join("data"),
            root,
            broker_flags: Vec::new(),
            sets_root_password_variable: false,
        }
    }

    pub(crate) fn bucket_dir(&self) -> PathBuf {
        self.root.join("bucket")
    }

    pub(crate) fn partition_dir(&self, (topic, partition): TopicPartition) -> PathBuf {
        let stream = topic / TOPICS_PER_STREAM;
        let topic = topic % TOPICS_PER_STREAM;
        self.data_dir.join(format!("streams/{stream}/topics/{topic}/partitions/{partition}"))
    }

    pub(crate) fn transcript_path(&self) -> PathBuf {
        self.root.with_extension("txt")
    }

    pub(crate) fn append_to_transcript(&self, line: &str) {
        let mut file =
            File::options().append(true).create(true).open(self.transcript_path()).unwrap();
        file.write_all(format!("# {line}\n").as_bytes()).unwrap();
    }

    /// Starts the broker. Returns its output if it refuses to start.
    pub(crate) fn start(&self, flags: &[&str]) -> Result<BrokerProcess, String> {
        match self.broker_launcher(flags).try_start() {
            Ok(process) => Ok(BrokerProcess { process, node: self.clone() }),
            Err(exit) => Err(self.check_exit(&exit).unwrap_err()),
        }
    }

    /// Runs a command of the broker. Returns its output if it fails.
    pub(crate) fn run_broker_command(&self, flags: &str) -> Result<(), String> {
        self.check_exit(&self.broker_launcher(&[flags]).run_to_exit())
    }

    /// Runs a `corelog-dump` command. Returns its output if it fails.
    pub(crate) fn run_dump_command(&self, args: &str, path: &Path) -> Result<(), String> {
        let launcher = Launcher::new(self.bin_dir.join("corelog-dump")).flags(args).arg(path);
        self.check_exit(&self.with_transcript(launcher).run_to_exit())
    }

    fn broker_launcher(&self, flags: &[&str]) -> Launcher {
        let launcher = Launcher::new(self.bin_dir.join("corelog-broker"))
            .envs(
                self.sets_root_password_variable
                    .then_some((PASSWORD_VARIABLE, PASSWORD))
                    .as_slice(),
            )
            .arg("--data")
            .arg(&self.data_dir)
            .env("CORELOG_TIER", self.bucket_dir())
            .flags_as_variables(COMMON_FLAGS)
            .flags_as_variables(&self.broker_flags.join(" "));
        self.with_transcript(launcher.flags(&flags.join(" ")))
    }

    fn with_transcript(&self, launcher: Launcher) -> Launcher {
        self.append_to_transcript(&launcher.to_string());
        launcher.log_to(self.transcript_path())
    }

    /// Adds the exit status to the transcript and asserts that the program did not crash. Returns
    /// its output if it failed.
    fn check_exit(&self, exit: &ExitedProcess) -> Result<(), String> {
        self.append_to_transcript(&format!("{}\n{}", exit.status, exit.stdout));
        assert!(matches!(exit.status.code(), Some(0..=3)), "a program crashed: {}", exit.status);
        assert!(!exit.log.contains("_panicked"), "a task panicked");
        if exit.status.success() { Ok(()) } else { Err(exit.combined_output()) }
    }
}

impl BrokerProcess {
    pub(crate) fn log_in(&self, secret: &[&str]) -> Option<Client> {
        let mut client = Client::connect(self.process.listen_address());
        client.logs_in_successfully(secret).then_some(client)
    }

    pub(crate) fn log_in_as_root(&self) -> Option<Client> {
        self.log_in(&["iggy", PASSWORD])
    }

    /// Checks that the broker is ready and owns its bucket.
    pub(crate) fn check_ready(&self) -> Result<(), String> {
        let http = self.process.http();
        // Search the metrics as text, because parsing all of them would dominate the test's run
        // time.
        let is_current = || http.scrape().contains("\ncorelog_tier_catalog_current 1\n");
        match http.get("/ready") {
            (200, _) if is_current() => Ok(()),
            (200, _) => Err("the bucket's catalog is not current".to_owned()),
            (_, reasons) => Err(format!("/ready: {reasons}")),
        }
    }

    #[track_caller]
    pub(crate) fn await_ready(&self) {
        until("ready", || self.check_ready(), Result::is_ok).unwrap();
    }

    /// Stops the broker. Returns its output if it exits with an error.
    pub(crate) fn stop(self) -> Result<(), String> {
        self.process.signal(Signal::TERM);
        self.node.check_exit(&self.process.wait())
    }
}
