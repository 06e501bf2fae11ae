//! A shard's clock: wall time, detection of clock jumps, and the executor's timers.

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_io::Clock;
use rustix::time::{ClockId, clock_gettime};

use crate::runtime_selection::Runtime;

/// The wall clock counts as having jumped if it gains or loses more than this relative to the time
/// since boot.
const JUMP_THRESHOLD_US: u64 = 1_000_000;
/// Retention ignores a forward jump of the wall clock until the jump has lasted this long.
const FORWARD_JUMP_TRUST_DELAY_US: u64 = 30_000_000;
/// Retention deletes nothing for this long after a boot, because time synchronisation may not have
/// set the clock yet.
const RETENTION_DELAY_AFTER_BOOT_US: u64 = 60_000_000;
/// If the wall time at startup is more than this after the previous run's, the gap is treated as a
/// clock jump.
const PLAUSIBLE_DOWNTIME_MAX_US: u64 = 600_000_000;

/// The clock of a shard.
#[derive(Clone)]
pub struct RealClock {
    runtime: Runtime,
    min_wall_time_us: u64,
    last_reading: Rc<Cell<ClockReading>>,
    on_jump: Arc<dyn Fn(i64) + Send + Sync>,
}

/// One comparison of the wall clock with the time since boot, in microseconds.
#[derive(Debug, Clone, Copy)]
struct ClockReading {
    wall_us: u64,
    uptime_us: u64,
    /// The wall time, ignoring recent forward jumps.
    trusted_wall_us: u64,
    /// After a jump, the wall clock is not trusted until the time since boot reaches this value.
    wall_untrusted_until_uptime_us: u64,
}

impl ClockReading {
    fn initial(wall: u64, boot: u64) -> ClockReading {
        ClockReading {
            wall_us: wall,
            uptime_us: boot,
            trusted_wall_us: wall,
            wall_untrusted_until_uptime_us: boot,
        }
    }

    /// Adjusts the first reading, given a wall time from the previous run. A long gap is treated as
    /// a forward jump.
    fn treat_long_downtime_as_jump(self, previous: Option<u64>) -> ClockReading {
        match previous
            .filter(|previous| self.wall_us.saturating_sub(*previous) > PLAUSIBLE_DOWNTIME_MAX_US)
        {
            Some(settled) => ClockReading {
                trusted_wall_us: settled,
                wall_untrusted_until_uptime_us: self.uptime_us + FORWARD_JUMP_TRUST_DELAY_US,
                ..self
            },
            None => self,
        }
    }

    fn now_for_retention_us(self) -> u64 {
        if self.uptime_us < RETENTION_DELAY_AFTER_BOOT_US { 0 } else { self.trusted_wall_us }
    }

    /// Returns the next reading, and the size of the clock jump since this one, if there was a
    /// jump.
    fn advance_and_detect_jump(self, wall: u64, boot: u64) -> (ClockReading, Option<i64>) {
        let elapsed = boot.saturating_sub(self.uptime_us);
        let drift = wall.wrapping_sub(self.wall_us).wrapping_sub(elapsed).cast_signed();
        let jump = (drift.unsigned_abs() > JUMP_THRESHOLD_US).then_some(drift);
        let trusted_from = jump
            .map_or(self.wall_untrusted_until_uptime_us, |_| boot + FORWARD_JUMP_TRUST_DELAY_US);
        let settled = match boot >= trusted_from {
            true => wall,
            false => wall.min(self.trusted_wall_us.saturating_add(elapsed)),
        };
        (
            ClockReading {
                wall_us: wall,
                uptime_us: boot,
                trusted_wall_us: settled,
                wall_untrusted_until_uptime_us: trusted_from,
            },
            jump,
        )
    }
}

