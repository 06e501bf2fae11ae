//! Serves a poll that has met damage from another copy.

use std::rc::Rc;

use corelog_io::{Clock, Platform};

use super::audit;
use super::source::{Gap, TIMEOUT, local_batch};
use crate::batch::Answer;
use crate::error::PollError;
use crate::partition::Inner;
use crate::read::{self, PollQuery, Polled, Reader};
use crate::resources::BytesOf;
use crate::signal::before;
use crate::tier::remote::Remote;

impl<P: Platform, A: Answer> Inner<P, A> {
    /// Reports the damage that a poll from offset `wanted` has met, and serves it from a source. A lookup
    /// by time, which has no offset, waits for the repair unless the bucket has the batches.
    pub(in crate::partition) async fn rescue(
        self: &Rc<Self>,
        poll: (PollQuery, Reader),
        (wanted, end): (Option<u64>, u64),
        error: &PollError,
    ) -> Result<Option<Polled<BytesOf<P>>>, PollError> {
        let (offset, resume) = match *error {
            PollError::Corrupt { segment, resume_offset, .. }
            | PollError::Unreadable { segment, resume_offset, .. } => {
                let last = resume_offset.unwrap_or(end).saturating_sub(1);
                (wanted.unwrap_or(segment.min(last)), resume_offset)
            }
            PollError::Io(ref error) if let Some(segment) = audit::missing_segment(error) => {
                (wanted.unwrap_or(segment), self.view.segments.borrow().after(segment))
            }
            _ => return Ok(None),
        };
        let offsets = offset..resume.unwrap_or(end);
        let has_source = self.sources().next().is_some();
        if has_source || offsets.is_empty() || !self.gaps.covers(&offsets) {
            self.report_damage(offset);
        }
        if !has_source || offsets.is_empty() {
            return Ok(None);
        }
        let rescue = async {
            if wanted.is_none() {
                if self.published(offsets.end).is_none() || matches!(error, PollError::Io(_)) {
                    self.repair_attempted(self.segment_of(offset)?).await;
                }
                return None;
            }
            // A replicator's read may be what another rescue is waiting for.
            let _turn = self.shared.rescue_turns(usize::from(poll.1 != Reader::Replicator)).await;
            let mut gap = Gap::new(self, offsets).await;
            if poll.1 == Reader::Replicator {
                // Two copies that are each other's source would pass the read back and forth.
                gap.use_only_bucket();
            }
            let batches = gap.fetch(self, offset).await.ok()?;
            Some(read::poll_fetched(&self.view, &batches, poll, (offset, end)))
        };
        let deadline = self.shared.platform().clock().sleep(2 * TIMEOUT);
        let closing = async {
            while !self.waits_end.get() {
                self.changed.wait().await;
            }
        };
        // After a timeout not all sources were tried, so the damage must not be skipped.
        let rescued = before(closing, before(deadline, rescue))
            .await
            .ok_or(PollError::Closed)?
            .ok_or(PollError::Fetching)?;
        let is_sealed = offset < self.view.segments.borrow().active();
        let may_be_published =
            is_sealed && self.tiering.as_ref().is_some_and(|it| it.is_starting());
        if rescued.is_none() && self.published(offset + 1).is_none() && may_be_published {
            let fault = self.appender.borrow().fault().map(|fault| fault.error.duplicate());
            Err(fault.map_or(PollError::Fetching, PollError::Io))
        } else {
            rescued.transpose()
        }
    }

    /// The bucket's copy, if it reaches the offset `end`.
    fn published(&self, end: u64) -> Option<&Remote> {
        Some(&*self.tiering.as_ref()?.remote).filter(|remote| remote.known.borrow().end() >= end)
    }

    /// The offset for `time` according to the bucket, if that holds what `error` reports as damaged.
    pub(in crate::partition) async fn look_up_published(
        &self,
        time: u64,
        error: &PollError,
    ) -> Result<Option<u64>, PollError> {
        let resume = match error {
            PollError::Corrupt { resume_offset, .. }
            | PollError::Unreadable { resume_offset, .. } => *resume_offset,
            _ => None,
        };
        let Some(resume) = resume.filter(|resume| *resume > self.local_start()) else {
            return Ok(None);
        };
        let Some(remote) = self
            .published(resume)
            .filter(|remote| remote.known.borrow().holding(resume - 1).is_some())
        else {
            return Ok(None);
        };
        match read::first_published_at(&self.view, remote, time, || u64::MAX).await {
            Ok(None) if remote.known.borrow().end() == resume => {
                // The failed search may not have seen the batch after the damage.
                let is_next = resume >= self.readable_end()
                    || local_batch(self, resume).await.is_some_and(|it| it.base_timestamp >= time);
                Ok(is_next.then_some(resume))
            }
            Ok(found) => Ok(found),
            Err(PollError::Fetching) => Err(PollError::Fetching),
            // A later object may be the damaged one. Then the lookup succeeds on the repaired file.
            Err(PollError::Corrupt { .. }) if let Some(segment) = self.segment_of(resume - 1) => {
                let deadline = self.shared.platform().clock().sleep(TIMEOUT);
                before(deadline, self.repair_attempted(segment))
                    .await
                    .ok_or(PollError::Fetching)?;
                Ok(None)
            }
            Err(_) => Ok(None),
        }
    }

    /// Lowers the offset at which `error` resumes to the next one after `wanted` that a source can serve.
    pub(in crate::partition) async fn narrow(
        self: &Rc<Self>,
        wanted: u64,
        reader: Reader,
        error: &mut PollError,
    ) {
        let (PollError::Corrupt { resume_offset, .. }
        | PollError::Unreadable { resume_offset, .. }) = error
        else {
            return;
        };
        if let Some(end) =
            resume_offset.as_mut().filter(|_| reader != Reader::Replicator && self.has_peers())
        {
            let search = async {
                let _turn = self.shared.rescue_turns(1).await;
                Gap::new(self, wanted..*end).await.resume_after(self, wanted).await
            };
            let found = before(self.shared.platform().clock().sleep(TIMEOUT), search).await;
            *end = found.unwrap_or(*end);
        }
        let Some(remote) = self.tiering.as_ref().map(|tiering| &tiering.remote) else { return };
        if (self.local_start()..remote.known.borrow().end()).contains(&wanted)
            && let Err(PollError::Corrupt { resume_offset: Some(next), .. }) =
                read::read_published(&self.view, remote, wanted, 1).await
        {
            *resume_offset = Some(resume_offset.map_or(next, |local| local.min(next)));
        }
    }
}
