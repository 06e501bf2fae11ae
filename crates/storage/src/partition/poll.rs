//! The polls of a partition. They wrap a read of the [`LogView`], and add consumer offsets, long
//! polling and the handling of gaps.
//!
//! [`LogView`]: crate::read::LogView

use std::cell::{Ref, RefCell};
use std::ops::{ControlFlow, Range};
use std::pin::pin;
use std::rc::Rc;

use corelog_format::Mark;
use corelog_io::task::{boxed, then};
use corelog_io::{Clock, Disk, Platform};

use super::files::PollDamage;
use super::poll_retry::{FailedPoll, FileVersions, RetryAction, RetryFacts, retry_action};
use super::repair::local_batch_header;
use super::{Inner, Partition};
use crate::appender::Appender;
use crate::batch::AppendResponder;
use crate::condition::{Condition, Operation};
use crate::consumers::{OffsetError, StoresOffsets};
use crate::error::{PollError, SEGMENT_ENDED_EARLY};
use crate::notice::Notice;
use crate::read::{self, From, LogExtent, PollQuery, Polled, ReaderKind, Served, WriterView};
use crate::resources::BytesOf;
use crate::segment::audit::offsets_of;
use crate::signal::wait_for_either;

type PollResult<P> = Result<Polled<BytesOf<P>>, PollError>;

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Returns batches from the start position of `query`, within its limits, and at least one
    /// batch if any is available. Batches are returned as stored. A partly selected batch gets a
    /// recomputed header (message-batches.md), and its frames are unchanged.
    ///
    /// Damage after the first returned batch ends the reply early. Damage at the start position is
    /// returned as an error. Cancel-safe.
    pub fn poll(&self, query: PollQuery) -> impl Future<Output = PollResult<P>> {
        self.poll_for_reader_kind(ReaderKind::Consumer, query)
    }

    /// As [`Partition::poll`], but ends before a batch of more than `batch_max` bytes. If that is the
    /// first one, it fails with [`PollError::BatchTooLong`].
    pub fn poll_within(
        &self,
        query: PollQuery,
        batch_max: usize,
    ) -> impl Future<Output = PollResult<P>> {
        self.poll_for_reader_kind(ReaderKind::with_batch_size_limit(batch_max), query)
    }

    /// As [`Partition::poll`], for replication: every batch is whole and as stored, also above the
    /// visible end. It commits no offset and skips no gap. Cancel-safe.
    pub async fn read_batches(&self, query: PollQuery) -> PollResult<P> {
        self.poll_for_reader_kind(ReaderKind::Replicator, PollQuery { commit: None, ..query }).await
    }

    async fn poll_for_reader_kind(&self, reader: ReaderKind, query: PollQuery) -> PollResult<P> {
        let counters = &self.inner.view.counters;
        counters.add(|c| &c.polls, 1);
        let polled = loop {
            let was_healthy = self.inner.appender.borrow().fault().is_none();
            let polled = match query.max_wait.is_zero() || query.max_messages == 0 {
                true => self.inner.poll_once(reader, query).await,
                false => boxed(self.inner.long_poll(reader, query)).await,
            };
            match polled.and_then(|polled| self.commit_offset_and_update_counters(query, polled)) {
                // A fault during the poll has withdrawn the unwritten messages that it has read.
                Err(PollError::Commit(OffsetError::OutOfRange { .. }))
                    if was_healthy && self.fault().is_some() => {}
                polled => break polled,
            }
        };
        match &polled {
            Ok(_) | Err(PollError::Fetching | PollError::BatchTooLong(_)) => {}
            Err(_) => counters.add(|c| &c.poll_errors, 1),
        }
        polled
    }

    /// Returns the same result as [`Partition::poll`] without waiting, if all its messages are in
    /// memory and no long batch has to be sliced. Otherwise returns `None`, and changes and counts
    /// nothing.
    pub fn poll_memory(&self, query: PollQuery) -> Option<Polled<BytesOf<P>>> {
        self.poll_memory_within(query, usize::MAX)
    }

    /// Like [`Partition::poll_memory`], with the batch size limit of [`Partition::poll_within`].
    pub fn poll_memory_within(
        &self,
        query: PollQuery,
        batch_max: usize,
    ) -> Option<Polled<BytesOf<P>>> {
        let resolved = self.inner.resolve_start_from_consumer_offset(query).ok()?;
        let polled = read::poll_memory(
            &self.inner.view,
            resolved,
            ReaderKind::with_batch_size_limit(batch_max),
        )?;
        let polled = self.commit_offset_and_update_counters(query, polled).ok()?;
        self.inner.view.counters.add(|c| &c.polls, 1);
        Some(polled)
    }

    /// Returns `query` with a start that is relative to the end of the log replaced by an offset. A
    /// caller that starts a long poll later uses this, so that the poll skips no append made meanwhile.
    pub fn anchor_start(&self, query: PollQuery) -> PollQuery {
        self.inner.resolve_start_from_end(ReaderKind::Consumer, query)
    }

    /// Commits the consumer offset, if the query requests that, and updates the poll counters.
    fn commit_offset_and_update_counters(
        &self,
        query: PollQuery,
        mut polled: Polled<BytesOf<P>>,
    ) -> PollResult<P> {
        if let (Some(consumer), Some(first)) = (query.commit, polled.first_offset) {
            let last = polled.next_offset - 1;
            let committed = match query.is_commit_provisional {
                true => self.inner.raise_offset_provisionally(consumer, first..=last),
                false => self.inner.raise_offset(consumer, last).map(|()| None),
            };
            polled.commit = committed.map_err(|error| match error {
                OffsetError::Closed => PollError::Closed,
                OffsetError::Unreadable(error) => PollError::Offsets(error),
                error => PollError::Commit(error),
            })?;
        }
        self.inner.view.counters.add(|c| &c.polled_messages, polled.messages.into());
        self.inner.view.counters.add(|c| &c.polled_bytes, polled.len() as u64);
        Ok(polled)
    }
}

