//! Checks and writes output files. An output must not replace an input, another output or stored
//! data, even through a link or a different path.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_format::names::{self, DataDirEntry, PartitionDirEntry};
use corelog_format::parse_file_name;

use crate::work_dir;

/// The extensions of result files, which may be overwritten. No file of the engine or the broker
/// has one of them.
const RESULT_EXTENSIONS: [&str; 5] = ["json", "html", "csv", "hlog", "hdr"];

/// The kernel's limit on symbolic links in a path.
const SYMLINK_DEPTH_MAX: usize = 40;

/// Identifies a file regardless of the path that refers to it.
#[derive(Debug, PartialEq, Eq)]
enum FileIdentity {
    /// The device and inode of a regular file.
    DeviceAndInode(u64, u64),
    /// The resolved path of a file that does not exist yet.
    NotYetCreated(PathBuf),
    /// The path of a non-regular file, such as a terminal or a pipe, whose contents a write does
    /// not replace.
    NonRegular(PathBuf),
}

impl FileIdentity {
    fn of(path: &Path) -> FileIdentity {
        match fs::metadata(path) {
            Ok(file) if file.is_file() => FileIdentity::DeviceAndInode(file.dev(), file.ino()),
            Ok(_) => FileIdentity::NonRegular(path.to_owned()),
            Err(_) => FileIdentity::NotYetCreated(resolve_symlinks(path)),
        }
    }
}

/// Checks that `outputs` are writable and would not overwrite an input, each other or stored data.
/// `working_dir` need not exist yet.
pub(crate) fn check_output_paths(
    outputs: &[&Path],
    inputs: &[&Path],
    working_dir: Option<&Path>,
) -> Result<(), String> {
    if let Some(input) = inputs.iter().find(|input| is_stdout_redirected_to(input)) {
        return Err(format!("standard output is the input {}; use another file", input.display()));
    }
    let working_dir = working_dir.map(resolve_symlinks);
    for (number, output) in outputs.iter().enumerate() {
        let name = output.display();
        let identity = FileIdentity::of(output);
        let is_same = |other: &&&Path| FileIdentity::of(other) == identity;
        let is_stream = matches!(identity, FileIdentity::NonRegular(_));
        if let Some(input) = inputs.iter().find(is_same).filter(|_| !is_stream) {
            let input = input.display();
            return Err(format!("{name} would overwrite the input {input}; use another file"));
        }
        if let Some(other) = outputs[..number].iter().find(is_same) {
            let other = other.display();
            return Err(format!("two outputs cannot both go to {other}; use different files"));
        }
        if !is_stream
            && let Some(owner) =
                describe_enclosing_protected_dir(&resolve_symlinks(output), working_dir.as_deref())
        {
            return Err(format!("{name} belongs to {owner}; write the result elsewhere"));
        }
        check_writable(output).map_err(|error| write_error_message(output, &error))?;
    }
    Ok(())
}

/// Whether standard output is redirected to this regular file.
pub(crate) fn is_stdout_redirected_to(path: &Path) -> bool {
    let stdout = FileIdentity::of(Path::new("/proc/self/fd/1"));
    matches!(stdout, FileIdentity::DeviceAndInode(..)) && stdout == FileIdentity::of(path)
}

/// Describes the benchmark, data or log directory that the resolved path `file` belongs to, if any.
fn describe_enclosing_protected_dir(file: &Path, working_dir: Option<&Path>) -> Option<String> {
    if working_dir.is_some_and(|dir| dir.starts_with(file)) {
        return Some("the path of --dir".to_owned());
    }
    let is_among = |name: &OsStr, names: &[&str]| names.iter().any(|it| name == *it);
    let is_result = file.extension().is_some_and(|end| is_among(end, &RESULT_EXTENSIONS));
    let replaces_data = file.exists() && !is_result || has_data_file_name(file);
    for dir in file.ancestors().skip(1) {
        let entry = file.strip_prefix(dir).ok()?.iter().next()?;
        let kind = if work_dir::is_name_used_by_benchmark(entry)
            && (working_dir == Some(dir) || work_dir::has_marker_file(dir))
        {
            "benchmark"
        } else if (replaces_data || is_engine_dir(entry)) && is_data_dir(dir) {
            "data"
        } else if replaces_data && file.parent() == Some(dir) && has_segments(dir) {
            "log"
        } else {
            continue;
        };
        return Some(format!("the {kind} directory {}", dir.display()));
    }
    None
}

/// Whether `name` is that of a subdirectory of a data directory. No output may go there, because even
/// a new file can do harm.
fn is_engine_dir(name: &OsStr) -> bool {
    match DataDirEntry::classify(name) {
        DataDirEntry::Streams
        | DataDirEntry::Journal
        | DataDirEntry::Cluster
        | DataDirEntry::Trash => true,
        DataDirEntry::Lock
        | DataDirEntry::Catalog
        | DataDirEntry::CatalogReserve
        | DataDirEntry::OldCatalog
        | DataDirEntry::Clock
        | DataDirEntry::ControlSocket
        | DataDirEntry::Credentials
        | DataDirEntry::OldCredentials
        | DataDirEntry::Incomplete
        | DataDirEntry::TierRecord
        | DataDirEntry::TierDecision
        | DataDirEntry::Scrub
        | DataDirEntry::AutoJournal
        | DataDirEntry::ClusterNode
        | DataDirEntry::Temporary
        | DataDirEntry::Reserved
        | DataDirEntry::Unknown => false,
    }
}

/// Whether a data directory or a partition reserves this name, even if the file does not exist yet.
fn has_data_file_name(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default();
    DataDirEntry::classify(name) != DataDirEntry::Unknown
        || PartitionDirEntry::classify(name) != PartitionDirEntry::Unknown
}

/// Whether `dir` is an engine's data directory, even one whose catalog was lost.
fn is_data_dir(dir: &Path) -> bool {
    names::IDENTIFYING_FILES.iter().any(|name| dir.join(name).exists())
        || (dir.join(names::LOCK_FILE).exists() && dir.join(names::STREAMS_DIR).is_dir())
}

fn has_segments(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().and_then(parse_file_name).is_some())
}

/// The absolute path without symbolic links, also if its last components do not exist.
fn resolve_symlinks(path: &Path) -> PathBuf {
    let mut path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    for _ in 0..SYMLINK_DEPTH_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path.pop();
        path.push(target);
    }
    let resolved = |base: &Path| {
        let mut resolved = base.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(base).ok()?);
        Some(resolved)
    };
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.clone())
}

/// Checks that `path` can be written. It leaves no empty file, in case the run fails or is killed.
fn check_writable(path: &Path) -> io::Result<()> {
    let existed = path.exists();
    File::options().append(true).create(true).open(path)?;
    if existed { Ok(()) } else { fs::remove_file(resolve_symlinks(path)) }
}

/// Creates or replaces the file at `path` with the output of `render`.
pub(crate) fn write(
    path: &Path,
    render: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), String> {
    let written = create(path).and_then(|file| {
        let mut out = BufWriter::new(file);
        render(&mut out)?;
        out.flush()
    });
    written.map_err(|error| write_error_message(path, &error))
}

/// Creates or truncates a file. A file with several hard links is unlinked first, because one of
/// its other names, which cannot be looked up, may be in a data directory.
fn create(path: &Path) -> io::Result<File> {
    if fs::metadata(path).is_ok_and(|file| file.is_file() && file.nlink() > 1)
        && !is_stdout_redirected_to(path)
    {
        fs::remove_file(resolve_symlinks(path))?;
    }
    File::create(path)
}

fn write_error_message(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}
