//! What the partitions of one shard share: the platform, the cache of buffers, the open handles and
//! the loaded indexes of segments. All of it bounded by limits that are fixed at open.

mod cache;
mod lru;
pub(crate) mod open_files;
mod readers;
mod remote;
mod repairs;
pub(crate) mod scheduler;
pub(crate) mod tail_cache;
pub(crate) mod window;
pub(crate) mod windows;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use corelog_io::{BLOCK, Clock, Disk, File, IoError, IoOp, Open, Platform, Spawn, align_up};

use self::open_files::ActiveFiles;
use self::scheduler::{Devices, IoClass, IoTicket, Scheduler, Transfer};
use self::tail_cache::TailCache;
use self::window::Window;
use self::windows::WindowStage;
use crate::config::{LogConfig, Place, SharedLimits};
use crate::coordinator::{Coordinator, CoordinatorSlot};
use crate::notice::{Notice, Observer};
use crate::segment::index::SparseIndex;
use crate::stats::{Counters, Counts, PartitionCounters};
use crate::tier::{Ownership, Tier};
use cache::BufferCache;
use lru::SegmentLru;

/// How often, and how far apart, a buffer is asked for that something waits for: one second.
const ALLOC_ATTEMPTS: u32 = 1000;
const ALLOC_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Handles that are closed where descriptors have run out: a file needs two while it is opened.
const HANDLES_TO_RECLAIM: usize = 4;

pub(crate) type BytesOf<P> = <<P as Platform>::Disk as Disk>::Bytes;
pub(crate) type FileOf<P> = <<P as Platform>::Disk as Disk>::File;
type TailCacheOf<P> = RefCell<TailCache<BytesOf<P>>>;

/// One a shard; cheap to clone.
pub struct Shared<P: Platform> {
    inner: Rc<SharedInner<P>>,
    /// For the device of the partition that this handle is for.
    scheduler: Rc<Scheduler<P>>,
    /// Of the partition that this handle is for.
    pub(crate) observer: Option<Rc<dyn Observer>>,
}

impl<P: Platform> Clone for Shared<P> {
    fn clone(&self) -> Self {
        let (inner, scheduler) = (Rc::clone(&self.inner), Rc::clone(&self.scheduler));
        Shared { inner, scheduler, observer: self.observer.clone() }
    }
}

struct SharedInner<P: Platform> {
    platform: P,
    limits: SharedLimits,
    cache: RefCell<BufferCache<BytesOf<P>>>,
    read_handles: RefCell<SegmentLru<FileOf<P>>>,
    active_files: Rc<ActiveFiles>,
    indexes: RefCell<SegmentLru<SparseIndex>>,
    /// Bytes that polls in progress hold.
    held_bytes: Cell<usize>,
    /// Lives that have begun and not ended, and the first segment of each that is not trimmed.
    open_instances: RefCell<HashMap<u64, u64>>,
    last_instance_id: Cell<u64>,
    /// Held by whoever makes an index again: one at a time.
    reindex_token: Rc<()>,
    repairs: repairs::RepairLimits,
    devices: Devices,
    schedulers: RefCell<BTreeMap<u64, Rc<Scheduler<P>>>>,
    /// A block kept for whoever cannot do without one: readers may hold all the others.
    spare_block: RefCell<Option<<P::Disk as Disk>::Buf>>,
    /// Incarnation and last timestamp of each partition that had a fault or was closed.
    last_timestamps: RefCell<HashMap<PathBuf, (u64, u64)>>,
    /// What all partitions have counted since the shard began.
    counters: Rc<Counters>,
    /// Partitions that have a fault now.
    poisoned_count: Cell<usize>,
    has_replicas: Cell<bool>,
    sync_interval: Cell<Option<Duration>>,
    coordinator: RefCell<CoordinatorSlot>,
    tier: OnceCell<Rc<Tier<P>>>,
    ownership: RefCell<std::sync::Arc<Ownership>>,
    /// Of the partitions that were opened last.
    recent_configs: RefCell<VecDeque<Rc<LogConfig>>>,
}

/// One opening of one partition. Its handles, indexes and windows go with it.
pub(crate) struct PartitionInstance<P: Platform> {
    shared: Shared<P>,
    id: u64,
    pub(crate) counters: PartitionCounters,
    poisoned: Cell<bool>,
}

impl<P: Platform> Shared<P> {
    /// What partitions on `platform` share within `limits`.
    pub fn new(platform: P, limits: SharedLimits) -> Self {
        Self::with_devices(platform, limits, Devices::default())
    }

