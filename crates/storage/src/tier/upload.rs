//! Uploads one sealed segment and its index. The log is verified while it is read.

use std::cell::OnceCell;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use corelog_format::tier::{RemoteSegment, Summary};
use corelog_format::{FileKind, IndexEntry, checksum};
use corelog_io::store::{Request, StoreError};
use corelog_io::task::boxed;
use corelog_io::{BLOCK, File, IoError, IoOp, Platform, Spawn, align_up};

use super::fetch::SegmentObject;
use super::semaphore::SemaphorePermit;
use super::upload_attempts::UploadAttempts;
use super::{Tier, TierError};
use crate::canary::{self, Canary};
use crate::segment::index;
use crate::signal::Promise;

/// Bytes that are read and verified at once.
const READ_CHUNK_BYTES: usize = 1 << 20;

/// A sealed segment, to be read for its upload.
pub(crate) struct UploadSource<'a, F> {
    /// `None` if the file is missing. An empty object then stands for its offsets.
    pub(crate) file: Option<F>,
    pub(crate) path: &'a Path,
    /// The remote segment to create, with its offsets, its length and the owner's generation.
    pub(crate) object: SegmentObject,
    /// The entries of the local index, which let verification skip past damage.
    pub(crate) index_entries: Vec<IndexEntry>,
    /// Whether zeros stand for the blocks that the disk cannot read. Otherwise the upload fails.
    pub(crate) fills_unreadable_blocks: bool,
    /// False once the upload is no longer wanted.
    pub(crate) should_continue: &'a dyn Fn() -> bool,
}

impl<P: Platform> Tier<P> {
    /// Waits for a permit to open a segment and upload it.
    pub(crate) async fn acquire_upload_permit(&self) -> impl Sized + use<P> {
        self.upload_permits.acquire(1).await
    }

    /// Uploads the segment and its index. No manifest refers to them yet. Their keys are new, unless
    /// one of the `attempts` has sent the same bytes.
    pub(crate) async fn upload<F: File>(
        &self,
        local: &UploadSource<'_, F>,
        attempts: &UploadAttempts,
    ) -> Result<RemoteSegment, TierError> {
        if local.object.segment.bytes > self.config.part_bytes as u64 {
            return self.upload_in_parts(local, attempts).await;
        }
        let mut summary = local.new_segment_summary();
        let len = local.object.segment.bytes as usize;
        let permit = self.upload_memory_permits.acquire(len).await;
        let log = local.read_part(&mut summary, len).await?;
        let SummarizedSegment { mut segment, index } = local.finish(&mut summary).await?;
        segment.attempt = self.attempt_number_for(&segment, attempts);
        attempts.begin(segment);
        let key = |kind| segment.key(local.object.incarnation, kind);
        let failure = Rc::default();
        let log = self.store.put(&key(FileKind::Log), log);
        let sent = self.spawn_request(log, permit, Rc::clone(&failure));
        let index = self.store.put(&key(FileKind::Index), index);
        sent.await.ok_or(TierError::Closed)?;
        index.await?;
        failure.get().cloned().map_or(Ok(()), Err)?;
        attempts.complete(segment);
        Ok(segment)
    }

