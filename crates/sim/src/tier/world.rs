//! The state of a tier run that survives crashes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Deref;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::tier::{
    MANIFEST_COPY_FILE, Owner, PublishedManifest, RemoteManifest, generation_of_key, manifest_key,
};
use corelog_format::{FileKind, PartitionManifest, SLOT_LEN, TieredManifest, parse_file_name};
use corelog_io::sim::{Event, Rng, SimStore, StoreFault, StoreOp};
use corelog_io::{Clock, IoOp};
use corelog_storage::{Snapshot, TierConfig, TierError, claim_published_manifest, take_over};

use super::CheckResult;
use super::damage::InjectedDamage;
use super::expected_state::ExpectedNodeState;
use crate::Probe;
use crate::journal_tier_setup::{BacklogState, segment_offset_in};
use crate::simulation::{RunSettings, Simulation};

pub(super) const INCARNATION: u64 = 7;

pub(super) struct World {
    simulation: Rc<Simulation>,
    pub(super) store: SimStore,
    pub(super) tier_config: TierConfig,
    pub(super) is_journaled: bool,
    pub(super) has_exact_trims: bool,
    pub(super) backlog: Cell<BacklogState>,
    /// A restore has begun, so the current owner may already be fenced.
    pub(super) is_restoring: Cell<bool>,
    pub(super) has_store_faults: Cell<bool>,
    pub(super) damage: Rc<RefCell<InjectedDamage>>,
    /// The last manifest that a node has written to the bucket.
    pub(super) published_manifest: Rc<RefCell<PublishedManifest>>,
    expected_bucket_owner_state: RefCell<Rc<ExpectedNodeState>>,
    restore_attempts: Cell<u64>,
    /// The first violated invariant of the bucket or the disk.
    violation: Rc<RefCell<Option<String>>>,
}

/// Checks the invariants that must hold after every change to the bucket.
fn check_bucket_invariants(
    before: &PublishedManifest,
    now: &PublishedManifest,
    objects: &BTreeMap<String, Bytes>,
    damage: &InjectedDamage,
) -> CheckResult {
    if now.generation < before.generation {
        return Err(format!("generation {} overwrote {}", now.generation, before.generation));
    }
    // The end and the visible start may move back only after the bucket's manifest was damaged. The
    // local segments that it listed are then uploaded again.
    let has_shrunk =
        now.end() < before.end() || now.first_visible_offset() < before.first_visible_offset();
    // Trimmed segments may then be listed again too, as long as their messages stay hidden.
    let has_moved_back = has_shrunk || now.start < before.start;
    if now.first_visible_offset() < before.start
        || (has_moved_back && damage.bucket_manifest_replacement.is_none())
    {
        return Err(format!("the manifest went back from {before:?} to {now:?}"));
    }
    let mut next = now.start;
    let mut damaged_base = None;
    for segment in &now.segments {
        let [log, index] =
            [FileKind::Log, FileKind::Index].map(|kind| segment.key(INCARNATION, kind));
        let has_log = objects.get(&log).is_some_and(|log| log.len() as u64 == segment.bytes);
        let is_whole = damage.segments_with_damaged_log_object.contains(&segment.base)
            || has_log
                && (objects.contains_key(&index)
                    || damage.segments_with_damaged_index_object.contains(&segment.base));
        // A manifest that is rebuilt from the objects omits a damaged one, or lists all or part of it
        // as damaged, if the segment was trimmed locally and cannot be uploaded again.
        let is_trimmed_damage = |base: u64, end: u64| {
            damage.segments_with_damaged_log_object.contains(&base)
                && end <= now.first_visible_offset()
        };
        let is_gap_explained =
            next < segment.base && is_trimmed_damage(damaged_base.unwrap_or(next), segment.base);
        if !is_whole
            || (segment.is_damaged && !is_trimmed_damage(segment.base, segment.end))
            || (segment.base != next && !is_gap_explained)
        {
            return Err(format!(
                "after offset {next}, the manifest lists a bad segment: {segment:?}"
            ));
        }
        (next, damaged_base) = (segment.end, segment.is_damaged.then_some(segment.base));
    }
    Ok(())
}

impl Deref for World {
    type Target = Simulation;

    fn deref(&self) -> &Simulation {
        &self.simulation
    }
}

