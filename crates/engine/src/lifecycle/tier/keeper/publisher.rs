//! Compares the local catalog with the bucket's, publishes it, and carries out its tombstones.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use corelog_format::tier::{
    ORIGIN_FILE, RemoteCatalog, SAVED_CATALOG_FILE, SavedCatalog, generation_of_key,
};
use corelog_storage::{Bucket, TierError};

use super::discard::{self, CatalogConflict};
use super::files::{AtStartup, Signature};
use super::{LOOK_EVERY, State, saved};
use crate::catalog::{Claim, TierView, now_us};
use crate::lifecycle::tier::new_dir;
use crate::lifecycle::tier::owner_file::{self, UNCONFIRMED};

/// How often an unchanged catalog is read, to notice its loss or a restore elsewhere.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// Ended partitions whose objects are deleted at a time.
const BURIALS_AT_ONCE: usize = 16;
/// The operator's marker that allows a catalog to be written to a bucket without a sound one.
const CLAIM: &str = "tier-claim";

pub(super) struct Publisher<'a> {
    state: &'a State,
    pub(super) bucket: Bucket,
    /// The last generation that this directory held, or 0.
    generation: u64,
    /// The catalog at startup, until it is known not to be behind the bucket's.
    unverified: Option<TierView>,
    at_startup: AtStartup,
    /// As of the start of the round, so that a confirmation is published before it deletes anything.
    is_provisional: bool,
    files: Signature,
    checked: Instant,
    /// When the grace period of each ended partition is over.
    ended: HashMap<u64, Instant>,
}

impl<'a> Publisher<'a> {
    pub(super) async fn new(state: &'a State, mut view: TierView, at_startup: AtStartup) -> Self {
        let mut pause = LOOK_EVERY;
        let (owner, generation) = loop {
            match state.load_owner(&view) {
                Ok(loaded) => break loaded,
                Err(error) => state.back_off(&error.into(), &mut pause).await,
            }
        };
        state.catch_up_claim(&mut view, &owner);
        let (store, ownership) = (state.tier.retrying_store(), Arc::clone(&state.ownership));
        Publisher {
            state,
            bucket: Bucket::new(store, ownership, owner, now_us()),
            generation,
            unverified: Some(view),
            at_startup,
            is_provisional: state.ownership.is_provisional(),
            files: Signature::new(),
            checked: Instant::now(),
            ended: HashMap::new(),
        }
    }

    /// Does what is due, and returns the time until the next round.
    pub(super) async fn round(&mut self) -> Result<Duration, TierError> {
        let state = self.state;
        self.is_provisional = state.ownership.is_provisional();
        if state.signature() != self.files {
            state.invalidate();
        }
        if !state.is_current() || self.checked.elapsed() >= CHECK_EVERY {
            let updated = self.update().await;
            // A full store accepts the catalog only after the deletions.
            if matches!(updated, Err(TierError::Store(_))) {
                while self.bury().await? {}
            }
            updated?;
        }
        // A burial fails if the catalog is lost, which the next update repairs.
        let has_buried = self.bury().await.inspect_err(|_| state.invalidate())?;
        Ok(if has_buried { Duration::ZERO } else { LOOK_EVERY })
    }

    /// Reads the bucket's catalog, and replaces it unless it is current or ahead of the local one.
    async fn update(&mut self) -> Result<(), TierError> {
        let (state, owner) = (self.state, self.bucket.owner());
        let (changes, files) = (state.changes.load(Ordering::Acquire), state.signature());
        let mut view = state.in_catalog(|desk| Ok(TierView::of(&desk.model())))?;
        let is_forced = state.has(CLAIM) && !owner_file::is_disowned(&owner);
        let examined =
            self.bucket.examine(&view.catalog.partitions, self.generation, is_forced).await;
        let stored = examined.inspect_err(|_| state.invalidate())?;
        new_dir::unmark(&state.dir)?;
        state.is_new.store(false, Ordering::Relaxed);
        state.status().needs_restore = false;
        let saved = saved::load(&state.dir).map(|saved| saved.catalog);
        let is_lost = stored.0.as_ref().map_or(owner.is_claimed, |stored| {
            let is_later =
                |it: &RemoteCatalog| it.owner == owner.id && it.sequence > stored.sequence;
            self.bucket.is_older(stored) || saved.as_ref().is_some_and(is_later)
        });
        if is_lost {
            state.invalidate();
        }
        let is_saved = saved == stored.0;
        let newest = saved.filter(|_| is_lost).or_else(|| stored.0.clone()).unwrap_or_default();
        if !state.is_current() {
            self.verify(&mut view, &newest).await?;
            self.schedule(&view.catalog.ended)?;
            view.catalog.files = state.files(newest.files, &mut self.at_startup)?;
            view.catalog.files.retain(|(name, _)| name != UNCONFIRMED);
            if self.is_provisional {
                view.catalog.ended.clear();
                view.catalog.files.push((UNCONFIRMED.to_owned(), Vec::new()));
            }
            let generation = self.generation;
            let remember = |owner: &_| state.store_owner(owner, generation);
            let catalog = self.bucket.replace(stored, view.catalog, remember).await?;
            if std::mem::replace(&mut self.generation, catalog.generation) != catalog.generation {
                state.events.tier_started(state.tier.store.location());
                if self.bucket.may_bury() {
                    // It continues in the background, and the next start makes up for a failure.
                    drop(state.tier.store.remove_unfinished(catalog.generation));
                }
            }
            if is_lost {
                state.events.tier_catalog_replaced(state.tier.store.location());
            }
            self.schedule(&catalog.ended)?;
            self.save(catalog, view.unmade);
            self.files = files;
        } else if !is_saved {
            self.save(newest, view.unmade);
        }
        state.store_owner(&self.bucket.owner(), self.generation)?;
        // A marker must not cover a later loss.
        owner_file::remove(&state.dir, CLAIM)?;
        discard::clear(&state.dir)?;
        self.checked = Instant::now();
        // After a confirmation meanwhile, the tombstones remain to be published.
        if self.is_provisional == state.ownership.is_provisional() {
            state.published.store(changes + 1, Ordering::Release);
        }
        Ok(())
    }

