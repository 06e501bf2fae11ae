//! Tracks the partitions that refused a send because a file could not be created or opened. The
//! engine's statistics do not show that state, so it is remembered until a send or a probe of the
//! file succeeds.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use corelog::PartitionId;
use corelog::error::storage::AppendError;
use corelog::internal::format::parse_file_name;
use corelog::stats::EngineStats;
use rustix::fs::{Access, Mode, OFlags};
use rustix::io::Errno;

use crate::sync::lock;

#[derive(Default)]
pub(super) struct AppendFailures {
    /// False while `errors` is empty, so that a successful send takes no lock.
    has_errors: AtomicBool,
    errors: Mutex<HashMap<PartitionId, AppendError>>,
}

impl AppendFailures {
    pub(super) fn record(&self, partition: PartitionId, error: &AppendError) {
        if matches!(error, AppendError::NoSegment(_) | AppendError::NoFile(_)) {
            self.with_errors(|errors| errors.insert(partition, error.clone()));
        }
    }

    pub(super) fn clear(&self, partition: PartitionId) {
        if self.has_errors.load(Ordering::Relaxed) {
            self.with_errors(|errors| errors.remove(&partition));
        }
    }

    /// Returns a recorded failure whose cause still exists, and removes those that turn out to be
    /// resolved. Blocks on file I/O.
    pub(super) fn find_unresolved(&self, stats: &EngineStats) -> Option<AppendError> {
        let mut errors = self.with_errors(|errors| errors.clone());
        for (id, partition) in stats.shards.iter().flat_map(|shard| &shard.partitions) {
            let Some(error) = errors.remove(id) else { continue };
            let marks = partition.watermarks;
            if probe_failed_file_access(&error, |first| {
                (marks.start()..=marks.appended()).contains(&first)
            })
            .is_err()
            {
                return Some(error);
            }
            self.clear(*id);
        }
        // The remaining partitions were deleted, or are already reported as failed.
        errors.into_keys().for_each(|id| self.clear(id));
        None
    }

    fn with_errors<T>(
        &self,
        change: impl FnOnce(&mut HashMap<PartitionId, AppendError>) -> T,
    ) -> T {
        let mut errors = lock(&self.errors);
        let result = change(&mut errors);
        self.has_errors.store(!errors.is_empty(), Ordering::Relaxed);
        result
    }
}

/// Repeats the operation that failed, without changing a file. `in_log` returns whether the segment
/// with that first offset is still part of the log.
fn probe_failed_file_access(error: &AppendError, in_log: impl Fn(u64) -> bool) -> io::Result<()> {
    let open = |path: &Path| File::options().read(true).write(true).open(path);
    let is_obsolete = |path: &Path| {
        let name = path.file_name().and_then(|name| parse_file_name(name.to_str()?));
        name.is_some_and(|(first, _)| !in_log(first))
    };
    match error {
        AppendError::NoSegment(error) | AppendError::NoFile(error) if is_obsolete(&error.path) => {
            Ok(())
        }
        // The engine reuses an existing file with the next segment's name only if that file is
        // empty.
        AppendError::NoSegment(error)
            if error.path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0) =>
        {
            Err(io::ErrorKind::AlreadyExists.into())
        }
        AppendError::NoSegment(error) if error.path.extension().is_none() => {
            check_can_create_file_in(&error.path)
        }
        AppendError::NoSegment(error) if !error.path.exists() => {
            check_can_create_file_in(error.path.parent().unwrap_or(&error.path))
        }
        AppendError::NoSegment(error) | AppendError::NoFile(error) => open(&error.path).map(drop),
        _ => Ok(()),
    }
}

/// Creates an unnamed file in `dir`. If the file system does not support `O_TMPFILE`, checks the
/// permissions instead.
fn check_can_create_file_in(dir: &Path) -> io::Result<()> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR) {
        Err(Errno::OPNOTSUPP) => Ok(rustix::fs::access(dir, Access::WRITE_OK | Access::EXEC_OK)?),
        created => Ok(created.map(drop)?),
    }
}
