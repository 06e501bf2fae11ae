//! Remembers damage across restarts, until it is repaired, accepted or deleted.
//!
//! Each damaged segment or evicted object has an empty `.damaged` file. The next start counts it as damaged, and
//! verifies it again, because an operator may have repaired it meanwhile.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use corelog_format::SegmentNote;
use corelog_format::tier::RemoteSegment;
use corelog_io::task::boxed;
use corelog_io::{IoError, Platform};

use super::Repairer;
use crate::condition::Operation;
use crate::notice::Notice;
use crate::recover::OpenDamage;
use crate::resources::scheduler::IoClass;
use crate::segment::audit::Throttle;
use crate::tier::remote::{DamageState, RemoteLog};

/// The offsets that need a `.damaged` file, and those that have one.
pub(crate) struct DamageMarkers {
    pub(crate) needed: BTreeSet<u64>,
    pub(crate) recorded: BTreeSet<u64>,
}

impl<P: Platform> Repairer<P> {
    /// Reports the damage that recovery has `found`, and the damage that earlier runs have
    /// recorded.
    pub(crate) fn report_startup_damage(
        self: &Rc<Self>,
        found: &[OpenDamage],
        previously_recorded: BTreeSet<u64>,
    ) {
        let found: BTreeSet<u64> = found.iter().filter_map(OpenDamage::offset).collect();
        for &offset in found.union(&previously_recorded) {
            self.state.borrow_mut().damage_marker_offsets.insert(offset);
            self.report_damage(offset);
        }
        // Damage that recovery has found needs no second check, unless its loss may have been
        // accepted.
        let is_certain = |offset: &u64| {
            found.contains(offset) && !self.log.accepted_losses.overlaps(&(*offset..u64::MAX))
        };
        for &offset in found.union(&previously_recorded).filter(|offset| !is_certain(offset)) {
            match self.log.base_offset_of_segment_containing(offset) {
                None => {
                    self.log.remote.iter().for_each(|remote| remote.request_verification(offset))
                }
                // A repair verifies the segment itself.
                Some(_) if self.sources().next().is_some() => {}
                Some(segment) => self.log.spawn(Rc::clone(self).verify_segment(segment)),
            }
        }
        self.schedule_damage_marker_update();
    }

    /// Verifies a segment that a reader suspects, unless its damage is known already.
    pub(crate) fn verify_in_background(self: &Rc<Self>, segment: u64) {
        let offsets = self.log.segment_extent(segment).offsets;
        if self.log.base_offset_of_segment_containing(segment) == Some(segment)
            && self.log.is_unresolved_loss(&offsets)
            && !self.state.borrow().reports_by_segment.contains_key(&segment)
        {
            self.log.spawn(Rc::clone(self).verify_segment(segment));
        }
    }

    async fn verify_segment(self: Rc<Self>, segment: u64) {
        let _repair_lock = self.log.shared.acquire_repair_lock().await;
        let _running = self.verification_tasks.begin_task();
        if self.log.status.allows(Operation::LongRead)
            && let Err(error) = boxed(
                self.report_segment_if_damaged(segment, &self.log.throttle_that_never_delays()),
            )
            .await
            && self.log.is_maintenance_allowed()
        {
            self.log.shared.notify_observer(&Notice::ScrubFailed(&error.into()));
        }
        boxed(self.update_damage_markers()).await;
    }

    /// Verifies a local segment, and updates its damage report. Returns whether it has damage that
    /// was neither deleted nor accepted as a loss.
    pub(crate) async fn report_segment_if_damaged(
        self: &Rc<Self>,
        segment: u64,
        throttle: &Throttle<'_>,
    ) -> Result<bool, IoError> {
        let find_damage = async || {
            let extent = self.log.segment_extent(segment);
            let audit =
                boxed(self.log.audit_segment_file(IoClass::Scrub, extent.clone(), throttle))
                    .await?;
            boxed(self.withdraw_losses_found_intact(&audit)).await?;
            let unaccepted = audit
                .lost_offsets(extent.offsets)
                .filter(|lost| !self.log.accepted_losses.covers(lost));
            let lost = unaccepted.min_by_key(|lost| !self.log.is_unresolved_loss(lost));
            let lost = lost.filter(|lost| {
                self.log.base_offset_of_segment_containing(lost.start) == Some(segment)
            });
            Ok::<_, IoError>(lost.map(|lost| (lost, audit.has_no_bad_bytes())))
        };
        // A second read rules out a bad transfer, and a write or a repair that ran meanwhile.
        let lost = if find_damage().await?.is_some() { find_damage().await? } else { None };
        let is_refilling = self.is_awaiting_copy_from_peers(segment);
        self.forget_damage(segment);
        let Some((lost, is_hole)) = lost else { return Ok(false) };
        let is_damage = self.log.is_unresolved_loss(&lost);
        if is_damage && !(is_hole && is_refilling) {
            let Range { start, end } = lost;
            self.log.shared.notify_observer(&Notice::ScrubFoundDamage { segment, start, end });
        }
        // Deleted batches get one quiet attempt too. A later repair of the same file needs them, and
        // the other copy may be gone by then.
        if is_damage || self.sources().next().is_some() {
            self.report_damage(segment);
        }
        Ok(is_damage)
    }

