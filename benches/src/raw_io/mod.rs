//! The raw I/O baseline: io_uring on the same disk in the same run, without any engine code.
//!
//! It uses O_DIRECT, registered files, registered buffers on 2 MiB pages, and the cheapest
//! completion mode that the kernel offers. Like the engine's files, its files are new and
//! preallocated but not yet written. Every call measures once and touches only the baseline's
//! files. The caller interleaves the calls with the engine's phases, so that drift in the device's
//! speed affects both alike.

mod blocking_io_pool;
mod buffers;
mod concurrent_synced_writes;
mod file;
mod iops;
pub(crate) mod paired_runs;
mod parallel;
mod ring;
mod scattered_writes;
mod sequential;
pub(crate) mod sweep;
mod sync_schedule;
mod synced_writes;
mod uring_probe;
mod workload_matched;

use std::fmt;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_io::sim::Rng;

use crate::interrupt::Interrupt;
use crate::live_throughput::LiveCounters;

pub use buffers::Pages;
pub(crate) use buffers::{BLOCK_BYTES, BufferSlots};
pub use concurrent_synced_writes::{Layout, Many, ManySynced};
pub(crate) use iops::Iops;
pub use ring::Granted;
pub(crate) use ring::Ring;
pub(crate) use sync_schedule::SyncPlan;
#[cfg(test)]
pub(crate) use synced_writes::Wait;
pub use synced_writes::{Method, Synced, Way};
pub(crate) use uring_probe::{UringCapabilities, uring_capabilities};
pub(crate) use workload_matched::WorkloadMatchedBaseline;

/// Increase this when the baselines are measured differently, so that `compare` warns of it.
pub(crate) const BASELINE_METHOD: u32 = 2;

/// The request size, queue depth and parallelism of a sequential measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// The size of one request in bytes: a positive multiple of 4096, at most 1 GiB.
    pub block: usize,
    /// Requests in flight on each ring, at least 1.
    pub depth: usize,
    /// The number of rings, each with its own thread and file. Rings correspond to the engine's
    /// shards.
    pub rings: usize,
}

/// Extra work that an engine does around its writes, which the baseline can imitate. The default is
/// none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Chores {
    /// The total size of the buffers, which are used round-robin. There is always at least one
    /// buffer per request in flight.
    pub memory: usize,
    /// The number of source blocks. Unless it is 0, each write first copies the next source block
    /// into its buffer.
    pub sources: usize,
    /// If set, the file is allocated during the measurement, in steps of this many bytes. Must be a
    /// multiple of the block size.
    pub allocation_step: Option<u64>,
}

/// The result of one sequential measurement.
#[derive(Debug, Clone, Copy)]
pub struct Measured {
    /// The bytes transferred by all rings.
    pub bytes: u64,
    /// From the first ring's first request to the last ring's last completion.
    pub elapsed: Duration,
    /// The kernel features that the rings could use.
    pub granted: Granted,
}

/// The measurements of a sequential write, and of the read that ran beside it, if any.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WritesAndReads {
    pub(crate) writes: Measured,
    pub(crate) writes_with_final_sync: Measured,
    pub(crate) concurrent_reads: Option<Measured>,
}

/// Measures the raw I/O baseline, in its own directory.
#[derive(Debug)]
pub struct RawIo {
    dir: PathBuf,
    interrupt: Interrupt,
    live_counters: LiveCounters,
}

impl RawIo {
    /// Creates a baseline that keeps its files in `dir`, which must exist.
    pub fn new(dir: PathBuf, interrupt: Interrupt) -> RawIo {
        RawIo { dir, interrupt, live_counters: LiveCounters::default() }
    }

    /// Returns a baseline in a new directory, and that directory, which must outlive it.
    #[cfg(test)]
    fn for_test(name: &str) -> (RawIo, crate::work_dir::WorkDir) {
        let dir = crate::work_dir::tests::test_dir(name);
        (RawIo::new(dir.raw_io_dir().unwrap(), Interrupt::default()), dir)
    }

    /// Makes the sequential measurements count each transferred block in `live`.
    pub(crate) fn with_live_counters(self, live: &LiveCounters) -> RawIo {
        RawIo { live_counters: live.clone(), ..self }
    }

    /// Measures a sequential write of `bytes`, rounded up to whole requests, to new, preallocated
    /// files. The final sync is not timed, which matches the engine's `Ack::Written`.
    pub fn write_once(&self, bytes: u64, shape: Shape) -> Result<Measured, RawIoError> {
        self.write_with(bytes, shape, Chores::default())
    }

