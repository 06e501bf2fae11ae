//! Keeps enough space on each of the node's file systems to commit and apply a deletion.
//!
//! | free space | the node |
//! | --- | --- |
//! | below the reserve | is *full*: it does not count towards the majority that an append needs |
//! | below half of it | is *exhausted*: it repairs nothing, and stores new batches only if a commit needs it |
//! | below a quarter | stores no batch, and frees its ballast |
//!
//! The reserve is the free space to keep on each disk. The ballast is a preallocated file that is
//! deleted to regain space when the engine's preallocation or another program has filled the disk.
//!
//! A follower never acknowledges an entry without storing its batch, so it can happen that no
//! majority has space for an append in flight. The leader then pauses after 10 s, and the other
//! nodes elect a leader whose log lacks that append.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use corelog::internal::volumes::{Volume, Volumes};
use rustix::fs::{FallocateFlags, Mode, OFlags};

use crate::net::IO_TIMEOUT;
use crate::store::{Store, WAL_BYPASS_BATCH_BYTES_MIN, WAL_DIRECTORY};
use crate::sync::lock;
use crate::tasks::run_blocking;

/// The free space to keep on each disk. The reserve is an eighth of the disk if that is less.
const FREE_SPACE_RESERVE_BYTES_MAX: u64 = 512 << 20;
const BALLAST_BYTES_MAX: u64 = 32 << 20;
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// The remaining space of the node's fullest file system.
#[derive(Debug, Clone, Default)]
pub(crate) struct RemainingSpace {
    /// A directory on a file system that is full.
    pub(crate) dir_on_full_disk: Option<PathBuf>,
    /// The free bytes minus half of the reserve (the space to keep free); it can be negative. The
    /// next field is the same for a quarter of the reserve, below which the node stores no more
    /// batches.
    free_bytes_minus_half_reserve: i64,
    free_bytes_minus_quarter_reserve: i64,
}

fn bytes_to_keep_free(volume: &Volume) -> u64 {
    FREE_SPACE_RESERVE_BYTES_MAX.min(volume.total_bytes / 8)
}

impl RemainingSpace {
    fn from_volumes(volumes: &[Volume]) -> RemainingSpace {
        let free = |it: &Volume| i64::try_from(it.free_bytes).unwrap_or(i64::MAX);
        let above =
            |part| volumes.iter().map(|it| free(it) - bytes_to_keep_free(it) as i64 / part).min();
        let [bytes_until_exhausted, bytes_until_floor] =
            [2, 4].map(|part| above(part).unwrap_or(i64::MAX));
        let full = volumes.iter().find(|it| it.free_bytes < bytes_to_keep_free(it));
        RemainingSpace {
            dir_on_full_disk: full.map(|it| it.path.clone()),
            free_bytes_minus_half_reserve: bytes_until_exhausted,
            free_bytes_minus_quarter_reserve: bytes_until_floor,
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.free_bytes_minus_half_reserve < 0
    }

    pub(crate) fn bytes_available_for_appends(&self) -> u64 {
        if self.dir_on_full_disk.is_some() {
            0
        } else {
            self.free_bytes_minus_half_reserve.max(0) as u64
        }
    }

    /// Whether the node may store `bytes` from the leader. `is_needed_for_commit` means that the
    /// other nodes cannot commit without this one.
    fn can_store(&self, bytes: u64, is_needed_for_commit: bool) -> bool {
        bytes == 0
            || !self.is_exhausted()
            || (is_needed_for_commit && bytes as i64 <= self.free_bytes_minus_quarter_reserve)
    }

    fn consume(&mut self, bytes: u64) {
        self.free_bytes_minus_half_reserve -= bytes as i64;
        self.free_bytes_minus_quarter_reserve -= bytes as i64;
    }
}

/// This node's free disk space and, on a leader, the space budget for producers' appends.
///
/// A measurement of free space can be half a second old, and does not reflect the appends since
/// then. So it is converted to a *limit* on the running total of appended bytes: the total of the
/// appends that had completed before the measurement, plus the available bytes that it found.
#[derive(Default)]
pub(crate) struct DiskSpace {
    remaining: Mutex<RemainingSpace>,
    pub(crate) is_node_needed_for_commit: AtomicBool,
    /// The running total of the disk bytes of all admitted appends, including those in flight. The
    /// next field counts only the appends that have completed.
    admitted_append_bytes: AtomicU64,
    completed_append_bytes: AtomicU64,
    local_cumulative_bytes_limit: AtomicU64,
    majority_cumulative_bytes_limit: AtomicU64,
}

/// The disk space that is reserved for an append in flight. Dropping it counts the append as
/// completed.
pub(crate) struct SpaceReservation<'a>(&'a DiskSpace, u64);

