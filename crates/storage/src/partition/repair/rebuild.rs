//! Builds a new file from a segment's intact batches and fetched batches, and replaces the
//! segment's file with it.

use std::io::ErrorKind;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_format::gap_file_name;
use corelog_format::tier::{Summary, Walk};
use corelog_io::task::boxed;
use corelog_io::{Clock, File, IoError, IoOp, Open, Platform, align_down, align_up};

use super::Repairer;
use super::source::GapFetcher;
use crate::canary::{self, Canary};
use crate::dir::swap::TEMPORARY_FILE;
use crate::dir::{Durability, read_range_double_checked, write_padded};
use crate::notice::Notice;
use crate::partition::files::LogFiles;
use crate::repair_source::RepairError;
use crate::repair_source::SourceError::{Damaged, Deleted, Diverged};
use crate::resources::scheduler::{IoClass, ScheduledFile};
use crate::segment::audit::{READ_CHUNK_BYTES, SegmentAudit, offsets_of};
use crate::segment::index::SparseIndex;
use crate::segment::set::SealedInfo;

/// A rebuilt file that has replaced a segment's file.
struct InstalledFile {
    end_offset: u64,
    index: SparseIndex,
}

impl<P: Platform> Repairer<P> {
    /// Repairs the file of `segment`, and recreates any missing files that follow it.
    /// `read_duration` receives the time that it took to verify the file.
    pub(super) async fn repair(
        self: &Rc<Self>,
        segment: u64,
        read_duration: &mut Duration,
    ) -> Result<(), RepairError> {
        let log = &self.log;
        let clock = log.shared.platform().clock();
        if log.base_offset_of_segment_containing(segment) != Some(segment) {
            return Ok(());
        } else if !self.try_reserve_disk_space(0) {
            return Err(RepairError::Postponed);
        }
        let began_us = clock.now_us();
        let extent = log.segment_extent(segment);
        let audit = boxed(log.audit_and_confirm_damage(IoClass::Repair, extent.clone())).await?;
        *read_duration = Duration::from_micros(clock.now_us().saturating_sub(began_us));
        let missing_start = self.start_after_trimmed_file(segment, &audit);
        let offsets = missing_start.unwrap_or(extent.offsets.start)..extent.offsets.end;
        let lost = audit.lost_offsets(offsets.clone()).min_by_key(|it| !log.is_unresolved_loss(it));
        let Some(lost) = lost else { return Ok(()) };
        let unaccepted =
            audit.lost_offsets(offsets.clone()).filter(|lost| !log.accepted_losses.covers(lost));
        let missing = unaccepted.map(|lost| self.count_retained_offsets(lost)).sum();
        self.state.borrow_mut().record_audit(segment, missing);
        // Try a fetch first, so that nothing is sealed or copied in vain. This also waits for the
        // bucket's segments to be known.
        match GapFetcher::new(self, lost.clone()).fetch(lost.start).await {
            // The bucket's copy of this segment is damaged too. Continue anyway, because the
            // missing segments after it may have intact copies.
            Err(Damaged)
                if log
                    .published_segment_containing(lost.start)
                    .is_some_and(|same| same.end < offsets.end) => {}
            Err(Damaged | Deleted)
                if self.next_offset_available_from_peers(&audit, offsets.clone()).await
                    < offsets.end => {}
            Err(why) => return Err(RepairError::Source { offsets: lost, why }),
            Ok(_) => {}
        }
        if !extent.is_sealed() {
            log.partition().seal_if_older(Duration::ZERO).await;
            let is_sealed = log.segments.borrow().active_base_offset() > segment;
            return if is_sealed {
                boxed(self.repair(segment, read_duration)).await
            } else {
                Err(RepairError::Postponed)
            };
        }
        if log.make_segments_immutable_below(offsets.end).await < offsets.end
            || self.must_wait_for_snapshot()
        {
            return Err(RepairError::Postponed);
        }
        let is_whole = matches!(&audit.runs[..], [run] if run.positions == (0..audit.segment_len))
            && log
                .published_segment_containing(lost.start)
                .is_none_or(|published| published.base == lost.start);
        let (mut next, mut audit) = if is_whole || missing_start.is_some() {
            (lost.start, SegmentAudit::default())
        } else {
            (segment, audit)
        };
        let mut result = Ok(());
        while next < offsets.end {
            let unwanted = log.local_retention_cutoff_offset(u64::MAX);
            if audit.runs.is_empty() && unwanted.is_some_and(|below| next < below) {
                // The rebuilt file would be evicted at once. That eviction must not wait either.
                if !self.must_wait_for_snapshot() {
                    log.snapshot_pin.borrow_mut().revoke_all();
                }
                self.report_damage(next);
                return result.and(Err(RepairError::Postponed));
            }
            let intact_end = audit.runs.last().map_or(next + 1, |last| last.offsets.end);
            let end = boxed(self.published_end_after(intact_end - 1)).await.min(offsets.end);
            let audit = std::mem::take(&mut audit);
            next = match boxed(self.rebuild_file(next..end, &audit)).await {
                Ok(reached) => reached,
                Err(error @ RepairError::Source { why: Damaged | Deleted, .. }) => {
                    result = result.and(Err(error));
                    self.next_offset_available_from_peers(&audit, next..end).await
                }
                Err(error) => {
                    self.report_damage(next);
                    return Err(error);
                }
            };
            if result.is_err() {
                self.report_damage(next - 1);
            }
        }
        result
    }

