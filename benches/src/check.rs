//! Compares every byte that is read back with the bytes that were sent, and reports the first
//! difference.
//!
//! A checker verifies one partition, by default from offset 0. Its input may be split at any byte,
//! and batches may be whole or sliced by a poll's limits. The id in a batch's first frame
//! identifies the batch and its producer. Each producer's batches must arrive in order, and exactly
//! once. All bytes are checked: the header, the frames and both checksums.

use std::path::PathBuf;

use corelog_format::layout::frame_header;
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, FRAME_HEADER_LEN};

use crate::content::{BatchId, Content};

/// A difference between the data read back and the data sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("partition {partition}, offset {offset}{}: {kind}", .location.as_ref().map_or(String::new(), BatchLocation::describe))]
pub(crate) struct Mismatch {
    pub(crate) partition: u32,
    /// The offset of the next expected message.
    pub(crate) offset: u64,
    pub(crate) kind: MismatchKind,
    /// The location of the batch, if it was read from a file.
    pub(crate) location: Option<BatchLocation>,
}

/// The location of a batch in a segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchLocation {
    pub(crate) path: PathBuf,
    /// The file position of the batch's first byte.
    pub(crate) position: u64,
}

impl BatchLocation {
    fn describe(&self) -> String {
        format!(" (batch at byte {} of {})", self.position, self.path.display())
    }
}

/// The way in which the data differs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MismatchKind {
    /// The batch header is invalid, or is not the one expected for this batch.
    #[error("batch header: expected {expected}, found {found}")]
    WrongHeader { expected: String, found: String },
    /// The id in the first frame is not that of any batch sent to this partition in this round.
    #[error("message id {message_id:#034x} was not sent in this run to this partition")]
    UnknownBatch { message_id: u128 },
    /// A producer's batch was duplicated, reordered or skipped.
    #[error(
        "expected batch {expected_sequence} of producer {producer}, found batch {found_sequence}"
    )]
    OutOfOrder { producer: u16, expected_sequence: u32, found_sequence: u32 },
    /// A byte of a frame differs. `position` counts from the start of the batch's first frame.
    #[error("byte {position} of the batch's frames: expected {expected:#04x}, found {found:#04x}")]
    WrongFrameByte { position: usize, expected: u8, found: u8 },
    /// The log has fewer messages than were appended.
    #[error("the log ends early: {appended_messages} messages were appended")]
    MissingMessages { appended_messages: u64 },
    /// The log ends before one of a producer's acknowledged batches.
    #[error(
        "producer {producer} had {acked_batches} batches acknowledged, but {found_batches} were found"
    )]
    LostBatch { producer: u16, acked_batches: u32, found_batches: u32 },
    /// The batch fails its checksum or another self-contained validity check.
    #[error("invalid batch: {error}")]
    InvalidBatch { error: String },
    /// The reply ends in the middle of a batch.
    #[error("the response ends inside a batch")]
    TruncatedReply,
    /// The reply's next offset does not match the messages that it contains.
    #[error("the response ends here but reports {reported} as the next offset")]
    WrongNextOffset { reported: u64 },
}

/// Verifies the data of one partition, in order.
#[derive(Debug)]
pub(crate) struct PartitionChecker<'a> {
    expected_content: &'a Content,
    benchmark_round: u32,
    partition: u32,
    /// The offset of the next expected message.
    next_offset: u64,
    /// The number of messages verified so far.
    messages_checked: u64,
    /// Whether the log's first offset is known. If retention may have deleted the start of the log,
    /// this is false until the first batch is read.
    is_start_offset_known: bool,
    /// Whether retention may delete messages while the log is read, so that the next batch may
    /// start at a later offset.
    allows_offset_gaps: bool,
    /// The sequence number of each producer's next batch. `None` if it is unknown until a batch of
    /// that producer arrives.
    next_sequence_by_producer: Vec<Option<u32>>,
    /// The batch that contains `next_offset`, once its first frame has been read.
    current_batch: Option<BatchId>,
    /// The number of messages of the current batch that have been verified.
    messages_checked_in_batch: u32,
    state: ParseState,
    /// The fully verified batches, if the caller has enabled recording them.
    completed_batches: Option<Vec<BatchId>>,
}

