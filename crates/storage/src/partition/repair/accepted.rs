//! Stores accepted losses, learns them from other replicas, and tells which damage they cover.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::gap_file_name;
use corelog_format::tier::RemoteSegment;
use corelog_io::{Clock, IoError, Platform};

use super::source::Source;
use crate::batch::Answer;
use crate::error::{AppendError, LogError};
use crate::notice::Notice;
use crate::partition::Inner;
use crate::repair_source::SourceError;
use crate::segment::audit::Audit;
use crate::signal::before;

/// A poll that has met damage waits this long for the other replicas' decisions.
const LEARN_TIMEOUT: Duration = Duration::from_secs(2);

impl<P: Platform, A: Answer> Inner<P, A> {
    /// Accepts the loss of `offsets`, durably. The bucket gets the record in the next round.
    pub(super) async fn record_gap(&self, offsets: Range<u64>) -> Result<(), LogError> {
        let _marker = self.marks.take().await.ok_or(AppendError::Closed)?;
        if !self.gaps.covers(&offsets) {
            self.dir.record(&gap_file_name(&offsets)).await.map_err(LogError::NotRecorded)?;
            self.shared.tell(&Notice::LossAccepted { start: offsets.start, end: offsets.end });
            self.gaps.record(offsets);
        }
        Ok(())
    }

    /// Withdraws the acceptance of the offsets that `audit` found sound, so that it cannot hide new damage there.
    pub(in crate::partition) async fn withdraw_gaps(&self, audit: &Audit) -> Result<(), IoError> {
        for sound in audit.runs.iter().map(|run| &run.offsets).filter(|it| self.gaps.touches(it)) {
            let Some(_marker) = self.marks.take().await else { break };
            for gap in self
                .gaps
                .repaired()
                .iter()
                .filter(|it| it.start < sound.end && sound.start < it.end)
            {
                let rest = [gap.start..sound.start, sound.end..gap.end]
                    .into_iter()
                    .filter(|it| !it.is_empty());
                for part in rest.clone() {
                    self.dir.record(&gap_file_name(&part)).await?;
                }
                self.dir.remove(&gap_file_name(gap)).await?;
                self.gaps.replace(gap, rest);
            }
            self.dir.sync().await?;
        }
        Ok(())
    }

    /// Adopts another replica's decision to give up `offset`, which this one cannot read. True if there is one.
    pub(in crate::partition) async fn learn_gap(
        self: &Rc<Self>,
        offset: u64,
    ) -> Result<bool, SourceError> {
        let Some(Source::Embedder(source)) = self.sources().last() else { return Ok(false) };
        let timeout = self.shared.platform().clock().sleep(LEARN_TIMEOUT);
        let silent = || SourceError::Unavailable("it does not respond".to_owned());
        let accepted = before(timeout, source.accepted_loss(offset)).await.ok_or_else(silent)??;
        let Some(gap) = accepted.filter(|gap| gap.contains(&offset)) else { return Ok(false) };
        self.record_gap(gap).await.map_err(|error| SourceError::Unavailable(error.to_string()))?;
        self.view.remote.iter().for_each(|remote| remote.check_again(offset));
        self.start_repairs();
        Ok(true)
    }

    /// True if all that the audited copy lacks of `offsets` was accepted as lost.
    pub(super) fn is_accepted(&self, audit: &Audit, offsets: Range<u64>) -> bool {
        audit.lost(offsets).all(|lost| self.gaps.covers(&lost))
    }

    /// Remembers and returns whether the audited object is damaged, but only at accepted offsets.
    pub(in crate::partition) fn judge_object(
        &self,
        segment: &RemoteSegment,
        audit: &Audit,
    ) -> bool {
        let offsets = segment.base..segment.end;
        let is_accepted =
            audit.lost(offsets.clone()).next().is_some() && self.is_accepted(audit, offsets);
        let mut accepted = self.repairs().accepted_objects.borrow_mut();
        accepted.retain(|base| *base != segment.base && *base >= self.appender.borrow().start());
        accepted.extend(is_accepted.then_some(segment.base));
        is_accepted
    }

    /// The last result of [`Inner::judge_object`] for the segment at `base`.
    pub(in crate::partition) fn is_object_accepted(&self, base: u64) -> bool {
        self.repairs.get().is_some_and(|repairs| repairs.accepted_objects.borrow().contains(&base))
    }
}
