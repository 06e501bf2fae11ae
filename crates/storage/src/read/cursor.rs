//! Walks verified batches of one segment, window by window.
//!
//! A batch is checked once for each window that is read: the window remembers, and whoever follows
//! checks its place in the log only.

use std::ops::Range;
use std::rc::Rc;

use corelog_format::{BATCH_HEADER_LEN, BatchHeader, FormatError, Scan, Step, first_nonzero};
use corelog_io::{IoError, Platform, Spawn};

use super::damage::segment_ended;
use super::plan::Want;
use super::source::{Source, Start};
use crate::resources::BytesOf;
use crate::resources::window::Window;
use crate::resources::windows::Stage;
use crate::segment::scanner::{ReadFault, expect_at, truncated};

/// Work between two turns of other tasks, in bytes to check: some 100 us. A message costs as much
/// as this many bytes of payload, and a 1 MiB batch of 1,000 messages is a slice of its own.
const SLICE: u64 = 1 << 20;
const MESSAGE_WORK: u64 = 512;
/// A batch that need not be checked again is little work, but not none: a poll may pass ten
/// thousands of them, so it yields after each 512.
const KNOWN_WORK: u64 = SLICE / 512;

/// A batch that verified and stands in its place.
pub(super) struct Stored<S> {
    pub(super) header: BatchHeader,
    pub(super) bytes: S,
    pub(super) range: Range<usize>,
}

/// A place in a segment, between two batches.
pub(super) struct Cursor<P: Platform> {
    pub(super) source: Source<P>,
    /// Where the walk began, and how many index entries it has rejected.
    pub(super) began: Start,
    pub(super) rejected: u32,
    /// The next batch, or where the walk stopped. Unless it is a hint, what others have verified there is trusted.
    pub(super) at: Start,
    window: Option<Rc<Window<BytesOf<P>>>>,
    work: u64,
    /// The length of the batch that ended the walk because it exceeds `Want::batch_max`.
    pub(super) refused: Option<u64>,
    /// The poll holds batches, so it ends at damage instead of waiting for memory to confirm it.
    pub(super) has_served: bool,
}

impl<P: Platform> Cursor<P> {
    pub(super) fn new(source: Source<P>, start: Start) -> Self {
        Cursor {
            source,
            began: start,
            rejected: 0,
            at: start,
            window: None,
            work: 0,
            refused: None,
            has_served: false,
        }
    }

    pub(super) fn seek(&mut self, to: Start) {
        (self.at, self.window) = (to, None);
    }

    /// True if the walk began at an index entry, and has not passed a batch yet.
    pub(super) fn is_at_hint(&self) -> bool {
        self.began.hint && self.at.position == self.began.position
    }

    /// Rejects the index entry at which the walk began, and begins again before it.
    pub(super) fn step_back(&mut self) {
        self.rejected += 1;
        self.began = self.source.before(self.began, self.rejected);
        self.seek(self.began);
    }

    /// Memory that the window of the last batch costs.
    pub(super) fn window_cost(&self) -> usize {
        self.window.as_ref().map_or(0, |window| window.cost())
    }

    /// Length of the next batch, where it can be had without waiting; it is not verified.
    pub(super) fn peek_len(&self) -> Option<u64> {
        let header = BATCH_HEADER_LEN as u64;
        let window = match &self.window {
            Some(window) if window.covers(self.at.position, header) => Rc::clone(window),
            _ => self.source.ready(self.at.position, header)?,
        };
        let bytes = window.bytes()?;
        let header = BatchHeader::parse(&bytes.as_ref()[window.range(&bytes, self.at.position)]);
        let len = header.ok()?.batch_length;
        let is_there = window.covers(self.at.position, len);
        (is_there || self.source.ready(self.at.position, len).is_some()).then_some(len)
    }

    /// Begins to read what a reader that ends here will ask for next.
    pub(super) fn read_ahead(&self, want: &Want) {
        if let Some(window) = &self.window {
            self.source.read_ahead(window, self.at.position, want);
        }
    }

    /// Releases the window if it is read to its end, as it is when the batch `is_last` of its segment.
    /// It leaves the cache if no reader follows and the `run` exceeds the reader's share: the device
    /// fills a few buffers again and again faster than many in turn, and what others read stays.
    pub(super) fn drop_behind(&self, run: u64, is_last: bool) {
        let Source { view, segment, .. } = &self.source;
        let cache = view.shared.limits().cache_bytes as u64;
        let Some(window) = self.window.as_ref().filter(|w| is_last || self.at.position >= w.cut.to)
        else {
            return;
        };
        let hints = view.hints.borrow();
        let readers = if hints.is_empty() { view.shared.readers() as u64 } else { 1 };
        let drops = run > cache / readers && !hints.is_followed(*segment, self.at.position, cache);
        drop(hints);
        match drops {
            true => view.life.forget(*segment, window),
            false => view.life.touch(*segment, window, Stage::Spent),
        }
    }

