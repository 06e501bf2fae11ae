//! Applies the [busy-polling policy](corelog_io::polling) to a shard and the callers that block on
//! it.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

pub use corelog_io::polling::{Expected, Scheduler};

const NO_CPU: usize = usize::MAX;

/// The busy-polling state shared by one shard and its blocking callers. If shard and caller run on
/// the same CPU, neither busy-polls, because that would only delay the other.
#[repr(align(128))]
pub(crate) struct BusyPollState {
    pub(crate) scheduler: Scheduler,
    shard_cpu: AtomicUsize,
    /// The CPU of the last caller that blocked on the shard. Reset to [`NO_CPU`] when the shard
    /// busy-polls without success.
    caller_cpu: AtomicUsize,
}

impl BusyPollState {
    pub(crate) fn new(scheduler: Scheduler) -> BusyPollState {
        BusyPollState { scheduler, shard_cpu: (scheduler.cpu)().into(), caller_cpu: NO_CPU.into() }
    }

    /// Busy-polls on a caller's thread until `is_completed` returns true, or until it is better to
    /// sleep.
    pub(crate) fn busy_poll_for_response(&self, is_completed: impl Fn() -> bool) {
        if self.record_cpu(&self.caller_cpu) != self.shard_cpu.load(Relaxed)
            && let Some(wait) = self.scheduler.begin(Expected::Response)
        {
            wait.charged().finish(is_completed);
        }
    }

    /// Whether a thread on another CPU has recently blocked on the shard. Called on the shard's
    /// thread.
    pub(crate) fn has_caller_on_other_cpu(&self) -> bool {
        let caller = self.caller_cpu.load(Relaxed);
        caller != NO_CPU && caller != self.record_cpu(&self.shard_cpu)
    }

    /// Clears the recorded caller, after the shard has busy-polled without success.
    pub(crate) fn clear_caller_cpu(&self) {
        self.caller_cpu.store(NO_CPU, Relaxed);
    }

    /// Stores the current CPU in `last_cpu` and returns it. It writes only on a change, so that the
    /// cache line stays shared.
    fn record_cpu(&self, last_cpu: &AtomicUsize) -> usize {
        let cpu = (self.scheduler.cpu)();
        if last_cpu.load(Relaxed) != cpu {
            last_cpu.store(cpu, Relaxed);
        }
        cpu
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::*;

    thread_local! {
        static CPU: Cell<usize> = const { Cell::new(0) };
        static NOW_NS: Cell<u64> = const { Cell::new(0) };
    }

    fn advance_clock(ns: u64) -> u64 {
        NOW_NS.replace(NOW_NS.get() + ns)
    }

    fn poll_state_with_shard_on_cpu_0(yield_cpu: fn()) -> BusyPollState {
        CPU.set(0);
        BusyPollState::new(Scheduler {
            ticks: || advance_clock(1_000),
            yield_cpu,
            cpu: || CPU.get(),
        })
    }

    type BusyPollUntilDoneFn = fn(&BusyPollState, &dyn Fn() -> bool);
    const WAIT_AS_CALLER: BusyPollUntilDoneFn =
        |polling, is_done| polling.busy_poll_for_response(is_done);
    const WAIT_AS_SHARD: BusyPollUntilDoneFn =
        |polling, is_done| _ = polling.scheduler.poll(Expected::Response, is_done);

    /// Runs 10,000 waits, one per millisecond, for a response that takes `response_ns`. Returns how
    /// many of them busy-polled.
    fn count_waits_that_busy_poll(
        waiter: BusyPollUntilDoneFn,
        response_ns: u64,
        yield_cpu: fn(),
    ) -> usize {
        let polling = poll_state_with_shard_on_cpu_0(yield_cpu);
        CPU.set(1);
        let polls = |_: &u32| {
            let began_ns = advance_clock(1_000_000) + 1_000_000;
            waiter(&polling, &|| advance_clock(0) >= began_ns + response_ns);
            advance_clock(0) > began_ns + 1_000
        };
        (0..10_000).filter(polls).count()
    }

    #[test]
    fn a_shard_stops_busy_polling_while_the_device_is_slow_or_the_cpu_is_contended() {
        assert_eq!(count_waits_that_busy_poll(WAIT_AS_SHARD, 100_000, || {}), 10_000);
        assert!(count_waits_that_busy_poll(WAIT_AS_SHARD, 900_000, || {}) < 150, "a slow device");
        assert!(
            count_waits_that_busy_poll(WAIT_AS_SHARD, 100_000, || {}) > 7_500,
            "a fast one again"
        );
        assert!(
            count_waits_that_busy_poll(WAIT_AS_SHARD, 100_000, || _ = advance_clock(3_000_000))
                < 20,
            "a busy CPU"
        );
    }

    #[test]
    fn a_caller_busy_polls_for_responses_from_memory_but_not_from_the_disk() {
        assert_eq!(count_waits_that_busy_poll(WAIT_AS_CALLER, 10_000, || {}), 10_000);
        assert!(count_waits_that_busy_poll(WAIT_AS_CALLER, 100_000, || {}) < 250, "a fast device");
        assert!(count_waits_that_busy_poll(WAIT_AS_CALLER, 10_000, || {}) > 7_500, "memory again");
        assert!(
            count_waits_that_busy_poll(WAIT_AS_CALLER, 10_000, || _ = advance_clock(3_000_000))
                < 20,
            "a busy CPU"
        );
    }

    #[test]
    fn a_configured_busy_poll_duration_always_applies_and_never_yields_the_cpu() {
        let scheduler = poll_state_with_shard_on_cpu_0(|| panic!("it yielded")).scheduler;
        for _ in 0..100 {
            let began_ns = advance_clock(0);
            assert!(!scheduler.poll(Expected::Anything(Duration::from_millis(1)), || false));
            assert_eq!(advance_clock(0) - began_ns, 1_001_000);
        }
        assert!(scheduler.begin(Expected::Response).is_some());
    }

    #[test]
    fn a_shard_and_its_blocked_caller_busy_poll_only_if_they_are_on_different_cpus() {
        let polling = poll_state_with_shard_on_cpu_0(|| {});
        for cpu in [0, 1] {
            CPU.set(cpu);
            let before_ns = advance_clock(0);
            polling.busy_poll_for_response(|| true);
            CPU.set(0);
            assert_eq!(
                [advance_clock(0) > before_ns, polling.has_caller_on_other_cpu()],
                [cpu == 1; 2]
            );
        }
        polling.clear_caller_cpu();
        assert!(!polling.has_caller_on_other_cpu());
    }
}
