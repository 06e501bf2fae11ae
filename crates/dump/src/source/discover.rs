//! Finds the segment files under the paths on the command line, grouped by partition.
//!
//! A file that the user names is identified by its content. A file found in a directory must be a
//! regular file with exactly the name of a segment. Other entries, such as quarantined copies,
//! leftover files and symbolic links, are reported on standard error and never read as data. A
//! quarantine directory is read only if the user names it.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{DirEntry, FileType};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corelog_format::names::{
    self, DataDirEntry, LEVELS, LevelEntry, PARTITIONS_DIR, PartitionDirEntry, QUARANTINE_DIR,
    STREAMS_DIR,
};
use corelog_format::{ConsumerKind, FileKind, JOURNAL_DIR, parse_file_name};

use crate::failure::{EscapedPath, Failure};
use crate::output::topic_names::TopicNames;
use crate::source::export;
use crate::source::input::{self, Input, TemporaryCopy};
use crate::source::kind::{self, ContentKind};
use crate::source::{AccessOptions, Source, SymlinkPolicy};

/// A segment file that a command works on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    /// The first offset according to the file name, or `None` for a copy under another name.
    pub(crate) offset_in_name: Option<u64>,
    /// Whether the path may be a symbolic link.
    pub(crate) symlink_policy: SymlinkPolicy,
    /// A temporary copy of the content, if the file is a pipe or compressed.
    pub(crate) temporary_copy: Option<TemporaryCopy>,
    /// Whether the file is an index, not a log. Only with [`AcceptedInputs::SegmentsAndIndexes`].
    pub(crate) is_index: bool,
    /// Whether the file is an export (the output of `extract`) whose batches are not consecutive,
    /// so they may come in any order.
    pub(crate) is_export: bool,
}

impl Segment {
    /// A log file that was found by listing a partition directory.
    pub(crate) fn from_dir_listing(path: PathBuf, offset: u64) -> Segment {
        Segment { path, offset_in_name: Some(offset), ..Segment::default() }
    }

    /// A file whose name states no offset, such as a journal.
    pub(crate) fn without_offset_in_name(path: PathBuf, links: SymlinkPolicy) -> Segment {
        Segment { path, symlink_policy: links, ..Segment::default() }
    }

    /// Opens the file, or its temporary copy if it has one.
    pub(crate) fn open(&self, access: AccessOptions) -> Result<Source, Failure> {
        match &self.temporary_copy {
            Some(spool) => spool.open(&self.path, access),
            None => Source::open(&self.path, self.symlink_policy, access),
        }
    }

    /// Opens the file or its temporary copy for one pass, like [`Source::open_for_full_scan`].
    pub(crate) fn open_for_full_scan(&self, access: AccessOptions) -> Result<Source, Failure> {
        Ok(self.open(AccessOptions { use_mmap: false, ..access })?.with_full_scan_backend(access))
    }

    /// Whether `failure` means that this file was deleted after its directory was listed. Always
    /// false for a file that the user named, whose absence is an error.
    pub(crate) fn has_vanished(&self, failure: &Failure) -> bool {
        self.symlink_policy == SymlinkPolicy::Refuse
            && failure.is_not_found()
            && self.is_subject_of(failure)
    }

    /// Whether `failure` concerns this file, and not, for example, the output.
    pub(crate) fn is_subject_of(&self, failure: &Failure) -> bool {
        failure.path() == Some(&self.path)
    }
}

/// The segment files of one directory, sorted by first offset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Partition {
    pub(crate) dir: PathBuf,
    /// The partition's id, if the directory's path ends in `partitions/{id}`.
    pub(crate) id: Option<u64>,
    /// The stream and topic names, if they were looked up and the catalog has them.
    pub(crate) names: Option<Arc<TopicNames>>,
    /// All segments in the directory, or only the files that the user named.
    pub(crate) segments: Vec<Segment>,
    /// Whether `segments` is all that the directory holds.
    pub(crate) has_all_segments: bool,
    /// One message for each directory entry that was skipped.
    pub(crate) ignored_entry_messages: Vec<String>,
}

/// The partitions and problems that were found under the given paths.
#[derive(Debug, Default)]
pub(crate) struct Discovery {
    /// In the order of the given paths. Partitions under one directory are sorted by id.
    pub(crate) partitions: Vec<Partition>,
    /// One message for each directory entry that was skipped.
    pub(crate) ignored_entry_messages: Vec<String>,
    /// The canonical form of each given path that is an engine's data directory.
    pub(crate) data_dirs: BTreeSet<PathBuf>,
    /// Lost partition directories, lost journals and incomplete backups, one line each.
    pub(crate) missing_data_messages: Vec<String>,
    /// The errors for paths that could not be used.
    pub(crate) failures: Vec<Failure>,
}

