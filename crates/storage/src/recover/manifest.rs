//! The manifest file: the durable mark, kept in two slots so that a torn write loses none.
//!
//! The mark never leads: it is stored only after the sync that it tells of has returned.

use std::path::{Path, PathBuf};

use corelog_format::{Manifest, ManifestError, Mark, SLOT_LEN, Slot, TieredManifest};
use corelog_io::{Buf, Disk, File, IoError, Open, Platform};

use crate::resources::Shared;
use crate::resources::scheduler::{IoClass, Transfer};

/// Name of the manifest in a partition's directory: slot A at byte 0, slot B at 4096.
pub const MANIFEST_FILE: &str = "manifest";

/// Where the next manifest goes and what the last one said.
#[derive(Debug, Clone)]
pub(crate) struct Marker {
    path: Box<Path>,
    next: Slot,
    manifest: Manifest,
    /// Below `first_offset` if segments were evicted.
    log_start: u64,
}

/// What a partition's directory says about itself.
pub(crate) enum Found {
    /// No manifest, or one that was never written.
    None,
    /// Both slots are damaged: treated as absent, but reported.
    Damaged,
    Some(Marker),
}

/// How its slots are written.
const WRITE: Open = Open { write: true, dsync: true, create_new: false, lock: false, short: true };

impl Marker {
    /// A marker for a partition that has none, to be stored at once.
    pub(crate) fn new(
        dir: &Path,
        incarnation: u64,
        first_offset: u64,
        adopted_end: u64,
        mark: Mark,
    ) -> Self {
        let manifest = Manifest { sequence: 0, incarnation, first_offset, adopted_end, mark };
        let path = dir.join(MANIFEST_FILE).as_path().into();
        Marker { path, next: Slot::A, manifest, log_start: first_offset }
    }

    /// The same for a log that begins in the bucket, at `log_start`.
    pub(crate) fn starting_at(self, log_start: u64) -> Self {
        Marker { log_start: log_start.min(self.log_start), ..self }
    }

    /// Reads the manifest of `dir`. A newer version is an error, damage is not.
    pub(crate) async fn load<D: Disk>(disk: &D, dir: &Path) -> Result<Found, LoadError> {
        let path = dir.join(MANIFEST_FILE);
        let file = match disk.open(&path, Open { short: true, ..Open::default() }).await {
            Ok(file) => file,
            Err(error) if error.is_not_found() => return Ok(Found::None),
            Err(error) => return Err(LoadError::Io(error)),
        };
        let slots = read_slots(&file).await.map_err(LoadError::Io)?;
        let picked = TieredManifest::pick(&slots[0], &slots[1]);
        file.close().await.map_err(LoadError::Io)?;
        match picked {
            Ok(None) => Ok(Found::None),
            Ok(Some((TieredManifest { local: manifest, log_start }, slot))) => {
                let next = slot.other();
                Ok(Found::Some(Marker { path: path.as_path().into(), next, manifest, log_start }))
            }
            Err(ManifestError::BothDamaged { .. }) => Ok(Found::Damaged),
            Err(why) => Err(LoadError::Version(path, why)),
        }
    }

    pub(crate) fn mark(&self) -> Mark {
        self.manifest.mark
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.manifest.incarnation
    }

    pub(crate) fn first_offset(&self) -> u64 {
        self.manifest.first_offset
    }

    pub(crate) fn log_start(&self) -> u64 {
        self.log_start
    }

    pub(crate) fn adopted_end(&self) -> u64 {
        self.manifest.adopted_end
    }