    /// Whether missing data in `segment` is expected, because this replica has yet to fetch it from
    /// its peers. The caller then need not warn, since the repair does so if it fails.
    pub(crate) fn is_awaiting_copy_from_peers(&self, segment: u64) -> bool {
        let state = self.state.borrow();
        // After a restart, segments with a `.damaged` marker are verified before the peers are
        // known, so `has_peers` alone is not enough.
        let is_expected = self.has_peers() || state.damage_marker_offsets.contains(&segment);
        self.expects_repair_from_peers(segment)
            || (self.log.shared.has_replicas()
                && !state.is_missing_segment_scan_done
                && is_expected)
    }

    /// Returns the number of objects that are known to be damaged, or were evicted with a loss that
    /// has not been accepted.
    pub(crate) fn damaged_object_count(&self, remote: &RemoteLog) -> u64 {
        let known = remote.manifest.borrow();
        let suspects = remote.damage_state_by_segment_offset.borrow();
        let is_recorded = |base| self.state.borrow().damage_marker_offsets.contains(&base);
        let is_damaged = |segment: &&RemoteSegment| match suspects.get(&segment.base) {
            Some(known)
                if *known != DamageState::AwaitingVerification || is_recorded(segment.base) =>
            {
                !self.is_object_loss_accepted(segment.base)
            }
            _ => {
                segment.is_damaged
                    && segment.end <= remote.local_start_offset.get()
                    && segment.end > self.log.visible_start.get()
                    && !self.log.accepted_losses.overlaps(&(segment.base..segment.end))
            }
        };
        known.segments.iter().filter(is_damaged).count() as u64
    }

    pub(crate) fn damage_markers(&self) -> DamageMarkers {
        let mut needed: BTreeSet<u64> = self.state.borrow().unresolved_segments().collect();
        let recorded = self.state.borrow().damage_marker_offsets.clone();
        if let Some(remote) = &self.log.remote {
            let evicted = remote.manifest.borrow().start..self.log.local_start_offset();
            let is_lost = |(base, known): &(&u64, &DamageState)| {
                evicted.contains(base)
                    && !self.is_object_loss_accepted(**base)
                    && (matches!(known, DamageState::FoundByPoll | DamageState::Lost)
                        || recorded.contains(base))
            };
            needed.extend(
                remote
                    .damage_state_by_segment_offset
                    .borrow()
                    .iter()
                    .filter(is_lost)
                    .map(|(base, _)| base),
            );
        }
        DamageMarkers { needed, recorded }
    }

    pub(crate) fn schedule_damage_marker_update(self: &Rc<Self>) {
        let DamageMarkers { needed, recorded } = self.damage_markers();
        if needed != recorded
            && !std::mem::replace(&mut self.state.borrow_mut().is_marker_update_scheduled, true)
        {
            let this = Rc::clone(self);
            let running = self.damage_marker_tasks.begin_task();
            self.log.spawn(async move {
                boxed(this.update_damage_markers()).await;
                drop(running);
            });
        }
    }

    /// Creates and removes `.damaged` files to match the known damage. After a failure, the next
    /// scrub or repair tries again.
    pub(crate) async fn update_damage_markers(&self) {
        let manifest_lock = self.log.checkpoints.lock_manifest().await;
        self.state.borrow_mut().is_marker_update_scheduled = false;
        let DamageMarkers { needed, recorded } = self.damage_markers();
        let store = async {
            for offset in needed.difference(&recorded) {
                boxed(self.log.dir.create_marker_file(&SegmentNote::Damaged.file_name(*offset)))
                    .await?;
                self.state.borrow_mut().damage_marker_offsets.insert(*offset);
            }
            // A closing or poisoned partition no longer verifies segments, so it keeps their
            // markers.
            for offset in recorded.difference(&needed).filter(|_| self.log.is_maintenance_allowed())
            {
                self.log.dir.remove(&SegmentNote::Damaged.file_name(*offset)).await?;
                self.state.borrow_mut().damage_marker_offsets.remove(offset);
            }
            Ok::<_, IoError>(())
        };
        if needed != recorded && manifest_lock.is_some() {
            let _ = boxed(store).await;
        }
    }
}
