//! A deterministic simulator: an in-memory disk, a clock and an executor on one thread, all driven
//! by a seed.
//!
//! ```
//! use corelog_io::{Buf, Disk, File, Open, Platform, sim};
//! use std::path::Path;
//!
//! let sim = sim::Sim::new(7);
//! let disk = sim.disk().clone();
//! sim.run(async {
//!     let log = disk.open(Path::new("/0.log"), Open { create_new: true, ..Open::default() });
//!     let log = log.await.unwrap();
//!     let mut buf = disk.alloc(4096).unwrap();
//!     buf.as_mut().fill(1);
//!     log.write_at(buf.freeze(4096), 0).await.unwrap();
//!     log.sync().await.unwrap();
//!     disk.sync_dir(Path::new("/")).await.unwrap();
//! });
//! disk.power_cut(1); // Any seed: everything was synced.
//! assert_eq!(disk.contents("/0.log").unwrap(), vec![1; 4096]);
//! ```
//!
//! [`run`] is a shorthand for a test that needs only one run. A run panics if a spawned task
//! panicked, if the code under test violated the disk's contract (even if it caught that panic), or
//! on a deadlock. The deadlock message lists the waiting tasks and operations. Everything happens
//! on the thread that calls `run`: a wake from another thread is not waited for.
//!
//! A test can crash the program at any point with [`SimDisk::power_cut`] or
//! [`SimDisk::process_kill`]. [`Sim::run_until_halt`] stops after a given number of polls, or at
//! the operation that a [`Fault::halt`] selects. [`SimDisk::image_of_power_cut`] samples many power
//! cuts from one run. Other failures come from a [`Fault`], a limit of the disk, or direct damage
//! to its files.
//!
//! # Durability model
//!
//! Storage is tested against this model. Data, file lengths and names (directory entries) each have
//! a visible state and a durable state.
//!
//! | change | durable when | until then a power cut leaves |
//! | --- | --- | --- |
//! | a plain write | a sync that began after the write returned has returned Ok | each sector old or new, or as any write in between left it |
//! | a write through an O_DSYNC handle | it has returned; this covers its own blocks and the file length up to them, but no other write (as with FUA) | as above while in flight |
//! | a length (`set_len`, `allocate`, a write past the end) | as a plain write | a prefix of the pending changes, because the file system's journal orders them |
//! | a name (create, remove, rename) | a `sync_dir` of the parent directory that began after it has returned Ok; a rename needs both directories synced | each change kept or lost; changes of one name keep their order; a rename is atomic |
//!
//! - A sector is old or new, never a mixture. For each file, a power cut randomly tears writes at
//!   512 bytes or 4 KiB, and keeps none, some or all of the unsynced changes.
//! - A sync of a file does not make its name durable: a new file whose directory was not synced may
//!   vanish with everything in it.
//! - Bytes within the durable length that no surviving write filled read as zeros.
//! - After a FAILED sync, the data that it should have covered stays visible, but a later sync does
//!   not make it durable and a power cut may lose it. The block must be rewritten and synced. The
//!   same applies to names after a failed `sync_dir`.
//! - A failed write leaves each of its sectors old or new. A later sync makes that visible state
//!   durable.
//! - Operations take seeded virtual time, so writes in flight complete in any order. A read that
//!   overlaps a write in flight sees each sector old or new. An operation completes even if its
//!   future is dropped.
//! - At [`SimDisk::power_cut`] and [`SimDisk::process_kill`] writes in flight are applied
//!   partially, and other operations in flight fully or not at all. The tasks, handles and locks of
//!   the program under test are dropped. A kill keeps every completed operation, but does not make
//!   it durable.
//! - Fresh buffers hold garbage.

mod block_versions;
mod clock;
mod crash_image;
mod damage;
mod dir_entries;
mod disk;
mod disk_controls;
mod executor;
mod fault;
mod file;
mod file_content;
mod power_cut;
mod rng;
mod state;
mod store;
mod submit;
mod task;
mod throttle;
mod trace;
mod tree;
mod write_and_sync_completion;

use std::future::Future;
use std::rc::Rc;

pub use clock::{SimClock, SimSpawn};
pub use crash_image::Image;
pub use disk::SimDisk;
pub use fault::{Fault, FaultId, errno};
pub use file::SimFile;
pub use rng::Rng;
pub use state::Harm;
pub use store::{SimStore, StoreFault, StoreOp};
pub use task::TaskPanic;
pub(crate) use task::panic_message;
pub use trace::Event;

use crate::Platform;
use executor::{Executor, StopReason};

/// The default number of polls after which a run is assumed to be endless.
const DEFAULT_POLL_LIMIT: u64 = 50_000_000;

/// The disk, clock and task spawner that a simulation provides to the code under test.
#[derive(Clone)]
pub struct SimPlatform {
    disk: SimDisk,
    clock: SimClock,
    spawn: SimSpawn,
}

