//! Handles the files of evicted segments: an interrupted eviction has left them, or an operator has put them back.
//!
//! Such a file may be the last copy. It replaces a damaged object of the same history, and is removed only after a
//! download has shown that the bucket holds all of its batches.

use std::io::ErrorKind;

use corelog_format::tier::{Fork, RemoteSegment};
use corelog_io::Platform;

use super::round::Round;
use crate::notice::Notice;
use crate::partition::SealedSegment;
use crate::segment::audit::Audit;
use crate::tier::TierError;

impl<P: Platform> Round<'_, P> {
    /// Tries every file, and returns the first error.
    pub(super) async fn settle_returned(&mut self) -> Result<(), TierError> {
        let (returned, mut result) = (self.remote.returned.borrow().clone(), Ok(()));
        for base in returned {
            result = result.and(self.settle(base).await);
        }
        result
    }

    async fn settle(&mut self, base: u64) -> Result<(), TierError> {
        let (log, remote) = (self.log, self.remote);
        let audited = async {
            // The search after damage needs the exact end, but a replica's file may span several objects.
            let wide = self.log.audit_sealed(base..remote.local_start.get()).await?;
            let is_longer = |end| wide.runs.last().is_some_and(|run| run.offsets.end >= end);
            match self.log.listed(base).filter(|segment| !is_longer(segment.end)) {
                Some(segment) => self.log.audit_sealed(base..segment.end).await,
                None => Ok(wide),
            }
        };
        let is_redundant = match audited.await {
            Err(error) if error.source.kind() == ErrorKind::Unsupported => false,
            Err(error) => return Err(error.into()),
            Ok(file) => {
                self.is_in_bucket(base, &file).await?
                    || (self.restore(base, &file).await? && self.is_in_bucket(base, &file).await?)
            }
        };
        remote.returned.borrow_mut().remove(&base);
        if !is_redundant {
            log.shared.tell(&Notice::EvictedFileKept(&log.log_path(base)));
            return Ok(());
        }
        let _marker = log.marks.take().await.ok_or(TierError::Closed)?;
        Ok(log.unlink(&[base]).await?)
    }

    /// True if intact objects serve every retained batch of the `file` at `base`.
    async fn is_in_bucket(&self, base: u64, file: &Audit) -> Result<bool, TierError> {
        let mut next = base.max(self.remote.known.borrow().start);
        while next < file.runs.last().map_or(base + 1, |run| run.offsets.end) {
            let Some(segment) = self.log.listed(next) else { return Ok(false) };
            if !self.tier.is_intact(self.log.object(segment), &self.log.unpaced()).await?
                || (segment.is_damaged
                    && !self.log.audit_object(segment).await?.covers(file, next..segment.end))
            {
                return Ok(false);
            }
            next = segment.end;
        }
        Ok(true)
    }

    /// True if the last batch of a `segment` that was uploaded damaged may have `timestamp`. The manifest
    /// has only bounds for it, and they prove nothing where offsets were issued twice.
    fn may_end_at(&self, segment: &RemoteSegment, timestamp: u64) -> bool {
        let known = self.remote.known.borrow();
        let mut sound = known.segments.iter().filter(|it| !it.is_damaged);
        let is_forked = |fork: &Fork| {
            (segment.base..segment.end).contains(&fork.offset)
                || fork.excludes(segment.end, timestamp)
        };
        segment.is_damaged
            && timestamp <= segment.last_timestamp
            && sound.all(|it| (it.base < segment.base) == (it.last_timestamp < timestamp))
            && !self.log.forks().iter().any(is_forked)
    }

    /// Uploads the `file` at `base` if it is a better copy of the listed segment. True if it did.
    async fn restore(&mut self, base: u64, file: &Audit) -> Result<bool, TierError> {
        let (Some(segment), Some(run)) = (self.log.listed(base), file.runs.last()) else {
            return Ok(false);
        };
        let RemoteSegment { end, last_timestamp, .. } = segment;
        if segment.base != base || run.offsets.end > end {
            return Ok(false);
        }
        let object = self.log.audit_object(segment).await?;
        // Logs that agree on a batch agree on all earlier ones.
        let is_same_history = match object.runs.last() {
            _ if (run.offsets.end, run.last.base_timestamp) == (end, last_timestamp) => true,
            Some(theirs) => {
                let ours = self.log.audit_sealed(base..theirs.offsets.end).await?;
                ours.runs.last().is_some_and(|it| it.last == theirs.last)
            }
            None => run.offsets.end == end && self.may_end_at(&segment, run.last.base_timestamp),
        };
        if !is_same_history || !file.covers(&object, base..end) {
            return Ok(false);
        }
        let sealed = SealedSegment { bytes: Some(file.bytes), ..SealedSegment::of(&segment) };
        self.replace_by(segment, &[sealed], file).await.map(|()| true)
    }
}
