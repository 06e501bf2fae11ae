//! The options and system calls of the polling policy, which [`Scheduler::poll`] implements.

use std::time::Duration;

use corelog_io::polling::{Expected, Scheduler};

/// The operating system's clock and scheduler.
pub const SCHEDULER: Scheduler = Scheduler {
    ticks: crate::ticks,
    yield_cpu: std::thread::yield_now,
    cpu: rustix::thread::sched_getcpu,
};

/// Whether an idle shard busy-polls before it sleeps. By default it never does.
#[derive(Debug, Clone, Copy, Default)]
pub struct Polling {
    /// How long the shard always busy-polls before it sleeps.
    pub spin: Duration,
    /// Whether the shard also busy-polls when it expects a request or an I/O completion soon. It
    /// pauses such polling when that wastes more time than it saves.
    pub hybrid: bool,
}

impl Polling {
    /// Returns the event that an idle executor should poll for, if any. With more than one
    /// operation in flight the device is busy anyway, so polling gains nothing.
    ///
    /// `has_changed` is true if an operation has begun or completed since the previous call, so
    /// that a slow operation is polled for only once.
    pub(super) fn event_to_busy_poll_for(
        self,
        in_flight: usize,
        has_changed: bool,
    ) -> Option<Expected> {
        match in_flight {
            _ if !self.spin.is_zero() => Some(Expected::Anything(self.spin)),
            0 if self.hybrid && has_changed => Some(Expected::Request),
            1 if self.hybrid && has_changed => Some(Expected::Response),
            _ => None,
        }
    }
}