    /// The local start, if `segment` is a leftover of a trim. Recovery keeps one that has a damaged
    /// end if the file at the start is missing. Only a replica's files may differ from the published
    /// segments, so any other file ends where one of those begins.
    fn start_after_trimmed_file(&self, segment: u64, audit: &SegmentAudit) -> Option<u64> {
        let log = &self.log;
        let start = log.local_start_offset();
        let is_leftover = segment < start
            && !log.shared.has_replicas()
            && audit.runs.iter().all(|run| run.offsets.end <= start)
            && log.published_segment_containing(start)?.base == start;
        is_leftover.then_some(start)
    }

    /// The end of the published segment that holds `offset`, where a rebuilt file must end too, or
    /// `u64::MAX` if there is none.
    async fn published_end_after(&self, offset: u64) -> u64 {
        let published = || self.log.published_segment_containing(offset);
        let may_be_outdated = self.log.remote.as_ref().is_some_and(|it| !it.is_manifest_current());
        // A replica's files need not match the objects, so it does not wait for the bucket.
        if published().is_none() && may_be_outdated && !self.has_peers() {
            // A fetch waits until the bucket's manifest has been read.
            let _ = GapFetcher::new(self, offset..offset + 1).fetch(offset).await;
        }
        published().map_or(u64::MAX, |same| same.end)
    }

    /// Whether a snapshot postpones repairs. Replication comes before a backup, so a replica does not
    /// wait for a snapshot that it may revoke.
    fn must_wait_for_snapshot(&self) -> bool {
        let log = &self.log;
        let may_revoke = log.shared.has_replicas() && log.snapshot_pin.borrow().are_all_revocable();
        log.is_pinned_by_snapshot() && !may_revoke
    }

    /// Whether a repair of `segment` that could not fetch `offsets` has nothing left to do, because
    /// the messages that the segment still lacks were deleted.
    pub(super) async fn was_overtaken_by_deletion(
        &self,
        segment: u64,
        offsets: &Range<u64>,
    ) -> bool {
        let log = &self.log;
        if log.clamp_to_retained_offsets(offsets.clone()) == *offsets {
            return false;
        }
        let extent = log.segment_extent(segment);
        let audit = boxed(log.audit_and_confirm_damage(IoClass::Repair, extent.clone())).await;
        audit.is_ok_and(|audit| self.are_all_losses_resolved(&audit, extent.offsets))
    }

    /// Called when the file that should hold `offsets` cannot be completed. Returns the offset at
    /// which a new file can begin with batches from other replicas, or the end of `offsets` if
    /// there is none.
    async fn next_offset_available_from_peers(
        &self,
        audit: &SegmentAudit,
        offsets: Range<u64>,
    ) -> u64 {
        if !self.has_peers() {
            return offsets.end;
        }
        let (missing, last_passed) = match audit.runs.last() {
            Some(run) => (
                run.offsets.end,
                run.offsets.end - u64::from(run.positions.end == audit.segment_len),
            ),
            None => (offsets.start, offsets.start),
        };
        GapFetcher::new(self, missing..offsets.end).next_available_offset_after(last_passed).await
    }

