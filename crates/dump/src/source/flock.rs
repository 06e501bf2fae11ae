//! Detects whether a process has locked a file. It reads /proc/locks, so it takes no lock itself.
//!
//! An engine holds an flock on each segment that it may still write or truncate. Trying the lock
//! would also work, but would hold it for a moment. An engine that started just then would fail to
//! lock its own file, and an inspector must never cause that.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};
use rustix::io::Errno;

/// Whether a process holds an flock on a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlockStatus {
    /// No process that is visible to this one has locked the file.
    Unlocked,
    /// A process has locked the file.
    Locked,
    /// /proc/locks or the file's metadata is unreadable. Treat the file as locked.
    Unknown,
}

/// Whether a process has an flock on this file.
///
/// Locks of processes outside this pid namespace are not listed, so they are not detected.
pub(crate) fn flock_status(file: &File) -> FlockStatus {
    look_up_lock(statx(file, "", AtFlags::EMPTY_PATH, statx_mask()))
}

/// Like [`flock_status`], for a path. A symbolic link is not followed, and a missing file is
/// unlocked.
pub(crate) fn flock_status_at(path: &Path) -> FlockStatus {
    look_up_lock(match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, statx_mask()) {
        Err(Errno::NOENT) => return FlockStatus::Unlocked,
        stat => stat,
    })
}

fn statx_mask() -> StatxFlags {
    StatxFlags::INO | StatxFlags::MNT_ID
}

fn look_up_lock(stat: Result<Statx, Errno>) -> FlockStatus {
    let (Ok(stat), Ok(locks)) = (stat, read_proc_locks()) else {
        return FlockStatus::Unknown;
    };
    let inode = Inode {
        number: stat.stx_ino,
        device: (stat.stx_dev_major, stat.stx_dev_minor),
        mount_id: (stat.stx_mask & StatxFlags::MNT_ID.bits() != 0).then_some(stat.stx_mnt_id),
    };
    let mounts = || fs::read_to_string("/proc/self/mountinfo").ok();
    if inode.is_listed_in_proc_locks(&locks, mounts) {
        FlockStatus::Locked
    } else {
        FlockStatus::Unlocked
    }
}

/// Returns the text of /proc/locks, in which a lock may be listed more than once.
///
/// One read returns a consistent part of the table, of up to a page. The next one resumes at an
/// index, so it skips an entry for each earlier lock that was released meanwhile. A long table is
/// therefore read twice, with the boundaries half a page apart.
fn read_proc_locks() -> io::Result<String> {
    const PAGE_BYTES: usize = 4096;
    let append_table = |text: &mut Vec<u8>, first_read_bytes: usize| {
        let (mut file, mut page) = (File::open("/proc/locks")?, [0; PAGE_BYTES]);
        let mut len = file.read(&mut page[..first_read_bytes])?;
        while len > 0 {
            text.extend_from_slice(&page[..len]);
            len = file.read(&mut page)?;
        }
        io::Result::Ok(())
    };
    let mut text = Vec::new();
    append_table(&mut text, PAGE_BYTES)?;
    if text.len() > PAGE_BYTES / 2 {
        append_table(&mut text, PAGE_BYTES / 2)?;
    }
    String::from_utf8(text).map_err(io::Error::other)
}

/// The major and minor number of a device.
type DeviceMajorMinor = (u32, u32);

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
    /// Whether the text of /proc/locks lists a lock on this file. Different disks may have the same
    /// inode numbers, so the device must match too. If the mount's device is unknown, any lock on
    /// the inode number counts.
    fn is_listed_in_proc_locks(self, locks: &str, mounts: impl FnOnce() -> Option<String>) -> bool {
        let mut devices = devices_with_flock(locks, self.number).peekable();
        // Usually no lock has this inode number, and the mount table need not be read.
        if devices.peek().is_none() {
            return false;
        }
        let known = self.mount_id.and_then(|mount| device_of_mount(&mounts()?, mount));
        devices.any(|device| known.is_none_or(|known| device == known || device == self.device))
    }
}

/// Returns the devices on which /proc/locks lists a held flock for this inode number. A line reads
/// `1: FLOCK ADVISORY WRITE 708 fe:00:4294 0 EOF`, with the device in hexadecimal. A waiter has
/// `->` after `1:` and is skipped.
fn devices_with_flock(locks: &str, inode: u64) -> impl Iterator<Item = DeviceMajorMinor> {
    locks.lines().filter_map(move |line| {
        let mut words = line.split_ascii_whitespace().skip(1);
        if words.next() != Some("FLOCK") {
            return None;
        }
        let file_id = words.find(|word| word.matches(':').count() == 2)?;
        let (device, number) = file_id.rsplit_once(':')?;
        let (major, minor) = device.split_once(':')?;
        let hex = |text| u32::from_str_radix(text, 16).ok();
        (number.parse() == Ok(inode)).then_some((hex(major)?, hex(minor)?))
    })
}

