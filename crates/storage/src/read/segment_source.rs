//! A segment file opened for polls: its index, and read windows from the shard's cache or the disk.

use std::rc::Rc;

use corelog_format::{IndexEntry, Scan, Step};
use corelog_io::{IoError, IoOp, Open, Platform, Spawn};

use super::LogView;
use super::plan::{self, ReadDemand, WindowLimits};
use super::reader_hints::ReaderHint;
use crate::dir::read_range_double_checked;
use crate::error::PollError;
use crate::resources::read_window::{ReadWindow, WindowBounds};
use crate::resources::scheduler::{IoClass, Urgency};
use crate::resources::window_cache::WindowUsageState;
use crate::resources::{BytesOf, FileOf};
use crate::segment::index::{self, SparseIndex};
use crate::segment::scanner::scan_expectation_for_offset;
use crate::segment::set::index_path;

/// The number of index entries that a reader keeps between polls. They cover 16 MiB of log by
/// default.
const INDEX_EXCERPT_ENTRIES: usize = 1024;

/// A position from which to read a segment: a batch with the first offset `offset` begins at
/// `position`.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadPosition {
    pub(super) position: u64,
    pub(super) offset: u64,
    /// Whether the position comes from the index, and so is trusted only after its batch has been
    /// verified.
    pub(super) is_from_index: bool,
}

impl ReadPosition {
    pub(super) fn from_entry(entry: IndexEntry) -> Self {
        ReadPosition { position: entry.position, offset: entry.base_offset, is_from_index: true }
    }
}

/// One segment, open for reading.
pub(super) struct SegmentSource<P: Platform> {
    pub(super) view: Rc<LogView<P>>,
    /// The segment's first offset.
    pub(super) segment_base_offset: u64,
    /// The end of the readable bytes: the written position in the active segment, or `u64::MAX` in
    /// a sealed segment, which is read to the end of its file.
    pub(super) end_position: u64,
    /// A read handle. It is never the locked write handle, because a poll may outlive the
    /// partition's close.
    file: Rc<FileOf<P>>,
    /// The index of a sealed segment. It is empty for the active segment.
    sealed_index: Rc<SparseIndex>,
    /// Length of the last batch that the reader has read; 0 if unknown.
    last_batch_bytes: u64,
}

impl<P: Platform> SegmentSource<P> {
    pub(super) async fn open(view: &Rc<LogView<P>>, segment: u64) -> Result<Self, PollError> {
        Self::open_with_hint(view, segment, &ReaderHint::default()).await
    }

    /// Returns the index entries that the reader should keep for its next poll, if the shard has
    /// too many readers to keep all their indexes loaded. Each poll would otherwise load a whole
    /// index.
    pub(super) fn index_excerpt(&self, position: u64) -> Option<Rc<SparseIndex>> {
        let shared = &self.view.shared;
        let entries = self.sealed_index.entries();
        if entries.is_empty() || shared.sequential_readers() <= shared.limits().loaded_indexes / 2 {
            return None;
        }
        match entries.len() {
            // The excerpt is nearly used up, so the next poll loads the index again.
            INDEX_EXCERPT_ENTRIES if entries[INDEX_EXCERPT_ENTRIES * 7 / 8].position < position => {
                None
            }
            ..=INDEX_EXCERPT_ENTRIES => Some(Rc::clone(&self.sealed_index)),
            _ => Some(Rc::new(self.sealed_index.excerpt(position, INDEX_EXCERPT_ENTRIES))),
        }
    }

    /// Opens the segment for a reader that continues at `hint`.
    pub(super) async fn open_with_hint(
        view: &Rc<LogView<P>>,
        segment: u64,
        hint: &ReaderHint,
    ) -> Result<Self, PollError> {
        let is_active = || segment == view.segments.borrow().active_base_offset();
        let end = match is_active() {
            true => view.writer_view.extent().written_end.position,
            false => u64::MAX,
        };
        let file =
            view.partition_resources.open_for_reading(segment, &view.log_path(segment)).await?;
        let index = match hint
            .index_excerpt
            .clone()
            .or_else(|| view.partition_resources.cached_index(segment))
        {
            Some(index) => index,
            None if is_active() => Rc::default(),
            None => Self::load_index(view, segment).await,
        };
        Ok(SegmentSource {
            view: Rc::clone(view),
            segment_base_offset: segment,
            end_position: end,
            file,
            sealed_index: index,
            last_batch_bytes: hint.last_batch_bytes,
        })
    }

    /// Loads the segment's index. Returns an empty index if that fails, which is slower but always
    /// correct.
    async fn load_index(view: &Rc<LogView<P>>, segment: u64) -> Rc<SparseIndex> {
        let path = index_path(&view.location.dir, segment);
        let opened = view.shared.open_file(&path, Open::default()).await;
        let opened = opened.map(|file| view.shared.scheduled_file(IoClass::Poll, file));
        let loaded = index::load(opened, view.config.index_step).await;
        let Some(index) = loaded else { return Rc::default() };
        let index = Rc::new(index);
        view.partition_resources.cache_index(segment, &index);
        index
    }

