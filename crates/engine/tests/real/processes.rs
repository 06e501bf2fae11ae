//! The data directory lock with several processes, and what happens when its holder is killed.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use corelog::error::OpenError;
use corelog::internal::LockError;
use corelog::{Ack, TopicConfig};

use crate::support::*;

/// The number of batches that the child process appends.
const BATCHES_APPENDED_BY_CHILD: u64 = 20;

/// A child process that is killed when this is dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs in the child process: opens the directory, appends, prints `holding` and waits for ever.
fn keep_directory_locked_forever(dir: &Path) -> ! {
    let (_engine, client) = open_with_topic(dir, 1, TopicConfig::default());
    append_each(&client, PARTITION, 0..BATCHES_APPENDED_BY_CHILD, 5_000, Ack::Written);
    eprintln!("holding");
    loop {
        std::thread::park();
    }
}

/// The second process is refused, and the error names the holder's pid. After the holder is killed,
/// its stale lock file blocks no other process, and its written batches are intact.
#[test]
fn a_second_process_cannot_open_the_data_directory_until_the_first_has_exited() {
    if let Some(dir) = test_dir_if_child_process() {
        keep_directory_locked_forever(&dir);
    }
    let dir = fresh_dir("two_processes");
    let started = child_test_command(&test_name(), &[], &dir)
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn();
    let mut holder = KillOnDrop(started.expect("it can be started"));
    let child_stderr = BufReader::new(holder.0.stderr.take().expect("it is piped"));
    assert!(child_stderr.lines().map_while(Result::ok).any(|line| line == "holding"), "it holds");
    let other = holder.0.id();
    let error = builder(&dir, 1).open().map(drop).expect_err("another process has it");
    assert!(
        matches!(&error, OpenError::Lock(LockError::Held { pid: Some(pid), .. }) if *pid == other),
        "{error}"
    );
    drop(holder);
    let stale = std::fs::read_to_string(dir.join("LOCK")).expect("nobody has removed it");
    assert_eq!(stale.trim(), other.to_string());
    let engine = builder(&dir, 1).open().expect("nobody has it any more");
    let stored = read_all(&engine.client(), PARTITION);
    assert_eq!(
        stored.len() as u64,
        BATCHES_APPENDED_BY_CHILD,
        "all acknowledged batches are stored"
    );
    engine.close_blocking().expect("nothing is wrong");
}

/// A child process of the embedding application inherits none of the engine's descriptors, so it
/// does not keep the directory locked after the engine is closed.
#[test]
fn a_child_process_inherits_no_engine_descriptors() {
    let dir = fresh_dir("inherited");
    let (engine, client) = open_with_topic(&dir, 2, TopicConfig::default());
    append_one(&client, PARTITION, 1, 5_000, Ack::Written);
    let mut command = Command::new("sh");
    command.args(["-c", "echo; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut program = KillOnDrop(command.spawn().expect("it can be started"));
    // Wait for the child's first output, because `spawn` may return before the kernel has closed
    // the close-on-exec descriptors.
    let output = BufReader::new(program.0.stdout.take().expect("it is piped"));
    output.lines().next().expect("it runs").expect("it can be read");
    let ours: Vec<_> = open_files_of(program.0.id())
        .filter(|target| target.starts_with(&dir) || target.to_string_lossy().contains("io_uring"))
        .collect();
    assert!(ours.is_empty(), "{ours:?}");
    engine.close_blocking().expect("nothing is wrong");
    reopen_and_assert_clean_shutdown(&dir, 1).0.close_blocking().expect("nothing is wrong");
    drop(program);
}
