//! Builds a new file from a segment's sound batches and fetched ones, and puts it in the segment's place.

use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::gap_file_name;
use corelog_format::tier::{Summary, Walk};
use corelog_io::{Buf, Clock, File, IoError, Open, Platform, align_down, align_up};

use super::source::Gap;
use crate::batch::Answer;
use crate::canary::{self, Canary};
use crate::dir::read_range;
use crate::dir::swap::TEMPORARY_FILE;
use crate::notice::Notice;
use crate::partition::{Inner, Partition, checkpoint};
use crate::repair_source::{RepairError, SourceError};
use crate::resources::FileOf;
use crate::resources::scheduler::{IoClass, Transfer};
use crate::segment::audit::{Audit, READ_BYTES, offsets_of};
use crate::segment::index::SparseIndex;
use crate::segment::set::Facts;

/// Repairs the file of `segment`, and the missing ones after it. `reading` receives the time that it took
/// to verify the file.
pub(super) async fn repair<P: Platform, A: Answer>(
    inner: &Rc<Inner<P, A>>,
    segment: u64,
    reading: &mut Duration,
) -> Result<(), RepairError> {
    let clock = inner.shared.platform().clock();
    if inner.segment_of(segment) != Some(segment) {
        return Ok(());
    }
    let (began_us, (offsets, bytes)) = (clock.now_us(), inner.extent_of(segment));
    let audit =
        async || inner.audit(IoClass::Repair, (offsets.clone(), bytes), inner.unpaced()).await;
    let audit =
        Audit::confirmed(offsets.clone(), audit).await?.ok_or_else(|| inner.unstable(segment))?;
    *reading = Duration::from_micros(clock.now_us().saturating_sub(began_us));
    let Some(lost) = audit.lost(offsets.clone()).min_by_key(|lost| inner.gaps.covers(lost)) else {
        inner.view.forget_files();
        return Ok(());
    };
    // Nothing is sealed or copied in vain. This also waits for the bucket's segments to be known.
    match Gap::new(inner, lost.clone()).await.fetch(inner, lost.start).await {
        // Later missing files may have sound copies.
        Err(SourceError::Damaged)
            if published(inner, lost.start).is_some_and(|same| same.end < offsets.end) => {}
        Err(SourceError::Damaged | SourceError::Deleted)
            if obtainable(inner, &audit, offsets.clone()).await < offsets.end => {}
        Err(why) => return Err(RepairError::Source { offsets: lost, why }),
        Ok(_) => {}
    }
    if bytes != u64::MAX {
        Partition { inner: Rc::clone(inner) }.roll_if_expired(Duration::ZERO).await;
        let is_sealed = inner.view.segments.borrow().active() > segment;
        return if is_sealed {
            Box::pin(repair(inner, segment, reading)).await
        } else {
            Err(RepairError::Postponed)
        };
    }
    // Until the mark is stored beyond a segment, recovery may continue it.
    if inner.marks.stored().segment < offsets.end {
        checkpoint::now(inner).await;
    }
    if inner.marks.stored().segment < offsets.end || inner.is_pinned() {
        return Err(RepairError::Postponed);
    }
    let is_whole = matches!(&audit.runs[..], [run] if run.positions == (0..audit.bytes))
        && published(inner, lost.start).is_none_or(|published| published.start == lost.start);
    let (mut next, mut audit) =
        if is_whole { (lost.start, Audit::default()) } else { (segment, audit) };
    let mut result = Ok(());
    while next < offsets.end {
        let unwanted =
            inner.tiering.as_deref().and_then(|t| inner.beyond_local_retention(t, u64::MAX));
        if audit.runs.is_empty() && unwanted.is_some_and(|below| next < below) {
            // It would be evicted at once.
            return result.and(Err(RepairError::Postponed));
        }
        let sound_end = audit.runs.last().map_or(next + 1, |last| last.offsets.end);
        let end =
            published(inner, sound_end - 1).map_or(offsets.end, |same| same.end.min(offsets.end));
        let audit = std::mem::take(&mut audit);
        next = match replace(inner, next..end, &audit).await {
            Ok(reached) => reached,
            Err(
                error @ RepairError::Source {
                    why: SourceError::Damaged | SourceError::Deleted, ..
                },
            ) => {
                result = result.and(Err(error));
                obtainable(inner, &audit, next..end).await
            }
            Err(error) => {
                inner.report_damage(next);
                return Err(error);
            }
        };
        if result.is_err() {
            inner.report_damage(next - 1);
        }
    }
    result
}