impl<P: Platform, A: AppendResponder> Inner<P, A> {
    /// Returns `query` with a `From::Next` start replaced by the offset after the consumer's stored
    /// one.
    fn resolve_start_from_consumer_offset(
        self: &Rc<Self>,
        query: PollQuery,
    ) -> Result<PollQuery, PollError> {
        let From::Next(consumer) = query.from else { return Ok(query) };
        let stored = self.stored_offset(consumer).map_err(PollError::Offsets)?;
        let from = stored.map_or(From::First, |stored| From::Offset(stored.saturating_add(1)));
        Ok(PollQuery { from, ..query })
    }

    /// Returns `query` with a `From::Last` start replaced by an offset, which does not move with the end
    /// of the log.
    fn resolve_start_from_end(&self, reader: ReaderKind, query: PollQuery) -> PollQuery {
        match (query.from, self.view.readable_offsets(reader)) {
            (From::Last(count), Ok(Range { end, .. })) => {
                PollQuery { from: From::Offset(end.saturating_sub(count.into())), ..query }
            }
            _ => query,
        }
    }

    /// Repeats the poll whenever the log grows, until it returns messages or times out.
    async fn long_poll(self: &Rc<Self>, reader: ReaderKind, query: PollQuery) -> PollResult<P> {
        let query = self.resolve_start_from_end(reader, query);
        let mut timeout = pin!(self.shared.platform().clock().sleep(query.max_wait));
        let mut has_timed_out = false;
        let mut has_waited = false;
        loop {
            let changed = self.readable_end_changed.wait();
            let mut polled = self.poll_once(reader, query).await?;
            if has_waited {
                polled.served = Served::Waited;
            }
            // A waiting poll must not hold up a close.
            if polled.messages > 0 || has_timed_out || !self.view.status.allows(Operation::LongRead)
            {
                return Ok(polled);
            }
            wait_for_either(changed, then(timeout.as_mut(), |()| has_timed_out = true)).await;
            has_waited = true;
        }
    }

    async fn poll_once(self: &Rc<Self>, reader: ReaderKind, query: PollQuery) -> PollResult<P> {
        let mut query = self.resolve_start_from_consumer_offset(query)?;
        loop {
            let Range { start, end } = self.view.readable_offsets(reader)?;
            let versions = self.file_versions();
            // The error handling is boxed, and awaited after the result is dropped, so that a
            // poll's future stays small.
            let failed = {
                let polled = read::poll(&self.view, query, reader, start, end).await;
                if let Some(segment) = self.view.segment_needing_index_rebuild.take() {
                    super::reindex::start_rebuild(&self.files, segment);
                }
                self.files.verify_suspected_segments();
                if self.is_replaced_by_new_instance.get() {
                    // Fail if this partition was closed during the read, because its files may
                    // already hold the batches of the instance that replaced it.
                    self.view.readable_offsets(reader)?;
                }
                if self.files.segment_replacement_count.get() != versions.replacements {
                    // The poll may have cached a file that a repair has replaced meanwhile.
                    self.view.invalidate_sealed_caches();
                    continue;
                }
                let error = match polled {
                    Ok(_) | Err(PollError::BatchTooLong(_)) => return polled,
                    Err(error) => error,
                };
                let poll = FailedPoll { query, reader, readable: start..end, versions };
                boxed(self.handle_poll_error(poll, error))
            };
            match failed.await? {
                ControlFlow::Break(polled) => return Ok(polled),
                ControlFlow::Continue(from) => query.from = from,
            }
        }
    }

    fn file_versions(&self) -> FileVersions {
        let first = self.view.segments.borrow().first_base_offset();
        let published =
            self.view.remote.as_ref().map_or(0, |remote| remote.manifest.borrow().end());
        FileVersions {
            evictions: first.wrapping_add(published.min(first)),
            replacements: self.files.segment_replacement_count.get(),
        }
    }

