//! Runs the steps of a plan in order, and stops at the first that fails.

mod rewrite;

use std::rc::Rc;

use corelog_format::{Mark, SegmentNote, index_file_name, segment_file_name};
use corelog_io::task::boxed;
use corelog_io::{BLOCK, File, IoError, Open, Platform, align_up, sort};

use self::rewrite::SegmentRewriter;
use super::OpenReport;
use super::step::{RecoveryStep, SEGMENT_COPY_FILE, SEGMENT_COPY_INTENT_FILE};
use crate::canary::{self, Canary};
use crate::config::LogConfig;
use crate::dir::manifest::ManifestState;
use crate::dir::{CreateSegmentError, DirReader, Durability, FileContent, PartitionDir};
use crate::error::OpenError;
use crate::resources::FileOf;
use crate::resources::scheduler::close_if_last_reference;
use crate::segment::index;

/// The active segment and its locked file.
pub(super) struct ActiveSegment<F> {
    pub(super) base_offset: u64,
    pub(super) file: Rc<F>,
}

pub(super) struct StepExecutor<'a, P: Platform> {
    pub(super) dir: &'a PartitionDir<P>,
    config: &'a LogConfig,
    /// `None` until the log has a manifest.
    pub(super) manifest: Option<ManifestState>,
    pub(super) active_segment: Option<ActiveSegment<FileOf<P>>>,
    /// The error of a failed [`RecoveryStep::CommitMarkPastDamage`].
    pub(super) manifest_commit_error: Option<IoError>,
    pub(super) report: &'a mut OpenReport,
}

impl<'a, P: Platform> StepExecutor<'a, P> {
    pub(super) fn new(
        dir: &'a PartitionDir<P>,
        config: &'a LogConfig,
        manifest: Option<ManifestState>,
        report: &'a mut OpenReport,
    ) -> Self {
        StepExecutor {
            dir,
            config,
            manifest,
            active_segment: None,
            manifest_commit_error: None,
            report,
        }
    }

    pub(super) async fn run(&mut self, mut steps: Vec<RecoveryStep>) -> Result<(), OpenError> {
        assert!(
            steps.is_sorted_by_key(|step| !step.saves_damage_evidence()),
            "the evidence is stored first"
        );
        if canary::is_active(Canary::LateEvidence) {
            sort::by_key(&mut steps, |step| {
                matches!(
                    step,
                    RecoveryStep::RecordDamage(_) | RecoveryStep::QuarantineNonCrashDamage { .. }
                )
            });
        }
        for step in steps {
            boxed(self.run_step(step)).await?;
        }
        Ok(())
    }

