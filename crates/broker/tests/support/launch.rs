//! Launches this build's broker executable with the settings that most tests need.

use std::net::SocketAddr;
use std::path::Path;

use corelog_testkit::broker::{ExitedProcess, Launcher, Process};
use tempfile::TempDir;

use crate::client::{Client, PASSWORD};

pub(crate) const BROKER_EXECUTABLE: &str = env!("CARGO_BIN_EXE_corelog-broker");
pub(crate) const PASSWORD_VARIABLE: &str = "CORELOG_ROOT_PASSWORD";

/// Returns a launcher for the broker executable, without arguments.
pub(crate) fn launcher_without_args() -> Launcher {
    Launcher::new(BROKER_EXECUTABLE)
}

/// Returns a launcher for a command on the data directory `data`.
pub(crate) fn command_on(data: impl AsRef<Path>) -> Launcher {
    launcher_without_args().arg("--data").arg(data.as_ref())
}

pub(crate) trait ExpectExit {
    /// Runs the program, and asserts its exit code and that its output contains `part`.
    fn expect_exit(&self, code: i32, part: &str) -> ExitedProcess;
}

impl ExpectExit for Launcher {
    #[track_caller]
    fn expect_exit(&self, code: i32, part: &str) -> ExitedProcess {
        self.run_to_exit().assert_code_and_output(code, part)
    }
}

/// Returns a launcher for a broker on `data` with one shard, [`PASSWORD`] and a free port. Later
/// flags override these.
pub(crate) fn broker_launcher(data: impl AsRef<Path>) -> Launcher {
    command_on(data).flags("--listen 127.0.0.1:0 --shards 1").env(PASSWORD_VARIABLE, PASSWORD)
}

/// Returns a client that is logged in as root.
pub(crate) fn log_in(broker: &Process) -> Client {
    Client::connect_as_root(broker.listen_address())
}

/// A temporary directory beside the build, because direct I/O needs a real file system.
pub(crate) fn temp_dir() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Returns an address that is known before the broker starts. The loopback IP is unique to this
/// process, and each test passes its own `port`, below the kernel's ephemeral range.
pub(crate) fn unique_address(port: u16) -> SocketAddr {
    let [low, middle, high, _] = std::process::id().to_le_bytes();
    SocketAddr::from(([127, 128 | high, middle, low], port))
}

/// A size from the process's status file, such as `VmRSS`, in KiB.
pub(crate) fn proc_status_kib(broker: &Process, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", broker.pid())).unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// The number of descriptors that the process has open.
pub(crate) fn open_descriptor_count(broker: &Process) -> u64 {
    std::fs::read_dir(format!("/proc/{}/fd", broker.pid())).unwrap().count() as u64
}