    /// As [`Shared::new`], for one of several shards that use the same `devices`.
    pub fn with_devices(platform: P, limits: SharedLimits, devices: Devices) -> Self {
        let scheduler = Scheduler::new(&devices, 0, limits.flying_bytes);
        let inner = SharedInner {
            cache: RefCell::new(BufferCache::new(limits.cache_bytes)),
            read_handles: RefCell::new(SegmentLru::new(limits.open_files)),
            active_files: ActiveFiles::new(limits.active_files),
            indexes: RefCell::new(SegmentLru::new(limits.loaded_indexes)),
            held_bytes: Cell::new(0),
            open_instances: RefCell::default(),
            last_instance_id: Cell::new(0),
            reindex_token: Rc::default(),
            repairs: repairs::RepairLimits::default(),
            devices,
            schedulers: RefCell::new([(0, Rc::clone(&scheduler))].into()),
            spare_block: RefCell::default(),
            last_timestamps: RefCell::default(),
            counters: Rc::default(),
            poisoned_count: Cell::new(0),
            has_replicas: Cell::new(false),
            sync_interval: Cell::new(None),
            coordinator: RefCell::default(),
            tier: OnceCell::new(),
            ownership: RefCell::default(),
            recent_configs: RefCell::default(),
            platform,
            limits,
        };
        Shared { inner: Rc::new(inner), scheduler, observer: None }
    }

    /// Makes the partitions replicas: they accept only stamped batches, and polls see nothing until
    /// [`Partition::set_visible`](crate::Partition::set_visible) is called. Call it before opening any.
    pub fn open_as_replicas(&self) {
        self.inner.has_replicas.set(true);
    }

    /// The partitions follow the coordinator in `slot`, whenever it holds one.
    pub fn use_coordinator(&self, slot: CoordinatorSlot) {
        self.inner.coordinator.replace(slot);
    }

    pub(crate) fn coordinator(&self) -> Option<std::sync::Arc<dyn Coordinator>> {
        self.inner.coordinator.borrow().get()
    }

    pub(crate) fn has_replicas(&self) -> bool {
        self.inner.has_replicas.get()
    }

    /// Partitions with the same configuration share one copy of it, if it is among the recent ones.
    pub(crate) fn intern_config(&self, config: LogConfig) -> Rc<LogConfig> {
        const RECENT: usize = 32;
        let mut recent = self.inner.recent_configs.borrow_mut();
        if let Some(known) = recent.iter().find(|known| ***known == config) {
            return Rc::clone(known);
        }
        recent.truncate(RECENT - 1);
        recent.push_front(Rc::new(config));
        Rc::clone(&recent[0])
    }

    pub(crate) fn active_files(&self) -> &Rc<ActiveFiles> {
        &self.inner.active_files
    }

    /// The platform.
    pub fn platform(&self) -> &P {
        &self.inner.platform
    }

    /// The limits.
    pub fn limits(&self) -> &SharedLimits {
        &self.inner.limits
    }

    /// Bytes of buffers that are kept for readers: written ones, and what was read and read ahead.
    pub fn cached_bytes(&self) -> usize {
        self.inner.cache.borrow().bytes()
    }

    /// Open handles of segments, for reading.
    pub fn open_handles(&self) -> usize {
        self.inner.read_handles.borrow().len()
    }

    /// Open handles of active segments, for writing.
    pub fn active_handles(&self) -> usize {
        self.inner.active_files.len()
    }

    /// Loaded indexes of sealed segments.
    pub fn loaded_indexes(&self) -> usize {
        self.inner.indexes.borrow().len()
    }

    /// Partitions that are open, those with a fault included.
    pub fn open_partitions(&self) -> usize {
        self.inner.open_instances.borrow().len()
    }

    /// Partitions that take no appends since a fault.
    pub fn poisoned_partitions(&self) -> usize {
        self.inner.poisoned_count.get()
    }

    /// What all partitions have counted since the shard began, those that are closed included.
    pub fn counts(&self) -> Counts {
        self.inner.counters.read()
    }

    /// A buffer of `len` bytes; the cache makes room where the pool is empty. `None` where all of
    /// it is in use: try again when a write has come back.
    pub(crate) fn alloc(&self, len: usize) -> Option<<P::Disk as Disk>::Buf> {
        loop {
            if let Some(buf) = self.inner.platform.disk().alloc(len) {
                return Some(buf);
            }
            let evicted = self.inner.cache.borrow_mut().evict_chunk();
            evicted?.drop_bytes();
        }
    }

