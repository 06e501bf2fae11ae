//! The manifest: the log's start and its durable mark, in two slots so that a torn write loses neither.
//!
//! An ordinary advance of the mark takes one slot, because the mark may lag. A close and every other change take
//! both, so that a damaged slot cannot undo them. The second is written only after the first is durable. Slots
//! that differ in more than an advance are *unsettled*: what was read from them may not be durable.

use corelog_format::{Manifest, ManifestError, Mark, SLOT_LEN, Slot, TieredManifest};
use corelog_io::{Buf, File, IoError, Open, Platform, found};

use super::{PartitionDir, read_lossy};
use crate::canary::{self, Canary};
use crate::error::OpenError;
use crate::resources::scheduler::{IoClass, Transfer};

/// Name of the manifest in a partition's directory: slot A at byte 0, slot B at 4096.
pub const MANIFEST_FILE: &str = "manifest";

/// How a file with two slots is opened to store one durably.
pub(crate) const WRITE: Open =
    Open { write: true, dsync: true, create_new: false, lock: false, short: true };

/// The end of an empty segment that begins at `offset`, after a batch with `last_timestamp`.
pub(crate) fn empty_at(offset: u64, last_timestamp: u64) -> Mark {
    Mark { segment: offset, position: 0, next_offset: offset, last_timestamp }
}

/// What a manifest records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The first retained offset.
    pub(crate) start: u64,
    /// The first offset that was not evicted.
    pub(crate) local_start: u64,
    /// Batches below this offset may be another server's, and their timestamps may go back.
    pub(crate) adopted_end: u64,
    /// Everything below it was synced.
    pub(crate) mark: Mark,
}

impl Bounds {
    /// A log without batches, which continues at `mark`.
    pub(crate) fn empty(mark: Mark) -> Bounds {
        Bounds { start: mark.next_offset, local_start: mark.next_offset, adopted_end: 0, mark }
    }

    pub(crate) fn starting_at(self, start: u64) -> Bounds {
        Bounds { start, local_start: self.local_start.max(start), ..self }
    }

    /// The same log, truncated or extended to `mark`.
    pub(crate) fn ending_at(self, mark: Mark) -> Bounds {
        let is_empty = self.local_start == mark.next_offset;
        Bounds {
            adopted_end: if is_empty { 0 } else { self.adopted_end.min(mark.next_offset) },
            mark,
            ..self
        }
    }

    fn of(TieredManifest { local, log_start }: TieredManifest) -> Bounds {
        Bounds {
            start: log_start,
            local_start: local.first_offset,
            adopted_end: local.adopted_end,
            mark: local.mark,
        }
    }

    /// True if this is `older`, or an ordinary advance of it. A mark at the start of a segment may follow a gap.
    fn follows(self, older: Bounds) -> bool {
        let is_ahead = self.mark.position > 0 && self.mark.next_offset > older.mark.next_offset;
        self == older || (is_ahead && self == Bounds { mark: self.mark, ..older })
    }
}

/// The state of the manifest file. Storing it requires exclusive access to this.
#[derive(Debug, Default)]
pub(crate) struct Marker {
    bounds: Bounds,
    sequence: u64,
    next: Slot,
    is_settled: bool,
    /// The older slot holds an earlier mark.
    is_older_behind: bool,
    /// This run has stored the last advance durably.
    is_advance_flushed: bool,
    /// A commit has failed, and the file may hold its bounds.
    needs_rollback: bool,
}

impl Marker {
    /// For a manifest that is yet to be stored.
    pub(crate) fn new(bounds: Bounds) -> Marker {
        Marker { bounds, is_settled: true, ..Marker::default() }
    }

    pub(crate) fn bounds(&self) -> Bounds {
        self.bounds
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.is_settled
    }
}

/// What a directory has of a manifest.
pub(crate) enum Found {
    /// No file, or one that was never written.
    None,
    /// Neither slot is valid.
    Damaged,
    Some(Marker),
}

impl<P: Platform> PartitionDir<P> {
    /// Reads the manifest. A newer version or another incarnation is an error; damage is not.
    pub(crate) async fn load_manifest(&self) -> Result<Found, OpenError> {
        let path = self.path(MANIFEST_FILE);
        let opened = self.shared.open(&path, Open { short: true, ..Open::default() }).await;
        let Some(file) = found(opened)? else { return Ok(Found::None) };
        let (slots, _) = read_lossy(&file, 0, 2 * SLOT_LEN).await?;
        let (a, b) = slots.split_at(SLOT_LEN.min(slots.len()));
        file.close().await?;
        let (newer, slot) = match TieredManifest::pick(a, b) {
            Ok(Some(picked)) => picked,
            Ok(None) => return Ok(Found::None),
            Err(ManifestError::BothDamaged { .. }) => return Ok(Found::Damaged),
            Err(why) => return Err(OpenError::Manifest { path, why }),
        };
        let (found, expected) = (newer.local.incarnation, self.place.incarnation);
        if found != expected {
            return Err(OpenError::OtherIncarnation {
                dir: self.place.dir.clone(),
                found,
                expected,
            });
        }
        let (bounds, older) =
            (Bounds::of(newer), TieredManifest::pick(if slot == Slot::A { b } else { a }, &[]));
        let older = older.ok().flatten().map(|(older, _)| Bounds::of(older));
        Ok(Found::Some(Marker {
            bounds,
            sequence: newer.local.sequence,
            next: slot.other(),
            is_settled: older.is_some_and(|older| bounds.follows(older)),
            is_older_behind: older != Some(bounds),
            ..Marker::default()
        }))
    }

