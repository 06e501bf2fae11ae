//! The memory of the backlogs: batches are copied back to back into chunks, which are reused in order.
//!
//! An allocation per batch would scatter them over the heap, and its cache misses cost more than the copy.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// The length of a chunk in bytes. A chunk holds many batches even of the maximum length, so little
/// space is wasted at its end.
const CHUNK_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Arena {
    /// The unused remainder of each chunk, oldest first.
    chunks: VecDeque<BytesMut>,
}

impl Arena {
    /// Copies `header` followed by `frames` into the arena, and returns the copy.
    pub(super) fn copy_batch(&mut self, header: &[u8], frames: &[u8]) -> Bytes {
        let len = header.len() + frames.len();
        let mut chunk = match self.chunks.pop_back_if(|chunk| chunk.capacity() >= len) {
            Some(chunk) => chunk,
            None => {
                self.reclaim_oldest_chunk().unwrap_or_else(|| BytesMut::with_capacity(CHUNK_BYTES))
            }
        };
        chunk.extend_from_slice(header);
        chunk.extend_from_slice(frames);
        let bytes = chunk.split().freeze();
        self.chunks.push_back(chunk);
        bytes
    }

    fn reclaim_oldest_chunk(&mut self) -> Option<BytesMut> {
        self.chunks.pop_front_if(|chunk| chunk.try_reclaim(CHUNK_BYTES))
    }

    /// Frees the chunks that hold no batch.
    pub(super) fn shrink(&mut self) {
        self.chunks.retain_mut(|chunk| !chunk.try_reclaim(CHUNK_BYTES));
    }
}
