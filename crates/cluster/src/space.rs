//! Keeps enough space on each of the node's file systems to commit and apply a deletion.
//!
//! | free space | the node |
//! | --- | --- |
//! | below the reserve | is *full*: it does not count towards the majority that a send needs |
//! | below half of it | is *exhausted*: it repairs nothing, and falls behind unless a commit needs it |
//! | below a quarter | stores no batch, and frees its ballast |
//!
//! The ballast is for disks that preallocation or another program has filled.
//!
//! If the others commit nothing for a second, an exhausted follower catches up without the batches, and
//! copies them when it has space again. It never counts as a copy of a batch that it has omitted, so a send
//! in flight may fit on no majority. The leader then ends its term after 10 s, and the next term commits
//! that send without acknowledging it.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use corelog::volumes::{Volume, Volumes};
use rustix::fs::{FallocateFlags, Mode, OFlags};

use crate::entry::Level;
use crate::net::PATIENCE;
use crate::store::{REFERENCE_BYTES, Store, WAL_DIRECTORY};
use crate::sync::{blocking, lock};

/// The reserve is this much of the disk, or an eighth if that is less.
const RESERVE_BYTES: u64 = 512 << 20;
const BALLAST_BYTES_MAX: u64 = 32 << 20;
const MEASURE_EVERY: Duration = Duration::from_millis(100);

/// How far a batch from the leader has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Its producer waits, and this node's response counts as a copy.
    Proposed,
    /// It is of an earlier term, so it was acknowledged without this node or never will be.
    Inherited,
    Committed,
}

/// What a follower does with a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intake {
    Store,
    Wait,
    /// It keeps only the entry, and the offsets become a hole.
    Omit,
}

/// The space of the node's tightest file system.
#[derive(Debug, Clone, Default)]
pub(crate) struct Capacity {
    /// A directory on a file system that is full.
    pub(crate) full: Option<PathBuf>,
    /// Bytes until the node is exhausted, and until it stores no batch.
    available: i64,
    usable: i64,
}

fn reserve(volume: &Volume) -> u64 {
    RESERVE_BYTES.min(volume.total_bytes / 8)
}

impl Capacity {
    fn of(volumes: &[Volume]) -> Capacity {
        let free = |it: &Volume| i64::try_from(it.free_bytes).unwrap_or(i64::MAX);
        let above = |part| volumes.iter().map(|it| free(it) - reserve(it) as i64 / part).min();
        let [available, usable] = [2, 4].map(|part| above(part).unwrap_or(i64::MAX));
        let full = volumes.iter().find(|it| it.free_bytes < reserve(it));
        Capacity { full: full.map(|it| it.path.clone()), available, usable }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.available < 0
    }

    /// The bytes that this node offers for new sends.
    pub(crate) fn spare_bytes(&self) -> u64 {
        if self.full.is_some() { 0 } else { self.available.max(0) as u64 }
    }

    /// `is_needed` means that the others commit nothing without this node. Level 1 has no holes.
    fn intake(&self, bytes: u64, standing: Standing, is_needed: bool, level: Level) -> Intake {
        use Standing::{Committed, Inherited, Proposed};
        let fits = bytes as i64 <= self.usable;
        match (self.is_exhausted(), is_needed, standing, fits, level) {
            (false, ..) | (true, true, Proposed | Inherited, true, _) => Intake::Store,
            (true, true, Inherited | Committed, _, Level::Two) => Intake::Omit,
            (true, false, ..) | (true, _, Proposed, false, _) | (.., Level::One) => Intake::Wait,
        }
    }

    fn take(&mut self, bytes: u64) {
        self.available -= bytes as i64;
        self.usable -= bytes as i64;
    }
}

/// This node's disks, and on a leader the budget for sends.
///
/// Measurements are up to half a second old, so each grants a *limit*: the cost of the sends that were
/// complete before it, plus the spare bytes that it found.
#[derive(Default)]
pub(crate) struct Space {
    capacity: Mutex<Capacity>,
    pub(crate) is_needed: AtomicBool,
    /// The total cost of the sends that were admitted, and of those that are complete.
    admitted: AtomicU64,
    completed: AtomicU64,
    own_limit: AtomicU64,
    majority_limit: AtomicU64,
}

/// A send in flight.
pub(crate) struct Admission<'a>(&'a Space, u64);

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.0.completed.fetch_add(self.1, Relaxed);
    }
}

/// The disk space that a batch takes. A small one is in the entry log too.
fn cost(len: usize) -> u64 {
    if len < REFERENCE_BYTES as usize { 2 * len as u64 } else { len as u64 }
}

/// The limit that a measurement grants; 0 for a full node.
pub(crate) fn limit(completed: u64, spare_bytes: u64) -> u64 {
    if spare_bytes == 0 { 0 } else { completed.saturating_add(spare_bytes) }
}

impl Space {
    pub(crate) fn capacity(&self) -> Capacity {
        lock(&self.capacity).clone()
    }

    pub(crate) fn set_majority_limit(&self, limit: u64) {
        self.majority_limit.store(limit, Relaxed);
    }

    pub(crate) fn completed(&self) -> u64 {
        self.completed.load(Relaxed)
    }

