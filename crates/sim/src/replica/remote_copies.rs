//! The other copies of a replica's log: its peers and its bucket.

use std::cell::Cell;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::tier::{Owner, RemoteManifest, RemoteSegment, manifest_key};
use corelog_io::sim::{Rng, Sim, SimStore};
use corelog_storage::{RepairSource, SourceError, TierConfig};

use super::CheckResult;
use super::oracle::LogModel;
use crate::single_partition::INCARNATION;

/// The committed batches that the peers hold. A damaged batch has no bytes.
#[derive(Default)]
pub(super) struct BatchesOnPeers(Mutex<Vec<(Range<u64>, Option<Bytes>)>>);

impl BatchesOnPeers {
    /// Replaces the peers' batches with the visible batches of `log`.
    pub(super) fn copy_from(&self, log: &LogModel, mut is_damaged: impl FnMut() -> bool) {
        let visible = log.batches.iter().filter(|batch| batch.offsets.end <= log.visible);
        let held =
            visible.map(|it| (it.offsets.clone(), (!is_damaged()).then(|| it.bytes.clone())));
        *self.0.lock().expect("one thread") = held.collect();
    }
}

impl RepairSource for BatchesOnPeers {
    fn read(&self, offset: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        let held = self.0.lock().expect("one thread");
        Box::pin(std::future::ready(
            match held.iter().find(|(offsets, _)| offsets.contains(&offset)) {
                Some((_, bytes)) => bytes.clone().ok_or(SourceError::Damaged),
                None => Err(SourceError::Behind),
            },
        ))
    }
}

pub(super) struct SimulatedBucket {
    pub(super) store: SimStore,
    pub(super) config: TierConfig,
    pub(super) owner: Rc<Cell<Owner>>,
}

impl SimulatedBucket {
    pub(super) fn random(sim: &Sim, rng: &mut Rng) -> Self {
        let mut config = TierConfig::default();
        config.local_bytes = rng.pick(&[0, 0, 0, 2 << 20]);
        config.seal_after = rng.chance(1, 3).then_some(Duration::from_millis(50));
        config.delete_after = Duration::from_millis(rng.pick(&[0, 1_000]));
        let owner = Rc::new(Cell::new(Owner { id: 1, sequence: 0, is_claimed: false }));
        SimulatedBucket { store: SimStore::new(sim.platform(), rng.next_u64()), config, owner }
    }

    fn manifest(&self) -> RemoteManifest {
        let bytes = self.store.with(|objects| objects.get(&manifest_key(INCARNATION)).cloned());
        bytes
            .map(|it| RemoteManifest::decode(&it, INCARNATION).expect("it is intact"))
            .unwrap_or_default()
    }

    /// Whether the current owner has uploaded an object beyond the end of the bucket's manifest.
    pub(super) fn is_uploading(&self) -> bool {
        let manifest = self.manifest();
        self.store.with(|objects| {
            let mut all = objects.keys().filter_map(|key| RemoteSegment::of_key(key));
            all.any(|(it, _)| it.base >= manifest.end() && it.generation >= manifest.generation)
        })
    }

    /// Fails unless undamaged segments in the bucket hold all of `offsets`.
    pub(super) fn check_published(&self, offsets: Range<u64>) -> CheckResult {
        let manifest = self.manifest();
        match offsets.into_iter().find(|at| manifest.holding(*at).is_none_or(|it| it.is_damaged)) {
            Some(offset) => Err(format!("offset {offset} is not published: {manifest:?}")),
            None => Ok(()),
        }
    }
}
