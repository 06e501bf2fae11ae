//! Limits the bytes of the appends that are proposed and not yet acknowledged.

use std::sync::Arc;

use corelog::internal::Watchdog;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::tasks::boxed;

const IN_FLIGHT_BYTES_MAX: usize = 128 << 20;

/// The byte budget for appends in flight, for one run of a node. An append whose future is no
/// longer polled loses its reservation.
pub(crate) struct AppendBudget {
    available_bytes: Arc<Semaphore>,
    unpolled_append_watchdog: Arc<Watchdog>,
}

impl AppendBudget {
    pub(crate) fn new(runtime: Handle) -> AppendBudget {
        let watchdog = Watchdog::new(move |watchdog| {
            runtime.spawn(boxed(async move { watchdog.run(tokio::time::sleep).await }));
        });
        AppendBudget {
            available_bytes: Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX)),
            unpolled_append_watchdog: watchdog,
        }
    }

    /// Waits, in order of arrival, until `len` bytes of the budget are free, and reserves them
    /// while `append` runs. Returns `None` if the budget closes before `append` has started.
    pub(crate) async fn run_with_reservation<T>(
        &self,
        len: usize,
        append: impl Future<Output = T>,
    ) -> Option<T> {
        let len = len.min(IN_FLIGHT_BYTES_MAX) as u32;
        let bytes = || Arc::clone(&self.available_bytes);
        let permit = match bytes().try_acquire_many_owned(len) {
            Ok(permit) => permit,
            Err(_) => self
                .unpolled_append_watchdog
                .acquire(|| bytes().acquire_many_owned(len))
                .await?
                .ok()?,
        };
        Some(self.unpolled_append_watchdog.hold(permit, append).await)
    }

    /// Fails all waiting appends and all later ones.
    pub(crate) fn close(&self) {
        self.available_bytes.close();
        self.unpolled_append_watchdog.close();
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn unpolled_appends_lose_their_reservation_and_can_still_complete() {
        let budget = AppendBudget::new(Handle::current());
        let (reply, response) = oneshot::channel();
        let mut in_flight = pin!(budget.run_with_reservation(IN_FLIGHT_BYTES_MAX, response));
        let mut waiting = pin!(budget.run_with_reservation(IN_FLIGHT_BYTES_MAX, ready(2)));
        assert_eq!(in_flight.as_mut().now_or_never(), None);
        assert_eq!(waiting.as_mut().now_or_never(), None);
        reply.send(1).unwrap();
        let other =
            timeout(Duration::from_secs(60), budget.run_with_reservation(1, ready(3))).await;
        assert_eq!(other, Ok(Some(3)));
        assert_eq!((in_flight.await, waiting.await), (Some(Ok(1)), Some(2)));
    }

    #[tokio::test]
    async fn a_small_append_queues_after_a_large_one_and_fails_when_the_budget_closes() {
        let budget = AppendBudget::new(Handle::current());
        let mut in_flight = pin!(budget.run_with_reservation(1, pending::<()>()));
        let [mut large, mut small] = [IN_FLIGHT_BYTES_MAX, 1]
            .map(|len| Box::pin(budget.run_with_reservation(len, ready(()))));
        assert_eq!(in_flight.as_mut().now_or_never(), None);
        assert_eq!((large.as_mut().now_or_never(), small.as_mut().now_or_never()), (None, None));
        budget.close();
        assert_eq!(small.now_or_never(), Some(None));
        assert_eq!(in_flight.now_or_never(), None, "it may be stored, so it is not refused");
    }
}