/// Where a new file can begin with batches of other replicas, after a file that should hold `offsets` and
/// cannot be completed. Their end if nowhere.
async fn obtainable<P: Platform, A: Answer>(
    inner: &Rc<Inner<P, A>>,
    audit: &Audit,
    offsets: Range<u64>,
) -> u64 {
    if !inner.has_peers() {
        return offsets.end;
    }
    let (missing, last_passed) = match audit.runs.last() {
        Some(run) => {
            (run.offsets.end, run.offsets.end - u64::from(run.positions.end == audit.bytes))
        }
        None => (offsets.start, offsets.start),
    };
    Gap::new(inner, missing..offsets.end).await.resume_after(inner, last_passed).await
}

/// The offsets of the published segment that holds `offset`.
fn published<P: Platform, A: Answer>(inner: &Inner<P, A>, offset: u64) -> Option<Range<u64>> {
    inner
        .view
        .remote
        .as_ref()?
        .known
        .borrow()
        .holding(offset)
        .map(|segment| segment.base..segment.end)
}

/// Replaces or creates the file of `offsets`. Returns its end, which is earlier if it became too long.
async fn replace<P: Platform, A: Answer>(
    inner: &Rc<Inner<P, A>>,
    offsets: Range<u64>,
    audit: &Audit,
) -> Result<u64, RepairError> {
    // Names change only under the marker, which a close and a backup wait for.
    let marker = inner.marks.take().await.ok_or(RepairError::Postponed)?;
    let file = inner.dir.recreate(TEMPORARY_FILE, Open { write: true, ..Open::default() }).await?;
    drop(marker);
    let summary =
        Summary::new(Walk::new(inner.place.partition_id, offsets.clone(), 0..u64::MAX, Vec::new()));
    let output = Output {
        inner,
        file,
        path: inner.dir.path(TEMPORARY_FILE),
        summary,
        unwritten: Vec::new(),
    };
    let built = output.build(offsets.clone(), audit).await;
    let marker = inner.marks.take().await.ok_or(RepairError::Postponed)?;
    let is_wanted =
        inner.is_tended() && !inner.are_repairs_held() && inner.segment_of(offsets.start).is_some();
    let installed = match built {
        Ok(summary) if is_wanted => install(inner, offsets.start, audit, summary).await,
        built => built.and(Err(RepairError::Postponed)),
    };
    if installed.is_err() {
        inner.dir.abandon(TEMPORARY_FILE).await;
    }
    drop(marker);
    let (end, index) = installed?;
    checkpoint::reindexed(inner, offsets.start, &index).await;
    Ok(end)
}

/// Puts the finished file in place. Returns its end and its index.
async fn install<P: Platform, A: Answer>(
    inner: &Rc<Inner<P, A>>,
    segment: u64,
    audit: &Audit,
    summary: Summary,
) -> Result<(u64, SparseIndex), RepairError> {
    let offsets = segment..summary.sound_end();
    let original = inner.dir.swap(segment, audit.bytes > 0).await?;
    let facts = Facts { bytes: summary.bytes, last_timestamp: summary.last_timestamp };
    inner.view.segments.borrow_mut().replace(segment, offsets.end, facts);
    inner.view.forget_files();
    inner.count_replacement();
    inner.learn_last_timestamp();
    inner.tally.add(|c| &c.repaired_segments, 1);
    let messages = audit.lost(offsets.clone()).map(|lost| lost.end - lost.start).sum();
    inner.shared.tell(&Notice::Repaired { segment, messages, original: original.as_deref() });
    if let Some(remote) = &inner.view.remote {
        remote.check_again(segment);
    }
    for gap in inner.gaps.fill(&offsets) {
        let _ = inner.dir.remove(&gap_file_name(&gap)).await;
    }
    let mut index = SparseIndex::default();
    summary.index.iter().for_each(|entry| index.note(*entry, inner.config.index_step));
    Ok((offsets.end, index))
}

/// The new file. Everything is verified again on its way into it.
struct Output<'a, P: Platform, A: Answer> {
    inner: &'a Rc<Inner<P, A>>,
    file: FileOf<P>,
    path: PathBuf,
    summary: Summary,
    unwritten: Vec<u8>,
}

