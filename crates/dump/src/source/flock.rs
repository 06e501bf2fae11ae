//! Detects whether a process has locked a file. It reads /proc/locks, so it takes no lock itself.
//!
//! An engine holds an flock on each segment that it may still write or truncate. Trying the lock
//! would also work, but would hold it for a moment. An engine that started just then would fail to
//! lock its own file, and an inspector must never cause that.
//!
//! The table has every lock of the machine, so one reading serves many lookups. A file that was
//! locked after the reading is not listed. Such a file has been modified since, or is a segment that
//! a running engine has not sealed, and both count as [`FlockStatus::MaybeLocked`].

use std::cell::OnceCell;
use std::fs::{self, File};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_format::names::LOCK_FILE;
use corelog_format::{FileKind, parse_file_name};
use procfs::process::MountInfo;
use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};
use rustix::io::Errno;

use super::lock_table::{DeviceMajorMinor, LockTable};
use crate::scan::journal::directory::data_dir_of_journals;
use crate::scan::metadata_files::{data_dir_of_partition, read_manifest};

/// A reading is used for this many times as long as it took, which bounds its share of a command.
const REUSE_FACTOR: u32 = 20;
const REUSE_MIN: Duration = Duration::from_secs(1);
/// How far a file's modification time can lag behind the clock.
const FILE_TIME_LAG: Duration = Duration::from_millis(20);

/// Whether a process holds an flock on a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlockStatus {
    /// No process that is visible to this one has locked the file.
    Unlocked,
    /// A process has locked the file.
    Locked,
    /// No lock is listed, but there are signs of a process that writes the file.
    MaybeLocked,
    /// /proc/locks or the file's metadata could not be read completely. Treat the file as locked.
    Unknown,
}

/// Whether a process has an flock on `file`, which was opened at `path`.
///
/// Locks of processes outside this pid namespace are not listed, so they are not detected.
pub(crate) fn flock_status(file: &File, path: &Path) -> FlockStatus {
    let Ok(stat) = statx(file, "", AtFlags::EMPTY_PATH, statx_mask()) else {
        return FlockStatus::Unknown;
    };
    let dir = super::discover::parent_or_current_dir(path);
    let data_dir = data_dir_of_partition(dir).or_else(|| data_dir_of_journals(dir));
    let is_engine_running = data_dir.is_some_and(|it| engine_status(&it) == FlockStatus::Locked);
    let status = cache().look_up(&stat);
    match status {
        FlockStatus::Unknown if is_engine_running => FlockStatus::MaybeLocked,
        FlockStatus::Unlocked if is_engine_running && is_unsealed_segment(dir, path) => {
            FlockStatus::MaybeLocked
        }
        status => status,
    }
}

/// Whether the file at `path` is locked. The table is read again if the file is newer than the last
/// reading. A symbolic link is not followed, and a missing file is unlocked.
pub(crate) fn flock_status_at(path: &Path) -> FlockStatus {
    match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, statx_mask()) {
        Ok(stat) => cache().refresh_and_look_up(&stat),
        Err(Errno::NOENT) => FlockStatus::Unlocked,
        Err(_) => FlockStatus::Unknown,
    }
}

/// Whether an engine has the data directory open. It writes to its lock file when it starts, which
/// outdates an earlier reading.
pub(crate) fn engine_status(data_dir: &Path) -> FlockStatus {
    flock_status_at(&data_dir.join(LOCK_FILE))
}

/// Makes the next lookup read the table again. The public functions begin with this, because their
/// caller may have just closed an engine.
pub(crate) fn forget_locks() {
    cache().reading = None;
}

/// Whether `path` is a segment that is not known to precede the one with the durable mark.
fn is_unsealed_segment(dir: &Path, path: &Path) -> bool {
    let name = path.file_name().and_then(|name| parse_file_name(name.to_str()?));
    matches!(name, Some((first, FileKind::Log))
        if read_manifest(dir).value().is_none_or(|manifest| first >= manifest.mark.segment))
}

fn statx_mask() -> StatxFlags {
    StatxFlags::INO | StatxFlags::MNT_ID | StatxFlags::MTIME
}

fn cache() -> MutexGuard<'static, LockCache> {
    static CACHE: Mutex<LockCache> = Mutex::new(LockCache { reading: None });
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The latest reading of /proc/locks.
struct LockCache {
    reading: Option<Reading>,
}

impl LockCache {
    fn current(&mut self) -> &Reading {
        self.reading.take_if(|reading| reading.expires < Instant::now());
        self.reading.get_or_insert_with(Reading::take)
    }

