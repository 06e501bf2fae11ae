//! Finds the offsets that no copy holds, and records the decision to give them up.
//!
//! An accepted loss is an empty `.gap` file. It deletes nothing: polls skip its offsets only while they are unreadable.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use corelog_format::tier::{RemoteSegment, manifest_key};
use corelog_io::store::found;
use corelog_io::{Clock, Platform};

use super::source::Gap;
use crate::batch::Answer;
use crate::error::{AppendError, LogError};
use crate::notice::Notice;
use crate::partition::tiering::Tiering;
use crate::partition::{Inner, Partition, checkpoint};
use crate::read::Reader;
use crate::repair_source::SourceError;
use crate::resources::scheduler::IoClass;
use crate::segment::audit::Audit;
use crate::tier::TierError;
use crate::tier::remote::Suspicion;

/// A search ends with the segment in which it has found this many.
const LOSSES_MAX: usize = 1000;
/// How long to wait for the bucket's manifest.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);

/// What [`Partition::losses`] does.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossQuery {
    /// Verifies the segments that are known or suspected to be damaged.
    Known,
    /// Verifies every segment, and downloads the evicted ones for that.
    All,
    /// Verifies these offsets, and accepts the losses among them unless one is uncertain.
    Accept(Range<u64>),
    /// Returns the offsets of the accepted losses, without any I/O.
    Accepted,
}

/// Messages that no reachable copy holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostRange {
    /// Their offsets. The end is `u64::MAX` if the partition's directory is missing.
    pub offsets: Range<u64>,
    /// What happened to them.
    pub cause: String,
    /// The other copies that were tried, each with its result.
    pub tried: Vec<String>,
    /// A copy could not be read, so the messages may still exist.
    pub is_uncertain: bool,
}

impl<P: Platform, A: Answer> Partition<P, A> {
    /// The losses that were not accepted before this call, by offset; about a thousand at most.
    ///
    /// # Errors
    /// The partition was closed, or the decision cannot be stored.
    pub async fn losses(&self, query: LossQuery) -> Result<Vec<LostRange>, LogError> {
        let inner = &self.inner;
        let (start, end) =
            inner.view.readable(Reader::Consumer).map_err(|_| AppendError::Closed)?;
        let bare = |offsets| LostRange { offsets, ..LostRange::default() };
        let within = match &query {
            LossQuery::Accepted => {
                return Ok(inner.gaps.repaired().into_iter().map(bare).collect());
            }
            _ if crate::partition::lost::is_lost(&inner.place) => {
                return Ok(vec![bare(end..u64::MAX)]);
            }
            LossQuery::Accept(offsets) => offsets.start.max(start)..offsets.end.min(end),
            LossQuery::Known | LossQuery::All => start..end,
        };
        // This measures the sealed files, which reveals those that end early.
        self.local_segments().await;
        let mut losses = inner.find_losses(within.clone(), query != LossQuery::Known).await;
        losses.iter_mut().for_each(|loss| loss.offsets = overlap(&loss.offsets, &within));
        losses.retain(|loss| !loss.offsets.is_empty());
        if matches!(query, LossQuery::Accept(_))
            && losses.iter().all(|loss| !loss.is_uncertain)
            && let Some(last) = losses.last()
        {
            // Recovery must not truncate the log at the damage, and issue the accepted offsets again.
            if last.offsets.end > inner.view.segments.borrow().active() {
                self.roll_if_expired(Duration::ZERO).await;
            }
            checkpoint::now(inner).await;
            for loss in &losses {
                inner.record_gap(loss.offsets.clone()).await?;
            }
            // The second search forgets the damage that is now accepted.
            inner.find_losses(within, true).await;
        }
        inner.record_damage().await;
        Ok(losses)
    }
}