#[derive(Debug)]
enum ParseState {
    /// Collecting a batch header. At the start of a batch, the first frame's header is collected
    /// too.
    Header { bytes: Vec<u8> },
    /// Comparing bytes `position_in_frames..end_position` of the batch's frames. `message_count` is
    /// the number of messages in this slice of the batch.
    Frames { position_in_frames: usize, end_position: usize, message_count: u32 },
}

impl<'a> PartitionChecker<'a> {
    /// Creates a checker that starts at the first message of `partition` in `round`.
    pub(crate) fn new(content: &'a Content, round: u32, partition: u32, producers: u16) -> Self {
        PartitionChecker::starting_at(
            content,
            round,
            partition,
            0,
            &vec![0; usize::from(producers)],
        )
    }

    /// Creates a checker that starts at `offset`, which must be a batch boundary. `sequences` holds
    /// the sequence number of each producer's next batch.
    pub(crate) fn starting_at(
        content: &'a Content,
        round: u32,
        partition: u32,
        offset: u64,
        sequences: &[u32],
    ) -> Self {
        PartitionChecker {
            expected_content: content,
            benchmark_round: round,
            partition,
            next_offset: offset,
            messages_checked: 0,
            is_start_offset_known: true,
            allows_offset_gaps: false,
            next_sequence_by_producer: sequences.iter().copied().map(Some).collect(),
            current_batch: None,
            messages_checked_in_batch: 0,
            state: ParseState::Header { bytes: Vec::new() },
            completed_batches: None,
        }
    }

    /// Creates a checker for a log whose start may have been deleted. It starts at the offset of
    /// the first batch that it is fed.
    pub(crate) fn with_unknown_start_offset(
        content: &'a Content,
        round: u32,
        partition: u32,
        producers: u16,
    ) -> Self {
        let mut checker = PartitionChecker::new(content, round, partition, producers);
        checker.is_start_offset_known = false;
        checker.next_sequence_by_producer.fill(None);
        checker
    }

    /// Allows for old messages being deleted while the log is read. If the next batch begins at a
    /// later offset than expected, checking continues there.
    pub(crate) fn allowing_offset_gaps(mut self) -> Self {
        self.allows_offset_gaps = true;
        self
    }

    /// Makes the checker record the fully verified batches, for
    /// [`PartitionChecker::take_completed_batches`].
    pub(crate) fn recording_completed_batches(mut self) -> Self {
        self.completed_batches = Some(Vec::new());
        self
    }

