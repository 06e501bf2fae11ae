//! Creates data and backup directories that other users cannot enter.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog::internal::{IoError, IoOp, durable};

/// Returns the mode for a new copy of `data`. The group gets no more access than it has to the
/// original, and other users get none.
pub(crate) fn mode_for_backup_dir(data: &Path) -> u32 {
    fs::metadata(data).map_or(0, |metadata| metadata.mode() & 0o070) | 0o700
}

/// Durably creates `dir` with `mode` unless it exists, then runs `fill`. After an error, the directories that
/// were created are removed if they are empty.
pub(crate) fn create_and_fill<T, E>(
    dir: &Path,
    mode: u32,
    map_io_error: impl FnOnce(IoError) -> E,
    fill: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let mut created = Vec::new();
    let absolute =
        std::path::absolute(dir).map_err(|error| IoError::new(IoOp::CreateDir, dir, error));
    let made = absolute.and_then(|dir| create_with_parents(&dir, mode, &mut created));
    made.map_err(map_io_error).and_then(|()| fill()).inspect_err(|_| {
        let _ = created.iter().rev().try_for_each(fs::remove_dir);
    })
}

fn create_with_parents(dir: &Path, mode: u32, created: &mut Vec<PathBuf>) -> Result<(), IoError> {
    let (Some(parent), Ok(false)) = (dir.parent(), dir.try_exists()) else { return Ok(()) };
    create_with_parents(parent, 0o755, created)?;
    durable::create_dir(dir, mode)?;
    created.push(dir.to_owned());
    Ok(())
}
