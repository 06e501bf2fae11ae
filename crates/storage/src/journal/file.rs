//! The journal's file. This creates it, and writes groups of records and the *head*: the file
//! header that stores where the live records start.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use corelog_format::{JOURNAL_RING_AT, JournalHead, SLOT_LEN, Slot};
use corelog_io::{Buf, Disk, File, FileId, IoError, IoOp, Open, Platform, align_up};

use super::JournalConfig;
use super::ring::RecordGroup;
use crate::dir::Durability;
use crate::resources::scheduler::{IoClass, IoKind};
use crate::resources::{FileOf, Shared};

/// The journal file, opened twice: with and without `O_DSYNC`.
pub(super) struct JournalFile<P: Platform> {
    shared: Shared<P>,
    pub(super) path: PathBuf,
    /// Whether the last lookup of `path` did not find this file.
    pub(super) is_removed: Cell<bool>,
    /// The handle that holds the lock. It is opened without [`Open::dsync`], which would make
    /// `Written` appends wait for a device flush.
    handle: FileOf<P>,
    /// The `O_DSYNC` handle. It writes the head. It also writes a group that must be durable, if
    /// all earlier groups are durable already.
    dsync_handle: FileOf<P>,
    file_header_sequence: Cell<u64>,
}

impl<P: Platform> JournalFile<P> {
    pub(super) async fn create(
        shared: &Shared<P>,
        config: &JournalConfig,
        size: u64,
    ) -> Result<(Self, JournalHead), IoError> {
        let JournalConfig { shards, salt, .. } = *config;
        let path = config.path.clone();
        let head =
            JournalHead { sequence: 0, salt, size, start: 0, synced: 0, shards, is_closed: false };
        if !head.is_plausible() {
            let why = format!("{size} bytes is not a multiple of 4 KiB from 256 KiB to 4 GiB");
            let why = io::Error::new(io::ErrorKind::InvalidInput, why);
            return Err(IoError::new(IoOp::Allocate, path, why));
        }
        let how = Open { write: true, create_new: true, lock: true, ..Open::default() };
        let handle = shared.open_file(&path, how).await?;
        handle.allocate(JOURNAL_RING_AT + size).await?;
        handle.sync().await?;
        let how = Open { write: true, dsync: true, ..Open::default() };
        let dsync_handle = shared.open_file(&path, how).await?;
        let file = JournalFile {
            shared: shared.clone(),
            path,
            handle,
            dsync_handle,
            file_header_sequence: Cell::new(0),
            is_removed: Cell::new(false),
        };
        file.store_file_header(head).await?;
        if let Some(dir) = file.path.parent() {
            let sync = || shared.platform().disk().sync_dir(dir);
            shared.retry_while_descriptors_can_be_freed(sync).await?;
        }
        Ok((file, head))
    }

    /// Stores `head` in both slots, so that damage to one slot cannot bring back an older start
    /// position whose records were overwritten.
    pub(super) async fn store_file_header(&self, head: JournalHead) -> Result<(), IoError> {
        // After a failure the same slot is written next, because the other slot may be the only
        // valid one.
        for _ in 0..2 {
            let sequence = self.file_header_sequence.get() + 1;
            let slot = if sequence.is_multiple_of(2) { Slot::B } else { Slot::A };
            let bytes = JournalHead { sequence, ..head }.encode();
            let range = slot.position()..slot.position() + SLOT_LEN as u64;
            self.write_range_in_chunks(Durability::Synced, range, |_, into| {
                into.copy_from_slice(&bytes)
            })
            .await?;
            self.file_header_sequence.set(sequence);
        }
        Ok(())
    }

    /// Extends a ring of `from` bytes to the size in `head`, durably, and then stores `head`.
    /// Returns false, and stores nothing, if the space cannot be spared or allocated.
    pub(super) async fn grow(&self, from: u64, head: JournalHead) -> Result<bool, IoError> {
        let needed = head.size * u64::from(head.shards);
        let free = self.handle.free_bytes().await;
        if !free.is_ok_and(|free| needed <= free / JournalConfig::FREE_SPACE_TO_JOURNAL_RATIO_MIN) {
            return Ok(false);
        }
        let len = JOURNAL_RING_AT + from;
        if self.handle.extend(len, JOURNAL_RING_AT + head.size).await.is_err() {
            // ext4 keeps the blocks that a failed allocation did get.
            let _ = self.handle.set_len(len).await;
            return Ok(false);
        }
        self.sync().await?;
        self.store_file_header(head).await.map(|()| true)
    }

    pub(super) async fn write(&self, group: &RecordGroup) -> Result<(), IoError> {
        let range = group.file_offset..group.file_offset + align_up(group.len);
        self.write_range_in_chunks(Durability::synced_if(group.needs_dsync), range, |done, into| {
            group.copy_into(done, into)
        })
        .await
    }

    pub(super) async fn write_zeros(&self, range: Range<u64>) -> Result<(), IoError> {
        self.write_range_in_chunks(Durability::Synced, range, |_, into| into.fill(0)).await
    }

    /// Writes `range`, in pieces if buffers are scarce. `fill` receives each piece's offset within
    /// the range, and its buffer.
    async fn write_range_in_chunks(
        &self,
        durability: Durability,
        range: Range<u64>,
        fill: impl Fn(usize, &mut [u8]),
    ) -> Result<(), IoError> {
        let file = if durability.is_synced() { &self.dsync_handle } else { &self.handle };
        let kind = IoKind::write(durability.is_synced());
        let mut done = 0;
        let len = (range.end - range.start) as usize;
        while done < len {
            // Retry on a timeout: like an append, a journal write waits indefinitely for a buffer.
            let Ok(mut buf) = self.shared.alloc_up_to(len - done, &self.path).await else {
                continue;
            };
            let piece = (len - done).min(buf.as_ref().len());
            fill(done, &mut buf.as_mut()[..piece]);
            let at = range.start + done as u64;
            self.shared.write_at(IoClass::Journal, kind, file, buf.freeze(piece), at).await?;
            done += piece;
        }
        Ok(())
    }

    pub(super) async fn sync(&self) -> Result<(), IoError> {
        self.shared.sync_log_file(&self.handle).await
    }

    pub(super) fn id(&self) -> Option<FileId> {
        self.handle.id()
    }

    pub(super) fn error_for_panicked_task(&self) -> IoError {
        IoError::other(IoOp::Write, &self.path, "a task of the journal panicked: please report it")
    }

    pub(super) async fn close(self) -> Result<(), IoError> {
        let synced = self.dsync_handle.close().await;
        self.handle.close().await.and(synced)
    }
}