    /// Returns the batches that were fully verified since the last call.
    pub(crate) fn take_completed_batches(&mut self) -> Vec<BatchId> {
        self.completed_batches.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(crate) fn messages_checked(&self) -> u64 {
        self.messages_checked
    }

    /// Returns the sequence number of each producer's next batch, or 0 where it is unknown.
    pub(crate) fn next_sequence_by_producer(&self) -> Vec<u32> {
        self.next_sequence_by_producer.iter().map(|next| next.unwrap_or(0)).collect()
    }

    /// Returns the offset of the next expected message.
    pub(crate) fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// Verifies the next bytes of a reply.
    pub(crate) fn feed(&mut self, mut bytes: &[u8]) -> Result<(), Mismatch> {
        while !bytes.is_empty() {
            bytes = match self.state {
                ParseState::Header { .. } => self.feed_header(bytes)?,
                ParseState::Frames {
                    position_in_frames: at,
                    end_position: end,
                    message_count: count,
                } => self.feed_frames(bytes, at, end, count)?,
            };
        }
        Ok(())
    }

    /// Checks that a reply ended at a batch boundary, and that `reported`, its next offset, is
    /// correct.
    pub(crate) fn check_reply_end(&self, reported: u64) -> Result<(), Mismatch> {
        match &self.state {
            ParseState::Header { bytes } if !bytes.is_empty() => {
                Err(self.mismatch_at_next_offset(MismatchKind::TruncatedReply))
            }
            ParseState::Frames { .. } => {
                Err(self.mismatch_at_next_offset(MismatchKind::TruncatedReply))
            }
            ParseState::Header { .. } if reported != self.next_offset => {
                Err(self.mismatch_at_next_offset(MismatchKind::WrongNextOffset { reported }))
            }
            ParseState::Header { .. } => Ok(()),
        }
    }

    /// Checks at the end of the log that no batch is missing. `appended` holds each producer's
    /// number of batches.
    pub(crate) fn check_log_end(&self, appended: &[u32]) -> Result<(), Mismatch> {
        let all = self.next_sequence_by_producer.iter().zip(appended);
        let is_there = |next: &Option<u32>, appended: &u32| match next {
            Some(next) => next == appended,
            // No batch of this producer was read. That is fine if it appended none, or if retention
            // may have deleted them all. The latter is accepted only if the log returned some
            // batch, which is what makes the start offset known.
            None => *appended == 0 || self.is_start_offset_known,
        };
        if all.clone().all(|(next, appended)| is_there(next, appended)) {
            return Ok(());
        }
        let appended = (0..).zip(appended).map(|(producer, batches)| {
            let round = self.benchmark_round;
            let partition = self.partition;
            let first = BatchId { round, producer, partition, sequence: 0 };
            self.expected_content.messages_of(first, *batches)
        });
        Err(self.mismatch_at_next_offset(MismatchKind::MissingMessages {
            appended_messages: appended.sum(),
        }))
    }

    /// Checks at the end of a log that survived a crash that every acknowledged batch is present.
    pub(crate) fn check_log_end_after_crash(&self, acked: &[u32]) -> Result<(), Mismatch> {
        for (producer, (found, acked)) in
            (0..).zip(self.next_sequence_by_producer().into_iter().zip(acked))
        {
            if found < *acked {
                return Err(self.mismatch_at_next_offset(MismatchKind::LostBatch {
                    producer,
                    acked_batches: *acked,
                    found_batches: found,
                }));
            }
        }
        Ok(())
    }

    fn feed_header<'b>(&mut self, bytes: &'b [u8]) -> Result<&'b [u8], Mismatch> {
        let first = self.messages_checked_in_batch;
        // The first frame identifies the batch, which determines the expected header.
        let needed = BATCH_HEADER_LEN + if first == 0 { FRAME_HEADER_LEN } else { 0 };
        let ParseState::Header { bytes: head } = &mut self.state else {
            unreachable!("feed calls this only in the header state")
        };
        let (chunk, rest) = bytes.split_at(bytes.len().min(needed - head.len()));
        head.extend_from_slice(chunk);
        if head.len() < needed {
            return Ok(rest);
        }
        let head = std::mem::take(head);
        let (header, frame) = head.split_at(BATCH_HEADER_LEN);
        if first == 0 {
            self.skip_offset_gap_if_allowed(header);
            self.identify_batch(frame)?;
        }
        let (id, count) = self.verified_id_and_message_count(header, first)?;
        let start = self.expected_content.frame_start(id, first);
        let end = self.expected_content.frame_start(id, first + count);
        self.state = ParseState::Frames {
            position_in_frames: start,
            end_position: end,
            message_count: count,
        };
        if first == 0 {
            self.feed_frames(frame, 0, end, count)?;
        }
        Ok(rest)
    }

    /// Advances to the batch with this header, if gaps are allowed and the batch starts after the
    /// expected offset.
    fn skip_offset_gap_if_allowed(&mut self, header: &[u8]) {
        let Ok(BatchHeader { base_offset, .. }) = BatchHeader::parse(header) else { return };
        if self.allows_offset_gaps && base_offset > self.next_offset {
            self.next_offset = base_offset;
            self.next_sequence_by_producer.fill(None);
        }
    }

    /// Identifies the batch from its first frame, and checks that it is its producer's next batch.
    fn identify_batch(&mut self, frame: &[u8]) -> Result<(), Mismatch> {
        let id = frame[frame_header::ID.at..frame_header::ID.end()].try_into();
        let id = u128::from_le_bytes(id.expect("an id has 16 bytes"));
        let unknown_batch =
            || self.mismatch_at_next_offset(MismatchKind::UnknownBatch { message_id: id });
        let batch = BatchId::decode(id).ok_or_else(unknown_batch)?;
        let sequence = self
            .next_sequence_by_producer
            .get(usize::from(batch.producer))
            .ok_or_else(unknown_batch)?;
        if batch.round != self.benchmark_round || batch.partition != self.partition {
            return Err(unknown_batch());
        }
        if let Some(expected) = sequence.filter(|sequence| *sequence != batch.sequence) {
            let producer = batch.producer;
            let found = batch.sequence;
            return Err(self.mismatch_at_next_offset(MismatchKind::OutOfOrder {
                producer,
                expected_sequence: expected,
                found_sequence: found,
            }));
        }
        self.next_sequence_by_producer[usize::from(batch.producer)] = Some(batch.sequence + 1);
        self.current_batch = Some(batch);
        Ok(())
    }

    /// Checks every byte of a header. `first` is the index within the batch of the first message
    /// that follows the header. Returns the batch's id and the header's message count.
    fn verified_id_and_message_count(
        &mut self,
        header: &[u8],
        first: u32,
    ) -> Result<(BatchId, u32), Mismatch> {
        let found = BatchHeader::parse(header).map_err(|error| {
            let expected = "a valid one".to_owned();
            self.mismatch_at_next_offset(MismatchKind::WrongHeader {
                expected,
                found: error.to_string(),
            })
        })?;
        if !self.is_start_offset_known {
            self.next_offset = found.base_offset;
            self.is_start_offset_known = true;
        }
        let wrong = |expected: String, found: String| {
            self.mismatch_at_next_offset(MismatchKind::WrongHeader { expected, found })
        };
        let id = self.current_batch.expect("the first frame has identified the batch");
        let left = self.expected_content.message_count(id) - first;
        if found.message_count > left {
            let expected = format!("at most {left} messages");
            return Err(wrong(expected, format!("{} messages", found.message_count)));
        }
        let stamped = BatchHeader {
            partition_id: u64::from(self.partition),
            base_offset: self.next_offset - u64::from(first),
            ..found
        };
        let expected =
            self.expected_content.stored_header(id, first, found.message_count, &stamped);
        if found != expected {
            return Err(wrong(format!("{expected:?}"), format!("{found:?}")));
        }
        Ok((id, found.message_count))
    }

    fn feed_frames<'b>(
        &mut self,
        bytes: &'b [u8],
        at: usize,
        end: usize,
        count: u32,
    ) -> Result<&'b [u8], Mismatch> {
        let (chunk, rest) = bytes.split_at(bytes.len().min(end - at));
        self.compare_frames(chunk, at)?;
        let at = at + chunk.len();
        self.state =
            ParseState::Frames { position_in_frames: at, end_position: end, message_count: count };
        if at == end {
            self.next_offset += u64::from(count);
            self.messages_checked += u64::from(count);
            self.messages_checked_in_batch += count;
            self.finish_batch_if_complete();
            self.state = ParseState::Header {
                bytes: Vec::with_capacity(BATCH_HEADER_LEN + FRAME_HEADER_LEN),
            };
        }
        Ok(rest)
    }

    /// Resets the per-batch state once all messages of the current batch have been verified.
    fn finish_batch_if_complete(&mut self) {
        let id = self.current_batch.expect("the first frame has identified the batch");
        if self.messages_checked_in_batch == self.expected_content.message_count(id) {
            self.messages_checked_in_batch = 0;
            self.current_batch = None;
            if let Some(completed) = &mut self.completed_batches {
                completed.push(id);
            }
        }
    }

    /// Compares `bytes` with the current batch's expected frames, starting at byte `at`.
    fn compare_frames(&self, bytes: &[u8], at: usize) -> Result<(), Mismatch> {
        let id = self.current_batch.expect("the first frame has identified the batch");
        let frame_len = self.expected_content.first_frame(id).len();
        let mut rest = bytes;
        let mut position = at;
        while !rest.is_empty() {
            let first_frame_header;
            let expected = if position < FRAME_HEADER_LEN {
                first_frame_header = self.expected_content.first_frame_header(id);
                &first_frame_header[position..]
            } else if position < frame_len {
                &self.expected_content.first_frame(id)[position..]
            } else {
                &self.expected_content.shared_frames(id)[position - frame_len..]
            };
            let len = rest.len().min(expected.len());
            if rest[..len] != expected[..len] {
                return Err(self.first_difference(&rest[..len], &expected[..len], position));
            }
            rest = &rest[len..];
            position += len;
        }
        Ok(())
    }

    fn first_difference(&self, found: &[u8], expected: &[u8], position: usize) -> Mismatch {
        let mut pairs = found.iter().zip(expected).enumerate();
        let (at, (found, expected)) =
            pairs.find(|(_, (found, expected))| found != expected).expect("the slices differ");
        self.mismatch_at_next_offset(MismatchKind::WrongFrameByte {
            position: position + at,
            expected: *expected,
            found: *found,
        })
    }

    /// Returns a mismatch at the checker's current offset.
    pub(crate) fn mismatch_at_next_offset(&self, kind: MismatchKind) -> Mismatch {
        Mismatch { partition: self.partition, offset: self.next_offset, kind, location: None }
    }
}

#[cfg(test)]
mod tests;
