//! Copies of a directory that is in use.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::wait::until;

/// Replaces `to` with a point-in-time copy of `from`, as a process kill would leave it.
///
/// Background work, such as a drain, may move data from a file that is not copied yet to a file
/// that already is. The copy is therefore repeated until it still equals the source afterwards.
pub fn copy_consistent_snapshot(from: &Path, to: &Path) {
    let copy = || {
        let _ = fs::remove_dir_all(to);
        [("cp", "-aT"), ("diff", "-rq")].map(|(program, flags)| {
            Command::new(program).arg(flags).args([from, to]).output().expect("it is installed")
        })
    };
    until("an exact copy", copy, |outputs| outputs.iter().all(|output| output.status.success()));
}
