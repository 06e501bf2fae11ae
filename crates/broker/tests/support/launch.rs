//! This build's broker program, with the settings that most tests want.

use std::path::Path;

use corelog_testkit::broker::{Launcher, Process};
use tempfile::TempDir;

use crate::client::{Client, PASSWORD};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_corelog-broker");
pub(crate) const PASSWORD_VARIABLE: &str = "CORELOG_ROOT_PASSWORD";

/// The program without arguments.
pub(crate) fn program() -> Launcher {
    Launcher::new(PROGRAM)
}

/// A broker on `data` with one shard, [`PASSWORD`] and a free port. Later flags override these.
pub(crate) fn broker(data: impl AsRef<Path>) -> Launcher {
    let launcher = program().arg("--data").arg(data.as_ref());
    launcher.flags("--listen 127.0.0.1:0 --shards 1").env(PASSWORD_VARIABLE, PASSWORD)
}

/// A client that is logged in as root.
pub(crate) fn log_in(broker: &Process) -> Client {
    let mut client = Client::connect(broker.listen());
    client.log_in(PASSWORD).done();
    client
}

/// A temporary directory beside the build, because direct I/O needs a real file system.
pub(crate) fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}
