//! Selects the oldest segments for deletion: by age, by total size or by count. The active segment
//! is never deleted. Messages that a consumer has not read are deleted only if the [`Policy`]
//! allows it.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use corelog_io::task::boxed;
use corelog_io::{Clock, Platform, sort};

use super::append_refusal::AppendRefusal;
use super::{Partition, SealedSegment, Trimmed, trim};
use crate::appender::SegmentSizes;
use crate::batch::AppendResponder;
use crate::config::SEGMENT_BYTES_MAX;
use crate::consumer_key::ConsumerKey;
use crate::consumers::offset_after;
use crate::coordinator::{Deletion, PlannedStart};
use crate::error::TrimError;
use crate::notice::{Notice, Reporting};
use crate::policy::{Policy, RetentionHold};
use crate::read::max_foreign_timestamp;
use crate::retention_wait::RetentionWait;
use crate::tier::deletion_permit::{DeletionDenial, DeletionReason};

/// The maximum number of segments that one retention pass deletes. The next pass continues with the
/// rest.
const MAX_SEGMENTS_PER_PASS: usize = 16;

const REPORTED_BLOCKING_CONSUMERS_MAX: usize = 16;

/// How often blocked retention is reported, in microseconds.
const BLOCKED_RETENTION_REPORT_INTERVAL_US: u64 = 600_000_000;

/// What held up the last retention pass, and when a blocking consumer was last reported.
#[derive(Default)]
pub(super) struct RetentionBlocker {
    /// Nothing is deleted while a clone exists, because a truncation relies on the log's start.
    pub(super) suspension: Arc<()>,
    pub(super) blocking_consumer: Cell<Option<RetentionHold>>,
    last_reported_consumer_and_time_us: Cell<Option<(ConsumerKey, u64)>>,
    wait: Cell<Option<RetentionWait>>,
    /// The start offset that the last pass requested from the coordinator.
    requested_start_offset: Cell<Option<u64>>,
    pub(super) append_refusal: AppendRefusal,
}

/// The oldest segments that a retention pass may delete.
struct DueSegments {
    segments: Vec<SealedSegment>,
    /// The reason why some of them, or further ones, have to stay.
    wait: Option<RetentionWait>,
    /// The slowest consumer that keeps local segments from being deleted.
    local_holder: Option<ConsumerKey>,
}

/// The oldest segments that hold only expired batches.
struct ExpiredSegments {
    count: usize,
    /// Whether the age of the next segment is unknown, because it cannot be read.
    is_next_unreadable: bool,
}

impl RetentionBlocker {
    /// Records that a consumer blocks retention.
    fn record_blocker(&self, hold: RetentionHold, now_us: u64) -> Reporting {
        self.blocking_consumer.set(Some(hold));
        let is_due =
            self.last_reported_consumer_and_time_us.get().is_none_or(|(consumer, at_us)| {
                consumer != hold.consumer
                    || now_us.abs_diff(at_us) >= BLOCKED_RETENTION_REPORT_INTERVAL_US
            });
        if is_due {
            self.last_reported_consumer_and_time_us.set(Some((hold.consumer, now_us)));
            return Reporting::Due;
        }
        Reporting::NotDue
    }
}

/// What a deletion does with messages that a consumer has not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UnreadMessages {
    Spare,
    Delete,
}

impl UnreadMessages {
    fn under(policy: Policy) -> Self {
        if policy.ignore_consumers { UnreadMessages::Delete } else { UnreadMessages::Spare }
    }
}

/// Describes how much of the `due` segments a consumer with this stored offset has not read.
/// Returns `None` if it has read them all.
fn retention_hold_by_consumer(
    due: &[SealedSegment],
    consumer: ConsumerKey,
    offset: Option<u64>,
) -> Option<RetentionHold> {
    let next = offset_after(offset);
    let unread = due.iter().filter(|segment| segment.end_offset > next);
    let bytes = unread.filter_map(|segment| segment.bytes).sum();
    (due.last()?.end_offset > next).then_some(RetentionHold { consumer, offset, bytes })
}

