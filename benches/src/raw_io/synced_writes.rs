//! Small synced writes, one at a time: the lower bound on the latency of a durable append.
//!
//! A write becomes durable through RWF_DSYNC or through an fdatasync after it, and its caller can
//! wait in several ways. Which is fastest depends on the device and the kernel, so all combinations
//! are measured alternately, and the best is the baseline. RWF_DSYNC is left out on file systems
//! that may ignore it.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use corelog::internal::SyncMethod;
use corelog_io::sim::Rng;

use super::buffers::{BLOCK_BYTES, BufferSlots};
use super::ring::{Ring, WriteSync};
use super::{RawIo, RawIoError, Step, file};
use crate::latency::Latency;

/// Writes wrap around at the end of the file.
const FILE_BYTES: u64 = 8 << 20;

/// The size limit of a write that serves a group of appends.
const GROUP_BYTES_MAX: usize = 1 << 20;

/// The number of samples taken before switching ways, so that drift affects all equally.
const SAMPLES_PER_TURN: u32 = 25;

/// The minimum number of samples per way, even if the time budget is exceeded.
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

/// How the caller waits for a synced write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// It sleeps until the ring has the completion.
    Sleeping,
    /// It polls the ring, as a shard does.
    Polling,
    /// It makes blocking system calls, without the ring.
    Blocking,
}

/// One way to make a single write durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Way(pub(crate) Method, pub(crate) Wait);

const WAYS: [Way; 6] = [
    Way(Method::Dsync, Wait::Sleeping),
    Way(Method::Dsync, Wait::Polling),
    Way(Method::Dsync, Wait::Blocking),
    Way(Method::LinkedFdatasync, Wait::Sleeping),
    Way(Method::LinkedFdatasync, Wait::Polling),
    Way(Method::LinkedFdatasync, Wait::Blocking),
];

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wait = match self.1 {
            Wait::Sleeping => "",
            Wait::Polling => ", polled",
            Wait::Blocking => ", blocking",
        };
        f.pad(&format!("{}{wait}", self.0.name()))
    }
}

/// The latencies of synced writes, for each way to make them.
#[derive(Debug, Clone, Default)]
pub struct Synced([Latency; WAYS.len()]);

impl Synced {
    /// The measured way with the lowest median, and its latencies. They are empty if nothing was measured.
    pub fn best(&self) -> (Way, &Latency) {
        let median = |(_, latency): &(Way, &Latency)| latency.percentile_us(50.0);
        let best = self.measured().min_by(|a, b| median(a).total_cmp(&median(b)));
        best.unwrap_or((WAYS[0], &self.0[0]))
    }

    pub(crate) fn measured(&self) -> impl Iterator<Item = (Way, &Latency)> {
        WAYS.into_iter().zip(&self.0).filter(|(_, latency)| latency.count() > 0)
    }

    pub(crate) fn record(&mut self, way: Way, took: Duration) {
        self.0[WAYS.iter().position(|it| *it == way).expect("every way is listed")].record(took);
    }

    /// Adds another measurement's samples.
    pub fn merge(&mut self, other: &Synced) {
        self.0.iter_mut().zip(&other.0).for_each(|(all, more)| all.merge(more));
    }
}

/// Returns the appends per second of a group commit that puts one append of each producer into
/// every synced write.
pub(super) fn measure_group_commit(
    raw_io: &RawIo,
    producers: usize,
    append_bytes: usize,
    time: Duration,
) -> Result<f64, RawIoError> {
    let appends = producers.min(GROUP_BYTES_MAX / append_bytes);
    let write_bytes = (appends * append_bytes).next_multiple_of(BLOCK_BYTES);
    let synced = measure_latencies(raw_io, write_bytes, u32::MAX, time)?;
    let rates = synced.measured().map(|(_, it)| appends as f64 * 1e9 / it.histogram_ns().mean());
    Ok(rates.fold(0.0, f64::max))
}

pub(super) fn measure_latencies(
    raw_io: &RawIo,
    write_bytes: usize,
    samples: u32,
    budget: Duration,
) -> Result<Synced, RawIoError> {
    let path = raw_io.synced_writes_file_path();
    if !path.exists() {
        create_written_file(&path)?;
    }
    let open =
        |new| ring_with_one_slot(file::open_existing_direct(&path)?, write_bytes, &path, new);
    let mut uring = open(Ring::with_files)?;
    let mut blocking = open(Ring::with_thread_pool)?;
    let mut positions = (0..=FILE_BYTES - write_bytes as u64).step_by(write_bytes).cycle();
    let mut synced = Synced::default();
    let begun = Instant::now();
    let mut taken = 0;
    while taken < samples && (taken < SAMPLES_MIN || begun.elapsed() < budget) {
        let turn = SAMPLES_PER_TURN.min(samples - taken);
        for way in WAYS.into_iter().filter(|way| raw_io.sync_methods().contains(&way.0)) {
            let ring = if way.1 == Wait::Blocking { &mut blocking } else { &mut uring };
            for position in positions.by_ref().take(turn as usize) {
                ring.idle_slot_mut(0)[..8].copy_from_slice(&position.to_le_bytes());
                let start = Instant::now();
                write_on_ring(ring, position, way.0.to_write_sync(), way.1)
                    .map_err(Step::Write { position }.failed_on(&path))?;
                synced.record(way, start.elapsed());
                raw_io.check_interrupt(&path)?;
            }
        }
        taken += turn;
    }
    Ok(synced)
}

