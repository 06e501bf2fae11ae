//! The operations that a local directory store needs beyond `LocalFileSystem`. All of them block.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use corelog_format::parse_gap_file_name;
use corelog_format::tier::{
    CATALOG_KEY, garbage_key, generation_of_key, is_kept_manifest_key, manifest_key,
    parse_restore_key,
};

/// Creates the store's directory durably. Only its owner may access it, because the catalog may
/// hold password hashes.
pub(crate) fn create_store_root(root: &Path) -> io::Result<()> {
    if root.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    root.ancestors().skip(1).filter_map(|parent| File::open(parent).ok()).try_for_each(|parent| {
        // Ignore `EINVAL`: an ancestor may be on a file system that cannot sync directories.
        parent.sync_all().or_else(|error| {
            if error.kind() == io::ErrorKind::InvalidInput { Ok(()) } else { Err(error) }
        })
    })
}

/// Fails if the root has no lock file, which the first conditional write to the root creates. A
/// directory without it may be an empty mount point.
pub(crate) fn check_mounted(root: &Path) -> io::Result<()> {
    match root.join(LOCK_FILE).try_exists()? {
        true => Ok(()),
        false => Err(io::Error::other("the directory is empty, missing or not mounted")),
    }
}

/// Locks the directory that contains `object` until the returned file is dropped. This excludes
/// other conditional writes and metadata writes in that directory, also by other processes.
pub(crate) fn lock_parent_dir(object: &Path) -> io::Result<File> {
    let dir = object.parent().ok_or(io::ErrorKind::InvalidInput)?;
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Err(_) => {}
        Ok(()) => File::open(dir.join(".."))?.sync_all()?,
    }
    // NFS grants an exclusive lock only on a file that is open for writing.
    let file =
        File::options().write(true).create(true).truncate(false).open(dir.join(LOCK_FILE))?;
    file.lock()?;
    Ok(file)
}

/// The lock file is named like a temporary file, so that listings omit it.
const LOCK_FILE: &str = "lock#0";

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `key` names one of Corelog's metadata objects, such as a catalog or manifest, as opposed
/// to a log or an index. Metadata objects are written only under [`lock_parent_dir`].
pub(crate) fn is_metadata_key(key: &str) -> bool {
    let Some((directory, name)) = key.split_once('/') else {
        let is_numbered = |prefix: &str| key.strip_prefix(prefix).is_some_and(is_number);
        return key == CATALOG_KEY || is_numbered("catalog-kept-") || is_numbered("probe-");
    };
    directory.parse().is_ok_and(|incarnation| {
        key == manifest_key(incarnation)
            || key == garbage_key(incarnation)
            || is_kept_manifest_key(key)
            || parse_restore_key(key).is_some()
            || parse_gap_file_name(name).is_some()
    })
}

/// Returns the final key of a temporary file. `LocalFileSystem` names such a file by appending `#`
/// and a number to the key.
fn final_key_of_temp_file(key: &str) -> Option<&str> {
    key.split_once('#').filter(|(_, number)| is_number(number)).map(|(target, _)| target)
}

fn add_path_to_error(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Calls `visit` with the key and path of each entry of `dir`. It descends only into partition
/// directories, whose names are numbers. Other directories, such as `lost+found`, may be unreadable
/// or huge.
fn visit_store_entries(
    root: &Path,
    dir: &Path,
    visit: &mut impl FnMut(&str, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        // A missing directory counts as empty. A dangling symbolic link is an error instead,
        // because it may lead to a volume that is not mounted.
        Err(error) if error.kind() == io::ErrorKind::NotFound && !dir.is_symlink() => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory && dir.is_file() => {
            return Ok(());
        }
        entries => entries.map_err(|error| add_path_to_error(dir, &error))?,
    };
    for entry in entries {
        let path = entry.map_err(|error| add_path_to_error(dir, &error))?.path();
        let Some(key) = path.strip_prefix(root).ok().and_then(Path::to_str) else { continue };
        if is_number(key) {
            visit_store_entries(root, &path, visit)?;
        }
        visit(key, &path).map_err(|error| add_path_to_error(&path, &error))?;
    }
    Ok(())
}

/// The keys and lengths of the objects in `dir`. A failure to `stat` an entry is an error only if
/// the entry is named like an object that Corelog writes.
pub(crate) fn list_keys_and_sizes(
    root: &Path,
    dir: &Path,
    progress: &AtomicBool,
) -> io::Result<Vec<(String, u64)>> {
    let mut objects = Vec::new();
    visit_store_entries(root, dir, &mut |key, path| {
        progress.store(true, Ordering::Relaxed);
        let is_ours = || is_metadata_key(key) || generation_of_key(key).is_some();
        match fs::metadata(path) {
            Ok(file) if file.is_file() && final_key_of_temp_file(key).is_none() => {
                objects.push((key.to_owned(), file.len()));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound && is_ours() => {
                return Err(error);
            }
            _ => {}
        }
        Ok(())
    })?;
    Ok(objects)
}

/// Removes the temporary files of interrupted writes. The caller must own the bucket. `generation`
/// is the number of its current run, and `opened` is when it opened the store. A file that cannot
/// be removed is left for the next startup.
pub(crate) fn remove_unfinished_writes(
    root: &Path,
    generation: u64,
    opened: SystemTime,
    progress: &AtomicBool,
) -> io::Result<()> {
    visit_store_entries(root, root, &mut |key, path| {
        progress.store(true, Ordering::Relaxed);
        let Some(target) = final_key_of_temp_file(key) else { return Ok(()) };
        // Keep files that were modified since the store was opened, even if their key has an
        // earlier generation: this run may be rewriting the index of a segment that an earlier run
        // uploaded.
        let is_old =
            || fs::metadata(path).and_then(|file| file.modified()).is_ok_and(|at| at < opened);
        if generation_of_key(target).is_some_and(|of| of < generation) && is_old() {
            let _ = fs::remove_file(path);
        } else if is_metadata_key(target)
            && let Ok(_lock) = lock_parent_dir(path)
        {
            // A writer holds the lock until it has renamed its temporary file. So a temporary file
            // that still exists once the lock is acquired was abandoned.
            let _ = fs::remove_file(path);
        }
        Ok(())
    })
}
