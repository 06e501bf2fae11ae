//! What a backup needs to copy a partition while appends continue.

use std::future::Future;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::{ConsumerKind, Manifest, Mark, OffsetEntry, OffsetTable, gap_file_name};
use corelog_io::Platform;

use super::{Inner, Partition, checkpoint};
use crate::batch::{Ack, Answer};
use crate::consumers::CONSUMERS_FILE;
use crate::error::{AppendError, LogError};
use crate::recover::manifest::MANIFEST_FILE;

/// A durable prefix of a log, with its consumer offsets. Until this is dropped, the partition refuses
/// to trim, truncate or reset, so the bytes of that prefix stay in their files.
#[derive(Debug)]
pub struct Snapshot {
    manifest: Manifest,
    sealed: Vec<u64>,
    offsets: Vec<OffsetEntry>,
    gaps: Vec<Range<u64>>,
    _pin: Arc<()>,
}

impl Snapshot {
    /// First offsets of the sealed segments. Their log files are never modified in place.
    pub fn sealed(&self) -> &[u64] {
        &self.sealed
    }

    /// The segment and position at which the prefix ends.
    pub fn end(&self) -> Mark {
        self.manifest.mark
    }

    /// Names and contents of the copy's files other than segments and indexes. Only the consumer
    /// groups in `groups` keep their offsets.
    pub fn metadata_files(&self, groups: &[u32]) -> Vec<(String, Vec<u8>)> {
        let slots = [1, 2].map(|sequence| Manifest { sequence, ..self.manifest }.encode());
        let mut files = vec![(MANIFEST_FILE.to_owned(), slots.concat())];
        files.extend(self.gaps.iter().map(|gap| (gap_file_name(gap), Vec::new())));
        let mut entries = self.offsets.clone();
        entries.retain(|entry| entry.kind == ConsumerKind::Consumer || groups.contains(&entry.id));
        if !entries.is_empty() {
            let slot_len = OffsetTable::slot_len(entries.len());
            let mut bytes = vec![0; 2 * slot_len];
            let mut table =
                OffsetTable { sequence: 0, incarnation: self.manifest.incarnation, entries };
            for slot in bytes.chunks_mut(slot_len) {
                table.sequence += 1;
                table.encode(slot);
            }
            files.push((CONSUMERS_FILE.to_owned(), bytes));
        }
        files
    }
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// Flushes what was appended before the call and describes the durable prefix. If the flush fails,
    /// as on a poisoned partition, that is what was durable before.
    ///
    /// # Errors
    /// The partition is closed, its consumer offsets are unreadable, or its backlog cannot be drained.
    pub fn snapshot(&self) -> impl Future<Output = Result<Snapshot, LogError>> + use<P, A> {
        let inner = Rc::clone(&self.inner);
        let pin = inner.pin.borrow().upgrade().unwrap_or_default();
        inner.pin.replace(Arc::downgrade(&pin));
        // Taken before the flush, so that none is beyond the prefix.
        let offsets = inner.consumers.unread().map_or_else(|| Ok(inner.consumers.entries()), Err);
        let flushed = self.flush(Ack::Durable);
        async move {
            let offsets = offsets.map_err(AppendError::Offsets)?;
            let _ = flushed.await;
            if inner.view.in_backlog(|backlog| backlog.first().is_some()) {
                // Batches that are durable only in the journal would be missing from the copy.
                super::drain::drain(&inner).await?;
            }
            // With the mark stored, no recovery rewrites the sealed segments.
            let mark = checkpoint::now(&inner).await.ok_or(AppendError::Closed)?;
            let first_offset = inner.appender.borrow().watermarks().start();
            let manifest = Manifest {
                sequence: 0,
                incarnation: inner.place.incarnation,
                first_offset,
                adopted_end: inner.view.foreign.end(),
                mark,
            };
            let sealed = inner.view.segments.borrow().all().filter(|s| *s < mark.segment).collect();
            let gaps = inner.gaps.repaired().iter().filter(|gap| gap.end > first_offset);
            Ok(Snapshot { manifest, sealed, offsets, gaps: gaps.cloned().collect(), _pin: pin })
        }
    }
}

impl<P: Platform, A: Answer> Inner<P, A> {
    /// True while a [`Snapshot`] exists.
    pub(super) fn is_pinned(&self) -> bool {
        self.pin.borrow().strong_count() > 0
    }
}
