//! Prevents output files from being written into inputs, partitions and data directories.
//!
//! The checks run before a command reads or writes anything.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_format::names::{self, STREAMS_DIR};
use corelog_format::{JOURNAL_DIR, parse_file_name};

use crate::failure::{EscapedPath, Failure};
use crate::output::destination::is_stdout;
use crate::source::discover::{self, parent_or_current_dir};
use crate::source::input::is_stdin;

/// Checks an output path against the protected directories: inputs, partitions and data
/// directories.
///
/// Fails if the new file would be in a protected directory and have a name that an engine uses.
/// Returns a warning if it would be in such a directory under any other name. If `output` is a
/// directory, the file created in it is named like a segment, which is a name that an engine uses.
/// An existing file passes this check, because [`super::destination::create_new_file_or_open_pipe`]
/// refuses to overwrite it.
pub(crate) fn check_output_path_is_safe(
    output: &Path,
    inputs: &[PathBuf],
) -> Result<Option<String>, Failure> {
    let (dir, is_reserved_name) = match fs::metadata(output) {
        _ if is_stdout(output) => return Ok(None),
        Ok(metadata) if metadata.is_dir() => (output, true),
        Ok(_) => return Ok(None),
        Err(_) => (parent_or_current_dir(output), discover::has_reserved_name(output)),
    };
    match describe_enclosing_protected_dir(dir, is_reserved_name, inputs) {
        Some(location) if is_reserved_name => {
            Err(protected_path_error(output, &format!("into {location}")))
        }
        location => Ok(location.map(|location| {
            format!(
                "warning: {} is in {location}; write it to another directory",
                EscapedPath(output)
            )
        })),
    }
}

/// Fails if standard output is redirected to an input, or to a file that an engine uses. Any other
/// file in a protected directory gets a warning: the shell has created it already, and it does no harm.
pub(crate) fn check_stdout_redirect_is_safe(inputs: &[PathBuf]) -> Result<Option<String>, Failure> {
    let link = Path::new("/proc/self/fd/1");
    let Some(file) = fs::metadata(link).ok().filter(Metadata::is_file) else { return Ok(None) };
    let name = Path::new("standard output");
    if let Some(input) = inputs.iter().find_map(|input| find_same_file(input, &file)) {
        return Err(protected_path_error(name, &format!("to the input {}", EscapedPath(&input))));
    }
    let Ok(path) = link.canonicalize() else { return Ok(None) };
    let is_reserved_name = discover::has_reserved_name(&path);
    match describe_enclosing_protected_dir(parent_or_current_dir(&path), is_reserved_name, inputs) {
        Some(location) if is_reserved_name => {
            let note = match file.len() {
                0 => " (the shell has created or emptied that file; if it is new, delete it)",
                _ => "",
            };
            Err(protected_path_error(
                name,
                &format!("to {} in {location}{note}", EscapedPath(&path)),
            ))
        }
        Some(location) => Ok(Some(format!(
            "warning: standard output is a file in {location}; redirect it to another directory"
        ))),
        None => Ok(None),
    }
}

fn protected_path_error(output: &Path, location: &str) -> Failure {
    Failure::unusable_path(
        output,
        format!("refusing to write {location}; choose another directory"),
    )
}

