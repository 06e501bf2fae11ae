//! Engine calls that wait out backpressure.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use corelog::calls::Call;
use corelog::error::storage::{LogError, TrimError};
use corelog::error::{AppendError, ChangeError, ControlError, OffsetError, PollError, Unavailable};
use futures_util::future::BoxFuture;

use super::Store;
use crate::entry::Life;

const PAUSE: Duration = Duration::from_millis(1);

/// An error of the engine.
pub(crate) trait Refusal: Display + Send + 'static {
    /// True if the call had no effect, and succeeds later.
    fn passes(&self) -> bool;
}

impl Refusal for AppendError {
    fn passes(&self) -> bool {
        matches!(self, AppendError::Busy)
    }
}

impl Refusal for PollError {
    fn passes(&self) -> bool {
        matches!(self, PollError::Busy)
    }
}

impl Refusal for OffsetError {
    fn passes(&self) -> bool {
        matches!(self, OffsetError::Unavailable(Unavailable::Busy))
    }
}

impl Refusal for ChangeError {
    fn passes(&self) -> bool {
        matches!(self, ChangeError::Busy)
    }
}

impl Refusal for ControlError {
    fn passes(&self) -> bool {
        matches!(
            self,
            ControlError::Unavailable(Unavailable::Busy)
                | ControlError::Trim(TrimError::BackupRunning)
                | ControlError::Log(LogError::BackupRunning)
        )
    }
}

/// Makes a call until it has a result that does not pass.
pub(crate) async fn retry<T, E: Refusal, F>(call: impl Fn() -> F) -> Result<T, E>
where
    F: IntoFuture<Output = Result<T, E>>,
{
    loop {
        match call().await {
            Err(error) if error.passes() => {}
            result => return result,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Makes a call until the engine has queued it, so that calls keep their order.
pub(super) async fn submit<T, E>(call: impl Fn() -> Call<T, E>) -> Call<T, E>
where
    E: Refusal + From<Unavailable>,
{
    loop {
        let made = call();
        if !made.refusal().is_some_and(E::passes) {
            return made;
        }
        drop(made);
        tokio::time::sleep(PAUSE).await;
    }
}

/// If `error` reports damage, the offset after it.
pub(super) fn damage_end(error: &PollError) -> Option<u64> {
    use corelog::error::storage::PollError::{Corrupt, Unreadable};
    match error {
        PollError::Storage(Corrupt { resume_offset, .. } | Unreadable { resume_offset, .. }) => {
            Some(resume_offset.unwrap_or(u64::MAX))
        }
        _ => None,
    }
}

pub(super) fn failed<E: Display>(life: Life) -> impl Fn(E) -> io::Error {
    move |error| io::Error::other(format!("{}: {error}", life.id()))
}

type InFlight = BoxFuture<'static, Result<(), String>>;

/// Calls in flight, each with the life that it is for. The entry log has none.
#[derive(Default)]
pub(super) struct Pending {
    calls: Vec<(Option<Life>, InFlight)>,
    is_applying: bool,
}

impl Pending {
    /// For calls that count towards [`Store::apply_steps`].
    pub(super) fn applying() -> Pending {
        Pending { calls: Vec::new(), is_applying: true }
    }

    pub(super) async fn submit<T, E>(&mut self, life: Option<Life>, call: impl Fn() -> Call<T, E>)
    where
        T: Send + 'static,
        E: Refusal + From<Unavailable>,
    {
        let call = submit(call).await;
        self.calls
            .push((life, Box::pin(async { call.await.map(drop).map_err(|why| why.to_string()) })));
    }

    /// Waits for all of them. Those of a life that has ended meanwhile may fail.
    pub(super) async fn finish(&mut self, store: &Store) -> io::Result<()> {
        for (life, call) in std::mem::take(&mut self.calls) {
            match (life, call.await) {
                (Some(life), Err(why)) if store.is_current(life) => return Err(failed(life)(why)),
                (None, Err(why)) => return Err(io::Error::other(format!("the entry log: {why}"))),
                _ if self.is_applying => store.state().applied_calls += 1,
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits for them if they are many.
    pub(super) async fn limit(&mut self, store: &Store) -> io::Result<()> {
        if self.calls.len() >= 256 { self.finish(store).await } else { Ok(()) }
    }
}
