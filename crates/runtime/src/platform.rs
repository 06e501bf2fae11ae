//! Disk, clock and tasks of one shard, as storage sees them.

use corelog_io::Platform;

use super::executor::clock::RealClock;
use super::executor::spawn::RealSpawn;
use super::fs::disk::RealDisk;

/// The real platform: io_uring by one of the runtimes, O_DIRECT.
#[derive(Clone)]
pub struct RealPlatform {
    disk: RealDisk,
    clock: RealClock,
    spawn: RealSpawn,
    /// The shard may poll briefly for work that it expects.
    pub uses_hybrid_polling: bool,
}

impl RealPlatform {
    pub(super) fn new(
        disk: RealDisk,
        clock: RealClock,
        spawn: RealSpawn,
        uses_hybrid_polling: bool,
    ) -> RealPlatform {
        RealPlatform { disk, clock, spawn, uses_hybrid_polling }
    }
}

impl Platform for RealPlatform {
    type Disk = RealDisk;
    type Clock = RealClock;
    type Spawn = RealSpawn;

    fn disk(&self) -> &RealDisk {
        &self.disk
    }

    fn clock(&self) -> &RealClock {
        &self.clock
    }

    fn spawn(&self) -> &RealSpawn {
        &self.spawn
    }
}
