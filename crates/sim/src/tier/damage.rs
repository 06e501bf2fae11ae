//! Damages local files and bucket objects after one simulated process ends and before the next
//! starts. One copy of each message is always left intact.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::checksum::xxh3;
use corelog_format::tier::{MANIFEST_COPY_FILE, PublishedManifest, RemoteSegment, manifest_key};
use corelog_format::{FileKind, SLOT_LEN, segment_file_name};
use corelog_io::Clock;
use corelog_io::sim::Rng;

use super::CheckResult;
use super::world::{INCARNATION, World};
use crate::Probe;

/// The files and objects that were damaged since the local disk and the bucket were last checked to
/// be intact.
#[derive(Default, PartialEq, Eq)]
pub(super) struct InjectedDamage {
    /// The first offsets of the damaged local segments.
    pub(super) damaged_local_segment_offsets: BTreeSet<u64>,
    /// The first offsets of the segments whose log object in the bucket is damaged.
    pub(super) segments_with_damaged_log_object: BTreeSet<u64>,
    pub(super) segments_with_damaged_index_object: BTreeSet<u64>,
    was_manifest_rolled_back: bool,
    pub(super) is_local_manifest_damaged: bool,
    pub(super) is_bucket_manifest_copy_damaged: bool,
    /// The bytes that replaced the bucket's manifest. `Some(None)` if the manifest was deleted.
    pub(super) bucket_manifest_replacement: Option<Option<Bytes>>,
}

impl InjectedDamage {
    pub(super) fn is_empty(&self) -> bool {
        *self == InjectedDamage::default()
    }

    /// Whether the local manifest is the last reliable record of the log's start. Without it,
    /// trimmed segments would be indistinguishable from lost ones.
    fn must_keep_local_manifest_intact(&self) -> bool {
        self.was_manifest_rolled_back
            && self.is_bucket_manifest_copy_damaged
            && self.bucket_manifest_replacement.is_some()
    }

    /// Whether the bucket's manifest is the last reliable record of the log's start.
    fn must_keep_bucket_manifest_intact(&self) -> bool {
        self.was_manifest_rolled_back
            && self.is_bucket_manifest_copy_damaged
            && self.is_local_manifest_damaged
    }

    /// Whether an object in the bucket is damaged, so that a restore may lack published messages.
    pub(super) fn is_bucket_damaged(&self) -> bool {
        !self.segments_with_damaged_log_object.is_empty()
            || !self.segments_with_damaged_index_object.is_empty()
            || self.bucket_manifest_replacement.is_some()
    }
}

/// Returns `bytes` truncated, with a flipped bit or with a zeroed end, or `None` for a deletion.
fn damage_bytes(bytes: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
    let mut bytes = bytes.to_vec();
    let at = rng.index(bytes.len().max(1));
    match rng.below(6) {
        0 => bytes.truncate(rng.pick(&[0, at])),
        1 => bytes[at..].fill(0),
        2 | 3 => *bytes.get_mut(at)? ^= 1 << rng.below(8),
        _ => return None,
    }
    Some(bytes)
}

impl World {
    /// Damages random files and objects. The local manifest is damaged only if the last process
    /// finished all its work (`had_finished_background_work`), because without the manifest
    /// recovery cannot distinguish a torn tail from damage.
    pub(super) fn inject_damage(&self, rng: &mut Rng, had_finished_background_work: bool) {
        // A rebuilt manifest may list fewer segments, whose local files are then the only copy.
        if self.damage.borrow().bucket_manifest_replacement.is_some() {
            self.wait_for_delayed_writes();
        }
        let segments = self.published_manifest.borrow().segments.clone();
        if self.is_restoring.get() || segments.is_empty() {
            return;
        }
        let local_start = self.first_local_offset(&self.expected_bucket_owner_state());
        let local = &segments[segments.partition_point(|segment| segment.base < local_start)..];
        for _ in 0..rng.between(1, 4) {
            match rng.below(12) {
                0..7 if !local.is_empty() => self.damage_segment(rng.pick(local), rng),
                7 => self.damage_object(rng.pick(&segments), FileKind::Index, rng),
                8 | 9
                    if had_finished_background_work
                        || !self.expected_bucket_owner_state().has_rebuilt_manifest.get() =>
                {
                    let copy = self.read_file(MANIFEST_COPY_FILE).unwrap_or_default();
                    self.replace_file(
                        MANIFEST_COPY_FILE,
                        self.roll_back_or_damage_manifest(&copy, rng),
                    );
                    self.damage.borrow_mut().is_bucket_manifest_copy_damaged = true;
                }
                10 | 11 if !self.damage.borrow().must_keep_bucket_manifest_intact() => {
                    self.damage_remote_manifest(rng)
                }
                _ => {}
            }
        }
        if had_finished_background_work
            && !self.damage.borrow().must_keep_local_manifest_intact()
            && rng.chance(1, 2)
        {
            self.replace_file("manifest", rng.chance(1, 2).then(|| vec![7; 2 * SLOT_LEN]));
            self.damage.borrow_mut().is_local_manifest_damaged = true;
            self.expected_bucket_owner_state().has_rebuilt_manifest.set(true);
            self.record_coverage(Probe::LocalManifestLost);
        }
        let expected = self.expected_bucket_owner_state();
        // A rebuilt manifest lacks the visible start, so the copy was its last local record.
        if expected.has_rebuilt_manifest.get()
            && self.damage.borrow().is_bucket_manifest_copy_damaged
        {
            expected.lowest_exact_start.set(0);
        }
        expected.earlier_bucket_manifest.replace(Some(self.published_manifest.borrow().encode()));
    }

