//! The journal's file: creation, and the writes of groups and of the head.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use corelog_format::{JOURNAL_RING_AT, JournalHead, SLOT_LEN, Slot};
use corelog_io::{Buf, Disk, File, IoError, IoOp, Open, Platform, align_up};

use super::JournalConfig;
use super::ring::Group;
use crate::resources::scheduler::{IoClass, Transfer};
use crate::resources::{BytesOf, Shared};

/// Two handles of one file.
pub(super) struct Files<F> {
    path: PathBuf,
    /// Locked. Not O_DSYNC, which would make `written` wait for a flush.
    ring: F,
    /// O_DSYNC: for the head, and for a group that is to be durable when all before it are.
    synced: F,
    sequence: Cell<u64>,
}

impl<F: File> Files<F> {
    pub(super) async fn create<P: Platform<Disk: Disk<File = F, Bytes = F::Bytes>>>(
        shared: &Shared<P>,
        config: &JournalConfig,
    ) -> Result<(Self, JournalHead), IoError> {
        let JournalConfig { bytes: size, shards, salt, .. } = *config;
        let path = config.path.clone();
        let head =
            JournalHead { sequence: 0, salt, size, start: 0, synced: 0, shards, is_closed: false };
        if !head.is_plausible() {
            let why = format!("{size} bytes is not a multiple of 4 KiB from 256 KiB to 4 GiB");
            let why = io::Error::new(io::ErrorKind::InvalidInput, why);
            return Err(IoError::new(IoOp::Allocate, path, why));
        }
        let how = Open { write: true, create_new: true, lock: true, ..Open::default() };
        let ring = shared.open(&path, how).await?;
        ring.allocate(JOURNAL_RING_AT + size).await?;
        ring.sync().await?;
        let how = Open { write: true, dsync: true, ..Open::default() };
        let files =
            Files { synced: shared.open(&path, how).await?, ring, path, sequence: Cell::new(0) };
        files.store_head(shared, head).await?;
        if let Some(dir) = files.path.parent() {
            shared.platform().disk().sync_dir(dir).await?;
        }
        Ok((files, head))
    }

    /// Stores `head` in both slots: a damaged slot must not bring back a start that is overwritten.
    pub(super) async fn store_head<P: Platform<Disk: Disk<Bytes = F::Bytes>>>(
        &self,
        shared: &Shared<P>,
        head: JournalHead,
    ) -> Result<(), IoError> {
        // After a failure the same slot is next: the other may be the only valid one.
        for _ in 0..2 {
            let sequence = self.sequence.get() + 1;
            let slot = if sequence.is_multiple_of(2) { Slot::B } else { Slot::A };
            let bytes = JournalHead { sequence, ..head }.encode();
            let bytes = self.filled(shared, SLOT_LEN, |into| into.copy_from_slice(&bytes)).await;
            let kind = (IoClass::Journal, Transfer::SyncedWrite);
            shared.write_at(kind, &self.synced, bytes, slot.position()).await?;
            self.sequence.set(sequence);
        }
        Ok(())
    }

    pub(super) async fn write<P: Platform<Disk: Disk<Bytes = F::Bytes>>>(
        &self,
        shared: &Shared<P>,
        group: &Group,
    ) -> Result<(), IoError> {
        let range = group.at..group.at + align_up(group.len);
        self.write_pieces(shared, group.is_durable, range, |done, into| group.copy(done, into))
            .await
    }

    pub(super) async fn write_zeros<P: Platform<Disk: Disk<Bytes = F::Bytes>>>(
        &self,
        shared: &Shared<P>,
        range: Range<u64>,
    ) -> Result<(), IoError> {
        self.write_pieces(shared, true, range, |_, into| into.fill(0)).await
    }

    /// Writes `range`, in pieces if buffers are scarce. `fill` is told how many bytes are done.
    async fn write_pieces<P: Platform<Disk: Disk<Bytes = F::Bytes>>>(
        &self,
        shared: &Shared<P>,
        is_synced: bool,
        range: Range<u64>,
        fill: impl Fn(usize, &mut [u8]),
    ) -> Result<(), IoError> {
        let file = if is_synced { &self.synced } else { &self.ring };
        let (mut done, len) = (0, (range.end - range.start) as usize);
        while done < len {
            let bytes = self.filled(shared, len - done, |into| fill(done, into)).await;
            let at = range.start + done as u64;
            done += bytes.as_ref().len();
            shared
                .write_at((IoClass::Journal, Transfer::write(is_synced)), file, bytes, at)
                .await?;
        }
        Ok(())
    }

    /// Up to `len` bytes from `fill`. Waits for a buffer as long as it takes, as an append does.
    async fn filled<P: Platform>(
        &self,
        shared: &Shared<P>,
        len: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> BytesOf<P> {
        loop {
            if let Ok(mut buf) = shared.alloc_up_to(len, &self.path).await {
                let len = len.min(buf.as_ref().len());
                fill(&mut buf.as_mut()[..len]);
                return buf.freeze(len);
            }
        }
    }

    pub(super) async fn sync(&self) -> Result<(), IoError> {
        self.ring.sync().await
    }

    pub(super) fn panicked(&self) -> IoError {
        let why = io::Error::other("a task of the journal panicked: please report it");
        IoError::new(IoOp::Write, &self.path, why)
    }

    pub(super) async fn close(self) -> Result<(), IoError> {
        let synced = self.synced.close().await;
        self.ring.close().await.and(synced)
    }
}
