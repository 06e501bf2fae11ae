//! Files that commands write their output to.

use std::fs::File;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;

use crate::failure::Failure;

/// Whether `path` denotes standard output.
pub(crate) fn is_stdout(path: &Path) -> bool {
    path.as_os_str() == "-" || path.as_os_str() == "/dev/stdout"
}

/// Creates a file or opens a pipe. An existing file is never overwritten: it could be a segment.
/// A new one may hold messages, so it is closed to other users, like a data directory.
pub(crate) fn create_new_file_or_open_pipe(path: &Path) -> Result<File, Failure> {
    match std::fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        true => File::options().write(true).open(path).map_err(Failure::io(path, "open")),
        false => File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o640)
            .open(path)
            .map_err(Failure::io(path, "create")),
    }
}