/// The kinds of file on the command line that a command accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcceptedInputs {
    /// Only segments in plain files, for commands that modify or watch them.
    PlainFileSegments,
    /// Segments in plain files, pipes or compressed files.
    SegmentsFromAnySource,
    /// Index files, as well as segments in plain files, pipes or compressed files.
    SegmentsAndIndexes,
}

/// Finds the segments under `paths`, for a command that only reads them.
pub(crate) fn discover(paths: &[PathBuf]) -> Discovery {
    discover_accepted_inputs(paths, AcceptedInputs::SegmentsFromAnySource)
}

/// Lists the partition in `dir` again. Returns `None` if it is gone.
pub(crate) fn relist_partition(dir: &Path) -> Option<Partition> {
    let mut found = Discovery::default();
    found.add_partition(dir).ok()?;
    found.partitions.pop()
}

/// Whether `dir` has a data directory's own files or its streams.
pub(crate) fn is_data_dir(dir: &Path) -> bool {
    has_data_dir_files(dir) || dir.join(STREAMS_DIR).exists()
}

/// Whether `dir` has a file that identifies a data directory even if it has no streams yet.
fn has_data_dir_files(dir: &Path) -> bool {
    names::IDENTIFYING_FILES.iter().chain(&[names::LOCK_FILE]).any(|name| dir.join(name).exists())
}

pub(crate) fn is_quarantine(dir: &Path) -> bool {
    dir.canonicalize().is_ok_and(|dir| dir.ends_with(QUARANTINE_DIR))
}

/// Finds the files of the accepted kinds under `paths`.
pub(crate) fn discover_accepted_inputs(paths: &[PathBuf], accept: AcceptedInputs) -> Discovery {
    let mut found = Discovery::default();
    for path in paths {
        let result = match !input::is_stdin(path) && path.is_dir() {
            true => found.add_directory(path, accept),
            false => found.add_file_argument(path, accept),
        };
        if let Err(failure) = result {
            found.failures.push(failure);
        }
    }
    found
}

impl Discovery {
    pub(crate) fn record_ignored(&mut self, path: &Path, why: &str) {
        self.ignored_entry_messages.push(format!("{}: ignored, {why}", EscapedPath(path)));
    }

    /// Adds a path that the user named and that is not a directory.
    fn add_file_argument(&mut self, path: &Path, accept: AcceptedInputs) -> Result<(), Failure> {
        let Input { kind, temporary_copy: spool, read_error } =
            input::open(path, accept == AcceptedInputs::PlainFileSegments)?;
        let refusal = match kind {
            ContentKind::Segment => None,
            ContentKind::Index if accept == AcceptedInputs::SegmentsAndIndexes => None,
            ContentKind::Index => Some("it is an index; pass its .log file, or use index show"),
            ContentKind::Journal => Some("it is a journal; use corelog-dump journal"),
            ContentKind::Gzip => Some(kind::COMPRESSED_TWICE_MESSAGE),
            ContentKind::Other(what) => Some(what),
        };
        if let Some(why) = refusal {
            return Err(Failure::unusable_path(path, format!("not a segment: {why}")));
        }
        self.failures.extend(read_error);
        if spool.as_ref().is_some_and(TemporaryCopy::is_empty) {
            self.ignored_entry_messages.push(format!("{}: the input is empty", EscapedPath(path)));
        }
        let named = path.file_name().and_then(OsStr::to_str).and_then(parse_file_name);
        let named_offset = named.filter(|(_, of)| *of == FileKind::Log).map(|(offset, _)| offset);
        // Standard input does not belong to the partition in the working directory.
        let dir = if input::is_stdin(path) { path } else { parent_or_current_dir(path) };
        let is_index = kind == ContentKind::Index;
        let segment = Segment {
            offset_in_name: named_offset,
            temporary_copy: spool,
            is_index,
            ..Segment::without_offset_in_name(path.to_path_buf(), SymlinkPolicy::Follow)
        };
        let is_export = !is_index && export::is_export(&segment);
        self.add_standalone_file(dir, segment, is_export);
        Ok(())
    }

