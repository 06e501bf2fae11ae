//! Finds the offsets that no copy holds, and records the decision to accept their loss.
//!
//! An accepted loss is an empty `.gap` file. It deletes nothing: polls skip its offsets only while
//! they are unreadable.
//!
//! Both listing and accepting losses read a damaged segment twice, to rule out a transient read
//! error. The number of reads does not depend on the number of losses in the segment. A segment
//! file that has changed since startup may have been restored by an operator, so its losses are
//! listed again before any is accepted.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::tier::{RemoteSegment, manifest_key};
use corelog_io::store::found;
use corelog_io::task::boxed;
use corelog_io::{Clock, Platform};

use super::Repairer;
use super::source::{GapFetcher, SourceKind};
use crate::condition::Condition;
use crate::error::{AppendError, LogError};
use crate::notice::Notice;
use crate::partition::files::SealedFile;
use crate::read::ReaderKind;
use crate::repair_source::SourceError;
use crate::resources::scheduler::IoClass;
use crate::segment::audit::{SegmentAudit, offsets_of};
use crate::tier::manifest_rebuild::fetch_manifest;
use crate::tier::remote::{DamageState, LossEvidence, LossStatus, RemoteLog};
use crate::tier::{Tier, TierError};

/// A search stops after the segment in which it reaches this many losses.
const LOSSES_PER_SEARCH_MAX: usize = 1000;
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(5);
const MANIFEST_POLL_INTERVAL: Duration = Duration::from_millis(10);

type LossSearchResult = Result<(), TierError>;

/// Selects what [`Partition::losses`](crate::Partition::losses) verifies or accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossQuery {
    /// Verifies the segments that are known or suspected to be damaged.
    Known,
    /// Verifies every segment, and downloads the evicted ones for that.
    All,
    /// Verifies these offsets, and accepts the losses among them unless one is uncertain.
    Accept(Range<u64>),
    /// As `Accept` for each range, but verifies each segment only once.
    AcceptEach(Vec<Range<u64>>),
    /// Returns the offsets of the accepted losses, without any I/O.
    Accepted,
    /// Records another replica's decision to accept the loss of these offsets, without verifying
    /// them.
    Adopt(Range<u64>),
}

/// Messages that no reachable copy holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostRange {
    /// Their offsets. The end is `u64::MAX` if the partition's directory is missing.
    pub offsets: Range<u64>,
    /// A description of what happened to the messages.
    pub cause: String,
    /// The other copies that were tried, each with its result.
    pub tried: Vec<String>,
    /// Whether a copy could not be read, so that the messages may still exist.
    pub is_uncertain: bool,
    /// If the file of these messages is missing or evicted, the lowest offset at which that file
    /// can begin.
    pub absent_from: Option<u64>,
    /// Whether a local file of their evicted segment has reappeared, and is waiting to be uploaded.
    pub is_returned: bool,
}

/// The input and the results of one search.
#[derive(Default)]
struct LossSearch {
    offsets_to_verify: Vec<Range<u64>>,
    /// Also verifies the segments that are not suspected.
    verifies_all_segments: bool,
    losses: Vec<LostRange>,
    /// The audit of each damaged segment, with its offsets and, if it is evicted, its object.
    damaged_segments: Vec<(SegmentAudit, Range<u64>, Option<RemoteSegment>)>,
}

/// Evicted offsets within one published segment, or within one hole between segments.
struct EvictedRange {
    offsets: Range<u64>,
    /// `None` for a hole.
    segment: Option<RemoteSegment>,
}

