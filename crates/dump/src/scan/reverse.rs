//! Walks the batches of a segment from last to first, in bounded memory.
//!
//! Batches can only be parsed forwards. So a range of the file is walked once to record where its
//! batches begin, and they are then read in reverse. If there are too many boundaries to record,
//! every second one is dropped, repeatedly, and the range between two remaining boundaries is
//! handled recursively. A valid index keeps the ranges short, so the last message of a long file is
//! found quickly. Without one, the file needs an extra pass.

use corelog_format::Batch;

use crate::failure::Failure;
use crate::scan::seek::Index;
use crate::scan::walk::{BatchBoundary, Flow, SegmentExpectations, WalkEvent, walk_from};
use crate::source::Source;

/// The maximum number of batch boundaries recorded per range. A range with more batches is
/// subdivided recursively. Two levels cover 65,536 * 65,536 batches, more than fit in a tebibyte.
const BUFFERED_BATCH_BOUNDARIES_MAX: usize = 1 << 16;

/// The minimum and maximum number of bytes that one pass covers when an index is used. The range
/// grows eightfold with each pass, because checking an index entry may read 64 MiB of headers.
const BACKWARD_STEP_BYTES_MIN: u64 = 1 << 20;
const BACKWARD_STEP_BYTES_MAX: u64 = 64 << 20;

/// The bounds and callbacks of a reverse walk.
pub(crate) struct ReverseWalk<'a> {
    pub(crate) expectations: SegmentExpectations,
    /// Batches before this boundary are skipped.
    pub(crate) lowest_boundary: BatchBoundary,
    /// Batches at or after this offset are skipped. `u64::MAX` skips none.
    pub(crate) end_offset: u64,
    /// Called once for each damaged position, in ascending order within a range.
    pub(crate) on_damage: &'a mut dyn FnMut(WalkEvent<'_>) -> Result<(), Failure>,
    /// Called with each batch and its file position.
    pub(crate) on_batch_at_position: &'a mut dyn FnMut(u64, Batch<'_>) -> Result<Flow, Failure>,
}

impl ReverseWalk<'_> {
    /// Walks from the end of `log` to the first wanted batch.
    pub(crate) fn walk(
        &mut self,
        log: &mut Source,
        mut index: Option<Index>,
    ) -> Result<Flow, Failure> {
        let mut upto = u64::MAX;
        let mut bytes = 0;
        loop {
            let mut from = self.lowest_boundary;
            if let Some(entries) = &mut index {
                let below = upto.min(log.len()).saturating_sub(bytes.max(1));
                let offset = self.end_offset.saturating_sub(1);
                match entries.seek_at_or_before(log, self.expectations, below, offset)? {
                    Some(start) if start.position > self.lowest_boundary.position => from = start,
                    Some(_) => {}
                    // The index has no usable entry here, so stop using it.
                    None => index = None,
                }
            }
            if self.walk_range(log, from, upto, true, BUFFERED_BATCH_BOUNDARIES_MAX)? == Flow::Stop
            {
                return Ok(Flow::Stop);
            }
            if from.position == self.lowest_boundary.position {
                return Ok(Flow::Continue);
            }
            upto = from.position;
            bytes = (8 * bytes).clamp(BACKWARD_STEP_BYTES_MIN, BACKWARD_STEP_BYTES_MAX);
        }
    }

    /// Visits the batches that begin in `from.position..upto`, last first.
    fn walk_range(
        &mut self,
        log: &mut Source,
        from: BatchBoundary,
        upto: u64,
        report_damage: bool,
        boundaries_max: usize,
    ) -> Result<Flow, Failure> {
        let mut boundaries: Vec<BatchBoundary> = Vec::new();
        let mut stride = 1u64;
        let mut count = 0u64;
        let end_offset = self.end_offset;
        let on_damage = &mut *self.on_damage;
        walk_from(log, self.expectations, from, &mut |event| {
            let (at, header) = match &event {
                WalkEvent::Batch { position: at, batch, .. } => (*at, *batch.header()),
                WalkEvent::Damage { position: at, .. } if *at < upto && report_damage => {
                    on_damage(event)?;
                    return Ok(Flow::Continue);
                }
                WalkEvent::Damage { .. } => return Ok(Flow::Continue),
            };
            if at >= upto || header.base_offset >= end_offset {
                return Ok(Flow::Stop);
            }
            if count.is_multiple_of(stride) {
                if boundaries.len() == boundaries_max {
                    stride *= 2;
                    boundaries = boundaries.iter().copied().step_by(2).collect();
                }
                if count.is_multiple_of(stride) {
                    boundaries.push(BatchBoundary {
                        position: at,
                        partition_id: Some(header.partition_id),
                        next_offset: Some(header.base_offset),
                        last_timestamp: None,
                    });
                }
            }
            count += 1;
            Ok(Flow::Continue)
        })?;
        let mut upto = upto;
        for boundary in boundaries.into_iter().rev() {
            let flow = match stride {
                1 => self.visit_batch(log, boundary)?,
                _ => self.walk_range(log, boundary, upto, false, boundaries_max)?,
            };
            if flow == Flow::Stop {
                return Ok(Flow::Stop);
            }
            upto = boundary.position;
        }
        Ok(Flow::Continue)
    }

    /// Visits the batch at `boundary`. Its bytes are read again, so it is verified again.
    fn visit_batch(&mut self, log: &mut Source, boundary: BatchBoundary) -> Result<Flow, Failure> {
        let mut flow = Flow::Continue;
        let on_batch = &mut *self.on_batch_at_position;
        let on_damage = &mut *self.on_damage;
        walk_from(log, self.expectations, boundary, &mut |event| {
            match event {
                WalkEvent::Batch { position: at, batch, .. } => flow = on_batch(at, batch)?,
                // The batch has changed since the forward pass.
                damage @ WalkEvent::Damage { .. } => on_damage(damage)?,
            }
            Ok(Flow::Stop)
        })?;
        Ok(flow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::{AccessOptions, SymlinkPolicy};
    use crate::testing::{encode_stamped_batch, temporary_file};

    #[test]
    fn all_batches_are_visited_in_reverse_however_few_batch_positions_may_be_buffered() {
        let mut bytes = Vec::new();
        let mut expected = Vec::new();
        for number in 0..300u64 {
            expected.push((bytes.len() as u64, number));
            bytes.extend(encode_stamped_batch(number, &[&[7; 3][..(number % 4) as usize]]));
        }
        expected.reverse();
        let file = temporary_file(&bytes);
        let mut log =
            Source::open(&file, SymlinkPolicy::Refuse, AccessOptions::default()).expect("opened");
        let expectations = SegmentExpectations::new(Some(0), Some(0));
        for boundaries_max in [2, 3, 5, 16, 299, 300, 301] {
            let mut seen = Vec::new();
            let first = BatchBoundary::segment_start(expectations);
            let mut reversed = ReverseWalk {
                expectations,
                lowest_boundary: first,
                end_offset: u64::MAX,
                on_damage: &mut |event| panic!("{event:?}"),
                on_batch_at_position: &mut |at, batch| {
                    seen.push((at, batch.header().base_offset));
                    Ok(Flow::Continue)
                },
            };
            reversed.walk_range(&mut log, first, u64::MAX, true, boundaries_max).expect("walked");
            assert_eq!(seen, expected, "{boundaries_max}");
        }
    }
}
