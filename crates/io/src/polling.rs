//! Decides how long a thread busy-polls before it sleeps. This policy is used by the shards, by the
//! io_uring executor, and by application threads that wait for a shard.
//!
//! A thread yields its CPU while it polls, because the kernel may need that CPU to complete the
//! I/O. Each thread keeps a credit: the time that polling has saved, minus the time that it has
//! wasted. When the credit runs out, the thread stops polling for a while. That happens on a slow
//! device, between rare requests, or on a CPU that is shared with another busy thread.
//!
//! Only the shard should poll for as long as disk I/O takes. An application thread that did so too
//! would double the CPU time of a durable append, so all of its polling time is deducted from its
//! credit.

use std::cell::Cell;
use std::time::Duration;

/// The maximum time that a thread busy-polls for a response or an I/O completion. The next constant
/// limits how long a shard busy-polls for a new request after it has responded.
const RESPONSE_BUSY_POLL_LIMIT_NS: u64 = 400_000;
const REQUEST_BUSY_POLL_LIMIT_NS: u64 = 50_000;
/// How long a polling thread spins before it yields the CPU.
const YIELD_INTERVAL_NS: u64 = 2_000;
/// The assumed cost of a sleep and a wake-up.
const WAKE_UP_COST_NS: i64 = 30_000;
/// If more time than this passes between two checks of the polling loop, the thread is assumed to
/// have been preempted.
const PREEMPTION_THRESHOLD_NS: u64 = 200_000;
/// A thread's polling credit at first and after each pause. The credit grows by the time that
/// polling saves, and shrinks by the time that it wastes. When it runs out, the thread pauses
/// polling.
const INITIAL_POLLING_CREDIT_NS: i64 = 300_000;
const POLLING_CREDIT_MAX_NS: i64 = 10_000_000;
/// The bounds of the pause during which a thread does not poll after its credit has run out. The
/// pause doubles each time, until the credit reaches its maximum again.
const POLLING_PAUSE_MIN_NS: u64 = 8_000_000;
const POLLING_PAUSE_MAX_NS: u64 = 2_000_000_000;
/// When a thread has wasted more time on polling than its credit allowed, it pauses polling for at
/// least the excess times this factor, up to `POLLING_PAUSE_MAX_NS`.
const POLLING_PAUSE_TO_BUDGET_OVERRUN_RATIO: u64 = 100;

thread_local! {
    static POLLING_ACCOUNT: Cell<BusyPollBudget> = const { Cell::new(BusyPollBudget::INITIAL) };
}

#[derive(Clone, Copy)]
struct BusyPollBudget {
    credit_ns: i64,
    paused_until_ns: u64,
    next_pause_ns: u64,
}

impl BusyPollBudget {
    const INITIAL: BusyPollBudget = BusyPollBudget {
        credit_ns: INITIAL_POLLING_CREDIT_NS,
        paused_until_ns: 0,
        next_pause_ns: POLLING_PAUSE_MIN_NS,
    };

    fn with_credit_change(self, gain_ns: i64, now_ns: u64) -> BusyPollBudget {
        match self.credit_ns.saturating_add(gain_ns) {
            debt_ns @ ..=0 => BusyPollBudget {
                credit_ns: INITIAL_POLLING_CREDIT_NS,
                paused_until_ns: now_ns
                    + debt_ns
                        .unsigned_abs()
                        .saturating_mul(POLLING_PAUSE_TO_BUDGET_OVERRUN_RATIO)
                        .clamp(self.next_pause_ns, POLLING_PAUSE_MAX_NS),
                next_pause_ns: (2 * self.next_pause_ns).min(POLLING_PAUSE_MAX_NS),
            },
            POLLING_CREDIT_MAX_NS.. => {
                BusyPollBudget { credit_ns: POLLING_CREDIT_MAX_NS, ..BusyPollBudget::INITIAL }
            }
            credit_ns => BusyPollBudget { credit_ns, ..self },
        }
    }
}

/// The calls to the operating system that polling needs. Each applies to the calling thread.
#[derive(Debug, Clone, Copy)]
pub struct Scheduler {
    /// A monotonic clock, in nanoseconds.
    pub ticks: fn() -> u64,
    /// Offers the CPU to other threads.
    pub yield_cpu: fn(),
    /// The number of the current CPU.
    pub cpu: fn() -> usize,
}

