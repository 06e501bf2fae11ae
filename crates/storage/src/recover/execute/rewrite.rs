//! Rewrites the batches above the durable mark before they count as durable.
//!
//! A sync may have failed before the process died, leaving those batches only in a cache, and a new
//! sync covers only new writes. Each batch is verified again and written to the same position, and
//! the other bytes in its blocks are preserved. An interrupted rewrite therefore changes only the
//! number of trailing zeros.

use std::path::PathBuf;
use std::rc::Rc;

use corelog_format::segment_file_name;
use corelog_io::task::boxed;
use corelog_io::{BLOCK, File, IoError, IoOp, Platform, align_down, align_up};

use crate::config::LogConfig;
use crate::dir::{PartitionDir, write_padded};
use crate::recover::survey::walk::UnsyncedBatches;
use crate::resources::FileOf;
use crate::segment::scanner::{BatchWalker, Damage, ReadFault, scan_expectation_for_offset};

/// Bytes read and written at once.
const COPY_CHUNK_BYTES: usize = 256 << 10;

/// Writes bytes at any position in a segment, including positions that are not block-aligned.
pub(super) struct SegmentRewriter<'a, P: Platform> {
    dir: &'a PartitionDir<P>,
    path: PathBuf,
    file: Rc<FileOf<P>>,
    /// Buffered bytes that will be written at `write_position`, which is a block boundary.
    write_buffer: Vec<u8>,
    write_position: u64,
}

impl<'a, P: Platform> SegmentRewriter<'a, P> {
    pub(super) fn new(dir: &'a PartitionDir<P>, segment: u64, file: Rc<FileOf<P>>) -> Self {
        SegmentRewriter {
            dir,
            path: dir.path(&segment_file_name(segment)),
            file,
            write_buffer: Vec::new(),
            write_position: 0,
        }
    }

    /// Rewrites the batches in `unsynced`, sets the file's length to `len`, and syncs it.
    pub(super) async fn rewrite(
        mut self,
        unsynced: &UnsyncedBatches,
        len: u64,
        config: &LogConfig,
    ) -> Result<(), IoError> {
        let expect =
            scan_expectation_for_offset(self.dir.location.partition_id, unsynced.first_offset);
        let mut walker = BatchWalker::new(
            Rc::clone(&self.file),
            unsynced.positions.start,
            unsynced.positions.end,
            u64::MAX,
            expect,
            COPY_CHUNK_BYTES,
        );
        self.seek(unsynced.positions.start).await?;
        loop {
            match walker.next().await {
                Ok(Some(found)) => self.push(&found.bytes.as_ref()[found.range_in_buffer]).await?,
                Ok(None) => break,
                Err(ReadFault::Io(error)) => return Err(error),
                Err(ReadFault::Damage(Damage { position: at, .. })) => {
                    return Err(self.unstable_read_error(at));
                }
            }
        }
        self.finish(len).await?;
        if config.is_segment_length_evidence() {
            self.file.sync().await?;
        }
        // The file's length may not be durable either, and a sync persists it only if it has
        // changed since the last sync. So change it, and change it back.
        if unsynced.file_len == len {
            self.file.set_len(align_up(len) + BLOCK as u64).await?;
        }
        self.file.set_len(len).await?;
        self.file.sync().await
    }

    /// Writes `bytes` at `position` of a file of length `len`, without a sync.
    pub(super) async fn overwrite(
        mut self,
        position: u64,
        bytes: &[u8],
        len: u64,
    ) -> Result<(), IoError> {
        self.seek(position).await?;
        self.push(bytes).await?;
        self.finish(len).await?;
        self.file.set_len(len).await
    }

    async fn seek(&mut self, position: u64) -> Result<(), IoError> {
        self.write_position = align_down(position);
        if position > self.write_position {
            self.write_buffer = self.read_block_twice_and_compare(self.write_position).await?;
            self.write_buffer.truncate((position - self.write_position) as usize);
        }
        Ok(())
    }

    async fn push(&mut self, bytes: &[u8]) -> Result<(), IoError> {
        for bytes in bytes.chunks(COPY_CHUNK_BYTES) {
            self.write_buffer.extend_from_slice(bytes);
            if self.write_buffer.len() >= COPY_CHUNK_BYTES {
                self.write_buffered(COPY_CHUNK_BYTES).await?;
            }
        }
        Ok(())
    }

    /// Writes the remaining buffered bytes. If the file's length `len` extends beyond them, the
    /// last block is first filled up with the file's existing bytes.
    async fn finish(&mut self, len: u64) -> Result<(), IoError> {
        let end = self.write_position + self.write_buffer.len() as u64;
        let filled = self.write_buffer.len() % BLOCK;
        if filled > 0 && len > end {
            let block = self.read_block_twice_and_compare(align_down(end)).await?;
            self.write_buffer.extend_from_slice(&block[filled..]);
        }
        self.write_buffered(self.write_buffer.len()).await
    }

    /// Writes the first `len` unwritten bytes.
    async fn write_buffered(&mut self, len: usize) -> Result<(), IoError> {
        let bytes = self.write_buffer.drain(..len);
        let at = self.write_position;
        self.write_position += len as u64;
        boxed(write_padded(&self.dir.shared, &*self.file, &self.path, bytes.as_slice(), at)).await
    }

    /// Reads one block, padded with zeros. Part of a batch cannot be verified by its checksum, so
    /// two reads must agree.
    async fn read_block_twice_and_compare(&self, start: u64) -> Result<Vec<u8>, IoError> {
        let mut block = self.file.read_at(start, BLOCK).await?.as_ref().to_vec();
        if block != self.file.read_at(start, BLOCK).await?.as_ref() {
            return Err(self.unstable_read_error(start));
        }
        block.resize(BLOCK, 0);
        Ok(block)
    }

    fn unstable_read_error(&self, at: u64) -> IoError {
        let why = "two reads returned different bytes; open again";
        IoError::other(IoOp::Read, &self.path, why).at(at)
    }
}
