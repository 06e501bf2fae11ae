//! Rebuilds a lost, damaged or outdated catalog from the partition directories.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_format::tier::SAVED_CATALOG_FILE;
use corelog_format::{
    ConsumerKind, Identifier, OFFSET_ENTRIES_MAX, OffsetFile, OffsetTable, journal_file_name, names,
};
use corelog_io::{IoError, IoOp};
use corelog_shard::PartitionId;

use crate::catalog::{
    Adoption, CatalogError, CatalogHandle, CatalogModel, CatalogWriter, ChangeError, ChangePlan,
    LocalCatalogInBucketFormat, MissingDirs, StreamInfo, TopicInfo,
    create_file_from_saved_bucket_catalog,
};
use crate::data_dir::lock::DirLock;
use crate::data_dir::proven;
use crate::data_dir::{DataDir, PartitionDirContents, durable, list_dir, read_file_prefix};
use crate::groups::{GroupId, GroupLimits};
use crate::lifecycle::backup_copier::Copier;
use crate::lifecycle::error::OpenError;
use crate::lifecycle::tier::worker::saved_catalog;
use crate::observe::EventLogger;
use crate::topic::TopicOptions;

/// The result of [`rebuild_catalog`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Rebuilt {
    /// The topics that were added or changed.
    pub topics: Vec<AdoptedTopic>,
    /// Where the previous catalog is kept, if there was one and it was replaced.
    pub previous: Option<PathBuf>,
    /// The streams that were renamed because the adopted topics may belong to a different stream.
    /// Each entry has the previous name and the stream as it is listed now.
    pub renamed: Vec<(String, StreamInfo)>,
    /// The directories of listed partitions that are missing or empty.
    pub missing: Vec<PathBuf>,
    /// Whether the rebuild started from the local copy of the bucket's catalog, with its names and
    /// options.
    pub is_from_bucket: bool,
}

/// A topic that a rebuild added or changed.
#[derive(Debug)]
#[non_exhaustive]
pub struct AdoptedTopic {
    /// The topic's stream.
    pub stream: StreamInfo,
    /// The topic as it is listed now.
    pub topic: TopicInfo,
    /// The number of its partitions that had no directory and start empty.
    pub missing: u32,
}

/// Makes the catalog of the data directory `path` list every partition directory, including those
/// of an Iggy server. No engine may have it open, and no partition's files are changed.
///
/// The entries of a readable catalog are kept. Directories record neither names nor options, so
/// adopted items are named `stream-0`, `topic-0` and `group-0` after their ids, and topics get
/// `options`. A listed stream is renamed likewise if an adopted topic cannot be shown to belong to
/// it. A tiered directory starts from its copy of the bucket's catalog if that copy supersedes the
/// local catalog. The new catalog replaces the old one atomically.
///
/// # Errors
/// The directory is locked or cannot be read, its catalog was written by a newer release, or a
/// partition's directory is misplaced. The catalog is unchanged then.
pub fn rebuild_catalog(
    path: impl AsRef<Path>,
    options: impl Into<TopicOptions>,
) -> Result<Rebuilt, OpenError> {
    let path = path.as_ref();
    let options = options.into();
    let streams = path.join(names::STREAMS_DIR);
    let owner = fs::metadata(&streams)
        .or_else(|error| fs::metadata(path.join(SAVED_CATALOG_FILE)).map_err(|_| error))
        .map_err(to_open_error(IoOp::Open, &streams))?;
    // When running as root, give new files to the directory's owner, so that the broker's user can
    // still open them.
    let chown_to_owner = |file: &Path| match rustix::process::geteuid().is_root() {
        true => lchown(file, Some(owner.uid()), Some(owner.gid()))
            .map_err(to_open_error(IoOp::Write, file)),
        false => Ok(()),
    };
    let dir = DataDir::create(path).map_err(OpenError::Directory)?;
    super::backup::reject_incomplete_backup(&dir)?;
    let _lock = DirLock::acquire(&dir)?;
    chown_to_owner(&dir.lock_path())?;
    let DirectoryScan { found, groups } = scan_partitions(&dir).map_err(OpenError::Directory)?;
    let catalog = dir.catalog_path();
    let draft = dir.root().join(names::CATALOG_REBUILD_FILE);
    let journals = JournalFiles::find(&dir).map_err(OpenError::Directory)?;
    // An engine with allocated journals creates a partition's directory on first use, and keeps the
    // journals' directory after a close.
    let missing_dirs = if dir.journal_dir().is_dir() { MissingDirs::Any } else { MissingDirs::Few };
    let adopted = open_catalog_working_copy(&dir, &draft).and_then(|(handle, source)| {
        let streams = handle.model().stream_infos();
        let topics = handle.run_startup_job_and_wait(move |writer| {
            add_directories_to_catalog(writer, &found, &groups, &options, journals, missing_dirs)
        })?;
        let rebuilt = build_report(&handle.model(), &dir, streams, topics);
        Ok((
            Rebuilt { is_from_bucket: source == StartingCatalog::SavedFromBucket, ..rebuilt },
            source == StartingCatalog::Local,
        ))
    });
    let _ = chown_to_owner(&names::catalog_reserve_path(&catalog));
    let rebuilt = match adopted {
        // If there are journals, install the rebuilt catalog even if no topic was added. The
        // journals may hold batches of partitions that an old copy of the catalog does not list,
        // not even as deleted.
        Ok((rebuilt, is_from_local_catalog))
            if !is_from_local_catalog || !rebuilt.topics.is_empty() || journals.is_some() =>
        {
            rebuilt
        }
        unchanged => {
            let _ = proven::remove_file(&draft);
            return unchanged.map(|(rebuilt, _)| rebuilt);
        }
    };
    chown_to_owner(&draft)?;
    if journals.is_some() {
        let marker = dir.journal_dir().join(super::journals::CATALOG_REBUILT_MARKER);
        durable::create_marker(&marker, "").map_err(OpenError::Directory)?;
    }
    let previous =
        names::old_copy_paths(&catalog).find(|name| !name.exists()).filter(|_| catalog.is_file());
    if let Some(previous) = &previous {
        let kept =
            proven::hard_link(&catalog, previous).or_else(|_| proven::rename(&catalog, previous));
        kept.map_err(to_open_error(IoOp::Rename, previous))?;
    }
    durable::install(&draft, &catalog).map_err(OpenError::Directory)?;
    Ok(Rebuilt { previous, ..rebuilt })
}