impl RealClock {
    /// Creates a clock that never reports a time before `floor_us`. `previous_run_us` is a wall
    /// time from the previous run.
    pub(crate) fn new(
        runtime: Runtime,
        floor_us: u64,
        previous_run_us: Option<u64>,
        on_jump: Arc<dyn Fn(i64) + Send + Sync>,
    ) -> Self {
        let last_reading = Rc::new(Cell::new(
            ClockReading::initial(wall_us(), time_since_boot_us())
                .treat_long_downtime_as_jump(previous_run_us),
        ));
        RealClock { runtime, min_wall_time_us: floor_us, last_reading, on_jump }
    }

    fn update_reading(&self, wall: u64) -> ClockReading {
        let (reading, jump) =
            self.last_reading.get().advance_and_detect_jump(wall, time_since_boot_us());
        self.last_reading.set(reading);
        if let Some(by_us) = jump {
            (self.on_jump)(by_us / 1000);
        }
        reading
    }
}

impl Clock for RealClock {
    fn now_us(&self) -> u64 {
        let wall = wall_us();
        if wall.abs_diff(self.last_reading.get().wall_us) > JUMP_THRESHOLD_US {
            self.update_reading(wall);
        }
        wall.max(self.min_wall_time_us)
    }

    fn monotonic_us(&self) -> u64 {
        ticks() / 1_000
    }

    fn settled_us(&self) -> u64 {
        self.update_reading(wall_us()).now_for_retention_us()
    }

    /// This clock sets no upper bound on timestamps. None is needed to keep them from decreasing,
    /// because each partition continues from the last timestamp in its log.
    fn ceiling_us(&self) -> u64 {
        u64::MAX
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        self.runtime.sleep(duration)
    }
}

/// Returns the nanoseconds since the first call in this process, plus one, because callers use 0 to
/// mean "not timed". A call takes about 25 ns, and needs no system call if the kernel's clock
/// source is the CPU's cycle counter.
pub fn ticks() -> u64 {
    static FIRST_CALL_TIME: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(FIRST_CALL_TIME.elapsed().as_nanos()).unwrap_or(u64::MAX).saturating_add(1)
}

fn wall_us() -> u64 {
    // A time before 1970 is clearly wrong. Zero is harmless, because a new timestamp is raised to
    // at least the previous one.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the time since boot. It includes time spent suspended, so that a suspend does not look
/// like a clock jump.
fn time_since_boot_us() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    (time.tv_sec * 1_000_000 + time.tv_nsec / 1000).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_used_for_retention_is_zero_right_after_a_boot() {
        let now = 1 << 50;
        let year = 1 << 45;
        let wrong = ClockReading::initial(now + year, 5_000_000);
        assert_eq!(wrong.now_for_retention_us(), 0);
        assert_eq!(
            wrong
                .advance_and_detect_jump(now, RETENTION_DELAY_AFTER_BOOT_US)
                .0
                .now_for_retention_us(),
            now
        );
    }

    #[test]
    fn retention_ignores_a_forward_clock_jump_until_it_has_lasted_30_seconds() {
        const SECOND_US: u64 = 1_000_000;
        let mut reading = ClockReading::initial(1000 * SECOND_US, 0);
        // Each row, in seconds: the time since boot, the wall time, the expected wall time without
        // recent forward jumps, and the expected size of the detected jump.
        for (boot, wall, settled, jump) in [
            (5, 1005, 1005, None),
            (6, 9006, 1006, Some(8000)),
            (9, 9009, 1009, None),
            (10, 1010, 1010, Some(-8000)),
            (100, 9100, 1100, Some(8000)),
            (129, 9129, 1129, None),
            (130, 9130, 9130, None),
            (131, 500, 500, Some(-8631)),
        ] {
            let (next, seen) = reading.advance_and_detect_jump(wall * SECOND_US, boot * SECOND_US);
            assert_eq!(
                (next.trusted_wall_us / SECOND_US, seen.map(|us| us / 1_000_000)),
                (settled, jump)
            );
            reading = next;
        }
    }
}
