//! Restores from a directory bucket whose objects have valid checksums and arbitrary content. The
//! restore must either fail with an error, or leave a bucket that can be restored again.
//!
//! The input is a catalog followed by manifests, each of which begins with its magic.
#![no_main]

use std::fs;
use std::sync::LazyLock;

use corelog::internal::format::checksum::xxh3;
use corelog::internal::format::tier::{CATALOG_KEY, manifest_key};
use corelog::internal::restore_read_only;
use corelog::tier::{Tier, restore};
use corelog_tier::Store;
use libfuzzer_sys::fuzz_target;
use tempfile::TempDir;

static BUCKET: LazyLock<(TempDir, Store)> = LazyLock::new(|| {
    let dir = TempDir::new().unwrap();
    let store = Store::open(dir.path().to_str().unwrap()).unwrap();
    (dir, store)
});

fuzz_target!(|input: &[u8]| {
    let (bucket, store) = &*BUCKET;
    fs::remove_dir_all(bucket).unwrap();
    fs::create_dir(bucket).unwrap();
    let manifests = (1..input.len()).filter(|at| input[*at..].starts_with(b"CLOGTMAN"));
    let mut start = 0;
    for end in manifests.take(4).chain([input.len()]) {
        let mut object = input[start..end].to_vec();
        let Some(incarnation) = object.get(24..32) else { return };
        let path = bucket.path().join(match start {
            0 => CATALOG_KEY.to_owned(),
            _ => manifest_key(u64::from_le_bytes(incarnation.try_into().unwrap())),
        });
        let checksum = xxh3(&object[16..]);
        object[8..16].copy_from_slice(&checksum.to_le_bytes());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, object).unwrap();
        start = end;
    }
    let tier = Tier::new(store.clone());
    if restore(TempDir::new().unwrap(), &tier).is_ok() {
        restore_read_only(TempDir::new().unwrap(), &tier).expect("the bucket is still valid");
    }
});
