//! Uploads the parts of a replica's log that its bucket lacks. They are read from any copy, and are
//! not staged on the disk.
//!
//! These parts are lost or damaged objects, offsets below a lowered start, and the rest of a file
//! that begins inside a published segment. Offsets that no copy has are represented by an empty
//! object that is listed as damaged.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::FileKind;
use corelog_format::tier::RemoteSegment;
use corelog_io::task::boxed;
use corelog_io::{Clock, Platform};

use super::Tiering;
use super::upload_round::{MAX_SEGMENTS_PER_ROUND, UploadRound};
use crate::error::PollError;
use crate::notice::Notice;
use crate::partition::files::DamagedObjects;
use crate::partition::repair::{Batches, GapFetcher, verified_batches};
use crate::read::{self, From, PollQuery, ReaderKind};
use crate::segment::audit::offsets_of;
use crate::tier::{TierError, has_elapsed};

const READ_CHUNK_BYTES: usize = 1 << 20;
/// An object is built in memory, so no batch is fetched for it once it has this many bytes.
const TARGET_OBJECT_BYTES: usize = 8 << 20;
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// After an attempt that rewrites nothing, the pause is at least this multiple of the attempt's
/// duration, up to `BACKOFF_AFTER_SLOW_ATTEMPT_MAX`.
const BACKOFF_TO_ATTEMPT_DURATION_RATIO: u32 = 20;
const BACKOFF_AFTER_SLOW_ATTEMPT_MAX: Duration = Duration::from_secs(600);

/// The requested batches are lost, and this is the next offset that may be readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResumeAt(u64);

/// The delay before the next attempt to upload the offsets that the bucket lacks.
#[derive(Default)]
pub(super) struct Backoff {
    last_attempt_us: u64,
    pause: Duration,
}

impl Backoff {
    /// Returns the visible offset ranges to upload now: those of damaged objects, and holes between
    /// objects.
    pub(super) fn offset_ranges_due_for_upload<P: Platform>(
        &self,
        tiering: &Tiering<P>,
    ) -> Vec<Range<u64>> {
        let Tiering { log, repairer, tier, .. } = tiering;
        if !log.shared.has_replicas()
            || !has_elapsed(self.pause, self.last_attempt_us, tier.now_us())
        {
            return Vec::new();
        }
        let has_peers = repairer.has_peers();
        let damaged = if has_peers { DamagedObjects::Missing } else { DamagedObjects::Present };
        let mut due = log.offsets_missing_from_bucket(damaged);
        let files = log.segments.borrow();
        let limit = log.visible_end_limit.get().min(log.checkpoints.stored_mark().segment);
        due.retain(|it| it.end <= limit && (has_peers || it.end > files.first_base_offset()));
        due
    }
}

