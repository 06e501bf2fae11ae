//! Reads partitions that a running engine may roll, purge or delete at any moment.
//!
//! Each partition is listed again just before it is read. The results of the read count only if the
//! directory still holds the same log afterwards.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::SystemTime;

use corelog_format::TieredManifest;
use corelog_format::names;

use crate::failure::{EscapedPath, Failure};
use crate::scan::journal::directory::Journals;
use crate::scan::metadata_files::data_dir_of_partition;
use crate::scan::partition_identity::{CatalogPartitionIdentities, IncarnationChangeCause};
use crate::scan::tiered::local_manifest;
use crate::scan::topics::partition_key;
use crate::session::Session;
use crate::source::discover::{self, Partition, Segment};
use crate::source::flock::{FlockStatus, engine_status};

/// The manifest and segment list of a partition, taken just before it is read.
pub(crate) struct PartitionSnapshot {
    /// The manifest, read before the segments were listed, so that the listed segments reach at
    /// least to its durable mark. `None` for files that were named individually.
    pub(crate) manifest: Option<TieredManifest>,
    pub(crate) partition: Partition,
}

impl PartitionSnapshot {
    fn take(listed: &Partition) -> PartitionSnapshot {
        let manifest = current_manifest(listed);
        let mut partition = listed.clone();
        if let Some(now) =
            listed.has_all_segments.then(|| discover::relist_partition(&listed.dir)).flatten()
        {
            partition.segments = now.segments;
        }
        PartitionSnapshot { manifest, partition }
    }
}

/// The result of [`PartitionWatcher::read_unless_replaced`].
pub(crate) enum PartitionReadOutcome<T> {
    Completed(T),
    /// The partition at this index was created, purged or deleted after the command began.
    PartitionReplaced(usize),
}

/// The modification time of a catalog file before it was read, and the catalog if it was readable.
type CachedCatalog = (SystemTime, Option<Rc<CatalogPartitionIdentities>>);

/// Detects partitions that are created, purged or deleted while a command runs, by remembering the
/// incarnation that each directory had at the start.
pub(crate) struct PartitionWatcher<'a> {
    initial_incarnations: HashMap<&'a Path, Option<u64>>,
    catalogs: HashMap<PathBuf, CachedCatalog>,
}

