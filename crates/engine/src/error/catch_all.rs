//! The error into which the errors of all operations convert.

use std::error::Error as StdError;
use std::ops::Deref;
use std::sync::Arc;
use std::{fmt, io, iter};

use corelog_io::store::{StoreError, StoreErrorKind};
use corelog_storage::Remedy;

use crate::error::{self, AppendError, ChangeError};
use crate::internal::{self, storage};

/// A result whose error defaults to [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of any operation. The errors in [`error`], and `std::io::Error`, convert into it with
/// `?`.
///
/// The message of a handle's error names its stream and topic.
///
/// It dereferences to the original error, so `downcast_ref` gives the details:
///
/// ```
/// use corelog::error::AppendError;
///
/// let error = corelog::Error::from(AppendError::Busy);
/// assert!(error.is_retryable() && !error.may_be_stored());
/// assert!(matches!(error.downcast_ref(), Some(AppendError::Busy)));
/// ```
pub struct Error {
    cause: Box<dyn StdError + Send + Sync>,
    /// What the failed request was about, such as `topic "shop/orders"`.
    subject: Option<Arc<str>>,
}

/// Whether `$error` downcasts to the type of one of the patterns, and matches that pattern.
macro_rules! is {
    ($error:expr, $($pattern:pat),+ $(,)?) => {
        $(matches!($error.downcast_ref(), Some($pattern)))||+
    };
}

impl Error {
    /// Makes the message begin with `subject`, unless it names its topic already.
    #[must_use]
    pub(crate) fn about(mut self, subject: &Arc<str>) -> Error {
        use error::TopicError::{Deleted, NoSuchPartition, PartitionNotSelected};
        if !is!(self, Deleted { .. } | NoSuchPartition { .. } | PartitionNotSelected { .. }) {
            self.subject.get_or_insert_with(|| Arc::clone(subject));
        }
        self
    }

    /// True if the same call is safe to repeat and may succeed later. The cause is overload,
    /// another operation in progress, a lack of space or descriptors, or a failed read or object
    /// store request. The cause may persist, so back off and limit the attempts.
    ///
    /// False if the caller has to act first: correct the request, reopen the partition or the
    /// engine, or follow the remedy of the partition's [`Condition`](crate::internal::Condition). It
    /// is always false if [`Error::may_be_stored`] is true.
    pub fn is_retryable(&self) -> bool {
        let took_effect = self.may_be_stored() || is!(self, ChangeError::Partition { .. });
        let first: &(dyn StdError + 'static) = &*self.cause;
        !took_effect && iter::successors(Some(first), |error| (*error).source()).any(is_transient)
    }

    /// True if an append has failed, but its batch may be in the log anyway. Repeating it can then
    /// store it twice, unless it uses [`Client::append_if`](crate::Client::append_if).
    ///
    /// False if the failed call has certainly stored no batch. That says nothing about earlier
    /// calls, such as the appends before a failed flush. When in doubt it returns true, as it does
    /// for every `Closed` and `OnShard` error of an append, and for an unfinished task on a shard.
    pub fn may_be_stored(&self) -> bool {
        use storage::AppendError::Poisoned;
        is!(
            self,
            AppendError::Closed | AppendError::OnShard,
            AppendError::PartitionFailed(corelog_shard::PartitionFailure {
                reason: internal::FailureReason::Panicked(_),
                ..
            }),
            AppendError::Storage(Poisoned(_)),
            Poisoned(_),
            internal::RunError::Closed
                | internal::RunError::Panicked
                | internal::RunError::NeedsGlommio,
        )
    }
}

fn is_transient(cause: &(dyn StdError + 'static)) -> bool {
    use storage::{AppendError as Append, PollError as Poll};
    let read = match (cause.downcast_ref(), cause.downcast_ref(), cause.downcast_ref()) {
        (Some(Append::OutOfService(condition)), ..) => return condition.remedy() == Remedy::Retry,
        (_, Some(poll), _) if let Some(condition) = Poll::condition(poll) => {
            return condition.remedy() == Remedy::Retry;
        }
        (_, Some(Poll::Io(error)), _) => error,
        (Some(Append::Offsets(error)), ..)
        | (_, Some(Poll::Offsets(error)), _)
        | (.., Some(storage::OffsetError::Unreadable(error))) => error,
        _ => return is_always_transient(cause),
    };
    // Waiting does not bring a file back, grant access to it or make a newer format readable.
    use io::ErrorKind::{NotFound, PermissionDenied, Unsupported};
    !matches!(read.source.kind(), NotFound | PermissionDenied | Unsupported)
}

fn is_always_transient(cause: &(dyn StdError + 'static)) -> bool {
    use storage::{AppendError as Append, PollError as Poll, TrimError as Trim};
    is!(
        cause,
        AppendError::Busy,
        ChangeError::Busy | ChangeError::BackupRunning | ChangeError::Outdated,
        ChangeError::Catalog(internal::CatalogError::Io(_) | internal::CatalogError::Store(_)),
        internal::AcceptError::Uncertain | internal::AcceptError::TimedOut,
        internal::AcceptError::Partition(internal::ControlError::InUse(_)),
        internal::BackupError::Running,
        internal::ControlError::InUse(_),
        internal::HandOverError::Stalled { .. },
        internal::LockError::Held { .. },
        error::PollError::Busy,
        internal::RunError::Busy,
        internal::Unavailable::Busy,
        Append::StorageFull(_) | Append::NoSegment(_) | Append::NoFile(_),
        Append::HeldAboveLimit(_),
        Poll::Unreadable { .. } | Poll::Fetching,
        Trim::BackupRunning | Trim::Manifest(_),
        storage::LogError::BackupRunning | storage::LogError::NotRecorded(_),
        storage::OffsetError::Io(_),
        StoreError { kind: StoreErrorKind::Unavailable, .. },
    )
}

impl Deref for Error {
    type Target = dyn StdError + Send + Sync;

    fn deref(&self) -> &Self::Target {
        &*self.cause
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.subject.iter().try_for_each(|subject| write!(f, "{subject}: "))?;
        fmt::Display::fmt(&self.cause, f)
    }
}

/// Shows the error message, because a `main` that returns an error prints it with `Debug`. `{:#?}`
/// shows the structure.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() { fmt::Debug::fmt(&self.cause, f) } else { fmt::Display::fmt(self, f) }
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.cause.source()
    }
}

macro_rules! convert {
    ($($source:ty),+ $(,)?) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Error {
                Error { cause: Box::new(error), subject: None }
            }
        }
    )+};
}

convert! {
    AppendError, ChangeError, StoreError, io::Error, corelog_runtime::UnknownRuntime,
    internal::AcceptError, internal::BackupError, internal::BuildError, internal::CatalogError,
    internal::ClockError, internal::CloseError, internal::ConfigError, internal::ControlError,
    internal::DirectIoError, internal::FormatError, internal::GroupError, internal::GroupOffsetError,
    internal::GroupPollError, internal::HandOverError, internal::InvalidLimit, internal::IoError,
    internal::LockError, internal::OffsetError, error::OpenError, internal::OptionError,
    corelog_shard::PartitionFailure, error::PollError, internal::ReopenError, internal::RestoreError,
    internal::RunError, internal::StartError, error::TailError, internal::TakeOverError, internal::TierError,
    error::TopicError, internal::Unavailable, corelog_runtime::UringError,
    storage::AppendError, storage::CloseError, storage::LogError, storage::OffsetError,
    storage::OpenError, storage::PollError, storage::TrimError,
}

/// For traits that return `std::io::Result`. `get_ref` returns the original error.
impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error)
    }
}