    /// Calls `inspect` with the segment's index. The active segment's index is borrowed instead of
    /// copied, because it grows and may have tens of thousands of entries. If the segment was
    /// sealed meanwhile, its cached index is used.
    pub(super) fn with_index<T>(&self, inspect: impl FnOnce(&SparseIndex) -> T) -> T {
        if self.segment_base_offset == self.view.segments.borrow().active_base_offset() {
            return inspect(&self.view.active_index.borrow());
        }
        if self.sealed_index.entries().is_empty()
            && let Some(index) =
                self.view.partition_resources.cached_index(self.segment_base_offset)
        {
            return inspect(&index);
        }
        inspect(&self.sealed_index)
    }

    pub(super) fn segment_start(&self) -> ReadPosition {
        ReadPosition { position: 0, offset: self.segment_base_offset, is_from_index: false }
    }

    /// Returns the position of the index entry that `find` selects, or else the start of the
    /// segment.
    pub(super) fn scan_start_from_index(
        &self,
        find: impl FnOnce(&SparseIndex) -> Option<IndexEntry>,
    ) -> ReadPosition {
        self.with_index(find)
            .filter(|entry| entry.position > 0)
            .map_or(self.segment_start(), ReadPosition::from_entry)
    }

    /// Returns an earlier start after `wrong_entries` consecutive index entries have proved wrong.
    /// It goes back twice as far each time, so that even a completely wrong index costs few reads.
    pub(super) fn start_at_earlier_index_entry(
        &self,
        start: ReadPosition,
        wrong_entries: u32,
    ) -> ReadPosition {
        self.scan_start_from_index(|index| {
            let entries = index.entries();
            let below = entries.partition_point(|entry| entry.position < start.position);
            let back = 1usize.checked_shl(wrong_entries.saturating_sub(1))?;
            below.checked_sub(back).map(|slot| entries[slot])
        })
    }

    /// Returns a loaded window that holds `at_least` bytes of the batch at `position`, and starts
    /// the read-ahead after it. Cancel-safe: the reads continue.
    ///
    /// # Errors
    /// Fails only if a read that this call started fails. A failed read-ahead is repeated.
    pub(super) async fn load_window(
        &self,
        position: u64,
        at_least: u64,
        demand: &ReadDemand,
        urgency: Urgency,
    ) -> Result<Rc<ReadWindow<BytesOf<P>>>, IoError> {
        let mut is_minimal = false;
        loop {
            let found = self
                .view
                .partition_resources
                .cached_window(self.segment_base_offset, position)
                .filter(|window| {
                    let is_useful = window.covers(position, at_least) && !window.is_failed();
                    let stage = if is_useful {
                        window_usage_state_for(demand)
                    } else {
                        WindowUsageState::Consumed
                    };
                    self.view.partition_resources.touch_window(
                        self.segment_base_offset,
                        window,
                        stage,
                    );
                    is_useful
                });
            let is_ours = found.is_none();
            let window = found.unwrap_or_else(|| {
                self.start_read(position, at_least, is_minimal, demand, urgency)
            });
            self.read_ahead(&window, position, demand);
            window.wait_until_read_finished().await;
            self.view.shared.wait_for_read_submission().await;
            if window.bytes().is_some() {
                return Ok(window);
            }
            self.view.partition_resources.remove_window(self.segment_base_offset, &window);
            // Only the poll that started the read returns its error. A poll that shared the read
            // retries it.
            if is_ours {
                let path = self.view.log_path(self.segment_base_offset);
                let cancelled = || IoError::other(IoOp::Read, path, "the read was cancelled");
                let error = window.take_error().unwrap_or_else(cancelled);
                // The unreadable sector may be after the batch, so the batch is tried alone.
                if !error.is_unreadable() || std::mem::replace(&mut is_minimal, true) {
                    return Err(error);
                }
            }
        }
    }

    /// Returns the window with a batch at `position`, if it is already loaded and holds `at_least`
    /// bytes of that batch.
    pub(super) fn loaded_window(
        &self,
        position: u64,
        at_least: u64,
    ) -> Option<Rc<ReadWindow<BytesOf<P>>>> {
        let window =
            self.view.partition_resources.cached_window(self.segment_base_offset, position)?;
        (window.covers(position, at_least) && window.bytes().is_some()).then_some(window)
    }

    /// Reads up to `len` bytes of the file from `position`, bypassing the cache.
    pub(super) async fn read_uncached(&self, position: u64, len: u64) -> Result<Vec<u8>, IoError> {
        let file = self.view.shared.scheduled_file(IoClass::Poll, Rc::clone(&self.file));
        read_range_double_checked(&file, position..position + len).await
    }

