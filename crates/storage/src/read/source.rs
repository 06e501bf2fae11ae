//! A segment file as polls read it: its index, and windows out of the shard's cache or the disk.

use std::rc::Rc;

use corelog_format::{IndexEntry, Scan, Step};
use corelog_io::{IoError, IoOp, Open, Platform, Spawn};

use super::LogView;
use super::hints::Hint;
use super::plan::{self, Reach, Want};
use crate::dir::read_range;
use crate::error::PollError;
use crate::resources::scheduler::IoClass;
use crate::resources::window::{Cut, Window};
use crate::resources::windows::Stage;
use crate::resources::{BytesOf, FileOf};
use crate::segment::index::{self, SparseIndex};
use crate::segment::scanner::expect_at;
use crate::segment::set::index_path;

/// Index entries that a reader carries from poll to poll: 16 MiB of log by default.
const EXCERPT_ENTRIES: usize = 256;

/// A place to start reading a segment: a batch begins at `position`, with `offset`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    pub(super) position: u64,
    pub(super) offset: u64,
    /// From the index: believed only after its batch has verified.
    pub(super) hint: bool,
}

impl Start {
    pub(super) fn of(entry: IndexEntry) -> Self {
        Start { position: entry.position, offset: entry.base_offset, hint: true }
    }
}

/// One segment, open for reading.
pub(super) struct Source<P: Platform> {
    pub(super) view: Rc<LogView<P>>,
    /// Its first offset.
    pub(super) segment: u64,
    /// Where its readable bytes end: in the active one, where the device has them; a sealed one
    /// ends with its file.
    pub(super) end: u64,
    /// Never the handle that writes and holds the lock: a poll may outlive the close.
    file: Rc<FileOf<P>>,
    /// Of a sealed segment.
    index: Rc<SparseIndex>,
    /// Length of the last batch that the reader has read; 0 if unknown.
    batch_bytes: u64,
}

impl<P: Platform> Source<P> {
    pub(super) async fn open(view: &Rc<LogView<P>>, segment: u64) -> Result<Self, PollError> {
        Self::resume(view, segment, &Hint::default()).await
    }

    /// The index entries for the reader's next poll, if there are more readers than loaded indexes:
    /// each poll would load a whole index otherwise.
    pub(super) fn excerpt(&self, position: u64) -> Option<Rc<SparseIndex>> {
        let (shared, entries) = (&self.view.shared, self.index.entries());
        if entries.is_empty() || shared.readers() <= shared.limits().loaded_indexes / 2 {
            return None;
        }
        match entries.len() {
            // An excerpt that is nearly used up.
            EXCERPT_ENTRIES if entries[EXCERPT_ENTRIES * 7 / 8].position < position => None,
            ..=EXCERPT_ENTRIES => Some(Rc::clone(&self.index)),
            _ => Some(Rc::new(self.index.excerpt(position, EXCERPT_ENTRIES))),
        }
    }

    /// The segment for a reader that continues at `hint`.
    pub(super) async fn resume(
        view: &Rc<LogView<P>>,
        segment: u64,
        hint: &Hint,
    ) -> Result<Self, PollError> {
        let is_active = || segment == view.segments.borrow().active();
        let end = match is_active() {
            true => view.end.extent().written.position,
            false => u64::MAX,
        };
        let file = view.life.reader(segment, &view.log_path(segment)).await?;
        let index = match hint.index.clone().or_else(|| view.life.index(segment)) {
            Some(index) => index,
            None if is_active() => Rc::default(),
            None => Self::load_index(view, segment).await,
        };
        Ok(Source {
            view: Rc::clone(view),
            segment,
            end,
            file,
            index,
            batch_bytes: hint.batch_bytes,
        })
    }

    /// What cannot be loaded is empty, which is always correct.
    async fn load_index(view: &Rc<LogView<P>>, segment: u64) -> Rc<SparseIndex> {
        let path = index_path(&view.place.dir, segment);
        let opened = view.shared.open(&path, Open::default()).await;
        let opened = opened.map(|file| view.shared.scheduled(IoClass::Poll, file));
        let loaded = index::load(opened, view.config.index_step).await;
        let Some(index) = loaded else { return Rc::default() };
        let index = Rc::new(index);
        view.life.keep_index(segment, &index);
        index
    }

    /// Looks into the index. The active one's is looked into where it is: it grows, and may hold
    /// ten thousands of entries. (When the segment was sealed meanwhile, the one that was kept.)
    pub(super) fn look<T>(&self, look: impl FnOnce(&SparseIndex) -> T) -> T {
        if self.segment == self.view.segments.borrow().active() {
            return look(&self.view.index.borrow());
        }
        if self.index.entries().is_empty()
            && let Some(index) = self.view.life.index(self.segment)
        {
            return look(&index);
        }
        look(&self.index)
    }

    /// The start of the segment.
    pub(super) fn origin(&self) -> Start {
        Start { position: 0, offset: self.segment, hint: false }
    }

    /// The index entry that `find` selects, or the start of the segment.
    pub(super) fn start(&self, find: impl FnOnce(&SparseIndex) -> Option<IndexEntry>) -> Start {
        self.look(find).filter(|entry| entry.position > 0).map_or(self.origin(), Start::of)
    }

    /// A start before one that did not hold what the index said, `lies` times in a row: twice as
    /// far back each time, so that an index of which nothing is true costs few reads.
    pub(super) fn before(&self, start: Start, lies: u32) -> Start {
        self.start(|index| {
            let entries = index.entries();
            let below = entries.partition_point(|entry| entry.position < start.position);
            let back = 1usize.checked_shl(lies.saturating_sub(1))?;
            below.checked_sub(back).map(|place| entries[place])
        })
    }

