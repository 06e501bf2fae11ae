//! Uploads one sealed segment and its index. The log is verified while it is read.

use std::cell::OnceCell;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use corelog_format::tier::{RemoteSegment, Summary};
use corelog_format::{FileKind, IndexEntry, checksum};
use corelog_io::store::{Request, StoreError};
use corelog_io::{File, IoError, IoOp, Platform, Spawn, align_up};

use super::fetch::SegmentObject;
use super::semaphore::SemaphorePermit;
use super::{Tier, TierError};
use crate::canary::{self, Canary};
use crate::segment::index;
use crate::signal::Promise;

/// Bytes that are read and verified at once.
const READ_CHUNK_BYTES: usize = 1 << 20;

/// A sealed segment, open for reading.
pub(crate) struct UploadSource<'a, F> {
    pub(crate) file: F,
    pub(crate) path: &'a Path,
    /// The remote segment to create, with its offsets, its length and the owner's generation.
    pub(crate) object: SegmentObject,
    /// The entries of the local index, which let verification skip past damage.
    pub(crate) index_entries: Vec<IndexEntry>,
    /// False once the upload is no longer wanted.
    pub(crate) should_continue: &'a dyn Fn() -> bool,
}

impl<P: Platform> Tier<P> {
    /// Waits for a permit to open a segment and upload it.
    pub(crate) async fn acquire_upload_permit(&self) -> impl Sized + use<P> {
        self.upload_permits.acquire(1).await
    }

    /// Uploads the segment and its index under keys that no other attempt uses. No manifest refers
    /// to them yet.
    pub(crate) async fn upload<F: File>(
        &self,
        local: &UploadSource<'_, F>,
    ) -> Result<RemoteSegment, TierError> {
        self.upload_attempts.update(|count| count + 1);
        let segment = RemoteSegment { attempt: self.upload_attempts.get(), ..local.object.segment };
        let (key, part_bytes) =
            (segment.key(local.object.incarnation, FileKind::Log), self.config.part_bytes);
        let mut upload = match segment.bytes > part_bytes as u64 {
            true => Some(self.store.upload(&key).await?),
            false => None,
        };
        let (mut summary, mut sent) = (local.new_segment_summary(), Vec::new());
        let failure = Rc::new(OnceCell::new());
        while sent.is_empty() || (summary.bytes < segment.bytes && failure.get().is_none()) {
            let len = (segment.bytes - summary.bytes).min(part_bytes as u64) as usize;
            let permit = self.upload_memory_permits.acquire(len).await;
            let mut part = Vec::with_capacity(len);
            local.read(&mut summary, len as u64, |bytes| part.extend_from_slice(bytes)).await?;
            let request = match &mut upload {
                Some(upload) => upload.part(part.into()),
                None => self.store.put(&key, part.into()),
            };
            sent.push(self.spawn_request(request, permit, Rc::clone(&failure)));
        }
        let (mut described, index) = finish_manifest_entry_and_index(segment, &mut summary);
        // A batch of a newer format could not be served from the bucket, so the upload fails and
        // the local file stays.
        if let Some(lost) = summary.lost.as_ref().filter(|lost| lost.why.is_newer_format()) {
            return Err(crate::error::newer_format_error(local.path.to_owned(), lost.why).into());
        }
        let index = self.store.put(&segment.key(local.object.incarnation, FileKind::Index), index);
        for part in sent {
            part.await.ok_or(TierError::Closed)?;
        }
        index.await?;
        failure.get().cloned().map_or(Ok(()), Err)?;
        if described.is_damaged && !canary::is_active(Canary::TrustedRead) {
            local.reread_and_verify_checksum(described.checksum).await?;
        }
        if let Some(upload) = upload {
            upload.finish().await?;
        }
        // Damaged batches may have any timestamp up to the bound that the partition supplied.
        if described.is_damaged {
            described.last_timestamp = described.last_timestamp.max(segment.last_timestamp);
        }
        Ok(described)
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
    ) -> Result<RemoteSegment, TierError> {
        self.upload_attempts.update(|count| count + 1);
        (object.segment.attempt, object.segment.bytes) =
            (self.upload_attempts.get(), log.len() as u64);
        let mut summary = Summary::new(object.new_batch_walk(Vec::new()));
        for bytes in log.chunks(READ_CHUNK_BYTES) {
            summary.feed(bytes);
            self.platform.spawn().yield_now().await;
        }
        let (mut segment, index) = finish_manifest_entry_and_index(object.segment, &mut summary);
        segment.last_timestamp = segment.last_timestamp.max(object.segment.last_timestamp);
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

/// Finishes `summary`. Returns `segment` updated with the summary's results, and the content of the
/// index object.
pub(super) fn finish_manifest_entry_and_index(
    mut segment: RemoteSegment,
    summary: &mut Summary,
) -> (RemoteSegment, Bytes) {
    segment.checksum = summary.finish();
    let index = index::encode(&summary.index);
    segment.index_checksum = checksum::xxh3(&index);
    segment.last_timestamp = summary.last_timestamp;
    segment.is_damaged = summary.lost.is_some();
    segment.time_goes_back = summary.time_goes_back;
    (segment, index.into())
}

impl<F: File> UploadSource<'_, F> {
    fn new_segment_summary(&self) -> Summary {
        Summary::new(self.object.new_batch_walk(self.index_entries.clone()))
    }

    /// Reads the next `len` bytes, and passes them to `summary` and `take`.
    async fn read(
        &self,
        summary: &mut Summary,
        len: u64,
        mut take: impl FnMut(&[u8]),
    ) -> Result<(), TierError> {
        let end = summary.bytes + len;
        while summary.bytes < end {
            if !(self.should_continue)() {
                return Err(TierError::Closed);
            }
            let len = (end - summary.bytes).min(READ_CHUNK_BYTES as u64);
            let bytes = self.file.read_at(summary.bytes, align_up(len) as usize).await?;
            let bytes = bytes.as_ref().get(..len as usize);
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
