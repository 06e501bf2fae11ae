//! Brief polling between a shard and a thread that blocks on it, which saves each of them a wake-up.
//!
//! Both yield their CPU while they poll, because the kernel may need it to complete the I/O. Each thread
//! keeps an account of the time that polling has saved and lost, and stops for a while when it has
//! lost more: on a slow device, between rare requests, or on a CPU that another thread wants.

use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::timing::Ticks;

/// How long either side polls for a response, and how long the shard then polls for the next request.
const RESPONSE_NS: u64 = 400_000;
const REQUEST_NS: u64 = 50_000;
/// The time between two yields.
const SPIN_NS: u64 = 2_000;
/// The assumed cost of a sleep and a wake-up.
const SAVED_NS: i64 = 30_000;
/// A longer pause between two checks means that another thread has had the CPU.
const PREEMPTED_NS: u64 = 200_000;
/// The credit with which a thread tries polling, and the most that it can save up.
const TRIAL_NS: i64 = 300_000;
const CREDIT_MAX_NS: i64 = 10_000_000;
/// How long a thread does not poll after its credit is used up. This doubles with every failed trial.
const PAUSE_MIN_NS: u64 = 8_000_000;
const PAUSE_MAX_NS: u64 = 2_000_000_000;

thread_local! {
    static ACCOUNT: Cell<Account> = const { Cell::new(Account::NEW) };
}

#[derive(Clone, Copy)]
struct Account {
    credit_ns: i64,
    paused_until_ns: u64,
    next_pause_ns: u64,
}

impl Account {
    const NEW: Account =
        Account { credit_ns: TRIAL_NS, paused_until_ns: 0, next_pause_ns: PAUSE_MIN_NS };

    fn after(self, gain_ns: i64, now_ns: u64) -> Account {
        match self.credit_ns.saturating_add(gain_ns) {
            ..=0 => Account {
                credit_ns: TRIAL_NS,
                paused_until_ns: now_ns + self.next_pause_ns,
                next_pause_ns: (2 * self.next_pause_ns).min(PAUSE_MAX_NS),
            },
            CREDIT_MAX_NS.. => Account { credit_ns: CREDIT_MAX_NS, ..Account::NEW },
            credit_ns => Account { credit_ns, ..self },
        }
    }
}

/// Shared by one shard and its callers.
#[repr(align(128))]
pub(crate) struct Polling {
    ticks: Ticks,
    yield_cpu: fn(),
    /// A thread has blocked on the shard since it last polled in vain.
    has_caller: AtomicBool,
}

impl Polling {
    pub(crate) fn new(ticks: Ticks, yield_cpu: fn()) -> Polling {
        Polling { ticks, yield_cpu, has_caller: AtomicBool::new(false) }
    }

    /// On a caller's thread: returns when `is_answered`, or when it is better to sleep.
    pub(crate) fn await_response(&self, is_answered: impl Fn() -> bool) {
        if !self.has_caller.load(Relaxed) {
            self.has_caller.store(true, Relaxed);
        }
        if let Some(mut wait) = self.begin(RESPONSE_NS) {
            while wait.step(&is_answered).is_none() {}
        }
    }

    /// On the shard: a wait for the next request or, if it `is_serving` one, for the end of that.
    pub(crate) fn on_shard(&self, is_serving: bool) -> Option<Wait<'_>> {
        let limit = if is_serving { RESPONSE_NS } else { REQUEST_NS };
        if self.has_caller.load(Relaxed) { self.begin(limit) } else { None }
    }

    /// The shard has polled in vain.
    pub(crate) fn forget_caller(&self) {
        self.has_caller.store(false, Relaxed);
    }

    fn begin(&self, limit_ns: u64) -> Option<Wait<'_>> {
        let now_ns = (self.ticks)();
        (now_ns >= ACCOUNT.get().paused_until_ns).then_some(Wait {
            polling: self,
            limit_ns,
            began_ns: now_ns,
            checked_ns: now_ns,
        })
    }
}

/// One period of polling.
pub(crate) struct Wait<'a> {
    polling: &'a Polling,
    limit_ns: u64,
    began_ns: u64,
    checked_ns: u64,
}

impl Wait<'_> {
    /// Polls for a moment and yields the CPU. If the wait is over, returns whether it has paid off.
    pub(crate) fn step(&mut self, is_done: impl Fn() -> bool) -> Option<bool> {
        let mut yield_ns = None;
        loop {
            let now_ns = (self.polling.ticks)();
            let pause_ns = now_ns.saturating_sub(std::mem::replace(&mut self.checked_ns, now_ns));
            let gain_ns = if pause_ns > PREEMPTED_NS {
                -(pause_ns as i64)
            } else if is_done() {
                SAVED_NS
            } else if now_ns.saturating_sub(self.began_ns) >= self.limit_ns {
                // This cost CPU time, but delayed nothing.
                -(self.limit_ns as i64 / 4)
            } else if now_ns < *yield_ns.get_or_insert(now_ns + SPIN_NS) {
                std::hint::spin_loop();
                continue;
            } else {
                (self.polling.yield_cpu)();
                return None;
            };
            ACCOUNT.set(ACCOUNT.get().after(gain_ns, now_ns));
            return Some(gain_ns > 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    thread_local! {
        static NOW_NS: Cell<u64> = const { Cell::new(0) };
    }

    fn pass(ns: u64) -> u64 {
        NOW_NS.replace(NOW_NS.get() + ns)
    }

    /// How many of 10,000 calls, one per millisecond, poll for a response that takes `response_ns`.
    fn polled_calls(response_ns: u64, yield_cpu: fn()) -> usize {
        let polling = Polling::new(|| pass(1_000), yield_cpu);
        let polls = |_: &u32| {
            let began_ns = pass(1_000_000) + 1_000_000;
            polling.await_response(|| pass(0) >= began_ns + response_ns);
            pass(0) > began_ns + 1_000
        };
        (0..10_000).filter(polls).count()
    }

    #[test]
    fn a_caller_polls_only_while_that_pays() {
        assert_eq!(polled_calls(100_000, || {}), 10_000);
        assert!(polled_calls(900_000, || {}) < 150, "a slow device");
        assert!(polled_calls(100_000, || {}) > 7_500, "a fast one again");
        assert!(polled_calls(100_000, || _ = pass(3_000_000)) < 20, "a busy CPU");
    }

    #[test]
    fn a_shard_polls_only_for_a_caller_that_blocks() {
        let polling = Polling::new(|| pass(1_000), || {});
        assert!(polling.on_shard(false).is_none());
        polling.await_response(|| true);
        assert!(polling.on_shard(false).is_some());
        polling.forget_caller();
        assert!(polling.on_shard(true).is_none());
    }
}