/// The limits on how long, and how much, a partition retains. The default keeps messages for ever.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    /// Sealed segments whose last batch is older than this may be deleted.
    pub expiry: Option<Duration>,
    /// The oldest sealed segments may be deleted while the total size of the sealed segments
    /// exceeds this many bytes.
    pub sealed_bytes: Option<u64>,
}

impl Retention {
    /// Whether no limit is set, so that nothing is ever deleted.
    pub fn keeps_all(&self) -> bool {
        self.expiry.is_none() && self.sealed_bytes.is_none()
    }
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Applies `policy` from now on.
    pub fn set_policy(&self, policy: Policy) {
        self.inner.policy.set(policy);
        self.inner.retention_blocker.blocking_consumer.set(None);
        let max = policy.segment_bytes.unwrap_or(self.inner.config.segment_bytes);
        let max = max.clamp(1, SEGMENT_BYTES_MAX);
        let first = policy.first_segment_bytes.unwrap_or(max).clamp(1, max);
        let sizes = SegmentSizes { first, max };
        self.inner.update_appender(|appender| appender.set_segment_sizes(sizes));
    }

    /// Deletes the oldest segments that exceed the limits of `rule`, in the same way as
    /// [`Partition::trim`]. One call deletes up to 16 segments, and no segment with a message that
    /// a consumer or group has yet to commit. The partition's [`Policy`] may add a
    /// size limit, or ignore the consumers. Nothing is deleted while the rule, the offsets or the
    /// ownership of the bucket may be outdated.
    ///
    /// # Errors
    /// The errors of [`Partition::trim`].
    pub async fn retain(&self, rule: Retention) -> Result<Trimmed, TrimError> {
        if rule.keeps_all() && self.inner.policy.get().sealed_bytes.is_none() {
            return Ok(self.empty_trim_result());
        }
        let mut wait = None;
        let result = self.run_retention_pass(rule, &mut wait).await;
        // The pass after a seal has an empty `rule`, so it does not know what else is due.
        if !rule.keeps_all() {
            self.inner.retention_blocker.wait.set(match result {
                Ok(_) => wait,
                Err(TrimError::Closed) => None,
                Err(TrimError::BackupRunning) => Some(RetentionWait::Backup),
                Err(_) => Some(RetentionWait::Fault),
            });
        }
        result
    }

    /// The reason why the last call of [`Partition::retain`] with a limit had to wait, if it did.
    pub fn retention_wait(&self) -> Option<RetentionWait> {
        self.inner.retention_blocker.wait.get()
    }

    /// Deletes what is due, and sets `wait` if something has to stay.
    async fn run_retention_pass(
        &self,
        rule: Retention,
        wait: &mut Option<RetentionWait>,
    ) -> Result<Trimmed, TrimError> {
        let policy = self.inner.policy.get();
        let blocker = &self.inner.retention_blocker;
        let reason = DeletionReason::Retention { keeps_unconsumed: !policy.ignore_consumers };
        let coordinator = self.inner.shared.coordinator();
        let settings_version = blocker.append_refusal.settings_version();
        let postponed = match self.inner.files.deletion_permit(reason) {
            _ if self.is_retention_rule_outdated() => Some(RetentionWait::CatalogOutdated),
            Err(DeletionDenial::Postponed(why)) if coordinator.is_none() => Some(why),
            Err(DeletionDenial::PartitionUnusable(_)) => {
                *wait = Some(RetentionWait::Fault);
                None
            }
            _ => None,
        };
        if postponed.is_some() {
            *wait = postponed;
            blocker.blocking_consumer.set(None);
            self.inner.reset_append_refusal();
            return Ok(self.empty_trim_result());
        }
        if let (Some(expiry), true) = (rule.expiry, policy.roll_by_age) {
            self.roll_if_expired(expiry).await;
        }
        let due = boxed(self.segments_due_for_deletion(rule, u64::MAX)).await;
        *wait = wait.or(due.wait);
        // The pass after a seal has an empty `rule`, so it cannot show that nothing is held.
        if due.local_holder.is_some() || !rule.keeps_all() {
            boxed(self.inner.update_append_refusal(due.local_holder, settings_version)).await;
        }
        let Some(coordinator) = coordinator else {
            return self.delete_due_segments(&due.segments, reason).await;
        };
        let planned = self.log_start_after_deleting(&due.segments, UnreadMessages::under(policy));
        if planned.is_some() {
            coordinator.retention_due(self.inner.view.location.incarnation);
        }
        let start = self.inner.view.visible_start.get();
        if !rule.keeps_all() {
            // A deletion waits only if it is still outstanding at the next pass.
            let requested = blocker.requested_start_offset.replace(planned.map(|it| it.offset));
            if planned.is_some() && requested.is_some_and(|offset| offset > start) {
                *wait = Some(RetentionWait::Cluster);
            }
        }
        // Trim again up to the start offset that the coordinator has set. A segment below it may
        // still have been active at that time, and so could not be deleted.
        match trim::start_offset_after_trim(&self.inner, start) {
            Some(_) => boxed(self.trim(start)).await,
            None => Ok(self.empty_trim_result()),
        }
    }