    /// Puts a written chunk of `memory` under the cache's budget. Chunks of one memory come in
    /// order.
    pub(crate) fn cache_chunk(&self, memory: &Rc<TailCacheOf<P>>, number: u64) {
        self.inner.cache.borrow_mut().push_chunk(memory, number);
        self.trim_cache();
    }

    /// A buffer of `len` bytes to write to `path`, waited for where writes in flight have them all;
    /// one block of them is kept for this.
    pub(crate) async fn alloc_with_retry(
        &self,
        len: usize,
        path: &Path,
    ) -> Result<<P::Disk as Disk>::Buf, IoError> {
        for _ in 0..ALLOC_ATTEMPTS {
            if let Some(buf) = self.alloc(len) {
                self.refill_spare_block();
                return Ok(buf);
            }
            let spare = self.inner.spare_block.borrow_mut().take_if(|_| len <= BLOCK);
            if let Some(spare) = spare {
                return Ok(spare);
            }
            self.inner.platform.clock().sleep(ALLOC_RETRY_DELAY).await;
        }
        Err(IoError::new(IoOp::Write, path, std::io::ErrorKind::WouldBlock.into()))
    }

    /// Keeps a block apart while there is one.
    fn refill_spare_block(&self) {
        let mut spare = self.inner.spare_block.borrow_mut();
        if spare.is_none() {
            *spare = self.inner.platform.disk().alloc(BLOCK);
        }
    }

    /// A buffer of at most `len` bytes: as much of it as there is now, waited for only where there is
    /// not even a block. So a small pool, or one that many openings share, keeps nobody from opening.
    pub(crate) async fn alloc_up_to(
        &self,
        len: usize,
        path: &Path,
    ) -> Result<<P::Disk as Disk>::Buf, IoError> {
        let mut len = align_up(len as u64) as usize;
        while len > BLOCK {
            if let Some(buf) = self.alloc(len) {
                return Ok(buf);
            }
            len = align_up(len as u64 / 2) as usize;
        }
        self.alloc_with_retry(BLOCK, path).await
    }

    /// Opens a file. Where no descriptor is left, handles that are only kept are closed for it.
    pub(crate) async fn open(&self, path: &Path, options: Open) -> Result<FileOf<P>, IoError> {
        let disk = self.inner.platform.disk();
        match disk.open(path, options).await {
            Err(error) if self.reclaim_descriptors(&error).await => disk.open(path, options).await,
            opened => opened,
        }
    }

    /// Closes handles that nobody uses now where `error` says that no descriptor is left. True
    /// where there are some again: what failed is worth another try.
    pub(crate) async fn reclaim_descriptors(&self, error: &IoError) -> bool {
        if !error.is_out_of_files() {
            return false;
        }
        let mut closed = false;
        for _ in 0..HANDLES_TO_RECLAIM {
            let idle = self.inner.read_handles.borrow_mut().take_idle();
            let Some(idle) = idle else { break };
            // Of a file that was only read: its close has nothing to say, and frees the number
            // whatever it answers.
            let _ = idle.close().await;
            closed = true;
        }
        closed || self.inner.active_files.park_one().await
    }

    /// The turn to make an index again, until it is dropped; `None` where another has it.
    pub(crate) fn begin_reindex(&self) -> Option<Rc<()>> {
        (Rc::strong_count(&self.inner.reindex_token) == 1)
            .then(|| Rc::clone(&self.inner.reindex_token))
    }

    /// Advances the cache's time for a poll of files, and returns the tick.
    pub(crate) fn advance_read_tick(&self) -> u64 {
        let mut cache = self.inner.cache.borrow_mut();
        let tick = cache.readers.advance(self.platform().clock().now_us());
        cache.windows.advance(tick);
        tick
    }

    /// Counts a sequential reader's first poll in this tick.
    pub(crate) fn count_reader(&self) {
        self.inner.cache.borrow_mut().readers.add();
    }

    /// Sequential readers that polled recently; at least one.
    pub(crate) fn sequential_readers(&self) -> usize {
        self.inner.cache.borrow().readers.count()
    }

    /// Each sequential reader's share of the cache, bytes.
    pub(crate) fn read_share(&self) -> u64 {
        self.inner.cache.borrow().read_share() as u64
    }

    /// Notes that a poll was served from a tail.
    pub(crate) fn record_tail_read(&self) {
        let mut cache = self.inner.cache.borrow_mut();
        cache.last_tail_read_tick = cache.readers.tick();
    }

