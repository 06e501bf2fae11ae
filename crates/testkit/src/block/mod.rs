//! A loop device whose reads, writes and cache flushes are served by a [`DeviceBackend`] in this
//! process.
//!
//! Dropping it unmounts and detaches it. If the process is killed the kernel does that, provided that
//! it has [its own mount namespace](crate::machine::reexec_in_mount_namespace).

mod file;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use fuser::{BackgroundSession, Config};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

pub use self::file::{DeviceBackend, PendingWriteReply};
use self::file::{FILE_NAME, SingleFileFs};
use crate::machine::{HarnessError, run_command};
use crate::wait;

/// An attached loop device, and the file system that is mounted from it.
#[derive(Debug)]
pub struct BlockDevice {
    device_path: PathBuf,
    /// Whether the loop device needs no further detach request: the kernel removes it when its last
    /// user closes it.
    detach_requested: bool,
    mount_point: Option<PathBuf>,
    fuse_dir: PathBuf,
    fuse_session: Option<BackgroundSession>,
}

impl BlockDevice {
    /// Attaches `medium` through a FUSE mount on the directory `fuse`.
    ///
    /// # Errors
    /// FUSE or loop devices are not available.
    pub fn attach<M: DeviceBackend>(medium: M, fuse: &Path) -> Result<BlockDevice, HarnessError> {
        let session = fuser::spawn_mount(SingleFileFs(medium), fuse, &Config::default())
            .map_err(|error| HarnessError::new("mount a FUSE file system on", fuse, &error))?;
        let mut device = BlockDevice {
            device_path: PathBuf::new(),
            detach_requested: true,
            mount_point: None,
            fuse_dir: fuse.to_owned(),
            fuse_session: Some(session),
        };
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show", "--direct-io=on", "--sector-size"]);
        device.device_path =
            run_command(losetup.arg(M::SECTOR_BYTES.to_string()).arg(fuse.join(FILE_NAME)))?
                .trim()
                .into();
        device.detach_requested = false;
        device.check_direct_io_and_write_cache()?;
        Ok(device)
    }

    /// `/dev/loopN`.
    pub fn device_path(&self) -> &Path {
        &self.device_path
    }

    /// Checks that the loop device bypasses the page cache and forwards flushes. Otherwise tests on
    /// it would prove nothing.
    fn check_direct_io_and_write_cache(&self) -> Result<(), HarnessError> {
        let name = self.device_path.file_name().unwrap_or_default();
        let sys = Path::new("/sys/block").join(name);
        for (file, wanted) in [("loop/dio", "1"), ("queue/write_cache", "write back")] {
            let path = sys.join(file);
            let setting = fs::read_to_string(&path);
            let setting = setting.map_err(|error| HarnessError::new("read", &path, &error))?;
            if setting.trim() != wanted {
                let what = format!("reports {:?}; the harness needs {wanted:?}", setting.trim());
                return Err(HarnessError {
                    action: format!("look at {}", path.display()),
                    reason: what,
                });
            }
        }
        Ok(())
    }

    /// Mounts the device on `point`, passing `arguments` to mount(8).
    ///
    /// # Errors
    /// The kernel rejects the file system, and logs why.
    pub fn mount(&mut self, arguments: &[&str], point: &Path) -> Result<(), HarnessError> {
        run_command(Command::new("mount").args(arguments).arg(&self.device_path).arg(point))?;
        self.mount_point = Some(point.to_owned());
        self.request_detach()
    }

    /// Requests a lazy detach: the kernel removes the loop device once it is no longer in use.
    fn request_detach(&mut self) -> Result<(), HarnessError> {
        if !self.detach_requested {
            self.detach_requested = true;
            run_command(Command::new("losetup").arg("--detach").arg(&self.device_path))?;
        }
        Ok(())
    }

    /// Unmounts and detaches. The medium gets no requests afterwards.
    ///
    /// # Errors
    /// A mount stays in use.
    pub fn detach(&mut self) -> Result<(), HarnessError> {
        if let Some(point) = &self.mount_point {
            unmount_when_idle(point)?;
            self.mount_point = None;
        }
        self.request_detach()?;
        let Some(session) = self.fuse_session.take() else { return Ok(()) };
        unmount_when_idle(&self.fuse_dir)?;
        match session.join() {
            // This is not a failure: depending on timing, a successful unmount aborts the FUSE
            // session's wait for its next request.
            Err(error) if error.raw_os_error() == Some(Errno::CONNABORTED.raw_os_error()) => Ok(()),
            ended => ended
                .map_err(|error| HarnessError::new("end the session of", &self.fuse_dir, &error)),
        }
    }
}

impl Drop for BlockDevice {
    fn drop(&mut self) {
        if let Err(trouble) = self.detach() {
            eprintln!("{trouble}");
            for point in self.mount_point.iter().chain([&self.fuse_dir]) {
                let _ = unmount(point, UnmountFlags::DETACH);
            }
        }
    }
}

/// Unmounts `point` as soon as nothing uses it.
fn unmount_when_idle(point: &Path) -> Result<(), HarnessError> {
    let attempt = || unmount(point, UnmountFlags::empty());
    let (Ok(last) | Err(last)) =
        wait::poll_with_timeout(wait::WAIT_TIMEOUT, attempt, |it| *it != Err(Errno::BUSY));
    last.map_err(|error| HarnessError::new("unmount", point, &error))
}
