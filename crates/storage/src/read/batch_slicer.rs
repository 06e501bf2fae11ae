//! Slices batches for polls. A reader that reads one batch in many small polls continues at the
//! frame where its previous poll ended, so the batch is walked only once.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;

use corelog_format::{BATCH_HEADER_LEN, BatchHeader, Slice};

/// The maximum number of slice ends that one partition remembers.
const CACHED_SLICE_ENDS_MAX: usize = 64;

/// Slices batches, and remembers where recent slices ended: the next offset, and the position of
/// that offset's frame in its batch.
#[derive(Default)]
pub(crate) struct BatchSlicer {
    slice_end_offsets_and_positions: RefCell<VecDeque<(u64, usize)>>,
}

impl BatchSlicer {
    /// Slices a batch that was validated on append or verified on read. `read` copies the batch's
    /// bytes from a given position.
    pub(super) fn slice(&self, messages: Range<u32>, read: impl Fn(usize, &mut [u8])) -> Slice {
        let mut header = [0; BATCH_HEADER_LEN];
        read(0, &mut header);
        let header = BatchHeader::parse(&header).expect("the batch was verified");
        let offset = |index: u32| header.base_offset + u64::from(index);
        let mut ends = self.slice_end_offsets_and_positions.borrow_mut();
        let known = ends.iter().position(|(end, _)| *end == offset(messages.start));
        let (from, frames) = match known.and_then(|known| ends.remove(known)) {
            Some((_, position)) => (position, 0..messages.end - messages.start),
            None => (BATCH_HEADER_LEN, messages.clone()),
        };
        let slice = Slice::locate(&header, from, frames, |at| {
            let mut frame = [0; _];
            read(at, &mut frame);
            frame
        });
        if messages.end < header.message_count {
            ends.truncate(CACHED_SLICE_ENDS_MAX - 1);
            ends.push_front((offset(messages.end), slice.frames.end));
        }
        slice
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use corelog_format::{BatchBuilder, Message, UnverifiedBatch};

    use super::*;

    #[test]
    fn consecutive_slices_do_not_walk_the_batch_again() {
        let mut builder = BatchBuilder::new();
        (0..1000).for_each(|n| builder.push(Message::new(&vec![1; 1 + n % 7])).unwrap());
        let bytes = builder.finish().unwrap();
        let batch = UnverifiedBatch::new(&bytes).unwrap().verify_layout().unwrap();
        let slices = BatchSlicer::default();
        let reads = Cell::new(0);
        for first in (0..1000).step_by(10) {
            let slice = slices.slice(first..first + 10, |at, into| {
                reads.update(|reads| reads + 1);
                into.copy_from_slice(&bytes[at..][..into.len()]);
            });
            assert_eq!(Some(slice), batch.slice(first..first + 10));
        }
        assert!(reads.get() < 4000, "{reads:?}");
    }
}