    /// Gives up what is over the budget. Bytes are dropped outside of the borrow: giving memory
    /// back may run code that comes here.
    fn trim_cache(&self) {
        loop {
            let Some(evicted) = self.inner.cache.borrow_mut().evict_excess() else { return };
            evicted.drop_bytes();
        }
    }

    /// Gives up all windows; those that are being read end first.
    fn drop_windows(&self) {
        loop {
            let evicted = self.inner.cache.borrow_mut().windows.evict();
            if evicted.is_none() {
                return;
            }
        }
    }

    /// A partition has a fault, or is closed, and had stamped up to `time_us`: what it loses of that is
    /// in no log, and in this process no new clock begins above it.
    pub(crate) fn record_last_timestamp(&self, location: &Place, time_us: u64) {
        let last = (location.incarnation, self.last_timestamp_us(location).max(time_us));
        self.inner.last_timestamps.borrow_mut().insert(location.dir.clone(), last);
    }

    /// The partition at `place` stamps above this when it is opened again.
    pub(crate) fn last_timestamp_us(&self, location: &Place) -> u64 {
        match self.inner.last_timestamps.borrow().get(&location.dir) {
            Some(&(incarnation, time_us)) if incarnation == location.incarnation => time_us,
            _ => 0,
        }
    }

    /// A partition is opened.
    pub(crate) fn open_instance(&self) -> PartitionInstance<P> {
        let counters = PartitionCounters::with_shard_totals(&self.inner.counters);
        let id = self.inner.last_instance_id.get() + 1;
        self.inner.last_instance_id.set(id);
        self.inner.open_instances.borrow_mut().insert(id, 0);
        self.refill_spare_block();
        PartitionInstance { shared: self.clone(), id, counters, poisoned: Cell::new(false) }
    }

    /// Nothing is held by a poll that begins.
    pub(crate) fn track_held_buffers(&self) -> HeldBuffers<P> {
        HeldBuffers { shared: self.clone(), bytes: 0 }
    }

    /// This handle, for a partition that tells `observer` what happens to it.
    #[must_use]
    pub fn observed_by(&self, observer: Rc<dyn Observer>) -> Self {
        let mut shared = self.clone();
        shared.observer = Some(observer);
        shared
    }

    pub(crate) fn notify(&self, notice: &Notice<'_>) {
        if let Some(observer) = &self.observer {
            observer.notice(notice);
        }
    }
}

/// Buffers that a poll in progress holds while it may wait for others.
pub(crate) struct HeldBuffers<P: Platform> {
    shared: Shared<P>,
    bytes: usize,
}

impl<P: Platform> HeldBuffers<P> {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        let held = &self.shared.inner.held_bytes;
        held.set(held.get() + bytes);
    }

    /// True where so much is held by polls that wait that one with something to serve ends rather
    /// than wait: buffers are finite, and all of them may be waiting for each other's.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.shared.inner.held_bytes.get() > self.shared.limits().held_bytes
    }
}

impl<P: Platform> Drop for HeldBuffers<P> {
    fn drop(&mut self) {
        let held = &self.shared.inner.held_bytes;
        held.set(held.get() - self.bytes);
    }
}

impl<P: Platform> PartitionInstance<P> {
    /// The partition has a fault, until its end.
    pub(crate) fn poisoned(&self) {
        if !self.poisoned.replace(true) {
            self.counters.add(|c| &c.faults, 1);
            self.shared.inner.poisoned_count.update(|count| count + 1);
        }
    }

    /// A handle for reading the segment at `path`: an open one, or a new one in place of the least
    /// recently used.
    pub(crate) async fn open_for_reading(
        &self,
        segment: u64,
        path: &Path,
    ) -> Result<Rc<FileOf<P>>, IoError> {
        let inner = &self.shared.inner;
        let key = (self.id, segment);
        if let Some(file) = inner.read_handles.borrow_mut().get(key) {
            return Ok(file);
        }
        let file = Rc::new(self.shared.open(path, Open::default()).await?);
        if self.may_cache(segment) {
            inner.read_handles.borrow_mut().put(key, &file);
        }
        Ok(file)
    }

    /// The index of a sealed segment, where it is loaded.
    pub(crate) fn index(&self, segment: u64) -> Option<Rc<SparseIndex>> {
        self.shared.inner.indexes.borrow_mut().get((self.id, segment))
    }

