//! Scrubbing: verifies a segment's local file and its object in the bucket at a limited rate, and
//! triggers the repair of any damage.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use corelog_format::tier::RemoteSegment;
use corelog_io::task::boxed;
use corelog_io::{Clock, IoError, Platform};

use super::publish::Tiering;
use super::repair::{RepairOutcome, Repairer};
use super::{Inner, Partition};
use crate::batch::AppendResponder;
use crate::condition::{Condition, Operation};
use crate::consumers::StoresOffsets;
use crate::dir::manifest::LoadedManifest;
use crate::error::{AppendError, LogError};
use crate::notice::Notice;
use crate::tier::TierError;
use crate::tier::remote::DamageState;

/// Rate-limit delays below `THROTTLE_SLEEP_MIN_US` accumulate. Delays above `THROTTLE_SLEEP_MAX_US` are
/// split, so that a close or a higher limit need not wait.
const THROTTLE_SLEEP_MIN_US: u64 = 2_000;
const THROTTLE_SLEEP_MAX_US: u64 = 100_000;
/// A scrub waits this long for a postponed repair, and then counts the damage as not repaired.
const POSTPONED_REPAIR_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of bytes that the rate limit charges for one segment's requests, in addition to the
/// bytes read.
const THROTTLE_OVERHEAD_BYTES_PER_SEGMENT: u64 = 32 << 10;

/// The result of [`Partition::scrub`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scrubbed {
    /// The offset at which to continue; `None` after the last segment.
    pub next: Option<u64>,
    /// The bytes that were read.
    pub bytes: u64,
    /// Files and objects that were damaged or missing. A loss that the operator has accepted does not count.
    pub damaged: u64,
    /// The number of damaged files and objects that were repaired.
    pub repaired: u64,
    /// Files and objects that could not be checked, because the disk or the store failed.
    pub unchecked: u64,
}

/// The rate limit and the progress of a scrub. Other threads may change and read them while it runs.
#[derive(Debug)]
pub struct ScrubMeter {
    /// The limit on reads.
    pub bytes_per_second: AtomicU64,
    /// The scrub adds to this while it reads.
    pub bytes_read: AtomicU64,
}

impl ScrubMeter {
    /// Returns a meter with this limit, at which nothing has been read.
    pub fn new(bytes_per_second: u64) -> ScrubMeter {
        ScrubMeter { bytes_per_second: bytes_per_second.into(), bytes_read: AtomicU64::new(0) }
    }
}

impl<P: Platform, A: AppendResponder> Partition<P, A> {
    /// Verifies the segment that holds `offset`, or the first one, and waits for one attempt to repair it.
    /// Its object is downloaded if the segment is local too, and otherwise only checked for its length. The
    /// last step checks the manifests and the consumer offsets. Cancel-safe.
    ///
    /// # Errors
    /// The partition was closed.
    pub async fn scrub(&self, offset: u64, bytes_per_second: u64) -> Result<Scrubbed, LogError> {
        self.scrub_metered(offset, &ScrubMeter::new(bytes_per_second)).await
    }

    /// Like [`Partition::scrub`], but shares its limit and its progress through `meter`.
    ///
    /// # Errors
    /// The partition was closed.
    pub async fn scrub_metered(
        &self,
        offset: u64,
        meter: &ScrubMeter,
    ) -> Result<Scrubbed, LogError> {
        let scrub = self.scrub_one_segment(offset, meter);
        self.inner.run_until_closed(scrub).await
    }

