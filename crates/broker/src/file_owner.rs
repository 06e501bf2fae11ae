//! Lets a command that was started as root run as the owner of a data directory, so that the broker
//! can use the files that the command creates.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::{io, thread};

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// Runs `work` as the owner of `file`. Only root can do that for another user.
pub(crate) fn run_as_owner<T: Send>(
    file: &Metadata,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let user = Uid::from_raw(file.uid());
    let group = Gid::from_raw(file.gid());
    if geteuid() == user {
        return Ok(work());
    }
    // On Linux each thread has its own credentials, and new threads inherit them.
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, || {
            set_thread_groups(&[])?;
            set_thread_res_gid(group, group, group)?;
            set_thread_res_uid(user, user, user)?;
            Ok(work())
        })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
