//! Creates the file of a new segment, durably.

use std::io;

use corelog_io::{Disk, File, IoError, IoOp, Open};

use super::set::log_path;
use crate::config::LogConfig;

/// Why the next segment's file is not there.
pub(crate) enum Create {
    /// Nothing has changed; the next attempt may succeed.
    NotNow(IoError),
    /// It is unknown what a crash would leave.
    Fault(IoError),
}

/// Creates an empty segment file, locked, with its name durable. A file of that name can only be
/// left by an attempt that failed, and is used if it is empty.
pub(crate) async fn create<D: Disk>(
    disk: &D,
    dir: &std::path::Path,
    first_offset: u64,
    config: &LogConfig,
) -> Result<D::File, Create> {
    let path = log_path(dir, first_offset);
    let dsync = config.enforce_fsync;
    let how = Open { write: true, create_new: true, dsync, lock: true, ..Open::default() };
    let (file, left) = match disk.open(&path, how).await {
        Err(error) if error.source.kind() == io::ErrorKind::AlreadyExists => {
            let how = Open { create_new: false, ..how };
            (disk.open(&path, how).await.map_err(Create::NotNow)?, Some(error))
        }
        opened => (opened.map_err(Create::NotNow)?, None),
    };
    match name(disk, dir, &file, left).await {
        Ok(()) => Ok(file),
        Err(why) => {
            // Its lock goes with it, and not some time later: the next attempt takes it.
            let _ = file.close().await;
            Err(why)
        }
    }
}

/// Makes the name of `file` durable; of one that was `left` by another attempt, if it is empty.
async fn name<D: Disk>(
    disk: &D,
    dir: &std::path::Path,
    file: &D::File,
    left: Option<IoError>,
) -> Result<(), Create> {
    if let Some(exists) = left
        && file.len().await.map_err(Create::NotNow)? > 0
    {
        return Err(Create::NotNow(exists));
    }
    file.sync().await.map_err(Create::Fault)?;
    disk.sync_dir(dir).await.map_err(|error| match error.op {
        IoOp::Open => Create::NotNow(error),
        _ => Create::Fault(error),
    })
}
