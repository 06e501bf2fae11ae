//! Snapshots, which let a backup copy a partition while appends continue.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use corelog_format::tier::{Fork, MANIFEST_COPY_FILE, PublishedManifest, RemoteManifest};
use corelog_format::{
    ConsumerKind, Manifest, Mark, OffsetEntry, OffsetTable, PartitionManifest, SegmentNote,
    TieredManifest, Truncation, gap_file_name, segment_file_name,
};
use corelog_io::sort::VecMap;
use corelog_io::task::boxed;
use corelog_io::{Platform, sort};

use super::files::SealedFile;
use super::{Inner, Partition};
use crate::batch::{Ack, AppendResponder};
use crate::condition::{Condition, Operation};
use crate::consumers::CONSUMERS_FILE;
use crate::dir::manifest::{MANIFEST_FILE, empty_segment_mark};
use crate::error::{AppendError, LogError};
use crate::journal::backlog::BacklogEntry;
use crate::recover::plan::closed_log_change::ClosedLogChange;
use crate::snapshot_barrier::{SnapshotBarrier, SnapshotPin, StateAtBarrier};

/// A durable prefix of a log, with its consumer offsets. Until this is dropped, the partition refuses
/// to trim, truncate or reset, so the bytes of that prefix stay in their files, unless the holder
/// [allows a revocation](Snapshot::allow_revocation).
#[derive(Debug)]
pub struct Snapshot {
    manifest: Manifest,
    log_start: u64,
    /// The messages below this offset are deleted, even if a segment holds them.
    visible_start_offset: u64,
    /// Durable batches after the mark that are only in the journal, because they could not be
    /// drained.
    batches_only_in_journal: Vec<BacklogEntry>,
    bucket_manifest: Option<RemoteManifest>,
    sealed_base_offsets: Vec<u64>,
    /// The offsets that each sealed file should hold, and its length when the snapshot was taken.
    sealed_extents: VecMap<u64, (Range<u64>, u64)>,
    consumer_offsets: Vec<OffsetEntry>,
    accepted_lost_offset_ranges: Vec<Range<u64>>,
    history_forks: Vec<Fork>,
    truncation: Truncation,
    damaged_segment_base_offsets: BTreeSet<u64>,
    /// The offsets that neither a file nor an evicted segment's object holds, including accepted
    /// losses.
    missing_offset_ranges: Vec<Range<u64>>,
    is_independent_of_bucket: bool,
    pin: Arc<SnapshotPin>,
}

impl Snapshot {
    /// Returns the names and contents of all files of a partition that is restored from the bucket
    /// manifest `remote`. Only the consumer groups in `groups` keep their offsets.
    pub fn restored_files(remote: RemoteManifest, groups: &[u32]) -> Vec<(String, Vec<u8>)> {
        Snapshot::files_from_bucket(PublishedManifest::new(remote, 0), groups)
    }

    /// Like [`Snapshot::restored_files`], but keeps the visible start.
    pub fn files_from_bucket(remote: PublishedManifest, groups: &[u32]) -> Vec<(String, Vec<u8>)> {
        let visible_start_offset = remote.first_visible_offset();
        let mut remote = remote.manifest;
        let end = remote.end();
        let last_timestamp = remote.last_timestamp;
        let incarnation = remote.incarnation;
        let mark = empty_segment_mark(end, last_timestamp);
        let lowered = |entry: OffsetEntry| {
            Some(OffsetEntry { offset: entry.offset.min(end.checked_sub(1)?), ..entry })
        };
        let manifest =
            Manifest { sequence: 0, incarnation, first_offset: end, adopted_end: 0, mark };
        let snapshot = Snapshot {
            manifest,
            log_start: remote.start,
            visible_start_offset,
            batches_only_in_journal: Vec::new(),
            consumer_offsets: std::mem::take(&mut remote.offsets)
                .into_iter()
                .filter_map(lowered)
                .collect(),
            bucket_manifest: Some(remote),
            sealed_base_offsets: Vec::new(),
            sealed_extents: VecMap::new(),
            accepted_lost_offset_ranges: Vec::new(),
            damaged_segment_base_offsets: BTreeSet::new(),
            missing_offset_ranges: Vec::new(),
            history_forks: vec![Fork { offset: end, epoch: last_timestamp.saturating_add(1) }],
            truncation: Truncation::default(),
            is_independent_of_bucket: false,
            pin: Arc::default(),
        };
        let mut files = snapshot.metadata_files(groups);
        files.push((segment_file_name(end), Vec::new()));
        files
    }