    async fn run_step(&mut self, step: RecoveryStep) -> Result<(), IoError> {
        let dir = self.dir;
        match step {
            RecoveryStep::RecordDamage(offset) => {
                boxed(dir.create_marker_file(&SegmentNote::Damaged.file_name(offset))).await?
            }
            RecoveryStep::CreateMarker(name) => boxed(dir.create_marker_file(&name)).await?,
            RecoveryStep::QuarantineNonCrashDamage {
                log_end_offset: offset,
                byte_range: range,
            } => {
                let tail = self.active_segment.as_ref().map(|active| (&*active.file, range));
                self.report.altered = Some(boxed(dir.quarantine_altered_tail(offset, tail)).await?);
            }
            RecoveryStep::QuarantineRange { segment, file_stem: stem, byte_range: range } => {
                // Sync first. After a power cut the next attempt must see the same bytes, or it
                // would quarantine a second copy.
                let file = self.segment_file(segment).await?;
                file.sync().await?;
                self.report
                    .quarantined
                    .push(boxed(dir.quarantine_range(&stem, &file, range)).await?);
            }
            RecoveryStep::QuarantineBatches(name, bytes) => {
                self.report
                    .quarantined
                    .push(boxed(dir.quarantine_content(&name, FileContent::Bytes(&bytes))).await?);
                self.report.quarantined.dedup();
            }
            RecoveryStep::CreateDirectory => dir.create_dir_all().await?,
            RecoveryStep::CreateEmptyFile(name) => dir.touch(&name).await?,
            RecoveryStep::ReplaceFile(name, bytes) => {
                dir.write_atomically(name, FileContent::Bytes(&bytes)).await?
            }
            RecoveryStep::Rename(from, to) => dir.rename(&from, &to).await?,
            RecoveryStep::Remove(name) => dir.remove(&name).await?,
            RecoveryStep::RemoveLeftovers(names) => {
                let left_before = self.report.left.len();
                for name in &names {
                    self.report.left.extend(dir.remove(name).await.err().map(|_| dir.path(name)));
                }
                if self.report.left.len() - left_before < names.len() {
                    dir.sync().await?;
                }
            }
            RecoveryStep::SyncDirectory => dir.sync().await?,
            RecoveryStep::SyncQuarantine => dir.sync_quarantine().await?,
            RecoveryStep::CreateSegment(segment) => boxed(self.create_segment(segment)).await?,
            RecoveryStep::RecreateSegment(segment) => {
                self.close_active().await?;
                dir.write(SEGMENT_COPY_FILE, FileContent::Bytes(&[])).await?;
                dir.remove(&index_file_name(segment)).await?;
                dir.rename(SEGMENT_COPY_FILE, &segment_file_name(segment)).await?;
                dir.sync().await?;
                self.open_as_active(segment).await?;
            }
            RecoveryStep::CloseActiveSegment => self.close_active().await?,
            RecoveryStep::SyncSegment(segment) => self.segment_file(segment).await?.sync().await?,
            RecoveryStep::RewriteInPlace(unsynced, len) => {
                // A file that is hard-linked into a backup was durable when it was sealed, and must
                // not change.
                let file = self.segment_file(unsynced.segment).await?;
                if !file.is_linked().await? {
                    let rewriter = SegmentRewriter::new(dir, unsynced.segment, file);
                    boxed(rewriter.rewrite(&unsynced, len, self.config)).await?;
                    self.report.rewritten_bytes +=
                        unsynced.positions.end - unsynced.positions.start;
                }
            }
            RecoveryStep::RestoreFromJournal { position, bytes, file_len: len } => {
                let ActiveSegment { base_offset: segment, file } = self.active_segment();
                SegmentRewriter::new(dir, segment, file).overwrite(position, &bytes, len).await?;
            }
            RecoveryStep::BreakHardLink(len) => {
                let ActiveSegment { base_offset: segment, file } = self.active_segment();
                boxed(self.replace_by_copy(segment, &file, len)).await?;
                self.open_as_active(segment).await?;
            }
            RecoveryStep::SetActiveSegmentLen(len) => {
                set_len_and_sync(&*self.active_segment().file, len).await?
            }
            RecoveryStep::ReleasePreallocatedSpace { segment, len } => {
                let file = dir.open_and_lock_segment(segment).await?;
                let allocated = file.len().await?;
                if allocated > len && allocated == align_up(allocated) && !file.is_linked().await? {
                    set_len_and_sync(&file, len).await?;
                }
                file.close().await?;
            }
            RecoveryStep::TruncateSegment { end, must_replace_by_copy: must_copy } => {
                boxed(self.truncate_segment(end, must_copy)).await?
            }
            RecoveryStep::QuarantineSegment { segment, used_bytes: used } => {
                boxed(self.quarantine_segment(segment, used)).await?
            }
            RecoveryStep::RemoveSegment(segment) => {
                dir.remove(&index_file_name(segment)).await?;
                dir.remove(&segment_file_name(segment)).await?;
                dir.create_marker_if_sync_failed(dir.sync().await, &segment_file_name(segment))
                    .await?;
            }
            RecoveryStep::CreateManifest => dir.create_manifest().await?,
            RecoveryStep::RewriteManifest => dir.rewrite_manifest(self.manifest()).await?,
            RecoveryStep::AdvanceDurableMark(mark) => {
                drop(dir.advance_durable_mark(self.manifest(), mark, Durability::Synced).await)
            }
            RecoveryStep::CommitManifest(bounds) => {
                boxed(dir.commit_manifest(
                    self.manifest.get_or_insert(ManifestState::new(bounds)),
                    bounds,
                ))
                .await?
            }
            RecoveryStep::CommitMarkPastDamage(bounds) => {
                self.manifest_commit_error =
                    boxed(dir.commit_manifest(self.manifest(), bounds)).await.err()
            }
        }
        Ok(())
    }

    fn manifest(&mut self) -> &mut ManifestState {
        self.manifest.as_mut().expect("this step is planned only if a manifest exists")
    }

    fn active_segment(&self) -> ActiveSegment<FileOf<P>> {
        let active = self
            .active_segment
            .as_ref()
            .expect("this step is planned only if the segment file exists");
        ActiveSegment { base_offset: active.base_offset, file: Rc::clone(&active.file) }
    }

    async fn open_as_active(&mut self, segment: u64) -> Result<(), IoError> {
        let file = self.dir.open_and_lock_segment(segment).await?;
        self.active_segment = Some(ActiveSegment { base_offset: segment, file: Rc::new(file) });
        Ok(())
    }