/// Builds the report by comparing the rebuilt `model` with the streams in `before` and with the
/// directories.
fn build_report(
    model: &CatalogModel,
    dir: &DataDir,
    before: Vec<StreamInfo>,
    topics: Vec<AdoptedTopic>,
) -> Rebuilt {
    let renamed = before.into_iter().filter_map(|old| {
        let new = model.stream_info(Identifier::Numeric(old.id))?;
        (new.name != old.name).then(|| (old.name.to_string(), new))
    });
    let missing = model.partition_entries().into_iter().filter_map(|entry| {
        let path = dir.partition_dir(entry.id);
        let is_emptied = model.was_directory_created(entry.incarnation)
            && matches!(dir.classify_partition_dir(entry.id), Ok(PartitionDirContents::Empty));
        (is_emptied || !(path.is_dir() || model.is_directory_creation_pending(entry.incarnation)))
            .then_some(path)
    });
    Rebuilt { topics, renamed: renamed.collect(), missing: missing.collect(), ..Rebuilt::default() }
}

fn to_open_error(op: IoOp, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Directory(IoError::new(op, path, source))
}

/// The catalog from which a rebuild starts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartingCatalog {
    Local,
    SavedFromBucket,
    Empty,
}

/// Opens a working copy, at `draft`, of the best catalog that the directory has.
fn open_catalog_working_copy(
    dir: &DataDir,
    draft: &Path,
) -> Result<(CatalogHandle, StartingCatalog), OpenError> {
    let events = EventLogger::new(dir.root(), Duration::MAX);
    let open = || CatalogHandle::open(draft, GroupLimits::default(), &events);
    let _ = proven::remove_file(draft);
    let saved = saved_catalog::load(dir);
    let is_superseded = |model: &CatalogModel| {
        saved.as_ref().is_some_and(|saved| {
            LocalCatalogInBucketFormat::from_model(model).is_superseded_by(&saved.catalog)
        })
    };
    if dir.catalog_path().is_file() {
        // `fs::copy` would share blocks with the old catalog, and overwriting those needs free space.
        let copied = Copier::new(&|| false).copy_file(&dir.catalog_path(), draft, None);
        copied.map_err(OpenError::Directory)?;
        match open() {
            Err(CatalogError::Damaged { .. } | CatalogError::Store(_)) => {}
            Ok(handle) if is_superseded(&handle.model()) => {}
            opened => return Ok((opened?, StartingCatalog::Local)),
        }
        proven::remove_file(draft).map_err(to_open_error(IoOp::Remove, draft))?;
    }
    let Some(saved) = saved else { return Ok((open()?, StartingCatalog::Empty)) };
    create_file_from_saved_bucket_catalog(draft, &saved)?;
    Ok((open()?, StartingCatalog::SavedFromBucket))
}

struct DirectoryScan {
    /// Every partition directory.
    found: Vec<(PartitionId, PartitionDirContents)>,
    /// The groups that have offsets in them.
    groups: BTreeSet<GroupId>,
}

