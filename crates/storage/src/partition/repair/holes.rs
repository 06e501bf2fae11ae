//! When a replica looks for missing offsets, and when their repair has to wait.

use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;

use crate::batch::Answer;
use crate::partition::{Inner, Partition};
use crate::repair_source::{RepairError, SourceError};

/// Other replicas start, and learn of a commit, a little later. They get this many attempts: about 4 s.
const QUIET_FAILURES: u32 = 4;

impl<P: Platform, A: Answer> Inner<P, A> {
    /// Starts the repairs that a replica's source and visible end now allow.
    pub(in crate::partition) fn tend_holes(self: &Rc<Self>) {
        if !self.shared.has_replicas() {
            return;
        }
        let repairs = self.repairs();
        if repairs.awaited.get().is_some_and(|end| end <= self.view.visible.get()) {
            repairs.awaited.set(None);
            self.start_repairs();
        }
        if !repairs.is_surveyed.get() && self.has_peers() {
            repairs.is_surveyed.set(true);
            let partition = Partition { inner: Rc::clone(self) };
            self.spawn(async move {
                let _turn = partition.inner.shared.repair_turn().await;
                if partition.inner.is_tended() {
                    Box::pin(partition.find_missing_files()).await;
                    partition.inner.learn_last_timestamp();
                    partition.inner.start_repairs();
                }
            });
        }
    }

    /// A replica's mark does not know the time of batches that have filled a hole at its end.
    pub(super) fn learn_last_timestamp(&self) {
        let segments = self.view.segments.borrow();
        let last = segments.all().rev().find_map(|segment| segments.facts(segment));
        if let Some(last) = last
            .filter(|_| self.shared.has_replicas() && segments.active() > self.view.foreign.end())
        {
            self.record(|appender| appender.holds_timestamp(last.last_timestamp));
        }
    }

    /// True during the first attempts to repair `segment` from other replicas.
    pub(in crate::partition) fn expects_repair(&self, segment: u64) -> bool {
        self.has_peers()
            && self.repairs().is_running.get()
            && self
                .repairs()
                .reported
                .borrow()
                .get(&segment)
                .is_some_and(|report| report.counted.is_some() && report.failures <= QUIET_FAILURES)
    }

    /// True for a replica with a source other than its bucket.
    pub(in crate::partition) fn has_peers(&self) -> bool {
        self.shared.has_replicas() && self.sources().count() > usize::from(self.tiering.is_some())
    }

    /// Counts a failed repair of `segment`. True if the source could not be expected to have the offsets.
    pub(super) fn is_early(&self, segment: u64, error: &RepairError) -> bool {
        let repairs = self.repairs();
        if let RepairError::Source { offsets, .. } = error
            && offsets.end > self.view.visible.get()
        {
            repairs.awaited.update(|end| Some(offsets.end.min(end.unwrap_or(u64::MAX))));
            return true;
        }
        let mut reported = repairs.reported.borrow_mut();
        let Some(report) = reported.get_mut(&segment) else { return false };
        report.failures = report.failures.saturating_add(1);
        self.shared.has_replicas()
            && report.failures <= QUIET_FAILURES
            && matches!(
                error,
                RepairError::Source { why: SourceError::Behind | SourceError::Unavailable(_), .. }
            )
    }

    /// Keeps repairs from changing files until the result is dropped.
    pub(in crate::partition) async fn hold_repairs(&self) -> Arc<()> {
        let hold = Arc::clone(&self.repairs().holds);
        // A repair that is installing its file has the marker.
        drop(self.marks.take().await);
        hold
    }

    pub(super) fn are_repairs_held(&self) -> bool {
        self.is_pinned() || Arc::strong_count(&self.repairs().holds) > 1
    }
}
