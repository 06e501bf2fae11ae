//! Opens a partition that uses a journal: after recovery, its journaled batches are drained.

use corelog_format::tier::Fork;
use corelog_io::task::boxed;
use corelog_io::{IoError, Platform};

use super::drain::{JournalLink, PendingReplay, drain};
use super::reopen::Predecessor;
use super::{Partition, StateAfterRecovery, recover};
use crate::batch::{Ack, AppendResponder};
use crate::canary::{self, Canary};
use crate::condition::Condition;
use crate::config::{Location, LogConfig};
use crate::dir::PartitionDir;
use crate::dir::manifest::empty_segment_mark;
use crate::error::{AppendError, OpenError};
use crate::journal::backlog::BacklogEntry;
use crate::journal::{BatchesToReplay, Journal, JournaledOffsets};
use crate::recover::plan::closed_log_change::ClosedLogChange;
use crate::recover::plan::replay::{ConsecutiveBatches, ReplayPlan};
use crate::recover::{OpenDamage, OpenReport, OpenedLog, apply_change, quarantine_batches};
use crate::resources::Shared;

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Like [`Partition::open`], for a partition whose small batches may go to `journal`. Batches
    /// that the journal holds for the partition are written to the segment first. If the disk is
    /// full, they are served from memory, and appends are refused until space is available.
    ///
    /// # Errors
    /// The errors of `open`. It also fails if an earlier run's batches can be made durable neither
    /// in the journal nor in the segment. The journal then keeps them for the next attempt.
    pub async fn open_journaled(
        shared: Shared<P>,
        journal: Journal<P>,
        location: Location,
        config: LogConfig,
    ) -> Result<(Self, OpenReport), OpenError> {
        let predecessor = Predecessor::default();
        boxed(Self::open_with_optional_journal(
            shared,
            Some(journal),
            location,
            config,
            predecessor,
        ))
        .await
    }

    /// Recovers the segments, and replays what `journal` holds for them.
    pub(super) async fn recover_and_replay(
        shared: Shared<P>,
        journal: Journal<P>,
        location: Location,
        config: LogConfig,
        Predecessor { synced_end, consumer_offsets: inherited_offsets }: Predecessor,
    ) -> Result<(Self, OpenReport), OpenError> {
        let BatchesToReplay { mut entries, possible_loss: journal_error } =
            journal.batches_to_replay(location.incarnation);
        let (opened, mut report) =
            boxed(recover(&shared, &location, &config, &entries, synced_end)).await?;
        let condition =
            if journal_error.is_some() { Condition::JournalLost } else { Condition::Serving };
        let start =
            StateAfterRecovery { condition, inherited_offsets, ..StateAfterRecovery::new(opened) };
        let partition = if entries.is_empty() {
            let start = StateAfterRecovery {
                journal_link: Some(JournalLink::new(journal, location.incarnation, None)),
                ..start
            };
            boxed(Self::finish_opening(shared, location, config, start, &mut report)).await
        } else {
            let is_damaged = !report.damage.is_empty();
            let salt = journal.replayed_journal_salt(location.incarnation);
            let tears = &start.opened.dir_metadata.tears;
            let OpenedLog { end, unsynced_from, .. } = start.opened;
            let superseded = entries.split_off(
                entries.len() - start.opened.dir_metadata.superseded_journal_batch_count,
            );
            entries.drain(..start.opened.dir_metadata.voided_journal_batch_count);
            let mut plan = ReplayPlan::new(entries, end, unsynced_from, is_damaged, salt, tears);
            plan.batches_not_to_replay
                .extend(superseded.into_iter().filter(|entry| !entry.bytes.is_empty()));
            boxed(Self::replay(shared, journal, location, config, start, plan, &mut report)).await?
        };
        let inner = &partition.inner;
        let bounds = partition.bounds();
        let fork = Fork { offset: bounds.end, epoch: bounds.last_timestamp.saturating_add(1) };
        if inner.journal_link().journal.take_pending_history_fork(inner.view.location.incarnation)
            && !inner.shared.has_replicas()
            && let Err(error) = inner.files.record_history_fork(fork).await
        {
            inner.poison(error);
        }
        if let Some(why) = journal_error {
            partition.inner.poison(why.duplicate());
            report.damage.push(OpenDamage::Journal);
        }
        report.read_only |= partition.fault().is_some();
        Ok((partition, report))
    }

    async fn replay(
        shared: Shared<P>,
        journal: Journal<P>,
        location: Location,
        config: LogConfig,
        StateAfterRecovery { mut opened, condition, inherited_offsets, .. }: StateAfterRecovery<P>,
        plan: ReplayPlan,
        report: &mut OpenReport,
    ) -> Result<Self, OpenError> {
        let ReplayPlan {
            batch_sequences: runs,
            end_offset: end,
            batches_unsynced_in_segments: mut unsynced_copies,
            batches_not_to_replay: unreplayed,
            tear,
            lost_offsets: lost,
            timestamp_floor_us,
        } = plan;
        let dir = PartitionDir::new(shared.clone(), location.clone().into());
        let is_read_only = opened.is_read_only();
        match quarantine_batches(&dir, &config, &unreplayed, tear, report).await {
            // The journal keeps these batches until a replay succeeds.
            Err(_) if is_read_only => {}
            Err(OpenError::Io(error)) if error.is_full() => opened.read_only_cause = Some(error),
            kept => kept?,
        }
        let lost = lost.into_iter().map(|gap| (gap.start, gap.end));
        report.damage.extend(lost.map(|(start, end)| OpenDamage::JournaledBatches { start, end }));
        let recover_to =
            async |end| match boxed(recover(&shared, &location, &config, &[], None)).await? {
                (opened, _) if opened.end.next_offset == end => Ok(opened),
                _ => Err(OpenError::from(replayed_batches_lost_error(&location))),
            };
        for ConsecutiveBatches { start_offset: start, mut entries } in runs {
            let first_us = entries.first().map(|entry| entry.base_timestamp);
            let last_us = opened.end.last_timestamp;
            if start != opened.end.next_offset || first_us.is_some_and(|first| first <= last_us) {
                if let Some(error) = opened.read_only_cause {
                    return Err(error.into());
                }
                opened.close_file().await?;
                let before_us =
                    first_us.map_or(timestamp_floor_us, |first| first.saturating_sub(1));
                apply_change(
                    &dir,
                    &config,
                    ClosedLogChange::SkipToNewSegment(empty_segment_mark(start, before_us)),
                )
                .await?;
                opened = recover_to(start).await?;
            }
            let run_end = entries.last().map_or(start, |entry| entry.end_offset());
            if canary::is_active(Canary::SkippedReplay) {
                entries.pop();
            }
            report.replayed_batches += entries.len() as u64;
            // A journaled batch counts as durable only if all earlier batches are durable too:
            // either synced in the segment, or also in the journal.
            let synced = opened.unsynced_from.unwrap_or(opened.end).next_offset;
            let copied = unsynced_copies.last().map_or(synced, BacklogEntry::end_offset);
            let durable_limit = match (copied == start, entries.is_empty()) {
                (true, _) => end,
                (false, true) => copied,
                (false, false) => synced,
            };
            if durable_limit > synced {
                // `unsynced_copies` are journaled batches that are already in the segment, but not
                // synced there. Add them to the backlog too, because a snapshot takes all durable
                // batches above the segment's durable mark from the backlog.
                entries.splice(..0, std::mem::take(&mut unsynced_copies));
            }
            let replay = Some(PendingReplay { entries, end_offset: end });
            let journal_link =
                Some(JournalLink::new(journal.clone(), location.incarnation, replay));
            let begin = StateAfterRecovery {
                opened,
                journal_link,
                end_offset_after_replay: end,
                timestamp_floor_us,
                condition,
                inherited_offsets: inherited_offsets.clone(),
            };
            let partition = boxed(Self::finish_opening(
                shared.clone(),
                location.clone(),
                config.clone(),
                begin,
                report,
            ))
            .await;
            let cause = |why: AppendError| {
                why.io_error()
                    .map_or_else(|| replayed_batches_lost_error(&location), IoError::duplicate)
            };
            let drained = drain(&partition.inner).await.map_err(cause);
            let reached = match drained {
                _ if run_end != end => None,
                Ok(()) => Some(JournaledOffsets::all_durable(end)),
                // A journal that an earlier run left on a read-only file system cannot be synced,
                // so its batches are served as they are.
                Err(_) => journal
                    .sync_partition_batches(location.incarnation)
                    .await
                    .or(is_read_only.then(|| JournaledOffsets::all_durable(end))),
            };
            if let Some(mut reached) = reached {
                reached.durable_end = reached.durable_end.min(durable_limit);
                partition.finish_replay(drained.err(), reached, report);
                return Ok(partition);
            }
            let closed = partition.close_to_modify_files().await;
            drained?;
            closed?;
            opened = recover_to(run_end).await?;
        }
        unreachable!("the last run ends the log")
    }

    /// Completes a replay. If the drain has failed, the batches are only in the journal, and
    /// `reached` says how far they are written and durable there.
    fn finish_replay(
        &self,
        failure: Option<IoError>,
        reached: JournaledOffsets,
        report: &mut OpenReport,
    ) {
        let end = self.watermarks().appended();
        report.unsynced |= failure.is_some() && self.watermarks().durable() < end;
        report.replay_errno = failure.as_ref().and_then(|error| error.source.raw_os_error());
        for (level, offset) in
            [(Ack::Written, reached.written_end), (Ack::Durable, reached.durable_end)]
        {
            self.inner
                .update_appender(|appender| appender.on_journal_progress(level, offset.min(end)));
        }
        // Some batches are durable neither in the segment nor in the journal, so the partition must
        // not accept appends.
        if let Some(error) = failure.filter(|_| self.watermarks().durable() < end) {
            self.inner.poison(error);
        }
    }
}

fn replayed_batches_lost_error(location: &Location) -> IoError {
    let why = std::io::Error::other("the log did not keep the batches replayed from the journal");
    IoError::new(corelog_io::IoOp::Write, &location.dir, why)
}
