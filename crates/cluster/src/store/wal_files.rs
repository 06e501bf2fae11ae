//! The files of the entry log: opens their engine, and reads what its recovery has set aside. All of it blocks.

use std::fs::{self, File};
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use corelog::error::{CatalogError, OpenError};
use corelog::format::{FRAME_HEADER_LEN, UnverifiedBatch, next_header};
use corelog::streams::rebuild_catalog;
use corelog::{Engine, Limits, PartitionId, TopicConfig};

use super::wal::{LOG, MIB, Record, SEGMENT_BYTES};
use crate::{Options, events};

const NAME: &str = "log";

/// Opens the engine of the entry log in the cluster's folder `dir`.
pub(crate) fn open(dir: &Path, options: &Options) -> io::Result<Engine> {
    let root = dir.join(NAME);
    if files(&partition_dir(&root, LOG))?.is_empty() {
        // It has no record left. The node's identity shows whether it ever had one.
        remove(&root)?;
    }
    let engine = match open_engine(&root, options) {
        Err(OpenError::Catalog(error))
            if !matches!(error, CatalogError::Io(_) | CatalogError::Newer { .. }) =>
        {
            rebuild_catalog(&root, topic()).map_err(io::Error::other)?;
            events::state_repaired("the entry log's catalog");
            open_engine(&root, options)
        }
        opened => opened,
    };
    with_topic(engine.map_err(io::Error::other)?)
}

fn open_engine(root: &Path, options: &Options) -> Result<Engine, OpenError> {
    let limits = Limits {
        registered_bytes: MIB,
        write_bytes: 32 * MIB,
        cache_bytes: MIB,
        lease_bytes: 4 * MIB,
        open_files: 4,
        active_files: 2,
        file_threads: 1,
        ..Limits::default()
    };
    let builder = Engine::builder(root).shards(1).pin(false).huge_pages(false);
    let builder = builder.runtime(options.runtime).direct_io(options.direct_io).limits(limits);
    builder.strict_directories(true).open()
}

fn with_topic(engine: Engine) -> io::Result<Engine> {
    let catalog = engine.client().catalog();
    if catalog.stream(0).is_none() {
        catalog.create_stream("cluster").wait().map_err(io::Error::other)?;
    }
    if catalog.topic(0, 0).is_none() {
        catalog.create_topic(0, "entries", topic()).wait().map_err(io::Error::other)?;
    }
    Ok(engine)
}

fn topic() -> TopicConfig {
    TopicConfig {
        enforce_fsync: true,
        segment_bytes: SEGMENT_BYTES as u64,
        ..TopicConfig::default()
    }
}

fn partition_dir(root: &Path, id: PartitionId) -> PathBuf {
    root.join(format!("streams/{}/topics/{}/partitions/{}", id.stream, id.topic, id.partition))
}

fn quarantine(root: &Path, id: PartitionId) -> PathBuf {
    partition_dir(root, id).join("quarantine")
}

/// The quarantined tails of segments, and the segments from offset `end` on. `root` is an engine's.
pub(super) fn truncated_tails(root: &Path, id: PartitionId, end: u64) -> io::Result<Vec<PathBuf>> {
    let is_wanted = |path: &Path| {
        let (base, suffix) = path.file_name()?.to_str()?.split_once(".log")?;
        Some(suffix.starts_with(".from-") || base.parse::<u64>().ok()? >= end)
    };
    let mut paths = files(&quarantine(root, id))?;
    paths.retain(|path| is_wanted(path) == Some(true));
    paths.sort();
    Ok(paths)
}

/// True if recovery has truncated bytes that no crash explains, at one of the `ends`. `root` is an engine's.
pub(super) fn was_altered(
    root: &Path,
    id: PartitionId,
    ends: RangeInclusive<u64>,
) -> io::Result<bool> {
    let end = |path: &PathBuf| path.file_name()?.to_str()?.strip_suffix(".altered")?.parse().ok();
    Ok(files(&quarantine(root, id))?.iter().filter_map(end).any(|end: u64| ends.contains(&end)))
}

/// True if recovery has truncated records that were durable. The log now ends at the offset `end`, and
/// holds the entries below `next_index`.
pub(super) fn has_lost_tail(dir: &Path, end: u64, next_index: u64) -> io::Result<bool> {
    let root = dir.join(NAME);
    for path in files(&quarantine(&root, LOG))? {
        if flushed_after(&fs::read(path)?, end) > next_index {
            return Ok(true);
        }
    }
    was_altered(&root, LOG, end..=end)
}

/// The highest index that the sound records in `bytes` after offset `end` state as flushed.
fn flushed_after(mut bytes: &[u8], end: u64) -> u64 {
    let mut highest = 0;
    while let Some(at) = next_header(bytes) {
        let batch =
            UnverifiedBatch::split_first(&bytes[at..]).and_then(|(batch, _)| batch.verify_stored());
        // A user's batch inside a torn record follows the id of a piece, unless that was torn too.
        let id = bytes[..at].last_chunk::<FRAME_HEADER_LEN>().map(|frame| &frame[8..24]);
        let is_inline = id.is_some_and(|id| id == [0xff; 16]);
        bytes = &bytes[at + batch.as_ref().map_or(1, |batch| batch.bytes().len())..];
        let batch = batch
            .ok()
            .filter(|it| !is_inline && it.first_offset() > end && it.header().partition_id == 0);
        for frame in batch.iter().flat_map(|batch| batch.frames()).filter(|frame| frame.id() > 0) {
            if let Ok(Some(Record::Entry { flushed, .. })) =
                Record::decode(frame.id(), frame.payload())
            {
                highest = highest.max(flushed);
            }
        }
    }
    highest
}

/// Links the log's files into `damaged/`, in place of those of an earlier damage.
pub(super) fn keep_damaged(dir: &Path) -> io::Result<()> {
    let (root, kept) = (dir.join(NAME), dir.join("damaged"));
    remove(&kept)?;
    for (from, to) in [
        (partition_dir(&root, LOG), kept.clone()),
        (quarantine(&root, LOG), kept.join("quarantine")),
    ] {
        fs::create_dir(&to)?;
        for path in files(&from)? {
            fs::hard_link(&path, to.join(path.file_name().unwrap_or_default()))?;
        }
    }
    Ok(())
}

/// Deletes what recovery has set aside, so that a later start does not take it as evidence.
pub(super) fn clear_quarantine(dir: &Path) -> io::Result<()> {
    let root = dir.join(NAME);
    remove(&quarantine(&root, LOG))?;
    File::open(partition_dir(&root, LOG))?.sync_all()
}

fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().map(fs::DirEntry::path).filter(|path| !path.is_dir()).collect())
}

pub(super) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