/// Returns the device number that /proc/locks uses for a mount. On btrfs it differs from the one
/// that stat reports. A line of `mounts` reads `27 1 254:0 / / rw,relatime - ext4 /dev/vda rw`.
fn device_of_mount(mounts: &str, mount: u64) -> Option<DeviceMajorMinor> {
    mounts.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        if words.next()?.parse() != Ok(mount) {
            return None;
        }
        let (major, minor) = words.nth(1)?.split_once(':')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    const SAMPLE_PROC_LOCKS: &str = "1: FLOCK  ADVISORY  WRITE 708 fe:00:4294 0 EOF\n\
                         2: POSIX  ADVISORY  WRITE 709 fe:00:5000 0 EOF\n\
                         3: -> FLOCK  ADVISORY  WRITE 710 fe:00:6000 0 EOF\n\
                         4: FLOCK  ADVISORY  READ 711 08:1f:4294 0 EOF\n";

    #[test]
    fn only_held_flocks_on_the_inode_are_matched() {
        let devices = |locks, inode| devices_with_flock(locks, inode).collect::<Vec<_>>();
        assert_eq!(devices(SAMPLE_PROC_LOCKS, 4294), [(254, 0), (8, 31)]);
        assert_eq!(devices(SAMPLE_PROC_LOCKS, 429), [], "a prefix of an inode number");
        assert_eq!(devices(SAMPLE_PROC_LOCKS, 5000), [], "a POSIX lock, not an flock");
        assert_eq!(devices(SAMPLE_PROC_LOCKS, 6000), [], "a waiter");
        assert!(devices("", 1).is_empty() && devices("junk\n:::\n1: FLOCK 1:2\n", 1).is_empty());
    }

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
        const SAMPLE_MOUNTINFO: &str = "27 1 254:0 / / rw - ext4 /dev/vda rw\n\
                              31 1 8:16 / /b rw - ext4 /dev/sdb rw\n\
                              40 1 8:31 / /c rw - btrfs /dev/sdc rw\n";
        let is_listed = |device, mount| {
            Inode { number: 4294, device, mount_id: mount }
                .is_listed_in_proc_locks(SAMPLE_PROC_LOCKS, || Some(SAMPLE_MOUNTINFO.to_owned()))
        };
        assert!(is_listed((254, 0), Some(27)));
        assert!(!is_listed((8, 16), Some(31)));
        // On btrfs, stat reports the subvolume's device, but the lock has the file system's device.
        assert!(is_listed((0, 44), Some(40)));
        // If the mount is unknown, any lock on the inode number counts.
        assert!(is_listed((8, 16), None) && is_listed((8, 16), Some(99)));
        let alone = Inode { number: 4295, device: (254, 0), mount_id: Some(27) };
        assert!(
            !alone.is_listed_in_proc_locks(SAMPLE_PROC_LOCKS, || panic!("no lock has this number"))
        );
    }

    #[test]
    fn no_held_lock_is_missed_while_others_are_released() {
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
                let locks = read_proc_locks().unwrap();
                inodes.iter().filter(|it| !locks.contains(&format!(":{it} "))).count()
            };
            let missed = std::thread::scope(|scope| {
                let reader = scope.spawn(|| (0..200).map(|_| count_missed()).sum::<usize>());
                let other = locked_file();
                while !reader.is_finished() {
                    other.unlock().unwrap();
                    other.lock().unwrap();
                }
                reader.join().unwrap()
            });
            assert_eq!(missed, 0, "of {count} locks");
        }
    }

    #[test]
    fn an_flock_held_by_this_process_is_detected() {
        let name = format!("corelog-dump-live-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        let file = fs::File::create(&path).expect("a temporary file");
        assert_eq!(
            (flock_status(&file), flock_status_at(&path)),
            (FlockStatus::Unlocked, FlockStatus::Unlocked)
        );
        rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).expect("flock");
        assert_eq!(
            (flock_status(&file), flock_status_at(&path)),
            (FlockStatus::Locked, FlockStatus::Locked)
        );
        drop(file);
        fs::remove_file(&path).expect("removed");
        assert_eq!(flock_status_at(&path), FlockStatus::Unlocked);
    }
}