    /// Like [`Tier::upload`], but for a segment of several parts, whose key is needed before its
    /// bytes are known. The parts become an object only with the last request.
    async fn upload_in_parts<F: File>(
        &self,
        local: &UploadSource<'_, F>,
        attempts: &UploadAttempts,
    ) -> Result<RemoteSegment, TierError> {
        let SegmentObject { incarnation, segment: planned, .. } = local.object;
        let previous = attempts.previous(&planned);
        let attempt = previous.map_or_else(|| self.new_attempt_number(), |it| it.attempt);
        let key = |kind| RemoteSegment { attempt, ..planned }.key(incarnation, kind);
        let mut upload = boxed(self.store.upload(&key(FileKind::Log))).await?;
        let mut summary = local.new_segment_summary();
        let mut sent = Vec::new();
        let failure = Rc::new(OnceCell::new());
        while summary.bytes < planned.bytes && failure.get().is_none() {
            let len = (planned.bytes - summary.bytes).min(self.config.part_bytes as u64) as usize;
            let permit = self.upload_memory_permits.acquire(len).await;
            let request = upload.part(local.read_part(&mut summary, len).await?);
            sent.push(self.spawn_request(request, permit, Rc::clone(&failure)));
        }
        for part in sent {
            part.await.ok_or(TierError::Closed)?;
        }
        failure.get().cloned().map_or(Ok(()), Err)?;
        let SummarizedSegment { mut segment, index } = local.finish(&mut summary).await?;
        segment.attempt = attempt;
        if previous.is_some_and(|previous| !has_same_bytes(&previous, &segment)) {
            attempts.forget(&segment);
            return Err(local.unstable_read_error("the file has changed since the last attempt"));
        }
        attempts.begin(segment);
        self.store.put(&key(FileKind::Index), index).await?;
        upload.finish().await?;
        attempts.complete(segment);
        Ok(segment)
    }

    fn new_attempt_number(&self) -> u64 {
        self.last_upload_attempt.update(|number| number + 1);
        self.last_upload_attempt.get()
    }

    /// Returns the attempt number for the keys of `segment`, whose checksums are known.
    fn attempt_number_for(&self, segment: &RemoteSegment, attempts: &UploadAttempts) -> u64 {
        let previous = attempts.previous(segment).filter(|it| has_same_bytes(it, segment));
        previous.map_or_else(|| self.new_attempt_number(), |it| it.attempt)
    }

    /// Waits for a permit to hold about `bytes` of memory for [`Tier::upload_from_memory`].
    pub(crate) async fn acquire_buffer_permit(&self, bytes: usize) -> impl Sized + use<P> {
        self.upload_memory_permits.acquire(bytes.min(self.config.part_bytes)).await
    }

    /// Like [`Tier::upload`], but for a segment whose bytes are in memory.
    pub(crate) async fn upload_from_memory(
        &self,
        mut object: SegmentObject,
        log: Bytes,
        attempts: &UploadAttempts,
    ) -> Result<RemoteSegment, TierError> {
        object.segment.bytes = log.len() as u64;
        let mut summary = Summary::new(object.new_batch_walk(Vec::new()));
        for bytes in log.chunks(READ_CHUNK_BYTES) {
            summary.feed(bytes);
            self.platform.spawn().yield_now().await;
        }
        let SummarizedSegment { mut segment, index } = finish_summary(object.segment, &mut summary);
        segment.last_timestamp = segment.last_timestamp.max(object.segment.last_timestamp);
        segment.attempt = self.attempt_number_for(&segment, attempts);
        attempts.begin(segment);
        self.store.put(&segment.key(object.incarnation, FileKind::Log), log).await?;
        self.store.put(&segment.key(object.incarnation, FileKind::Index), index).await?;
        Ok(segment)
    }

    /// Runs `request` in a separate task, and holds `permit` until it ends, even if the upload is
    /// cancelled.
    fn spawn_request(
        &self,
        request: Request<()>,
        permit: SemaphorePermit,
        failure: Rc<OnceCell<StoreError>>,
    ) -> impl Future<Output = Option<()>> + use<P> {
        let (promise, ended) = Promise::new();
        self.platform.spawn().spawn(async move {
            if let Err(error) = request.await {
                let _ = failure.set(error);
            }
            drop(permit);
            promise.resolve(());
        });
        ended
    }
}

fn has_same_bytes(a: &RemoteSegment, b: &RemoteSegment) -> bool {
    (a.checksum, a.index_checksum) == (b.checksum, b.index_checksum)
}

/// What is derived from reading all of a segment's bytes.
pub(super) struct SummarizedSegment {
    /// The segment's entry in the manifest.
    pub(super) segment: RemoteSegment,
    /// The content of the index object.
    pub(super) index: Bytes,
}