    /// Creates an empty manifest. Its name must be synced before a slot is written.
    pub(crate) async fn create_manifest(&self) -> Result<(), IoError> {
        let file = self.recreate(MANIFEST_FILE, WRITE).await?;
        file.set_len(2 * SLOT_LEN as u64).await?;
        file.sync().await?;
        file.close().await
    }

    /// Makes what was read from the manifest durable, in both slots.
    pub(crate) async fn rewrite_manifest(&self, marker: &mut Marker) -> Result<(), IoError> {
        marker.is_settled = false;
        self.settle(marker).await
    }

    /// Overwrites what a failed commit may have stored.
    pub(crate) async fn roll_back(&self, marker: &mut Marker) -> Result<(), IoError> {
        if marker.needs_rollback { self.write_both(marker, marker.bounds).await } else { Ok(()) }
    }

    async fn settle(&self, marker: &mut Marker) -> Result<(), IoError> {
        self.roll_back(marker).await?;
        if !marker.is_settled && !canary::is(Canary::OneSlot) {
            // The same bytes as before, so a torn write changes nothing.
            self.write_slot(marker.next.other(), marker.sequence, marker.bounds, WRITE).await?;
            self.write_next(marker, marker.bounds, WRITE).await?;
            (marker.is_settled, marker.is_older_behind) = (true, false);
        }
        Ok(())
    }

    /// Moves the mark over batches that were synced. After an error, or a power cut unless `is_flushed`, the
    /// stored mark lags.
    pub(crate) async fn advance(
        &self,
        marker: &mut Marker,
        mark: Mark,
        is_flushed: bool,
    ) -> Result<(), IoError> {
        self.settle(marker).await?;
        self.write_next(
            marker,
            Bounds { mark, ..marker.bounds },
            Open { dsync: is_flushed, ..WRITE },
        )
        .await?;
        (marker.bounds.mark, marker.is_older_behind) = (mark, true);
        marker.is_advance_flushed = is_flushed;
        Ok(())
    }

    /// Copies the last advance to the other slot, so that damage to one slot cannot move the mark back.
    pub(crate) async fn mirror(&self, marker: &mut Marker) -> Result<(), IoError> {
        if marker.is_older_behind && marker.is_settled {
            if !marker.is_advance_flushed {
                return self.rewrite_manifest(marker).await;
            }
            self.write_next(marker, marker.bounds, WRITE).await?;
            marker.is_older_behind = false;
        }
        Ok(())
    }

    /// Stores `bounds` durably, in both slots. After an error `marker` has the old bounds, but until the
    /// rollback the next recovery may find the new ones.
    pub(crate) async fn commit(&self, marker: &mut Marker, bounds: Bounds) -> Result<(), IoError> {
        self.check()?;
        self.settle(marker).await?;
        self.write_both(marker, bounds).await
    }

    async fn write_both(&self, marker: &mut Marker, bounds: Bounds) -> Result<(), IoError> {
        marker.needs_rollback = true;
        for _slot in 0..2 - usize::from(canary::is(Canary::OneSlot)) {
            self.write_next(marker, bounds, WRITE).await?;
        }
        (marker.bounds, marker.needs_rollback, marker.is_older_behind) = (bounds, false, false);
        Ok(())
    }

    /// Writes the older slot. After an error the next write takes the same one.
    async fn write_next(
        &self,
        marker: &mut Marker,
        bounds: Bounds,
        how: Open,
    ) -> Result<(), IoError> {
        self.write_slot(marker.next, marker.sequence + 1, bounds, how).await?;
        (marker.next, marker.sequence) = (marker.next.other(), marker.sequence + 1);
        Ok(())
    }

    async fn write_slot(
        &self,
        slot: Slot,
        sequence: u64,
        bounds: Bounds,
        how: Open,
    ) -> Result<(), IoError> {
        let Bounds { start: log_start, local_start: first_offset, adopted_end, mark } = bounds;
        assert!(log_start <= first_offset, "only retained offsets are local");
        assert!(first_offset <= mark.next_offset, "only durable offsets are trimmed or evicted");
        let (shared, path) = (&self.shared, self.path(MANIFEST_FILE));
        let file = match shared.open(&path, how).await {
            Err(error) if error.is_not_found() => {
                Box::pin(self.create_manifest()).await?;
                self.sync().await?;
                shared.open(&path, how).await?
            }
            opened => opened?,
        };
        let local = Manifest {
            sequence,
            incarnation: self.place.incarnation,
            first_offset,
            adopted_end,
            mark,
        };
        let mut buf = shared.alloc_soon(SLOT_LEN, &path).await?;
        buf.as_mut().copy_from_slice(&TieredManifest { local, log_start }.encode());
        let kind = (IoClass::Metadata, Transfer::write(how.dsync));
        shared.write_at(kind, &file, buf.freeze(SLOT_LEN), slot.position()).await?;
        file.close().await
    }
}
