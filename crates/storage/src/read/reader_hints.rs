//! Remembers where recent polls ended, so that a sequential reader is recognised and continues
//! without an index lookup, and the segments in which readers have passed damage.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use crate::resources::window_cache::READER_IDLE_AFTER_TICKS;
use crate::segment::index::SparseIndex;

/// The maximum number of hints per partition, and so of sequential readers that are tracked.
const HINTS_MAX: usize = 512;
/// Beyond this many hints, the hints of idle readers are dropped.
const IDLE_HINTS_MAX: usize = 32;
/// The number of most recent hints that may keep an index excerpt, of 24 KiB each.
const INDEX_EXCERPTS_MAX: usize = 4;

/// The position at which a poll ended. `position` is the start or the end of a verified batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReaderHint {
    /// The offset from which the reader will continue.
    pub(crate) next_offset: u64,
    /// First offset of the segment.
    pub(crate) segment_base_offset: u64,
    /// The file position of the batch that holds `next_offset`.
    pub(crate) position: u64,
    /// Offset of the first message of that batch.
    pub(crate) batch_base_offset: u64,
    /// Bytes that the reader has read in sequence.
    pub(crate) sequentially_read_bytes: u64,
    /// Like `sequentially_read_bytes`, but halved at every tick of the shard's coarse read clock:
    /// roughly the bytes that the reader reads in one to two seconds.
    pub(crate) recently_read_bytes: u64,
    /// The length of the last batch that the reader has read.
    pub(crate) last_batch_bytes: u64,
    /// The value of the shard's coarse read clock at the reader's last poll.
    pub(crate) last_poll_tick: u64,
    /// Whether the reader is included in the shard's count of sequential readers for
    /// `last_poll_tick`.
    pub(crate) is_counted_as_sequential: bool,
    /// A copy of the index entries that follow `position`. It is kept only if the shard cannot
    /// cache the whole segment index for every reader.
    pub(crate) index_excerpt: Option<Rc<SparseIndex>>,
}

/// The positions at which recent polls ended. A hint never becomes wrong, because a log never moves
/// a batch.
#[derive(Default)]
pub(crate) struct ReaderHints {
    recent: VecDeque<ReaderHint>,
    /// Cloned by each poll that is reading files. Such a poll has removed its hint, so its position
    /// is unknown.
    active_poll_refcount: Rc<()>,
    /// Every segment that was suspected of damage, and those whose verification has yet to start.
    suspected_segments: BTreeSet<u64>,
    segments_to_verify: Vec<u64>,
}

impl ReaderHints {
    /// Queues `segment` for a verification, unless it was queued before. The suspicions about the
    /// segments below `first_retained` are forgotten.
    pub(super) fn suspect_segment(&mut self, segment: u64, first_retained: u64) {
        self.suspected_segments = self.suspected_segments.split_off(&first_retained);
        self.segments_to_verify.extend(self.suspected_segments.insert(segment).then_some(segment));
    }

    pub(crate) fn take_suspected_segment(&mut self) -> Option<u64> {
        self.segments_to_verify.pop()
    }

    /// Removes and returns the hint for a reader that continues at offset `next` in `segment`. The
    /// reader stores a new hint afterwards. Several readers at the same position each have their
    /// own hint.
    pub(crate) fn take(&mut self, next: u64, segment: u64) -> Option<ReaderHint> {
        let continues = |h: &ReaderHint| {
            h.next_offset == next && (h.segment_base_offset == segment || next == segment)
        };
        let hint = self.recent.remove(self.recent.iter().position(continues)?)?;
        Some(match hint.segment_base_offset == segment {
            true => hint,
            false => ReaderHint {
                segment_base_offset: segment,
                position: 0,
                batch_base_offset: next,
                index_excerpt: None,
                ..hint
            },
        })
    }

    pub(crate) fn put(&mut self, hint: ReaderHint) {
        while self.recent.len() >= HINTS_MAX
            || self.recent.len() >= IDLE_HINTS_MAX
                && self.recent[0].last_poll_tick + READER_IDLE_AFTER_TICKS < hint.last_poll_tick
        {
            self.recent.pop_front();
        }
        self.recent.push_back(hint);
        if let Some(older) = self.recent.iter_mut().nth_back(INDEX_EXCERPTS_MAX) {
            older.index_excerpt = None;
        }
    }

    /// True if no other reader of the partition is known.
    pub(crate) fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    /// Counts a poll as reading files until the returned guard is dropped.
    pub(crate) fn track_active_poll(&self) -> Rc<()> {
        Rc::clone(&self.active_poll_refcount)
    }

    /// Whether another reader may be within `distance` bytes behind the calling poll, which is at
    /// `position` in `segment`.
    pub(crate) fn has_reader_close_behind(
        &self,
        segment: u64,
        position: u64,
        distance: u64,
    ) -> bool {
        let near = position.saturating_sub(distance)..=position;
        Rc::strong_count(&self.active_poll_refcount) > 2
            || self
                .recent
                .iter()
                .any(|h| h.segment_base_offset == segment && near.contains(&h.position))
    }

    /// Drops the hints for segments below `first`, which were trimmed.
    pub(crate) fn forget_segments_before(&mut self, first: u64) {
        self.recent.retain(|hint| hint.segment_base_offset >= first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint(next: u64, segment: u64) -> ReaderHint {
        ReaderHint {
            next_offset: next,
            segment_base_offset: segment,
            position: next * 100,
            batch_base_offset: next,
            sequentially_read_bytes: 5,
            ..ReaderHint::default()
        }
    }

    #[test]
    fn the_oldest_hint_is_evicted_at_capacity() {
        let mut hints = ReaderHints::default();
        for offset in 0..=HINTS_MAX as u64 {
            hints.put(hint(offset, 0));
        }
        assert_eq!(hints.take(0, 0), None);
        assert_eq!(hints.take(1, 0), Some(hint(1, 0)));
        assert_eq!(hints.take(1, 0), None, "taken");
        assert_eq!(hints.take(2, 9), None, "another segment");
    }

    #[test]
    fn a_nearby_earlier_hint_or_a_concurrent_poll_counts_as_a_reader_close_behind() {
        let mut hints = ReaderHints::default();
        let _own = hints.track_active_poll();
        hints.put(hint(7, 5));
        for (segment, position, is) in
            [(5, 699, false), (5, 700, true), (5, 800, true), (5, 801, false), (6, 750, false)]
        {
            assert_eq!(
                hints.has_reader_close_behind(segment, position, 100),
                is,
                "{position} of {segment}"
            );
        }
        let other = hints.track_active_poll();
        assert!(hints.has_reader_close_behind(6, 750, 100));
        drop(other);
        assert!(!hints.has_reader_close_behind(6, 750, 100));
    }

    #[test]
    fn readers_at_one_position_keep_separate_hints_and_a_trim_drops_old_hints() {
        let mut hints = ReaderHints::default();
        for _ in 0..3 {
            hints.put(hint(7, 5));
        }
        assert!((0..3).all(|_| hints.take(7, 5).is_some()));
        assert_eq!(hints.take(7, 5), None);
        hints.put(hint(7, 5));
        hints.put(hint(9, 8));
        hints.forget_segments_before(8);
        assert_eq!((hints.take(7, 5), hints.take(9, 8)), (None, Some(hint(9, 8))));
    }
}