impl<P: Platform> UploadRound<'_, P> {
    /// Uploads the offset ranges that are missing or damaged in the bucket, except those where no
    /// batch can be recovered.
    pub(super) async fn upload_missing_ranges(&mut self) -> Result<(), TierError> {
        let due = self.state.reupload_backoff.offset_ranges_due_for_upload(self.tiering);
        if due.is_empty() {
            return Ok(());
        }
        let began_us = self.tier.now_us();
        let mut rewritten = 0;
        for offsets in due {
            if rewritten < MAX_SEGMENTS_PER_ROUND && boxed(self.should_reupload(&offsets)).await? {
                boxed(self.reupload_and_publish(offsets)).await?;
                rewritten += 1;
            }
        }
        let since_us = self.tier.now_us();
        let rest = BACKOFF_AFTER_SLOW_ATTEMPT_MAX.min(
            Duration::from_micros(since_us.saturating_sub(began_us))
                * BACKOFF_TO_ATTEMPT_DURATION_RATIO,
        );
        let pause =
            (2 * self.state.reupload_backoff.pause).clamp(BACKOFF_MIN, BACKOFF_MAX).max(rest);
        self.state.reupload_backoff = Backoff {
            last_attempt_us: since_us,
            pause: if rewritten > 0 { BACKOFF_MIN } else { pause },
        };
        Ok(())
    }

    /// Whether `offsets` should be uploaded again. That is so if they have no object, or if another
    /// copy has a batch that their object lacks. It is also so if the object is marked as damaged
    /// but turns out to hold every batch, because a new upload clears that mark.
    pub(super) async fn should_reupload(&self, offsets: &Range<u64>) -> Result<bool, TierError> {
        let Some(listed) = self.log.published_segment_containing(offsets.start) else {
            return Ok(true);
        };
        let audit = boxed(self.tier.audit(
            self.log.bucket_object_for_segment(listed),
            &self.log.throttle_that_never_delays(),
        ))
        .await?;
        let mut is_refused = true;
        for lost in audit.lost_offsets(offsets.clone()) {
            let mut gap = GapFetcher::new(self.repairer, lost.clone());
            let Err(why) = boxed(gap.fetch(lost.start)).await else { return Ok(true) };
            if gap.next_available_offset_after(lost.start).await < lost.end {
                return Ok(true);
            }
            is_refused = is_refused && self.repairer.is_source_error_final(&lost, &why).await;
        }
        if is_refused {
            self.repairer.count_failed_object_repair(offsets);
        }
        Ok(audit.lost_offsets(offsets.clone()).next().is_none())
    }

    /// Uploads and publishes new objects for `offsets`, which are either one published segment or a
    /// hole. The objects hold every batch that is intact on the disk or in the bucket, or that
    /// another replica supplies.
    pub(super) async fn reupload_and_publish(
        &mut self,
        offsets: Range<u64>,
    ) -> Result<(), TierError> {
        let tier = self.tier;
        let mut objects = Vec::new();
        let last_earlier_attempt = tier.last_upload_attempt.get();
        self.state.is_garbage_scan_current = false;
        if let Err(error) = boxed(self.upload_range(offsets.clone(), &mut objects)).await {
            // Delete the partial uploads now, because garbage collection keeps them while the range
            // is damaged. Keys that were used before stay, because a delayed write of the manifest
            // may list them.
            objects.retain(|object| object.attempt > last_earlier_attempt);
            objects.iter().for_each(|object| self.tiering.upload_attempts.forget(object));
            for kind in [FileKind::Log, FileKind::Index] {
                for object in &objects {
                    tier.store.delete(&object.key(self.log.location.incarnation, kind)).await?;
                }
            }
            return Err(error);
        }
        let start = self.log.visible_start.get();
        let lost = objects.iter().find(|it| it.is_damaged && it.end > start).map(|it| it.base);
        boxed(self.publish_manifest_replacing_segments(offsets.clone(), objects)).await?;
        self.remote.damage_state_by_segment_offset.borrow_mut().remove(&offsets.start);
        match lost {
            Some(segment) => self.log.shared.notify_observer(&Notice::UploadedDamaged { segment }),
            None => self.report_object_repaired(offsets.start),
        }
        Ok(())
    }

    async fn upload_range(
        &self,
        offsets: Range<u64>,
        objects: &mut Vec<RemoteSegment>,
    ) -> Result<(), TierError> {
        let log = self.log;
        let tier = self.tier;
        let mut next = offsets.start;
        let mut gap = GapFetcher::new(self.repairer, offsets.clone());
        while next < offsets.end {
            let _permit = tier.acquire_buffer_permit(TARGET_OBJECT_BYTES).await;
            // End the object at a file boundary, because a file can be evicted only if an object
            // ends where it does.
            let end =
                log.segments.borrow().next_base_offset(next).unwrap_or(u64::MAX).min(offsets.end);
            let base = next;
            let mut bytes = Vec::new();
            let mut last_timestamp = 0;
            while next < end && bytes.len() < TARGET_OBJECT_BYTES {
                self.writable_generation()?;
                let batches = match self.read_local_or_bucket_batches(next).await? {
                    Ok(batches) => batches,
                    Err(_) if let Ok(batches) = boxed(gap.fetch(next)).await => batches,
                    Err(_) if next > base => break,
                    Err(ResumeAt(resume)) => {
                        next = gap.next_available_offset_after(next).await.min(resume).min(end);
                        last_timestamp = match self.read_local_or_bucket_batches(next).await? {
                            Ok(later) => later[0].0.base_timestamp,
                            Err(_) => log.writer_view.extent().last_timestamp,
                        };
                        break;
                    }
                };
                for (header, batch) in batches.iter().take_while(|(it, _)| it.base_offset < end) {
                    if header.base_offset != next || offsets_of(header).end > end {
                        return Err(TierError::Diverged { offset: next });
                    }
                    bytes.extend_from_slice(batch);
                    next = offsets_of(header).end;
                }
            }
            let end = next;
            let generation = self.writable_generation()?;
            let segment =
                RemoteSegment { base, end, generation, last_timestamp, ..Default::default() };
            let object = log.bucket_object_for_segment(segment);
            let attempts = &self.tiering.upload_attempts;
            objects.push(tier.upload_from_memory(object, bytes.into(), attempts).await?);
        }
        Ok(())
    }

    /// Reads the batches at `offset` from the disk or the bucket.
    async fn read_local_or_bucket_batches(
        &self,
        offset: u64,
    ) -> Result<Result<Batches, ResumeAt>, TierError> {
        let resume = match self.read_local_batches(offset).await? {
            Ok(batches) => return Ok(Ok(batches)),
            Err(resume) => resume,
        };
        let read = loop {
            match read::read_batches_from_bucket(self.log, self.remote, offset, READ_CHUNK_BYTES)
                .await
            {
                Err(PollError::Fetching) => {
                    self.tier.platform.clock().sleep(Duration::from_millis(5)).await
                }
                read => break read,
            }
            self.writable_generation()?;
        };
        Ok(self.verify_read(read, offset)?.map_err(|next| next.min(resume)))
    }

    /// Like `read_local_or_bucket_batches`, but reads only from the disk.
    pub(super) async fn read_local_batches(
        &self,
        offset: u64,
    ) -> Result<Result<Batches, ResumeAt>, TierError> {
        let view = &self.log.view;
        let Range { start, end } =
            view.readable_offsets(ReaderKind::Replicator).map_err(|_| TierError::Closed)?;
        let first = view.segments.borrow().first_base_offset().max(start);
        if !(first..end).contains(&offset) {
            return Ok(Err(ResumeAt(if offset < first { first } else { u64::MAX })));
        }
        let query = PollQuery::new(From::Offset(offset), u32::MAX, READ_CHUNK_BYTES);
        let replaced = self.log.segment_replacement_count.get();
        let read = boxed(read::poll(view, query, ReaderKind::Replicator, start, end)).await;
        if self.log.segment_replacement_count.get() != replaced {
            // The poll may have cached a file that a repair has replaced meanwhile.
            view.invalidate_sealed_caches();
            return Err(TierError::Closed);
        }
        let read =
            read.map(|it| it.pieces.iter().map(AsRef::as_ref).collect::<Vec<_>>().concat().into());
        self.verify_read(read, offset)
    }

    fn verify_read(
        &self,
        read: Result<Bytes, PollError>,
        offset: u64,
    ) -> Result<Result<Batches, ResumeAt>, TierError> {
        match read {
            Ok(bytes) => Ok(verified_batches(self.log.location.partition_id, &bytes, offset)
                .map_err(|_| ResumeAt(offset + 1))),
            Err(error) if let Some(damage) = self.log.damage_reported_by(&error) => {
                Ok(Err(ResumeAt(damage.resume_offset.unwrap_or(u64::MAX).max(offset + 1))))
            }
            Err(error) => Err(TierError::unavailable(error.to_string())),
        }
    }
}
