//! The tail buffer, which holds the end of the log in memory. It covers a block-aligned range of
//! the active file.
//!
//! Blocks are 4096 bytes and batches are not aligned, so the last, partial block is kept and
//! rewritten with the bytes that follow. For example, with 4,094 bytes in the log, a batch of 10
//! bytes touches two blocks. The buffer starts at position 0, with a copy of the 4,094 bytes that
//! are already in the file. The write covers 0..8192, with 4,088 zeros after byte 4,104. The 8
//! bytes in the second block are kept for the next write.

use corelog_io::{BLOCK, Buf, align_down, align_up};

/// A buffer is rarely in the CPU's cache, and the hardware's prefetcher stops at each page. Bytes are
/// therefore copied in pieces of this length, while the buffer is prefetched two pieces ahead.
const COPY_PIECE_BYTES: usize = 1024;

/// The cost of moving to a longer buffer.
pub(crate) struct Grown {
    pub(crate) copied_bytes: usize,
}

/// The end of the active segment, which is not part of a write yet. Positions are byte positions in
/// the segment's file.
pub(crate) struct BufferedSegmentTail<B> {
    buffer: Option<TailBuffer<B>>,
    /// The logical end of the segment, where the next byte is appended.
    end_position: u64,
    /// The first position that is not part of a write yet. It is at most `end_position`.
    dispatched_end_position: u64,
    /// The partial last block: the bytes from the last block boundary up to
    /// `dispatched_end_position`. An idle partition keeps only these bytes, and no buffer.
    partial_block: Vec<u8>,
}

struct TailBuffer<B> {
    buf: B,
    /// The file position of the buffer's first byte, which is block-aligned.
    start_position: u64,
    usable_bytes: usize,
}

/// A buffer that was taken from the tail, to be written at `start_position`. The range
/// `new_data_position..end_position` holds the new bytes.
pub(crate) struct TailWrite<S> {
    pub(crate) bytes: S,
    pub(crate) start_position: u64,
    pub(crate) new_data_position: u64,
    pub(crate) end_position: u64,
    /// The length of the whole underlying buffer, which stays allocated however little of it is
    /// used.
    pub(crate) buffer_len: usize,
}

impl<B: Buf> BufferedSegmentTail<B> {
    /// Creates a tail that ends at `end`. `last_block` holds the file's bytes from the last block
    /// boundary up to `end`.
    pub(crate) fn new(end: u64, last_block: &[u8]) -> Self {
        let kept = (end - align_down(end)) as usize;
        assert_eq!(last_block.len(), kept, "the partial block must end at the logical end {end}");
        BufferedSegmentTail {
            buffer: None,
            end_position: end,
            dispatched_end_position: end,
            partial_block: last_block.to_vec(),
        }
    }

    pub(crate) fn end_position(&self) -> u64 {
        self.end_position
    }

    /// The first position that is not part of a write yet.
    pub(crate) fn dispatched_end_position(&self) -> u64 {
        self.dispatched_end_position
    }

    /// Whether there are bytes that are not part of a write yet.
    pub(crate) fn is_dirty(&self) -> bool {
        self.end_position > self.dispatched_end_position
    }

    /// Bytes that fit before the buffer is full; 0 without a buffer.
    pub(crate) fn free_bytes(&self) -> usize {
        match &self.buffer {
            Some(window) => {
                window.usable_bytes - (self.end_position - window.start_position) as usize
            }
            None => 0,
        }
    }

    /// Whether there is a buffer, and no more bytes can be copied into it.
    pub(crate) fn is_full(&self) -> bool {
        self.buffer.is_some() && self.free_bytes() == 0
    }

    /// The length of the partial last block, with which a new buffer would begin.
    pub(crate) fn partial_block_len(&self) -> usize {
        (self.end_position - align_down(self.end_position)) as usize
    }

    /// Makes `buf` the tail buffer, starting at the block that contains the logical end. At most
    /// `usable` bytes of it are used, which must be whole blocks. Any previous buffer is replaced,
    /// and must hold no new bytes.
    pub(crate) fn install_buffer(&mut self, mut buf: B, usable: usize) {
        assert!(!self.is_dirty(), "a buffer with undispatched bytes cannot be replaced");
        let start = align_down(self.end_position);
        let carry = self.partial_block_len();
        let bytes = buf.as_mut();
        bytes[..carry].copy_from_slice(&self.partial_block[..carry]);
        let capacity = bytes.len().min(usable);
        self.buffer = Some(TailBuffer { buf, start_position: start, usable_bytes: capacity });
    }

    /// The length of the buffer; 0 if there is none.
    pub(crate) fn buffer_len(&self) -> usize {
        self.buffer.as_ref().map_or(0, |window| window.buf.as_ref().len())
    }

    /// Moves the buffered bytes into the longer buffer `buf`.
    pub(crate) fn grow(&mut self, mut buf: B) -> Grown {
        let window = self.buffer.as_mut().expect("there is a buffer to grow");
        let used = (self.end_position - window.start_position) as usize;
        buf.as_mut()[..used].copy_from_slice(&window.buf.as_ref()[..used]);
        (window.usable_bytes, window.buf) = (buf.as_ref().len(), buf);
        Grown { copied_bytes: used }
    }