    /// Replaces or creates the file for `offsets`. Returns its end offset, which is lower than
    /// requested if the file reached its size limit.
    async fn rebuild_file(
        &self,
        offsets: Range<u64>,
        audit: &SegmentAudit,
    ) -> Result<u64, RepairError> {
        let log = &self.log;
        // Files are created and renamed only under the manifest lock, which a close and a backup
        // wait for.
        let manifest_lock = log.checkpoints.lock_manifest().await.ok_or(RepairError::Postponed)?;
        let file =
            log.dir.recreate(TEMPORARY_FILE, Open { write: true, ..Open::default() }).await?;
        drop(manifest_lock);
        let walk = Walk::new(log.location.partition_id, offsets.clone(), 0..u64::MAX, Vec::new());
        let file = log.shared.scheduled_file(IoClass::Repair, file);
        let summary = Summary::new(walk);
        let output = ReplacementWriter {
            repairer: self,
            log,
            file,
            summary,
            write_buffer: Vec::new(),
            reserved_disk_bytes: 0,
        };
        let built = boxed(output.build(offsets.clone(), audit)).await;
        let manifest_lock = log.checkpoints.lock_manifest().await.ok_or(RepairError::Postponed)?;
        let is_held =
            self.must_wait_for_snapshot() || Arc::strong_count(&self.suspension_refcount) > 1;
        let is_wanted = log.is_maintenance_allowed()
            && !is_held
            && log.base_offset_of_segment_containing(offsets.start).is_some();
        let installed = match built {
            Ok(summary) if is_wanted => {
                boxed(self.install_rebuilt_file(offsets.start, audit, summary)).await
            }
            built => built.and(Err(RepairError::Postponed)),
        };
        if installed.is_err() {
            log.dir.remove_incomplete_file(TEMPORARY_FILE).await;
        }
        drop(manifest_lock);
        let InstalledFile { end_offset, index } = installed?;
        boxed(log.save_sealed_index(offsets.start, &index, Durability::Unsynced)).await;
        Ok(end_offset)
    }

    /// Renames the finished file over the segment's file.
    async fn install_rebuilt_file(
        &self,
        segment: u64,
        audit: &SegmentAudit,
        summary: Summary,
    ) -> Result<InstalledFile, RepairError> {
        let log = &self.log;
        let offsets = segment..summary.sound_end();
        // A new file in a hole changes nothing that a snapshot lists.
        if log.segments.borrow().segment_containing(segment) == Some(segment) {
            log.snapshot_pin.borrow_mut().revoke_all();
        }
        let original =
            boxed(log.dir.swap_in_repaired_segment(segment, audit.segment_len > 0)).await?;
        let info = SealedInfo { bytes: summary.bytes, last_timestamp: summary.last_timestamp };
        log.segments.borrow_mut().record_repaired_segment(segment, offsets.end, info);
        log.invalidate_sealed_caches();
        log.segment_replacement_count.update(|count| count + 1);
        self.raise_timestamp_floor_from_sealed_segments();
        log.counters.add(|c| &c.repaired_segments, 1);
        let messages = audit.lost_offsets(offsets.clone()).map(|lost| lost.end - lost.start).sum();
        log.shared.notify_observer(&Notice::Repaired {
            segment,
            messages,
            original: original.as_deref(),
        });
        if let Some(remote) = &log.remote {
            remote.request_object_repair_retry(segment);
        }
        for gap in log.accepted_losses.remove_within(&offsets) {
            let _ = log.dir.remove(&gap_file_name(&gap)).await;
        }
        let mut index = SparseIndex::default();
        summary.index.iter().for_each(|entry| index.record_batch(*entry, log.config.index_step));
        Ok(InstalledFile { end_offset: offsets.end, index })
    }
}

/// Writes the replacement file. Every batch is verified again as it is written.
struct ReplacementWriter<'a, P: Platform> {
    repairer: &'a Repairer<P>,
    log: &'a LogFiles<P>,
    file: ScheduledFile<P>,
    summary: Summary,
    write_buffer: Vec<u8>,
    /// The file length for which disk space has been reserved.
    reserved_disk_bytes: u64,
}

