//! Tests released Apache Iggy clients against `corelog-broker`, with one broker process per test.
//!
//! `scripts/interop.sh` prepares the broker, the command-line client and a Python with the client
//! library. It passes their paths in `CORELOG_BROKER`, `CORELOG_IGGY_CLI` and `CORELOG_PYTHON`.

mod certificate;
mod cluster;
pub mod disk;
mod disk_write_cache;
mod endpoint;
mod node;
mod port;
mod wait;

use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_testkit::broker::{Launcher, Process};
use corelog_testkit::wait::until;
use iggy::prelude::*;
use tempfile::TempDir;

pub use certificate::CertificateFiles;
pub use cluster::{Cluster, Member};
pub use corelog_testkit::broker::Signal;
pub use endpoint::{Endpoint, Transport, connect_without_retries};
pub use node::Node;
pub use port::Port;
pub use wait::{until_async, wait_for};

/// The root user's name on every test broker.
pub const USER: &str = "iggy";
/// The password of [`USER`].
pub const PASSWORD: &str = "a-password";

/// The name of the data directory in a [`Broker`]'s directory.
const DATA_DIR: &str = "data";

/// A broker process with its own directory. Dropping this kills the process and deletes the
/// directory.
pub struct Broker {
    process: Process,
    endpoint: Endpoint,
    launcher: Launcher,
    directory: TempDir,
}

impl Broker {
    /// Starts a broker and waits until it listens.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn start() -> Broker {
        Broker::start_with_transport(Transport::Tcp)
    }

    /// Like [`Broker::start`], with the given transport.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn start_with_transport(transport: Transport) -> Broker {
        Broker::start_with(&program_path_from_env("CORELOG_BROKER"), transport, &["--shards", "2"])
    }

    /// Starts `program` with `args`, in addition to the options for its directory, address and
    /// certificate.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn start_with(program: &str, transport: Transport, args: &[&str]) -> Broker {
        // Direct I/O needs a real file system.
        Broker::start_below(&test_data_parent_dir(), program, transport, args)
    }

    /// Like [`Broker::start_with`], in a new directory below `parent`.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn start_below(
        parent: &Path,
        program: &str,
        transport: Transport,
        args: &[&str],
    ) -> Broker {
        let directory = tempfile::tempdir_in(parent).unwrap();
        let mut launcher = Launcher::new(program)
            .arg("--data")
            .arg(directory.path().join(DATA_DIR))
            .args(["--listen", "127.0.0.1:0"])
            .args(args)
            .env("CORELOG_ROOT_PASSWORD", PASSWORD);
        let mut ca = None;
        if transport == Transport::Tls {
            let certificate = CertificateFiles::generate(directory.path());
            launcher = launcher
                .arg("--tls-cert")
                .arg(certificate.server_certificate)
                .arg("--tls-key")
                .arg(certificate.key);
            ca = Some(certificate.ca);
        }
        let process = launcher.start();
        let endpoint = Endpoint { address: process.listen_address().to_string(), ca };
        Broker { process, endpoint, launcher, directory }
    }

    /// The address that the broker listens on.
    pub fn address(&self) -> &str {
        &self.endpoint.address
    }

    /// The endpoint for clients. A restart changes it.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// The broker's process id.
    pub fn pid(&self) -> u32 {
        self.process.pid().as_raw_pid().cast_unsigned()
    }

    /// The broker's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.directory.path().join(DATA_DIR)
    }

    /// The log of the current process so far.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Kills the broker with SIGKILL and starts a new process on the same directory.
    ///
    /// # Panics
    /// When the new process cannot be started.
    pub fn kill_and_restart(&mut self) {
        self.kill();
        self.restart();
    }

    /// Kills the broker with SIGKILL and waits until it has exited.
    pub fn kill(&self) {
        self.process.signal(Signal::KILL);
        until("the broker exits", || self.process.has_exited(), |has_exited| *has_exited);
    }

    /// Starts a new process on the directory of a killed broker.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn restart(&mut self) {
        eprint!("{}", self.process.log());
        self.process = self.launcher.start();
        self.endpoint.address = self.process.listen_address().to_string();
    }

    /// Returns a client that is connected and logged in as root.
    ///
    /// # Panics
    /// When the connection or the login fails.
    pub async fn client(&self) -> IggyClient {
        self.endpoint.root_client().await
    }

    /// Runs a scenario of `python/scenarios.py` against the broker.
    ///
    /// # Panics
    /// When the scenario fails.
    pub fn run_python(&self, scenario: &str, args: &[&str]) {
        let mut command = Command::new(program_path_from_env("CORELOG_PYTHON"));
        // `-I` isolates Python, so that the caller's environment cannot turn assertions off.
        command.args(["-I", concat!(env!("CARGO_MANIFEST_DIR"), "/python/scenarios.py"), scenario]);
        command.args(args).env("BROKER_ADDRESS", self.address()).env("BROKER_PASSWORD", PASSWORD);
        command.env("BROKER_CA", self.endpoint().ca.clone().unwrap_or_default());
        let output = command.output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{scenario}: {}\n{errors}", output.status);
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Print the broker's log, so that benchmarks and load tests show its warnings. During a
        // panic, dropping `Process` prints the log instead.
        if !std::thread::panicking() {
            eprint!("{}", self.process.log());
        }
    }
}

