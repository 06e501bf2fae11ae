//! What the catalog records about its bucket, and how it compares with the bucket's catalog.

use std::collections::HashSet;
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use corelog_format::tier::{RemoteCatalog, SavedCatalog};
use corelog_shard::PartitionId;

use super::row::Row;
use super::{CatalogCopy, CatalogError, CatalogKeeper, Desk, Model, now_us, remote};

/// A second copy of the owner record. It is stored with the rows, so it also dates them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) owner: u64,
    /// The rows include every change of the bucket's catalogs up to this sequence.
    pub(crate) sequence: u64,
    /// The last generation that the directory held, or 0.
    pub(crate) generation: u64,
    /// Another owner has been seen since.
    pub(crate) is_fenced: bool,
}

/// The local catalog at one moment, in the bucket's terms.
pub(crate) struct TierView {
    /// The partitions, rows and tombstones.
    pub(crate) catalog: RemoteCatalog,
    pub(crate) unmade: Vec<u64>,
    pub(crate) claim: Option<Claim>,
    is_replicated: bool,
}

impl TierView {
    pub(crate) fn of(model: &Model) -> TierView {
        let mut catalog = CatalogCopy::of(model).to_remote();
        // A rebuild or a take-over may have brought a deleted partition back.
        let live: HashSet<u64> = catalog.partitions.iter().map(|p| p.incarnation).collect();
        catalog.ended = model.ended().filter(|ended| !live.contains(ended)).collect();
        let unmade = model.unmade.iter().copied().collect();
        TierView { catalog, unmade, claim: model.claim, is_replicated: model.applied.is_some() }
    }

    /// True if `stored` has changes that this catalog has never seen. `expects_claim` is false if the
    /// current catalog may have no claim, as after a restore or an upgrade.
    pub(crate) fn is_behind(&self, stored: &RemoteCatalog, expects_claim: bool) -> bool {
        let (ours, theirs) = (&self.catalog.rows, &stored.rows);
        let is_descendant = match self.claim {
            Some(claim) => claim.sequence >= stored.sequence,
            None => {
                !expects_claim
                    && remote::first_incarnation(ours) == remote::first_incarnation(theirs)
            }
        };
        // A replica gets the changes that it lacks from its cluster.
        !(is_descendant || self.is_replicated || remote::includes(ours, theirs))
    }

    /// The incarnations of `stored` that have neither a row nor a tombstone here.
    pub(crate) fn unknown(&self, stored: &RemoteCatalog) -> Vec<u64> {
        let live = self.catalog.partitions.iter().map(|p| p.incarnation);
        let known: HashSet<u64> = live.chain(self.catalog.ended.iter().copied()).collect();
        let listed = stored.partitions.iter().map(|p| p.incarnation);
        listed.filter(|incarnation| !known.contains(incarnation)).collect()
    }

    /// True if a rebuild should start from `saved` instead.
    pub(crate) fn is_superseded_by(&self, saved: &RemoteCatalog) -> bool {
        let is_later = self.claim.is_some_and(|claim| claim.sequence >= saved.sequence);
        !self.is_replicated
            && !is_later
            && (self.is_behind(saved, true) || !self.unknown(saved).is_empty())
    }
}

impl CatalogKeeper {
    /// If this catalog is behind `saved`, suspends retention and reserves the ids that only `saved` has, so
    /// that a rebuild loses nothing. Both last for this run. Call it before any partition opens.
    /// Returns whether it is behind.
    pub(crate) fn protect_if_behind(&self, saved: &RemoteCatalog) -> bool {
        let mut model = self.model.write().unwrap_or_else(PoisonError::into_inner);
        if !TierView::of(&model).is_behind(saved, true) {
            return false;
        }
        for p in &saved.partitions {
            let id = PartitionId::new(p.stream, p.topic, p.partition);
            if !model.has(id) {
                model.reserved.insert(id);
            }
            if let Ok(topic) = model.topic_mut(p.stream, p.topic) {
                topic.suspended = Some(Arc::new(topic.record.options.without_retention()));
            }
        }
        true
    }

    /// Makes every deletion leave a tombstone for the bucket.
    pub(crate) fn set_tiered(&self) {
        self.model.write().unwrap_or_else(PoisonError::into_inner).is_tiered = true;
    }
}

impl Desk {
    pub(crate) fn set_claim(&self, claim: Claim) -> Result<(), CatalogError> {
        if self.model().claim == Some(claim) {
            return Ok(());
        }
        self.record(vec![Row::Claim(claim)])
    }

    pub(crate) fn set_fenced(&self, owner: u64) -> Result<(), CatalogError> {
        let claim = self.model().claim.unwrap_or_default();
        self.set_claim(Claim { owner, is_fenced: true, ..claim })
    }

    /// Applies a decision to discard in one transaction: the `unknown` incarnations get tombstones, and
    /// `claim` records that this catalog is no longer behind the bucket's.
    pub(crate) fn discard(&self, unknown: &[u64], claim: Claim) -> Result<(), CatalogError> {
        let tombstones = unknown.iter().map(|ended| Row::Ended(*ended, true));
        self.record(tombstones.chain([Row::Claim(claim)]).collect())
    }

    /// Drops the tombstones of incarnations whose objects are deleted.
    pub(crate) fn drop_tombstones(&self, incarnations: &[u64]) -> Result<(), CatalogError> {
        self.record(incarnations.iter().map(|ended| Row::Ended(*ended, false)).collect())
    }

    /// How long each of `ended` has been in its grace period. It starts now for those without one.
    pub(crate) fn start_grace_periods(&self, ended: &[u64]) -> Vec<(u64, Duration)> {
        let (now_us, mut rows, mut ages) = (now_us(), Vec::new(), Vec::new());
        for &ended in ended {
            let age_us =
                self.model().ended_since.get(&ended).and_then(|us| now_us.checked_sub(*us));
            rows.extend(age_us.is_none().then_some(Row::EndedSince(ended, now_us)));
            ages.push((ended, Duration::from_micros(age_us.unwrap_or(0))));
        }
        if !rows.is_empty() {
            // The catalog logs a failure, which only prolongs the periods.
            let _ = self.record(rows);
        }
        ages
    }

    /// Commits rows without counting a change, which would be published in turn.
    fn record(&self, rows: Vec<Row>) -> Result<(), CatalogError> {
        self.store.commit(&rows, || self.model().rows())?;
        let mut model = self.model.write().unwrap_or_else(PoisonError::into_inner);
        rows.into_iter().try_for_each(|row| model.apply(row)).map_err(CatalogError::damaged)
    }
}

/// Creates the catalog file `path` from the local copy of the bucket's catalog.
pub(crate) fn create_from_saved(path: &Path, saved: &SavedCatalog) -> Result<(), CatalogError> {
    let RemoteCatalog { owner, sequence, generation, .. } = saved.catalog;
    let mut copy = CatalogCopy::from_remote(&saved.catalog.rows)?;
    copy.rows.push(Row::Claim(Claim { owner, sequence, generation, is_fenced: false }));
    copy.rows.extend(saved.unmade.iter().map(|incarnation| Row::Unmade(*incarnation, true)));
    copy.write(path)
}