    fn look_up(&mut self, stat: &Statx) -> FlockStatus {
        let reading = self.current();
        match reading.status_of(stat) {
            FlockStatus::Locked => FlockStatus::Locked,
            _ if was_modified_since(stat, reading.began) => FlockStatus::MaybeLocked,
            status => status,
        }
    }

    /// Reads the table again if the file is not listed and has been modified since the reading.
    fn refresh_and_look_up(&mut self, stat: &Statx) -> FlockStatus {
        self.reading.take_if(|reading| {
            reading.status_of(stat) != FlockStatus::Locked
                && was_modified_since(stat, reading.began - FILE_TIME_LAG)
        });
        self.current().status_of(stat)
    }
}

/// A modification time in the future is no sign of a writer.
fn was_modified_since(stat: &Statx, since: SystemTime) -> bool {
    let seconds = u64::try_from(stat.stx_mtime.tv_sec).unwrap_or(0);
    let modified = UNIX_EPOCH.checked_add(Duration::new(seconds, stat.stx_mtime.tv_nsec));
    modified.is_some_and(|modified| (since..=SystemTime::now()).contains(&modified))
}

struct Reading {
    table: LockTable,
    began: SystemTime,
    expires: Instant,
    /// The text of /proc/self/mountinfo, which is read only if a lock has a wanted inode number.
    mounts: OnceCell<String>,
}

impl Reading {
    fn take() -> Reading {
        let began = SystemTime::now();
        let start = Instant::now();
        let table = LockTable::read(|| File::open("/proc/locks"));
        let expires = Instant::now() + REUSE_MIN.max(REUSE_FACTOR * start.elapsed());
        Reading { table, began, expires, mounts: OnceCell::new() }
    }

    fn status_of(&self, stat: &Statx) -> FlockStatus {
        let inode = Inode {
            number: stat.stx_ino,
            device: (stat.stx_dev_major, stat.stx_dev_minor),
            mount_id: (stat.stx_mask & StatxFlags::MNT_ID.bits() != 0).then_some(stat.stx_mnt_id),
        };
        let read_mounts = || fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        match inode.is_listed_in(&self.table, || self.mounts.get_or_init(read_mounts).as_str()) {
            true => FlockStatus::Locked,
            false if self.table.is_complete => FlockStatus::Unlocked,
            false => FlockStatus::Unknown,
        }
    }
}

/// The values that identify a file.
#[derive(Debug, Clone, Copy)]
struct Inode {
    number: u64,
    /// The device that stat reports.
    device: DeviceMajorMinor,
    /// The mount id, which is not available before Linux 5.8.
    mount_id: Option<u64>,
}

impl Inode {
    /// Whether `table` lists a lock on this file. Different disks may have the same inode numbers,
    /// so the device must match too. If the mount's device is unknown, any lock on the inode number
    /// counts.
    fn is_listed_in<'a>(self, table: &LockTable, mounts: impl FnOnce() -> &'a str) -> bool {
        table.devices_with_flock(self.number).is_some_and(|devices| {
            devices.contains(&self.device)
                || (self.mount_id.and_then(|mount| device_of_mount(mounts(), mount)))
                    .is_none_or(|known| devices.contains(&known))
        })
    }
}

