//! The working directory of a run: identified by a marker file, locked, and cleaned up afterwards.
//!
//! A benchmark that is pointed at the wrong directory must not damage it. The directory must
//! therefore be absent, empty or marked by an earlier run, and only entries with names that the
//! benchmark uses are ever removed from it.

mod abandoned_dirs;
mod parallel_removal;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use corelog_cli::units::HumanBytes;
use corelog_format::names::FILE_SYSTEM_NAMES;
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock, fstatvfs};

use self::parallel_removal::remove_tree;

/// The name of the file that marks a directory as belonging to the benchmark.
const MARKER_FILE_NAME: &str = "corelog-bench.marker";

/// The first line of the marker file.
const MARKER_TEXT: &str = "This directory belongs to corelog-bench, which removes what it finds.\n";

/// The marker's second line, unless the files are to be kept. If a marker has this line but is not
/// locked, its run was killed.
const MARKER_LINE_FOR_TEMPORARY_FILES: &str = "The files are temporary.\n";

/// The working directory of a run. Dropping it removes the run's files, unless they are to be kept.
#[derive(Debug)]
pub struct WorkDir {
    path: PathBuf,
    /// The open marker file, which holds the lock on the directory.
    locked_marker_file: File,
    created_directory: bool,
    keeps_files_on_drop: bool,
    earlier_run_notices: Vec<String>,
}

impl WorkDir {
    /// Locks and clears `dir` for a run. If `dir` is None, creates a new directory in the current
    /// one.
    pub fn take(dir: Option<&Path>, keep: bool) -> Result<WorkDir, WorkDirError> {
        let Some(dir) = dir else { return WorkDir::create_in(Path::new("."), keep) };
        let path = std::path::absolute(dir).map_err(cannot("create", dir))?;
        let mut leftovers = abandoned_dirs::remove_abandoned_dirs(dir);
        let created_directory = match fs::read_dir(&path) {
            Ok(mut entries) => {
                let is_empty =
                    entries.all(|entry| entry.is_ok_and(|entry| is_created_by_file_system(&entry)));
                if !is_empty && read_retention_from_marker_file(&path).is_none() {
                    let notices = leftovers.iter().map(|notice| format!(" ({notice})"));
                    return Err(WorkDirError::NonEmptyWithoutMarkerFile(path, notices.collect()));
                }
                false
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(&path).map_err(cannot("create", &path))?;
                true
            }
            Err(source) => return Err(cannot("read", &path)(source)),
        };
        if read_retention_from_marker_file(&path).is_some() {
            leftovers.push(format!("removed the files of an earlier run from {}", dir.display()));
        }
        lock_and_write_marker_file(path, created_directory, keep)?.prepare_for_run(leftovers)
    }

    /// Creates and locks a new directory in `parent`, after removing any directories that killed
    /// runs left there.
    pub(crate) fn create_in(parent: &Path, keep: bool) -> Result<WorkDir, WorkDirError> {
        let leftovers = abandoned_dirs::remove_abandoned_dirs(parent);
        let dir = parent.join(abandoned_dirs::unique_dir_name());
        let path = std::path::absolute(&dir).map_err(cannot("create", &dir))?;
        fs::create_dir(&path).map_err(cannot("create", &path))?;
        lock_and_write_marker_file(path, true, keep)?.prepare_for_run(leftovers)
    }

    fn prepare_for_run(mut self, leftovers: Vec<String>) -> Result<WorkDir, WorkDirError> {
        self.earlier_run_notices = leftovers;
        self.remove_benchmark_data()?;
        self.write_keep_flag_to_marker_file().map_err(cannot("create", &self.path))?;
        Ok(self)
    }

    /// Records in the marker whether a later run may remove the files.
    fn write_keep_flag_to_marker_file(&mut self) -> io::Result<()> {
        self.locked_marker_file.set_len(MARKER_TEXT.len() as u64)?;
        if self.keeps_files_on_drop {
            self.locked_marker_file.sync_data()
        } else {
            self.locked_marker_file.write_all(MARKER_LINE_FOR_TEMPORARY_FILES.as_bytes())
        }
    }

    /// Notices about the files of earlier runs that were found or removed.
    pub(crate) fn earlier_run_notices(&self) -> &[String] {
        &self.earlier_run_notices
    }

    /// Removes the data of all rounds and baselines.
    pub(crate) fn remove_benchmark_data(&self) -> Result<(), WorkDirError> {
        remove_run_dirs(&self.path).map_err(cannot("clean up", &self.path))
    }