    /// Keeps the index of a sealed segment, in place of the least recently used one.
    pub(crate) fn cache_index(&self, segment: u64, index: &Rc<SparseIndex>) {
        if self.may_cache(segment) {
            self.shared.inner.indexes.borrow_mut().put((self.id, segment), index);
        }
    }

    /// The window that holds `position`, being read or ready.  
    pub(crate) fn window(&self, segment: u64, position: u64) -> Option<Rc<Window<BytesOf<P>>>> {
        self.shared.inner.cache.borrow().windows.find(self.id, segment, position).cloned()
    }

    /// Records how much `window` is still needed.
    pub(crate) fn touch(&self, segment: u64, window: &Rc<Window<BytesOf<P>>>, stage: WindowStage) {
        self.shared.inner.cache.borrow_mut().windows.touch(self.id, segment, window, stage);
    }

    /// Begins to read `window` from `file`, for everyone who will want it. False where it is read
    /// ahead and there is no room for it among those that wait for their readers.
    ///
    /// The read is a task of its own: who asked for it may be gone before it ends.
    pub(crate) fn start_read(
        &self,
        segment: u64,
        window: &Rc<Window<BytesOf<P>>>,
        file: &Rc<FileOf<P>>,
        stage: WindowStage,
        is_urgent: bool,
    ) -> bool {
        let has_room = || self.shared.inner.cache.borrow().can_read_ahead(window);
        if stage == WindowStage::ReadAhead
            && (!self.may_cache(segment) || !has_room() || self.shared.has_read_backlog())
        {
            return false;
        }
        if window.cost() > self.shared.limits().cache_bytes {
            // A long batch may need all the memory that reads have: the cache gives way.
            self.shared.drop_windows();
        } else if self.may_cache(segment) {
            let mut cache = self.shared.inner.cache.borrow_mut();
            let before = cache.windows.insert(self.id, segment, window, stage);
            // Giving memory back may run code that comes here: see `trim_cache`.
            drop(cache);
            drop(before);
        }
        self.shared.trim_cache();
        let (window, file) = (Rc::clone(window), Rc::clone(file));
        let counters = self.counters.clone();
        let class =
            if stage == WindowStage::ReadAhead { IoClass::ReadAhead } else { IoClass::Poll };
        let admitted = self.shared.admit((class, Transfer::Read), window.len(), is_urgent);
        self.shared.platform().spawn().spawn(async move {
            let admitted = admitted.await;
            let len = window.read(file, || admitted.into_iter().for_each(IoTicket::complete)).await;
            counters.add(|c| &c.disk_reads, 1);
            counters.add(|c| &c.disk_read_bytes, len as u64);
        });
        true
    }

    /// Removes a window from the cache. The caller still holds it, so no memory is freed under the borrow.
    pub(crate) fn remove_window(&self, segment: u64, window: &Rc<Window<BytesOf<P>>>) {
        self.shared.inner.cache.borrow_mut().windows.remove(self.id, segment, window);
    }

    /// Forgets handles, indexes and windows of segments below `first`, whose files are about to be
    /// removed: each file closes when its last read is done, and only then its space is free.
    pub(crate) fn trim(&self, first: u64) {
        if let Some(kept) = self.shared.inner.open_instances.borrow_mut().get_mut(&self.id) {
            *kept = first;
        }
        self.release_segments_below(first);
    }

    /// Forgets everything; files close when their last read is done, and nothing new is kept.
    pub(crate) fn release_all(&self) {
        if self.shared.inner.open_instances.borrow_mut().remove(&self.id).is_some() {
            if self.poisoned.get() {
                self.shared.inner.poisoned_count.update(|count| count - 1);
            }
            self.release_segments_below(u64::MAX);
        }
    }

    /// Drops the handles, indexes and windows of the segments below `first`.
    pub(crate) fn release_segments_below(&self, first: u64) {
        let inner = &self.shared.inner;
        let stays = |(instance, segment)| instance != self.id || segment >= first;
        inner.read_handles.borrow_mut().retain(stays);
        inner.indexes.borrow_mut().retain(stays);
        let windows = inner.cache.borrow_mut().windows.trim(self.id, first);
        drop(windows);
    }

    fn may_cache(&self, segment: u64) -> bool {
        self.shared
            .inner
            .open_instances
            .borrow()
            .get(&self.id)
            .is_some_and(|first| segment >= *first)
    }
}

impl<P: Platform> Drop for PartitionInstance<P> {
    fn drop(&mut self) {
        self.release_all();
    }
}
