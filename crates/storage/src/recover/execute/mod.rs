//! Runs the steps of a plan in order, and stops at the first that fails.

mod rewrite;

use std::rc::Rc;

use corelog_format::{Mark, SegmentNote, index_file_name, segment_file_name};
use corelog_io::{BLOCK, File, IoError, Open, Platform, align_up};

use self::rewrite::Rewriter;
use super::OpenReport;
use super::step::{COPY_FILE, COPY_INTENT, Step};
use crate::canary::{self, Canary};
use crate::config::LogConfig;
use crate::dir::manifest::Marker;
use crate::dir::{Content, Create, DirReader, PartitionDir};
use crate::error::OpenError;
use crate::resources::FileOf;
use crate::resources::scheduler::close_last;
use crate::segment::index;

pub(super) struct Executor<'a, P: Platform> {
    pub(super) dir: &'a PartitionDir<P>,
    config: &'a LogConfig,
    /// `None` until the log has a manifest.
    pub(super) marker: Option<Marker>,
    /// The active segment and its locked file.
    pub(super) active: Option<(u64, Rc<FileOf<P>>)>,
    /// Why a [`Step::Skip`] has failed.
    pub(super) failure: Option<IoError>,
    pub(super) report: &'a mut OpenReport,
}

impl<'a, P: Platform> Executor<'a, P> {
    pub(super) fn new(
        dir: &'a PartitionDir<P>,
        config: &'a LogConfig,
        marker: Option<Marker>,
        report: &'a mut OpenReport,
    ) -> Self {
        Executor { dir, config, marker, active: None, failure: None, report }
    }

    pub(super) async fn run(&mut self, mut steps: Vec<Step>) -> Result<(), OpenError> {
        assert!(steps.is_sorted_by_key(|step| !step.is_evidence()), "the evidence is stored first");
        if canary::is(Canary::LateEvidence) {
            steps.sort_by_key(|step| {
                matches!(step, Step::RecordDamage(_) | Step::KeepAltered { .. })
            });
        }
        for step in steps {
            Box::pin(self.step(step)).await?;
        }
        Ok(())
    }

    async fn step(&mut self, step: Step) -> Result<(), IoError> {
        let dir = self.dir;
        match step {
            Step::RecordDamage(offset) => {
                dir.record(&SegmentNote::Damaged.file_name(offset)).await?
            }
            Step::RecordFork(fork) => dir.record(&fork.file_name()).await?,
            Step::KeepAltered { offset, range } => {
                let tail = self.active.as_ref().map(|(_, file)| (&**file, range));
                self.report.altered = Some(dir.keep_altered(offset, tail).await?);
            }
            Step::KeepPart { segment, stem, range } => {
                // After a power cut the next attempt must see the same bytes, or it would keep a second copy.
                let file = self.handle(segment).await?;
                file.sync().await?;
                self.report.quarantined.push(dir.keep_part(&stem, &file, range).await?);
            }
            Step::KeepBatches(name, bytes) => {
                self.report.quarantined.push(dir.keep(&name, Content::Bytes(&bytes)).await?);
                self.report.quarantined.dedup();
            }
            Step::CreateDirectory => dir.create_all().await?,
            Step::Touch(name) => dir.touch(&name).await?,
            Step::Install(name, bytes) => dir.install(name, Content::Bytes(&bytes)).await?,
            Step::Rename(from, to) => dir.rename(&from, &to).await?,
            Step::Remove(name) => dir.remove(&name).await?,
            Step::RemoveLeftovers(names) => {
                let needed = self.report.left.len();
                for name in &names {
                    self.report.left.extend(dir.remove(name).await.err().map(|_| dir.path(name)));
                }
                if self.report.left.len() - needed < names.len() {
                    dir.sync().await?;
                }
            }
            Step::SyncDirectory => dir.sync().await?,
            Step::SyncQuarantine => dir.sync_quarantine().await?,
            Step::CreateSegment(segment) => self.create_segment(segment).await?,
            Step::RenewSegment(segment) => {
                self.close().await?;
                dir.write(COPY_FILE, Content::Bytes(&[])).await?;
                dir.remove(&index_file_name(segment)).await?;
                dir.rename(COPY_FILE, &segment_file_name(segment)).await?;
                dir.sync().await?;
                self.activate(segment).await?;
            }
            Step::Close => self.close().await?,
            Step::SyncSegment(segment) => self.handle(segment).await?.sync().await?,
            Step::Rewrite(above, len) => {
                // A file that a backup shares was durable when it was sealed, and must not change.
                let file = self.handle(above.segment).await?;
                if !file.is_linked().await? {
                    Rewriter::new(dir, above.segment, file).rewrite(&above, len).await?;
                    self.report.rewritten_bytes += above.range.end - above.range.start;
                }
            }
            Step::Restore { position, bytes, len } => {
                let (segment, file) = self.active();
                Rewriter::new(dir, segment, file).overwrite(position, &bytes, len).await?;
            }
            Step::Unshare(len) => {
                let (segment, file) = self.active();
                self.replace_by_copy(segment, &file, len).await?;
                self.activate(segment).await?;
            }
            Step::SetLen(len) => set_len(&*self.active().1, len).await?,
            Step::ReleaseSpace { segment, len } => {
                let file = dir.lock_segment(segment, false).await?;
                let allocated = file.len().await?;
                if allocated > len && allocated == align_up(allocated) && !file.is_linked().await? {
                    set_len(&file, len).await?;
                }
                file.close().await?;
            }
            Step::CutSegment { end, must_copy } => self.cut_segment(end, must_copy).await?,
            Step::SetAside { segment, used } => self.set_aside(segment, used).await?,
            Step::RemoveSegment(segment) => {
                dir.remove(&index_file_name(segment)).await?;
                dir.remove(&segment_file_name(segment)).await?;
                dir.or_leave(dir.sync().await, &segment_file_name(segment)).await?;
            }
            Step::CreateManifest => dir.create_manifest().await?,
            Step::SettleManifest => dir.rewrite_manifest(self.marker()).await?,
            Step::Advance(mark) => drop(dir.advance(self.marker(), mark, true).await),
            Step::Commit(bounds) => {
                dir.commit(self.marker.get_or_insert(Marker::new(bounds)), bounds).await?
            }
            Step::Skip(bounds) => self.failure = dir.commit(self.marker(), bounds).await.err(),
        }
        Ok(())
    }