impl Drop for SpaceReservation<'_> {
    fn drop(&mut self) {
        self.0.completed_append_bytes.fetch_add(self.1, Relaxed);
    }
}

/// Returns the disk space that a batch needs. A small batch is also stored in the Raft WAL, so it
/// counts twice.
fn disk_bytes_for_batch(len: usize) -> u64 {
    if len < WAL_BYPASS_BATCH_BYTES_MIN as usize { 2 * len as u64 } else { len as u64 }
}

/// Returns how high the running total of appended bytes may grow, given that `spare_bytes` of disk
/// space were available when the total was `completed`. Returns 0 if no space was available.
pub(crate) fn cumulative_append_bytes_limit(completed: u64, spare_bytes: u64) -> u64 {
    if spare_bytes == 0 { 0 } else { completed.saturating_add(spare_bytes) }
}

impl DiskSpace {
    /// Measures the file systems of `data` once, because the engine's repairs ask for space before
    /// the node has recovered and started its monitor.
    pub(crate) fn measured(data: &Path) -> DiskSpace {
        let remaining = RemainingSpace::from_volumes(&DiskMonitor::new(data).volumes.measure());
        DiskSpace { remaining: Mutex::new(remaining), ..DiskSpace::default() }
    }

    pub(crate) fn remaining(&self) -> RemainingSpace {
        lock(&self.remaining).clone()
    }

    pub(crate) fn set_majority_cumulative_bytes_limit(&self, limit: u64) {
        self.majority_cumulative_bytes_limit.store(limit, Relaxed);
    }

    pub(crate) fn completed_append_bytes(&self) -> u64 {
        self.completed_append_bytes.load(Relaxed)
    }

    /// Reserves disk space for an append of `len` bytes, if this node and a majority have enough.
    pub(crate) fn try_reserve_for_append(&self, len: usize) -> Option<SpaceReservation<'_>> {
        let limit = self
            .local_cumulative_bytes_limit
            .load(Relaxed)
            .min(self.majority_cumulative_bytes_limit.load(Relaxed));
        let add =
            |admitted| Some(admitted + disk_bytes_for_batch(len)).filter(|total| *total <= limit);
        self.admitted_append_bytes
            .fetch_update(Relaxed, Relaxed, add)
            .ok()
            .map(|_| SpaceReservation(self, disk_bytes_for_batch(len)))
    }

    pub(crate) fn try_reserve_for_repair(&self, bytes: u64) -> bool {
        let mut capacity = lock(&self.remaining);
        let fits = bytes as i64 <= capacity.free_bytes_minus_half_reserve;
        capacity.consume(if fits { bytes } else { 0 });
        fits
    }

    /// Waits until `bytes` from the leader may be stored, and accounts for them. It times out at
    /// the same time as the leader's request.
    pub(crate) async fn wait_and_reserve_space(&self, bytes: u64) -> io::Result<()> {
        let try_take = || {
            let mut capacity = lock(&self.remaining);
            let fits = capacity.can_store(bytes, self.is_node_needed_for_commit.load(Relaxed));
            capacity.consume(if fits { bytes } else { 0 });
            fits
        };
        let began = Instant::now();
        while !try_take() {
            if began.elapsed() >= IO_TIMEOUT {
                return Err(io::ErrorKind::StorageFull.into());
            }
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
        Ok(())
    }
}

/// The monitor of free disk space for one run of the node. Dropping it frees the ballast files,
/// which gives the next recovery space to work in.
pub(crate) struct DiskMonitor {
    volumes: Volumes,
    /// The ballast file of each volume. `None` means that the file system could not allocate it.
    ballast_files: HashMap<PathBuf, Option<OwnedFd>>,
}