    /// Admits a send of `len` bytes if this node and a majority have space for it.
    pub(crate) fn admit(&self, len: usize) -> Option<Admission<'_>> {
        let limit = self.own_limit.load(Relaxed).min(self.majority_limit.load(Relaxed));
        let add = |admitted| Some(admitted + cost(len)).filter(|total| *total <= limit);
        self.admitted.fetch_update(Relaxed, Relaxed, add).ok().map(|_| Admission(self, cost(len)))
    }

    pub(crate) fn admit_repair(&self, bytes: u64) -> bool {
        let mut capacity = lock(&self.capacity);
        let fits = bytes as i64 <= capacity.available;
        capacity.take(if fits { bytes } else { 0 });
        fits
    }

    /// Decides on `bytes` from the leader, and accounts for them.
    pub(crate) fn intake(&self, bytes: u64, standing: Standing, level: Level) -> Intake {
        let mut capacity = lock(&self.capacity);
        let intake = capacity.intake(bytes, standing, self.is_needed.load(Relaxed), level);
        capacity.take(if intake == Intake::Store { bytes } else { 0 });
        intake
    }
}

/// Repeats `decide` while it waits, for as long as the leader does.
pub(crate) async fn await_intake(decide: impl Fn() -> Intake) -> io::Result<Intake> {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        match decide() {
            Intake::Wait => tokio::time::sleep(MEASURE_EVERY).await,
            intake => return Ok(intake),
        }
    }
    Err(io::ErrorKind::StorageFull.into())
}

/// Measures the disks for one run of the node. Dropping it frees the ballast for the next recovery.
pub(crate) struct Gauge {
    volumes: Volumes,
    /// By volume. `None` means that the file system has refused it.
    ballast: HashMap<PathBuf, Option<OwnedFd>>,
}

impl Gauge {
    /// Journals do not grow, so their file system does not count.
    pub(crate) fn new(data: &Path) -> Gauge {
        let (dir, data) = (data.join(crate::DIRECTORY), data.to_owned());
        let volumes = Volumes::new(vec![data.clone(), dir.join(WAL_DIRECTORY)], vec![data, dir]);
        Gauge { volumes, ballast: HashMap::new() }
    }

    pub(crate) async fn measure(mut self, store: &Store, space: &Space) -> io::Result<Gauge> {
        let completed = space.completed();
        let measure = move || {
            let (volumes, mut held) = (self.volumes.measure(), std::mem::take(&mut self.ballast));
            for volume @ Volume { path, free_bytes, .. } in &volumes {
                let quarter = reserve(volume) / 4;
                let new = || allocate(path, BALLAST_BYTES_MAX.min(quarter)).ok();
                let kept = held.remove(path).filter(|_| *free_bytes >= quarter);
                let ballast = kept.or_else(|| (*free_bytes >= 5 * quarter).then(new));
                self.ballast.extend(ballast.map(|it| (path.clone(), it)));
            }
            Ok((self, Capacity::of(&volumes)))
        };
        let (gauge, mut capacity) = blocking(measure).await?;
        capacity.take(store.state().unplaced_bytes());
        space.own_limit.store(limit(completed, capacity.spare_bytes()), Relaxed);
        *lock(&space.capacity) = capacity;
        Ok(gauge)
    }

    /// Runs until the disk fails.
    pub(crate) async fn watch(mut self, store: &Store, space: &Space) -> io::Result<()> {
        loop {
            tokio::time::sleep(MEASURE_EVERY).await;
            self = self.measure(store, space).await?;
        }
    }
}

/// Takes space in a file without a name, so that closing it or a crash frees the space.
fn allocate(dir: &Path, bytes: u64) -> io::Result<OwnedFd> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = rustix::fs::open(dir, flags, Mode::WUSR)?;
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_batch_blocks_a_needed_node_unless_it_would_count_as_a_copy() {
        use Standing::*;
        // The reserve is 100 bytes, and the batch has 10.
        let volume = |free_bytes| Volume { path: PathBuf::new(), free_bytes, total_bytes: 800 };
        for (free, standing) in
            (0..200).flat_map(|it| [Proposed, Inherited, Committed].map(|s| (it, s)))
        {
            let capacity = Capacity::of(&[800, free, 700].map(volume));
            assert_eq!(capacity.spare_bytes() > 0, free >= 100);
            for (is_needed, level) in
                [Level::One, Level::Two].map(|it| [(false, it), (true, it)]).concat()
            {
                let intake = capacity.intake(10, standing, is_needed, level);
                let stores = free >= 50 || (is_needed && standing != Committed && free >= 35);
                let may_omit = is_needed && standing != Proposed && level == Level::Two;
                let found = (intake == Intake::Store, intake != Intake::Wait);
                assert_eq!(found, (stores, stores || may_omit), "{free} {standing:?} {level:?}");
            }
        }
    }

    #[test]
    fn sends_count_against_a_limit_until_a_later_measurement_includes_them() {
        let space = Space { own_limit: u64::MAX.into(), ..Space::default() };
        let measure = |spare| space.set_majority_limit(limit(space.completed(), spare));
        measure(1000);
        let first = space.admit(300).unwrap();
        measure(1000);
        assert!(space.admit(300).is_none(), "the first is in flight");
        drop(first);
        assert!(space.admit(300).is_none(), "the measurement is older than its completion");
        measure(1000);
        assert!(space.admit(300).is_some());
        measure(0);
        assert!(space.admit(1).is_none());
    }
}