    /// Lets a truncation, a reset, a new hole or a replica's repair revoke this snapshot instead of
    /// being refused or postponed.
    pub fn allow_revocation(&self) {
        self.pin.make_revocable();
    }

    /// Returns a function that reports whether this snapshot was revoked. The files may then have
    /// changed, so call it after reading them. The snapshot's claim on the files lasts as long as
    /// the function.
    pub fn revocation_check(&self) -> impl Fn() -> bool + use<> {
        let pin = Arc::clone(&self.pin);
        move || pin.is_revoked()
    }

    /// First offsets of the sealed segments that have a file. Their log files are never modified in
    /// place.
    pub fn sealed(&self) -> &[u64] {
        &self.sealed_base_offsets
    }

    /// The offsets that the file of the sealed `segment` should hold, and the length that it had. A
    /// shorter file has been damaged since. `None` if there is no such segment.
    pub fn sealed_extent(&self, segment: u64) -> Option<(Range<u64>, u64)> {
        self.sealed_extents.get(&segment).cloned()
    }

    /// The segment and position at which the prefix ends.
    pub fn end(&self) -> Mark {
        self.manifest.mark
    }

    /// Durable batches after [`Snapshot::end`] that are only in the journal, as on a full disk. In the
    /// copy they form a segment of their own.
    pub fn journaled(&self) -> impl Iterator<Item = &[u8]> {
        self.batches_only_in_journal.iter().map(|entry| &entry.bytes[..])
    }

    /// The published segments that the partition knows of.
    pub fn remote(&self) -> Option<&RemoteManifest> {
        self.bucket_manifest.as_ref()
    }

    /// The offsets that were evicted from the disk.
    pub fn evicted(&self) -> Range<u64> {
        self.log_start..self.manifest.first_offset
    }

    /// Whether tiering is turned off, and the log neither has messages in a bucket nor waits for one.
    pub fn is_independent_of_bucket(&self) -> bool {
        self.is_independent_of_bucket && self.evicted().is_empty()
    }

    /// Returns the offset ranges that a backup need not hold: deleted offsets and accepted losses.
    pub fn given_up(&self) -> impl Iterator<Item = Range<u64>> {
        self.accepted_lost_offset_ranges
            .iter()
            .cloned()
            .chain(std::iter::once(0..self.log_start.max(self.visible_start_offset)))
    }

    /// The offsets that the log should hold and a copy would lack, in order. Unless this is empty, the
    /// copy is incomplete. A range ends at `u64::MAX` if a lost journal may have held further messages.
    ///
    /// It covers missing and shortened files, a replica's holes, and damage that has been reported.
    /// Other files are not verified. Offsets that were not evicted count even if the bucket has them.
    pub fn missing(&self) -> Vec<Range<u64>> {
        let mut missing = self.missing_offset_ranges.clone();
        self.given_up().for_each(|covered| subtract(&mut missing, &covered));
        sort::by_key(&mut missing, |it| it.start);
        missing.dedup_by(|next, last| {
            let is_adjacent = next.start <= last.end;
            if is_adjacent {
                last.end = last.end.max(next.end);
            }
            is_adjacent
        });
        missing
    }

    /// The offsets that a copy leaves to the bucket, in order: those that were evicted, and neither
    /// deleted nor accepted as lost.
    pub fn omitted(&self) -> Vec<Range<u64>> {
        let mut omitted = Vec::from([self.evicted()]);
        self.given_up().for_each(|covered| subtract(&mut omitted, &covered));
        omitted
    }

    /// True if the local files hold none of `offsets`.
    pub fn lacks_all(&self, offsets: &Range<u64>) -> bool {
        let mut local = Vec::from([offsets.clone()]);
        subtract(&mut local, &(0..self.manifest.first_offset));
        self.missing_offset_ranges.iter().for_each(|hole| subtract(&mut local, hole));
        local.is_empty()
    }

    /// Records that the copy of `offsets` was verified, and lacks only `lost`.
    pub fn set_verified(&mut self, offsets: &Range<u64>, lost: Vec<Range<u64>>) {
        subtract(&mut self.missing_offset_ranges, offsets);
        self.missing_offset_ranges.extend(lost);
    }