    /// Adds a file that is read without the rest of its directory.
    fn add_standalone_file(&mut self, dir: &Path, mut segment: Segment, is_export: bool) {
        if is_export {
            self.ignored_entry_messages.push(format!(
                "{}: {}",
                EscapedPath(&segment.path),
                export::READ_AS_EXPORT_NOTICE
            ));
            segment = Segment { offset_in_name: None, is_export, ..segment };
        }
        match self.partitions.iter_mut().find(|p| p.dir == dir && !p.has_all_segments) {
            Some(partition) => partition.insert_segment(segment),
            None => self.partitions.push(Partition {
                dir: dir.to_path_buf(),
                id: partition_id(dir),
                segments: vec![segment],
                ..Partition::default()
            }),
        }
    }

    /// Adds a directory that the user named: any level of a data directory, or any directory with
    /// segments.
    fn add_directory(&mut self, dir: &Path, accept: AcceptedInputs) -> Result<(), Failure> {
        let has_journals = [STREAMS_DIR, JOURNAL_DIR].iter().all(|name| dir.join(name).is_dir());
        if has_journals || has_data_dir_files(dir) {
            self.data_dirs.extend(std::fs::canonicalize(dir));
        }
        if let Some(level) = LEVELS.iter().find(|level| dir.join(level).is_dir()) {
            return self.add_numbered_children(&dir.join(level));
        }
        if LEVELS.iter().any(|level| dir.file_name() == Some(OsStr::new(level))) {
            return self.add_numbered_children(dir);
        }
        if has_data_dir_files(dir) {
            return Ok(());
        }
        let ignored = self.ignored_entry_messages.len();
        self.add_partition(dir)?;
        let empty = self.partitions.last().is_none_or(|found| found.segments.is_empty());
        if empty && !has_partition_files(dir)? {
            // This is not a partition, so do not report its entries as ignored.
            self.partitions.pop();
            self.ignored_entry_messages.truncate(ignored);
            let why = match sorted_dir_entries(dir)?
                .iter()
                .any(|(it, _)| kind::journal_shard(&it.path()).is_some())
            {
                true => "it holds journals; use corelog-dump journal, or pass the data directory",
                false if is_quarantine(dir) => return self.add_quarantine(dir, accept),
                false => {
                    "no streams, topics, partitions or segment files (20 digits plus .log) found"
                }
            };
            return Err(Failure::unusable_path(dir, why));
        }
        self.move_exports_out_of_last_partition(dir);
        Ok(())
    }

    /// Moves the exports out of the most recently added partition and adds them as separate files,
    /// because they are not part of its log.
    fn move_exports_out_of_last_partition(&mut self, dir: &Path) {
        let Some(mut partition) = self.partitions.pop() else { return };
        let exports: Vec<_> =
            partition.segments.extract_if(.., |it| export::is_export(it)).collect();
        if exports.is_empty() || !partition.segments.is_empty() {
            self.partitions.push(partition);
        }
        exports.into_iter().for_each(|export| self.add_standalone_file(dir, export, true));
    }

    /// Adds a partition's quarantine. Its copies may overlap, so they are read as separate files.
    fn add_quarantine(&mut self, dir: &Path, accept: AcceptedInputs) -> Result<(), Failure> {
        if accept == AcceptedInputs::PlainFileSegments {
            let why = "quarantined files can only be read; pass the partition's directory";
            return Err(Failure::unusable_path(dir, why));
        }
        let is_index = accept == AcceptedInputs::SegmentsAndIndexes;
        let wanted = if is_index { FileKind::Index } else { FileKind::Log };
        let mut segments = Vec::new();
        for (entry, file_type) in sorted_dir_entries(dir)? {
            let path = entry.path();
            match kind::quarantined_kind(&path) {
                None => self.record_ignored(&path, "not a complete copy from a segment"),
                Some(_) if !file_type.is_file() => self.record_ignored(&path, "not a regular file"),
                Some(kind) if kind == wanted => {
                    segments.push(Segment { path, is_index, ..Segment::default() });
                }
                Some(_) => {}
            }
        }
        if segments.is_empty() {
            self.record_ignored(dir, "it has no file that this command reads");
            return Ok(());
        }
        self.partitions.push(Partition {
            dir: dir.to_path_buf(),
            segments,
            ..Partition::default()
        });
        Ok(())
    }