    fn window_limits(&self, demand: &ReadDemand) -> WindowLimits {
        let shared = &self.view.shared;
        demand
            .window_limits(shared.limits(), self.view.config.index_step)
            .with_size_at_most(self.window_bytes_max())
            .fit_to_cache_share(shared.cache_bytes_per_reader(), self.last_batch_bytes)
    }

    fn window_bytes_max(&self) -> u64 {
        let shared = &self.view.shared;
        shared.limits().read_bytes.min(shared.max_read_bytes()) as u64
    }

    /// The size limit of a window that its poll reads to the end. While reads queue, a poll waits
    /// for each of its windows in turn and holds the earlier ones meanwhile, so they are larger.
    fn consumed_window_bytes_max(&self) -> u64 {
        let shared = &self.view.shared;
        match shared.is_read_queue_saturated() {
            true => {
                shared.limits().read_bytes.saturating_mul(2).min(shared.max_read_bytes()) as u64
            }
            false => self.window_bytes_max(),
        }
    }

    /// Starts reading a window with a batch at `position`. If `is_minimal` is set, the window
    /// covers only `at_least` bytes.
    fn start_read(
        &self,
        position: u64,
        at_least: u64,
        is_minimal: bool,
        demand: &ReadDemand,
        urgency: Urgency,
    ) -> Rc<ReadWindow<BytesOf<P>>> {
        let window_limits = self.window_limits(demand);
        let bounds = match is_minimal {
            true => WindowBounds {
                start_position: position,
                end_position: position + at_least,
                ends_at_batch_boundary: false,
            },
            false => self.with_index(|index| {
                plan::plan_window(index, self.end_position, position, at_least, window_limits)
            }),
        };
        // A window that this poll reads to its end need not stay cached, so it may exceed the
        // reader's share of the cache.
        let consumed = self.with_index(|index| {
            plan::largest_window_within_demand(
                index,
                self.end_position,
                position,
                demand,
                self.consumed_window_bytes_max(),
            )
        });
        let (bounds, stage) = match consumed
            .filter(|consumed| !is_minimal && consumed.end_position > bounds.end_position)
        {
            Some(consumed) => (consumed, WindowUsageState::Consumed),
            None => (bounds, window_usage_state_for(demand)),
        };
        let window = Rc::new(ReadWindow::new(bounds, self.end_position));
        self.view.partition_resources.try_start_window_read(
            self.segment_base_offset,
            &window,
            &self.file,
            stage,
            urgency,
        );
        window
    }

    /// Starts reading the windows after `window` for a reader at `position`, which is inside
    /// `window`.
    pub(super) fn read_ahead(
        &self,
        window: &ReadWindow<BytesOf<P>>,
        position: u64,
        demand: &ReadDemand,
    ) {
        let window_limits = self.window_limits(demand);
        if !window.bounds.ends_at_batch_boundary {
            return;
        }
        // The current window may not be in the cache, so it is not looked up there.
        let cached_at = |at| match at < window.bounds.end_position {
            true => Some(window.bounds),
            false => {
                let window =
                    self.view.partition_resources.cached_window(self.segment_base_offset, at)?;
                Some(window.bounds)
            }
        };
        let next = || {
            self.with_index(|index| {
                plan::next_read_ahead(index, self.end_position, position, window_limits, cached_at)
            })
        };
        while let Some(bounds) = next() {
            let window = Rc::new(ReadWindow::new(bounds, self.end_position));
            if !self.view.partition_resources.try_start_window_read(
                self.segment_base_offset,
                &window,
                &self.file,
                WindowUsageState::ReadAhead,
                Urgency::Normal,
            ) {
                return;
            }
        }
    }

    /// Verifies up to `bytes` of already loaded data from `at` in the background, while the reader
    /// consumes its last reply. It stops at any fault, which the reader's next poll then finds
    /// itself.
    pub(super) fn spawn_verification_for_next_poll(&self, at: ReadPosition, bytes: u64) {
        let view = Rc::clone(&self.view);
        let segment = self.segment_base_offset;
        let expect = scan_expectation_for_offset(view.location.partition_id, at.offset);
        let until = at.position + bytes;
        let mut scan = Scan::new(at.position, self.end_position, u64::MAX, expect);
        self.view.shared.platform().spawn().spawn(async move {
            view.shared.wait_for_read_submission().await;
            while scan.position() < until
                && let Some(window) =
                    view.partition_resources.cached_window(segment, scan.position())
                && !window.is_verified(&(scan.position()..scan.position() + 1))
                && let Some(read) = window.bytes()
                && let Step::Batch { at, .. } =
                    scan.next(&read.as_ref()[window.buffer_range_from(&read, scan.position())])
            {
                window.mark_verified(at..scan.position());
            }
        });
    }
}

/// Returns the usage state, which determines the order of cache eviction, for a window that a poll
/// is reading. Only a sequential reader is expected to read its window again.
fn window_usage_state_for(demand: &ReadDemand) -> WindowUsageState {
    if demand.sequentially_read_bytes > 0 {
        WindowUsageState::InUse
    } else {
        WindowUsageState::Consumed
    }
}