    /// Like [`Snapshot::set_verified`] for one segment's file. The copy remembers it as damaged only
    /// if it lacks offsets.
    pub fn set_segment_verified(&mut self, offsets: &Range<u64>, lost: Vec<Range<u64>>) {
        self.damaged_segment_base_offsets.retain(|segment| !offsets.contains(segment));
        self.damaged_segment_base_offsets.extend((!lost.is_empty()).then_some(offsets.start));
        self.set_verified(offsets, lost);
    }

    /// Records a replica's committed start and end. Its files alone do not show them.
    pub fn set_committed(&mut self, offsets: &Range<u64>) {
        self.visible_start_offset = self.visible_start_offset.max(offsets.start);
        self.missing_offset_ranges.push(self.end_including_journaled().next_offset..offsets.end);
        // The segments before the one that holds the start are deleted, and so is their damage.
        let bases = self.sealed_base_offsets.iter().copied().chain([self.end().segment]);
        let first = bases.filter(|base| *base <= self.visible_start_offset).max().unwrap_or(0);
        self.damaged_segment_base_offsets.retain(|segment| *segment >= first);
    }

    /// Makes this snapshot describe a backup that includes the evicted segments, and so does not
    /// refer to the bucket. Timestamps may decrease below the offset `unordered_end`.
    pub fn make_self_contained(&mut self, unordered_end: u64) {
        self.manifest.first_offset = self.log_start;
        self.manifest.adopted_end = self.manifest.adopted_end.max(unordered_end);
        self.bucket_manifest = None;
    }

    fn end_including_journaled(&self) -> Mark {
        self.batches_only_in_journal.last().map_or(self.end(), |last| Mark {
            segment: self.end().next_offset,
            position: self.journaled().map(|batch| batch.len() as u64).sum(),
            next_offset: last.end_offset(),
            last_timestamp: last.base_timestamp,
        })
    }

