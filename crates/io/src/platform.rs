//! The clock and task-spawning traits, and the platform that bundles them with a disk.

use std::future::Future;
use std::time::Duration;

use crate::Disk;

/// Wall time and timers.
pub trait Clock: Clone + 'static {
    /// Microseconds since the Unix epoch. The value may repeat or go backwards, so the code that
    /// assigns timestamps must keep them in order itself.
    fn now_us(&self) -> u64;

    /// Microseconds for measuring durations, which steps of the wall clock do not affect.
    fn monotonic_us(&self) -> u64 {
        self.now_us()
    }

    /// The time to use for expiring data: [`Clock::now_us`], ignoring recent forward jumps of the
    /// wall clock. Such a jump may be a mistake, and data that was deleted because of it could not
    /// be restored.
    fn settled_us(&self) -> u64 {
        self.now_us()
    }

    /// The upper bound for timestamps that are assigned now. The bound is durable: after a crash,
    /// the clock resumes at or above it. It never decreases while the engine is open.
    fn ceiling_us(&self) -> u64;

    /// Completes after at least `duration`. Cancel-safe.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static;
}

/// Spawns tasks on the current thread.
pub trait Spawn: Clone + 'static {
    /// Runs `task` to completion, detached. A panic in the task must not end the thread.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);

    /// Like [`Spawn::spawn`], but never copies or boxes `task` to erase its type. The executor is then
    /// compiled again for that type, so this is only for a large task that every append needs.
    fn spawn_unerased(&self, task: impl Future<Output = ()> + 'static) {
        self.spawn(task);
    }

    /// Lets other tasks and I/O run. A loop over many items calls this between chunks.
    fn yield_now(&self) -> impl Future<Output = ()> + 'static;

    /// Like [`Spawn::yield_now`], but completes only after the event loop has submitted pending I/O
    /// and collected completions. This costs a few system calls. It suits a task that has been busy
    /// for so long that the device may be idle.
    fn turn_to_io(&self) -> impl Future<Output = ()> + 'static {
        self.yield_now()
    }

    /// A counter of event-loop iterations. If two readings are equal, the thread processed no I/O
    /// between them. The default is constant, as if the thread never processed I/O.
    fn turns(&self) -> u64 {
        0
    }
}

/// The disk, clock and task spawner that a partition uses. Cheap to clone; local to its thread.
pub trait Platform: Clone + 'static {
    /// The disk.
    type Disk: Disk;
    /// The clock.
    type Clock: Clock;
    /// The task spawner.
    type Spawn: Spawn;

    /// The disk.
    fn disk(&self) -> &Self::Disk;
    /// The clock.
    fn clock(&self) -> &Self::Clock;
    /// The task spawner.
    fn spawn(&self) -> &Self::Spawn;
}