    /// Adds the children of a `streams`, `topics` or `partitions` directory, in order of id.
    fn add_numbered_children(&mut self, dir: &Path) -> Result<(), Failure> {
        let is_partitions = dir.file_name() == Some(OsStr::new(PARTITIONS_DIR));
        let mut children = Vec::new();
        for (entry, kind) in sorted_dir_entries(dir)? {
            match LevelEntry::classify(entry.file_name()) {
                // The engine follows links to directories. A dangling link is an error.
                LevelEntry::Id(id) if kind.is_dir() || entry.path().is_dir() => {
                    children.push((id, entry.path()))
                }
                LevelEntry::Id(_) if kind.is_symlink() => self.failures.push(
                    Failure::unusable_path(&entry.path(), "link does not point to a directory"),
                ),
                LevelEntry::Id(_) => self.record_ignored(&entry.path(), "not a directory"),
                LevelEntry::Sibling | LevelEntry::Staging | LevelEntry::Unknown => {
                    self.record_ignored(&entry.path(), "name is not a numeric id")
                }
            }
        }
        children.sort();
        for (_, child) in children {
            // An error in one child does not stop the search of the others. The search descends
            // only into later entries of `LEVELS`, so symbolic links cannot make it loop.
            let mut deeper = LEVELS.iter().skip_while(|level| !dir.ends_with(level)).skip(1);
            // If the existence of a subdirectory cannot be checked, assume that it exists, so that
            // the attempt to list it reports the error.
            let may_be_dir = |path: PathBuf| path.is_dir() || path.try_exists().is_err();
            let result = match deeper.find(|level| may_be_dir(child.join(level))) {
                _ if is_partitions => self.add_partition(&child),
                Some(level) => self.add_numbered_children(&child.join(level)),
                None => Ok(()),
            };
            // Ignore "not found": a running engine may have deleted the child. If the catalog still
            // requires it, it is reported as missing later.
            self.failures.extend(result.err().filter(|failure| !failure.is_not_found()));
        }
        Ok(())
    }

    /// Adds a directory that directly contains segments.
    fn add_partition(&mut self, dir: &Path) -> Result<(), Failure> {
        let mut segments = Vec::new();
        let mut indexes = Vec::new();
        let ignored_before = self.ignored_entry_messages.len();
        for (entry, kind) in sorted_dir_entries(dir)? {
            let name = entry.file_name();
            let path = entry.path();
            match PartitionDirEntry::classify(name) {
                PartitionDirEntry::Segment(_) | PartitionDirEntry::Index(_) if !kind.is_file() => {
                    self.record_ignored(&path, "not a regular file")
                }
                PartitionDirEntry::Segment(offset) => {
                    segments.push(Segment::from_dir_listing(path, offset))
                }
                PartitionDirEntry::Index(offset) => indexes.push((offset, path)),
                PartitionDirEntry::Damaged(_)
                | PartitionDirEntry::Repaired(_)
                | PartitionDirEntry::Gap(_)
                | PartitionDirEntry::Fork(_)
                | PartitionDirEntry::Generation(_)
                | PartitionDirEntry::Manifest
                | PartitionDirEntry::ManifestCopy
                | PartitionDirEntry::ManifestCopyTemporary
                | PartitionDirEntry::Offsets
                | PartitionDirEntry::OffsetsTemporary
                | PartitionDirEntry::OffsetsPartial
                | PartitionDirEntry::OffsetsLowering
                | PartitionDirEntry::AcceptLoss
                | PartitionDirEntry::TruncateIntent
                | PartitionDirEntry::SegmentCopyIntent
                | PartitionDirEntry::EmptySegmentIntent
                | PartitionDirEntry::Temporary
                | PartitionDirEntry::Quarantine
                | PartitionDirEntry::IggyOffsets
                | PartitionDirEntry::IggyMetadata => {}
                PartitionDirEntry::Unknown if export::is_marker(&path) => {}
                PartitionDirEntry::Unknown => self.record_ignored(&path, "not a segment file name"),
            }
        }
        segments.sort_by_key(|segment| segment.offset_in_name);
        indexes.retain(|(offset, _)| {
            segments.binary_search_by_key(&Some(*offset), |s| s.offset_in_name).is_err()
        });
        for (_, path) in indexes {
            self.record_ignored(&path, "index file without a log file");
        }
        self.partitions.push(Partition {
            dir: dir.to_path_buf(),
            id: partition_id(dir),
            names: None,
            segments,
            has_all_segments: true,
            ignored_entry_messages: self.ignored_entry_messages[ignored_before..].to_vec(),
        });
        Ok(())
    }
}

impl Partition {
    pub(crate) fn has_export(&self) -> bool {
        self.segments.iter().any(|segment| segment.is_export)
    }

    /// Inserts a segment that the user named, in order of offset. Duplicates are ignored.
    fn insert_segment(&mut self, segment: Segment) {
        if self.segments.iter().any(|other| other.path == segment.path) {
            return;
        }
        // Copies without an offset in their name come last, in the order in which they were given.
        let key = |s: &Segment| (s.offset_in_name.is_none(), s.offset_in_name);
        let index = self.segments.partition_point(|other| key(other) <= key(&segment));
        self.segments.insert(index, segment);
    }
}