fn scan_partitions(dir: &DataDir) -> Result<DirectoryScan, IoError> {
    let ids = dir.list_partitions().require_complete()?;
    let mut found = Vec::new();
    let mut groups = BTreeSet::new();
    for id in ids {
        let path = dir.partition_dir(id);
        found.push(match dir.classify_partition_dir(id)? {
            // A directory that has files but no messages is an empty Iggy partition. Adopt it,
            // because the partition count affects routing by key.
            PartitionDirContents::Empty if !list_dir(&path)?.is_empty() => {
                (id, PartitionDirContents::SegmentsWithoutManifest)
            }
            contents => (id, contents),
        });
        let table = read_file_prefix(
            &path.join(names::CONSUMER_OFFSETS_FILE),
            2 * OffsetTable::slot_len(OFFSET_ENTRIES_MAX),
        )?;
        let stored: Vec<u32> = match OffsetFile::decode(&table, None) {
            Ok(OffsetFile { table, .. }) => {
                let entries = table.entries.into_iter();
                entries
                    .filter(|entry| entry.kind == ConsumerKind::ConsumerGroup)
                    .map(|entry| entry.id)
                    .collect()
            }
            _ => {
                let groups = names::iggy_offsets_subdir(ConsumerKind::ConsumerGroup);
                let files = list_dir(&path.join(names::IGGY_OFFSETS_DIR).join(groups))?.into_iter();
                files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
            }
        };
        let stored = stored.into_iter().filter(|group| *group < u32::MAX);
        groups.extend(stored.map(|group| GroupId::new(id.stream, id.topic, group)));
    }
    Ok(DirectoryScan { found, groups })
}

/// What the remaining journal files show about how many were created.
#[derive(Clone, Copy)]
struct JournalFiles {
    highest_number: u32,
    /// The shard count in their heads, if any is readable.
    shards: Option<u32>,
}

impl JournalFiles {
    /// Returns `None` if there are no journal files.
    fn find(dir: &DataDir) -> Result<Option<JournalFiles>, IoError> {
        let numbers = super::journals::journal_numbers_on_disk(dir)?;
        let shards_in_head = |number: &u32| {
            let path = dir.journal_dir().join(journal_file_name(*number));
            Some(super::journals::read_journal_head(&path).ok()??.shards)
        };
        let shards = numbers.iter().filter_map(shards_in_head).max();
        Ok(numbers.last().map(|&highest_number| JournalFiles { highest_number, shards }))
    }

    /// The number of journals including the lost ones, which the next startup must report. The
    /// heads take precedence over the count in the catalog, which may be outdated.
    fn count(self, recorded: u32) -> u32 {
        let created = self.shards.unwrap_or(recorded);
        created.max(self.highest_number.saturating_add(1)).min(u16::MAX.into())
    }
}

fn add_directories_to_catalog(
    writer: &CatalogWriter,
    found: &[(PartitionId, PartitionDirContents)],
    groups: &BTreeSet<GroupId>,
    options: &TopicOptions,
    journals: Option<JournalFiles>,
    missing_dirs: MissingDirs,
) -> Result<Vec<AdoptedTopic>, CatalogError> {
    let apply = |plan: ChangePlan| match writer.commit_change(|_| Ok(((), plan))) {
        Ok(_) => Ok(()),
        Err(ChangeError::Catalog(error)) => Err(error),
        Err(other) => Err(CatalogError::Store(other.into())),
    };
    writer.reserve_ids_of_unlisted_dirs(found);
    let Adoption { changed_topics: mut topics, plan } =
        writer.model().plan_adopting_unlisted_dirs(found, options, missing_dirs)?;
    let recorded_journals = writer.model().journal_file_count();
    apply(plan.with_journal_file_count(journals.map(|files| files.count(recorded_journals))))?;
    let is_listed = |group: &&GroupId| writer.model().roster(**group).is_some();
    let unlisted: Vec<_> = groups.iter().filter(|group| !is_listed(group)).collect();
    let plan = writer.model().plan_recording_created_dirs_and_unlisted_groups(Some(0), groups);
    apply(plan)?;
    for group in unlisted.into_iter().filter(is_listed) {
        topics.entry((group.stream, group.topic)).or_default();
    }
    let model = writer.model();
    let describe = |((stream, topic), missing): ((u32, u32), u32)| {
        let stream = Identifier::Numeric(stream);
        let topic = Identifier::Numeric(topic);
        let topic = model.topic_info(stream, topic)?;
        Some(AdoptedTopic { stream: model.stream_info(stream)?, topic, missing })
    };
    Ok(topics.into_iter().filter_map(describe).collect())
}