impl Platform for SimPlatform {
    type Disk = SimDisk;
    type Clock = SimClock;
    type Spawn = SimSpawn;

    fn disk(&self) -> &SimDisk {
        &self.disk
    }

    fn clock(&self) -> &SimClock {
        &self.clock
    }

    fn spawn(&self) -> &SimSpawn {
        &self.spawn
    }
}

/// A simulation. It owns the tasks, and its disk persists across runs, power cuts and kills.
pub struct Sim {
    executor: Rc<Executor>,
    platform: SimPlatform,
    seed: u64,
}

impl Sim {
    /// Creates a simulation with an empty disk. The seed determines the order of ready tasks, the
    /// latency of each operation, and the result of a read that overlaps a write in flight.
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let executor = Executor::new(rng.fork(), DEFAULT_POLL_LIMIT);
        let clock = SimClock::new(Rc::clone(&executor));
        let disk = SimDisk::new(Rc::clone(&executor), clock.clone(), rng.fork());
        let spawn = SimSpawn::new(Rc::clone(&executor));
        Sim { executor, platform: SimPlatform { disk, clock, spawn }, seed }
    }

    /// The platform to pass to the code under test.
    pub fn platform(&self) -> &SimPlatform {
        &self.platform
    }

    /// The disk.
    pub fn disk(&self) -> &SimDisk {
        &self.platform.disk
    }

    /// The clock.
    pub fn clock(&self) -> &SimClock {
        &self.platform.clock
    }

    /// Runs `future` to completion, along with all spawned tasks. Unfinished tasks remain for the
    /// next run.
    ///
    /// # Panics
    /// As described in the [module documentation](self). The message includes the seed.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        match self.executor.run(future) {
            Ok(value) => {
                self.assert_no_failures();
                value
            }
            Err(reason) => self.panic_with_diagnostics(&reason),
        }
    }

    /// Runs `future` until it completes, a [`Fault::halt`] triggers, or `steps` more polls have
    /// run. In the last two cases it drops the future and returns `None`. All other state is kept,
    /// ready for [`SimDisk::power_cut`] or [`SimDisk::process_kill`].
    ///
    /// # Panics
    /// As [`Sim::run`].
    pub fn run_until_halt<T>(&self, steps: u64, future: impl Future<Output = T>) -> Option<T> {
        self.executor.set_poll_limit(self.executor.poll_count().saturating_add(steps));
        let ended = self.executor.run(future);
        self.executor.set_poll_limit(self.executor.poll_count().saturating_add(DEFAULT_POLL_LIMIT));
        match ended {
            Ok(value) => {
                self.assert_no_failures();
                Some(value)
            }
            Err(StopReason::HaltedByFault | StopReason::PollLimit) => {
                self.assert_no_failures();
                None
            }
            Err(reason @ StopReason::Deadlock) => self.panic_with_diagnostics(&reason),
        }
    }

    /// The number of task polls so far, which is the unit of [`Sim::run_until_halt`].
    pub fn steps(&self) -> u64 {
        self.executor.poll_count()
    }

    /// Returns and clears the recorded panics of spawned tasks, for tests that provoke a panic.
    pub fn take_panics(&self) -> Vec<TaskPanic> {
        self.executor.take_panics()
    }

    fn panic_with_diagnostics(&self, reason: &StopReason) -> ! {
        let why = match reason {
            StopReason::Deadlock => "deadlock: nothing can run, and no timer or I/O will end",
            StopReason::PollLimit => "no end in sight: the poll limit was exceeded",
            StopReason::HaltedByFault => {
                panic!("seed {}: the simulation halted; use run_until_halt", self.seed)
            }
        };
        panic!(
            "seed {}: {why}\n{}{}{}",
            self.seed,
            self.executor.describe_waiting_tasks(),
            self.disk().describe_in_flight_ops(),
            self.take_failure_report().unwrap_or_default(),
        );
    }

    fn assert_no_failures(&self) {
        if let Some(report) = self.take_failure_report() {
            panic!("seed {}:\n{report}", self.seed);
        }
    }

    fn take_failure_report(&self) -> Option<String> {
        let mut lines = String::new();
        for violation in self.disk().take_violations() {
            lines += &format!("  the caller broke the contract of the disk: {violation}\n");
        }
        for panic in self.take_panics() {
            lines += &format!(
                "  the task spawned at {} panicked: {}\n",
                panic.spawned_at, panic.message
            );
        }
        (!lines.is_empty()).then_some(lines)
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        // Break the reference cycle: tasks hold the platform, which holds the executor.
        self.executor.drop_tasks_and_events();
    }
}

/// Runs `body` in a fresh simulation: the short form of [`Sim::run`].
///
/// # Panics
/// As [`Sim::run`].
pub fn run<T, F: Future<Output = T>>(seed: u64, body: impl FnOnce(SimPlatform) -> F) -> T {
    let sim = Sim::new(seed);
    sim.run(body(sim.platform().clone()))
}
