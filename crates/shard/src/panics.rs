//! Turns a panic into an error value, so that it ends one task or partition and nothing else.

use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use corelog_io::task;

/// Runs `task` to completion. If it panics, returns the panic message as the error.
pub(crate) fn catch_panic_async<T>(
    task: impl Future<Output = T>,
) -> impl Future<Output = Result<T, Arc<str>>> {
    task::caught(task, |panic| panic_message(panic.as_ref()))
}

/// Calls `work`. If it panics, returns the panic message as the error.
///
/// Unwind safety: the caller takes the partition that panicked out of service, so its inconsistent
/// state is never observed.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Arc<str>> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| panic_message(panic.as_ref()))
}

fn panic_message(panic: &(dyn Any + Send)) -> Arc<str> {
    if let Some(text) = panic.downcast_ref::<&str>() {
        Arc::from(*text)
    } else if let Some(text) = panic.downcast_ref::<String>() {
        Arc::from(text.as_str())
    } else {
        Arc::from("a panic without a message")
    }
}