    /// Locks a directory that an earlier run kept, without changing its contents.
    pub fn revisit(dir: &Path) -> Result<WorkDir, WorkDirError> {
        let path = std::path::absolute(dir).map_err(cannot("read", dir))?;
        if read_retention_from_marker_file(&path).is_none() {
            return Err(WorkDirError::MarkerMissing(path));
        }
        lock_and_write_marker_file(path, false, true)
    }

    /// Returns the directory for the records that describe the kept files. Creates it if needed.
    pub fn contents_dir(&self) -> Result<PathBuf, WorkDirError> {
        self.subdirectory("contents")
    }

    fn subdirectory(&self, name: &str) -> Result<PathBuf, WorkDirError> {
        let path = self.path.join(name);
        fs::create_dir_all(&path).map_err(cannot("create", &path))?;
        Ok(path)
    }

    /// The absolute path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the files are kept after the run.
    pub fn keeps(&self) -> bool {
        self.keeps_files_on_drop
    }

    /// Keeps the files even without `--keep`, so that a data mismatch can be investigated.
    pub fn keep_evidence(&mut self) {
        self.keeps_files_on_drop = true;
        if let Err(error) = self.write_keep_flag_to_marker_file() {
            eprintln!("corelog-bench: the next run may remove {}: {error}", self.path.display());
        }
    }

    /// Returns the directory for the files of the raw I/O baseline. Creates it if needed.
    pub fn raw_io_dir(&self) -> Result<PathBuf, WorkDirError> {
        self.subdirectory("ceiling")
    }

    /// Returns the path of a round's data directory, which the engine creates.
    pub fn round_dir(&self, round: u32) -> PathBuf {
        self.path.join(format!("round-{round}"))
    }

    /// Removes a round's data directory, unless it is to be kept.
    pub fn remove_round(&self, round: u32) -> Result<(), WorkDirError> {
        if self.keeps_files_on_drop {
            return Ok(());
        }
        let path = self.round_dir(round);
        remove_tree(&path).map_err(cannot("clean up", &path))
    }

    /// Syncs the file system, so that the next phase starts on an idle device. The previous phase's
    /// pending write-back, journalling and discards then do not count towards any measurement.
    pub fn settle(&self) -> Result<(), WorkDirError> {
        rustix::fs::syncfs(&self.locked_marker_file)
            .map_err(cannot("flush the file system of", &self.path))
    }

    /// Fails if the file system has less than `bytes` available. `flag_to_lower` is the flag, if
    /// any, that the error message suggests lowering.
    pub fn need_space(
        &self,
        bytes: u64,
        flag_to_lower: Option<&'static str>,
    ) -> Result<(), WorkDirError> {
        let available = self.available()?;
        // Skip the check on file systems that report a total size of zero, such as ramfs and many
        // FUSE ones.
        if available < bytes
            && fstatvfs(&self.locked_marker_file).is_ok_and(|stat| stat.f_blocks > 0)
        {
            return Err(WorkDirError::NoSpace(format!(
                "at least {} needed in {} but only {} available; {}use another --dir",
                HumanBytes(bytes),
                self.path.display(),
                HumanBytes(available),
                flag_to_lower.map_or(String::new(), |flag| format!("lower {flag} or "))
            )));
        }
        Ok(())
    }

