//! The options and system calls of the polling policy, which [`Scheduler::poll`] implements.

use std::time::Duration;

use corelog_io::polling::{Expected, Scheduler};

/// The operating system's clock and scheduler.
pub const SCHEDULER: Scheduler = Scheduler {
    ticks: crate::ticks,
    yield_cpu: std::thread::yield_now,
    cpu: rustix::thread::sched_getcpu,
};

/// Whether a shard polls before it sleeps. By default it never does.
#[derive(Debug, Clone, Copy, Default)]
pub struct Polling {
    /// How long it always polls.
    pub spin: Duration,
    /// Whether it polls for expected events, as long as that pays.
    pub hybrid: bool,
}

impl Polling {
    /// What an idle executor polls for. More than one operation in flight keeps the device busy anyway.
    /// `has_changed` if one has begun or completed since it last asked, so a slow one is polled for only once.
    pub(super) fn expected_event(self, in_flight: usize, has_changed: bool) -> Option<Expected> {
        match in_flight {
            _ if !self.spin.is_zero() => Some(Expected::Anything(self.spin)),
            0 if self.hybrid && has_changed => Some(Expected::Request),
            1 if self.hybrid && has_changed => Some(Expected::Response),
            _ => None,
        }
    }
}
