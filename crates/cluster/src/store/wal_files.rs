//! The files of the Raft WAL: opens their engine, and inspects the data that its recovery has
//! quarantined. All functions block.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use corelog::error::OpenError;
use corelog::internal::format::{
    FRAME_HEADER_LEN, FileKind, QUARANTINE_DIR, UnverifiedBatch, names, parse_file_name,
};
use corelog::internal::{CatalogError, Quarantine, durable, proven, rebuild_catalog};
use corelog::{Engine, Limits, TopicConfig};

use super::wal::{MIB, ReplayItem, SEGMENT_BYTES, WAL_PARTITION, WalRecord};
use crate::{Options, events};

pub(crate) const DIR_NAME: &str = names::ENTRY_LOG_DIR;

/// Opens the engine of the Raft WAL in the cluster's directory `dir`.
pub(crate) fn open(dir: &Path, options: &Options) -> io::Result<Engine> {
    let root = dir.join(DIR_NAME);
    if list_files(&partition_dir(&root))?.is_empty() {
        // No record is left, so start afresh. The identity files show whether the log ever had
        // records.
        remove_dir_if_exists(&root)?;
    }
    let engine = match open_engine(&root, options) {
        Err(OpenError::Catalog(error))
            if !matches!(error, CatalogError::Io(_) | CatalogError::Newer { .. }) =>
        {
            rebuild_catalog(&root, topic_config()).map_err(io::Error::other)?;
            events::log_state_file_repaired("the entry log's catalog");
            open_engine(&root, options)
        }
        opened => opened,
    };
    ensure_topic(engine.map_err(io::Error::other)?)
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
    builder.journal(false).open()
}

fn ensure_topic(engine: Engine) -> io::Result<Engine> {
    let catalog = engine.client().catalog();
    if catalog.stream(0).is_none() {
        catalog.create_stream("cluster").wait().map_err(io::Error::other)?;
    }
    if catalog.topic(0, 0).is_none() {
        catalog.create_topic(0, "entries", topic_config()).wait().map_err(io::Error::other)?;
    }
    Ok(engine)
}

fn topic_config() -> TopicConfig {
    TopicConfig {
        enforce_fsync: true,
        segment_bytes: SEGMENT_BYTES as u64,
        ..TopicConfig::default()
    }
}

fn partition_dir(root: &Path) -> PathBuf {
    root.join(names::partition_dir(
        WAL_PARTITION.stream,
        WAL_PARTITION.topic,
        WAL_PARTITION.partition,
    ))
}

/// Passes the log's records to `visit`, like [`WalWriter::replay`](super::wal::WalWriter::replay), but
/// without an engine, so that no file changes. The rest of a segment after a damaged batch is skipped.
pub(super) fn read_records(dir: &Path, mut visit: impl FnMut(ReplayItem)) -> io::Result<()> {
    let is_log = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| parse_file_name(name.to_str()?));
        matches!(name, Some((_, FileKind::Log)))
    };
    let mut paths = list_files(&partition_dir(&dir.join(DIR_NAME)))?;
    let mut end = None;
    paths.retain(is_log);
    paths.sort_unstable();
    for path in paths {
        let bytes = fs::read(path)?;
        let mut rest = &bytes[..];
        while let Ok((batch, after)) = UnverifiedBatch::split_first(rest)
            && let Ok(batch) = batch.verify_stored()
        {
            let mut offset = batch.first_offset();
            match end {
                None => visit(ReplayItem::StartOffset(offset)),
                Some(end) if end != offset => visit(ReplayItem::DamagedUpTo(offset)),
                Some(_) => {}
            }
            for frame in batch.frames() {
                if let Some(record) = WalRecord::decode(frame.id(), frame.payload())? {
                    visit(ReplayItem::WalRecord(offset, record));
                }
                offset += 1;
            }
            (rest, end) = (after, Some(offset));
        }
    }
    Ok(())
}

/// True if recovery has truncated records that were durable. The log now ends at the offset `end`, and
/// holds the entries below `next_index`.
pub(super) fn has_lost_tail(dir: &Path, end: u64, next_index: u64) -> io::Result<bool> {
    let quarantine = Quarantine::new(&dir.join(DIR_NAME));
    let mut is_lost = quarantine.altered(WAL_PARTITION)?.contains(&end);
    quarantine.for_each(WAL_PARTITION, |before, batch| {
        // The scan of the quarantined bytes can also find a producer's batch that was embedded in a
        // torn write. Skip it, because its messages are not log records. It is recognised by the
        // preceding frame header, whose id is `PADDING_OR_BATCH_CHUNK_MESSAGE_ID` (all bits set),
        // unless that header was torn too.
        let is_inline = before.len() == FRAME_HEADER_LEN && before[8..24] == [0xff; 16];
        let is_later = !is_inline && batch.first_offset() > end;
        for frame in batch.frames().filter(|frame| is_later && frame.id() > 0) {
            let record = WalRecord::decode(frame.id(), frame.payload());
            is_lost |=
                matches!(record, Ok(Some(WalRecord::Entry { flushed, .. })) if flushed > next_index);
        }
    })?;
    Ok(is_lost)
}

/// Preserves the log's files as hard links in `damaged/`, replacing any that were kept after
/// earlier damage.
pub(super) fn preserve_damaged_files(dir: &Path) -> io::Result<()> {
    let log = partition_dir(&dir.join(DIR_NAME));
    let kept = dir.join(names::DAMAGED_ENTRY_LOG_DIR);
    remove_dir_if_exists(&kept)?;
    for (from, to) in ["", QUARANTINE_DIR].map(|name| (log.join(name), kept.join(name))) {
        proven::create_dir(&to, 0o777)?;
        for path in list_files(&from)? {
            proven::hard_link(&path, &to.join(path.file_name().unwrap_or_default()))?;
        }
    }
    Ok(())
}

/// Deletes the Raft WAL's quarantine, so that a later startup does not take it as evidence of lost
/// entries.
pub(super) fn clear_quarantine(dir: &Path) -> io::Result<()> {
    Ok(durable::remove_matching(&partition_dir(&dir.join(DIR_NAME)), |name| {
        name == QUARANTINE_DIR
    })?)
}

fn list_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().map(fs::DirEntry::path).filter(|path| !path.is_dir()).collect())
}

fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match proven::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
