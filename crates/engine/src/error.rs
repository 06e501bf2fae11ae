//! The errors of the API: one enum per operation. Each converts into [`Error`](crate::Error).
//!
//! | call | error |
//! | --- | --- |
//! | the methods of handles | [`Error`](crate::Error), which holds a [`TopicError`] or an error of the call below |
//! | `Engine::open`, `EngineBuilder::open` | [`OpenError`] |
//! | changes of the catalog | [`ChangeError`] |
//! | `append`, `append_if`, `send`, `flush` | [`AppendError`] |
//! | `poll`, `watermarks` | [`PollError`] |
//! | `tail` | [`TailError`] |
//! | `store_offset`, `delete_offset`, `offset` | [`OffsetError`](crate::internal::OffsetError) |
//! | `join`, `leave`, `sync`, `details` of a group | [`GroupError`](crate::internal::GroupError) |
//! | `poll_as` | [`GroupPollError`](crate::internal::GroupPollError) |
//! | `store_offset_as`, `delete_offset_as` | [`GroupOffsetError`](crate::internal::GroupOffsetError) |
//! | `reopen_partition` | [`ReopenError`](crate::internal::ReopenError) |
//! | `stats`, `figures`, `known_figures`, `trim_to`, `delete_before`, and truncating or resetting a log | [`ControlError`](crate::internal::ControlError) |
//! | `backup` | [`BackupError`](crate::internal::BackupError) |
//! | `tier::restore`, `restore_read_only` | [`RestoreError`](crate::internal::RestoreError) |
//! | `take_over` | [`TakeOverError`](crate::internal::TakeOverError) |
//! | `hand_over` | [`HandOverError`](crate::internal::HandOverError) |
//! | `repair::accept_loss` | [`AcceptError`](crate::internal::AcceptError) |
//! | `run_on_shard`, `spawn_joinable` | [`RunError`](crate::internal::RunError) |
//! | `close` | [`CloseError`](crate::internal::CloseError) |

pub(crate) mod catch_all;

pub use crate::api::error::TopicError;
pub use crate::api::tail::TailError;
pub use crate::catalog::ChangeError;
pub use crate::lifecycle::error::OpenError;
pub use corelog_shard::{AppendError, PollError};

/// The errors of one partition's log, wrapped by variants such as [`AppendError::Storage`].
pub mod storage {
    pub use corelog_storage::{AppendError, PollError};
}