impl<P: Platform> Repairer<P> {
    pub(crate) async fn run_loss_query(
        self: &Rc<Self>,
        query: LossQuery,
    ) -> Result<Vec<LostRange>, LogError> {
        let Range { start, end } =
            self.log.readable_offsets(ReaderKind::Consumer).map_err(|_| AppendError::Closed)?;
        let bare = |offsets| LostRange { offsets, ..LostRange::default() };
        let accepted = || self.log.accepted_losses.offset_ranges().into_iter().map(bare).collect();
        let (wanted, accepts) = match &query {
            LossQuery::Accepted => return Ok(accepted()),
            LossQuery::Adopt(gap) => {
                return self.adopt_accepted_loss(gap.clone()).await.map(|()| Vec::new());
            }
            _ if self.log.status.has_condition(Condition::DirectoryLost) => {
                return Ok(vec![bare(end..u64::MAX)]);
            }
            LossQuery::Accept(offsets) => (std::slice::from_ref(offsets), true),
            LossQuery::AcceptEach(ranges) => (&ranges[..], true),
            LossQuery::Known | LossQuery::All => (std::slice::from_ref(&(0..u64::MAX)), false),
        };
        let wanted = clip_ranges(wanted, start..end).collect();
        let reads_all = query != LossQuery::Known;
        let mut search = LossSearch {
            offsets_to_verify: wanted,
            verifies_all_segments: reads_all,
            ..LossSearch::default()
        };
        // Called for its side effect: it measures the sealed files, which reveals truncated ones.
        boxed(self.log.local_sealed_segments()).await;
        boxed(self.find_losses(&mut search, end)).await;
        let LossSearch {
            offsets_to_verify: mut wanted, mut losses, damaged_segments: damaged, ..
        } = search;
        self.mark_uncertain_if_manifest_unread(&mut losses).await;
        losses.retain_mut(|loss| {
            loss.offsets = self.log.clamp_to_retained_offsets(loss.offsets.clone());
            !loss.offsets.is_empty()
        });
        for loss in losses.iter().filter(|loss| loss.is_uncertain) {
            wanted.retain(|it| it.end <= loss.offsets.start || loss.offsets.end <= it.start);
        }
        let gaps =
            Vec::from_iter(losses.iter().flat_map(|it| clip_ranges(&wanted, it.offsets.clone())));
        if accepts && !gaps.is_empty() {
            // Seal and checkpoint first. Otherwise recovery could truncate the log at the damage,
            // and assign the accepted offsets again.
            if gaps.iter().any(|gap| gap.end > self.log.segments.borrow().active_base_offset()) {
                self.log.partition().seal_if_older(Duration::ZERO).await;
            }
            self.log.partition().checkpoint().await;
            for gap in gaps {
                self.record_accepted_loss(gap).await?;
            }
            for (audit, offsets, object) in damaged {
                if let Some(object) = object {
                    self.record_whether_object_loss_accepted(&object, &audit);
                } else if self.are_all_losses_resolved(&audit, offsets.clone()) {
                    self.forget_damage(offsets.start);
                }
            }
        }
        boxed(self.update_damage_markers()).await;
        Ok(losses)
    }

    /// Searches each segment that holds a wanted offset.
    async fn find_losses(self: &Rc<Self>, search: &mut LossSearch, end: u64) {
        let published = self.log.bucket().map_or(0, |(_, remote)| remote.manifest.borrow().end());
        let mut unchecked_end = published.max(self.log.local_start_offset());
        let mut next = 0;
        while search.losses.len() < LOSSES_PER_SEARCH_MAX {
            let rest = self.log.clamp_to_retained_offsets(next..end);
            let Some(at) = clip_ranges(&search.offsets_to_verify, rest).map(|it| it.start).min()
            else {
                break;
            };
            let bucket_end = std::mem::take(&mut unchecked_end);
            let mut result =
                if at < bucket_end { self.check_bucket_has_own_manifest().await } else { Ok(()) };
            if result.is_err() {
                next = bucket_end;
            } else if let Some(segment) = self.log.base_offset_of_segment_containing(at) {
                next = self.log.segment_extent(segment).offsets.end;
                result = boxed(self.find_local_losses(segment, search)).await;
            } else {
                result = boxed(self.find_evicted_losses(at, search)).await;
                // After a failure of the store, skip the remaining evicted segments instead of
                // waiting for each.
                next = if result.is_ok() {
                    self.evicted_range_at(at).offsets.end
                } else {
                    self.log.local_start_offset()
                };
            }
            if result.is_err() && self.log.clamp_to_retained_offsets(at..end).start > at {
                // A concurrent deletion may have caused the error, so the search resumes at the new
                // start of the log.
                (unchecked_end, next) = (bucket_end, at);
                continue;
            }
            if let Err(cause) = result.map_err(|error| format!("not verified: {error}")) {
                let loss = LostRange { cause, is_uncertain: true, ..LostRange::default() };
                let parts = clip_ranges(&search.offsets_to_verify, at..next);
                search.losses.extend(parts.map(|offsets| LostRange { offsets, ..loss.clone() }));
            }
            next = if next > at { next } else { end };
        }
    }

