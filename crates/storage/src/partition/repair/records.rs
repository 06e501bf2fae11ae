//! Remembers damage across restarts, until it is repaired, accepted or deleted.
//!
//! Each damaged segment or evicted object has an empty `.damaged` file. The next start counts it as damaged, and
//! verifies it again, because an operator may have repaired it meanwhile.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use corelog_format::SegmentNote;
use corelog_format::tier::RemoteSegment;
use corelog_io::{IoError, Platform};

use crate::batch::Answer;
use crate::notice::Notice;
use crate::partition::Inner;
use crate::recover::OpenDamage;
use crate::resources::scheduler::IoClass;
use crate::tier::remote::{Remote, Suspicion};

impl<P: Platform, A: Answer> Inner<P, A> {
    /// Reports what recovery has `found`, and the damage that `earlier` runs have recorded.
    pub(in crate::partition) fn report_recovery(
        self: &Rc<Self>,
        found: &[OpenDamage],
        earlier: BTreeSet<u64>,
    ) {
        let found: BTreeSet<u64> = found.iter().filter_map(OpenDamage::offset).collect();
        for &offset in found.union(&earlier) {
            self.repairs().recorded.borrow_mut().insert(offset);
            self.report_damage(offset);
        }
        // What recovery has found needs no second look, unless its loss may have been accepted.
        let is_certain =
            |offset: &u64| found.contains(offset) && !self.gaps.touches(&(*offset..u64::MAX));
        for &offset in found.union(&earlier).filter(|offset| !is_certain(offset)) {
            match self.segment_of(offset) {
                None => self.view.remote.iter().for_each(|remote| remote.suspect(offset)),
                // A repair verifies the segment itself.
                Some(_) if self.sources().next().is_some() => {}
                Some(segment) => {
                    let inner = Rc::clone(self);
                    self.spawn(async move {
                        let _turn = inner.shared.repair_turn().await;
                        let _running = inner.repairs().checks.begin();
                        if !inner.waits_end.get()
                            && let Err(error) =
                                Box::pin(inner.verify(segment, &inner.unpaced())).await
                            && inner.is_tended()
                        {
                            inner.shared.tell(&Notice::ScrubFailed(&error.into()));
                        }
                        inner.record_damage().await;
                    });
                }
            }
        }
        self.record_damage_soon();
    }

    /// Reads a local segment, and reports or forgets its damage. True if it has any that was not accepted.
    pub(in crate::partition) async fn verify(
        self: &Rc<Self>,
        segment: u64,
        pace: &impl AsyncFn(u64) -> Result<(), IoError>,
    ) -> Result<bool, IoError> {
        let find_damage = async || {
            let (offsets, bytes) = self.extent_of(segment);
            let audit = self.audit(IoClass::Scrub, (offsets.clone(), bytes), pace).await?;
            self.withdraw_gaps(&audit).await?;
            let lost = audit.lost(offsets).find(|lost| !self.gaps.covers(lost));
            Ok::<_, IoError>(lost.filter(|lost| self.segment_of(lost.start) == Some(segment)))
        };
        // A second read rules out a bad transfer, and a write or a repair that ran meanwhile.
        let lost = if find_damage().await?.is_some() { find_damage().await? } else { None };
        self.forget_damage(segment);
        if let Some(Range { start, end }) = lost {
            self.shared.tell(&Notice::ScrubFoundDamage { segment, start, end });
            self.report_damage(segment);
        }
        Ok(lost.is_some())
    }

    /// The number of objects that are known to be damaged, or were evicted with a loss that nobody has accepted.
    pub(in crate::partition) fn damaged_objects(&self, remote: &Remote) -> u64 {
        let (known, suspects) = (remote.known.borrow(), remote.suspects.borrow());
        let is_recorded =
            |base| self.repairs.get().is_some_and(|it| it.recorded.borrow().contains(&base));
        let is_damaged = |segment: &&RemoteSegment| match suspects.get(&segment.base) {
            Some(known) if *known != Suspicion::Unchecked || is_recorded(segment.base) => {
                !self.is_object_accepted(segment.base)
            }
            _ => {
                segment.is_damaged
                    && segment.end <= remote.local_start.get()
                    && segment.end > self.view.visible_start.get()
                    && !self.gaps.touches(&(segment.base..segment.end))
            }
        };
        known.segments.iter().filter(is_damaged).count() as u64
    }

    /// The offsets that need a record, and those that have one.
    pub(in crate::partition) fn damage_records(&self) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let (mut needed, mut recorded) = (BTreeSet::new(), BTreeSet::new());
        if let Some(repairs) = self.repairs.get() {
            needed.extend(
                repairs
                    .reported
                    .borrow()
                    .iter()
                    .filter(|(_, it)| it.counted.is_some())
                    .map(|(at, _)| at),
            );
            recorded.clone_from(&repairs.recorded.borrow());
        }
        if let Some(remote) = &self.view.remote {
            let evicted = remote.known.borrow().start..self.local_start();
            let is_lost = |(base, known): &(&u64, &Suspicion)| {
                evicted.contains(base)
                    && !self.is_object_accepted(**base)
                    && (**known == Suspicion::Lost || recorded.contains(base))
            };
            needed.extend(remote.suspects.borrow().iter().filter(is_lost).map(|(base, _)| base));
        }
        (needed, recorded)
    }

    pub(in crate::partition) fn record_damage_soon(self: &Rc<Self>) {
        let (needed, recorded) = self.damage_records();
        if needed != recorded && !self.repairs().is_record_due.replace(true) {
            let inner = Rc::clone(self);
            self.spawn(async move { inner.record_damage().await });
        }
    }

    /// Brings the records up to date. After a failure, the next scrub or repair tries again.
    pub(in crate::partition) async fn record_damage(&self) {
        let marker = self.marks.take().await;
        self.repairs.get().inspect(|repairs| repairs.is_record_due.set(false));
        let (needed, recorded) = self.damage_records();
        let store = async {
            for offset in needed.difference(&recorded) {
                self.dir.record(&SegmentNote::Damaged.file_name(*offset)).await?;
                self.repairs().recorded.borrow_mut().insert(*offset);
            }
            for offset in recorded.difference(&needed) {
                self.dir.remove(&SegmentNote::Damaged.file_name(*offset)).await?;
                self.repairs().recorded.borrow_mut().remove(offset);
            }
            Ok::<_, IoError>(())
        };
        if needed != recorded && marker.is_some() && self.is_tended() {
            let _ = Box::pin(store).await;
        }
    }
}