/// Describes the protected directory that a new file in `dir` would be in, if there is one.
fn describe_enclosing_protected_dir(
    dir: &Path,
    is_reserved_name: bool,
    inputs: &[PathBuf],
) -> Option<String> {
    let real = dir.canonicalize().ok()?;
    let enclosing = enclosing_dirs(dir);
    let described = |what: &str, dir: &Path| Some(format!("the {what} {}", EscapedPath(dir)));
    if let Some(dir) = enclosing.iter().find(|dir| is_partition(dir)) {
        return described("partition", dir);
    }
    // A directory that has `streams` but no marker file such as a catalog may be a general-purpose
    // directory into which `streams` was copied. Then only that directory itself and `streams` are
    // protected, not its other subdirectories.
    let is_data_dir = |dir: &&PathBuf| {
        names::IDENTIFYING_FILES.iter().any(|name| dir.join(name).exists())
            || (**dir == real || enclosing.contains(&dir.join(STREAMS_DIR)))
                && has_stream_directories(dir)
    };
    if let Some(dir) = enclosing.iter().find(is_data_dir) {
        return described("data directory", dir);
    }
    for input in inputs.iter().filter(|input| !is_stdin(input)) {
        // These parts of a data directory may be links to other disks.
        let parts = [input.clone(), input.join(JOURNAL_DIR), input.join(STREAMS_DIR)];
        let mut parts = parts.iter().filter_map(|part| fs::metadata(part).ok());
        if parts.any(|part| enclosing.iter().any(|dir| is_same_file(dir, &part))) {
            return described("input directory", input);
        }
    }
    // A directory that holds copies of segments may receive other files, but not a file whose name
    // would make it part of the same log.
    let is_input_here = |input: &PathBuf| {
        let is_here = |path: PathBuf| {
            has_segment_or_index_name(&path) && parent_or_current_dir(&path) == real
        };
        input.canonicalize().is_ok_and(is_here)
    };
    let is_index = |path: &Path| {
        has_segment_or_index_name(path) && !names::has_suffix(path, names::LOG_SUFFIX)
    };
    if is_reserved_name && (inputs.iter().any(is_input_here) || has_entry(&real, is_index)) {
        return described("segment directory", &real);
    }
    None
}

/// Returns the canonical paths of `dir` and of all its ancestors, including ancestors that reach it
/// through a link.
fn enclosing_dirs(dir: &Path) -> Vec<PathBuf> {
    let spelled = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let mut dirs = Vec::new();
    for ancestor in spelled.ancestors() {
        for dir in ancestor.canonicalize().iter().flat_map(|real| real.ancestors()) {
            if !dirs.iter().any(|known| known == dir) {
                dirs.push(dir.to_owned());
            }
        }
        // `a/b/..` is not inside of `a/b`.
        if ancestor.ends_with("..") {
            break;
        }
    }
    dirs
}

fn is_partition(dir: &Path) -> bool {
    match (dir.join(names::MANIFEST_FILE).is_file(), discover::partition_id(dir).is_some()) {
        (true, true) => true,
        (false, false) => false,
        _ => has_entry(dir, has_segment_or_index_name),
    }
}

fn has_stream_directories(dir: &Path) -> bool {
    has_entry(&dir.join(STREAMS_DIR), |stream| stream.join(names::TOPICS_DIR).is_dir())
}

/// Returns the path of `input`, or of a file below it, that is the same file as `file`.
fn find_same_file(input: &Path, file: &Metadata) -> Option<PathBuf> {
    if is_same_file(if is_stdin(input) { Path::new("/proc/self/fd/0") } else { input }, file) {
        return Some(input.to_owned());
    }
    // Search below `input` only if `file` has several hard links. With a single link it has only
    // one path, which the caller checks.
    let mut dirs = if file.nlink() > 1 { vec![input.to_owned()] } else { Vec::new() };
    let mut visited = std::collections::HashSet::new();
    while let Some(dir) = dirs.pop() {
        for (entry, _) in discover::sorted_dir_entries(&dir).unwrap_or_default() {
            let path = entry.path();
            let Ok(metadata) = fs::metadata(&path) else { continue };
            if metadata.is_dir() && visited.insert(device_and_inode(&metadata)) {
                dirs.push(path);
            } else if device_and_inode(&metadata) == device_and_inode(file)
                && discover::has_reserved_name(&path)
            {
                return Some(path);
            }
        }
    }
    None
}

fn has_segment_or_index_name(path: &Path) -> bool {
    path.file_name().and_then(|name| parse_file_name(name.to_str()?)).is_some()
}

fn has_entry(dir: &Path, is_wanted: impl Fn(&Path) -> bool) -> bool {
    fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| is_wanted(&entry.path()))
}

fn device_and_inode(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

fn is_same_file(path: &Path, other: &Metadata) -> bool {
    fs::metadata(path).is_ok_and(|metadata| device_and_inode(&metadata) == device_and_inode(other))
}
