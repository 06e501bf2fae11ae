//! Small per-test file systems, backed by image files and mounted through loop devices. Needs root.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::mount::UnmountFlags;

use crate::wait::until;

/// A guard that unmounts its file systems and detaches their loop device when it is dropped.
pub struct MountGuard {
    /// Each mount point and the command that mounts it, in the order of mounting.
    mount_points_and_commands: Vec<(PathBuf, Vec<String>)>,
    loop_device: Option<String>,
}

impl MountGuard {
    /// Runs `command` with `point` as its last argument.
    fn mount(&mut self, command: &[&str], point: &Path) {
        fs::create_dir_all(point).expect("the target is writable");
        run_command(Command::new(command[0]).args(&command[1..]).arg(point));
        self.mount_points_and_commands
            .push((point.to_owned(), command.iter().map(ToString::to_string).collect()));
    }

    /// Unmounts everything and mounts it again, which replays the file system's journal. Waits for
    /// files that the kernel has not closed yet.
    pub fn remount(&self) {
        for (point, _) in self.mount_points_and_commands.iter().rev() {
            let unmount = || rustix::mount::unmount(point, UnmountFlags::empty());
            let obstacle = || unmount().err().map(|error| (error, files_open_under(point)));
            until("an unmount", obstacle, Option::is_none);
        }
        for (point, command) in &self.mount_points_and_commands {
            run_command(Command::new(&command[0]).args(&command[1..]).arg(point));
        }
    }

    /// Shuts down the ext4 or XFS on the loop device without a flush, so that unsynced data is
    /// lost.
    pub fn cut_power(&self) {
        run_command(
            Command::new("xfs_io")
                .args(["-x", "-c", "shutdown"])
                .arg(&self.mount_points_and_commands[0].0),
        );
    }

    /// Aborts the journal of the ext4 on the loop device. It is then read-only, as after an error, until
    /// [`MountGuard::remount`].
    pub fn abort_ext4_journal(&self) {
        run_command(
            Command::new("mount")
                .args(["-o", "remount,abort"])
                .arg(&self.mount_points_and_commands[0].0),
        );
    }

    /// The numbers of reads, writes and flushes that the loop device has completed.
    pub fn read_write_flush_counts(&self) -> [u64; 3] {
        let name = self.loop_device.as_ref().expect("there is a loop device").replace("/dev/", "");
        let stat = fs::read_to_string(format!("/sys/block/{name}/stat")).expect("there is /sys");
        let fields: Vec<_> = stat.split_whitespace().collect();
        [0, 4, 15].map(|field| fields[field].parse().expect("it is a counter"))
    }
}

/// Files below `point` that this process has open.
fn files_open_under(point: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir("/proc/self/fd").expect("there is /proc");
    let links = entries.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    links.filter(|path| path.starts_with(point)).collect()
}

impl Drop for MountGuard {
    fn drop(&mut self) {
        // Unmount lazily, because a failed test may still have files open.
        for (point, _) in self.mount_points_and_commands.iter().rev() {
            let _ = Command::new("umount").arg("-l").arg(point).status();
        }
        if let Some(device) = &self.loop_device {
            let _ = Command::new("losetup").arg("-d").arg(device).status();
        }
    }
}

/// Runs a program to completion and returns its trimmed standard output.
pub fn run_command(command: &mut Command) -> String {
    let done = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "this test needs root and loop devices: {command:?}: {text}");
    String::from_utf8_lossy(&done.stdout).trim().to_owned()
}

/// Creates an ext4 of `mib` MiB under `dir`. Returns its mount point and guard.
pub fn mount_ext4(dir: &Path, mib: u64) -> (PathBuf, MountGuard) {
    let (point, mounted) = mount_with_sector_size(dir, "ext4", &["-m", "0"], mib, 512);
    (point, mounted)
}

/// Creates a file system of type `kind` and `mib` MiB under `dir`, on a device with sectors of
/// `sector` bytes. `options` are passed to mkfs. Returns its mount point and guard.
pub fn mount_with_sector_size(
    dir: &Path,
    kind: &str,
    options: &[&str],
    mib: u64,
    sector: u32,
) -> (PathBuf, MountGuard) {
    let image = dir.join("image");
    let point = dir.join("disk");
    fs::create_dir_all(dir).expect("the target is writable");
    let file = File::create(&image).expect("the image can be created");
    file.set_len(mib << 20).expect("it is sparse");
    let size = sector.to_string();
    let mut losetup = Command::new("losetup");
    let device =
        run_command(losetup.args(["--find", "--show", "--sector-size", &size]).arg(&image));
    let mut mounted =
        MountGuard { mount_points_and_commands: Vec::new(), loop_device: Some(device.clone()) };
    run_command(Command::new(format!("mkfs.{kind}")).arg("-q").args(options).arg(&device));
    mounted.mount(&["mount", "-t", kind, &device], &point);
    (point, mounted)
}

/// Mounts a tmpfs under `dir`. Returns its mount point and guard.
pub fn mount_tmpfs(dir: &Path, mib: u64) -> (PathBuf, MountGuard) {
    let point = dir.join("disk");
    let mut mounted = MountGuard { mount_points_and_commands: Vec::new(), loop_device: None };
    mounted.mount(&["mount", "-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"], &point);
    (point, mounted)
}

/// Mounts an overlayfs on a new ext4 under `dir`. Returns its mount point, and a guard for both
/// mounts.
pub fn mount_overlay(dir: &Path, mib: u64) -> (PathBuf, MountGuard) {
    mount_overlay_on_ext4(dir, mib, &["mount", "-t", "overlay", "overlay"])
}

/// Like [`mount_overlay`], with fuse-overlayfs.
pub fn mount_fuse_overlay(dir: &Path, mib: u64) -> (PathBuf, MountGuard) {
    mount_overlay_on_ext4(dir, mib, &["fuse-overlayfs"])
}

fn mount_overlay_on_ext4(dir: &Path, mib: u64, command: &[&str]) -> (PathBuf, MountGuard) {
    let (below, mut mounted) =
        mount_with_sector_size(dir, "ext4", &["-m", "0", "-O", "has_journal"], mib, 512);
    let layers = ["lower", "upper", "work"].map(|name| {
        fs::create_dir(below.join(name)).expect("it is writable");
        format!("{name}dir={}", below.join(name).display())
    });
    run_command(Command::new("sync").arg("-f").arg(&below));
    let point = dir.join("overlay");
    mounted.mount(&[command, &["-o", &layers.join(",")]].concat(), &point);
    (point, mounted)
}

/// Creates the file `path` and writes to it until its file system is full.
pub fn fill_free_space(path: &Path) {
    let mut file = File::create(path).expect("the file system has an inode left");
    for chunk in [1 << 20, 4096] {
        let bytes = vec![1; chunk];
        while file.write_all(&bytes).is_ok() {}
    }
    // Flushing the buffered data may also fail for lack of space.
    let _ = file.sync_all();
}

/// Makes `file` immutable, or mutable again. The kernel then refuses writes even through handles
/// that are already open.
pub fn set_immutable(file: &Path, immutable: bool) {
    run_command(Command::new("chattr").arg(if immutable { "+i" } else { "-i" }).arg(file));
}
