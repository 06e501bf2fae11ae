//! Why an engine did not open.

use corelog_io::IoError;

use crate::catalog::CatalogError;
use crate::data_dir::clock_record::ClockError;
use crate::data_dir::lock::LockError;
use crate::limits::InvalidLimit;
use crate::runtime::StartError;

/// The engine did not open. Nothing of it runs any more; the data is as it was.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A limit cannot be worked with. Nothing was touched.
    #[error("{0}")]
    Limit(#[from] InvalidLimit),
    /// Called on a shard's own thread, which would wait for itself.
    #[error("cannot open an engine from a shard thread; call from another thread")]
    OnShard,
    /// The listener of [`EngineBuilder::on_progress`](crate::EngineBuilder::on_progress) asked for
    /// it. What was opened until then was closed in order.
    #[error("startup was cancelled by the progress listener")]
    Cancelled,
    /// The data directory cannot be created or listed.
    #[error("cannot use the data directory: {0}")]
    Directory(#[source] IoError),
    /// The data directory is a backup that was interrupted.
    #[error("{} is an incomplete backup; delete it and use a complete one", path.display())]
    IncompleteBackup {
        /// The directory.
        path: std::path::PathBuf,
    },
    /// The data directory is in use, or cannot be locked.
    #[error("{0}")]
    Lock(#[from] LockError),
    /// The shards could not be started: io_uring, O_DIRECT, threads.
    #[error("{0}")]
    Start(#[from] StartError),
    /// The clock record.
    #[error("{0}")]
    Clock(#[from] ClockError),
    /// The catalog.
    #[error("{0}")]
    Catalog(#[from] CatalogError),
}