    /// Whether the bucket's catalog is known to be newer, and may have other limits for this topic.
    fn is_retention_rule_outdated(&self) -> bool {
        self.inner.policy.get().is_listed_in_newer_catalog
            && self.inner.shared.bucket_ownership().restrictions.is_catalog_outdated()
    }

    /// Returns where the log would begin after `deletion`, or `None` if that would remove nothing.
    /// Nothing is deleted here.
    pub async fn plan_start(&self, rule: Retention, deletion: Deletion) -> Option<PlannedStart> {
        match deletion {
            Deletion::Retention { .. } if self.is_retention_rule_outdated() => None,
            Deletion::Retention { now_us } => {
                let unread = UnreadMessages::under(self.inner.policy.get());
                self.log_start_after_deleting(
                    &boxed(self.segments_due_for_deletion(rule, now_us)).await.segments,
                    unread,
                )
            }
            Deletion::Oldest(count) => self.log_start_after_deleting(
                &self.oldest_segments(count).await,
                UnreadMessages::Spare,
            ),
        }
    }

    fn log_start_after_deleting(
        &self,
        due: &[SealedSegment],
        unread: UnreadMessages,
    ) -> Option<PlannedStart> {
        let spares_unread = unread == UnreadMessages::Spare;
        let partition = self.inner.view.location.partition_id;
        let limit = match unread {
            UnreadMessages::Spare => self.inner.consumer_offsets.first_needed_offset(partition),
            UnreadMessages::Delete => u64::MAX,
        };
        let limit = limit.min(self.inner.view.visible_end_limit.get());
        let offset = due.iter().map(|segment| segment.end_offset).rfind(|end| *end <= limit)?;
        Some(PlannedStart { offset, spares_unread })
    }

    /// Returns the sealed segments that end above the visible start.
    async fn visible_sealed_segments(&self) -> Vec<SealedSegment> {
        let mut sealed = self.sealed_segments().await;
        sealed.retain(|segment| segment.end_offset > self.inner.view.visible_start.get());
        sealed
    }

