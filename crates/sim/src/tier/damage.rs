//! Damages local files and bucket objects after one simulated process ends and before the next
//! starts. One copy of each message is always left intact.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::checksum::xxh3;
use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest, RemoteSegment, manifest_key};
use corelog_format::{FileKind, SLOT_LEN, segment_file_name};
use corelog_io::Clock;
use corelog_io::sim::Rng;

use super::CheckResult;
use super::world::{INCARNATION, World};
use crate::Probe;
use crate::params::one_of;

/// The files and objects that were damaged since the local disk and the bucket were last checked to
/// be intact.
#[derive(Default, PartialEq, Eq)]
pub(super) struct InjectedDamage {
    /// The first offsets of the damaged local segments.
    pub(super) local_segments: BTreeSet<u64>,
    /// The first offsets of the segments whose log object in the bucket is damaged.
    pub(super) log_objects: BTreeSet<u64>,
    pub(super) index_objects: BTreeSet<u64>,
    has_older_manifest: bool,
    pub(super) in_local_manifest: bool,
    pub(super) in_manifest_copy: bool,
    /// The bytes that replaced the bucket's manifest. `Some(None)` if the manifest was deleted.
    pub(super) remote_manifest: Option<Option<Bytes>>,
}

impl InjectedDamage {
    pub(super) fn is_none(&self) -> bool {
        *self == InjectedDamage::default()
    }

    /// Whether the local manifest is the last reliable record of the log's start. Without it,
    /// trimmed segments would be indistinguishable from lost ones.
    fn needs_local_start(&self) -> bool {
        self.has_older_manifest && self.in_manifest_copy && self.remote_manifest.is_some()
    }

    /// Whether the bucket's manifest is the last reliable record of the log's start.
    fn needs_remote_start(&self) -> bool {
        self.has_older_manifest && self.in_manifest_copy && self.in_local_manifest
    }

    /// Whether an object in the bucket is damaged, so that a restore may lack published messages.
    pub(super) fn is_in_bucket(&self) -> bool {
        !self.log_objects.is_empty()
            || !self.index_objects.is_empty()
            || self.remote_manifest.is_some()
    }
}

/// Returns `bytes` truncated, with a flipped bit or with a zeroed end, or `None` for a deletion.
fn damage_bytes(bytes: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
    let (mut bytes, at) = (bytes.to_vec(), rng.index(bytes.len().max(1)));
    match rng.below(6) {
        0 => bytes.truncate(one_of(rng, &[0, at])),
        1 => bytes[at..].fill(0),
        2 | 3 => *bytes.get_mut(at)? ^= 1 << rng.below(8),
        _ => return None,
    }
    Some(bytes)
}

impl World {
    /// Damages random files and objects. The local manifest is damaged only if the last process
    /// finished all its work (`was_settled`), because without the manifest recovery cannot
    /// distinguish a torn tail from damage.
    pub(super) fn inject_damage(&self, rng: &mut Rng, was_settled: bool) {
        let segments = self.published.borrow().segments.clone();
        if self.is_restoring.get() || segments.is_empty() {
            return;
        }
        let local_start = self.local_start(&self.owner_ledger());
        let local = &segments[segments.partition_point(|segment| segment.base < local_start)..];
        for _ in 0..rng.between(1, 4) {
            match rng.below(12) {
                0..7 if !local.is_empty() => self.damage_segment(one_of(rng, local), rng),
                7 => self.damage_object(one_of(rng, &segments), FileKind::Index, rng),
                8 | 9 if was_settled || !self.owner_ledger().has_rebuilt_manifest.get() => {
                    let copy = self.read_file(MANIFEST_COPY_FILE).unwrap_or_default();
                    self.replace_file(MANIFEST_COPY_FILE, self.older_or_damaged(&copy, rng));
                    self.damage.borrow_mut().in_manifest_copy = true;
                }
                10 | 11 if !self.damage.borrow().needs_remote_start() => {
                    self.damage_remote_manifest(rng)
                }
                _ => {}
            }
        }
        if was_settled && !self.damage.borrow().needs_local_start() && rng.chance(1, 2) {
            self.replace_file("manifest", rng.chance(1, 2).then(|| vec![7; 2 * SLOT_LEN]));
            self.damage.borrow_mut().in_local_manifest = true;
            self.owner_ledger().has_rebuilt_manifest.set(true);
            self.hit(Probe::LocalManifestLost);
        }
        self.owner_ledger().older_manifest.replace(Some(self.published.borrow().encode()));
    }