impl World {
    pub(super) fn new(settings: RunSettings, rng: &mut Rng) -> Self {
        let mut tier = TierConfig::default();
        tier.local_bytes = rng.pick(&[0, 0, 200_000, 600_000, 1 << 30]);
        tier.seal_after = Some(Duration::from_millis(rng.pick(&[50, 800])));
        tier.cache_bytes = rng.pick(&[100_000, 16 << 20]);
        tier.delete_after = Duration::from_millis(rng.pick(&[0, 1_000]));
        tier.part_bytes = rng.pick(&[16 << 10, 8 << 20]);
        let seed = rng.next_u64();
        let simulation = Rc::new(Simulation::new(settings, seed));
        let store = SimStore::new(simulation.sim.platform(), rng.next_u64());
        let violation = Rc::<RefCell<_>>::default();
        let damage = Rc::<RefCell<InjectedDamage>>::default();
        let published = Rc::<RefCell<PublishedManifest>>::default();
        let watched = (Rc::clone(&damage), Rc::clone(&published), Rc::clone(&violation));
        // The simulated tasks refer to the store, so a strong reference would be a cycle.
        let log = Rc::downgrade(&simulation);
        let mut keys = BTreeSet::new();
        store.watch(move |objects| {
            let note = |event: &str| log.upgrade().into_iter().for_each(|it| it.log_event(event));
            let earlier = std::mem::replace(&mut keys, objects.keys().cloned().collect());
            keys.difference(&earlier).for_each(|key| note(&format!("    object {key} is new")));
            earlier.difference(&keys).for_each(|key| note(&format!("    object {key} is gone")));
            let damage = watched.0.borrow();
            let mut before = watched.1.borrow_mut();
            let bytes = objects.get(&manifest_key(INCARNATION));
            let now = match bytes
                .filter(|_| damage.bucket_manifest_replacement != Some(bytes.cloned()))
            {
                Some(bytes) => PublishedManifest::decode(bytes, INCARNATION).expect("it is intact"),
                None => before.clone(),
            };
            if now != *before {
                let start = now.start;
                let visible = now.first_visible_offset();
                let end = now.end();
                note(&format!("    published {start}..{end}, visible from {visible}"));
            }
            if let Err(why) = check_bucket_invariants(&before, &now, objects, &damage) {
                note(&why);
                Option::get_or_insert(&mut watched.2.borrow_mut(), why);
            }
            *before = now;
        });
        World {
            is_journaled: rng.chance(1, 2),
            has_exact_trims: seed.is_multiple_of(2),
            backlog: Cell::default(),
            is_restoring: Cell::new(false),
            expected_bucket_owner_state: RefCell::new(Rc::new(ExpectedNodeState::for_first_node())),
            restore_attempts: Cell::new(0),
            simulation,
            store,
            tier_config: tier,
            violation,
            damage,
            published_manifest: published,
            has_store_faults: Cell::new(false),
        }
    }

    /// Checks and records the disk operations since the last call, then `event`.
    pub(super) fn log_with_disk_trace(&self, event: &str) {
        let node_state = self.expected_bucket_owner_state();
        let journal = node_state.journal_path();
        for event in &self.take_disk_trace() {
            let segment = segment_offset_in(&node_state.dir(), &event.path);
            self.backlog.update(|it| it.after_disk_event(event, &journal, segment.is_some()));
            if event.op == IoOp::Rename && event.path.ends_with("repair.tmp") {
                self.record_coverage(Probe::FileRepaired);
            }
            if event.path.ends_with("repair.tmp")
                && event.path.starts_with(node_state.dir())
                && self.damage.borrow().damaged_local_segment_offsets.is_empty()
            {
                self.violation
                    .borrow_mut()
                    .get_or_insert("a repair began without damage".to_owned());
            }
            if matches!(event.op, IoOp::Rename | IoOp::Remove) {
                let Event { op, path, errno, .. } = event;
                self.log_event(&format!("    {op:?} {}, errno {errno:?}", path.display()));
            }
            let is_eviction =
                event.op == IoOp::Remove && segment >= Some(node_state.highest_allowed_start.get());
            self.record_coverage_if(
                is_eviction && self.backlog.get() == BacklogState::Draining,
                Probe::EvictedInDrain,
            );
        }
        self.log_event(event);
    }

    pub(super) fn check_no_violation(&self) -> CheckResult {
        self.violation.borrow().clone().map_or(Ok(()), Err)
    }

    /// Returns the expected state of the newest node, which owns the bucket.
    pub(super) fn expected_bucket_owner_state(&self) -> Rc<ExpectedNodeState> {
        Rc::clone(&self.expected_bucket_owner_state.borrow())
    }

    /// Injects a fault into `percent` per cent of the store's requests.
    pub(super) fn set_store_faults(&self, percent: u64, mut rng: Rng) {
        self.has_store_faults.set(percent > 0);
        self.log_with_disk_trace(&format!("{percent}% of the requests fail"));
        let mut flipped = HashSet::new();
        self.store.set_rule(move |op, key| {
            let delay = Duration::from_millis(rng.pick(&[1, 300, 3_000, 20_000]));
            let special = match op {
                StoreOp::PutIf => StoreFault::Conflict,
                // Flip a bit in only one read per object. After a second bad read the engine would
                // conclude that the object itself is damaged.
                StoreOp::GetRange if !flipped.contains(key) => StoreFault::Flip,
                _ => StoreFault::Fail(Duration::ZERO),
            };
            let faults =
                [StoreFault::Fail(delay), StoreFault::LoseReply, StoreFault::Late(delay), special];
            let fault = rng.chance(percent, 100).then(|| rng.pick(&faults));
            flipped.extend((fault == Some(StoreFault::Flip)).then(|| key.to_owned()));
            fault
        });
    }

    fn local_manifest(&self, node_state: &ExpectedNodeState) -> Option<PartitionManifest> {
        let bytes = self.sim.disk().contents(format!("{}/manifest", node_state.dir())).ok()?;
        let (a, b) = bytes.split_at_checked(SLOT_LEN)?;
        Some(PartitionManifest::pick(a, b).ok()??.0)
    }