impl<'a> PartitionWatcher<'a> {
    pub(crate) fn new(partitions: impl IntoIterator<Item = &'a Partition>) -> PartitionWatcher<'a> {
        let whole = partitions.into_iter().filter(|it| it.has_all_segments);
        let incarnations = whole.map(|it| (it.dir.as_path(), current_incarnation(it))).collect();
        PartitionWatcher { initial_incarnations: incarnations, catalogs: HashMap::new() }
    }

    /// Calls `read` with fresh snapshots of the `listed` partitions. `read` gets a separate
    /// session, whose damage and errors are discarded if one of the partitions is replaced
    /// meanwhile.
    pub(crate) fn read_unless_replaced<T, const N: usize>(
        &mut self,
        session: &mut Session,
        listed: [Option<&Partition>; N],
        read: impl FnOnce(&mut Session, [Option<&PartitionSnapshot>; N]) -> Result<T, Failure>,
    ) -> Result<PartitionReadOutcome<T>, Failure> {
        // Read the journals with the outer session. They are cached and read only once, so their
        // errors would be lost if they went to the temporary session and that was discarded.
        for partition in listed.into_iter().flatten() {
            Journals::for_partition(session, partition)?;
        }
        if let Some(index) =
            listed.iter().position(|it| it.is_some_and(|it| self.has_incarnation_changed(it)))
        {
            return Ok(PartitionReadOutcome::PartitionReplaced(index));
        }
        let snapshots = listed.map(|it| it.map(PartitionSnapshot::take));
        // Flush so that earlier output precedes any diagnostics. A write error will recur at the
        // next write.
        let _ = session.out.flush();
        let mut attempt = Session::new(session.file_access, session.style);
        attempt.journal_cache = session.journal_cache.clone();
        let result = read(&mut attempt, snapshots.each_ref().map(Option::as_ref));
        // Damage may be due to a deletion in progress: if an engine cannot move a directory away,
        // it empties the directory in place and deletes the manifest last.
        let is_suspect = result.is_err() || !attempt.is_exit_code_zero();
        let mut is_replaced = |it| {
            is_suspect && self.is_being_created_or_deleted(it) || self.has_incarnation_changed(it)
        };
        if let Some(index) = listed.iter().position(|it| it.is_some_and(&mut is_replaced)) {
            if let Some(partition) = listed[index].filter(|_| !attempt.is_exit_code_zero()) {
                let dir = EscapedPath(&partition.dir);
                session.print_diagnostic(format_args!(
                    "{dir}: it changed; disregard the messages about it"
                ))?;
            }
            return Ok(PartitionReadOutcome::PartitionReplaced(index));
        }
        if attempt.has_failed() {
            // Carry the failure over by replacing the outer session with the temporary one. A
            // failure outranks every other status in the exit code, so the outer session's status
            // is not needed.
            std::mem::swap(&mut attempt.out, &mut session.out);
            *session = attempt;
        } else if !attempt.is_exit_code_zero() {
            session.record_damage();
        }
        result.map(PartitionReadOutcome::Completed)
    }

    /// Whether an engine has created, purged or deleted `partition` since the command began, or is
    /// doing so now. `has_read_manifest` is whether the command found a manifest in it.
    pub(crate) fn was_created_purged_or_deleted(
        &mut self,
        partition: &Partition,
        has_read_manifest: bool,
    ) -> bool {
        let Some(first_seen) = self.initial_incarnations.get(partition.dir.as_path()) else {
            return false;
        };
        // A directory that was absent from the start has not changed.
        let existed = first_seen.is_some() || !partition.segments.is_empty();
        let has_segments_now =
            || discover::relist_partition(&partition.dir).is_some_and(|it| !it.segments.is_empty());
        first_seen.is_none() && has_read_manifest && may_engine_run(partition)
            || partition.segments.is_empty() && has_segments_now()
            || existed && self.has_incarnation_changed(partition)
            || self.is_being_created_or_deleted(partition)
    }

    /// Returns the reason why two partitions with the same ids hold different logs, if their
    /// catalogs record one.
    pub(crate) fn incarnation_change_cause(
        &mut self,
        a: &Partition,
        b: &Partition,
    ) -> Option<IncarnationChangeCause> {
        let incarnations = [self.initial_incarnation(a)?, self.initial_incarnation(b)?];
        if incarnations[0] == incarnations[1] {
            return None;
        }
        let key = partition_key(&a.dir).filter(|key| partition_key(&b.dir) == Some(*key))?;
        self.catalog(a)?.explain_incarnation_mismatch(&*self.catalog(b)?, key, incarnations)
    }

    fn initial_incarnation(&self, partition: &Partition) -> Option<u64> {
        self.initial_incarnations
            .get(partition.dir.as_path())
            .filter(|_| partition.has_all_segments)
            .copied()?
    }

    fn has_incarnation_changed(&self, partition: &Partition) -> bool {
        partition.has_all_segments
            && (current_incarnation(partition) != self.initial_incarnation(partition)
                || partition.dir.try_exists().is_ok_and(|exists| !exists))
    }

    fn is_being_created_or_deleted(&mut self, partition: &Partition) -> bool {
        self.is_being_created(partition) || self.is_being_deleted(partition)
    }

    /// Whether an engine is creating the partition: it has one blank segment and no manifest yet.
    /// Without a running engine, that state is damage.
    fn is_being_created(&self, partition: &Partition) -> bool {
        let is_blank = |segment: &Segment| {
            let bytes = File::open(&segment.path).map(|it| BufReader::new(it.take(4096)).bytes());
            segment.offset_in_name == Some(0)
                && bytes.is_ok_and(|mut bytes| bytes.all(|byte| matches!(byte, Ok(0))))
        };
        partition.has_all_segments
            && self.initial_incarnation(partition).is_none()
            && matches!(&partition.segments[..], [only] if is_blank(only))
            && may_engine_run(partition)
    }

    fn is_being_deleted(&mut self, partition: &Partition) -> bool {
        self.initial_incarnation(partition).zip(partition_key(&partition.dir)).is_some_and(
            |(seen, key)| self.catalog(partition).is_some_and(|it| it.has_tombstone(key, seen)),
        )
    }

    /// Returns the current catalog of the partition's data directory. It is cached until the file
    /// changes.
    fn catalog(&mut self, partition: &Partition) -> Option<Rc<CatalogPartitionIdentities>> {
        let path = data_dir_of_partition(&partition.dir)?.join(names::CATALOG_FILE);
        let modified = path.metadata().and_then(|it| it.modified()).ok()?;
        if self.catalogs.get(&path).is_none_or(|(cached, _)| *cached != modified) {
            let identities = CatalogPartitionIdentities::read(&path).ok().map(Rc::new);
            self.catalogs.insert(path.clone(), (modified, identities));
        }
        self.catalogs[&path].1.clone()
    }
}

/// Reads the current manifest of a partition. Returns `None` for files that were named
/// individually.
pub(crate) fn current_manifest(partition: &Partition) -> Option<TieredManifest> {
    partition.has_all_segments.then(|| local_manifest(&partition.dir)).flatten()
}

fn may_engine_run(partition: &Partition) -> bool {
    data_dir_of_partition(&partition.dir)
        .is_some_and(|it| engine_status(&it) != FlockStatus::Unlocked)
}

fn current_incarnation(partition: &Partition) -> Option<u64> {
    current_manifest(partition).map(|it| it.local.incarnation)
}
