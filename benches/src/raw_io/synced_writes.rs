//! Small synced writes, one at a time: the lower bound on the latency of a durable append.
//!
//! There are two ways to make 4 KiB durable: a write with RWF_DSYNC, and a write with fdatasync
//! linked after it. Which is faster depends on the device (with FUA the first is one command), so
//! both are measured alternately, and the better one is the baseline. RWF_DSYNC is left out on file
//! systems that may ignore it.

use std::path::Path;
use std::time::{Duration, Instant};

use corelog::internal::SyncMethod;
use corelog_io::sim::Rng;

use super::buffers::{BLOCK_BYTES, BufferSlots};
use super::ring::{Ring, WriteSync};
use super::{RawIo, RawIoError, Step, file};
use crate::latency::Latency;

/// The file's size in blocks. Writes wrap around at its end.
const FILE_BLOCKS: u64 = 2048;

/// The number of samples taken before switching methods, so that drift affects both methods
/// equally.
const SAMPLES_BEFORE_METHOD_SWITCH: u32 = 25;

/// The minimum number of samples per method, even if the time budget is exceeded.
const SAMPLES_MIN: u32 = 20;

/// How a small write is made durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// `RWF_DSYNC` on the write.
    Dsync,
    /// A write followed by a linked `fdatasync`.
    LinkedFdatasync,
}

impl Method {
    /// Returns the methods that are known to be durable on the file system of `dir`, starting with
    /// the one that needs the fewest I/O requests per write.
    pub(super) fn durable_sync_methods_for_dir(dir: &Path) -> &'static [Method] {
        match SyncMethod::safe_at(dir).contains(&SyncMethod::Dsync) {
            true => &[Method::Dsync, Method::LinkedFdatasync],
            false => &[Method::LinkedFdatasync],
        }
    }

    /// Returns the method's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Method::Dsync => "RWF_DSYNC",
            Method::LinkedFdatasync => "write+fdatasync",
        }
    }

    pub(super) fn to_write_sync(self) -> WriteSync {
        match self {
            Method::Dsync => WriteSync::Dsync,
            Method::LinkedFdatasync => WriteSync::LinkedFdatasync,
        }
    }
}

/// The latencies of synced writes by method, from queueing a request until its last completion.
#[derive(Debug, Clone, Default)]
pub struct Synced {
    /// The latencies of `RWF_DSYNC` writes.
    pub dsync: Latency,
    /// The latencies of writes with a linked `fdatasync`.
    pub linked: Latency,
}

impl Synced {
    /// The measured method with the lower median, and its latencies.
    pub fn best(&self) -> (Method, &Latency) {
        let is_faster = self.linked.percentile_us(50.0) < self.dsync.percentile_us(50.0);
        if self.linked.count() > 0 && (is_faster || self.dsync.count() == 0) {
            (Method::LinkedFdatasync, &self.linked)
        } else {
            (Method::Dsync, &self.dsync)
        }
    }

    /// Adds another measurement's samples.
    pub fn merge(&mut self, other: &Synced) {
        self.dsync.merge(&other.dsync);
        self.linked.merge(&other.linked);
    }
}

pub(super) fn measure_latencies(
    raw_io: &RawIo,
    samples: u32,
    budget: Duration,
) -> Result<Synced, RawIoError> {
    let path = raw_io.synced_writes_file_path();
    let mut ring = prepare_ring(&path)?;
    let mut synced = Synced::default();
    let begun = Instant::now();
    let mut block = 0;
    let mut taken = 0;
    while taken < samples && (taken < SAMPLES_MIN || begun.elapsed() < budget) {
        let turn = SAMPLES_BEFORE_METHOD_SWITCH.min(samples - taken);
        for &method in raw_io.sync_methods() {
            let into = match method {
                Method::Dsync => &mut synced.dsync,
                Method::LinkedFdatasync => &mut synced.linked,
            };
            for _ in 0..turn {
                let position = block % FILE_BLOCKS * BLOCK_BYTES as u64;
                block += 1;
                let start = Instant::now();
                write_durably(&mut ring, position, method)
                    .map_err(|error| RawIoError::new(Step::Write { position }, &path, error))?;
                into.record(start.elapsed());
                raw_io.check_interrupt(&path)?;
            }
        }
        taken += turn;
    }
    Ok(synced)
}

