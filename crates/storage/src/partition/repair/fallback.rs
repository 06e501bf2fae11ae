//! Falls back to another copy when a poll finds damage.

use std::rc::Rc;
use std::time::Duration;

use corelog_io::task::boxed;
use corelog_io::{Clock, IoError, IoOp, Platform};

use super::source::{FETCH_TIMEOUT, GapFetcher, RETRY_PAUSE, SourceKind, local_batch_header};
use super::{RepairOutcome, Repairer};
use crate::condition::Operation;
use crate::error::PollError;
use crate::partition::files::PollDamage;
use crate::partition::poll_retry::FailedPoll;
use crate::read::{self, Polled, ReaderKind};
use crate::repair_source::SourceError;
use crate::resources::BytesOf;
use crate::signal::run_with_deadline;
use crate::tier::remote::RemoteLog;

/// How long a poll waits until the damage that it has found is recorded.
const DAMAGE_RECORDING_TIMEOUT: Duration = Duration::from_secs(1);

impl<P: Platform> Repairer<P> {
    /// Reports the damage that `poll` has found, and serves it from another copy.
    ///
    /// For a lookup by time, nothing is served. The call then only waits for a repair attempt,
    /// unless the bucket has the damaged batches.
    pub(in crate::partition) async fn poll_other_copy(
        self: &Rc<Self>,
        poll: &FailedPoll,
        error: &PollError,
    ) -> Result<Option<Polled<BytesOf<P>>>, PollError> {
        let Some(PollDamage { segment, resume_offset: resume }) =
            self.log.damage_reported_by(error)
        else {
            return Ok(None);
        };
        let wanted = poll.wanted_offset();
        let end = poll.readable.end;
        let offset = wanted.unwrap_or(segment.min(resume.unwrap_or(end).saturating_sub(1)));
        let offsets = offset..resume.unwrap_or(end);
        let has_source = self.sources().next().is_some();
        let is_accepted = !offsets.is_empty() && self.log.accepted_losses.covers(&offsets);
        if has_source || !is_accepted {
            self.report_damage(offset);
        }
        if !has_source || offsets.is_empty() {
            return Ok(None);
        }
        let log = &*self.log;
        let clock = self.log.shared.platform().clock();
        let attempt = async || {
            if wanted.is_none() {
                if self.remote_log_if_published_up_to(offsets.end).is_none() {
                    self.await_attempt(
                        log.base_offset_of_segment_containing(offset)?,
                        Duration::ZERO,
                    )
                    .await;
                }
                return None;
            }
            // A read for replication takes no permit, because a fallback read that holds one may be
            // waiting for this read.
            let _permit = log
                .shared
                .acquire_source_poll_permits(usize::from(poll.reader != ReaderKind::Replicator))
                .await;
            let mut gap = GapFetcher::new(self, offsets.clone());
            if poll.reader == ReaderKind::Replicator {
                // A replicator falls back only to the bucket. Otherwise two replicas that are each
                // other's source would pass the read back and forth.
                gap.restrict_to(SourceKind::Bucket);
            }
            match (boxed(gap.fetch(offset)).await, error) {
                (Ok(batches), _) => Some(read::serve_from_fetched_batches(
                    log,
                    &batches,
                    poll.query,
                    poll.reader,
                    offset..end,
                )),
                // Return the source's error instead of the file's, because an unavailable source
                // may recover, unlike a missing file.
                (Err(SourceError::Unavailable(why)), PollError::Io(file)) if !is_accepted => {
                    Some(Err(IoError::other(IoOp::Fetch, &file.path, why).into()))
                }
                (Err(_), _) => None,
            }
        };
        let rescue = async {
            loop {
                let polled = attempt().await;
                let may_be_listed = offset < log.segments.borrow().active_base_offset()
                    && self.remote_log_if_published_up_to(offset + 1).is_none();
                let confirmed = match polled {
                    Some(polled) => return polled.map(Some),
                    None if may_be_listed => log.check_damage_may_be_reported_as_loss(),
                    None => log.check_status_allows(Operation::ConfirmLoss),
                };
                // `Fetching` means that the bucket's manifest is still being read. It may list a
                // copy, so try again.
                let Err(PollError::Fetching) = confirmed else { return confirmed.map(|()| None) };
                clock.sleep(RETRY_PAUSE).await;
            }
        };
        let rescue = run_with_deadline(clock.sleep(2 * FETCH_TIMEOUT), rescue);
        let rescued =
            run_with_deadline(log.status.wait_until_refused(Operation::LongRead), rescue).await;
        // After a timeout, an untried source may still have the batches. `Fetching` makes the
        // reader retry instead of skipping them as lost.
        rescued.ok_or(PollError::Closed)?.ok_or(PollError::Fetching)?
    }