    /// Returns the segments that one retention pass may delete. Their age is judged at the current
    /// time, or at `latest_us` if that is earlier. Reports a consumer that blocks their deletion.
    async fn segments_due_for_deletion(&self, rule: Retention, latest_us: u64) -> DueSegments {
        let policy = self.inner.policy.get();
        let mut sealed = self.visible_sealed_segments().await;
        let clock = self.inner.shared.platform().clock();
        let wall_us = clock.now_us();
        let now_us = clock.settled_us().min(latest_us);
        let unknown_age_offset = match rule.expiry {
            Some(_) => self.inner.files.bound_unknown_timestamps(&mut sealed).await,
            None => None,
        };
        let by_age =
            boxed(self.count_segments_with_all_batches_expired(&sealed, rule.expiry, now_us)).await;
        let by_size = count_segments_over_size_limit(&sealed, rule.sealed_bytes);
        let by_policy = count_segments_over_size_limit(&sealed, policy.sealed_bytes)
            .min(sealed.len().saturating_sub(1));
        let count = by_age.count.max(by_size.min(MAX_SEGMENTS_PER_PASS)).max(by_policy);
        let due = count_segments_with_last_batch_expired(&sealed, rule.expiry, now_us)
            .max(by_size)
            .max(by_policy);
        let hold = self.slowest_blocking_consumer(&sealed[..due]);
        match hold {
            // Do not update the blocking consumer in two cases. The retention pass after a seal is
            // called with an empty `rule`, so it does not know which segments have expired. And if
            // the policy ignores consumers, none can block retention.
            _ if rule.keeps_all() || policy.ignore_consumers => {}
            Some(hold)
                if self.inner.retention_blocker.record_blocker(hold, now_us) == Reporting::Due =>
            {
                self.inner.shared.notify_observer(&Notice::RetentionBlocked(hold));
            }
            Some(_) => {}
            None => self.inner.retention_blocker.blocking_consumer.set(None),
        }
        let is_age_unknown = |next: &SealedSegment| {
            Some(next.first_offset) == unknown_age_offset
                || (rule.expiry.is_some() && next.last_timestamp == 0)
        };
        let wait = if hold.is_some() && !policy.ignore_consumers {
            Some(RetentionWait::Consumer)
        } else if by_age.is_next_unreadable || sealed.get(due).is_some_and(is_age_unknown) {
            Some(RetentionWait::Fault)
        } else {
            let is_expired_by_wall_clock =
                count_segments_with_last_batch_expired(&sealed[due..], rule.expiry, wall_us) > 0;
            let is_from_the_future = rule.expiry.is_some()
                && sealed.get(due).is_some_and(|next| next.last_timestamp > now_us);
            (is_expired_by_wall_clock || is_from_the_future).then_some(RetentionWait::Clock)
        };
        let first_local = self.inner.view.segments.borrow().first_base_offset();
        let is_local = sealed[..due].last().is_some_and(|last| last.end_offset > first_local);
        let local_hold = hold.filter(|_| is_local && !policy.ignore_consumers);
        sealed.truncate(count);
        DueSegments { segments: sealed, wait, local_holder: local_hold.map(|it| it.consumer) }
    }

    /// Seals the active segment once its first batch has expired, so that a quiet log expires too.
    /// Waits up to a second for the seal, so that the same pass can drop the segment.
    pub(super) async fn roll_if_expired(&self, expiry: Duration) {
        let inner = &self.inner;
        let now_us = inner.shared.platform().clock().settled_us();
        let has_expired =
            |at_us: u64| Duration::from_micros(now_us.saturating_sub(at_us)) >= expiry;
        if inner
            .view
            .query_backlog(|all| all.first().is_some_and(|e| has_expired(e.base_timestamp)))
            && !inner.journal_link().is_draining()
        {
            // A drain that hangs must not hold up this retention pass. The next pass checks again.
            inner.spawn_drain();
            inner.wait_briefly_while(|| inner.journal_link().is_draining()).await;
        }
        let last_us = inner.appender.borrow().appended_end().last_timestamp;
        let first_us =
            inner.view.active_index.borrow().entries().first().map(|entry| entry.base_timestamp);
        if has_expired(first_us.unwrap_or(last_us).min(last_us)) {
            inner.roll_early().await;
        }
    }

    fn retention_holders(&self) -> Vec<(ConsumerKey, Option<u64>)> {
        self.inner.consumer_offsets.retention_holders(self.inner.view.location.partition_id)
    }

    /// The slowest consumer, if it has not read all of `due`.
    fn slowest_blocking_consumer(&self, due: &[SealedSegment]) -> Option<RetentionHold> {
        due.last()?;
        let (consumer, offset) =
            self.retention_holders().into_iter().min_by_key(|(_, offset)| *offset)?;
        retention_hold_by_consumer(due, consumer, offset)
    }

    /// The consumers that have not read all of the `count` oldest sealed segments, slowest first.
    /// At most 16 are returned.
    pub async fn holders(&self, count: u32) -> Vec<RetentionHold> {
        let due = self.oldest_segments(count).await;
        let mut offsets = self.retention_holders();
        sort::by_key(&mut offsets, |(_, offset)| *offset);
        offsets
            .into_iter()
            .take(REPORTED_BLOCKING_CONSUMERS_MAX)
            .map_while(|(consumer, offset)| retention_hold_by_consumer(&due, consumer, offset))
            .collect()
    }