impl DiskMonitor {
    /// Creates the monitor for the data directory `data`. The file system of the engine's journals
    /// is not measured, because journals do not grow.
    pub(crate) fn new(data: &Path) -> DiskMonitor {
        let dir = data.join(crate::DIRECTORY);
        let data = data.to_owned();
        let volumes = Volumes::new(vec![data.clone(), dir.join(WAL_DIRECTORY)], vec![data, dir]);
        DiskMonitor { volumes, ballast_files: HashMap::new() }
    }

    pub(crate) async fn measure(
        mut self,
        store: &Store,
        space: &DiskSpace,
    ) -> io::Result<DiskMonitor> {
        let completed = space.completed_append_bytes();
        let measure = move || {
            let volumes = self.volumes.measure();
            let mut held = std::mem::take(&mut self.ballast_files);
            for volume @ Volume { path, free_bytes, .. } in &volumes {
                let quarter = bytes_to_keep_free(volume) / 4;
                let new = || allocate_ballast(path, BALLAST_BYTES_MAX.min(quarter)).ok();
                let kept = held.remove(path).filter(|_| *free_bytes >= quarter);
                let ballast = kept.or_else(|| (*free_bytes >= 5 * quarter).then(new));
                self.ballast_files.extend(ballast.map(|it| (path.clone(), it)));
            }
            Ok((self, RemainingSpace::from_volumes(&volumes)))
        };
        let (monitor, mut capacity) = run_blocking(measure).await?;
        capacity.consume(store.state().bytes_not_yet_in_partitions());
        space.local_cumulative_bytes_limit.store(
            cumulative_append_bytes_limit(completed, capacity.bytes_available_for_appends()),
            Relaxed,
        );
        *lock(&space.remaining) = capacity;
        Ok(monitor)
    }

    /// Measures the free space periodically. Returns only on an error.
    pub(crate) async fn measure_periodically(
        mut self,
        store: &Store,
        space: &DiskSpace,
    ) -> io::Result<()> {
        loop {
            tokio::time::sleep(MEASURE_INTERVAL).await;
            self = self.measure(store, space).await?;
        }
    }
}

/// Allocates `bytes` in an unnamed file, so that closing the file or a crash frees the space.
fn allocate_ballast(dir: &Path, bytes: u64) -> io::Result<OwnedFd> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = rustix::fs::open(dir, flags, Mode::WUSR)?;
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_needed_for_commit_may_use_up_to_three_quarters_of_its_disk_reserve() {
        // The reserve is 100 bytes, and the batch has 10.
        let volume = |free_bytes| Volume { path: PathBuf::new(), free_bytes, total_bytes: 800 };
        for free in 0..200 {
            let capacity = RemainingSpace::from_volumes(&[800, free, 700].map(volume));
            assert_eq!(capacity.bytes_available_for_appends() > 0, free >= 100);
            let accepts = [false, true].map(|is_needed| capacity.can_store(10, is_needed));
            assert_eq!(accepts, [free >= 50, free >= 35], "{free}");
        }
    }

    #[test]
    fn a_repair_gets_the_free_space_before_the_monitor_has_started() {
        let data = tempfile::tempdir().unwrap();
        let space = DiskSpace::measured(data.path());
        assert!(space.try_reserve_for_repair(1 << 20));
        assert!(!space.try_reserve_for_repair(1 << 62));
    }

    #[test]
    fn an_append_keeps_its_disk_reservation_until_free_space_is_measured_after_it_completes() {
        let space =
            DiskSpace { local_cumulative_bytes_limit: u64::MAX.into(), ..DiskSpace::default() };
        let measure = |spare| {
            space.set_majority_cumulative_bytes_limit(cumulative_append_bytes_limit(
                space.completed_append_bytes(),
                spare,
            ))
        };
        measure(1000);
        let first = space.try_reserve_for_append(300).unwrap();
        measure(1000);
        assert!(space.try_reserve_for_append(300).is_none(), "the first is in flight");
        drop(first);
        assert!(
            space.try_reserve_for_append(300).is_none(),
            "the measurement is older than its completion"
        );
        measure(1000);
        assert!(space.try_reserve_for_append(300).is_some());
        measure(0);
        assert!(space.try_reserve_for_append(1).is_none());
    }
}
