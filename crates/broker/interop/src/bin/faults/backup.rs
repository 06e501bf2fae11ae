//! The backup of a running node, which later faults may interrupt.

use std::path::PathBuf;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use corelog_interop::wait_for;

use crate::session::{HELD, PARTITIONS, Shared, directory};
use crate::{disk, logs, matrix};

pub struct Backup {
    command: JoinHandle<Result<String, String>>,
    path: PathBuf,
    /// Where the partitions without retention ended before it. Later batches may be uncommitted.
    ends: Vec<u64>,
}

impl Backup {
    /// `broker` is the program with a node's options.
    pub fn start(mut broker: Command, path: PathBuf, shared: &Shared) -> Backup {
        let ends = (0..HELD).map(|at| shared.ledger(at).end()).collect();
        broker.args(["--self-contained", "--backup"]).arg(&path);
        Backup { command: thread::spawn(move || disk::run(&mut broker)), path, ends }
    }

    /// Checks that the backup holds a prefix of each log, and deletes it.
    pub fn finish(self, may_fail: bool, shared: &Shared) -> Result<(), String> {
        wait_for("a backup", Duration::from_secs(60), || self.command.is_finished().then_some(()))?;
        match self.command.join().unwrap() {
            Err(_) if may_fail => shared.count("backups interrupted", 1),
            Err(why) => return Err(why),
            Ok(_) => {
                for (at, end) in self.ends.into_iter().enumerate() {
                    let log = logs::log(&self.path.join(directory(at)), 0);
                    let batches = logs::batches(&log).into_iter();
                    let committed = batches.take_while(|batch| batch.offsets.end <= end);
                    let messages = committed.flat_map(|batch| batch.messages(&log));
                    let result = shared.ledger(at).polled(0, 0..0, messages);
                    shared.check(("a backup", PARTITIONS[at]), result);
                    shared.count("backup bytes", log.len() as u64);
                }
            }
        }
        matrix::remove(&self.path);
        Ok(())
    }
}