    /// Deletes the `due` segments. If `reason` allows deleting unread messages, reports the slowest
    /// consumer that loses some.
    async fn delete_due_segments(
        &self,
        due: &[SealedSegment],
        reason: DeletionReason,
    ) -> Result<Trimmed, TrimError> {
        let is_suspended = Arc::strong_count(&self.inner.retention_blocker.suspension) > 1;
        let Some(last) = due.last().filter(|_| !is_suspended) else {
            return Ok(self.empty_trim_result());
        };
        let deleted = self.watermarks().start()..last.end_offset;
        let trimmed = self.begin_trim(last.end_offset, reason).await?;
        (!reason.keeps_unconsumed() && trimmed.segments > 0)
            .then(|| self.report_unread_messages_deleted(deleted));
        Ok(trimmed)
    }

    /// Reports the slowest consumer whose next message was among the `deleted` ones.
    pub(super) fn report_unread_messages_deleted(&self, deleted: Range<u64>) {
        let offsets = self.consumer_offsets().into_iter();
        let overtaken = offsets.filter(|(_, offset)| deleted.contains(&(offset + 1)));
        if let Some((consumer, offset)) = overtaken.min_by_key(|(_, offset)| *offset) {
            self.inner.shared.notify_observer(&Notice::ConsumerOvertaken { consumer, offset });
        }
    }

    /// Deletes up to `count` of the oldest sealed segments. It stops at the first segment that a
    /// consumer has not read completely.
    ///
    /// # Errors
    /// The errors of [`Partition::trim`].
    pub async fn delete_segments(&self, count: u32) -> Result<Trimmed, TrimError> {
        let _running = self.inner.running_trims.begin_task();
        self.delete_due_segments(
            &self.oldest_segments(count).await,
            DeletionReason::TrimRequested { keeps_unconsumed: true },
        )
        .await
    }

    async fn oldest_segments(&self, count: u32) -> Vec<SealedSegment> {
        let mut sealed = self.visible_sealed_segments().await;
        // Until the bucket's manifest is read, some evicted segments are unknown and cannot be
        // counted, so stop before them.
        let unknown =
            self.inner.view.remote.as_ref().map(|remote| remote.evicted_offsets_not_in_manifest());
        if let Some(unknown) = unknown.filter(|unknown| !unknown.is_empty()) {
            sealed.retain(|segment| segment.end_offset <= unknown.start);
        }
        sealed.truncate(count as usize);
        sealed
    }

    /// Returns how many of the oldest segments hold only expired batches.
    ///
    /// Timestamps assigned by another server may decrease, so the last batch of such a segment need
    /// not be its newest. All of its batches are therefore checked before it is deleted. That reads
    /// the segment once, and a pass reads at most one segment.
    async fn count_segments_with_all_batches_expired(
        &self,
        sealed: &[SealedSegment],
        expiry: Option<Duration>,
        now_us: u64,
    ) -> ExpiredSegments {
        let expired = |count| ExpiredSegments { count, is_next_unreadable: false };
        let foreign = &self.inner.view.foreign_timestamps;
        let by_end = count_segments_with_last_batch_expired(sealed, expiry, now_us)
            .min(MAX_SEGMENTS_PER_PASS);
        let mut has_walked = false;
        for (index, segment) in sealed[..by_end].iter().enumerate() {
            if segment.first_offset >= foreign.end_offset() {
                break;
            }
            // For an evicted segment, the bucket's manifest already has the latest timestamp.
            if segment.first_offset < self.inner.view.segments.borrow().first_base_offset() {
                continue;
            }
            let is_new = foreign.max_timestamp(segment.first_offset).is_none();
            if is_new && std::mem::replace(&mut has_walked, true) {
                return expired(index);
            }
            let latest = max_foreign_timestamp(&self.inner.view, segment.first_offset).await;
            // A segment that cannot be read is kept until a later pass.
            let Ok(latest) = latest else {
                return ExpiredSegments { count: index, is_next_unreadable: true };
            };
            let last_timestamp = segment.last_timestamp.max(latest);
            if count_segments_with_last_batch_expired(
                &[SealedSegment { last_timestamp, ..*segment }],
                expiry,
                now_us,
            ) == 0
            {
                return expired(index);
            }
        }
        expired(by_end)
    }