    /// Copies as much of `bytes` as fits, and returns that length.
    pub(crate) fn copy_from(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.free_bytes());
        if let Some(window) = &mut self.buffer {
            let at = (self.end_position - window.start_position) as usize;
            let pieces = window.buf.as_mut()[at..at + count].chunks_mut(COPY_PIECE_BYTES);
            for (to, from) in pieces.zip(bytes[..count].chunks(COPY_PIECE_BYTES)) {
                corelog_io::prefetch_bytes(
                    to.as_ptr().wrapping_add(2 * COPY_PIECE_BYTES),
                    to.len(),
                );
                to.copy_from_slice(from);
            }
            self.end_position += count as u64;
        }
        count
    }

    /// The bytes that are not part of a write yet, for readers. They begin at
    /// [`BufferedSegmentTail::dispatched_end_position`].
    pub(crate) fn undispatched_bytes(&self) -> &[u8] {
        match &self.buffer {
            Some(window) => {
                let from = (self.dispatched_end_position - window.start_position) as usize;
                let to = (self.end_position - window.start_position) as usize;
                &window.buf.as_ref()[from..to]
            }
            None => &[],
        }
    }

    /// Takes the buffer for writing, padded with zeros to a block boundary, and keeps a copy of the
    /// partial last block for the next buffer. Returns `None` if there are no new bytes.
    pub(crate) fn take_buffer_for_write(&mut self) -> Option<TailWrite<B::Bytes>> {
        if !self.is_dirty() {
            return None;
        }
        let TailBuffer { mut buf, start_position: start, .. } = self.buffer.take()?;
        let used = (self.end_position - start) as usize;
        let padded = (align_up(self.end_position) - start) as usize;
        // A reused buffer contains bytes of an earlier write, which must not reach the file.
        buf.as_mut()[used..padded].fill(0);
        let kept = self.partial_block_len();
        self.partial_block.clear();
        self.partial_block.reserve_exact(BLOCK);
        self.partial_block.extend_from_slice(&buf.as_ref()[used - kept..used]);
        let from = self.dispatched_end_position;
        let end = self.end_position;
        let buffer_len = buf.as_ref().len();
        let write = TailWrite {
            bytes: buf.freeze(padded),
            start_position: start,
            new_data_position: from,
            end_position: end,
            buffer_len,
        };
        self.dispatched_end_position = self.end_position;
        Some(write)
    }

    /// Frees the unused capacity of `partial_block`.
    pub(crate) fn shrink(&mut self) {
        self.partial_block = self.partial_block.to_vec();
    }

    /// Frees the buffer even if it has new bytes, which are then never written or read.
    pub(crate) fn discard_buffer(&mut self) {
        self.buffer = None;
    }

    /// Frees the buffer if it has no new bytes.
    pub(crate) fn release_buffer_if_clean(&mut self) {
        if !self.is_dirty() {
            self.buffer = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct VecBuf(Vec<u8>);
    impl AsRef<[u8]> for VecBuf {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    impl AsMut<[u8]> for VecBuf {
        fn as_mut(&mut self) -> &mut [u8] {
            &mut self.0
        }
    }
    impl Buf for VecBuf {
        type Bytes = std::rc::Rc<[u8]>;
        fn freeze(mut self, len: usize) -> Self::Bytes {
            self.0.truncate(len);
            self.0.into()
        }
    }
    fn junk_buffer(blocks: usize) -> VecBuf {
        VecBuf(vec![0xA5; blocks * BLOCK])
    }

    #[test]
    fn a_partial_last_block_is_padded_with_zeros_and_repeated_in_the_next_write() {
        let mut tail = BufferedSegmentTail::new(4094, &[7; 4094]);
        assert_eq!((tail.free_bytes(), tail.is_dirty()), (0, false));
        tail.install_buffer(junk_buffer(2), usize::MAX);
        assert_eq!(tail.free_bytes(), 8192 - 4094);
        assert_eq!(tail.copy_from(&[9; 10]), 10);
        assert_eq!(tail.undispatched_bytes(), &[9; 10]);
        let write = tail.take_buffer_for_write().unwrap();
        assert_eq!(
            (write.start_position, write.new_data_position, write.end_position, write.bytes.len()),
            (0, 4094, 4104, 8192)
        );
        assert_eq!(&write.bytes[..4094], &[7; 4094]);
        assert_eq!(&write.bytes[4094..4104], &[9; 10]);
        assert!(write.bytes[4104..].iter().all(|b| *b == 0), "padding is zeroed");
        assert_eq!(
            (tail.partial_block_len(), tail.dispatched_end_position(), tail.end_position()),
            (8, 4104, 4104)
        );
        tail.install_buffer(junk_buffer(1), usize::MAX);
        tail.copy_from(&[3]);
        let write = tail.take_buffer_for_write().unwrap();
        assert_eq!(
            (write.start_position, write.new_data_position, write.end_position),
            (4096, 4104, 4105)
        );
        assert_eq!(&write.bytes[..9], &[9, 9, 9, 9, 9, 9, 9, 9, 3]);
    }

    #[test]
    fn writing_a_full_buffer_leaves_no_partial_block_for_the_next_write() {
        let mut tail = BufferedSegmentTail::new(0, &[]);
        tail.install_buffer(junk_buffer(1), usize::MAX);
        assert_eq!(tail.copy_from(&[1; 5000]), 4096);
        assert!(tail.is_full());
        let write = tail.take_buffer_for_write().unwrap();
        assert_eq!((write.start_position, write.end_position, write.bytes.len()), (0, 4096, 4096));
        assert_eq!(tail.partial_block_len(), 0);
        assert!(tail.take_buffer_for_write().is_none());
    }

    #[test]
    fn a_buffer_without_new_bytes_can_be_replaced_by_a_larger_one() {
        let mut tail = BufferedSegmentTail::new(10, &[1; 10]);
        tail.install_buffer(junk_buffer(1), usize::MAX);
        tail.install_buffer(junk_buffer(4), usize::MAX);
        assert_eq!(tail.free_bytes(), 4 * 4096 - 10);
        tail.copy_from(&[2; 5]);
        assert_eq!(
            &tail.take_buffer_for_write().unwrap().bytes[..15],
            &[1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 2, 2]
        );
    }
}
