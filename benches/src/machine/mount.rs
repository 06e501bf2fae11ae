//! The file system that holds a directory: its mount, options, free space and O_DIRECT alignment.

use std::fs;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statvfs, statx};

use super::kernel_files::read_trimmed;

/// The mount that holds a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mount {
    /// The file system type, such as `ext4` or `xfs`.
    pub(crate) fs_type: String,
    /// The mount options and then the file system's options, as the kernel lists them.
    pub(crate) options: String,
    /// The mounted device or other source, such as `/dev/vda`.
    pub(crate) source: String,
}

impl Mount {
    /// The mount that holds `dir`, after following symbolic links.
    pub(crate) fn find_for_dir(dir: &Path) -> Option<Mount> {
        let dir = fs::canonicalize(dir).ok()?;
        let stat = statx(CWD, &dir, AtFlags::empty(), StatxFlags::BASIC_STATS).ok()?;
        let mountinfo = fs::read_to_string("/proc/self/mountinfo").ok()?;
        find_mount(&mountinfo, (stat.stx_dev_major, stat.stx_dev_minor), &dir)
    }

    /// The warning for a file system that keeps its files in memory.
    pub(crate) fn ram_backed_warning(&self) -> Option<String> {
        matches!(self.fs_type.as_str(), "tmpfs" | "ramfs" | "devtmpfs").then(|| {
            format!(
                "The directory is on {}, which is memory: no disk is measured and nothing is \
                 durable. Point --dir at a disk.",
                self.fs_type
            )
        })
    }
}

/// The capacity and free space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    pub(crate) total_bytes: u64,
    /// The free space available to unprivileged users.
    pub(crate) available_bytes: u64,
}

impl DiskSpace {
    /// Returns the percentage of the capacity that is not available.
    pub(crate) fn used_percent(&self) -> f64 {
        let used = self.total_bytes.saturating_sub(self.available_bytes);
        if self.total_bytes == 0 { 0.0 } else { used as f64 / self.total_bytes as f64 * 100.0 }
    }
}

/// The alignment that O_DIRECT requires, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirectIoAlignment {
    /// The alignment of file positions and lengths.
    pub(crate) file_offset_alignment: u64,
    /// The alignment of buffer addresses.
    pub(crate) buffer_alignment: u64,
}

/// Finds the mount that contains `dir`, preferring a mount of device `number`. File systems such as
/// btrfs report a device number that differs from their mount's. In that case, the longest mount
/// point that contains `dir` is chosen.
fn find_mount(mountinfo: &str, number: (u32, u32), dir: &Path) -> Option<Mount> {
    let wanted = format!("{}:{}", number.0, number.1);
    let candidates = mountinfo.lines().filter_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let left: Vec<&str> = left.split(' ').collect();
        let right: Vec<&str> = right.split(' ').collect();
        // The fields of a line: id parent major:minor root mount-point options [optional..] - type
        // source super-options
        let device = left.get(2)?;
        let point = left.get(4)?;
        let options = left.get(5)?;
        let point = point.replace("\\040", " ");
        let holds_dir = dir.starts_with(&point);
        let mount = Mount {
            fs_type: (*right.first()?).to_owned(),
            source: (*right.get(1)?).to_owned(),
            options: format!("{options};{}", right.get(2)?),
        };
        holds_dir.then_some(((*device == wanted, point.len()), mount))
    });
    candidates.max_by_key(|(rank, _)| *rank).map(|(_, mount)| mount)
}

/// Whether the ext4 file system that holds `dir` has a journal, according to the sysfs at `sys`.
/// Returns `None` for another file system, or if sysfs does not report it.
pub(super) fn has_ext4_journal(sys: &Path, dir: &Path) -> Option<bool> {
    let device = fs::read_link(sys.join(sysfs_device_link(dir)?)).ok()?;
    let task = read_trimmed(sys.join("fs/ext4").join(device.file_name()?).join("journal_task"))?;
    if task == "<none>" { Some(false) } else { task.parse::<u32>().is_ok().then_some(true) }
}

