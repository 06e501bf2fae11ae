//! The read path: finds a poll's start, selects batches from memory, the disk or the bucket, and
//! assembles the reply.

mod accepted_losses;
mod backlog;
mod batch_slicer;
mod cursor;
mod damage;
mod disk;
mod foreign_timestamps;
mod memory;
mod other_copies;
mod plan;
mod reader_hints;
mod remote;
mod segment_source;
mod select;
mod time_lookup;
mod view;

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::BATCH_HEADER_LEN;
use corelog_io::task::boxed;
use corelog_io::{Platform, SharedBytes};

pub(crate) use accepted_losses::AcceptedLosses;
pub(crate) use batch_slicer::BatchSlicer;
pub(crate) use damage::segment_ended_early_error;
pub(crate) use foreign_timestamps::{ForeignTimestamps, max_foreign_timestamp};
pub(crate) use other_copies::{read_batches_from_bucket, serve_from_fetched_batches};
pub(crate) use reader_hints::ReaderHints;
pub(crate) use remote::{check_no_loss_precedes, offset_at_time_in_bucket};
pub(crate) use view::{LogExtent, LogView, ReaderKind, WriterView};

use crate::consumer_key::ConsumerKey;
use crate::error::PollError;
use crate::journal::backlog::Backlog;
use crate::provisional_commit::ProvisionalCommit;
use crate::resources::BytesOf;
use plan::{PollSource, PollStart};
use select::PollSelection;

/// The start position of a poll. It is clamped to the retained, readable range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum From {
    /// This offset, or the first retained one if that is higher.
    Offset(u64),
    /// The first batch whose `base_timestamp` is at or after this, microseconds since the epoch.
    Timestamp(u64),
    /// The first retained message.
    First,
    /// This many messages before the end.
    Last(u32),
    /// After this consumer's stored offset, or the first retained message if there is none.
    Next(ConsumerKey),
}

impl From {
    /// The first offset of a poll in a log readable from `start` to `end`; `None` for a lookup by time.
    pub(crate) fn resolve_start_offset(self, start: u64, end: u64) -> Option<u64> {
        match plan::resolve_start(self, start, end) {
            PollStart::Offset(offset) => Some(offset),
            PollStart::Time(_) => None,
        }
    }
}

/// The parameters of a poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PollQuery {
    /// Where to start.
    pub from: From,
    /// The maximum number of messages; 0 returns none.
    pub max_messages: u32,
    /// The maximum number of bytes. The first batch may exceed it.
    pub max_bytes: usize,
    /// Stores the offset of the last returned message for this consumer, unless a higher one is
    /// stored. The offset becomes durable within a second; the poll does not wait for that. If the
    /// offset is refused, the poll fails.
    pub commit: Option<ConsumerKey>,
    /// Whether that commit is a [`ProvisionalCommit`].
    pub is_commit_provisional: bool,
    /// How long to wait if no messages are available.
    pub max_wait: Duration,
}

impl PollQuery {
    /// A poll that commits nothing and does not wait.
    pub fn new(from: From, max_messages: u32, max_bytes: usize) -> Self {
        PollQuery {
            from,
            max_messages,
            max_bytes,
            commit: None,
            is_commit_provisional: false,
            max_wait: Duration::ZERO,
        }
    }
}

/// The result of a poll: batches in offset order, split into pieces.
#[derive(Debug, Clone)]
pub struct Polled<B> {
    /// The reply's bytes, in order. Concatenated, they form consecutive batches. A batch may span
    /// several pieces.
    pub pieces: Vec<Piece<B>>,
    /// The number of messages in the reply.
    pub messages: u32,
    /// The offset of the first message, or `None` if the reply is empty.
    pub first_offset: Option<u64>,
    /// The offset from which the next poll should continue.
    pub next_offset: u64,
    /// The readable end of the log when this poll was served.
    pub end_offset: u64,
    /// How the poll was served.
    pub served: Served,
    /// The poll's commit, if it is provisional and has changed the offset.
    pub commit: Option<ProvisionalCommit>,
}

/// How a poll was served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Served {
    /// Entirely from the newest batches in memory.
    FromMemory,
    /// At least partly from files, read by this poll or by read-ahead.
    FromFiles,
    /// After waiting for new messages.
    Waited,
}

impl<B: SharedBytes> Polled<B> {
    /// Returns the total length of the pieces in bytes.
    pub(crate) fn len(&self) -> usize {
        self.pieces.iter().map(|piece| piece.as_ref().len()).sum()
    }
}

/// A piece of a reply.
#[derive(Debug, Clone)]
pub enum Piece<B> {
    /// The recomputed header of a batch that was selected in part; its frames follow.
    Header(Box<[u8; BATCH_HEADER_LEN]>),
    /// A view of one of the shard's shared buffers: a read buffer, or a tail buffer that was
    /// submitted for writing.
    View {
        /// The buffer.
        bytes: B,
        /// The part of it that belongs to the reply.
        range: Range<usize>,
    },
    /// Bytes on the heap, such as a copy of tail data that is not yet submitted for writing, or of
    /// a journaled batch.
    Copied(Bytes),
}

