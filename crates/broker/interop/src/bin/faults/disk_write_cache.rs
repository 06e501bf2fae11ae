//! A medium with a volatile write cache, so that a power cut also loses direct writes that were never
//! synced.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use corelog_io::sim::Rng;
use corelog_testkit::block::{Completion, Medium};

/// The size of the device and of a sector, in bytes. A sector is written atomically.
pub const DEVICE_BYTES: u64 = 2 << 30;
pub const SECTOR: usize = 4096;

struct Sectors {
    image: File,
    /// Sectors that are not in the image yet, by position.
    cache: BTreeMap<u64, Vec<u8>>,
    is_powered: bool,
}

/// An image file and its cache, shared by clones.
#[derive(Clone)]
pub struct CachedImage(Arc<Mutex<Sectors>>);

impl CachedImage {
    pub fn new(image: File) -> CachedImage {
        CachedImage(Arc::new(Mutex::new(Sectors {
            image,
            cache: BTreeMap::new(),
            is_powered: true,
        })))
    }

    /// Simulates a power cut, after which nothing becomes durable. Half of the power cuts lose the
    /// whole cache, and the others lose a random half of it. Requests still succeed, so that the
    /// file system can be unmounted.
    pub fn cut_power(&self, random: &mut Rng) {
        let mut medium = self.0.lock().unwrap();
        medium.is_powered = false;
        if random.once_in(2) {
            for (at, sector) in medium.cache.iter().filter(|_| random.once_in(2)) {
                medium.image.write_all_at(sector, *at).unwrap();
            }
        }
    }

    pub fn restore_power(&self) {
        let mut medium = self.0.lock().unwrap();
        medium.cache.clear();
        medium.is_powered = true;
    }
}

impl Medium for CachedImage {
    const SECTOR: usize = SECTOR;

    fn bytes(&self) -> u64 {
        DEVICE_BYTES
    }

    fn read(&self, offset: u64, into: &mut [u8]) {
        let medium = self.0.lock().unwrap();
        medium.image.read_exact_at(into, offset).unwrap();
        for (at, sector) in medium.cache.range(offset..offset + into.len() as u64) {
            into[(at - offset) as usize..][..SECTOR].copy_from_slice(sector);
        }
    }

    fn write(&self, offset: u64, data: &[u8], completion: Completion) {
        let sectors = (offset..).step_by(SECTOR).zip(data.chunks(SECTOR).map(<[u8]>::to_vec));
        self.0.lock().unwrap().cache.extend(sectors);
        completion.complete();
    }

    fn flush(&self) {
        let mut medium = self.0.lock().unwrap();
        if medium.is_powered {
            for (at, sector) in std::mem::take(&mut medium.cache) {
                medium.image.write_all_at(&sector, at).unwrap();
            }
        }
    }
}
