//! Helpers that retry engine calls during backpressure.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use corelog::calls::Call;
use corelog::error::{AppendError, ChangeError, PollError};
use corelog::internal::storage::{LogError, TrimError};
use corelog::internal::{ControlError, OffsetError, Unavailable};
use futures_util::future::BoxFuture;

use super::Store;
use crate::entry::PartitionIncarnation;

const RETRY_DELAY: Duration = Duration::from_millis(1);

/// An engine error that may be transient.
pub(crate) trait RetryableError: Display + Send + 'static {
    /// Whether the call had no effect and can succeed when it is retried.
    fn is_transient(&self) -> bool;
}

impl RetryableError for AppendError {
    fn is_transient(&self) -> bool {
        matches!(self, AppendError::Busy)
    }
}

impl RetryableError for PollError {
    fn is_transient(&self) -> bool {
        matches!(self, PollError::Busy)
    }
}

impl RetryableError for OffsetError {
    fn is_transient(&self) -> bool {
        matches!(self, OffsetError::Unavailable(Unavailable::Busy))
    }
}

impl RetryableError for ChangeError {
    fn is_transient(&self) -> bool {
        matches!(self, ChangeError::Busy)
    }
}

impl RetryableError for ControlError {
    fn is_transient(&self) -> bool {
        matches!(
            self,
            ControlError::Unavailable(Unavailable::Busy)
                | ControlError::Trim(TrimError::BackupRunning)
                | ControlError::Log(LogError::BackupRunning)
        )
    }
}

/// Repeats a call until it succeeds or fails with an error that is not transient.
pub(crate) async fn retry<T, E: RetryableError, F>(call: impl Fn() -> F) -> Result<T, E>
where
    F: IntoFuture<Output = Result<T, E>>,
{
    loop {
        match call().await {
            Err(error) if error.is_transient() => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Repeats a call until the engine has queued it, so that calls keep their order.
pub(super) async fn retry_until_queued<T, E>(call: impl Fn() -> Call<T, E>) -> Call<T, E>
where
    E: RetryableError + From<Unavailable>,
{
    loop {
        let made = call();
        if !made.refusal().is_some_and(E::is_transient) {
            return made;
        }
        drop(made);
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// If `error` reports damage, returns the first offset after the damage.
pub(super) fn offset_after_damage(error: &PollError) -> Option<u64> {
    use corelog::error::storage::PollError::{Corrupt, Unreadable};
    match error {
        PollError::Storage(Corrupt { resume_offset, .. } | Unreadable { resume_offset, .. }) => {
            Some(resume_offset.unwrap_or(u64::MAX))
        }
        _ => None,
    }
}

pub(super) fn partition_error<E: Display>(
    partition: PartitionIncarnation,
) -> impl Fn(E) -> io::Error {
    move |error| io::Error::other(format!("{}: {error}", partition.id()))
}

type CallFuture = BoxFuture<'static, Result<(), String>>;

/// Engine calls in flight, each with its partition, or with `None` for a call to the Raft WAL.
#[derive(Default)]
pub(super) struct PendingCalls {
    calls: Vec<(Option<PartitionIncarnation>, CallFuture)>,
    counts_as_apply_progress: bool,
}

impl PendingCalls {
    /// Creates a set whose completed calls count towards [`Store::apply_progress_counter`].
    pub(super) fn for_applying_entries() -> PendingCalls {
        PendingCalls { calls: Vec::new(), counts_as_apply_progress: true }
    }

    pub(super) async fn submit<T, E>(
        &mut self,
        partition: Option<PartitionIncarnation>,
        call: impl Fn() -> Call<T, E>,
    ) where
        T: Send + 'static,
        E: RetryableError + From<Unavailable>,
    {
        let call = retry_until_queued(call).await;
        self.calls.push((
            partition,
            Box::pin(async { call.await.map(drop).map_err(|why| why.to_string()) }),
        ));
    }

    /// Waits for all calls. Errors are ignored for partitions that have been deleted or purged
    /// meanwhile.
    pub(super) async fn wait_for_all(&mut self, store: &Store) -> io::Result<()> {
        for (partition, call) in std::mem::take(&mut self.calls) {
            match (partition, call.await) {
                (Some(partition), Err(why)) if store.is_current_incarnation(partition) => {
                    return Err(partition_error(partition)(why));
                }
                (None, Err(why)) => return Err(io::Error::other(format!("the entry log: {why}"))),
                _ if self.counts_as_apply_progress => store.state().completed_apply_calls += 1,
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits for all calls if too many are in flight.
    pub(super) async fn wait_for_all_if_full(&mut self, store: &Store) -> io::Result<()> {
        if self.calls.len() >= 256 { self.wait_for_all(store).await } else { Ok(()) }
    }
}