/// Creates the file and syncs all its blocks, so that the measured writes change no metadata.
fn create_written_file(path: &Path) -> Result<(), RawIoError> {
    let file = file::create_preallocated(path, FILE_BYTES)?;
    let mut ring = ring_with_one_slot(file, GROUP_BYTES_MAX, path, Ring::with_files)?;
    for position in (0..FILE_BYTES).step_by(GROUP_BYTES_MAX) {
        write_on_ring(&mut ring, position, WriteSync::Unsynced, Wait::Sleeping)
            .map_err(Step::Write { position }.failed_on(path))?;
    }
    ring.files()[0].sync_all().map_err(Step::Sync.failed_on(path))
}

fn ring_with_one_slot(
    file: File,
    bytes: usize,
    path: &Path,
    new: fn(Vec<File>, BufferSlots) -> io::Result<Ring>,
) -> Result<Ring, RawIoError> {
    let slots = BufferSlots::new(1, bytes).map_err(Step::Map.failed_on(path))?;
    let mut ring = new(vec![file], slots).map_err(Step::Ring.failed_on(path))?;
    Rng::new(0).fill(ring.idle_slot_mut(0));
    Ok(ring)
}

/// Submits one write, with its linked sync if any, to an idle ring and waits for completion.
fn write_on_ring(ring: &mut Ring, position: u64, sync: WriteSync, wait: Wait) -> io::Result<()> {
    let len = ring.idle_slot_mut(0).len();
    ring.queue_write(0, position, sync);
    while ring.in_flight() > 0 {
        match ring.next_completion() {
            None if wait == Wait::Polling => {
                ring.submit(0)?;
                // The kernel's worker may need this CPU to complete the sync.
                thread::yield_now();
            }
            None => ring.submit(ring.in_flight())?,
            Some(done) => {
                let written = done.transferred_bytes? as usize;
                if !done.is_fdatasync && written != len {
                    return Err(io::Error::other(format!("{written} bytes of {len} were written")));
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

    #[test]
    fn each_safe_way_to_sync_yields_the_requested_number_of_samples() {
        let (raw_io, _dir) = RawIo::for_test("synced");
        for samples in [1, 30] {
            let synced = raw_io.synced_once(samples, Duration::from_secs(60)).unwrap();
            let counts = Vec::from_iter(synced.measured().map(|(_, latency)| latency.count()));
            assert_eq!(counts, vec![u64::from(samples); 3 * raw_io.sync_methods().len()]);
        }
        let bytes = fs::read(raw_io.synced_writes_file_path()).unwrap();
        assert_eq!(bytes.len() as u64, FILE_BYTES);
        let written = bytes.chunks(BLOCK_BYTES).take(90 * raw_io.sync_methods().len());
        for (number, block) in written.enumerate() {
            assert_eq!(block[..8], ((number * BLOCK_BYTES) as u64).to_le_bytes());
        }
    }

    #[test]
    fn a_group_commit_writes_the_appends_of_all_producers_at_once() {
        let (raw_io, _dir) = RawIo::for_test("synced-groups");
        assert!(raw_io.group_commit(30, 400, Duration::ZERO).unwrap() > 0.0);
        let bytes = fs::read(raw_io.synced_writes_file_path()).unwrap();
        let has_position = |at: &usize| bytes[*at..][..8] == (*at as u64).to_le_bytes();
        let starts = Vec::from_iter((0..32 << 10).step_by(BLOCK_BYTES).filter(has_position));
        assert_eq!(starts, [0, 12 << 10, 24 << 10]);
    }

    #[test]
    fn an_exhausted_time_budget_still_yields_the_minimum_samples() {
        let (raw_io, _dir) = RawIo::for_test("synced-budget");
        let synced = raw_io.synced_once(1_000_000, Duration::ZERO).unwrap();
        assert_eq!(synced.best().1.count(), u64::from(SAMPLES_PER_TURN));
    }

    #[test]
    fn the_best_way_is_the_measured_one_with_the_lowest_median_latency() {
        let mut synced = Synced::default();
        for us in [100, 110, 120] {
            synced.record(WAYS[1], Duration::from_micros(us));
            synced.record(WAYS[5], Duration::from_micros(us - 20));
        }
        assert_eq!(synced.best().0.to_string(), "write+fdatasync, blocking");
        for _ in 0..4 {
            synced.record(WAYS[1], Duration::from_micros(50));
        }
        assert_eq!(synced.best().0.to_string(), "RWF_DSYNC, polled");
    }
}