impl<P: Platform, A: Answer> Output<'_, P, A> {
    async fn build(mut self, offsets: Range<u64>, audit: &Audit) -> Result<Summary, RepairError> {
        let (inner, mut next) = (self.inner, offsets.start);
        let original = inner.view.log_path(offsets.start);
        if audit.bytes > 0 {
            self.file.allocate(align_up(audit.bytes)).await?;
        }
        for run in &audit.runs {
            self.fetch(next..run.offsets.start, u64::MAX).await?;
            self.copy(&inner.shared.open(&original, Open::default()).await?, &run.positions)
                .await?;
            next = run.offsets.end;
        }
        let is_bounded = inner.view.remote.as_ref().is_some_and(|remote| {
            // A replica's damaged segment may stand for a hole of any length.
            remote
                .known
                .borrow()
                .holding(next)
                .is_some_and(|same| !(same.is_damaged && inner.has_peers()))
        });
        let bytes_max =
            if is_bounded { u64::MAX } else { inner.config.segment_bytes.max(audit.bytes) };
        let end = match self.fetch(next..offsets.end, bytes_max).await {
            // The rest stays a hole.
            Err(RepairError::Source { .. })
                if inner.has_peers()
                    && self.summary.sound_end() > next
                    && offsets.end <= inner.view.visible.get() =>
            {
                self.summary.sound_end()
            }
            fetched => fetched?,
        };
        if self.summary.lost.is_some() || self.summary.sound_end() != end {
            return Err(inner.unstable(offsets.start).into());
        }
        self.write(self.unwritten.len()).await?;
        self.file.set_len(self.summary.bytes).await?;
        if !canary::is(Canary::UnsyncedRepair) {
            self.file.sync().await?;
        }
        self.file.close().await?;
        Ok(self.summary)
    }

    /// Appends the batches of `offsets` from a source, until the file has `bytes_max`. Returns their end.
    async fn fetch(&mut self, offsets: Range<u64>, bytes_max: u64) -> Result<u64, RepairError> {
        let mut next = offsets.start;
        if offsets.is_empty() {
            return Ok(next);
        }
        let mut gap = Gap::new(self.inner, offsets.clone()).await;
        while next < offsets.end {
            let failed = |why| RepairError::Source { offsets: offsets.clone(), why };
            for (header, batch) in gap.fetch(self.inner, next).await.map_err(failed)? {
                if header.base_offset != next {
                    return Err(failed(SourceError::Diverged));
                }
                self.push(&batch).await?;
                next = offsets_of(&header).end;
                if self.summary.bytes >= bytes_max {
                    return Ok(next);
                }
            }
        }
        Ok(next)
    }

    async fn copy(&mut self, from: &FileOf<P>, positions: &Range<u64>) -> Result<(), IoError> {
        for at in positions.clone().step_by(READ_BYTES as usize) {
            let len = READ_BYTES.min(positions.end - at);
            let read = || read_range(from, at..at + len);
            let read =
                self.inner.shared.schedule((IoClass::Repair, Transfer::Read), len as usize, read);
            let bytes = read.await?;
            self.push(&bytes).await?;
        }
        Ok(())
    }

    async fn push(&mut self, bytes: &[u8]) -> Result<(), IoError> {
        for bytes in bytes.chunks(READ_BYTES as usize) {
            self.summary.feed(bytes);
            self.unwritten.extend_from_slice(bytes);
            if self.unwritten.len() as u64 >= READ_BYTES {
                self.write(align_down(self.unwritten.len() as u64) as usize).await?;
            }
        }
        self.inner.unpaced()(0).await
    }

    /// Writes the first `len` unwritten bytes, and pads the last block.
    async fn write(&mut self, mut len: usize) -> Result<(), IoError> {
        while len > 0 {
            let mut buf = self.inner.shared.alloc_up_to(len, &self.path).await?;
            let (at, taken) =
                (self.summary.bytes - self.unwritten.len() as u64, len.min(buf.as_ref().len()));
            buf.as_mut()[..taken].copy_from_slice(self.unwritten.drain(..taken).as_slice());
            buf.as_mut()[taken..].fill(0);
            let bytes = buf.freeze(align_up(taken as u64) as usize);
            self.inner
                .shared
                .write_at((IoClass::Repair, Transfer::Write), &self.file, bytes, at)
                .await?;
            len -= taken;
        }
        Ok(())
    }
}