    async fn scrub_one_segment(
        &self,
        offset: u64,
        meter: &ScrubMeter,
    ) -> Result<Scrubbed, LogError> {
        let inner = &self.inner;
        let repairer = self.inner.repairer();
        let scrub = Scrub {
            inner,
            repairer,
            meter,
            throttle_debt: Cell::new(0),
            result: RefCell::default(),
        };
        let offset = offset.max(self.watermarks().start());
        let next = match inner.files.base_offset_of_segment_containing(offset) {
            Some(segment) => boxed(scrub.check_local_segment(segment)).await,
            None => {
                let known = inner.view.bucket().map(|(_, remote)| remote.manifest.borrow());
                let end = known.and_then(|known| Some(known.from(offset).first()?.end));
                let end = end.unwrap_or(u64::MAX).min(inner.files.local_start_offset());
                scrub.report_if_failed(scrub.check_evicted_offsets_in_bucket(offset..end));
                Some(end)
            }
        };
        match (next, &inner.tiering) {
            (Some(next), Some(tiering)) => scrub
                .report_if_failed(boxed(scrub.check_bucket_objects(tiering, offset..next)).await),
            (Some(_), None) => {}
            (None, _) => {
                scrub.report_if_failed(boxed(scrub.scrub_manifests_and_consumer_offsets()).await)
            }
        }
        if next.is_some_and(|next| inner.files.clamp_to_retained_offsets(offset..next).is_empty()) {
            scrub.result.replace_with(|it| Scrubbed { bytes: it.bytes, ..Scrubbed::default() });
        }
        boxed(repairer.update_damage_markers()).await;
        scrub
            .throttle(THROTTLE_OVERHEAD_BYTES_PER_SEGMENT)
            .await
            .map_err(|_| AppendError::Closed)?;
        if next.is_none() && inner.view.status.has_condition(Condition::DirectoryLost) {
            scrub.record_damage(RepairOutcome::StillDamaged);
        }
        Ok(Scrubbed { next, ..scrub.result.take() })
    }
}

struct Scrub<'a, P: Platform, A: AppendResponder> {
    inner: &'a Rc<Inner<P, A>>,
    repairer: &'a Rc<Repairer<P>>,
    meter: &'a ScrubMeter,
    /// The bytes that have not been slept for yet, in millionths. Dividing by the limit gives microseconds.
    throttle_debt: Cell<u64>,
    result: RefCell<Scrubbed>,
}