    pub(super) fn first_local_offset(&self, node_state: &ExpectedNodeState) -> u64 {
        self.local_manifest(node_state).map_or(0, |manifest| manifest.tiered.local.first_offset)
    }

    pub(super) fn count_objects_not_in_manifest(&self) -> usize {
        self.store.with(|objects| {
            let segments = objects.keys().filter(|key| generation_of_key(key).is_some());
            segments.count().saturating_sub(2 * self.published_manifest.borrow().segments.len())
        })
    }

    /// Crashes the process, and checks that every message that is no longer on the local disk was
    /// published or trimmed.
    pub(super) fn crash(&self, is_power_cut: bool, seed: u64) -> CheckResult {
        self.log_with_disk_trace(if is_power_cut { "power cut" } else { "kill" });
        let disk = self.sim.disk();
        let ledger = self.expected_bucket_owner_state();
        self.end_process(is_power_cut, seed);
        disk.lift_all();
        self.backlog.take();
        self.record_coverage_if(self.is_restoring.get(), Probe::CrashInRestore);
        self.record_coverage_if(self.count_objects_not_in_manifest() > 0, Probe::CrashInUpload);
        let is_repair = |path: &PathBuf| {
            path.starts_with(ledger.dir()) && path.to_string_lossy().contains("repair")
        };
        self.record_coverage_if(disk.files().iter().any(is_repair), Probe::CrashInRepair);
        let Some(manifest) = self.local_manifest(&ledger) else { return Ok(()) };
        let TieredManifest { local, log_start } = manifest.tiered;
        let files = disk.files().into_iter().filter(|path| path.starts_with(ledger.dir()));
        let mut bases = files.filter_map(|path| parse_file_name(path.file_name()?.to_str()?));
        bases
            .any(|(base, _)| base < local.first_offset)
            .then(|| self.record_coverage(Probe::CrashInEviction));
        if log_start < local.first_offset {
            let copy =
                disk.contents(format!("{}/{MANIFEST_COPY_FILE}", ledger.dir())).unwrap_or_default();
            let known = RemoteManifest::decode(&copy, INCARNATION).map_or(0, |copy| copy.end());
            self.record_coverage_if(known < local.first_offset, Probe::ManifestCopyOutdated);
            let published = self.published_manifest.borrow().end();
            // After the local manifest was rebuilt, the log may adopt the bucket's lower start. Only
            // the visible start then records an exact trim.
            let trimmed = manifest.visible_start.min(ledger.highest_exact_start.get());
            if published.max(trimmed) < local.first_offset {
                return Err(format!(
                    "evicted up to {}, published up to {published}",
                    local.first_offset
                ));
            }
        }
        self.check_no_violation()
    }

    /// Restores a new node from the bucket, retrying while the store fails.
    pub(super) async fn restore_node_from_bucket(&self) -> CheckResult {
        self.is_restoring.set(true);
        let store = self.store.shared();
        let former = self.expected_bucket_owner_state();
        let (owner, manifest) = loop {
            self.restore_attempts.update(|count| count + 1);
            let id = self.restore_attempts.get();
            let attempt = async {
                let (catalog, ()) = take_over(&*store, id, 0, |_| Ok::<_, TierError>(())).await?;
                let owner = Owner { id, sequence: catalog.sequence, is_claimed: true };
                let claimed = claim_published_manifest(&*store, INCARNATION, catalog.generation);
                Ok((owner, claimed.await?))
            };
            match attempt.await {
                Ok(claimed) => break claimed,
                Err(TierError::Store(_)) => self.sim.clock().sleep(Duration::from_millis(10)).await,
                Err(error) => return Err(format!("the restore failed: {error}")),
            }
        };
        let start = manifest.start;
        let end = manifest.end();
        self.log_with_disk_trace(&format!("restored {start}..{end}"));
        if start > former.highest_allowed_start.get() {
            return Err(format!("the restored log begins at {start}"));
        }
        if manifest.visible_start > former.highest_exact_start.get().min(end) {
            return Err(format!("the restored log is hidden below {}", manifest.visible_start));
        }
        self.record_coverage_if(manifest.visible_start > start, Probe::ExactStartRestored);
        self.record_coverage_if(
            end < former.lowest_exact_start.get(),
            Probe::ExactStartBeyondBucket,
        );
        self.record_coverage_if(end < former.durable_end.get(), Probe::OffsetsReused);
        let ledger = former.for_restored_node(owner, &manifest);
        for (name, bytes) in Snapshot::files_from_bucket(manifest, &[]) {
            self.sim
                .disk()
                .put(format!("{}/{name}", ledger.dir()), &bytes)
                .map_err(|e| e.to_string())?;
        }
        // The new machine's clock lags by two seconds.
        self.sim.clock().step(-2_000_000);
        self.damage.take();
        self.expected_bucket_owner_state.replace(Rc::new(ledger));
        self.is_restoring.set(false);
        self.record_coverage(Probe::Restored);
        Ok(())
    }
}