/// Whether an engine or broker uses this name for a file or directory of its own.
pub(crate) fn has_reserved_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    let iggy_offset_dirs = [ConsumerKind::Consumer, ConsumerKind::ConsumerGroup]
        .map(|kind| Path::new(names::IGGY_OFFSETS_DIR).join(names::iggy_offsets_subdir(kind)));
    let is_internal = |dir: &Path| {
        dir.ends_with(QUARANTINE_DIR)
            || dir.ends_with(names::CLUSTER_DIR) && dir.with_file_name(names::CATALOG_FILE).exists()
            || iggy_offset_dirs.iter().any(|it| dir.ends_with(it))
    };
    DataDirEntry::classify(name) != DataDirEntry::Unknown
        || PartitionDirEntry::classify(name) != PartitionDirEntry::Unknown
        || LevelEntry::classify(name) != LevelEntry::Unknown
        || LEVELS.iter().any(|level| name == *level)
        || kind::journal_shard(path).is_some()
        || path.parent().is_some_and(is_internal)
}

/// Whether `dir` has a file that shows it to be a partition's directory, even without a segment.
fn has_partition_files(dir: &Path) -> Result<bool, Failure> {
    Ok(sorted_dir_entries(dir)?.iter().any(|(entry, _)| {
        match PartitionDirEntry::classify(entry.file_name()) {
            PartitionDirEntry::Damaged(_)
            | PartitionDirEntry::Repaired(_)
            | PartitionDirEntry::Gap(_)
            | PartitionDirEntry::Fork(_)
            | PartitionDirEntry::Generation(_)
            | PartitionDirEntry::Manifest
            | PartitionDirEntry::ManifestCopy
            | PartitionDirEntry::ManifestCopyTemporary
            | PartitionDirEntry::Offsets
            | PartitionDirEntry::OffsetsTemporary
            | PartitionDirEntry::OffsetsPartial
            | PartitionDirEntry::OffsetsLowering
            | PartitionDirEntry::TruncateIntent
            | PartitionDirEntry::SegmentCopyIntent
            | PartitionDirEntry::EmptySegmentIntent
            | PartitionDirEntry::Quarantine
            | PartitionDirEntry::IggyOffsets
            | PartitionDirEntry::IggyMetadata => true,
            // These names also occur among journals, or among copies of single files.
            PartitionDirEntry::AcceptLoss
            | PartitionDirEntry::Temporary
            | PartitionDirEntry::Segment(_)
            | PartitionDirEntry::Index(_)
            | PartitionDirEntry::Unknown => false,
        }
    }))
}

/// Lists a directory's entries with their types, sorted by name. Symbolic links are not followed.
pub(crate) fn sorted_dir_entries(dir: &Path) -> Result<Vec<(DirEntry, FileType)>, Failure> {
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(Failure::io(dir, "list"))? {
        let entry = entry.map_err(Failure::io(dir, "list"))?;
        match entry.file_type() {
            Ok(kind) => entries.push((entry, kind)),
            // A running engine deleted the entry after it was listed.
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
            Err(e) => return Err(Failure::io(&entry.path(), "stat")(e)),
        }
    }
    entries.sort_by_cached_key(|(entry, _)| entry.file_name());
    Ok(entries)
}

/// Returns the partition id if the path of `dir` ends in `partitions/{id}`.
pub(crate) fn partition_id(dir: &Path) -> Option<u64> {
    // A relative path such as "." or "0" does not include the parent's name, so make it absolute.
    [std::path::absolute(dir), std::fs::canonicalize(dir)].into_iter().flatten().find_map(|dir| {
        (dir.parent()?.file_name()? == PARTITIONS_DIR)
            .then(|| names::parse_number(dir.file_name()?.to_str()?))?
    })
}

pub(crate) fn parent_or_current_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Returns the directory of a partition's topic. If the path as given does not show it, tries the
/// absolute and then the canonical path.
pub(crate) fn topic_dir(partition: &Path) -> Option<PathBuf> {
    let spellings =
        [Ok(partition.to_owned()), std::path::absolute(partition), partition.canonicalize()];
    spellings.into_iter().flatten().find_map(|dir| {
        let partitions = dir.parent().filter(|it| it.ends_with(PARTITIONS_DIR))?;
        Some(parent_or_current_dir(partitions).to_owned())
    })
}
