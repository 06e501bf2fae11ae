//! The changes of `std::fs`, made only in directories that are proven to be the ones that were opened
//! (see [`KnownDirs`]). The engine, the cluster and the broker change the data directory only through
//! these functions, or through [`durable`](super::durable), which also syncs. Not a stable API.
//!
//! All functions block. Besides the errors of `std::fs`, they fail if a directory was replaced.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{self, Path};

use corelog_runtime::{KnownDirs, ProvenEntry};
use rustix::fs::OFlags;

use super::durable::FILE_MODE;

/// The records that cover the entry `path`. A data directory's own entry is outside it.
fn known_dirs_above(path: &Path) -> KnownDirs {
    path.parent().map(KnownDirs::containing).unwrap_or_default()
}

fn entry(path: &Path) -> io::Result<ProvenEntry> {
    let path = path::absolute(path)?;
    known_dirs_above(&path).entry(&path)
}

/// Fails if `path`, or a directory above it, was replaced.
pub(crate) fn check(path: &Path) -> io::Result<()> {
    let path = path::absolute(path)?;
    known_dirs_above(&path).check(&path)
}

/// Opens a directory, so that it can be synced.
pub(crate) fn open_dir(dir: &Path) -> io::Result<File> {
    let dir = path::absolute(dir)?;
    KnownDirs::containing(&dir).open(&dir, OFlags::RDONLY).map(File::from)
}

/// Opens a file with `flags`. A new file gets `mode`.
pub(crate) fn open(path: &Path, flags: OFlags, mode: u32) -> io::Result<File> {
    entry(path)?.open(flags, mode).map(File::from)
}

/// Opens a file for reading, with the additional `flags`.
pub(crate) fn open_for_reading(path: &Path, flags: OFlags) -> io::Result<File> {
    let path = path::absolute(path)?;
    known_dirs_above(&path).entry_for_reading(&path)?.open(flags, 0).map(File::from)
}

/// Fails if the directory `dir`, or one above it, was replaced.
pub(crate) fn check_dir(dir: &Path) -> io::Result<()> {
    let dir = path::absolute(dir)?;
    KnownDirs::containing(&dir).check(&dir)
}

/// Opens an existing file for reading and writing.
pub(crate) fn open_for_writing(path: &Path) -> io::Result<File> {
    open(path, OFlags::RDWR, 0)
}

/// Opens an existing file, so that writes go to its end.
pub fn open_for_appending(path: &Path) -> io::Result<File> {
    open(path, OFlags::WRONLY | OFlags::APPEND, 0)
}

/// See [`File::create`].
pub fn create(path: &Path) -> io::Result<File> {
    open(path, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC, FILE_MODE)
}

/// See [`File::create_new`].
pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    open(path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, mode)
}

/// See [`std::fs::write`].
pub fn write(path: &Path, bytes: impl AsRef<[u8]>) -> io::Result<()> {
    create(path)?.write_all(bytes.as_ref())
}

/// See [`std::fs::copy`].
pub fn copy(from: &Path, to: &Path) -> io::Result<u64> {
    let mut source = open_for_reading(from, OFlags::empty())?;
    let mode = source.metadata()?.permissions().mode();
    io::copy(&mut source, &mut open(to, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC, mode)?)
}

/// See [`std::fs::create_dir`].
pub fn create_dir(dir: &Path, mode: u32) -> io::Result<()> {
    entry(dir)?.create_dir(mode)
}

/// See [`std::fs::create_dir_all`].
pub fn create_dir_all(dir: &Path) -> io::Result<()> {
    check(dir)?;
    let missing =
        Vec::from_iter(dir.ancestors().take_while(|it| it.file_name().is_some() && !it.is_dir()));
    missing.into_iter().rev().try_for_each(|dir| match create_dir(dir, 0o777) {
        Err(_) if dir.is_dir() => check(dir),
        created => created,
    })
}

/// See [`std::os::unix::fs::symlink`].
pub(crate) fn create_symlink(target: &Path, link: &Path) -> io::Result<()> {
    entry(link)?.create_symlink(target)
}

/// See [`std::fs::hard_link`].
pub fn hard_link(original: &Path, link: &Path) -> io::Result<()> {
    entry(original)?.hard_link(entry(link)?)
}

/// See [`std::fs::rename`].
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    entry(from)?.rename(entry(to)?)
}

/// See [`std::fs::remove_file`].
pub fn remove_file(path: &Path) -> io::Result<()> {
    entry(path)?.remove_file()
}

/// See [`std::fs::remove_dir`].
pub fn remove_dir(dir: &Path) -> io::Result<()> {
    entry(dir)?.remove_dir()
}

/// See [`std::fs::remove_dir_all`].
pub fn remove_dir_all(dir: &Path) -> io::Result<()> {
    entry(dir)?.remove_dir_all()
}
