//! Finds the automatically named directories of earlier runs, and removes the ones left by killed
//! runs.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;

use super::{MARKER, MarkerState, read_marker, remove_run_dirs_and_marker};

/// A directory name that no other run uses, made from the process ID and the time.
pub(super) fn unique_dir_name() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("corelog-bench-{}-{}.tmp", std::process::id(), now.as_nanos())
}

/// Whether `name` comes from `unique_dir_name`, or from `doctor` before 0.1.4.
fn is_generated_name(name: &str) -> bool {
    let numbers = name.strip_prefix("corelog-bench-").and_then(|rest| rest.strip_suffix(".tmp"));
    let numbers = numbers.or_else(|| name.strip_prefix("corelog-doctor-"));
    numbers.is_some_and(|numbers| numbers.split('-').all(|part| part.parse::<u128>().is_ok()))
}

/// Removes the temporary directories of killed runs from `parent`. Returns a notice for each of
/// them, and for each unused directory that stays.
pub(super) fn remove_abandoned_dirs(parent: &Path) -> Vec<String> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let generated =
        entries.filter(|entry| entry.file_name().to_str().is_some_and(is_generated_name));
    generated.filter_map(|entry| remove_if_abandoned(&entry.path())).collect()
}

fn remove_if_abandoned(dir: &Path) -> Option<String> {
    let owner = fs::symlink_metadata(dir).ok().filter(fs::Metadata::is_dir)?.uid();
    // A starting run locks its marker before it writes the text. Checking the text first therefore
    // ensures that this function never takes the lock from a starting run.
    read_marker(dir)?;
    let marker = File::open(dir.join(MARKER)).ok()?;
    flock(&marker, FlockOperation::NonBlockingLockExclusive).ok()?;
    let name = dir.display();
    // The run may have decided to keep its files just before it released the lock.
    Some(match read_marker(dir)? {
        MarkerState::Temporary if owner == geteuid().as_raw() => {
            match remove_run_dirs_and_marker(dir).and_then(|()| fs::remove_dir(dir)) {
                Ok(()) => format!("removed {name}, which a killed run left behind"),
                Err(error) => format!("cannot remove {name}, which a killed run left: {error}"),
            }
        }
        _ => format!("{name} is from an earlier run; remove it if you do not need it"),
    })
}