    fn damage_segment(&self, segment: RemoteSegment, rng: &mut Rng) {
        let name = segment_file_name(segment.base);
        // Never damage both copies of a segment, even after a repair. A power cut or a lost
        // manifest can undo the repair.
        let is_damaged = self.damage.borrow().local_segments.contains(&segment.base)
            || self.damage.borrow().log_objects.contains(&segment.base);
        let Some(bytes) = self.read_file(&name).filter(|_| !is_damaged) else { return };
        if rng.chance(2, 5) {
            return self.damage_object(segment, FileKind::Log, rng);
        }
        self.replace_file(&name, damage_bytes(&bytes, rng));
        self.damage.borrow_mut().local_segments.insert(segment.base);
    }

    fn damage_object(&self, segment: RemoteSegment, kind: FileKind, rng: &mut Rng) {
        let key = segment.key(INCARNATION, kind);
        self.replace_object(
            &key,
            self.read_object(&key).and_then(|bytes| damage_bytes(&bytes, rng)),
        );
        let InjectedDamage { log_objects, index_objects, .. } = &mut *self.damage.borrow_mut();
        let damaged = if kind == FileKind::Log { log_objects } else { index_objects };
        damaged.insert(segment.base);
    }

    fn damage_remote_manifest(&self, rng: &mut Rng) {
        // Wait for delayed writes first. Otherwise a former owner's conditional write could match
        // the replaced manifest and succeed.
        self.sim.run(self.sim.clock().sleep(Duration::from_secs(30)));
        let (key, bytes) = (manifest_key(INCARNATION), self.published.borrow().encode());
        self.replace_object(&key, self.older_or_damaged(&bytes, rng));
        self.damage.borrow_mut().remote_manifest = Some(self.read_object(&key));
        self.hit(Probe::RemoteManifestLost);
    }

    fn older_or_damaged(&self, manifest: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
        let older = self.owner_ledger().older_manifest.borrow().clone();
        let older =
            older.filter(|_| !self.owner_ledger().has_rebuilt_manifest.get() && rng.chance(1, 3));
        self.damage.borrow_mut().has_older_manifest |= older.is_some();
        older
            .inspect(|_| self.log_event("an older manifest returns"))
            .or_else(|| damage_bytes(manifest, rng))
    }

    fn read_file(&self, name: &str) -> Option<Vec<u8>> {
        self.sim.disk().contents(format!("{}/{name}", self.owner_ledger().dir())).ok()
    }

    fn read_object(&self, key: &str) -> Option<Bytes> {
        self.store.with(|objects| objects.get(key).cloned())
    }

    fn replace_file(&self, name: &str, bytes: Option<Vec<u8>>) {
        let (disk, path) = (self.sim.disk(), format!("{}/{name}", self.owner_ledger().dir()));
        let Some(before) = self.read_file(name) else { return };
        self.log_event(&format!(
            "damaged {path}: {:?} of {} bytes",
            bytes.as_ref().map(Vec::len),
            before.len()
        ));
        bytes
            .map_or_else(|| disk.delete(&path), |bytes| disk.put(&path, &bytes))
            .expect("it exists");
    }

    fn replace_object(&self, key: &str, bytes: Option<Vec<u8>>) {
        self.log_event(&format!("damaged object {key}: {:?} bytes", bytes.as_ref().map(Vec::len)));
        self.store.with(|objects| match bytes {
            Some(bytes) => objects.insert(key.to_owned(), bytes.into()),
            None => objects.remove(key),
        });
    }

    /// Checks that the manifests, all objects and all retained files are intact. Call it once the
    /// node has finished its background work.
    pub(super) fn check_repaired(&self) -> CheckResult {
        let decode = |bytes: &[u8]| RemoteManifest::decode(bytes, INCARNATION).ok();
        let stored = self.read_object(&manifest_key(INCARNATION)).and_then(|bytes| decode(&bytes));
        let stored = stored.ok_or("the bucket's manifest was not repaired")?;
        let copy = self.read_file(MANIFEST_COPY_FILE).and_then(|bytes| decode(&bytes));
        if copy.as_ref().is_none_or(|copy| copy.segments != stored.segments) {
            return Err(format!("the copy of {stored:?} was not repaired: {copy:?}"));
        }
        let ledger = self.owner_ledger();
        if stored.end() != ledger.durable_end.get() || stored.start < ledger.start_min.get() {
            return Err(format!("the bucket has the offsets {}..{}", stored.start, stored.end()));
        }
        for segment in &stored.segments {
            for (kind, checksum) in
                [(FileKind::Log, segment.checksum), (FileKind::Index, segment.index_checksum)]
            {
                let key = segment.key(INCARNATION, kind);
                if self.read_object(&key).is_none_or(|bytes| xxh3(&bytes) != checksum) {
                    return Err(format!("the object {key} was not repaired"));
                }
            }
        }
        for segment in stored.from(self.local_start(&ledger)) {
            let name = segment_file_name(segment.base);
            if self.read_file(&name).is_none_or(|bytes| xxh3(&bytes) != segment.checksum) {
                return Err(format!("the file {name} was not repaired"));
            }
        }
        self.damage.take();
        Ok(())
    }
}
