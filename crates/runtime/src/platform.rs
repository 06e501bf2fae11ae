//! The disk, clock and task spawner that a shard gives to the storage layer.

use corelog_io::Platform;

use super::executor::clock::RealClock;
use super::executor::spawn::RealSpawn;
use super::fs::disk::RealDisk;

/// The production platform: real files, clock and tasks, on one of the runtimes.
#[derive(Clone)]
pub struct RealPlatform {
    pub(crate) disk: RealDisk,
    pub(crate) clock: RealClock,
    pub(crate) spawn: RealSpawn,
    /// Whether the shard may busy-poll briefly for work that it expects, before it sleeps.
    pub uses_hybrid_polling: bool,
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