    /// Returns the number of bytes that are available on the file system.
    pub fn available(&self) -> Result<u64, WorkDirError> {
        let stat = fstatvfs(&self.locked_marker_file).map_err(cannot("read", &self.path))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Whether the file system cannot preallocate.
    pub(crate) fn lacks_fallocate(&self) -> bool {
        fallocate(&self.locked_marker_file, FallocateFlags::empty(), 0, 1)
            == Err(rustix::io::Errno::OPNOTSUPP)
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        if self.keeps_files_on_drop {
            return;
        }
        if let Err(error) = remove_run_dirs_and_marker(&self.path) {
            eprintln!("corelog-bench: cannot clean up {}: {error}", self.path.display());
        } else if self.created_directory {
            // This fails if the directory also contains the user's files, which must stay.
            let _ = fs::remove_dir(&self.path);
        }
    }
}

fn remove_run_dirs(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        // `file_type` does not follow links, and neither does `remove_tree`.
        if entry.file_name().to_str().is_some_and(is_run_dir_name) && entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    Ok(())
}

/// Removes the marker last, so that a later run can finish an interrupted removal.
fn remove_run_dirs_and_marker(path: &Path) -> io::Result<()> {
    remove_run_dirs(path)?;
    fs::remove_file(path.join(MARKER_FILE_NAME))
}

fn lock_and_write_marker_file(
    path: PathBuf,
    created_directory: bool,
    keep: bool,
) -> Result<WorkDir, WorkDirError> {
    let failed = |source: io::Error| cannot("create", &path)(source);
    let mut marker = File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(path.join(MARKER_FILE_NAME))
        .map_err(failed)?;
    match flock(&marker, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => {
            return Err(WorkDirError::InUse(path));
        }
        locked => locked.map_err(cannot("create", &path))?,
    }
    if marker.metadata().map_err(failed)?.len() == 0 {
        marker.write_all(MARKER_TEXT.as_bytes()).map_err(failed)?;
    }
    Ok(WorkDir {
        path,
        locked_marker_file: marker,
        created_directory,
        keeps_files_on_drop: keep,
        earlier_run_notices: Vec::new(),
    })
}

/// Whether `name` is the name of a subdirectory that a run creates.
fn is_run_dir_name(name: &str) -> bool {
    matches!(name, "ceiling" | "contents")
        || name.strip_prefix("round-").is_some_and(|round| round.parse::<u64>().is_ok())
}

/// Whether a run creates, and later removes, an entry with this name in its directory.
pub(crate) fn is_name_used_by_benchmark(name: &OsStr) -> bool {
    name == MARKER_FILE_NAME || name.to_str().is_some_and(is_run_dir_name)
}

/// Whether `dir` is the directory of a run.
pub(crate) fn has_marker_file(dir: &Path) -> bool {
    read_retention_from_marker_file(dir).is_some()
}

fn is_created_by_file_system(entry: &fs::DirEntry) -> bool {
    FILE_SYSTEM_NAMES.iter().any(|name| entry.file_name() == *name)
        && entry.file_type().is_ok_and(|kind| kind.is_dir())
}

/// Whether the files in a marked directory may be removed, according to its marker.
enum WorkDirRetention {
    Temporary,
    /// The files must be kept. Releases before 0.1.4 always write this form of the marker.
    Kept,
}

/// Reads the marker in `dir`. Returns None if there is no valid marker.
fn read_retention_from_marker_file(dir: &Path) -> Option<WorkDirRetention> {
    let path = dir.join(MARKER_FILE_NAME);
    fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file)?;
    let mut text = String::new();
    let longest = MARKER_TEXT.len() + MARKER_LINE_FOR_TEMPORARY_FILES.len();
    File::open(path).ok()?.take(longest as u64 + 1).read_to_string(&mut text).ok()?;
    match text.strip_prefix(MARKER_TEXT)? {
        "" => Some(WorkDirRetention::Kept),
        MARKER_LINE_FOR_TEMPORARY_FILES => Some(WorkDirRetention::Temporary),
        _ => None,
    }
}

/// The working directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WorkDirError {
    /// It has other contents. The text lists notices about earlier runs.
    #[error(
        "{0} is not empty and not a corelog-bench directory (no {MARKER_FILE_NAME} file); use an \
         empty or new directory{1}"
    )]
    NonEmptyWithoutMarkerFile(PathBuf, String),
    /// No earlier run kept it.
    #[error(
        "{0} is not a corelog-bench directory (no {MARKER_FILE_NAME} file); pass the --dir of a \
         run with --keep"
    )]
    MarkerMissing(PathBuf),
    /// Another run has locked it.
    #[error("{0} is in use by another corelog-bench; wait for it to finish or use another --dir")]
    InUse(PathBuf),
    /// An action, such as "create", failed.
    #[error("cannot {0} {1}: {2}")]
    Io(&'static str, PathBuf, #[source] io::Error),
    /// Its file system is too full. The text gives the sizes and advice.
    #[error("{0}")]
    NoSpace(String),
}