    /// Waits until the damage that a poll is about to return has been recorded durably.
    pub(crate) async fn wait_until_damage_markers_stored(self: &Rc<Self>) {
        self.schedule_damage_marker_update();
        run_with_deadline(
            self.log.shared.platform().clock().sleep(DAMAGE_RECORDING_TIMEOUT),
            self.damage_marker_tasks.wait_until_idle(),
        )
        .await;
    }

    /// Returns the bucket's state, if its published segments reach the offset `end`.
    fn remote_log_if_published_up_to(&self, end: u64) -> Option<&RemoteLog> {
        Some(self.log.bucket()?.1).filter(|remote| remote.manifest.borrow().end() >= end)
    }

    /// Looks up the offset for `time` in the bucket, if the bucket holds the batches that `error`
    /// reports as damaged.
    pub(crate) async fn look_up_time_in_bucket(
        &self,
        time: u64,
        error: &PollError,
    ) -> Result<Option<u64>, PollError> {
        let resume = self.log.damage_reported_by(error).and_then(|damage| damage.resume_offset);
        let resume = resume.filter(|resume| *resume > self.log.local_start_offset());
        let listed = resume.and_then(|at| {
            Some((
                at,
                self.remote_log_if_published_up_to(at)?,
                self.log.published_segment_containing(at - 1)?,
            ))
        });
        let Some((resume, remote, damaged)) = listed else { return Ok(None) };
        // If the batch after the damage is at or after `time`, the lookup need not search later
        // objects.
        let is_next = resume >= self.log.visible_end()
            || local_batch_header(&self.log, resume)
                .await
                .is_some_and(|it| it.base_timestamp >= time);
        let limit = if is_next { damaged.end } else { u64::MAX };
        let lookup = async {
            let found = read::offset_at_time_in_bucket(&self.log, remote, time, || limit).await?;
            let Some(found) = found.or(is_next.then_some(resume)) else { return Ok(None) };
            read::check_no_loss_precedes(&self.log, remote, found).await.map(|()| Some(found))
        };
        let failure = match boxed(lookup).await {
            Ok(None) | Err(PollError::Corrupt { .. }) => None,
            Ok(found) => return Ok(found),
            Err(PollError::Fetching) => return Err(PollError::Fetching),
            // A bucket that could not be read is no evidence that the messages are lost.
            Err(error) => Some(error),
        };
        // Wait for a repair attempt. If it succeeds, the caller repeats the lookup on the repaired
        // file.
        let Some(segment) = self.log.base_offset_of_segment_containing(resume - 1) else {
            return Ok(None);
        };
        let deadline = self.log.shared.platform().clock().sleep(FETCH_TIMEOUT);
        let attempt = self.await_attempt(segment, Duration::ZERO);
        let outcome = run_with_deadline(deadline, attempt).await.ok_or(PollError::Fetching)?;
        failure.filter(|_| outcome == RepairOutcome::StillDamaged).map_or(Ok(None), Err)
    }

    /// Lowers the `resume_offset` of `error` to the first offset after `wanted` that another copy
    /// can serve.
    pub(crate) async fn lower_resume_offset_using_other_copies(
        self: &Rc<Self>,
        wanted: u64,
        reader: ReaderKind,
        error: &mut PollError,
    ) {
        let (PollError::Corrupt { resume_offset, .. }
        | PollError::Unreadable { resume_offset, .. }) = error
        else {
            return;
        };
        if let Some(end) =
            resume_offset.as_mut().filter(|_| reader != ReaderKind::Replicator && self.has_peers())
        {
            let search = async {
                let _permit = self.log.shared.acquire_source_poll_permits(1).await;
                GapFetcher::new(self, wanted..*end).next_available_offset_after(wanted).await
            };
            let found =
                run_with_deadline(self.log.shared.platform().clock().sleep(FETCH_TIMEOUT), search)
                    .await;
            *end = found.unwrap_or(*end);
        }
        let Some((_, remote)) = self.log.bucket() else { return };
        if (self.log.local_start_offset()..remote.manifest.borrow().end()).contains(&wanted)
            && let Err(PollError::Corrupt { resume_offset: Some(next), .. }) =
                read::read_batches_from_bucket(&self.log, remote, wanted, 1).await
        {
            *resume_offset = Some(resume_offset.map_or(next, |local| local.min(next)));
        }
    }
}
