//! Merges the batches of several partitions by timestamp, newest first.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use corelog_format::{Batch, UnverifiedBatch};

use crate::failure::Failure;
use crate::scan::cursor::{BatchCursor, LocatedBatchHeader};
use crate::scan::select::Selection;
use crate::scan::visit::{BatchLocation, OnBatch, Order, for_each_batch};
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::Partition;
use crate::source::mmap::AccessPattern;
use crate::source::{AccessOptions, Source};

const OPEN_FILES_MAX: usize = 128;
/// An open file keeps a buffer as large as its largest batch. To bound memory, all files are closed
/// after this many bytes have been read.
const BYTES_READ_BEFORE_CLOSING_FILES: u64 = 32 << 20;

/// Like [`for_each_batch`], but merges the partitions by timestamp, newest first. Within a
/// partition, offsets descend even if its timestamps do not.
pub(crate) fn visit_newest_first(
    session: &mut Session,
    partitions: &[Partition],
    selection: &Selection,
    on: &mut OnBatch<'_>,
) -> Result<(), Failure> {
    let logs: Vec<Partition> = partitions.iter().flat_map(split_into_independent_logs).collect();
    if logs.len() == 1 && !logs[0].has_export() {
        return for_each_batch(session, &logs, selection, Order::Backwards, on);
    }
    let cursor = |log| BatchCursor::new(log, selection, Order::Backwards, logs.len());
    let mut cursors: Vec<BatchCursor<'_>> = logs.iter().map(cursor).collect();
    let keyed = |log, entry: LocatedBatchHeader| ((entry.header.base_timestamp, log), entry);
    let mut heads = BTreeMap::new();
    for (log, cursor) in cursors.iter_mut().enumerate() {
        heads.extend(cursor.next(session)?.map(|entry| keyed(log, entry)));
    }
    let mut files = OpenFiles::default();
    let mut retried = None;
    while let Some(((_, log), entry)) = heads.pop_last() {
        let file = &entry.file;
        let at = BatchLocation {
            path: &file.path,
            position: entry.position,
            journal_record_incarnation: entry.journal_record_incarnation,
            names: logs[log].names.as_deref(),
            start_offset: entry.start_offset,
        };
        match files.read(&entry, session.file_access) {
            Ok(batch) => {
                if on(session, at, batch)? == Flow::Stop {
                    break;
                }
            }
            Err(failure) if file.is_export || retried == Some((log, entry.offsets())) => {
                session.report_segment_failure(file, failure)?
            }
            // An engine may have moved the batch out of the journal, or deleted its segment. Look
            // the batch up once more before reporting a failure.
            Err(_) => {
                (files, retried) = (OpenFiles::default(), Some((log, entry.offsets())));
                cursors[log].restart_with_end_offset(entry.offsets().end);
            }
        }
        heads.extend(cursors[log].next(session)?.map(|entry| keyed(log, entry)));
    }
    Ok(())
}

/// Splits a partition into logs. Files without an offset in their name may overlap, so each is a
/// separate log.
fn split_into_independent_logs(partition: &Partition) -> Vec<Partition> {
    let mut rest = partition.clone();
    if rest.segments.iter().all(|it| it.offset_in_name.is_some()) {
        return vec![rest];
    }
    let segments = std::mem::take(&mut rest.segments).into_iter();
    segments.map(|it| Partition { segments: vec![it], ..rest.clone() }).collect()
}

#[derive(Default)]
struct OpenFiles {
    sources: HashMap<PathBuf, Source>,
    read_bytes: u64,
}

impl OpenFiles {
    /// Reads and verifies the batch of `entry` again.
    fn read(
        &mut self,
        entry: &LocatedBatchHeader,
        access: AccessOptions,
    ) -> Result<Batch<'_>, Failure> {
        let LocatedBatchHeader { file, position, header, .. } = entry;
        if self.read_bytes > BYTES_READ_BEFORE_CLOSING_FILES {
            *self = OpenFiles::default();
        }
        self.read_bytes += header.batch_length;
        if !self.sources.contains_key(&file.path) {
            // Partitions take turns, so evicting the oldest file would evict the one that is needed next.
            if self.sources.len() >= OPEN_FILES_MAX {
                let evicted = fastrand::Rng::with_seed(self.read_bytes).choice(self.sources.keys());
                let evicted = evicted.expect("files are open").clone();
                self.sources.remove(&evicted);
            }
            self.sources
                .insert(file.path.clone(), file.open(AccessOptions { use_mmap: false, ..access })?);
        }
        let source = self.sources.get_mut(&file.path).expect("inserted above");
        source.set_pattern(AccessPattern::Sparse);
        let bytes = source.read_window(*position, header.batch_length)?;
        match UnverifiedBatch::split_first(bytes).and_then(|(batch, _)| batch.verify_stored()) {
            Ok(batch) if batch.header() == header => Ok(batch),
            _ => Err(Failure::unusable_path(
                &file.path,
                "changed while being read; run the command again",
            )),
        }
    }
}
