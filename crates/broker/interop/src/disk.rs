//! A separate ext4 file system for a broker, which can lose power and be filled. Needs root.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_io::sim::Rng;
use corelog_testkit::block::BlockDevice;

use crate::disk_write_cache::{DEVICE_BYTES, SECTOR_BYTES, WriteCachedDiskImage};

/// The environment variable that is set once the program runs in its own mount namespace.
const IN_MOUNT_NAMESPACE_ENV_VAR: &str = "CORELOG_FAULTS_APART";

/// Re-executes this program in a private mount namespace, unless it is already in one. `unshare`
/// stays alive as the parent, so the namespace outlives this process. This process serves the
/// simulated disks' I/O, so it must not be the one whose exit unmounts them.
pub fn enter_mount_namespace() -> Result<(), String> {
    if std::env::var_os(IN_MOUNT_NAMESPACE_ENV_VAR).is_some() {
        return Ok(());
    }
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--propagation", "private", "--kill-child", "--"]);
    unshare.arg(std::env::current_exe().unwrap()).args(std::env::args_os().skip(1));
    Err(format!("unshare: {}", unshare.env(IN_MOUNT_NAMESPACE_ENV_VAR, "1").exec()))
}

/// A mounted file system. Its image stays when this is dropped.
pub struct SimulatedDisk {
    mount_point: PathBuf,
    medium: WriteCachedDiskImage,
    device: BlockDevice,
}

impl SimulatedDisk {
    /// Creates a file system in an image file next to `point`, and mounts it on `point`.
    pub fn new(point: &Path) -> Result<SimulatedDisk, String> {
        let image = point.with_extension("img");
        let fuse = point.with_extension("fuse");
        for directory in [point, &fuse] {
            fs::create_dir_all(directory).unwrap();
        }
        let file = File::create_new(&image).unwrap();
        file.set_len(DEVICE_BYTES).unwrap();
        let mut mkfs = Command::new("mkfs.ext4");
        mkfs.args(["-q", "-b", "4096", "-m", "0", "-J", "size=16"]);
        run_command(mkfs.args(["-E", "lazy_itable_init=0,lazy_journal_init=0"]).arg(&image))?;
        let medium = WriteCachedDiskImage::new(file);
        let device = mount(&medium, point)?;
        Ok(SimulatedDisk { mount_point: point.to_owned(), medium, device })
    }

    /// Loses unsynced data. The disk still completes requests, so a broker on it continues to
    /// acknowledge sends that will not survive.
    pub fn cut_power(&self, random: &mut Rng) {
        self.medium.cut_power(random);
    }

    /// Remounts the file system with the data that survived the power cut. The node must not be
    /// running.
    pub fn restore_power(&mut self) -> Result<(), String> {
        self.device.detach().map_err(|error| error.to_string())?;
        self.medium.restore_power();
        self.device = mount(&self.medium, &self.mount_point)?;
        Ok(())
    }

    /// Allocates all free space.
    pub fn fill(&self) {
        // The disk may already be full.
        let Ok(file) = File::options().create(true).append(true).open(self.filler_path()) else {
            return;
        };
        let mut end = file.metadata().unwrap().len() as i64;
        for step in [64 << 20, 1 << 20, SECTOR_BYTES as i64] {
            // SAFETY: no memory is passed, and the descriptor is open.
            while unsafe { libc::fallocate(file.as_raw_fd(), 0, end, step) } == 0 {
                end += step;
            }
        }
    }

    /// Allocates all free space except `bytes`.
    pub fn fill_leaving_free(&self, bytes: u64) {
        let taken = self.filler_path().metadata().map_or(0, |filler| filler.len());
        let len = taken + self.free_and_total_bytes().0.saturating_sub(bytes);
        run_command(
            Command::new("fallocate")
                .arg(format!("--length={}", len.max(1)))
                .arg(self.filler_path()),
        )
        .unwrap();
    }

    /// The free and the total bytes.
    pub fn free_and_total_bytes(&self) -> (u64, u64) {
        let printed =
            run_command(Command::new("stat").args(["-f", "-c", "%a %b %S"]).arg(&self.mount_point))
                .unwrap();
        let numbers: Vec<u64> = printed.split(' ').map(|it| it.parse().unwrap()).collect();
        (numbers[0] * numbers[2], numbers[1] * numbers[2])
    }

    /// Undoes [`SimulatedDisk::fill`] and [`SimulatedDisk::fill_leaving_free`], durably.
    pub fn remove_filler_file(&self) {
        if fs::remove_file(self.filler_path()).is_ok() {
            File::open(&self.mount_point).unwrap().sync_all().unwrap();
        }
    }

    /// Whether the disk has been filled.
    pub fn is_full(&self) -> bool {
        self.filler_path().exists()
    }

    /// Makes changes to a stopped node's files durable.
    pub fn sync(&self) -> Result<(), String> {
        run_command(Command::new("sync").arg("--file-system").arg(&self.mount_point)).map(drop)
    }

    fn filler_path(&self) -> PathBuf {
        self.mount_point.join("filler")
    }
}

fn mount(medium: &WriteCachedDiskImage, point: &Path) -> Result<BlockDevice, String> {
    BlockDevice::attach(medium.clone(), &point.with_extension("fuse"))
        .and_then(|mut device| device.mount(&["-t", "ext4"], point).map(|()| device))
        .map_err(|error| error.to_string())
}

/// Runs a program to completion and returns its standard output.
pub fn run_command(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if !output.status.success() {
        let printed = [output.stdout, output.stderr].concat();
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&printed).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