    /// Names and contents of the copy's files other than segments and indexes. Only the consumer
    /// groups in `groups` keep their offsets.
    pub fn metadata_files(&self, groups: &[u32]) -> Vec<(String, Vec<u8>)> {
        let mark = self.end_including_journaled();
        // The copy assigns the offsets from its end on to new messages.
        let visible_start = self.visible_start_offset.min(mark.next_offset);
        let slots = [1, 2].map(|sequence| {
            let local = Manifest { sequence, mark, ..self.manifest };
            let tiered = TieredManifest { local, log_start: self.log_start };
            let mut manifest = PartitionManifest::new(tiered, visible_start);
            manifest.truncation = self.truncation;
            manifest.encode()
        });
        let mut files = vec![(MANIFEST_FILE.to_owned(), slots.concat())];
        let remote = self.bucket_manifest.iter().filter(|remote| !remote.segments.is_empty());
        files.extend(remote.map(|remote| (MANIFEST_COPY_FILE.to_owned(), remote.encode())));
        files.extend(
            self.accepted_lost_offset_ranges.iter().map(|gap| (gap_file_name(gap), Vec::new())),
        );
        files.extend(self.history_forks.iter().map(|fork| (fork.file_name(), Vec::new())));
        files.extend(
            self.damaged_segment_base_offsets
                .iter()
                .map(|at| (SegmentNote::Damaged.file_name(*at), Vec::new())),
        );
        let mut entries = self.consumer_offsets.clone();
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

/// Removes the offsets `covered` from `ranges`, and drops the empty ranges.
fn subtract(ranges: &mut Vec<Range<u64>>, covered: &Range<u64>) {
    let split =
        |it: &Range<u64>| [it.start..it.end.min(covered.start), it.start.max(covered.end)..it.end];
    *ranges = ranges.iter().flat_map(split).filter(|it| !it.is_empty()).collect();
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Records the state for [`Partition::snapshot`], unless it was recorded for this `instant` of
    /// `barrier`. While the barrier is raised, call this before every request.
    #[cold]
    pub fn pass_barrier(&self, barrier: &SnapshotBarrier, instant: u64) {
        let inner = &self.inner;
        if inner.files.snapshot_pin.borrow().barrier_instant == instant {
            return;
        }
        let are_offsets_read = inner.check_allowed(Operation::Backup).is_ok();
        let state = StateAtBarrier {
            end_offset: self.watermarks().appended(),
            last_timestamp: inner.appender.borrow().appended_end().last_timestamp,
            visible_start_offset: inner.view.visible_start.get(),
            consumer_offsets: are_offsets_read.then(|| inner.consumer_offsets.entries()),
            bucket_manifest: inner.view.remote.as_ref().map(|it| it.manifest.borrow().clone()),
            pin: barrier.pin(),
        };
        inner.files.snapshot_pin.borrow_mut().add_barrier(instant, Rc::new(state));
    }

    /// Flushes what was appended before the call and describes the durable prefix. If the flush fails,
    /// as on a poisoned partition, that is what was durable before. A log with holes has a snapshot too,
    /// so that the rest can be saved; the caller must check [`Snapshot::missing`].
    ///
    /// While a barrier that the partition has [passed](Partition::pass_barrier) is raised, the snapshot
    /// omits the appends, commits and trims that followed it.
    ///
    /// # Errors
    /// The partition's condition refuses [`Operation::Backup`].
    pub fn snapshot(&self) -> impl Future<Output = Result<Snapshot, LogError>> + use<P, A> {
        let inner = Rc::clone(&self.inner);
        let pin = inner.files.snapshot_pin.borrow_mut().add();
        let barrier = inner.files.snapshot_pin.borrow().state_at_barrier.clone();
        let barrier = barrier.filter(|it| it.pin.strong_count() > 0);
        // The consumer offsets are read before the flush, so that none is beyond the durable
        // prefix.
        let offsets =
            inner.check_allowed(Operation::Backup).map(|()| inner.consumer_offsets.entries());
        let flushed = self.flush(Ack::Durable);
        async move {
            let offsets = offsets?;
            let _ = flushed.await;
            let has_backlog = inner.view.query_backlog(|backlog| backlog.first().is_some());
            let drained = if has_backlog { super::drain::drain(&inner).await } else { Ok(()) };
            // Store the mark, so that no later recovery rewrites the sealed segments.
            let mark = boxed(inner.checkpoint_with_index()).await.ok_or(AppendError::Closed)?;
            let ends = inner.appender.borrow().watermarks();
            let (mark, end) =
                match inner.is_durable_end_unknown.get() && ends.written() > ends.durable() {
                    true => (inner.appender.borrow().written_end(), ends.written()),
                    false => (mark, ends.durable()),
                };
            let journaled = match drained {
                Ok(()) => Vec::new(),
                Err(error) => inner.backlog_batches_between(mark.next_offset, end).ok_or(error)?,
            };
            let log_start = inner.appender.borrow().watermarks().start();
            let remote = inner.view.remote.as_ref().map(|remote| remote.manifest.borrow().clone());
            let manifest = Manifest {
                sequence: 0,
                incarnation: inner.view.location.incarnation,
                first_offset: inner.files.local_start_offset(),
                adopted_end: inner.view.foreign_timestamps.end_offset(),
                mark,
            };
            let sealed = inner
                .view
                .segments
                .borrow()
                .first_offsets()
                .filter(|s| *s < mark.segment)
                .collect();
            let gaps = inner
                .files
                .accepted_losses
                .offset_ranges()
                .into_iter()
                .filter(|gap| gap.end > log_start);
            let mut snapshot = Snapshot {
                manifest,
                log_start,
                visible_start_offset: inner.view.visible_start.get(),
                batches_only_in_journal: journaled,
                bucket_manifest: remote,
                sealed_base_offsets: sealed,
                sealed_extents: VecMap::new(),
                consumer_offsets: offsets,
                accepted_lost_offset_ranges: gaps.collect(),
                history_forks: inner.files.history_forks(),
                truncation: inner.files.truncation,
                damaged_segment_base_offsets: inner
                    .repairer
                    .get()
                    .map(|it| it.damage_markers().needed)
                    .unwrap_or_default(),
                missing_offset_ranges: Vec::new(),
                is_independent_of_bucket: inner.files.is_independent_of_bucket(),
                pin,
            };
            if let Some(state) = barrier {
                boxed(inner.rewind_to_barrier(&mut snapshot, &state)).await?;
                inner.files.snapshot_pin.borrow_mut().state_at_barrier = None;
            }
            boxed(inner.compare_with_files(&mut snapshot)).await?;
            Ok(snapshot)
        }
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Removes from `snapshot` what has changed since the partition had `state`.
    async fn rewind_to_barrier(
        &self,
        snapshot: &mut Snapshot,
        state: &StateAtBarrier,
    ) -> Result<(), LogError> {
        let end = state.end_offset;
        snapshot.visible_start_offset = state.visible_start_offset;
        if let Some(offsets) = &state.consumer_offsets {
            snapshot.consumer_offsets.clone_from(offsets);
        }
        snapshot.batches_only_in_journal.retain(|batch| batch.end_offset() <= end);
        if end >= snapshot.end().next_offset {
            return Ok(());
        }
        let mut mark = empty_segment_mark(end, state.last_timestamp);
        if self.view.segments.borrow().segment_containing(end) != Some(end) {
            match boxed(self.files.plan_truncation(end)).await? {
                ClosedLogChange::Truncate(found)
                | ClosedLogChange::TruncateDamaged { intact_end: Some(found), .. } => mark = found,
                // The file is missing, which the comparison with the files reports.
                _ => {}
            }
        }
        snapshot.manifest.mark = mark;
        snapshot.missing_offset_ranges.push(mark.next_offset..end);
        snapshot.bucket_manifest.clone_from(&state.bucket_manifest);
        snapshot.sealed_base_offsets.retain(|segment| *segment < mark.segment);
        snapshot.damaged_segment_base_offsets.retain(|segment| *segment <= mark.segment);
        Ok(())
    }

    /// Finds the offset ranges that the files of `snapshot` should hold but do not. New damage is
    /// recorded in the snapshot and in the partition.
    async fn compare_with_files(&self, snapshot: &mut Snapshot) -> Result<(), AppendError> {
        let log = &self.files;
        let end = snapshot.end();
        let bases = [&snapshot.sealed_base_offsets[..], &[end.segment]].concat();
        let mut holes = [
            log.evicted_offsets_missing_from_bucket(),
            log.evicted_offsets_in_damaged_objects(&snapshot.damaged_segment_base_offsets),
        ]
        .concat();
        holes.push(snapshot.manifest.first_offset..bases[0]);
        if log.status.has_condition(Condition::JournalLost) {
            holes.push(snapshot.end_including_journaled().next_offset..u64::MAX);
        }
        // This measures the sealed files, which reveals those that end early.
        boxed(log.local_sealed_segments()).await;
        let sealed = bases.windows(2).map(|pair| (pair[0]..pair[1], u64::MAX));
        for (offsets, bytes) in sealed.chain([(end.segment..end.next_offset, end.position)]) {
            let segment = offsets.start;
            let mut is_suspect = snapshot.damaged_segment_base_offsets.contains(&segment);
            if bytes == u64::MAX {
                let file = log.check_sealed_file(segment).await;
                let len = match file {
                    SealedFile::Whole(len) | SealedFile::Short(len) => len,
                    SealedFile::Missing | SealedFile::Unreadable => 0,
                };
                is_suspect |= !matches!(file, SealedFile::Whole(_));
                if file != SealedFile::Missing {
                    snapshot.sealed_extents.insert(segment, (offsets.clone(), len));
                } else {
                    holes.push(offsets.clone());
                }
            }
            if !is_suspect {
                continue;
            }
            match log.lost_offsets_in_file(offsets.clone(), bytes).await {
                Ok(lost) => {
                    if lost.iter().any(|lost| log.is_unresolved_loss(lost)) {
                        snapshot.damaged_segment_base_offsets.insert(segment);
                        self.repairer().report_damage(segment);
                    }
                    holes.extend(lost);
                }
                Err(_) => {
                    self.check_allowed(Operation::Backup)?;
                    // A file that cannot be read counts as missing entirely.
                    holes.push(offsets);
                }
            }
        }
        snapshot.sealed_base_offsets = snapshot.sealed_extents.keys().copied().collect();
        snapshot.missing_offset_ranges.extend(holes);
        Ok(())
    }

    /// The batches from `offset` to `end`, if the backlog has them all.
    fn backlog_batches_between(&self, offset: u64, end: u64) -> Option<Vec<BacklogEntry>> {
        let entries: Vec<BacklogEntry> = self.view.query_backlog(|backlog| {
            backlog
                .entries_ending_after(offset)
                .take_while(|e| e.end_offset() <= end)
                .cloned()
                .collect()
        });
        let follow = |next, e: &BacklogEntry| (e.base_offset == next).then(|| e.end_offset());
        (entries.iter().try_fold(offset, follow)? == end).then_some(entries)
    }
}
