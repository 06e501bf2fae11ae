//! A medium with a volatile write cache, so that a power cut also loses direct writes that were never
//! synced.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use corelog_io::sim::Rng;
use corelog_testkit::block::{DeviceBackend, PendingWriteReply};

/// The size of the device and of a sector, in bytes. A sector is written atomically.
pub const DEVICE_BYTES: u64 = 2 << 30;
pub const SECTOR_BYTES: usize = 4096;

struct DeviceState {
    image: File,
    /// Sectors that are not in the image yet, by position.
    unflushed_sectors_by_position: BTreeMap<u64, Vec<u8>>,
    is_powered: bool,
}

/// An image file and its cache, shared by clones.
#[derive(Clone)]
pub struct WriteCachedDiskImage(Arc<Mutex<DeviceState>>);

impl WriteCachedDiskImage {
    pub fn new(image: File) -> WriteCachedDiskImage {
        WriteCachedDiskImage(Arc::new(Mutex::new(DeviceState {
            image,
            unflushed_sectors_by_position: BTreeMap::new(),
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
            for (at, sector) in
                medium.unflushed_sectors_by_position.iter().filter(|_| random.once_in(2))
            {
                medium.image.write_all_at(sector, *at).unwrap();
            }
        }
    }

    pub fn restore_power(&self) {
        let mut medium = self.0.lock().unwrap();
        medium.unflushed_sectors_by_position.clear();
        medium.is_powered = true;
    }
}

impl DeviceBackend for WriteCachedDiskImage {
    const SECTOR_BYTES: usize = SECTOR_BYTES;

    fn capacity_bytes(&self) -> u64 {
        DEVICE_BYTES
    }

    fn read(&self, offset: u64, into: &mut [u8]) {
        let medium = self.0.lock().unwrap();
        medium.image.read_exact_at(into, offset).unwrap();
        for (at, sector) in
            medium.unflushed_sectors_by_position.range(offset..offset + into.len() as u64)
        {
            into[(at - offset) as usize..][..SECTOR_BYTES].copy_from_slice(sector);
        }
    }

    fn write(&self, offset: u64, data: &[u8], completion: PendingWriteReply) {
        let sectors =
            (offset..).step_by(SECTOR_BYTES).zip(data.chunks(SECTOR_BYTES).map(<[u8]>::to_vec));
        self.0.lock().unwrap().unflushed_sectors_by_position.extend(sectors);
        completion.complete();
    }

    fn flush(&self) {
        let mut medium = self.0.lock().unwrap();
        if medium.is_powered {
            for (at, sector) in std::mem::take(&mut medium.unflushed_sectors_by_position) {
                medium.image.write_all_at(&sector, at).unwrap();
            }
        }
    }
}