    /// The window with a batch at `position`, of which `at_least` bytes are needed, ready; and
    /// begins to read what is wanted behind it. A poll that already holds buffers `is_urgent`.
    ///
    /// # Errors
    /// The error of a read that was made for this call: one that was read ahead and failed is read
    /// again. Cancel-safe; the reads go on.
    pub(super) async fn window(
        &self,
        position: u64,
        at_least: u64,
        want: &Want,
        is_urgent: bool,
    ) -> Result<Rc<Window<BytesOf<P>>>, IoError> {
        let mut least = false;
        loop {
            let found = self.view.life.window(self.segment, position).filter(|window| {
                let is_useful = window.covers(position, at_least) && !window.is_failed();
                let stage = if is_useful { stage(want) } else { Stage::Spent };
                self.view.life.touch(self.segment, window, stage);
                is_useful
            });
            let is_ours = found.is_none();
            let window =
                found.unwrap_or_else(|| self.read_now(position, at_least, least, want, is_urgent));
            self.read_ahead(&window, position, want);
            window.ended().await;
            self.view.shared.reads_sent().await;
            if window.bytes().is_some() {
                return Ok(window);
            }
            self.view.life.forget(self.segment, &window);
            // Whoever shares the read leaves the error to the one who asked for it.
            if is_ours {
                let path = self.view.log_path(self.segment);
                let cancelled = || IoError::other(IoOp::Read, path, "the read was cancelled");
                let error = window.take_error().unwrap_or_else(cancelled);
                // The unreadable sector may be after the batch, so the batch is tried alone.
                if !error.is_unreadable() || std::mem::replace(&mut least, true) {
                    return Err(error);
                }
            }
        }
    }

    /// The window with a batch at `position`, where it is ready and holds `at_least` bytes of it.
    pub(super) fn ready(&self, position: u64, at_least: u64) -> Option<Rc<Window<BytesOf<P>>>> {
        let window = self.view.life.window(self.segment, position)?;
        (window.covers(position, at_least) && window.bytes().is_some()).then_some(window)
    }

    /// Up to `len` bytes of the file from `position` on, for nobody else.
    pub(super) async fn bytes(&self, position: u64, len: u64) -> Result<Vec<u8>, IoError> {
        let file = self.view.shared.scheduled(IoClass::Poll, Rc::clone(&self.file));
        read_range(&file, position..position + len).await
    }

    fn reach(&self, want: &Want) -> Reach {
        let shared = &self.view.shared;
        want.reach(shared.limits(), self.view.config.index_step)
            .at_most(self.window_max())
            .within(shared.read_share(), self.batch_bytes)
    }

    fn window_max(&self) -> u64 {
        let shared = &self.view.shared;
        shared.limits().read_bytes.min(shared.read_bytes()) as u64
    }

    /// Begins to read a window with a batch at `position`; one with nothing but `at_least` bytes of
    /// it where `least` is set.
    fn read_now(
        &self,
        position: u64,
        at_least: u64,
        least: bool,
        want: &Want,
        is_urgent: bool,
    ) -> Rc<Window<BytesOf<P>>> {
        let reach = self.reach(want);
        let cut = match least {
            true => Cut { from: position, to: position + at_least, whole: false },
            false => self.look(|index| plan::window(index, self.end, position, at_least, reach)),
        };
        // What this poll reads to its end needs no share of the cache.
        let taken =
            self.look(|index| plan::taken(index, self.end, position, want, self.window_max()));
        let (cut, stage) = match taken.filter(|taken| !least && taken.to > cut.to) {
            Some(taken) => (taken, Stage::Spent),
            None => (cut, stage(want)),
        };
        let window = Rc::new(Window::new(cut, self.end));
        self.view.life.read(self.segment, &window, &self.file, stage, is_urgent);
        window
    }

    /// Begins to read what a reader at `position`, which is in `window`, will want behind it.
    pub(super) fn read_ahead(&self, window: &Window<BytesOf<P>>, position: u64, want: &Want) {
        let reach = self.reach(want);
        if !window.cut.whole {
            return;
        }
        // What is read now may not be kept, so it is not looked for.
        let there = |at| match at < window.cut.to {
            true => Some((window.cut.to, true)),
            false => {
                let window = self.view.life.window(self.segment, at)?;
                Some((window.cut.to, window.cut.whole))
            }
        };
        let next = || self.look(|index| plan::missing(index, self.end, position, reach, there));
        while let Some(cut) = next() {
            let window = Rc::new(Window::new(cut, self.end));
            if !self.view.life.read(self.segment, &window, &self.file, Stage::Ahead, false) {
                return;
            }
        }
    }

    /// Verifies the next `bytes` from `at` on, as far as they are read, while the reader consumes its last
    /// poll. It stops at any fault, which the reader then finds itself.
    pub(super) fn verify_ahead(&self, at: Start, bytes: u64) {
        let (view, segment) = (Rc::clone(&self.view), self.segment);
        let (expect, until) = (expect_at(view.place.partition_id, at.offset), at.position + bytes);
        let mut scan = Scan::new(at.position, self.end, u64::MAX, expect);
        self.view.shared.platform().spawn().spawn(async move {
            view.shared.reads_sent().await;
            while scan.position() < until
                && let Some(window) = view.life.window(segment, scan.position())
                && !window.is_sound(&(scan.position()..scan.position() + 1))
                && let Some(read) = window.bytes()
                && let Step::Batch { at, .. } =
                    scan.next(&read.as_ref()[window.range(&read, scan.position())])
            {
                window.verified(at..scan.position());
            }
        });
    }
}

/// Only a sequential reader is expected back in its window.
fn stage(want: &Want) -> Stage {
    if want.run > 0 { Stage::Current } else { Stage::Spent }
}