    /// Fails if publishing `view` would lose part of `stored`, unless the operator has decided that.
    async fn verify(
        &mut self,
        view: &mut TierView,
        stored: &RemoteCatalog,
    ) -> Result<(), TierError> {
        let (state, unknown) = (self.state, view.unknown(stored));
        let is_behind = |first: &TierView| first.is_behind(stored, state.has(SAVED_CATALOG_FILE));
        if self.unverified.as_ref().is_some_and(is_behind) || self.has_segments(&unknown).await? {
            let conflict = CatalogConflict::between(&state.dir, view, stored);
            if !conflict.is_decided() {
                conflict.report().unwrap_or_else(|error| state.events.tier_not_saved(&error));
                if saved::load(&state.dir).is_none_or(|saved| saved.catalog != *stored) {
                    // The startup could not know about these changes.
                    state.ownership.restrictions.set_policy_unverified();
                    self.save(stored.clone(), view.unmade.clone());
                }
                state.status().is_outdated = true;
                return Err(TierError::Outdated);
            }
            let partitions = unknown.len();
            view.catalog.ended.extend(&unknown);
            let owner = self.bucket.owner().id;
            let held = view.claim.filter(|it| it.owner == owner).unwrap_or_default();
            let claim = Claim { owner, sequence: held.sequence.max(stored.sequence), ..held };
            state.in_catalog(move |desk| desk.discard(&unknown, claim))?;
            state.events.tier_discarded(partitions);
        }
        self.unverified = None;
        state.ownership.restrictions.set_verified();
        state.status().is_outdated = false;
        // The local catalog has the whole effect of the decision, even if it is not published in this run.
        Ok(discard::clear(&state.dir)?)
    }

    async fn has_segments(&self, incarnations: &[u64]) -> Result<bool, TierError> {
        for incarnation in incarnations {
            let objects = self.state.tier.store.list(&incarnation.to_string()).await?;
            if objects.iter().any(|(key, _)| generation_of_key(key).is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the local copy. Uploads must not wait for disk space, so the next update retries a failure.
    fn save(&self, catalog: RemoteCatalog, unmade: Vec<u64>) {
        let state = self.state;
        let is_first = !state.has(ORIGIN_FILE) && !state.ownership.is_provisional();
        let recorded = if is_first { owner_file::confirm(&state.dir) } else { Ok(()) };
        let copy = SavedCatalog { catalog, unmade };
        if let Err(error) = recorded.and_then(|()| saved::store(&state.dir, &copy)) {
            state.events.tier_not_saved(&error);
        }
    }

    /// Starts or resumes the grace period of the incarnations that are new among `ended`.
    fn schedule(&mut self, ended: &[u64]) -> Result<(), TierError> {
        let (state, grace) = (self.state, self.state.tier.delay_of_deletions());
        let new = Vec::from_iter(ended.iter().copied().filter(|it| !self.ended.contains_key(it)));
        if !new.is_empty() {
            for (ended, age) in state.in_catalog(move |desk| Ok(desk.start_grace_periods(&new)))? {
                self.ended.insert(ended, Instant::now() + grace.saturating_sub(age));
            }
        }
        state.status().ended_partitions = self.ended.len() as u64;
        Ok(())
    }

    /// Deletes the objects of some partitions whose grace period is over. False if there are none.
    async fn bury(&mut self) -> Result<bool, TierError> {
        let (state, now) = (self.state, Instant::now());
        let due = self.ended.iter().filter(|(_, due)| **due <= now);
        let due: Vec<u64> = due.map(|(ended, _)| *ended).take(BURIALS_AT_ONCE).collect();
        if due.is_empty() || self.is_provisional || !self.bucket.may_bury() {
            return Ok(false);
        }
        self.bucket.bury(&due).await?;
        for ended in &due {
            self.ended.remove(ended);
        }
        state.in_catalog(move |desk| desk.drop_tombstones(&due))?;
        if self.ended.is_empty() {
            state.invalidate();
        }
        state.status().ended_partitions = self.ended.len() as u64;
        Ok(true)
    }
}