    fn damage_segment(&self, segment: RemoteSegment, rng: &mut Rng) {
        let name = segment_file_name(segment.base);
        // Never damage both copies of a segment, even after a repair. A power cut or a lost
        // manifest can undo the repair.
        let is_damaged = self.damage.borrow().damaged_local_segment_offsets.contains(&segment.base)
            || self.damage.borrow().segments_with_damaged_log_object.contains(&segment.base);
        let Some(bytes) = self.read_file(&name).filter(|_| !is_damaged) else { return };
        if rng.chance(2, 5) {
            return self.damage_object(segment, FileKind::Log, rng);
        }
        self.replace_file(&name, damage_bytes(&bytes, rng));
        self.damage.borrow_mut().damaged_local_segment_offsets.insert(segment.base);
    }

    fn damage_object(&self, segment: RemoteSegment, kind: FileKind, rng: &mut Rng) {
        let key = segment.key(INCARNATION, kind);
        self.replace_object(
            &key,
            self.read_object(&key).and_then(|bytes| damage_bytes(&bytes, rng)),
        );
        let InjectedDamage {
            segments_with_damaged_log_object: log_objects,
            segments_with_damaged_index_object: index_objects,
            ..
        } = &mut *self.damage.borrow_mut();
        let damaged = if kind == FileKind::Log { log_objects } else { index_objects };
        damaged.insert(segment.base);
    }

    fn wait_for_delayed_writes(&self) {
        self.sim.run(self.sim.clock().sleep(Duration::from_secs(30)));
    }

    fn damage_remote_manifest(&self, rng: &mut Rng) {
        // A former owner's conditional write could otherwise match the replaced manifest.
        self.wait_for_delayed_writes();
        let key = manifest_key(INCARNATION);
        let bytes = self.published_manifest.borrow().encode();
        self.replace_object(&key, self.roll_back_or_damage_manifest(&bytes, rng));
        self.damage.borrow_mut().bucket_manifest_replacement = Some(self.read_object(&key));
        self.record_coverage(Probe::RemoteManifestLost);
    }

    fn roll_back_or_damage_manifest(&self, manifest: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
        let older = self.expected_bucket_owner_state().earlier_bucket_manifest.borrow().clone();
        let older = older.filter(|_| {
            !self.expected_bucket_owner_state().has_rebuilt_manifest.get() && rng.chance(1, 3)
        });
        self.damage.borrow_mut().was_manifest_rolled_back |= older.is_some();
        older
            .inspect(|_| self.log_with_disk_trace("an older manifest returns"))
            .or_else(|| damage_bytes(manifest, rng))
    }

    fn read_file(&self, name: &str) -> Option<Vec<u8>> {
        self.sim
            .disk()
            .contents(format!("{}/{name}", self.expected_bucket_owner_state().dir()))
            .ok()
    }

    fn read_object(&self, key: &str) -> Option<Bytes> {
        self.store.with(|objects| objects.get(key).cloned())
    }

    fn replace_file(&self, name: &str, bytes: Option<Vec<u8>>) {
        let disk = self.sim.disk();
        let path = format!("{}/{name}", self.expected_bucket_owner_state().dir());
        let Some(before) = self.read_file(name) else { return };
        self.log_with_disk_trace(&format!(
            "damaged {path}: {:?} of {} bytes",
            bytes.as_ref().map(Vec::len),
            before.len()
        ));
        bytes
            .map_or_else(|| disk.delete(&path), |bytes| disk.put(&path, &bytes))
            .expect("it exists");
    }

    fn replace_object(&self, key: &str, bytes: Option<Vec<u8>>) {
        self.log_with_disk_trace(&format!(
            "damaged object {key}: {:?} bytes",
            bytes.as_ref().map(Vec::len)
        ));
        self.store.with(|objects| match bytes {
            Some(bytes) => objects.insert(key.to_owned(), bytes.into()),
            None => objects.remove(key),
        });
    }

    /// Checks that the manifests, all objects and all retained files are intact. Call it once the
    /// node has finished its background work. Its polls begin at `visible_start`.
    pub(super) fn check_repaired(&self, visible_start: u64) -> CheckResult {
        let decode = |bytes: &[u8]| PublishedManifest::decode(bytes, INCARNATION).ok();
        let stored = self.read_object(&manifest_key(INCARNATION)).and_then(|bytes| decode(&bytes));
        let stored = stored.ok_or("the bucket's manifest was not repaired")?;
        let copy = self.read_file(MANIFEST_COPY_FILE).and_then(|bytes| decode(&bytes));
        if copy.as_ref().is_none_or(|copy| copy.segments != stored.segments) {
            return Err(format!("the copy of {stored:?} was not repaired: {copy:?}"));
        }
        let oldest = stored.segments.first();
        if let Some(hidden) = oldest.filter(|segment| segment.end <= visible_start) {
            return Err(format!("{hidden:?} is kept below the start {visible_start}"));
        }
        if copy.iter().chain([&stored]).any(|it| it.first_visible_offset() != visible_start) {
            return Err(format!("the start {visible_start} is not in {stored:?} and {copy:?}"));
        }
        let ledger = self.expected_bucket_owner_state();
        if stored.end() != ledger.durable_end.get()
            || stored.start < ledger.lowest_allowed_start.get()
        {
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
        for segment in stored.from(self.first_local_offset(&ledger)) {
            let name = segment_file_name(segment.base);
            if self.read_file(&name).is_none_or(|bytes| xxh3(&bytes) != segment.checksum) {
                return Err(format!("the file {name} was not repaired"));
            }
        }
        self.damage.take();
        Ok(())
    }
}