    /// Marks losses as uncertain if the bucket's manifest has not been adopted yet, and may list
    /// copies that the search could not try.
    async fn mark_uncertain_if_manifest_unread(&self, losses: &mut [LostRange]) {
        let unknown = self
            .log
            .bucket()
            .filter(|(_, remote)| !remote.is_manifest_current() && !self.has_peers());
        let Some((tier, _)) = unknown.filter(|_| losses.iter().any(|it| !it.is_uncertain)) else {
            return;
        };
        let stored = boxed(fetch_manifest(&*tier.store, self.log.location.incarnation)).await;
        for loss in losses
            .iter_mut()
            .filter(|it| self.log.published_segment_containing(it.offsets.start).is_none())
        {
            let why = match &stored {
                Ok(stored) if stored.manifest.holding(loss.offsets.start).is_none() => continue,
                Ok(_) => "it lists these offsets; start the broker, and follow /ready".to_owned(),
                Err(error) => error.to_string(),
            };
            (loss.tried, loss.is_uncertain) = (vec![format!("bucket (not read: {why})")], true);
        }
    }

    /// Fails if the bucket is unmounted or belongs to another node, so that it is not mistaken for
    /// a bucket that has lost its objects.
    async fn check_bucket_has_own_manifest(&self) -> Result<(), TierError> {
        let (tier, remote) = self.bucket()?;
        let manifest =
            found(tier.store.get_range(&manifest_key(self.log.location.incarnation), 0..1).await)?;
        // Every replica's bucket has a manifest under the same key. For a replica, finding one
        // therefore does not prove that this is its own bucket.
        let is_ours =
            manifest.is_some() && (remote.is_manifest_current() || !self.log.shared.has_replicas());
        let why =
            "the bucket has no manifest of this partition; check --tier, and see the broker's log";
        is_ours.then_some(()).ok_or_else(|| TierError::unavailable(why))
    }

    fn bucket(&self) -> Result<(&Rc<Tier<P>>, &RemoteLog), TierError> {
        self.log.bucket().ok_or_else(|| TierError::unavailable(Condition::NoStore.to_string()))
    }

    async fn find_local_losses(
        self: &Rc<Self>,
        segment: u64,
        search: &mut LossSearch,
    ) -> LossSearchResult {
        let extent = self.log.segment_extent(segment);
        let earlier = search.losses.len();
        let offsets = extent.offsets.clone();
        let is_reported = self.state.borrow().reports_by_segment.contains_key(&segment);
        if !(search.verifies_all_segments
            || is_reported
            || self.log.accepted_losses.overlaps(&offsets)
            || (extent.is_sealed()
                && !matches!(self.log.check_sealed_file(segment).await, SealedFile::Whole(_))))
        {
            return Ok(());
        }
        let audit = boxed(self.log.audit_and_confirm_damage(IoClass::Scrub, extent)).await?;
        for lost in audit
            .lost_offsets(offsets.clone())
            .filter(|_| self.log.base_offset_of_segment_containing(segment).is_some())
        {
            let is_missing = audit.runs.last().map_or(audit.segment_len == 0, |last| {
                last.offsets.end == lost.start && last.positions.end == audit.segment_len
            });
            let cause = if is_missing { "missing" } else { "corrupt or unreadable" };
            let cause = &format!("{cause} on the disk");
            boxed(self.collect_unrecoverable_ranges(
                lost.clone(),
                cause,
                is_missing.then_some(lost.start),
                search,
            ))
            .await;
        }
        boxed(self.withdraw_losses_found_intact(&audit)).await?;
        match self.are_all_losses_resolved(&audit, offsets.clone()) {
            true => self.forget_damage(segment),
            false => self.report_damage(segment),
        }
        search
            .damaged_segments
            .extend((search.losses.len() > earlier).then_some((audit, offsets, None)));
        Ok(())
    }

