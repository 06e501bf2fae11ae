//! The startup probe of O_DIRECT. It writes one block to the data directory and reads it back,
//! before any segment depends on O_DIRECT.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use corelog_io::BLOCK;
use rustix::fs::{AtFlags, MemfdFlags, Mode, OFlags, StatxFlags};

use super::file_system::{FileSystem, FileSystemKind};
use super::page_cache::is_direct_write_buffered;

/// What to do on a file system that refuses O_DIRECT.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DirectIo {
    /// Fail to open. The engine's published performance and memory limits assume O_DIRECT.
    Required,
    /// Fall back to the page cache, and report that in the statistics. Durability guarantees are
    /// unchanged, but memory use and speed depend on the kernel.
    #[default]
    Preferred,
}

/// The result of the O_DIRECT probe.
#[derive(Debug)]
pub(crate) struct DirectIoProbeResult {
    /// Whether files can be opened with O_DIRECT.
    pub(crate) accepts_o_direct: bool,
    /// Whether writes really bypass the page cache.
    pub(crate) bypasses_page_cache: bool,
    /// The file system of the data directory.
    pub(crate) file_system: FileSystem,
    /// An unlinked file of one block, which glommio can open to detect the device's properties.
    pub(crate) file: OwnedFd,
}

/// The data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectIoError {
    /// The file system refuses O_DIRECT, and [`DirectIo::Required`] is set.
    #[error(
        "the file system of {dir} ({file_system}) rejects O_DIRECT on {step} ({source}): move \
         the data directory to {}, or choose DirectIo::Preferred to use the page cache",
        suitable_place(.file_system, .source)
    )]
    Refused {
        /// The data directory.
        dir: PathBuf,
        /// Its file system, by name if known.
        file_system: String,
        /// The step that was refused: "open", "write" or "read".
        step: &'static str,
        /// The operating system's error, or the alignment that it requires.
        source: io::Error,
    },
    /// The probe failed for another reason, such as a missing directory or a failing disk.
    #[error("cannot {step} a probe file in {dir}: {source}")]
    Failed {
        /// The data directory.
        dir: PathBuf,
        /// The step that failed.
        step: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}

/// O_DIRECT needs an alignment of this many bytes, which is more than a block.
#[derive(Debug, thiserror::Error)]
#[error("the disk's sectors have {0} bytes, and Corelog writes blocks of {BLOCK}")]
struct SectorsTooLarge(u32);

/// Describes where O_DIRECT would work, after `file_system` has refused it with `error`.
fn suitable_place(file_system: &str, error: &io::Error) -> String {
    if error.get_ref().is_some_and(|cause| cause.is::<SectorsTooLarge>()) {
        format!("a disk with sectors of at most {BLOCK} bytes")
    } else if ["ext4", "xfs"].contains(&file_system) {
        // Kernels before Linux 6.1 do not report the alignment.
        format!("a disk with sectors of at most {BLOCK} bytes and no per-file encryption")
    } else {
        "one that supports it (ext4, xfs)".to_owned()
    }
}

/// Fails if the kernel reports that `file` cannot be accessed in blocks with O_DIRECT.
fn check_sector_size(file: &OwnedFd) -> Result<(), (&'static str, io::Error)> {
    match rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) {
        Ok(stat) if stat.stx_dio_offset_align as usize > BLOCK => {
            let cause = SectorsTooLarge(stat.stx_dio_offset_align);
            Err(("write", io::Error::new(io::ErrorKind::InvalidInput, cause)))
        }
        _ => Ok(()),
    }
}

/// Given a directory and the error of a write to it, returns the name of an existing file that the
/// O_DIRECT probe can open instead. `None` makes that error fatal.
pub type ProbeFallback = fn(&Path, &io::Error) -> Option<&'static str>;

/// Writes and reads one block in `dir`. The file is removed before this returns.
pub(crate) fn probe(
    dir: &Path,
    policy: DirectIo,
    fallback: ProbeFallback,
) -> Result<DirectIoProbeResult, DirectIoError> {
    match try_probe(dir, true, fallback) {
        Err((step, source)) if source.kind() == io::ErrorKind::InvalidInput => match policy {
            DirectIo::Required => {
                let file_system = FileSystemKind::of_path(dir).name();
                Err(DirectIoError::Refused { dir: dir.to_owned(), file_system, step, source })
            }
            DirectIo::Preferred => probe_buffered(dir, fallback),
        },
        probed => probed.map_err(|(step, source)| probe_error(dir, step, source)),
    }
}