    fn empty_trim_result(&self) -> Trimmed {
        Trimmed { start: self.watermarks().start(), segments: 0 }
    }
}

/// Returns how many of the oldest segments have an expired last batch. Counting stops at the first
/// segment that does not.
fn count_segments_with_last_batch_expired(
    sealed: &[SealedSegment],
    expiry: Option<Duration>,
    now_us: u64,
) -> usize {
    let Some(expiry) = expiry else { return 0 };
    let expiry_us = u64::try_from(expiry.as_micros()).unwrap_or(u64::MAX);
    // A timestamp of 0 means that the age is unknown.
    let is_old = |segment: &&SealedSegment| {
        segment.last_timestamp != 0
            && segment.last_timestamp.checked_add(expiry_us).is_some_and(|end| end <= now_us)
    };
    sealed.iter().take_while(is_old).count()
}

/// Returns how many of the oldest segments must be deleted to fit in `budget` bytes. A segment of
/// unknown length counts as empty.
fn count_segments_over_size_limit(sealed: &[SealedSegment], budget: Option<u64>) -> usize {
    let Some(budget) = budget else { return 0 };
    let mut all: u64 = sealed.iter().filter_map(|segment| segment.bytes).sum();
    let must_delete = |segment: &&SealedSegment| {
        let is_over = all > budget;
        all -= segment.bytes.unwrap_or(0);
        is_over
    };
    sealed.iter().take_while(must_delete).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds segments of ten messages each from pairs of length in bytes and last timestamp.
    fn segments_from_sizes_and_timestamps(segments: &[(Option<u64>, u64)]) -> Vec<SealedSegment> {
        let segment =
            |(number, (bytes, last_timestamp)): (u64, &(Option<u64>, u64))| SealedSegment {
                first_offset: number * 10,
                end_offset: number * 10 + 10,
                bytes: *bytes,
                last_timestamp: *last_timestamp,
            };
        (0..).zip(segments).map(segment).collect()
    }

    #[test]
    fn expiry_uses_the_last_batch_and_stops_at_the_first_unexpired_segment() {
        let segments =
            segments_from_sizes_and_timestamps(&[(None, 10), (None, 20), (None, 90), (None, 30)]);
        for (expiry, now, count) in
            [(10, 19, 0), (10, 20, 1), (10, 30, 2), (10, 99, 2), (10, 100, 4), (u64::MAX, 9, 0)]
        {
            let expiry = Some(Duration::from_micros(expiry));
            assert_eq!(
                count_segments_with_last_batch_expired(&segments, expiry, now),
                count,
                "{expiry:?} at {now}"
            );
        }
        assert_eq!(count_segments_with_last_batch_expired(&segments, None, u64::MAX), 0);
        let zero = segments_from_sizes_and_timestamps(&[(None, 0), (None, 1)]);
        assert_eq!(
            count_segments_with_last_batch_expired(&zero, Some(Duration::from_micros(1)), 1000),
            0
        );
        assert_eq!(
            count_segments_with_last_batch_expired(&segments, Some(Duration::MAX), u64::MAX),
            0
        );
    }

    #[test]
    fn the_oldest_segments_are_dropped_until_the_rest_fit_the_size_limit() {
        let segments = segments_from_sizes_and_timestamps(&[
            (Some(5), 1),
            (None, 1),
            (Some(7), 1),
            (Some(1), 1),
        ]);
        for (budget, count) in [(13, 0), (12, 1), (8, 1), (7, 3), (1, 3), (0, 4)] {
            assert_eq!(count_segments_over_size_limit(&segments, Some(budget)), count, "{budget}");
        }
        assert_eq!(count_segments_over_size_limit(&segments, None), 0);
    }
}