fn unverified(offsets: Range<u64>, error: &TierError) -> LostRange {
    LostRange {
        offsets,
        cause: format!("not verified: {error}"),
        tried: Vec::new(),
        is_uncertain: true,
    }
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> Range<u64> {
    one.start.max(other.start)..one.end.min(other.end)
}

impl<P: Platform, A: Answer> Inner<P, A> {
    /// Searches the segments that hold `within`: all of them, or only the suspected ones.
    async fn find_losses(self: &Rc<Self>, mut within: Range<u64>, all: bool) -> Vec<LostRange> {
        let mut losses = Vec::new();
        let published_end = self
            .view
            .remote
            .as_ref()
            .map_or(0, |it| it.known.borrow().end())
            .max(self.local_start());
        if within.start < published_end
            && (self.tiering.is_some() || within.start < self.local_start())
            && let Err(error) = self.check_bucket().await
        {
            losses.push(unverified(within.start..published_end, &error));
            within.start = published_end;
        }
        while !within.is_empty() && losses.len() < LOSSES_MAX {
            let at = within.start.max(self.appender.borrow().start());
            let (offsets, result) = match self.segment_of(at) {
                Some(segment) => {
                    (self.extent_of(segment).0, Box::pin(self.local_losses(segment, all)).await)
                }
                None => {
                    let result = Box::pin(self.evicted_losses(at, all)).await;
                    // After a failure of the store, its other objects are not waited for.
                    (
                        if result.is_ok() { self.evicted_at(at).0 } else { at..self.local_start() },
                        result,
                    )
                }
            };
            within.start = if offsets.end > at { offsets.end } else { within.end };
            losses.extend(result.unwrap_or_else(|error| vec![unverified(offsets, &error)]));
        }
        losses
    }

    /// An unmounted or foreign bucket must not pass for one that has lost its objects.
    async fn check_bucket(&self) -> Result<(), TierError> {
        let Tiering { tier, remote, .. } = self.bucket()?;
        let manifest =
            found(tier.store.get_range(&manifest_key(self.place.incarnation), 0..1).await)?;
        // The buckets of all replicas have a manifest of that name.
        let is_ours = manifest.is_some() && (remote.is_known() || !self.shared.has_replicas());
        let why =
            "the bucket has no manifest of this partition; check --tier, and see the broker's log";
        is_ours.then_some(()).ok_or_else(|| TierError::unavailable(why))
    }

    fn bucket(&self) -> Result<&Tiering<P>, TierError> {
        self.tiering.as_deref().ok_or_else(|| TierError::unavailable("no bucket is configured"))
    }

    async fn local_losses(
        self: &Rc<Self>,
        segment: u64,
        all: bool,
    ) -> Result<Vec<LostRange>, TierError> {
        let (offsets, bytes) = self.extent_of(segment);
        let ends_early = bytes == u64::MAX && self.view.segments.borrow().facts(segment).is_none();
        let is_reported =
            self.repairs.get().is_some_and(|it| it.reported.borrow().contains_key(&segment));
        if !(all || ends_early || is_reported || self.gaps.touches(&offsets)) {
            return Ok(Vec::new());
        }
        let audit =
            async || self.audit(IoClass::Scrub, (offsets.clone(), bytes), self.unpaced()).await;
        let audit = Audit::confirmed(offsets.clone(), audit)
            .await?
            .ok_or_else(|| self.unstable(segment))?;
        let mut losses = Vec::new();
        for lost in audit.lost(offsets.clone()).filter(|_| self.segment_of(segment).is_some()) {
            let is_missing = audit.runs.last().map_or(audit.bytes == 0, |last| {
                last.offsets.end == lost.start && last.positions.end == audit.bytes
            });
            let cause = if is_missing {
                "missing on the disk"
            } else {
                "corrupt or unreadable on the disk"
            };
            self.try_copies(lost, cause, true, &mut losses).await;
        }
        self.withdraw_gaps(&audit).await?;
        match self.is_accepted(&audit, offsets) {
            true => self.forget_damage(segment),
            false => self.report_damage(segment),
        }
        Ok(losses)
    }

    /// The published segment that holds the evicted offset `at`, or else the hole between two.
    fn evicted_at(&self, at: u64) -> (Range<u64>, Option<RemoteSegment>) {
        let next =
            self.view.remote.as_ref().and_then(|it| it.known.borrow().from(at).first().copied());
        let end = next.map_or(u64::MAX, |next| if next.base <= at { next.end } else { next.base });
        (at..end.min(self.local_start()), next.filter(|next| next.base <= at))
    }

    async fn evicted_losses(
        self: &Rc<Self>,
        at: u64,
        all: bool,
    ) -> Result<Vec<LostRange>, TierError> {
        let tiering = self.bucket()?;
        let (remote, listed) = (&tiering.remote, self.evicted_at(at).1);
        if !all
            && listed.is_some_and(|it| {
                !it.is_damaged
                    && !self.gaps.touches(&(it.base..it.end))
                    && !remote.suspects.borrow().contains_key(&it.base)
            })
        {
            return Ok(Vec::new());
        }
        let mut waited = Duration::ZERO;
        while !remote.confirms_loss(listed.map_or(at, |it| it.base), false) {
            if waited >= MANIFEST_TIMEOUT || !self.is_tended() {
                return Err(TierError::unavailable("the bucket's manifest has not been read"));
            }
            self.shared.platform().clock().sleep(PAUSE).await;
            waited += PAUSE;
        }
        let ((offsets, listed), mut losses) = (self.evicted_at(at), Vec::new());
        let Some(segment) = listed else {
            self.try_copies(offsets, "evicted, and not listed in the bucket", false, &mut losses)
                .await;
            return Ok(losses);
        };
        let audit = self.audit_object(tiering, segment).await?;
        audit.newer.map_or(Ok(()), |why| Err(TierError::unavailable(why.to_string())))?;
        for lost in audit.lost(offsets).filter(|_| self.evicted_at(at).1 == listed) {
            self.try_copies(
                lost,
                "evicted, and corrupt or missing in the bucket",
                false,
                &mut losses,
            )
            .await;
        }
        self.withdraw_gaps(&audit).await?;
        if !self.judge_object(&segment, &audit)
            && !losses.is_empty()
            && remote.suspects.borrow_mut().insert(segment.base, Suspicion::Lost)
                != Some(Suspicion::Lost)
        {
            self.shared.tell(&Notice::ObjectDamaged { segment: segment.base, is_evicted: true });
        }
        Ok(losses)
    }

    /// Adds the parts of `lost` that are neither accepted nor in another copy.
    async fn try_copies(
        self: &Rc<Self>,
        lost: Range<u64>,
        cause: &str,
        with_bucket: bool,
        losses: &mut Vec<LostRange>,
    ) {
        let mut gap = Gap::new(self, lost.clone()).await;
        if !with_bucket {
            gap.skip_bucket();
        }
        let mut next = lost.start;
        while let Some(open) = self.gaps.first_uncovered(next..lost.end) {
            let mut tried = match gap.try_each(self, open.start).await {
                Ok(end) => {
                    next = end;
                    continue;
                }
                Err(tried) => tried,
            };
            match self.learn_gap(open.start).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(why) => tried.push(("peers", why)),
            }
            tried.dedup();
            next = gap.resume_after(self, open.start).await.min(open.end);
            losses.push(LostRange {
                offsets: open.start..next,
                cause: cause.to_owned(),
                is_uncertain: tried
                    .iter()
                    .any(|(_, why)| matches!(why, SourceError::Unavailable(_))),
                tried: tried
                    .iter()
                    .map(|(copy, why)| format!("{copy} ({})", describe(why)))
                    .collect(),
            });
        }
    }
}

fn describe(why: &SourceError) -> String {
    match why {
        SourceError::Deleted => "already deleted".to_owned(),
        SourceError::Damaged => "damaged too".to_owned(),
        SourceError::Behind => "not stored there".to_owned(),
        SourceError::Diverged => "other messages at these offsets".to_owned(),
        SourceError::Unavailable(why) => format!("unavailable: {why}"),
    }
}