/// Probes a directory that will be used through the page cache.
pub(crate) fn probe_buffered(
    dir: &Path,
    fallback: ProbeFallback,
) -> Result<DirectIoProbeResult, DirectIoError> {
    try_probe(dir, false, fallback).map_err(|(step, source)| probe_error(dir, step, source))
}

fn probe_error(dir: &Path, step: &'static str, source: io::Error) -> DirectIoError {
    DirectIoError::Failed { dir: dir.to_owned(), step, source }
}

/// Runs the probe, with or without O_DIRECT.
///
/// The engine must still open on a full disk, so that data can be deleted. If the probe file cannot
/// be written, because the disk is full or the directory is read-only, this only checks that the
/// existing file that `fallback` names can be opened with the same flags.
///
/// The result includes a file for glommio to open. That is the probe file if it was written with
/// O_DIRECT, and an in-memory file otherwise.
fn try_probe(
    dir: &Path,
    direct: bool,
    fallback: ProbeFallback,
) -> Result<DirectIoProbeResult, (&'static str, io::Error)> {
    let flag = if direct { OFlags::DIRECT } else { OFlags::empty() };
    let (file, is_direct_probe) = match write_and_read_back_block(dir, flag) {
        Err((step, error)) => {
            let name = fallback(dir, &error).ok_or((step, error))?;
            let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | flag;
            let existing = rustix::fs::open(dir.join(name), flags, Mode::empty());
            let existing = existing.map_err(|e| ("open", e.into()))?;
            if direct {
                check_sector_size(&existing)?;
            }
            (existing, false)
        }
        Ok(file) => (file, direct),
    };
    let file_system = FileSystem::of_file(&file);
    // This check overwrites the probe file. Without a probe file, assume that the page cache is
    // bypassed if O_DIRECT was accepted.
    let is_buffered = || is_direct_probe && is_direct_write_buffered(&file).unwrap_or(false);
    let bypasses_cache = direct && !(file_system.kind.may_buffer_direct_writes() && is_buffered());
    let file =
        if is_direct_probe { file } else { create_memfd().map_err(|error| ("open", error))? };
    Ok(DirectIoProbeResult {
        accepts_o_direct: direct,
        bypasses_page_cache: bypasses_cache,
        file_system,
        file,
    })
}

/// Writes one block to a temporary file and reads it back. The file is unlinked as soon as it is
/// open.
fn write_and_read_back_block(
    dir: &Path,
    direct: OFlags,
) -> Result<OwnedFd, (&'static str, io::Error)> {
    let path = dir.join(format!(".probe-{}", std::process::id()));
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let opened = rustix::fs::open(&path, flags | direct, Mode::from_raw_mode(0o600));
    // Remove the file even if the open failed, because some file systems create it before they
    // refuse O_DIRECT.
    let removed = std::fs::remove_file(&path);
    let file = opened.map_err(|e| ("open", e.into()))?;
    removed.map_err(|e| ("remove", e))?;
    if !direct.is_empty() {
        check_sector_size(&file)?;
    }
    let mut memory = vec![0x5A_u8; 2 * BLOCK];
    let start = memory.as_ptr().align_offset(BLOCK);
    let block = &mut memory[start..start + BLOCK];
    let written = rustix::io::pwrite(&file, block, 0).map_err(|e| ("write", e.into()))?;
    block.fill(0);
    let read = rustix::io::pread(&file, &mut *block, 0).map_err(|e| ("read", e.into()))?;
    if written != BLOCK || read != BLOCK || block.iter().any(|byte| *byte != 0x5A) {
        return Err((
            "compare",
            io::Error::other("the block read back differs from the block written"),
        ));
    }
    Ok(file)
}

/// Creates an in-memory file. glommio opens it without O_DIRECT, whatever the data directory's file
/// system supports.
fn create_memfd() -> io::Result<OwnedFd> {
    let file = rustix::fs::memfd_create("corelog-probe", MemfdFlags::CLOEXEC)?;
    rustix::io::pwrite(file.as_fd(), &[0; BLOCK], 0)?;
    Ok(file)
}