impl<P: Platform, A: AppendResponder> Scrub<'_, P, A> {
    async fn count_bytes_and_throttle(&self, bytes: u64) -> Result<(), IoError> {
        self.result.borrow_mut().bytes += bytes;
        self.meter.bytes_read.fetch_add(bytes, Ordering::Relaxed);
        self.throttle(bytes).await
    }

    async fn throttle(&self, bytes: u64) -> Result<(), IoError> {
        self.throttle_debt.update(|debt| debt.saturating_add(bytes * 1_000_000));
        while self.inner.view.status.allows(Operation::LongRead) {
            let limit = self.meter.bytes_per_second.load(Ordering::Relaxed).max(1);
            let pause_us = (self.throttle_debt.get() / limit).min(THROTTLE_SLEEP_MAX_US);
            if pause_us < THROTTLE_SLEEP_MIN_US {
                break;
            }
            self.inner.shared.platform().clock().sleep(Duration::from_micros(pause_us)).await;
            self.throttle_debt.update(|debt| debt - pause_us * limit);
        }
        self.inner.files.throttle_that_never_delays()(bytes).await
    }

    fn record_damage(&self, outcome: RepairOutcome) {
        self.result.borrow_mut().damaged += 1;
        self.result.borrow_mut().repaired += u64::from(outcome == RepairOutcome::Repaired);
    }

    fn report_if_failed(&self, outcome: Result<(), TierError>) {
        if let Some(error) =
            outcome.err().filter(|_| self.inner.view.status.allows(Operation::LongRead))
        {
            self.result.borrow_mut().unchecked += 1;
            self.inner.shared.notify_observer(&Notice::ScrubFailed(&error));
        }
    }

    /// Verifies the local file of `segment`. Returns its end offset, or `None` if it is the active
    /// segment.
    async fn check_local_segment(&self, segment: u64) -> Option<u64> {
        let extent = self.inner.files.segment_extent(segment);
        match boxed(
            self.repairer.report_segment_if_damaged(segment, &|len| {
                boxed(self.count_bytes_and_throttle(len))
            }),
        )
        .await
        {
            Ok(true) => self.record_damage(
                self.repairer.await_attempt(segment, POSTPONED_REPAIR_TIMEOUT).await,
            ),
            // A repair of deleted batches may have begun.
            Ok(false) => {
                self.repairer.await_attempt(segment, Duration::ZERO).await;
            }
            Err(error) => self.report_if_failed(Err(error.into())),
        }
        extent.is_sealed().then_some(extent.offsets.end)
    }

    /// Checks that the bucket lists the evicted `offsets`.
    fn check_evicted_offsets_in_bucket(&self, offsets: Range<u64>) -> Result<(), TierError> {
        let log = &self.inner.files;
        let no_store = || TierError::unavailable(Condition::NoStore.to_string());
        let unknown = log.bucket().ok_or_else(no_store)?.1.evicted_offsets_not_in_manifest();
        if unknown.contains(&offsets.start) {
            return Err(TierError::unavailable("the bucket's manifest has not been read"));
        }
        if log.published_segment_containing(offsets.start).is_none()
            && let Some(hole) = log
                .evicted_offsets_missing_from_bucket()
                .into_iter()
                .find(|it| it.contains(&offsets.start))
            && let Some(Range { start, end }) =
                log.accepted_losses.first_uncovered(log.clamp_to_retained_offsets(hole))
        {
            log.shared.notify_observer(&Notice::ScrubFoundDamage {
                segment: offsets.start,
                start,
                end,
            });
            self.record_damage(RepairOutcome::StillDamaged);
        }
        Ok(())
    }

    /// Checks the published segments that begin within `offsets`.
    async fn check_bucket_objects(
        &self,
        tiering: &Rc<Tiering<P>>,
        mut offsets: Range<u64>,
    ) -> Result<(), TierError> {
        let inner = self.inner;
        let Tiering { tier, remote, .. } = &**tiering;
        loop {
            let is_next = |it: &&RemoteSegment| it.base >= offsets.start;
            let segment =
                remote.manifest.borrow().from(offsets.start).iter().find(is_next).copied();
            let Some(segment) = segment.filter(|segment| segment.base < offsets.end) else {
                return Ok(());
            };
            offsets.start = segment.end;
            let damage_state =
                || remote.damage_state_by_segment_offset.borrow().get(&segment.base).copied();
            let object = inner.files.bucket_object_for_segment(segment);
            if inner.files.accepted_losses.overlaps(&(segment.base..segment.end)) {
                let audit =
                    boxed(tier.audit(object, &|len| boxed(self.count_bytes_and_throttle(len))))
                        .await?;
                boxed(self.repairer.withdraw_losses_found_intact(&audit)).await?;
                self.repairer.record_whether_object_loss_accepted(&segment, &audit);
            }
            let is_local = || segment.end > inner.files.local_start_offset();
            let has_log = if is_local() || damage_state().is_some() || segment.bytes == 0 {
                tier.is_log_intact(object, &|len| boxed(self.count_bytes_and_throttle(len))).await?
            } else {
                tier.has_full_length(object).await?
            };
            if has_log && tier.has_valid_index(object).await? {
                remote.damage_state_by_segment_offset.borrow_mut().remove(&segment.base);
                // The object was uploaded with damage, but an operator may since have restored the
                // local file from a backup.
                if segment.is_damaged && is_local() {
                    remote.request_verification(segment.base);
                }
            } else if inner.files.published_segment_containing(segment.base) == Some(segment) {
                remote
                    .damage_state_by_segment_offset
                    .borrow_mut()
                    .insert(segment.base, DamageState::AwaitingVerification);
                let is_pending = || damage_state().is_some_and(|known| known != DamageState::Lost);
                tiering.run_upload_rounds_while(is_pending).await;
                if !self.repairer.is_object_loss_accepted(segment.base) {
                    self.record_damage(match damage_state() {
                        None => RepairOutcome::Repaired,
                        Some(_) => RepairOutcome::StillDamaged,
                    });
                }
            }
        }
    }

    async fn scrub_manifests_and_consumer_offsets(&self) -> Result<(), TierError> {
        let inner = self.inner;
        let Some(mut manifest_lock) = inner
            .files
            .checkpoints
            .lock_manifest()
            .await
            .filter(|_| inner.files.is_maintenance_allowed())
        else {
            return Ok(());
        };
        if let Ok(LoadedManifest::Missing | LoadedManifest::Damaged) =
            boxed(inner.files.dir.load_manifest()).await
        {
            let manifest = &mut manifest_lock.manifest;
            inner.files.commit_bounds(manifest, manifest.bounds()).await?;
            self.record_damage(RepairOutcome::Repaired);
        }
        drop(manifest_lock);
        // A damaged offsets file signals that the offsets must be restored from the bucket, so it
        // is not rewritten before then.
        let is_awaited = inner.tiering.as_ref().is_some_and(|it| it.state().lacks_consumer_offsets);
        if !is_awaited && boxed(inner.rewrite_offsets_file_if_damaged()).await? {
            self.record_damage(RepairOutcome::Repaired);
        }
        if let Some(tiering) = &inner.tiering {
            boxed(tiering.scrub_manifests()).await;
            if !tiering.remote.manifest.borrow().segments.is_empty() {
                tiering.tier.check_bucket_reachable(inner.view.location.incarnation).await?;
            }
        }
        Ok(())
    }
}
