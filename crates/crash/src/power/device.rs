//! Attaches a recorded device as a loop device, and creates and mounts file systems on it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_testkit::block::BlockDevice;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::image::DiskImage;
use super::machine::{HarnessError, run_command};
use super::recording_device::{DeviceRecording, RecordingDevice};

/// The UUID of every XFS file system created here. XFS stores the UUID in each metadata block, so a
/// write that contains it is recognized as metadata.
const XFS_UUID: &str = "636f7265-6c6f-672d-706f-776572637574";
const XFS_UUID_BYTES: &[u8; 16] = b"corelog-powercut";

/// A file system that the kernel brings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub enum FileSystem {
    /// With a small journal, so that it goes round often.
    Ext4,
    /// The smallest that mkfs.xfs makes.
    Xfs,
}

impl FileSystem {
    /// Returns the file system's name for mount(8).
    pub fn name(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "ext4",
            FileSystem::Xfs => "xfs",
        }
    }

    /// Returns the name of the program that creates this file system.
    pub fn mkfs_program(self) -> &'static str {
        match self {
            FileSystem::Ext4 => "mkfs.ext4",
            FileSystem::Xfs => "mkfs.xfs",
        }
    }

    /// Whether the file system tolerates the write of `bytes` at `at` being torn into sectors.
    ///
    /// XFS relies on atomic writes of its metadata blocks: it takes a new header to mean that the
    /// whole block is new, and refuses to mount (Linux 6.18: "Metadata CRC error"). ext4 repairs
    /// torn blocks from its journal, except for the superblock (bytes 1024 to 2047, two sectors),
    /// whose checksum is verified before the replay (Linux 6.18: "invalid superblock checksum").
    pub fn tolerates_torn_write(self, at: u64, bytes: &[u8]) -> bool {
        match self {
            FileSystem::Ext4 => at >= 2048,
            FileSystem::Xfs => {
                !bytes.windows(XFS_UUID_BYTES.len()).any(|window| window == XFS_UUID_BYTES)
            }
        }
    }

    fn device_bytes(self) -> u64 {
        match self {
            FileSystem::Ext4 => 256 << 20,
            FileSystem::Xfs => 300 << 20,
        }
    }

    /// Returns the image of a device with a newly created file system.
    ///
    /// # Errors
    /// A step failed on this host. The error names the step.
    pub fn create_image(self, work: &Path) -> Result<DiskImage, HarnessError> {
        let device = RecordedLoopDevice::attach(DiskImage::new(self.device_bytes()), work, 0)?;
        let mut command = Command::new(self.mkfs_program());
        match self {
            // Disable lazy initialization, so that the kernel does not write inode tables or the
            // journal in the background after mounting.
            FileSystem::Ext4 => command
                .args(["-q", "-F", "-b", "4096", "-m", "0", "-J", "size=4"])
                .args(["-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0"]),
            FileSystem::Xfs => {
                command.args(["-q", "-f", "-K", "-m"]).arg(format!("uuid={XFS_UUID}"))
            }
        };
        run_command(command.arg(device.block.device_path()))?;
        device.detach()
    }
}

/// An attached, recorded loop device, and the file system mounted on it.
#[derive(Debug)]
pub struct RecordedLoopDevice {
    /// Declared first, so that it is unmounted before `dir` is removed.
    block: BlockDevice,
    recording: DeviceRecording,
    dir: TempDir,
}

impl RecordedLoopDevice {
    /// Attaches a device that holds `image`, with its mount points below `work`.
    ///
    /// # Errors
    /// The directories, the FUSE mount or the loop device cannot be set up.
    pub fn attach(
        image: DiskImage,
        work: &Path,
        seed: u64,
    ) -> Result<RecordedLoopDevice, HarnessError> {
        let dir = tempfile::Builder::new().prefix("device-").tempdir_in(work);
        let dir = dir.map_err(|error| HarnessError::new("make a directory", work, &error))?;
        let fuse = dir.path().join("fuse");
        let point = dir.path().join("disk");
        for made in [&fuse, &point] {
            fs::create_dir(made).map_err(|error| HarnessError::new("make", made, &error))?;
        }
        let failed = |error| HarnessError::new("start the recorder of", &fuse, &error);
        let (recorder, recording) = RecordingDevice::new(image, seed).map_err(failed)?;
        Ok(RecordedLoopDevice { block: BlockDevice::attach(recorder, &fuse)?, recording, dir })
    }

    /// Mounts the device's file system, which replays the file system's journal. Returns the mount
    /// point.
    ///
    /// # Errors
    /// The kernel rejects the file system. The kernel log gives the reason.
    pub fn mount(&mut self, fs: FileSystem) -> Result<PathBuf, HarnessError> {
        let point = self.dir.path().join("disk");
        let mut arguments = vec!["-t", fs.name()];
        if fs == FileSystem::Xfs {
            // Other images of the same file system, with the same UUID, may be mounted.
            arguments.extend(["-o", "nouuid"]);
        }
        self.block.mount(&arguments, &point)?;
        Ok(point)
    }

    /// Returns a handle to the device's recording.
    pub fn recording(&self) -> DeviceRecording {
        self.recording.clone()
    }

    /// Unmounts and detaches the device, and returns its contents.
    ///
    /// # Errors
    /// The mount or the device is still in use.
    pub fn detach(mut self) -> Result<DiskImage, HarnessError> {
        self.block.detach()?;
        Ok(self.recording.image())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_xfs_metadata_and_the_ext4_superblock_must_not_be_torn() {
        let hex: Vec<String> = XFS_UUID_BYTES.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex.concat(), XFS_UUID.replace('-', ""));
        let mut bytes = vec![7; 8192];
        assert!(FileSystem::Xfs.tolerates_torn_write(0, &bytes));
        bytes[5_000..5_016].copy_from_slice(XFS_UUID_BYTES);
        assert!(!FileSystem::Xfs.tolerates_torn_write(0, &bytes));
        assert!(FileSystem::Ext4.tolerates_torn_write(4096, &bytes));
        assert!(!FileSystem::Ext4.tolerates_torn_write(0, &bytes));
        assert!(!FileSystem::Ext4.tolerates_torn_write(1024, &bytes[..1024]));
    }
}
