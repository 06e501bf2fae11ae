//! The only system calls that create, open, rename or remove an entry of the data directory.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use corelog_io::is_out_of_files;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};

use super::fileops::retry_on_eintr;
use super::known_dirs::KnownDirs;

/// A name in a directory that [`KnownDirs::entry`] has just proven to be the one that was opened.
/// Its methods use a descriptor of that directory, so a mount cannot redirect them. They block, and
/// return the errors of their system calls. For Corelog's own crates; not a stable API.
#[derive(Debug)]
pub struct ProvenEntry {
    known: KnownDirs,
    /// `None` outside a data directory, and if no descriptor was left.
    dir: Option<OwnedFd>,
    path: PathBuf,
}

impl ProvenEntry {
    pub(super) fn new(known: KnownDirs, dir: Option<OwnedFd>, path: &Path) -> ProvenEntry {
        ProvenEntry { known, dir, path: path.to_owned() }
    }

    fn dir_and_name(&self) -> (BorrowedFd<'_>, &Path) {
        match self.dir.as_ref().zip(self.path.file_name()) {
            Some((dir, name)) => (dir.as_fd(), Path::new(name)),
            None => (CWD, &self.path),
        }
    }

    /// Opens the file, and creates it with `mode` if `flags` say so.
    pub fn open(mut self, flags: OFlags, mode: u32) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(mode);
        let (dir, name) = self.dir_and_name();
        match retry_on_eintr(|| rustix::fs::openat(dir, name, flags, mode)) {
            // The directory has taken the last descriptor.
            Err(error) if is_out_of_files(&error) && self.dir.take().is_some() => {
                retry_on_eintr(|| rustix::fs::open(&self.path, flags, mode))
            }
            opened => opened,
        }
    }

    /// Creates the entry as a directory.
    pub fn create_dir(self, mode: u32) -> io::Result<()> {
        let (dir, name) = self.dir_and_name();
        Ok(rustix::fs::mkdirat(dir, name, Mode::from_raw_mode(mode))?)
    }

    /// Creates the entry as a symbolic link to `target`.
    pub fn create_symlink(self, target: &Path) -> io::Result<()> {
        let (dir, name) = self.dir_and_name();
        Ok(rustix::fs::symlinkat(target, dir, name)?)
    }

    /// Creates `link` as another name of this file.
    pub fn hard_link(self, link: ProvenEntry) -> io::Result<()> {
        let (dir, name) = self.dir_and_name();
        let (link_dir, link_name) = link.dir_and_name();
        Ok(rustix::fs::linkat(dir, name, link_dir, link_name, AtFlags::empty())?)
    }

    /// Renames the entry, replacing a file or an empty directory at `to`.
    pub fn rename(self, to: ProvenEntry) -> io::Result<()> {
        let (dir, name) = self.dir_and_name();
        let (to_dir, to_name) = to.dir_and_name();
        rustix::fs::renameat(dir, name, to_dir, to_name)?;
        [self, to].iter().for_each(|entry| entry.known.forget(&entry.path));
        Ok(())
    }

    /// Removes a file or a link.
    pub fn remove_file(self) -> io::Result<()> {
        self.unlink(AtFlags::empty())
    }

    /// Removes an empty directory.
    pub fn remove_dir(self) -> io::Result<()> {
        self.unlink(AtFlags::REMOVEDIR)
    }

    /// Removes a directory with its contents. Unlike the other methods, it looks up the path again.
    pub fn remove_dir_all(mut self) -> io::Result<()> {
        self.dir = None;
        std::fs::remove_dir_all(&self.path).map(|()| self.known.forget(&self.path))
    }

    fn unlink(self, flags: AtFlags) -> io::Result<()> {
        let (dir, name) = self.dir_and_name();
        rustix::fs::unlinkat(dir, name, flags)?;
        self.known.forget(&self.path);
        Ok(())
    }
}