/// Finishes `summary`, and updates `segment` with its results.
pub(super) fn finish_summary(
    mut segment: RemoteSegment,
    summary: &mut Summary,
) -> SummarizedSegment {
    segment.checksum = summary.finish();
    let index = index::encode(&summary.index);
    segment.index_checksum = checksum::xxh3(&index);
    segment.last_timestamp = summary.last_timestamp;
    segment.is_damaged = summary.lost.is_some();
    segment.time_goes_back = summary.time_goes_back;
    SummarizedSegment { segment, index: index.into() }
}

impl<F: File> UploadSource<'_, F> {
    fn new_segment_summary(&self) -> Summary {
        Summary::new(self.object.new_batch_walk(self.index_entries.clone()))
    }

    /// Returns the next `len` bytes, and passes them to `summary`.
    async fn read_part(&self, summary: &mut Summary, len: usize) -> Result<Bytes, TierError> {
        let mut part = Vec::with_capacity(len);
        self.read(summary, len as u64, |bytes| part.extend_from_slice(bytes)).await?;
        Ok(part.into())
    }

    /// Returns the manifest entry and the index of the file, all of which `summary` has read. Fails
    /// if those bytes must not be published.
    async fn finish(&self, summary: &mut Summary) -> Result<SummarizedSegment, TierError> {
        let planned = self.object.segment;
        let SummarizedSegment { mut segment, index } = finish_summary(planned, summary);
        // A batch of a newer format could not be served from the bucket, so the upload fails and
        // the local file stays.
        if let Some(lost) = summary.lost.as_ref().filter(|lost| lost.why.is_newer_format()) {
            return Err(crate::error::newer_format_error(self.path.to_owned(), lost.why).into());
        }
        if segment.is_damaged {
            if !canary::is_active(Canary::TrustedRead) {
                self.reread_and_verify_checksum(segment.checksum).await?;
            }
            // Damaged batches may have any timestamp up to the bound that the partition supplied.
            segment.last_timestamp = segment.last_timestamp.max(planned.last_timestamp);
        }
        Ok(SummarizedSegment { segment, index })
    }

    /// Reads the next `len` bytes, and passes them to `summary` and `take`.
    async fn read(
        &self,
        summary: &mut Summary,
        len: u64,
        mut take: impl FnMut(&[u8]),
    ) -> Result<(), TierError> {
        let end = summary.bytes + len;
        // Below this position, a read has failed and is repeated block by block.
        let mut single_blocks_end = 0;
        while summary.bytes < end {
            if !(self.should_continue)() {
                return Err(TierError::Closed);
            }
            let step = if summary.bytes < single_blocks_end { BLOCK } else { READ_CHUNK_BYTES };
            let len = (end - summary.bytes).min(step as u64);
            let file =
                self.file.as_ref().ok_or_else(|| self.unstable_read_error("it is missing"))?;
            let read = match file.read_at(summary.bytes, align_up(len) as usize).await {
                Err(error) if self.fills_unreadable_blocks && error.is_unreadable() => None,
                read => Some(read?),
            };
            if read.is_none() && len > BLOCK as u64 {
                single_blocks_end = summary.bytes + len;
                continue;
            }
            let bytes: &[u8] = read.as_ref().map_or(&[0; BLOCK], |bytes| bytes.as_ref());
            let bytes = bytes.get(..len as usize);
            let bytes =
                bytes.ok_or_else(|| self.unstable_read_error("the file has become shorter"))?;
            summary.feed(bytes);
            take(bytes);
        }
        Ok(())
    }

    /// Reads the file again and checks that it has the same `checksum`, so that a bad read of a
    /// good file is never published in its place.
    async fn reread_and_verify_checksum(&self, checksum: u64) -> Result<(), TierError> {
        let mut again = self.new_segment_summary();
        self.read(&mut again, self.object.segment.bytes, |_| {}).await?;
        let is_same = again.finish() == checksum;
        is_same
            .then_some(())
            .ok_or_else(|| self.unstable_read_error("two reads returned different bytes"))
    }

    fn unstable_read_error(&self, why: &str) -> TierError {
        IoError::other(IoOp::Read, self.path, why).into()
    }
}