    /// Like `write_once`, but also does the extra work in `chores`, to show what that part of an
    /// engine's work costs by itself.
    pub fn write_with(
        &self,
        bytes: u64,
        shape: Shape,
        chores: Chores,
    ) -> Result<Measured, RawIoError> {
        Ok(sequential::measure_write(self, bytes, shape, chores)?.0)
    }

    /// Like `write_once`, but the final sync is timed, so the device's cache does not inflate the
    /// result.
    pub fn write_durably(&self, bytes: u64, shape: Shape) -> Result<Measured, RawIoError> {
        Ok(self.measure_write_without_and_with_sync(bytes, shape)?.writes_with_final_sync)
    }

    /// Writes once, and returns the measurement without the final sync and with it.
    pub(crate) fn measure_write_without_and_with_sync(
        &self,
        bytes: u64,
        shape: Shape,
    ) -> Result<WritesAndReads, RawIoError> {
        let (writes, sync) = sequential::measure_write(self, bytes, shape, Chores::default())?;
        let writes_with_final_sync = Measured { elapsed: writes.elapsed + sync, ..writes };
        Ok(WritesAndReads { writes, writes_with_final_sync, concurrent_reads: None })
    }

    /// Like `write_durably`, with additional syncs during the write. Also returns the number of
    /// those syncs.
    pub(crate) fn write_and_count_periodic_syncs(
        &self,
        bytes: u64,
        shape: Shape,
        sync_plan: SyncPlan,
    ) -> Result<(Measured, u64), RawIoError> {
        sequential::write_and_count_periodic_syncs(self, bytes, shape, sync_plan)
    }

    /// Returns the writes per second when each ring appends round-robin to `files` new,
    /// preallocated files (at least 1). Each file has at most one request in flight.
    pub fn scattered(&self, files: usize, shape: Shape) -> Result<f64, RawIoError> {
        scattered_writes::measure_writes_per_s(self, files, shape)
    }

    /// Measures a cold sequential read of the files that `write_once` wrote with the same
    /// arguments. O_DIRECT bypasses the page cache. The first bytes of each read are verified.
    pub fn read_once(&self, bytes: u64, shape: Shape) -> Result<Measured, RawIoError> {
        sequential::measure_read(self, bytes, shape, shape.depth)
    }

    /// Like `read_once`, but each ring cycles through `memory` bytes of buffers, as a reader with a
    /// cache of that size would. There is always at least one buffer per request in flight.
    pub fn read_round(
        &self,
        bytes: u64,
        shape: Shape,
        memory: usize,
    ) -> Result<Measured, RawIoError> {
        sequential::measure_read(self, bytes, shape, (memory / shape.block).max(shape.depth))
    }

    /// Runs `write_once` concurrently with a cold sequential read of previously written files.
    /// Returns both measurements, taken while they share the device.
    pub fn mixed_once(&self, bytes: u64, shape: Shape) -> Result<(Measured, Measured), RawIoError> {
        let both = self.measure_write_beside_read(bytes, shape)?;
        Ok((both.writes, both.concurrent_reads.expect("it has read")))
    }

    /// Like `mixed_once`, but also times the final sync.
    pub(crate) fn measure_write_beside_read(
        &self,
        bytes: u64,
        shape: Shape,
    ) -> Result<WritesAndReads, RawIoError> {
        sequential::measure_concurrent_write_and_read(self, bytes, shape)
    }