    fn marker(&mut self) -> &mut Marker {
        self.marker.as_mut().expect("the plan has seen a manifest")
    }

    fn active(&self) -> (u64, Rc<FileOf<P>>) {
        self.active.clone().expect("the plan has seen the segment's file")
    }

    async fn activate(&mut self, segment: u64) -> Result<(), IoError> {
        let file = self.dir.lock_segment(segment, self.config.enforce_fsync).await?;
        self.active = Some((segment, Rc::new(file)));
        Ok(())
    }

    async fn close(&mut self) -> Result<(), IoError> {
        close_last(self.active.take().map(|(_, file)| file)).await
    }

    /// The active file, or a new handle without a lock.
    async fn handle(&self, segment: u64) -> Result<Rc<FileOf<P>>, IoError> {
        if let Some((_, file)) = self.active.clone().filter(|(active, _)| *active == segment) {
            return Ok(file);
        }
        let path = self.dir.path(&segment_file_name(segment));
        self.dir.shared.open(&path, Open { write: true, ..Open::default() }).await.map(Rc::new)
    }

    async fn create_segment(&mut self, segment: u64) -> Result<(), IoError> {
        self.close().await?;
        let created = self.dir.create_segment(segment, self.config.enforce_fsync).await;
        let file = created.map_err(|(Create::NotNow(error) | Create::Fault(error))| error)?;
        self.active = Some((segment, Rc::new(file)));
        Ok(())
    }

    async fn set_aside(&mut self, segment: u64, used: u64) -> Result<(), IoError> {
        let (dir, name) = (self.dir, segment_file_name(segment));
        let file = dir.lock_segment(segment, false).await?;
        if used > 0 && !file.is_linked().await? {
            set_len(&file, used).await?;
        }
        file.close().await?;
        // Its index must not describe a later file of the same name.
        dir.remove(&index_file_name(segment)).await?;
        if used == 0 {
            dir.remove(&name).await?;
            self.report.blank_removed += 1;
        } else {
            let (_, kept) = dir.copies(&name).await?;
            dir.rename(&name, &kept).await?;
            self.report.cut_bytes += used;
            self.report.quarantined.push(dir.path(&kept));
            dir.or_leave(dir.sync_quarantine().await, &name).await?;
        }
        dir.or_leave(dir.sync().await, &name).await
    }

    async fn cut_segment(&self, end: Mark, must_copy: bool) -> Result<(), IoError> {
        let (dir, name) = (self.dir, index_file_name(end.segment));
        let mut index = DirReader::new(dir).index(end.segment, self.config.index_step).await;
        index.cut(end.position);
        // Entries above the cut must not come back to describe other batches.
        dir.remove(&name).await?;
        dir.sync().await?;
        let file = dir.lock_segment(end.segment, false).await?;
        if must_copy || file.is_linked().await? {
            self.replace_by_copy(end.segment, &file, end.position).await?;
        } else {
            if file.len().await? == end.position {
                // The sync of an earlier attempt may have failed. Only a new change is covered by a new one.
                file.set_len(align_up(end.position) + BLOCK as u64).await?;
            }
            file.set_len(end.position).await?;
            if !canary::is(Canary::UnsyncedCut) {
                file.sync().await?;
            }
        }
        file.close().await?;
        if let Some(write) = index.excerpt(0, usize::MAX).save(|len| dir.shared.alloc(len))
            && let Ok(file) = dir.create(&name, index::OPEN).await
        {
            // Without it, the next start walks the segment to rebuild it.
            let _ = write.run(&file).await;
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
        self.dir.write(COPY_FILE, Content::Copy(file, 0..len)).await?;
        self.dir.touch(COPY_INTENT).await?;
        self.dir.rename(COPY_FILE, &segment_file_name(segment)).await?;
        self.dir.sync().await?;
        self.dir.remove(COPY_INTENT).await
    }
}

async fn set_len<F: File>(file: &F, len: u64) -> Result<(), IoError> {
    file.set_len(len).await?;
    file.sync().await
}