    async fn close_active(&mut self) -> Result<(), IoError> {
        close_if_last_reference(self.active_segment.take().map(|active| active.file)).await
    }

    /// Returns the active file if it is `segment`, and otherwise opens `segment` without locking
    /// it.
    async fn segment_file(&self, segment: u64) -> Result<Rc<FileOf<P>>, IoError> {
        if let Some(active) = self.active_segment.as_ref().filter(|it| it.base_offset == segment) {
            return Ok(Rc::clone(&active.file));
        }
        let path = self.dir.path(&segment_file_name(segment));
        self.dir.shared.open_file(&path, Open { write: true, ..Open::default() }).await.map(Rc::new)
    }

    async fn create_segment(&mut self, segment: u64) -> Result<(), IoError> {
        self.close_active().await?;
        let created = boxed(self.dir.create_segment(segment)).await;
        let file = created.map_err(
            |(CreateSegmentError::Retryable(error) | CreateSegmentError::Fatal(error))| error,
        )?;
        self.active_segment = Some(ActiveSegment { base_offset: segment, file: Rc::new(file) });
        Ok(())
    }

    async fn quarantine_segment(&mut self, segment: u64, used_bytes: u64) -> Result<(), IoError> {
        let dir = self.dir;
        let name = segment_file_name(segment);
        let file = dir.open_and_lock_segment(segment).await?;
        if used_bytes > 0 && !file.is_linked().await? {
            set_len_and_sync(&file, used_bytes).await?;
        }
        file.close().await?;
        // Remove the index, so that it is not applied to a later segment of the same name.
        dir.remove(&index_file_name(segment)).await?;
        if used_bytes == 0 {
            dir.remove(&name).await?;
            self.report.blank_removed += 1;
        } else {
            let kept = dir.quarantined_copies(&name).await?.next_name;
            dir.rename(&name, &kept).await?;
            self.report.cut_bytes += used_bytes;
            self.report.quarantined.push(dir.path(&kept));
            dir.create_marker_if_sync_failed(dir.sync_quarantine().await, &name).await?;
        }
        dir.create_marker_if_sync_failed(dir.sync().await, &name).await
    }

    async fn truncate_segment(&self, end: Mark, must_copy: bool) -> Result<(), IoError> {
        let dir = self.dir;
        let name = index_file_name(end.segment);
        let mut index = DirReader::new(dir).load_index(end.segment, self.config.index_step).await;
        index.truncate_at(end.position);
        // Remove the index durably first. Otherwise entries beyond the truncation point could
        // reappear and describe other batches.
        dir.remove(&name).await?;
        dir.sync().await?;
        let file = dir.open_and_lock_segment(end.segment).await?;
        if must_copy || file.is_linked().await? {
            boxed(self.replace_by_copy(end.segment, &file, end.position)).await?;
        } else {
            if file.len().await? == end.position {
                // An earlier attempt's sync may have failed, and a new sync covers only new
                // changes. So change the length again.
                file.set_len(align_up(end.position) + BLOCK as u64).await?;
            }
            file.set_len(end.position).await?;
            if !canary::is_active(Canary::UnsyncedCut) {
                file.sync().await?;
            }
        }
        file.close().await?;
        if let Some(write) = index.excerpt(0, usize::MAX).prepare_write(|len| dir.shared.alloc(len))
            && let Ok(file) = dir.create(&name, index::OPEN_OPTIONS).await
        {
            // Errors are ignored. If the index is missing, the next recovery rebuilds it from the
            // segment.
            let _ = write.write_to(&file).await;
            let _ = file.close().await;
        }
        Ok(())
    }

    /// Replaces `file`, the log of `segment`, by a copy of its first `len` bytes, atomically and durably.
    async fn replace_by_copy(
        &self,
        segment: u64,
        file: &FileOf<P>,
        len: u64,
    ) -> Result<(), IoError> {
        self.dir.write(SEGMENT_COPY_FILE, FileContent::RangeOfFile(file, 0..len)).await?;
        self.dir.touch(SEGMENT_COPY_INTENT_FILE).await?;
        self.dir.rename(SEGMENT_COPY_FILE, &segment_file_name(segment)).await?;
        self.dir.sync().await?;
        self.dir.remove(SEGMENT_COPY_INTENT_FILE).await
    }
}

async fn set_len_and_sync<F: File>(file: &F, len: u64) -> Result<(), IoError> {
    file.set_len(len).await?;
    file.sync().await
}
