//! Stores accepted losses, adopts them from other replicas, and determines which damage they cover.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::gap_file_name;
use corelog_format::tier::RemoteSegment;
use corelog_io::task::boxed;
use corelog_io::{Clock, IoError, Platform};

use super::Repairer;
use crate::error::{AppendError, LogError};
use crate::notice::Notice;
use crate::repair_source::SourceError;
use crate::segment::audit::SegmentAudit;
use crate::signal::run_with_deadline;

/// How long to wait for the other replicas to say whether they have accepted a loss.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

impl<P: Platform> Repairer<P> {
    /// Durably records that the loss of `offsets` is accepted. The next upload round copies the
    /// record to the bucket.
    pub(super) async fn record_accepted_loss(&self, offsets: Range<u64>) -> Result<(), LogError> {
        let _manifest_lock =
            self.log.checkpoints.lock_manifest().await.ok_or(AppendError::Closed)?;
        if !self.log.accepted_losses.covers(&offsets) {
            boxed(self.log.dir.create_marker_file(&gap_file_name(&offsets)))
                .await
                .map_err(LogError::NotRecorded)?;
            let Range { start, end } = offsets;
            self.log.shared.notify_observer(&Notice::LossAccepted { start, end });
            self.log.accepted_losses.record(offsets);
        }
        Ok(())
    }

    /// Withdraws the accepted losses for the offsets that `audit` found intact, so that they cannot
    /// hide new damage there.
    pub(crate) async fn withdraw_losses_found_intact(
        &self,
        audit: &SegmentAudit,
    ) -> Result<(), IoError> {
        for intact in audit
            .runs
            .iter()
            .map(|run| &run.offsets)
            .filter(|it| self.log.accepted_losses.overlaps(it))
        {
            let Some(_manifest_lock) = self.log.checkpoints.lock_manifest().await else { break };
            let overlaps = |gap: &&Range<u64>| gap.start < intact.end && intact.start < gap.end;
            for gap in self.log.accepted_losses.offset_ranges().iter().filter(overlaps) {
                let rest = [gap.start..intact.start, intact.end..gap.end];
                let rest = rest.into_iter().filter(|it| !it.is_empty());
                for part in rest.clone() {
                    boxed(self.log.dir.create_marker_file(&gap_file_name(&part))).await?;
                }
                self.log.dir.remove(&gap_file_name(gap)).await?;
                self.log.accepted_losses.replace(gap, rest);
            }
            self.log.dir.sync().await?;
        }
        Ok(())
    }

    /// Adopts another replica's decision to accept the loss of `offset`, which this replica cannot
    /// read. Returns whether there was such a decision.
    pub(crate) async fn adopt_loss_if_accepted_by_peers(
        self: &Rc<Self>,
        offset: u64,
    ) -> Result<bool, SourceError> {
        let Some(gap) = self.loss_accepted_by_peers(offset).await? else { return Ok(false) };
        self.adopt_accepted_loss(gap)
            .await
            .map_err(|error| SourceError::Unavailable(error.to_string()))?;
        self.log.remote.iter().for_each(|remote| remote.request_object_repair_retry(offset));
        Ok(true)
    }

    /// Returns the loss at `offset` that another replica has accepted. Fails if a replica that may
    /// know of one does not respond.
    pub(super) async fn loss_accepted_by_peers(
        &self,
        offset: u64,
    ) -> Result<Option<Range<u64>>, SourceError> {
        let Some(source) = self.peer_source() else { return Ok(None) };
        let timeout = self.log.shared.platform().clock().sleep(PEER_QUERY_TIMEOUT);
        let silent = || SourceError::Unavailable("it does not respond".to_owned());
        let accepted =
            run_with_deadline(timeout, source.accepted_loss(offset)).await.ok_or_else(silent)??;
        Ok(accepted.filter(|gap| gap.contains(&offset)))
    }

    pub(super) async fn adopt_accepted_loss(
        self: &Rc<Self>,
        gap: Range<u64>,
    ) -> Result<(), LogError> {
        self.record_accepted_loss(gap.clone()).await?;
        self.log.remote.iter().for_each(|remote| remote.request_object_repair_retry(gap.start));
        self.start_or_wake_task();
        Ok(())
    }

    /// Whether every part of `offsets` that is missing from `audit` was deleted or accepted as lost.
    pub(super) fn are_all_losses_resolved(
        &self,
        audit: &SegmentAudit,
        offsets: Range<u64>,
    ) -> bool {
        !audit.lost_offsets(offsets).any(|lost| self.log.is_unresolved_loss(&lost))
    }

    /// Records and returns whether the audited object is damaged only at offsets whose loss was
    /// accepted. An intact object does not count.
    pub(crate) fn record_whether_object_loss_accepted(
        &self,
        segment: &RemoteSegment,
        audit: &SegmentAudit,
    ) -> bool {
        let offsets = segment.base..segment.end;
        let is_accepted = audit.lost_offsets(offsets.clone()).next().is_some()
            && audit.lost_offsets(offsets).all(|lost| self.log.accepted_losses.covers(&lost));
        let accepted = &mut self.state.borrow_mut().objects_with_accepted_loss;
        accepted.retain(|base| {
            *base != segment.base && *base >= self.log.writer_view.extent().start_offset
        });
        accepted.extend(is_accepted.then_some(segment.base));
        is_accepted
    }

    /// Returns the last result of [`Repairer::record_whether_object_loss_accepted`] for the segment
    /// at `base`.
    pub(crate) fn is_object_loss_accepted(&self, base: u64) -> bool {
        self.state.borrow().objects_with_accepted_loss.contains(&base)
    }
}