/// What a thread polls for.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Expected {
    /// The completion of the only request or I/O operation in flight.
    Response,
    /// The request that often follows a response.
    Request,
    /// Any work, for the duration that the user has configured, whether or not polling saves time.
    Anything(Duration),
}

impl Scheduler {
    /// Polls until `is_done` returns true. Returns false if polling is paused, timed out or was
    /// preempted, in which case the caller should sleep.
    pub fn poll(&self, expected: Expected, is_done: impl Fn() -> bool) -> bool {
        self.begin(expected).is_some_and(|wait| wait.finish(is_done))
    }

    /// Begins a period of polling, or returns `None` if polling is paused on this thread.
    pub fn begin(&self, expected: Expected) -> Option<PollingPeriod<'_>> {
        let (limit_ns, is_forced) = match expected {
            Expected::Response => (RESPONSE_BUSY_POLL_LIMIT_NS, false),
            Expected::Request => (REQUEST_BUSY_POLL_LIMIT_NS, false),
            Expected::Anything(time) => (time.as_nanos().try_into().unwrap_or(u64::MAX), true),
        };
        let now_ns = (self.ticks)();
        let wait = PollingPeriod {
            scheduler: self,
            limit_ns,
            is_user_configured: is_forced,
            deducts_polling_time_from_credit: false,
            began_ns: now_ns,
            last_check_ns: now_ns,
        };
        (is_forced || now_ns >= POLLING_ACCOUNT.get().paused_until_ns).then_some(wait)
    }
}

/// One period of polling.
pub struct PollingPeriod<'a> {
    scheduler: &'a Scheduler,
    limit_ns: u64,
    /// Whether the user configured this polling. If so, it never yields the CPU and does not affect
    /// the thread's credit.
    is_user_configured: bool,
    /// Whether the polling time counts as a cost. If so, polling pays off only if it is shorter
    /// than a sleep and a wake-up.
    deducts_polling_time_from_credit: bool,
    began_ns: u64,
    last_check_ns: u64,
}

impl PollingPeriod<'_> {
    /// Deducts all the time spent in this period from the thread's polling credit.
    pub fn charged(self) -> Self {
        PollingPeriod { deducts_polling_time_from_credit: true, ..self }
    }

    /// Polls until the period ends, and returns whether polling saved time compared with sleeping.
    pub fn finish(mut self, is_done: impl Fn() -> bool) -> bool {
        loop {
            if let Some(saved_time) = self.step(&is_done) {
                return saved_time;
            }
        }
    }

    /// Polls briefly. If the period has ended, returns whether polling saved time compared with
    /// sleeping. Otherwise yields the CPU and returns `None`.
    pub fn step(&mut self, is_done: impl Fn() -> bool) -> Option<bool> {
        let mut yield_ns = None;
        loop {
            let now_ns = (self.scheduler.ticks)();
            let gap_ns = now_ns.saturating_sub(std::mem::replace(&mut self.last_check_ns, now_ns));
            let polled_ns = now_ns.saturating_sub(self.began_ns);
            let gain_ns = if gap_ns > PREEMPTION_THRESHOLD_NS && !self.is_user_configured {
                -(gap_ns as i64)
            } else if is_done() {
                if self.deducts_polling_time_from_credit {
                    WAKE_UP_COST_NS - polled_ns as i64
                } else {
                    WAKE_UP_COST_NS
                }
            } else if polled_ns >= self.limit_ns {
                // Polling until the limit wasted CPU time but added no latency, so only a quarter
                // of that time is deducted from the thread's polling credit.
                -(self.limit_ns as i64 / 4)
            } else if self.is_user_configured
                || now_ns < *yield_ns.get_or_insert(now_ns + YIELD_INTERVAL_NS)
            {
                std::hint::spin_loop();
                continue;
            } else {
                (self.scheduler.yield_cpu)();
                return None;
            };
            if !self.is_user_configured {
                POLLING_ACCOUNT.set(POLLING_ACCOUNT.get().with_credit_change(gain_ns, now_ns));
            }
            return Some(gain_ns > 0);
        }
    }
}