    /// Returns the evicted offsets from `at` to the end of its published segment, or of its hole.
    fn evicted_range_at(&self, at: u64) -> EvictedRange {
        let next =
            self.log.remote.as_ref().and_then(|it| it.manifest.borrow().from(at).first().copied());
        let end = next.map_or(u64::MAX, |next| if next.base <= at { next.end } else { next.base });
        EvictedRange {
            offsets: at..end.min(self.log.local_start_offset()),
            segment: next.filter(|next| next.base <= at),
        }
    }

    async fn find_evicted_losses(
        self: &Rc<Self>,
        at: u64,
        search: &mut LossSearch,
    ) -> LossSearchResult {
        let remote = self.bucket()?.1;
        let listed = self.evicted_range_at(at).segment;
        let is_suspect = |it: RemoteSegment| {
            it.is_damaged
                || self.log.accepted_losses.overlaps(&(it.base..it.end))
                || remote.damage_state_by_segment_offset.borrow().contains_key(&it.base)
        };
        if !(search.verifies_all_segments || listed.is_none_or(is_suspect)) {
            return Ok(());
        }
        let mut waited = Duration::ZERO;
        let base = listed.map_or(at, |it| it.base);
        while remote.confirm_loss(base, LossEvidence::MissingOrDamaged) == LossStatus::Unconfirmed {
            if waited >= MANIFEST_TIMEOUT || !self.log.is_maintenance_allowed() {
                return Err(TierError::unavailable("the bucket's manifest has not been read"));
            }
            self.log.shared.platform().clock().sleep(MANIFEST_POLL_INTERVAL).await;
            waited += MANIFEST_POLL_INTERVAL;
        }
        let EvictedRange { offsets, segment: listed } = self.evicted_range_at(at);
        let earlier = search.losses.len();
        if self.log.clamp_to_retained_offsets(offsets.clone()).is_empty() {
            return Ok(());
        }
        let Some(segment) = listed else {
            let cause = "evicted, and not listed in the bucket";
            boxed(self.collect_unrecoverable_ranges(offsets, cause, Some(at), search)).await;
            return self.mark_losses_with_reappeared_file(at, &mut search.losses[earlier..]).await;
        };
        let audit = boxed(self.log.audit_bucket_object(segment)).await?;
        audit.newer_format.map_or(Ok(()), |why| Err(TierError::unavailable(why.to_string())))?;
        for lost in audit
            .lost_offsets(offsets.clone())
            .filter(|_| self.evicted_range_at(at).segment == listed)
        {
            let cause = "evicted, and corrupt or missing in the bucket";
            boxed(self.collect_unrecoverable_ranges(lost, cause, Some(segment.base), search)).await;
        }
        self.mark_losses_with_reappeared_file(at, &mut search.losses[earlier..]).await?;
        boxed(self.withdraw_losses_found_intact(&audit)).await?;
        // Intact batches do not clear the state `AwaitingVerification`: the suspected damage may be
        // in the segment's index, which an upload round repairs.
        let is_reported = remote.damage_state_by_segment_offset.borrow().get(&segment.base)
            > Some(&DamageState::AwaitingVerification);
        if is_reported && audit.lost_offsets(segment.base..segment.end).next().is_none() {
            remote.damage_state_by_segment_offset.borrow_mut().remove(&segment.base);
        }
        if !self.record_whether_object_loss_accepted(&segment, &audit)
            && search.losses.len() > earlier
        {
            search.damaged_segments.push((audit, offsets, listed));
            let known = remote
                .damage_state_by_segment_offset
                .borrow_mut()
                .insert(segment.base, DamageState::Lost);
            let notice = Notice::ObjectDamaged { segment: segment.base, is_evicted: true };
            if known != Some(DamageState::Lost) {
                self.log.shared.notify_observer(&notice);
            }
        }
        Ok(())
    }