/// Returns the path, relative to sysfs, of the link to the disk or partition that holds `dir`.
fn sysfs_device_link(dir: &Path) -> Option<String> {
    let stat = statx(CWD, dir, AtFlags::empty(), StatxFlags::BASIC_STATS).ok()?;
    Some(format!("dev/block/{}:{}", stat.stx_dev_major, stat.stx_dev_minor))
}

pub(super) fn disk_space(dir: &Path) -> Option<DiskSpace> {
    let stat = statvfs(dir).ok()?;
    Some(DiskSpace {
        total_bytes: stat.f_blocks.checked_mul(stat.f_frsize)?,
        available_bytes: stat.f_bavail.checked_mul(stat.f_frsize)?,
    })
}

/// Returns the O_DIRECT alignment. `statx` reports it only for files, so this queries an existing
/// file in `dir`.
pub(super) fn direct_io_alignment(dir: &Path) -> Option<DirectIoAlignment> {
    let mut entries = fs::read_dir(dir).ok()?.filter_map(Result::ok);
    let file = entries.find(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))?;
    let stat = statx(CWD, file.path(), AtFlags::empty(), StatxFlags::DIOALIGN).ok()?;
    let is_known = StatxFlags::from_bits_retain(stat.stx_mask).contains(StatxFlags::DIOALIGN);
    (is_known && stat.stx_dio_offset_align > 0).then(|| DirectIoAlignment {
        file_offset_alignment: u64::from(stat.stx_dio_offset_align),
        buffer_alignment: u64::from(stat.stx_dio_mem_align),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTINFO: &str = "\
22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw,discard
30 22 0:24 / /dev/shm rw,nosuid - tmpfs tmpfs rw,size=24684096k
31 22 0:40 /sub /data rw,noatime - btrfs /dev/vdb rw,space_cache=v2
32 22 259:3 / /data/with\\040space rw - xfs /dev/nvme0n1p3 rw";

    #[test]
    fn a_directory_is_matched_to_the_mount_that_contains_it() {
        let find = |number, dir| find_mount(MOUNTINFO, number, Path::new(dir)).unwrap();
        let root = find((254, 0), "/srv/x");
        assert_eq!((root.fs_type.as_str(), root.source.as_str()), ("ext4", "/dev/vda"));
        assert_eq!(root.options, "rw,relatime;rw,discard");
        // On btrfs, the directory's device number does not appear in mountinfo.
        assert_eq!(find((0, 41), "/data/x").fs_type, "btrfs");
        assert_eq!(find((259, 3), "/data/with space/x").fs_type, "xfs");
        // `/database` shares a prefix with the mount point `/data`, but is not below it.
        assert_eq!(find((254, 0), "/database").fs_type, "ext4");
        assert_eq!(super::find_mount("", (1, 2), Path::new("/")), None);
    }

    #[test]
    fn whether_ext4_has_a_journal_is_read_from_sysfs() {
        let temp_dir = crate::work_dir::tests::test_dir("machine-journal");
        let dir = temp_dir.path();
        let sys = temp_dir.path().join("sys");
        for folder in ["dev/block", "fs/ext4/sda2"] {
            fs::create_dir_all(sys.join(folder)).unwrap();
        }
        let link = sys.join(sysfs_device_link(dir).unwrap());
        std::os::unix::fs::symlink("../../block/sda/sda2", link).unwrap();
        assert_eq!(has_ext4_journal(&sys, dir), None);
        // `journal_task` holds the PID of the journal's thread, which reads as 0 inside a PID
        // namespace.
        for (task, expected) in [("<none>\n", Some(false)), ("0\n", Some(true)), ("?\n", None)] {
            fs::write(sys.join("fs/ext4/sda2/journal_task"), task).unwrap();
            assert_eq!(has_ext4_journal(&sys, dir), expected, "{task}");
        }
        fs::remove_dir_all(sys).unwrap();
    }

    #[test]
    fn disk_usage_is_zero_percent_if_the_capacity_is_zero_or_below_the_free_space() {
        let space = |total_bytes, available_bytes| DiskSpace { total_bytes, available_bytes };
        assert_eq!(space(0, 0).used_percent(), 0.0);
        assert_eq!(space(200, 50).used_percent(), 75.0);
        assert_eq!(space(1, 2).used_percent(), 0.0);
    }
}