/// Opens the file with a ring of depth 1. On first use, creates the file and writes and syncs all
/// its blocks.
fn prepare_ring(path: &Path) -> Result<Ring, RawIoError> {
    let is_new = !path.exists();
    let file = if is_new {
        file::create_preallocated(path, FILE_BLOCKS * BLOCK_BYTES as u64)?
    } else {
        file::open_existing_direct(path)?
    };
    let slots = BufferSlots::new(1, BLOCK_BYTES)
        .map_err(|error| RawIoError::new(Step::Map, path, error))?;
    let mut ring =
        Ring::new(file, slots).map_err(|error| RawIoError::new(Step::Ring, path, error))?;
    Rng::new(0).fill(ring.idle_slot_mut(0));
    if is_new {
        for position in (0..FILE_BLOCKS).map(|block| block * BLOCK_BYTES as u64) {
            write_and_wait(&mut ring, position, WriteSync::Unsynced)
                .map_err(|error| RawIoError::new(Step::Write { position }, path, error))?;
        }
        let synced = ring.files()[0].sync_all();
        synced.map_err(|error| RawIoError::new(Step::Sync, path, error))?;
    }
    Ok(ring)
}

fn write_durably(ring: &mut Ring, position: u64, method: Method) -> std::io::Result<()> {
    write_and_wait(ring, position, method.to_write_sync())
}

/// Submits one write, with its linked sync if any, to an idle ring and waits for completion.
fn write_and_wait(ring: &mut Ring, position: u64, sync: WriteSync) -> std::io::Result<()> {
    ring.idle_slot_mut(0)[..8].copy_from_slice(&position.to_le_bytes());
    ring.queue_write(0, position, sync);
    ring.submit(ring.in_flight())?;
    while ring.in_flight() > 0 {
        match ring.next_completion() {
            None => ring.submit(1)?,
            Some(done) => {
                let moved = done.transferred_bytes?;
                if !done.is_fdatasync && moved as usize != BLOCK_BYTES {
                    let message = format!("{moved} bytes of {BLOCK_BYTES} were written");
                    return Err(std::io::Error::other(message));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::interrupt::Interrupt;
    use crate::work_dir::tests::test_dir;

    #[test]
    fn each_supported_sync_method_yields_the_requested_number_of_samples() {
        let dir = test_dir("synced");
        let raw_io = RawIo::new(dir.raw_io_dir().unwrap(), Interrupt::default());
        for samples in [1, 30] {
            let synced = raw_io.synced_once(samples, Duration::from_secs(60)).unwrap();
            let has_dsync = raw_io.sync_methods().contains(&Method::Dsync);
            assert_eq!(synced.dsync.count(), u64::from(samples) * u64::from(has_dsync));
            assert_eq!(synced.linked.count(), u64::from(samples));
        }
        let bytes = fs::read(raw_io.synced_writes_file_path()).unwrap();
        assert_eq!(bytes.len() as u64, FILE_BLOCKS * BLOCK_BYTES as u64);
        for (number, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
            assert_eq!(block[..8], ((number * BLOCK_BYTES) as u64).to_le_bytes());
        }
    }

    #[test]
    fn an_exhausted_time_budget_still_yields_the_minimum_samples() {
        let dir = test_dir("synced-budget");
        let raw_io = RawIo::new(dir.raw_io_dir().unwrap(), Interrupt::default());
        let synced = raw_io.synced_once(1_000_000, Duration::ZERO).unwrap();
        assert_eq!(synced.linked.count(), u64::from(SAMPLES_BEFORE_METHOD_SWITCH));
    }

    #[test]
    fn the_best_sync_method_is_the_one_with_the_lower_median_latency() {
        let mut synced = Synced::default();
        for us in [100, 110, 120] {
            synced.dsync.record(Duration::from_micros(us));
            synced.linked.record(Duration::from_micros(us - 20));
        }
        assert_eq!(synced.best().0, Method::LinkedFdatasync);
        for _ in 0..4 {
            synced.dsync.record(Duration::from_micros(50));
        }
        assert_eq!(synced.best().0, Method::Dsync);
        synced.dsync = Latency::default();
        assert_eq!(synced.best().0, Method::LinkedFdatasync);
    }
}