    /// Marks the `losses` for which a reappeared local file holds a batch. `at` is an offset in
    /// their evicted range.
    async fn mark_losses_with_reappeared_file(
        &self,
        at: u64,
        losses: &mut [LostRange],
    ) -> LossSearchResult {
        let remote = self.bucket()?.1;
        for base in remote.local_files_of_evicted_range(at) {
            let file = self
                .log
                .audit_sealed(base..remote.segment_or_gap_offsets_at(base).end.max(base))
                .await?;
            for loss in &mut *losses {
                loss.is_returned |=
                    !SegmentAudit::default().has_all_valid_batches_of(&file, loss.offsets.clone());
                loss.is_uncertain |= loss.is_returned;
            }
        }
        Ok(())
    }

    /// Adds to `losses` the parts of `lost` that the search covers, unless their loss is already
    /// accepted or another copy holds them.
    async fn collect_unrecoverable_ranges(
        self: &Rc<Self>,
        lost: Range<u64>,
        cause: &str,
        absent_from: Option<u64>,
        LossSearch { offsets_to_verify: wanted, losses, .. }: &mut LossSearch,
    ) {
        let mut gap = GapFetcher::new(self, lost.clone());
        let mut next = lost.start;
        if absent_from.is_some() && self.log.base_offset_of_segment_containing(lost.start).is_none()
        {
            gap.restrict_to(SourceKind::Peers);
        }
        while let Some(open) = clip_ranges(wanted, next..lost.end)
            .filter_map(|part| self.log.accepted_losses.first_uncovered(part))
            .min_by_key(|open| open.start)
        {
            let mut tried = match boxed(gap.try_each_source(open.start)).await {
                Ok(batches) => {
                    next = offsets_of(&batches[batches.len() - 1].0).end;
                    continue;
                }
                Err(tried) => tried,
            };
            match self.adopt_loss_if_accepted_by_peers(open.start).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(why) => tried.push(("peers", why)),
            }
            tried.dedup();
            next = gap.next_available_offset_after(open.start).await.min(open.end);
            let is_uncertain = tried.iter().any(|it| matches!(it.1, SourceError::Unavailable(_)));
            let offsets = open.start..next;
            let cause = cause.to_owned();
            let tried = tried.iter().map(describe_source_failure).collect();
            let is_returned = false;
            let loss = LostRange { offsets, cause, tried, is_uncertain, absent_from, is_returned };
            losses.push(loss);
        }
    }
}

fn describe_source_failure((copy, why): &(&str, SourceError)) -> String {
    match why {
        SourceError::Deleted => format!("{copy} (already deleted)"),
        SourceError::Damaged => format!("{copy} (damaged too)"),
        SourceError::Behind => format!("{copy} (not stored there)"),
        SourceError::Diverged => format!("{copy} (other messages at these offsets)"),
        SourceError::Unavailable(why) => format!("{copy} (unavailable: {why})"),
    }
}

/// The non-empty parts of `ranges` within `to`.
fn clip_ranges(ranges: &[Range<u64>], to: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let parts = ranges.iter().map(move |it| it.start.max(to.start)..it.end.min(to.end));
    parts.filter(|part| !part.is_empty())
}
