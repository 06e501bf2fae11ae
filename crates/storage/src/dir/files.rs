//! Writes whole files atomically, and reads ranges with protection against transient read errors.

use std::ops::Range;
use std::path::Path;

use corelog_format::names::TEMPORARY_SUFFIX;
use corelog_io::task::boxed;
use corelog_io::{BLOCK, Buf, File, IoError, Open, Platform, align_down, align_up};

use super::PartitionDir;
use crate::resources::{BytesOf, FileOf, Shared};
use crate::segment::audit::READ_CHUNK_BYTES;

/// The contents of a new file.
pub(crate) enum FileContent<'a, F> {
    Bytes(&'a [u8]),
    /// A range of another file.
    RangeOfFile(&'a F, Range<u64>),
}

/// Whether a write is durable when it returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    Synced,
    Unsynced,
}

impl Durability {
    pub(crate) fn synced_if(is_synced: bool) -> Self {
        if is_synced { Durability::Synced } else { Durability::Unsynced }
    }

    pub(crate) fn is_synced(self) -> bool {
        self == Durability::Synced
    }
}

impl<P: Platform> PartitionDir<P> {
    /// Creates or replaces the file `name` atomically. The next sync of its folder makes that durable.
    pub(crate) async fn write_atomically(
        &self,
        name: &str,
        content: FileContent<'_, FileOf<P>>,
    ) -> Result<(), IoError> {
        let temporary = format!("{name}{TEMPORARY_SUFFIX}");
        self.write(&temporary, content).await?;
        self.rename(&temporary, name).await
    }

    /// Writes and syncs the file `name`. After an error it is removed, to free its space.
    pub(crate) async fn write(
        &self,
        name: &str,
        content: FileContent<'_, FileOf<P>>,
    ) -> Result<(), IoError> {
        let file = self.recreate(name, Open { write: true, ..Open::default() }).await?;
        let len = match &content {
            FileContent::Bytes(bytes) => bytes.len() as u64,
            FileContent::RangeOfFile(_, range) => range.end - range.start,
        };
        let written = async {
            for at in (0..len).step_by(READ_CHUNK_BYTES as usize) {
                let end = len.min(at + READ_CHUNK_BYTES);
                let piece = match &content {
                    FileContent::Bytes(bytes) => &bytes[at as usize..end as usize],
                    FileContent::RangeOfFile(from, range) => {
                        &boxed(read_range_double_checked(
                            *from,
                            range.start + at..range.start + end,
                        ))
                        .await?
                    }
                };
                boxed(write_padded(&self.shared, &file, &self.path(name), piece, at)).await?;
            }
            file.set_len(len).await?;
            file.sync().await?;
            file.close().await
        };
        let written = written.await;
        if written.is_err() {
            self.remove_incomplete_file(name).await;
        }
        written
    }
}

/// Writes `bytes` at the block boundary `at`, padded with zeros, and in pieces if buffers are scarce.
pub(crate) async fn write_padded<P: Platform>(
    shared: &Shared<P>,
    file: &impl File<Bytes = BytesOf<P>>,
    path: &Path,
    mut bytes: &[u8],
    mut at: u64,
) -> Result<(), IoError> {
    while !bytes.is_empty() {
        let mut buf = shared.alloc_up_to(bytes.len(), path).await?;
        let len = bytes.len().min(buf.as_ref().len());
        buf.as_mut()[..len].copy_from_slice(&bytes[..len]);
        buf.as_mut()[len..].fill(0);
        file.write_at(buf.freeze(len.next_multiple_of(BLOCK)), at).await?;
        (bytes, at) = (&bytes[len..], at + len as u64);
    }
    Ok(())
}

/// Reads `range`, which need not be aligned, and returns fewer bytes at the end of the file.
/// Callers write the bytes back or treat them as proof of damage, so the range is read twice. Where
/// the two reads differ, the bytes of a third read are used.
pub(crate) async fn read_range_double_checked<F: File>(
    file: &F,
    range: Range<u64>,
) -> Result<Vec<u8>, IoError> {
    let start = align_down(range.start);
    let read = || file.read_at(start, (align_up(range.end) - start) as usize);
    let mut bytes = extract_range_from_blocks(read().await?.as_ref(), range.clone()).to_vec();
    let second = extract_range_from_blocks(read().await?.as_ref(), range.clone()).to_vec();
    if bytes != second {
        let third = read().await?;
        let votes =
            bytes.iter_mut().zip(second).zip(extract_range_from_blocks(third.as_ref(), range));
        votes.filter(|((a, b), _)| **a != *b).for_each(|((a, _), c)| *a = *c);
    }
    Ok(bytes)
}

/// The result of [`read_blocks`].
pub(crate) struct BlocksRead {
    /// Unreadable blocks are filled with 0xff, because zeros would look like a slot that was never
    /// written.
    pub(crate) bytes: Vec<u8>,
    /// The positions of the unreadable blocks in `bytes`.
    pub(crate) unreadable_positions: Vec<u64>,
}

/// Reads up to `len` bytes from the block-aligned position `from`, and continues after
/// unreadable blocks.
pub(crate) async fn read_blocks<F: File>(
    file: &F,
    from: u64,
    len: usize,
) -> Result<BlocksRead, IoError> {
    const READ_STEP_BYTES: usize = 4 << 20;
    let mut bytes = Vec::with_capacity(len.next_multiple_of(BLOCK));
    let mut unreadable = Vec::new();
    // After a failed read, single blocks are read up to `single_blocks_end`, to find the unreadable
    // ones.
    let mut at = 0;
    let mut single_blocks_end = 0;
    while at < len && at == bytes.len() {
        let step = if at < single_blocks_end {
            BLOCK
        } else {
            READ_STEP_BYTES.min(len - at).next_multiple_of(BLOCK)
        };
        match boxed(read_range_double_checked(file, from + at as u64..from + (at + step) as u64))
            .await
        {
            Ok(read) => bytes.extend(read),
            Err(error) if !error.is_unreadable() => return Err(error),
            Err(_) if at >= single_blocks_end => {
                single_blocks_end = at + step;
                continue;
            }
            Err(_) => {
                unreadable.push(at as u64);
                bytes.resize(at + step, 0xff);
            }
        }
        at += step;
    }
    Ok(BlocksRead { bytes, unreadable_positions: unreadable })
}

/// Extracts the bytes of `range` from the aligned `blocks` that were read for it.
pub(crate) fn extract_range_from_blocks(blocks: &[u8], range: Range<u64>) -> &[u8] {
    let bytes = blocks.get((range.start - align_down(range.start)) as usize..).unwrap_or_default();
    &bytes[..bytes.len().min((range.end - range.start) as usize)]
}