    /// Whether `error` says that a replica's segment ends early, although no repair is refilling
    /// the segment and the loss of offset `wanted` was not accepted.
    fn is_unexpected_offset_gap(self: &Rc<Self>, error: &PollError, wanted: Option<u64>) -> bool {
        let PollError::Corrupt { segment, why, .. } = error else { return false };
        why.kind == SEGMENT_ENDED_EARLY
            && self.shared.has_replicas()
            && !self.repairer().is_awaiting_copy_from_peers(*segment)
            && !wanted
                .is_some_and(|offset| self.files.accepted_losses.covers(&(offset..offset + 1)))
    }

    /// Serves a failed poll from another copy, or returns the position from which to retry it.
    async fn handle_poll_error(
        self: &Rc<Self>,
        poll: FailedPoll,
        mut error: PollError,
    ) -> Result<ControlFlow<Polled<BytesOf<P>>, From>, PollError> {
        let FailedPoll { query, reader, readable: Range { end, .. }, .. } = poll;
        // Each wait may change the result, so every step samples it again.
        let is_outdated = || {
            self.view
                .readable_offsets(reader)
                .map(|now| poll.is_outdated(now.start, self.file_versions()))
        };
        let wanted = poll.wanted_offset();
        let repairer = self.repairer();
        if reader != ReaderKind::Replicator
            && self.is_unexpected_offset_gap(&error, wanted)
            && !is_outdated()?
        {
            self.view.counters.add(|c| &c.corrupt_reads, 1);
        }
        if !is_outdated()?
            && let Some(polled) = boxed(repairer.poll_other_copy(&poll, &error)).await?
        {
            return Ok(ControlFlow::Break(polled));
        }
        if let From::Timestamp(time) = query.from
            && !is_outdated()?
            && let Some(offset) = boxed(repairer.look_up_time_in_bucket(time, &error)).await?
        {
            return Ok(ControlFlow::Continue(From::Offset(offset)));
        }
        if let Some(wanted) = wanted {
            boxed(repairer.lower_resume_offset_using_other_copies(wanted, reader, &mut error))
                .await;
        }
        let damage = self.files.damage_reported_by(&error);
        if damage.is_some() {
            repairer.wait_until_damage_markers_stored().await;
        }
        let action = retry_action(RetryFacts {
            reader,
            is_outdated: is_outdated()?,
            damage,
            is_file_missing: matches!(error, PollError::Io(_)),
            are_all_files_removed: self.view.status.has_condition(Condition::FilesRemoved),
            on_gap: self.policy.get().on_gap,
        });
        let (rule, resume) = match action {
            RetryAction::Repeat => return Ok(ControlFlow::Continue(query.from)),
            RetryAction::Fail => return Err(error),
            RetryAction::FailAsHole(PollDamage { segment, resume_offset }) => {
                return Err(read::segment_ended_early_error(segment, 0, resume_offset));
            }
            RetryAction::Skip { rule, damage } => (rule, damage.resume_offset),
        };
        if self.files.accepted_losses.resume_offset(rule, wanted, resume, end).is_none() {
            let lost = wanted.unwrap_or(resume.unwrap_or(end).saturating_sub(1));
            let _ = repairer.adopt_loss_if_accepted_by_peers(lost).await;
        }
        let mut resume =
            self.files.accepted_losses.resume_offset(rule, wanted, resume, end).ok_or(error)?;
        if self.files.accepted_losses.record_skip_if_new(resume) {
            self.shared.notify_observer(&Notice::GapSkipped { from: wanted, resume });
        }
        // Damage may have stopped a lookup by time before it reached its target, so skip the
        // batches that are older than the target.
        while let From::Timestamp(time) = query.from
            && let Some(older) =
                local_batch_header(&self.files, resume).await.filter(|it| it.base_timestamp < time)
        {
            resume = offsets_of(&older).end;
        }
        Ok(ControlFlow::Continue(From::Offset(resume)))
    }
}

impl<D: Disk, A> WriterView for RefCell<Appender<D, A>> {
    fn extent(&self) -> LogExtent {
        let appender = self.borrow();
        LogExtent {
            start_offset: appender.start_offset(),
            visible_end: appender.readable_end_offset(),
            retained_end: appender.retained_end_offset(),
            written_end: appender.written_end(),
            last_timestamp: appender.last_timestamp(),
        }
    }

    fn appended_end(&self) -> Mark {
        self.borrow().appended_end()
    }

    fn durable_end(&self) -> Mark {
        self.borrow().durable_end()
    }

    fn unsubmitted_bytes(&self, positions: Range<u64>) -> Ref<'_, [u8]> {
        Ref::map(self.borrow(), |appender| {
            let sent = appender.tail().dispatched_end_position();
            &appender.tail().undispatched_bytes()
                [(positions.start - sent) as usize..(positions.end - sent) as usize]
        })
    }
}