impl<B: SharedBytes> AsRef<[u8]> for Piece<B> {
    fn as_ref(&self) -> &[u8] {
        match self {
            Piece::Header(header) => &header[..],
            Piece::View { bytes, range } => &bytes.as_ref()[range.clone()],
            Piece::Copied(bytes) => bytes,
        }
    }
}

/// Serves a poll without I/O, if all its messages are in memory and it slices no long batch.
/// `query.from` must not be [`From::Next`].
pub(crate) fn poll_memory<P: Platform>(
    view: &LogView<P>,
    query: PollQuery,
    reader: ReaderKind,
) -> Option<Polled<BytesOf<P>>> {
    let Range { start, end } = view.readable_offsets(reader).ok()?;
    let from = query.from.resolve_start_offset(start, end)?;
    let is_in_memory = matches!(
        poll_source_for_offset(view, from, end),
        PollSource::TailBuffer | PollSource::Backlog
    );
    if query.max_messages == 0 || !is_in_memory {
        return None;
    }
    let mut selection = PollSelection::new(from, end, query.max_messages, query.max_bytes);
    if [from, selection.offset_upper_bound()]
        .into_iter()
        .any(|boundary| memory::is_inside_large_batch(view, boundary))
    {
        return None;
    }
    selection.batch_bytes_max = reader.batch_bytes_max();
    while !selection.is_done() && try_serve_from_memory(view, &mut selection, end) {}
    selection.is_done().then(|| selection.into_reply(Served::FromMemory).ok())?
}

/// Serves from the tail buffer or the backlog, whichever holds the next offset. Returns whether
/// anything was served.
fn try_serve_from_memory<P: Platform>(
    view: &LogView<P>,
    into: &mut PollSelection<BytesOf<P>>,
    end: u64,
) -> bool {
    let before = into.next_offset();
    match poll_source_for_offset(view, before, end) {
        PollSource::TailBuffer => memory::serve_from_tail_buffer(view, into),
        PollSource::Backlog => backlog::serve_from_backlog(view, into),
        _ => {}
    }
    into.next_offset() > before
}

/// Serves a poll from a log that is readable from `start` to `end`. `query.from` must not be
/// [`From::Next`].
pub(crate) async fn poll<P: Platform>(
    view: &Rc<LogView<P>>,
    query: PollQuery,
    reader: ReaderKind,
    start: u64,
    end: u64,
) -> Result<Polled<BytesOf<P>>, PollError> {
    let from = match plan::resolve_start(query.from, start, end) {
        PollStart::Offset(offset) => offset,
        // Futures that wait for the disk are boxed, here and below. That keeps the future of an
        // in-memory poll small, which matters because it is moved several times before it runs.
        PollStart::Time(time) => boxed(offset_at_time(view, time, start, end))
            .await?
            .clamp(start, view.first_hidden_offset(reader, start)),
    };
    let mut selection = PollSelection::new(from, end, query.max_messages, query.max_bytes);
    selection.keeps_batches_whole = reader == ReaderKind::Replicator;
    selection.batch_bytes_max = reader.batch_bytes_max();
    let mut held = view.shared.track_buffers_held_by_poll();
    let mut served = Served::FromMemory;
    while !selection.is_done() {
        let step = match poll_source_for_offset(view, selection.next_offset(), end) {
            // The source is chosen again after each step, because the batches that follow the
            // backlog may no longer be in the tail buffer.
            PollSource::TailBuffer | PollSource::Backlog
                if try_serve_from_memory(view, &mut selection, end) =>
            {
                Ok(())
            }
            PollSource::EndOfLog | PollSource::TailBuffer | PollSource::Backlog => break,
            // While polls hold too many buffers, reading the next segment would have to wait. See
            // `BuffersHeldByPoll::is_over_limit`.
            PollSource::Segment(_) if selection.has_messages() && held.is_over_limit() => break,
            PollSource::Segment(segment) => {
                served = Served::FromFiles;
                boxed(disk::serve_from_segment(view, segment, &mut selection, &mut held)).await
            }
            PollSource::BucketBelowOffset(first) => {
                let remote = view.remote.as_ref().expect("only a tiered log has this source");
                served = Served::FromFiles;
                boxed(remote::serve_from_bucket(
                    view,
                    remote,
                    &mut selection,
                    first,
                    query.max_bytes,
                ))
                .await
            }
            PollSource::MissingBeforeSegment(first) => {
                Err(damage::missing_segment_error(selection.next_offset(), first))
            }
        };
        match step {
            Ok(()) => {}
            // Return the intact prefix. The next poll starts at the damage and reports it.
            Err(_) if selection.has_messages() => break,
            Err(error) => return Err(error),
        }
    }
    selection.into_reply(served)
}