    /// Returns the sync methods that are known to be durable on this file system, starting with the
    /// one that needs the fewest I/O requests per write.
    pub fn sync_methods(&self) -> &'static [Method] {
        Method::durable_sync_methods_for_dir(&self.dir)
    }

    /// Measures the latency of small synced overwrites, one at a time, in each [`Way`] that uses
    /// one of the `sync_methods`. Stops after `samples` writes per way, or once `budget` has passed.
    pub fn synced_once(&self, samples: u32, budget: Duration) -> Result<Synced, RawIoError> {
        synced_writes::measure_latencies(self, BLOCK_BYTES, samples, budget)
    }

    /// Returns the appends per second if each synced overwrite holds one append of every producer.
    pub(crate) fn group_commit(
        &self,
        producers: usize,
        append_bytes: usize,
        time: Duration,
    ) -> Result<f64, RawIoError> {
        synced_writes::measure_group_commit(self, producers, append_bytes, time)
    }

    /// Measures small synced overwrites for `time`, with many in flight.
    pub fn synced_many(&self, many: Many, time: Duration) -> Result<ManySynced, RawIoError> {
        concurrent_synced_writes::measure(self, many, time)
    }

    /// Removes the large files that the sequential and mixed measurements created.
    pub fn remove_files(&self, rings: usize) -> Result<(), RawIoError> {
        (0..rings).try_for_each(|ring| {
            file::remove_if_exists(&self.sequential_file_path(ring))?;
            file::remove_if_exists(&self.mixed_workload_read_file_path(ring))
        })
    }

    fn sequential_file_path(&self, ring: usize) -> PathBuf {
        self.dir.join(format!("sequential-{ring}"))
    }

    /// Returns the path of the file that `mixed_once` reads while it writes another.
    fn mixed_workload_read_file_path(&self, ring: usize) -> PathBuf {
        self.dir.join(format!("beside-{ring}"))
    }

    fn synced_writes_file_path(&self) -> PathBuf {
        self.dir.join("synced")
    }

    fn check_interrupt(&self, path: &Path) -> Result<(), RawIoError> {
        if self.interrupt.is_raised() {
            let source = io::Error::from(io::ErrorKind::Interrupted);
            return Err(RawIoError::new(Step::Interrupted, path, source));
        }
        Ok(())
    }
}

/// Creates a ring for `files` with `slots` buffers of `block` bytes. Errors name `path`.
fn prepare_ring(
    files: Vec<File>,
    slots: usize,
    block: usize,
    path: &Path,
) -> Result<Ring, RawIoError> {
    let buffers = BufferSlots::new(slots, block).map_err(Step::Map.failed_on(path))?;
    let mut ring = Ring::with_files(files, buffers).map_err(Step::Ring.failed_on(path))?;
    // Random contents, as in the engine's benchmark, so that a compressing device gains no
    // advantage.
    (0..slots).for_each(|slot| Rng::new(slot as u64).fill(ring.idle_slot_mut(slot)));
    Ok(ring)
}

/// The operation during which the baseline failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Opening a file with O_DIRECT.
    OpenDirect,
    /// Allocating a file.
    Allocate,
    /// Mapping the buffers.
    Map,
    /// Setting up the ring.
    Ring,
    /// Writing.
    Write {
        /// The byte position in the file.
        position: u64,
    },
    /// Reading.
    Read {
        /// The byte position in the file.
        position: u64,
    },
    /// Syncing a file.
    Sync,
    /// Removing a file.
    Remove,
    /// The user requested a stop. This is not a failure.
    Interrupted,
}

impl Step {
    fn failed_on(self, path: &Path) -> impl Fn(io::Error) -> RawIoError + Copy {
        move |source| RawIoError::new(self, path, source)
    }
}

/// An error while measuring the raw I/O baseline.
#[derive(Debug, thiserror::Error)]
pub struct RawIoError {
    /// The operation that failed.
    pub step: Step,
    /// The file concerned.
    pub path: PathBuf,
    /// The underlying I/O error.
    pub source: io::Error,
}

impl RawIoError {
    /// Whether the cause is a file system without O_DIRECT.
    pub(crate) fn is_direct_io_unsupported(&self) -> bool {
        self.step == Step::OpenDirect
            && matches!(self.source.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP))
    }

    fn new(step: Step, path: &Path, source: io::Error) -> RawIoError {
        RawIoError { step, path: path.to_owned(), source }
    }
}

impl fmt::Display for RawIoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RawIoError { step, path, source } = self;
        let path = path.display();
        match step {
            Step::OpenDirect if !self.is_direct_io_unsupported() => {
                write!(f, "opening {path}: {source}")
            }
            Step::OpenDirect => write!(
                f,
                "opening {path} with O_DIRECT: {source}; choose a directory on a file system that \
                 supports it (--dir)"
            ),
            Step::Allocate => write!(f, "allocating {path}: {source}"),
            Step::Map => write!(f, "mapping buffers for {path}: {source}"),
            Step::Ring => write!(f, "{source} (for {path})"),
            Step::Write { position } => write!(f, "writing {path} at byte {position}: {source}"),
            Step::Read { position } => write!(f, "reading {path} at byte {position}: {source}"),
            Step::Sync => write!(f, "syncing {path}: {source}"),
            Step::Remove => write!(f, "removing {path}: {source}"),
            Step::Interrupted => write!(f, "stopped by the user"),
        }
    }
}
