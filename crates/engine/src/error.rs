//! Every error of the public API: one enum per operation. Each converts into [`Error`](crate::Error).
//!
//! | call | error |
//! | --- | --- |
//! | the methods of handles | [`Error`](crate::Error), which holds a [`TopicError`] or an error of the call below |
//! | `Engine::open`, `EngineBuilder::open` | [`OpenError`] |
//! | changes of the catalog | [`ChangeError`] |
//! | `append`, `append_if`, `send`, `flush` | [`AppendError`] |
//! | `poll`, `watermarks` | [`PollError`] |
//! | `tail` | [`TailError`] |
//! | `store_offset`, `delete_offset`, `offset` | [`OffsetError`] |
//! | `join`, `leave`, `sync`, `details` of a group | [`GroupError`] |
//! | `poll_as` | [`GroupPollError`] |
//! | `store_offset_as`, `delete_offset_as` | [`GroupOffsetError`] |
//! | `reopen_partition` | [`ReopenError`] |
//! | `stats`, `figures`, `known_figures`, `trim_to`, `delete_before`, and truncating or resetting a log | [`ControlError`] |
//! | `backup` | [`BackupError`] |
//! | `tier::restore`, `tier::restore_read_only` | [`RestoreError`] |
//! | `tier::take_over` | [`TakeOverError`] |
//! | `tier::hand_over` | [`HandOverError`] |
//! | `repair::accept_loss` | [`AcceptError`] |
//! | `run_on_shard`, `spawn_joinable` | [`RunError`] |
//! | `close` | [`CloseError`] |

pub(crate) mod catch_all;

pub use crate::api::error::{CloseError, ReopenError, TopicError};
pub use crate::api::hand_over::report::HandOverError;
pub use crate::api::losses::AcceptError;
pub use crate::api::tail::TailError;
pub use crate::catalog::{CatalogError, CatalogItem, ChangeError};
pub use crate::data_dir::clock_record::ClockError;
pub use crate::data_dir::lock::LockError;
pub use crate::groups::{GroupError, GroupOffsetError, GroupPollError};
pub use crate::jobs::run::RunError;
pub use crate::lifecycle::backup::BackupError;
pub use crate::lifecycle::error::OpenError;
pub use crate::lifecycle::tier::restore::RestoreError;
pub use crate::lifecycle::tier::take_over::report::TakeOverError;
pub use crate::limits::InvalidLimit;
pub use crate::topic::OptionError;
pub use corelog_format::{BuildError, FormatError, FormatErrorKind, RefusedKey};
pub use corelog_io::{IoError, IoOp};
pub use corelog_runtime::{DirectIoError, StartError, UringError, UringFacts};
pub use corelog_shard::{
    AppendError, ControlError, FailureReason, OffsetError, PartitionFailure, PollError, Unavailable,
};
pub use corelog_storage::{ConfigError, TierError};

/// The errors of one partition's log, wrapped by variants such as [`AppendError::Storage`].
pub mod storage {
    pub use corelog_storage::{
        AppendError, CloseError, Fault, LogError, OffsetError, OpenError, PollError, TrimError,
    };
}