    /// True where the manifest was stored once only: no other slot stands in for it.
    pub(crate) fn is_first(&self) -> bool {
        self.manifest.sequence == 1
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the file, with nothing in it (the caller syncs the directory).
    pub(crate) async fn create<D: Disk>(&self, disk: &D) -> Result<(), IoError> {
        self.create_file(disk).await?.close().await
    }

    async fn create_file<D: Disk>(&self, disk: &D) -> Result<D::File, IoError> {
        let how = Open { create_new: true, ..WRITE };
        let file = disk.open(&self.path, how).await?;
        file.set_len(2 * SLOT_LEN as u64).await?;
        file.sync().await?;
        Ok(file)
    }

    /// Stores the manifest with a new mark, durably. After an error the stored mark lags.
    pub(crate) async fn store<P: Platform>(
        &mut self,
        shared: &Shared<P>,
        mark: Mark,
    ) -> Result<(), IoError> {
        self.store_evicted(shared, self.manifest.first_offset, mark).await
    }

    /// Stores a mark that may follow damage or a gap, in both slots. From an older mark, recovery could
    /// take the later segments for a torn tail.
    pub(crate) async fn store_skip<P: Platform>(
        &mut self,
        shared: &Shared<P>,
        mark: Mark,
    ) -> Result<(), IoError> {
        self.store(shared, mark).await?;
        self.store(shared, mark).await
    }

    /// Stores the manifest of a log that now spans `first_offset` to `end`, in both slots: a damaged
    /// slot must not bring back a higher mark.
    pub(crate) async fn store_cut<P: Platform>(
        &mut self,
        shared: &Shared<P>,
        first_offset: u64,
        end: Mark,
    ) -> Result<(), IoError> {
        let adopted_end = self.manifest.adopted_end.min(end.next_offset);
        self.manifest.adopted_end = if first_offset == end.next_offset { 0 } else { adopted_end };
        let is_reset = first_offset != self.manifest.first_offset;
        let log_start = if is_reset { first_offset } else { self.log_start };
        self.write(shared, (log_start, first_offset), end, WRITE).await?;
        self.store(shared, end).await
    }

    /// Stores the manifest with a new first retained offset and mark, durably, in the slot that
    /// does not hold the last one. Creates the file where it is missing (the caller syncs the
    /// directory). After an error the next store tries the same slot again: what was to be stored
    /// now may count after a crash until then.
    pub(crate) async fn store_trimmed<P: Platform>(
        &mut self,
        shared: &Shared<P>,
        first_offset: u64,
        mark: Mark,
    ) -> Result<(), IoError> {
        let local = first_offset.max(self.manifest.first_offset);
        self.write(shared, (first_offset, local), mark, WRITE).await
    }

    /// As [`Marker::store_trimmed`], but the log's start stays: only local files go.
    pub(crate) async fn store_evicted<P: Platform>(
        &mut self,
        shared: &Shared<P>,
        first_offset: u64,
        mark: Mark,
    ) -> Result<(), IoError> {
        self.write(shared, (self.log_start, first_offset), mark, WRITE).await
    }

    /// As [`Marker::store`], without waiting for a flush of the device. After a power cut the slot is old
    /// or new, so at worst the mark lags.
    pub(crate) async fn store_unflushed<P: Platform>(
        &mut self,
        shared: &Shared<P>,
        mark: Mark,
    ) -> Result<(), IoError> {
        // The first write to the second slot allocates its block.
        let how = Open { dsync: self.is_first(), ..WRITE };
        self.write(shared, (self.log_start, self.manifest.first_offset), mark, how).await
    }

    async fn write<P: Platform>(
        &mut self,
        shared: &Shared<P>,
        (log_start, first_offset): (u64, u64),
        mark: Mark,
        how: Open,
    ) -> Result<(), IoError> {
        assert!(mark.next_offset >= first_offset, "what is trimmed away was durable");
        let file = match shared.open(&self.path, how).await {
            Err(error) if error.is_not_found() => {
                self.create_file(shared.platform().disk()).await?
            }
            opened => opened?,
        };
        let sequence = self.manifest.sequence + 1;
        let manifest = Manifest { sequence, first_offset, mark, ..self.manifest };
        let mut buf = shared.alloc_soon(SLOT_LEN, &self.path).await?;
        buf.as_mut().copy_from_slice(&TieredManifest { local: manifest, log_start }.encode());
        let at = match self.next {
            Slot::A => 0,
            Slot::B => SLOT_LEN as u64,
        };
        let kind = (IoClass::Metadata, Transfer::write(how.dsync));
        shared.write_at(kind, &file, buf.freeze(SLOT_LEN), at).await?;
        file.close().await?;
        self.next = self.next.other();
        (self.manifest, self.log_start) = (manifest, log_start);
        Ok(())
    }
}

/// The bytes of both slots. One that the device does not give back counts as damaged, which no
/// content of its own could say.
async fn read_slots<F: File>(file: &F) -> Result<[Vec<u8>; 2], IoError> {
    match file.read_at(0, 2 * SLOT_LEN).await {
        Ok(bytes) => {
            let (a, b) = bytes.as_ref().split_at(bytes.as_ref().len().min(SLOT_LEN));
            return Ok([a.to_vec(), b.to_vec()]);
        }
        Err(error) if !error.is_unreadable() => return Err(error),
        Err(_) => {}
    }
    let mut slots = [Vec::new(), Vec::new()];
    for (at, slot) in [0, SLOT_LEN as u64].into_iter().zip(&mut slots) {
        *slot = match file.read_at(at, SLOT_LEN).await {
            Ok(bytes) => bytes.as_ref().to_vec(),
            Err(error) if error.is_unreadable() => vec![0xff; SLOT_LEN],
            Err(error) => return Err(error),
        };
    }
    Ok(slots)
}

/// Why a manifest could not be read.
pub(crate) enum LoadError {
    Io(IoError),
    Version(PathBuf, ManifestError),
}