impl<P: Platform> ReplacementWriter<'_, P> {
    async fn build(
        mut self,
        offsets: Range<u64>,
        audit: &SegmentAudit,
    ) -> Result<Summary, RepairError> {
        let log = self.log;
        let mut next = offsets.start;
        if audit.segment_len > 0 {
            self.reserve_space(audit.segment_len)?;
            self.file.allocate(align_up(audit.segment_len)).await?;
        }
        for run in &audit.runs {
            boxed(self.fetch_and_append(next..run.offsets.start, u64::MAX)).await?;
            let from = log.shared.open_file(&log.log_path(offsets.start), Open::default()).await?;
            let from = log.shared.scheduled_file(IoClass::Repair, from);
            for at in run.positions.clone().step_by(READ_CHUNK_BYTES as usize) {
                let end = run.positions.end.min(at + READ_CHUNK_BYTES);
                self.push(&boxed(read_range_double_checked(&from, at..end)).await?).await?;
            }
            next = run.offsets.end;
        }
        // Normally the new file ends where the published segment ends, and needs no size limit. In
        // a replica's bucket, however, a damaged object may represent any number of missing
        // offsets, so the size limit applies.
        let is_bounded = log
            .published_segment_containing(next)
            .is_some_and(|same| !(same.is_damaged && self.repairer.has_peers()));
        let bytes_max =
            if is_bounded { u64::MAX } else { log.config.segment_bytes.max(audit.segment_len) };
        let end = match boxed(self.fetch_and_append(next..offsets.end, bytes_max)).await {
            // Keep the batches that were fetched. The remaining offsets stay a hole.
            Err(
                RepairError::Source { .. } | RepairError::Io(IoError { op: IoOp::Allocate, .. }),
            ) if self.repairer.has_peers()
                && self.summary.sound_end() > next
                && offsets.end <= log.visible_end_limit.get() =>
            {
                self.summary.sound_end()
            }
            fetched => fetched?,
        };
        if self.summary.lost.is_some() || self.summary.sound_end() != end {
            return Err(log.inconsistent_reads_error(offsets.start).into());
        }
        self.write_buffered(self.write_buffer.len()).await?;
        self.file.set_len(self.summary.bytes).await?;
        if !canary::is_active(Canary::UnsyncedRepair) {
            self.file.sync().await?;
        }
        self.file.close().await?;
        Ok(self.summary)
    }

    /// Appends the batches of `offsets` from another copy, until the file has `bytes_max` bytes.
    /// Returns the offset after the last appended batch.
    async fn fetch_and_append(
        &mut self,
        offsets: Range<u64>,
        bytes_max: u64,
    ) -> Result<u64, RepairError> {
        let mut next = offsets.start;
        let mut gap = GapFetcher::new(self.repairer, offsets.clone());
        while next < offsets.end {
            let failed = |why| RepairError::Source { offsets: offsets.clone(), why };
            for (header, batch) in boxed(gap.fetch(next)).await.map_err(failed)? {
                if header.base_offset != next {
                    return Err(failed(Diverged));
                }
                self.reserve_space(self.summary.bytes + batch.len() as u64)?;
                self.push(&batch).await?;
                self.repairer.state.borrow_mut().record_copied(header.message_count.into());
                next = offsets_of(&header).end;
                if self.summary.bytes >= bytes_max {
                    return Ok(next);
                }
            }
        }
        Ok(next)
    }

    fn reserve_space(&mut self, len: u64) -> Result<(), IoError> {
        if len > self.reserved_disk_bytes
            && !self.repairer.try_reserve_disk_space(len - self.reserved_disk_bytes)
        {
            let full = ErrorKind::StorageFull.into();
            return Err(IoError::new(IoOp::Allocate, &self.log.location.dir, full));
        }
        self.reserved_disk_bytes = self.reserved_disk_bytes.max(len);
        Ok(())
    }

    async fn push(&mut self, bytes: &[u8]) -> Result<(), IoError> {
        for bytes in bytes.chunks(READ_CHUNK_BYTES as usize) {
            self.summary.feed(bytes);
            self.write_buffer.extend_from_slice(bytes);
            if self.write_buffer.len() as u64 >= READ_CHUNK_BYTES {
                self.write_buffered(align_down(self.write_buffer.len() as u64) as usize).await?;
            }
        }
        self.log.throttle_that_never_delays()(0).await
    }

    /// Writes the first `len` unwritten bytes, and pads the last block.
    async fn write_buffered(&mut self, len: usize) -> Result<(), IoError> {
        let at = self.summary.bytes - self.write_buffer.len() as u64;
        let bytes = self.write_buffer.drain(..len);
        let path = self.log.dir.path(TEMPORARY_FILE);
        boxed(write_padded(&self.log.shared, &self.file, &path, bytes.as_slice(), at)).await
    }
}
