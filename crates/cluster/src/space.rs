//! Keeps enough disk space to commit and apply a deletion.
//!
//! | free space | the node |
//! | --- | --- |
//! | below the reserve | is *full*: it does not count towards the majority that a send needs |
//! | below half of it | is *exhausted*: it stores only batches that cannot be committed without it |
//! | below a quarter | frees its ballast, for disks that preallocation or another program has filled |
//!
//! An exhausted follower falls behind, and gets deletions from the leader's next snapshot.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, Mode, OFlags};

use crate::net::PATIENCE;
use crate::store::REFERENCE_BYTES;

/// The reserve is this much of the disk, or an eighth if that is less.
const RESERVE_BYTES: u64 = 512 << 20;
const BALLAST_BYTES_MAX: u64 = 32 << 20;
const MEASURE_EVERY: Duration = Duration::from_millis(100);
/// An exhausted follower gives the others this long to commit a batch without it.
const COMMIT_TIME: Duration = Duration::from_secs(1);

pub(crate) const FULL: &str = "the disk is nearly full, so this node accepts no sends";
pub(crate) const MAJORITY_FULL: &str = "no reachable majority has disk space, so sends are refused; \
    delete or purge a topic, or add space to the nodes whose disks are nearly full";

/// This node's disk, and on a leader the budget for sends.
///
/// Measurements are up to half a second old, so each grants a *limit*: the cost of the sends that were
/// complete before it, plus the spare bytes that it found.
#[derive(Default)]
pub(crate) struct Space {
    is_full: AtomicBool,
    /// Bytes until the node is exhausted.
    available: AtomicI64,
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
pub(crate) fn cost(len: usize) -> u64 {
    if len < REFERENCE_BYTES as usize { 2 * len as u64 } else { len as u64 }
}

/// The limit that a measurement grants; 0 for a full node.
pub(crate) fn limit(completed: u64, spare_bytes: u64) -> u64 {
    if spare_bytes == 0 { 0 } else { completed.saturating_add(spare_bytes) }
}

impl Space {
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    pub(crate) fn is_majority_full(&self) -> bool {
        self.majority_limit.load(Relaxed) == 0
    }

    pub(crate) fn set_majority_limit(&self, limit: u64) {
        self.majority_limit.store(limit, Relaxed);
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.available.load(Relaxed) < 0
    }

    /// The bytes that this node offers for new sends.
    pub(crate) fn spare_bytes(&self) -> u64 {
        if self.is_full() { 0 } else { self.available.load(Relaxed).max(0) as u64 }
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

    /// Waits until the node is not exhausted or `is_needed`, and accounts for `bytes` from the leader.
    pub(crate) async fn receive(&self, bytes: u64, is_needed: impl Fn() -> bool) -> io::Result<()> {
        let began = Instant::now();
        while self.is_exhausted() && !(began.elapsed() > COMMIT_TIME && is_needed()) {
            if began.elapsed() > PATIENCE {
                return Err(io::ErrorKind::StorageFull.into());
            }
            tokio::time::sleep(MEASURE_EVERY).await;
        }
        self.available.fetch_sub(bytes as i64, Relaxed);
        Ok(())
    }
}

/// Measures the disk for one run of the node. Dropping it frees the ballast for the next recovery.
#[derive(Default)]
pub(crate) struct Gauge {
    /// The inner `None` means that the file system has refused it.
    ballast: Option<Option<OwnedFd>>,
}

impl Gauge {
    pub(crate) async fn measure(mut self, data: &Path, space: &Space) -> io::Result<Gauge> {
        let (data, completed) = (data.to_owned(), space.completed());
        let measure = move || {
            let disk = rustix::fs::statvfs(&data)?;
            // Some file systems report no size.
            let free = match disk.f_blocks {
                0 => u64::MAX,
                _ => disk.f_bavail.saturating_mul(disk.f_frsize),
            };
            let reserve = RESERVE_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 8);
            if free < reserve / 4 {
                self.ballast = None;
            } else if free >= reserve + reserve / 4 && self.ballast.is_none() {
                self.ballast = Some(allocate(&data, BALLAST_BYTES_MAX.min(reserve / 4)).ok());
            }
            Ok((self, free.min(i64::MAX as u64), reserve))
        };
        let (gauge, free, reserve) = crate::sync::blocking(measure).await?;
        space.is_full.store(free < reserve, Relaxed);
        space.available.store(free as i64 - reserve as i64 / 2, Relaxed);
        space.own_limit.store(limit(completed, space.spare_bytes()), Relaxed);
        Ok(gauge)
    }

    /// Runs until the disk fails.
    pub(crate) async fn watch(mut self, data: &Path, space: &Space) -> io::Result<()> {
        loop {
            tokio::time::sleep(MEASURE_EVERY).await;
            self = self.measure(data, space).await?;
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