/// Returns a function that describes the failure of `action` on `path`.
fn cannot<E: Into<io::Error>>(action: &'static str, path: &Path) -> impl Fn(E) -> WorkDirError {
    move |source| WorkDirError::Io(action, path.to_owned(), source.into())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Creates a working directory under `target`, which is on a real file system that supports
    /// O_DIRECT.
    pub(crate) fn test_dir(name: &str) -> WorkDir {
        WorkDir::take(Some(&empty_dir(name).join("place")), false).unwrap()
    }

    /// Creates an empty directory in `target/tmp` for the test `name`.
    fn empty_dir(name: &str) -> PathBuf {
        let binary = std::env::current_exe().unwrap();
        let target = binary.ancestors().nth(3).expect("target/PROFILE/deps/BINARY");
        let path = target.join("tmp/corelog-bench").join(name);
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).unwrap();
        path
    }

    fn sorted_entry_names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Creates files and directories like those of a run.
    fn create_run_files(work_dir: &WorkDir) {
        fs::write(work_dir.raw_io_dir().unwrap().join("sequential-0"), "x").unwrap();
        fs::create_dir_all(work_dir.round_dir(3).join("streams")).unwrap();
    }

    #[test]
    fn an_absent_directory_is_created_and_removed_afterwards() {
        let path = empty_dir("place-absent").join("a/b");
        let work_dir = WorkDir::take(Some(&path), false).unwrap();
        create_run_files(&work_dir);
        assert_eq!(sorted_entry_names(&path), ["ceiling", MARKER_FILE_NAME, "round-3"]);
        drop(work_dir);
        assert!(!path.exists());
    }

    #[test]
    fn an_existing_empty_directory_is_left_empty_after_the_run() {
        let path = empty_dir("place-empty");
        let work_dir = WorkDir::take(Some(&path), false).unwrap();
        create_run_files(&work_dir);
        drop(work_dir);
        assert!(sorted_entry_names(&path).is_empty());
    }

    #[test]
    fn a_non_empty_directory_without_a_marker_file_is_refused_and_left_unchanged() {
        let path = empty_dir("place-foreign");
        fs::create_dir(path.join("round-1")).unwrap();
        let error = WorkDir::take(Some(&path), false).unwrap_err();
        assert!(
            error.to_string().contains("not empty and not a corelog-bench directory"),
            "{error}"
        );
        assert_eq!(sorted_entry_names(&path), ["round-1"]);

        // A file with the marker's name but different contents is not a valid marker.
        fs::write(path.join(MARKER_FILE_NAME), "mine").unwrap();
        assert!(matches!(
            WorkDir::take(Some(&path), false).unwrap_err(),
            WorkDirError::NonEmptyWithoutMarkerFile(..)
        ));
        assert_eq!(fs::read_to_string(path.join(MARKER_FILE_NAME)).unwrap(), "mine");
    }

    #[test]
    fn a_regular_file_is_refused_as_the_working_directory() {
        let path = empty_dir("place-file").join("file");
        fs::write(&path, "x").unwrap();
        assert!(matches!(
            WorkDir::take(Some(&path), false).unwrap_err(),
            WorkDirError::Io("read", ..)
        ));
    }

    #[test]
    fn reusing_a_work_directory_removes_the_previous_runs_files_but_not_unrelated_ones() {
        let path = empty_dir("place-kept");
        let work_dir = WorkDir::take(Some(&path), true).unwrap();
        create_run_files(&work_dir);
        work_dir.remove_round(3).unwrap();
        drop(work_dir);
        assert_eq!(sorted_entry_names(&path), ["ceiling", MARKER_FILE_NAME, "round-3"]);

        fs::create_dir(path.join("round-results")).unwrap();
        fs::write(path.join("round-table.txt"), "x").unwrap();
        let work_dir = WorkDir::take(Some(&path), false).unwrap();
        assert_eq!(
            sorted_entry_names(&path),
            [MARKER_FILE_NAME, "round-results", "round-table.txt"]
        );
        create_run_files(&work_dir);
        work_dir.remove_round(3).unwrap();
        assert!(!work_dir.round_dir(3).exists());
        drop(work_dir);
        assert_eq!(sorted_entry_names(&path), ["round-results", "round-table.txt"]);
    }

    #[test]
    fn files_kept_for_investigation_survive_the_next_run() {
        let parent = empty_dir("place-evidence");
        let mut work_dir = WorkDir::create_in(&parent, false).unwrap();
        create_run_files(&work_dir);
        work_dir.keep_evidence();
        let evidence = work_dir.round_dir(3);
        drop(work_dir);
        WorkDir::create_in(&parent, false).unwrap();
        assert!(evidence.exists());
    }

    #[test]
    fn a_directory_in_use_by_another_run_is_refused() {
        let path = empty_dir("place-locked");
        let work_dir = WorkDir::take(Some(&path), false).unwrap();
        assert!(matches!(WorkDir::take(Some(&path), false).unwrap_err(), WorkDirError::InUse(_)));
        drop(work_dir);
        WorkDir::take(Some(&path), false).unwrap();
    }

    #[test]
    fn a_disk_that_is_too_small_is_refused_before_the_run() {
        let work_dir = test_dir("place-space");
        work_dir.need_space(1, None).unwrap();
        let error = work_dir.need_space(u64::MAX, Some("--total")).unwrap_err().to_string();
        assert!(error.contains("lower --total or use another --dir"), "{error}");
        let error = work_dir.need_space(u64::MAX, None).unwrap_err().to_string();
        assert!(!error.contains("lower") && error.contains("; use another --dir"), "{error}");
    }
}
