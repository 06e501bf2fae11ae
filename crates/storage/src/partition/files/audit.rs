//! Verifies a partition's files and objects, bypassing every cache.

use std::io::{self, ErrorKind};
use std::ops::Range;

use corelog_format::parse_file_name;
use corelog_format::tier::RemoteSegment;
use corelog_io::{IoError, IoOp, Platform};

use crate::batch::Answer;
use crate::error::newer_format;
use crate::partition::Inner;
use crate::partition::publish::Tiering;
use crate::partition::sealed::open_log;
use crate::resources::scheduler::IoClass;
use crate::segment::audit::Audit;
use crate::segment::index;
use crate::segment::set::index_path;
use crate::tier::TierError;

impl<P: Platform, A: Answer> Inner<P, A> {
    /// A pace that only stops a long read when the partition closes.
    pub(in crate::partition) fn unpaced(&self) -> impl AsyncFn(u64) -> Result<(), IoError> {
        async |_| match self.waits_end.get() {
            true => Err(IoError::new(IoOp::Read, &self.place.dir, ErrorKind::Interrupted.into())),
            false => Ok(()),
        }
    }

    /// The offsets of `segment`, and its written bytes if it is active; otherwise `u64::MAX`.
    pub(in crate::partition) fn extent_of(&self, segment: u64) -> (Range<u64>, u64) {
        let written = self.appender.borrow().written();
        match self.view.segments.borrow().after(segment) {
            Some(end) => (segment..end, u64::MAX),
            None => (segment..written.next_offset, written.position),
        }
    }

    /// Verifies up to `bytes` of the file that should hold `offsets`. A missing file holds nothing.
    pub(in crate::partition) async fn audit(
        &self,
        class: IoClass,
        (offsets, bytes): (Range<u64>, u64),
        pace: impl AsyncFn(u64) -> Result<(), IoError>,
    ) -> Result<Audit, IoError> {
        let opened =
            self.shared.open(&index_path(&self.place.dir, offsets.start), index::OPEN).await;
        let hints = index::load(opened, self.config.index_step).await.unwrap_or_default();
        let (file, len) = match open_log(self, offsets.start).await {
            Err(error) if error.is_not_found() => return Ok(Audit::default()),
            opened => opened?,
        };
        let path = self.view.log_path(offsets.start);
        let extent = (offsets, bytes.min(len));
        let file = self.shared.scheduled(class, file);
        let audit =
            Audit::of_file(&file, self.place.partition_id, extent, hints.entries().to_vec(), pace)
                .await?;
        audit.newer.map_or(Ok(audit), |why| Err(newer_format(path, why)))
    }

    /// The sound batches of all sealed files that may hold some of `offsets`.
    pub(in crate::partition) async fn audit_offsets(
        &self,
        offsets: Range<u64>,
    ) -> Result<Audit, IoError> {
        let bases: Vec<u64> = self.view.segments.borrow().all().collect();
        let mut all = Audit::default();
        for file in bases.windows(2).filter(|file| file[0] < offsets.end && file[1] > offsets.start)
        {
            let audit = async || {
                self.audit(IoClass::Repair, (file[0]..file[1], u64::MAX), self.unpaced()).await
            };
            let audit = Audit::confirmed(file[0]..file[1], audit).await?;
            all.runs.extend(audit.ok_or_else(|| self.unstable(file[0]))?.runs);
        }
        Ok(all)
    }

    /// The sound batches of an object.
    pub(in crate::partition) async fn audit_object(
        &self,
        tiering: &Tiering<P>,
        segment: RemoteSegment,
    ) -> Result<Audit, TierError> {
        let audit = async || tiering.tier.audit(self.object(segment), &self.unpaced()).await;
        let unstable = || TierError::unavailable("two reads of an object returned different bytes");
        Audit::confirmed(segment.base..segment.end, audit).await?.ok_or_else(unstable)
    }

    pub(in crate::partition) fn unstable(&self, segment: u64) -> IoError {
        let why = io::Error::other("two reads returned different bytes");
        IoError::new(IoOp::Read, self.view.log_path(segment), why)
    }

    /// True if the sealed files hold all of `offsets`.
    pub(in crate::partition) async fn is_sound(
        &self,
        offsets: Range<u64>,
    ) -> Result<bool, IoError> {
        Ok(self.audit_offsets(offsets.clone()).await?.lost(offsets).next().is_none())
    }
}

/// The first offset of the segment whose file `error` reports as missing.
pub(in crate::partition) fn missing_segment(error: &IoError) -> Option<u64> {
    let (segment, _) = parse_file_name(error.path.file_name()?.to_str()?)?;
    error.is_not_found().then_some(segment)
}