    /// The next batch; `None` at the end of what is written, or if it is refused. Cancel-safe.
    pub(super) async fn next(
        &mut self,
        want: &Want,
    ) -> Result<Option<Stored<BytesOf<P>>>, ReadFault> {
        if self.work >= SLICE {
            self.work = 0;
            self.source.view.shared.platform().spawn().yield_now().await;
        }
        let left = self.source.end.saturating_sub(self.at.position);
        if left == 0 {
            return Ok(None);
        }
        let (mut need, mut is_retry) = (left.min(BATCH_HEADER_LEN as u64), false);
        loop {
            let window = self.window(need, want).await.map_err(ReadFault::Io)?;
            let bytes = window.bytes().expect("it was waited for");
            let range = window.range(&bytes, self.at.position);
            let at = self.at.position;
            let why = match self.look(&window, &bytes.as_ref()[range.clone()], left) {
                Ok(Look::Need(len)) if len > want.batch_max.max(need) => {
                    self.refused = Some(len);
                    return Ok(None);
                }
                Ok(Look::Need(len)) if range.len() as u64 >= need => {
                    need = len;
                    continue;
                }
                Ok(Look::Need(_)) if range.is_empty() && self.source.end == u64::MAX => {
                    segment_ended(at)
                }
                // A short read has reached the end of the file.
                Ok(Look::Need(_)) => truncated(at, need, range.len() as u64),
                Ok(Look::Batch(header)) => {
                    if is_retry {
                        self.source.view.tally.add(|c| &c.corrupt_reads, 1);
                    }
                    let range = range.start..range.start + header.batch_length as usize;
                    return Ok(Some(Stored { header, bytes, range }));
                }
                Err(why) => why,
            };
            // A second read must confirm the damage. At an index entry, the caller steps back instead.
            self.source.view.life.forget(self.source.segment, &window);
            (self.window, need) = (None, left.min(BATCH_HEADER_LEN as u64));
            if std::mem::replace(&mut is_retry, true) || self.is_at_hint() || self.has_served {
                return Err(ReadFault::corrupt(at, why));
            }
        }
    }

    /// A window with `need` bytes from here on, or all that the file has.
    async fn window(&mut self, need: u64, want: &Want) -> Result<Rc<Window<BytesOf<P>>>, IoError> {
        if let Some(window) = &self.window
            && window.covers(self.at.position, need)
        {
            return Ok(Rc::clone(window));
        }
        // Held while another is waited for, it would be one that nobody counts: see `Held`.
        let is_urgent = self.window.is_some();
        if let Some(left) = self.window.take() {
            self.source.view.life.touch(self.source.segment, &left, Stage::Spent);
        }
        let window = self.source.window(self.at.position, need, want, is_urgent).await?;
        self.window = Some(Rc::clone(&window));
        Ok(window)
    }

    /// Looks at `rest`, the window's bytes from here on, of `left` that the segment has.
    fn look(
        &mut self,
        window: &Window<BytesOf<P>>,
        rest: &[u8],
        left: u64,
    ) -> Result<Look, FormatError> {
        let at = self.at.position;
        let Some(header) = rest.get(..BATCH_HEADER_LEN) else {
            return Ok(Look::Need(BATCH_HEADER_LEN as u64));
        };
        if first_nonzero(header).is_none() {
            return Err(truncated(at, BATCH_HEADER_LEN as u64, 0));
        }
        let header = BatchHeader::parse_any(rest).map_err(|why| why.inside(at))?;
        let len = header.batch_length;
        if (rest.len() as u64) < len && len <= left {
            return Ok(Look::Need(len));
        }
        let place = at..at.saturating_add(len);
        let is_known = !self.at.hint && window.is_sound(&place);
        if !is_known || header.base_offset != self.at.offset {
            self.check(rest)?;
            window.verified(place.clone());
            self.work += len + u64::from(header.message_count) * MESSAGE_WORK;
        } else {
            self.work += KNOWN_WORK;
        }
        let offset = header.base_offset + u64::from(header.message_count);
        self.at = Start { position: place.end, offset, hint: false };
        Ok(Look::Batch(header))
    }

    /// The one scan that all of the engine shares says whether this is a batch of this place.
    fn check(&self, rest: &[u8]) -> Result<(), FormatError> {
        let view = &self.source.view;
        let expect = expect_at(view.place.partition_id, self.at.offset);
        let scan = Scan::new(self.at.position, self.source.end, u64::MAX, expect);
        let mut scan = if view.config.verify_reads { scan } else { scan.layout_only() };
        match scan.next(rest) {
            Step::Batch { .. } => Ok(()),
            Step::Torn { why, .. } | Step::Corrupt { why, .. } => Err(why),
            step @ (Step::NeedBytes { .. } | Step::End { .. }) => {
                unreachable!("a whole batch was given, not {step:?}")
            }
        }
    }
}

/// What stands at a place.
enum Look {
    Batch(BatchHeader),
    /// So many bytes are needed to say.
    Need(u64),
}