/// Returns the device number that /proc/locks uses for a mount. On btrfs it differs from the one
/// that stat reports. `mounts` is the text of a `mountinfo` file.
fn device_of_mount(mounts: &str, mount: u64) -> Option<DeviceMajorMinor> {
    let mut mounts = mounts.lines().flat_map(MountInfo::from_line);
    let device = mounts.find(|it| it.mnt_id.try_into() == Ok(mount))?.majmin;
    let (major, minor) = device.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_mount_id_is_resolved_to_its_device_number_from_mountinfo() {
        let mounts = "22 27 0:21 / /proc rw - proc proc rw\n27 1 254:0 / / rw - ext4 /dev/vda rw\n";
        assert_eq!(device_of_mount(mounts, 27), Some((254, 0)));
        assert_eq!(device_of_mount(mounts, 22), Some((0, 21)));
        assert_eq!(device_of_mount(mounts, 2), None);
        assert_eq!(device_of_mount("junk\n27\n27 1 x:y /\n", 27), None);
    }

    #[test]
    fn a_lock_on_the_same_inode_number_of_another_disk_is_ignored() {
        let locks = "1: FLOCK  ADVISORY  WRITE 708 fe:00:4294 0 EOF\n\
                     2: FLOCK  ADVISORY  READ 711 08:1f:4294 0 EOF\n";
        let mounts = "27 1 254:0 / / rw - ext4 /dev/vda rw\n\
                      31 1 8:16 / /b rw - ext4 /dev/sdb rw\n\
                      40 1 8:31 / /c rw - btrfs /dev/sdc rw\n";
        let table = LockTable::read(|| Ok(locks.as_bytes()));
        let is_listed = |device, mount_id| {
            Inode { number: 4294, device, mount_id }.is_listed_in(&table, || mounts)
        };
        assert!(is_listed((254, 0), Some(27)));
        assert!(!is_listed((8, 16), Some(31)));
        // On btrfs, stat reports the subvolume's device, but the lock has the file system's device.
        assert!(is_listed((0, 44), Some(40)));
        // If the mount is unknown, any lock on the inode number counts.
        assert!(is_listed((8, 16), None) && is_listed((8, 16), Some(99)));
        let alone = Inode { number: 4295, device: (254, 0), mount_id: Some(27) };
        assert!(!alone.is_listed_in(&table, || panic!("no lock has this number")));
    }

    #[test]
    fn an_flock_held_by_this_process_is_detected() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let file = named.as_file();
        let path = named.path();
        let statuses = || {
            forget_locks();
            [flock_status(file, path), flock_status_at(path)]
        };
        assert_eq!(statuses(), [FlockStatus::Unlocked; 2]);
        file.lock().unwrap();
        assert_eq!(statuses(), [FlockStatus::Locked; 2]);
        fs::remove_file(path).unwrap();
        assert_eq!(flock_status_at(path), FlockStatus::Unlocked);
    }

    /// A cache whose reading was taken before this call returns, and does not expire.
    fn filled_cache() -> LockCache {
        let expires = Instant::now() + Duration::from_secs(3600);
        let _no_churn = cache();
        LockCache { reading: Some(Reading { expires, ..Reading::take() }) }
    }

    fn stat(file: &File) -> Statx {
        statx(file, "", AtFlags::EMPTY_PATH, statx_mask()).unwrap()
    }

    #[test]
    fn one_reading_serves_all_lookups_and_a_later_write_makes_a_file_suspect() {
        let file = tempfile::tempfile().unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
        let mut cache = filled_cache();
        file.lock().unwrap();
        assert_eq!(cache.look_up(&stat(&file)), FlockStatus::Unlocked);
        assert_eq!(cache.refresh_and_look_up(&stat(&file)), FlockStatus::Unlocked);
        file.set_modified(SystemTime::now() + Duration::from_secs(3600)).unwrap();
        assert_eq!(cache.look_up(&stat(&file)), FlockStatus::Unlocked);
        file.set_modified(SystemTime::now()).unwrap();
        assert_eq!(cache.look_up(&stat(&file)), FlockStatus::MaybeLocked);
    }

    #[test]
    fn an_engine_that_starts_after_the_reading_is_detected() {
        let file = tempfile::tempfile().unwrap();
        let mut cache = filled_cache();
        file.lock().unwrap();
        file.set_modified(SystemTime::now()).unwrap();
        assert_eq!(cache.refresh_and_look_up(&stat(&file)), FlockStatus::Locked);
    }

    #[test]
    fn no_held_lock_is_missed_while_others_are_released() {
        // Other tests need a complete reading, so they wait.
        let _cache = cache();
        let locked_file = || {
            let file = tempfile::tempfile().unwrap();
            file.lock().unwrap();
            file
        };
        // The second table is longer than a page.
        for count in [1, 150] {
            let held: Vec<_> = (0..count).map(|_| locked_file()).collect();
            let inodes: Vec<_> = held.iter().map(|it| it.metadata().unwrap().ino()).collect();
            let count_missed = || {
                let table = LockTable::read(|| File::open("/proc/locks"));
                inodes.iter().filter(|it| table.devices_with_flock(**it).is_none()).count()
            };
            let missed = std::thread::scope(|scope| {
                let reader = scope.spawn(|| (0..50).map(|_| count_missed()).sum::<usize>());
                let others = Vec::from_iter((0..100).map(|_| locked_file()));
                while !reader.is_finished() {
                    others.iter().for_each(|other| other.unlock().unwrap());
                    others.iter().for_each(|other| other.lock().unwrap());
                }
                reader.join().unwrap()
            });
            assert_eq!(missed, 0, "of {count} locks");
        }
    }
}