/// Returns the source that currently serves `offset`.
fn poll_source_for_offset<P: Platform>(view: &LogView<P>, offset: u64, end: u64) -> PollSource {
    if offset < end && view.query_backlog(|backlog| backlog.contains_offset(offset)) {
        return PollSource::Backlog;
    }
    let memory = view.tail_cache.borrow().batches().front().map(|batch| batch.base_offset);
    let segments = view.segments.borrow();
    match plan::choose_poll_source(
        offset,
        end,
        memory,
        segments.segment_containing(offset),
        segments.first_base_offset(),
    ) {
        PollSource::MissingBeforeSegment(first) if view.remote.is_some() => {
            PollSource::BucketBelowOffset(first)
        }
        source => source,
    }
}

/// Returns the offset of the first batch at or after `time`, or `end` if there is none.
async fn offset_at_time<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
    end: u64,
) -> Result<u64, PollError> {
    let Some(remote) = &view.remote else {
        return boxed(local_offset_at_time(view, time, start, end)).await;
    };
    loop {
        let first = view.segments.borrow().first_base_offset();
        let last = remote.evicted_segments(first).last().copied();
        if let Some(offset) = boxed(remote::offset_at_time_in_bucket(view, remote, time, || {
            view.segments.borrow().first_base_offset()
        }))
        .await?
        {
            boxed(check_no_loss_precedes(view, remote, offset)).await?;
            return Ok(offset.max(start));
        }
        let local = start.max(last.map_or(0, |last| last.end)).max(remote.local_start_offset.get());
        let found = boxed(local_offset_at_time(view, time, local, end)).await?;
        if found <= local && !remote.evicted_offsets_not_in_manifest().is_empty() {
            remote::wait_until_evicted_segments_listed(view, remote).await?;
        } else if view.segments.borrow().first_base_offset() == first
            && remote.evicted_segments(first).last() == last.as_ref()
        {
            // The result is valid, because no segments were evicted or became known during the
            // search.
            if found <= first {
                boxed(check_no_loss_precedes(view, remote, found)).await?;
            }
            return Ok(found);
        }
    }
}

/// Like `offset_at_time`, but searches only local files and memory.
async fn local_offset_at_time<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
    end: u64,
) -> Result<u64, PollError> {
    // Files that are missing before the first one may have held the requested batch.
    let first = view.segments.borrow().first_base_offset();
    let fail_if_hole_precedes = |found: u64| match start
        < first.min(view.foreign_timestamps.end_offset())
        && found <= first
    {
        true => Err(damage::missing_segment_error(start, first)),
        false => Ok(found),
    };
    let damaged_ends = match boxed(time_lookup::find_in_foreign_batches(view, time, start)).await? {
        time_lookup::ForeignTimeLookup::FoundAtOffset(offset) => {
            return fail_if_hole_precedes(offset);
        }
        time_lookup::ForeignTimeLookup::NotFoundOrInDamagedSegments(damaged_ends) => damaged_ends,
    };
    let ours = start.max(view.foreign_timestamps.end_offset());
    let found = offset_at_time_in_non_foreign_batches(view, time, ours, end).await?;
    // Damage at the end of a segment's foreign batches (those that another server timestamped) may
    // hide an earlier match. That matters only if the search above matched the very first batch
    // that this server timestamped, or no batch at all.
    let damaged_ends = if found <= ours || found >= end { &damaged_ends[..] } else { &[] };
    fail_if_hole_precedes(
        time_lookup::find_offset_at_time_in_segments(view, damaged_ends, time)
            .await?
            .map_or(found, |hidden| hidden.max(start)),
    )
}

/// Returns the offset of the first batch at or after `time` among the batches that this server has
/// timestamped, or `end` if there is none.
async fn offset_at_time_in_non_foreign_batches<P: Platform>(
    view: &Rc<LogView<P>>,
    time: u64,
    start: u64,
    end: u64,
) -> Result<u64, PollError> {
    loop {
        if time > view.writer_view.extent().last_timestamp {
            return Ok(end);
        }
        if let Some(offset) = memory::offset_at_time(view, time, start) {
            return Ok(offset);
        }
        let journaled = |backlog: &Backlog| {
            backlog.first().filter(|first| first.base_timestamp < time)?;
            backlog.first_offset_at_time(time)
        };
        if let Some(offset) = view.query_backlog(journaled) {
            return Ok(offset.max(start));
        }
        let written = view.writer_view.extent().written_end.next_offset;
        if let Some(offset) =
            boxed(time_lookup::find_in_non_foreign_batches(view, time, start)).await?
        {
            return Ok(offset);
        }
        // The batch is not in the data that was written when the search began. So it is in memory,
        // unless it was written meanwhile.
        let mut from = written;
        let mut found = None;
        if view.query_backlog(|backlog| backlog.contains_offset(written)) {
            (from, found) =
                view.query_backlog(|all| (all.end_offset(), all.first_offset_at_time(time)));
        }
        if let Some(offset) =
            found.or_else(|| memory::offset_at_time_if_buffered_from(view, time, from))
        {
            return Ok(offset);
        }
        if view.writer_view.extent().written_end.next_offset == written {
            return Ok(end);
        }
    }
}
