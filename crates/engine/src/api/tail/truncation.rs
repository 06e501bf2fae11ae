//! Keeps a tail from returning truncated messages, even those that it has fetched already.

use std::task::{Context, Poll};

use corelog_shard::{Messages, Record};
use corelog_storage::{From as Start, TruncationWatch};
use futures_core::FusedStream;

use super::{Tail, TailError, TailState};

impl Tail {
    /// The truncations that the tail has not adjusted to. One below its position stays there.
    pub(crate) fn truncations(&self) -> &TruncationWatch {
        &self.truncations
    }

    /// Returns a message or the end only if no truncation was recorded while it was being read.
    pub(super) fn poll_next_record(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Record>, TailError>> {
        while !self.is_terminated() {
            let count = self.truncations.count();
            if count != self.known_truncations {
                self.adjust_to_truncations(count)?;
            }
            let Poll::Ready(next) = self.poll_in_direction(cx)? else {
                self.truncations.set_waker(cx.waker());
                match self.truncations.count() == count {
                    true => return Poll::Pending,
                    false => continue,
                }
            };
            if self.truncations.count() == self.known_truncations {
                return Poll::Ready(Ok(next));
            }
            match (next, &mut self.backwards) {
                (Some(record), Some(backwards)) => backwards.put_back(record),
                (Some(record), None) => self.seek(record.offset()..self.end_offset),
                (None, _) => {}
            }
        }
        Poll::Ready(Ok(None))
    }

    /// Fails if the log was truncated below the tail's position, and otherwise discards what it has
    /// fetched from there on.
    fn adjust_to_truncations(&mut self, count: u64) -> Result<(), TailError> {
        let position = if let Some(backwards) = &self.backwards {
            backwards.position().unwrap_or(self.stop_offset())
        } else {
            if let Some(next) = self.buffered.next().transpose()? {
                self.query.from = Start::Offset(next.offset());
            }
            let position = match (self.query.from, &self.state) {
                (Start::Offset(offset), _) => offset,
                // Only the response tells the position, and the poll may have committed it.
                (_, TailState::Polling { .. }) => return Ok(()),
                _ => 0,
            };
            (self.buffered, self.state) = (Messages::default(), TailState::Idle);
            position
        };
        let last_passed = position.checked_sub(1);
        if let Some(end) = last_passed.and_then(|offset| self.truncations.has_deleted(offset)) {
            return Err(TailError::Truncated { partition: self.partition, end });
        }
        self.truncations.acknowledge(count);
        self.known_truncations = count;
        Ok(())
    }
}