/// Returns the program path in the environment variable `variable`, which the scripts set.
///
/// # Panics
/// When the variable is not set.
pub fn program_path_from_env(variable: &str) -> String {
    std::env::var(variable)
        .unwrap_or_else(|_| panic!("{variable} is not set: run scripts/interop.sh"))
}

/// Returns the SDK's identifier for `name`.
///
/// # Panics
/// When `name` is not a valid name.
pub fn id(name: &str) -> Identifier {
    Identifier::named(name).unwrap()
}

/// Builds one message per payload.
///
/// # Panics
/// When a payload is empty, which the SDK rejects.
pub fn messages(payloads: &[&str]) -> Vec<IggyMessage> {
    let message = |payload: &&str| {
        IggyMessage::builder().payload(payload.as_bytes().to_vec().into()).build().unwrap()
    };
    payloads.iter().map(message).collect()
}

/// Returns the offset and payload of each polled message.
///
/// # Panics
/// When a payload is not UTF-8.
pub fn offsets_and_payloads(polled: &PolledMessages) -> Vec<(u64, String)> {
    let text = |message: &IggyMessage| {
        (message.header.offset, String::from_utf8(message.payload.to_vec()).unwrap())
    };
    polled.messages.iter().map(text).collect()
}

/// Returns the CPU time that a process has used, in seconds.
///
/// # Panics
/// When there is no such process.
pub fn cpu_seconds(pid: u32) -> f64 {
    /// The unit of the CPU times in `/proc` (`USER_HZ`), which is the same on all current machines.
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let after_name = stat.rsplit(')').next().unwrap();
    let ticks: u64 =
        after_name.split_whitespace().skip(11).take(2).map(|t| t.parse::<u64>().unwrap()).sum();
    ticks as f64 / TICKS_PER_SECOND
}

/// Bytes that a process has read from block devices.
///
/// # Panics
/// When there is no such process.
pub fn device_read_bytes(pid: u32) -> u64 {
    io_counter(pid, "read_bytes: ")
}

/// Bytes that a process has written to block devices.
///
/// # Panics
/// When there is no such process.
pub fn device_written_bytes(pid: u32) -> u64 {
    io_counter(pid, "write_bytes: ")
}

fn io_counter(pid: u32, key: &str) -> u64 {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    io.lines().find_map(|line| line.strip_prefix(key)).unwrap().parse().unwrap()
}

/// The memory usage of a process, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct MemoryUsage {
    /// The current resident set size.
    pub resident_bytes: u64,
    /// The peak resident set size.
    pub peak_resident_bytes: u64,
}

/// Returns the memory usage of a process.
///
/// # Panics
/// When there is no such process.
pub fn memory_usage(pid: u32) -> MemoryUsage {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let of = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap();
        1024 * line.trim().trim_end_matches(" kB").parse::<u64>().unwrap()
    };
    MemoryUsage { resident_bytes: of("VmRSS:"), peak_resident_bytes: of("VmHWM:") }
}

/// Returns the parent directory for test data: `CORELOG_TEST_DIR`, or else `target/data` in this
/// crate, which is on the repository's file system.
///
/// # Panics
/// When the directory cannot be created.
pub fn test_data_parent_dir() -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/data");
    let path = std::env::var_os("CORELOG_TEST_DIR").map_or(path, Into::into);
    std::fs::create_dir_all(&path).unwrap();
    path
}
