//! The errors of opening an engine.

use corelog_io::IoError;
use corelog_runtime::StartError;

use crate::catalog::CatalogError;
use crate::data_dir::clock_record::ClockError;
use crate::data_dir::lock::LockError;
use crate::limits::InvalidLimit;

/// Why an engine failed to open. Nothing is left running, and the failure loses no data.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A limit is out of range or conflicts with another. Nothing was changed.
    #[error("{0}")]
    Limit(#[from] InvalidLimit),
    /// A blocking call was made on a shard's thread.
    #[error("cannot open an engine from a shard thread; call from another thread")]
    OnShard,
    /// The listener of [`EngineBuilder::on_progress`](crate::EngineBuilder::on_progress) cancelled
    /// the startup. The partitions that were already open were closed cleanly.
    #[error("startup was cancelled by the progress listener")]
    Cancelled,
    /// The data directory cannot be created or listed.
    #[error("cannot use the data directory: {0}")]
    Directory(#[source] IoError),
    /// The data directory is a backup that was interrupted, or that lacks messages.
    #[error(
        "{} is an incomplete backup; use a complete one. If the backup command has reported that \
         everything else was saved, you can instead remove the file that it named",
        path.display()
    )]
    IncompleteBackup {
        /// The directory.
        path: std::path::PathBuf,
    },
    /// The data directory is a restore from a bucket that was interrupted.
    #[error("{} is an incomplete restore; run the restore again", path.display())]
    IncompleteRestore {
        /// The directory.
        path: std::path::PathBuf,
    },
    /// A take-over of the bucket was interrupted.
    #[error("the take-over by {} is incomplete; run `corelog-broker tier take-over` again", path.display())]
    IncompleteTakeOver {
        /// The directory.
        path: std::path::PathBuf,
    },
    /// The data directory is in use, or cannot be locked.
    #[error("{0}")]
    Lock(#[from] LockError),
    /// The shards could not be started, for example because io_uring or O_DIRECT is unavailable.
    #[error("{0}")]
    Start(#[from] StartError),
    /// The clock record could not be loaded.
    #[error("{0}")]
    Clock(#[from] ClockError),
    /// The catalog could not be read or written.
    #[error("{0}")]
    Catalog(#[from] CatalogError),
    /// A journal is locked, was written by a newer release, or cannot be read for a reason other
    /// than damage.
    #[error("cannot read a journal: {0}")]
    Journal(#[source] corelog_shard::ControlError),
    /// A journal has batches of partitions that were created after this copy of the catalog.
    #[error(
        "{} has batches of partitions that the catalog does not list, so the catalog is an old \
         copy; put back the current one, or on a single node run `corelog-broker rebuild-catalog`",
        path.display()
    )]
    CatalogOlderThanJournal {
        /// The journal.
        path: std::path::PathBuf,
    },
    /// A replica cannot start, because replaying the old journals later could bring back truncated
    /// batches.
    #[error(
        "the journals in {} could not be replayed and removed; open the directory without \
         `replica` and resolve what its events report",
        path.display()
    )]
    JournalNotReplayed {
        /// The directory of the journals.
        path: std::path::PathBuf,
    },
}
