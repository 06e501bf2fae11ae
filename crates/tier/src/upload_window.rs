//! Limits the upload bytes in flight to the amount that the network link can transfer well within a
//! timeout.
//!
//! Requests share the link, so too many of them at once would all time out.

use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

/// How long a request should take when the window is full.
const TARGET_REQUEST_DURATION: Duration = Duration::from_secs(20);
/// The size of the window before any speed was measured.
const INITIAL_WINDOW_BYTES: usize = 32 << 20;

pub(crate) struct UploadCongestionWindow {
    /// Admits requests in arrival order.
    admission_order_lock: Mutex<()>,
    state: watch::Sender<WindowState>,
}

#[derive(Default)]
struct WindowState {
    limit_bytes: usize,
    bytes_in_flight: usize,
    requests_in_flight: u32,
    successful_requests: u64,
    /// The time that requests have spent in flight, summed over all requests, up to
    /// `in_flight_time_updated_at`. Its growth during an interval, divided by the interval's
    /// length, is the average number of concurrent requests.
    cumulative_in_flight_time: Duration,
    in_flight_time_updated_at: Option<Instant>,
}

impl WindowState {
    fn update_cumulative_in_flight_time(&mut self, now: Instant) {
        let since = self.in_flight_time_updated_at.replace(now).unwrap_or(now);
        self.cumulative_in_flight_time += (now - since) * self.requests_in_flight;
    }
}

/// A request's reservation in the window, which is released on drop.
pub(crate) struct WindowReservation<'a> {
    window: &'a UploadCongestionWindow,
    bytes: usize,
    started_at: Instant,
    cumulative_in_flight_time_at_start: Duration,
}

impl UploadCongestionWindow {
    pub(crate) fn new() -> Self {
        let state = watch::Sender::new(WindowState {
            limit_bytes: INITIAL_WINDOW_BYTES,
            ..WindowState::default()
        });
        UploadCongestionWindow { admission_order_lock: Mutex::new(()), state }
    }

    /// Waits until `bytes` fit into the window, or nothing else is in flight. Returns `None` if no
    /// request succeeds within `stall_timeout`.
    pub(crate) async fn reserve(
        &self,
        bytes: usize,
        stall_timeout: Duration,
    ) -> Option<WindowReservation<'_>> {
        let mut admitted = std::pin::pin!(async {
            let _first = self.admission_order_lock.lock().await;
            let fits = |state: &WindowState| {
                state.requests_in_flight == 0 || state.bytes_in_flight + bytes <= state.limit_bytes
            };
            drop(self.state.subscribe().wait_for(fits).await);
            self.state.send_modify(|state| {
                state.update_cumulative_in_flight_time(Instant::now());
                state.bytes_in_flight += bytes;
                state.requests_in_flight += 1;
            });
            let busy_time_at_start = self.state.borrow().cumulative_in_flight_time;
            WindowReservation {
                window: self,
                bytes,
                started_at: Instant::now(),
                cumulative_in_flight_time_at_start: busy_time_at_start,
            }
        });
        loop {
            let successes = self.state.borrow().successful_requests;
            let slot = timeout(stall_timeout, &mut admitted).await.ok();
            if slot.is_some() || self.state.borrow().successful_requests == successes {
                return slot;
            }
        }
    }
}

impl WindowReservation<'_> {
    /// Resizes the window from this request's speed. It assumes that concurrent requests had the
    /// same speed.
    pub(crate) fn finish_and_resize_window(self, has_succeeded: bool) {
        let took = self.started_at.elapsed();
        self.window.state.send_modify(|state| {
            state.update_cumulative_in_flight_time(self.started_at + took);
            let concurrency = (state.cumulative_in_flight_time
                - self.cumulative_in_flight_time_at_start)
                .div_duration_f64(took);
            let limit = (self.bytes as f64
                * concurrency
                * TARGET_REQUEST_DURATION.div_duration_f64(took)) as usize;
            // A request can fail quickly on a slow link too, so a failure never enlarges the
            // window.
            state.limit_bytes = if has_succeeded { limit } else { limit.min(state.limit_bytes) };
            state.successful_requests += u64::from(has_succeeded);
        });
    }
}

impl Drop for WindowReservation<'_> {
    fn drop(&mut self) {
        self.window.state.send_modify(|state| {
            state.update_cumulative_in_flight_time(Instant::now());
            state.bytes_in_flight -= self.bytes;
            state.requests_in_flight -= 1;
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn the_limit_on_upload_bytes_in_flight_adapts_to_the_measured_network_speed() {
        let window = UploadCongestionWindow::new();
        let enter = || window.reserve(8 << 20, Duration::from_millis(1));
        for (concurrency, seconds, has_succeeded, parts) in
            [(4, 33.6, true, 2), (1, 0.1, false, 2), (2, 6.2, true, 6), (6, 188.0, false, 1)]
        {
            let slots = join_all((0..concurrency).map(|_| enter())).await;
            let began = Instant::now() - Duration::from_secs_f64(seconds);
            window.state.send_modify(|state| state.in_flight_time_updated_at = Some(began));
            for mut slot in slots.into_iter().map(Option::unwrap) {
                slot.started_at = began;
                slot.finish_and_resize_window(has_succeeded);
            }
            let slots = join_all((0..24).map(|_| enter())).await;
            assert_eq!(slots.iter().flatten().count(), parts, "after {seconds} s");
        }
    }
}
