//! The resources that the partitions of one shard share: the platform, the buffer cache, open file
//! handles and loaded segment indexes. All are bounded by limits that are fixed at startup.

mod cache;
mod lru;
mod metadata_permits;
mod offsets_handles;
pub(crate) mod open_files;
pub(crate) mod read_window;
mod reader_count;
mod remote;
mod repair_limits;
pub(crate) mod scheduler;
pub(crate) mod tail_cache;
pub(crate) mod window_cache;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use corelog_io::task::boxed;
use corelog_io::{BLOCK, Clock, Disk, File, IoError, IoOp, Open, Platform, Spawn, align_up};

use self::open_files::WriteHandleLimiter;
use self::read_window::ReadWindow;
use self::scheduler::{Devices, InFlightIoGuard, IoClass, IoKind, IoRequest, Scheduler, Urgency};
use self::tail_cache::TailCache;
use self::window_cache::WindowUsageState;
use crate::config::{Location, LogConfig, SharedLimits};
use crate::coordinator::{Coordinator, CoordinatorSlot};
use crate::notice::{Notice, Observer};
use crate::segment::index::SparseIndex;
use crate::stats::{Counters, Counts, PartitionCounters};
use crate::tier::{Ownership, Tier};
use cache::BufferCache;
use lru::SegmentLru;
use metadata_permits::MetadataPermits;
pub(crate) use metadata_permits::MetadataWork;

/// The number of attempts to allocate a buffer, and the delay between them: one second in total.
const ALLOC_ATTEMPTS: u32 = 1000;
const ALLOC_RETRY_DELAY: Duration = Duration::from_millis(1);

/// The number of idle handles to close when file descriptors run out. Opening a file briefly needs
/// two.
const HANDLES_TO_CLOSE_WHEN_OUT_OF_FDS: usize = 4;

pub(crate) type BytesOf<P> = <<P as Platform>::Disk as Disk>::Bytes;
pub(crate) type FileOf<P> = <<P as Platform>::Disk as Disk>::File;
type TailCacheOf<P> = RefCell<TailCache<BytesOf<P>>>;

/// The resources shared by the partitions of a shard. There is one per shard, and clones are cheap.
#[derive(Clone)]
pub struct Shared<P: Platform> {
    inner: Rc<SharedInner<P>>,
    /// The I/O scheduler for the device of the partition that uses this handle.
    scheduler: Rc<Scheduler<P>>,
    /// The observer of the partition that uses this handle.
    pub(crate) observer: Option<Rc<dyn Observer>>,
}

struct SharedInner<P: Platform> {
    platform: P,
    limits: SharedLimits,
    cache: RefCell<BufferCache<BytesOf<P>>>,
    read_handles: RefCell<SegmentLru<FileOf<P>>>,
    /// The kept handles of consumer offsets files with their partition instances, oldest first.
    offsets_handles: RefCell<VecDeque<(u64, FileOf<P>)>>,
    write_handle_limiter: Rc<WriteHandleLimiter>,
    indexes: RefCell<SegmentLru<SparseIndex>>,
    /// The bytes of buffers held by polls in progress.
    bytes_held_by_polls: Cell<usize>,
    /// Maps the id of each open partition instance to its first segment that is not trimmed.
    first_segment_by_partition_instance: RefCell<HashMap<u64, u64>>,
    last_partition_instance_id: Cell<u64>,
    /// The task that rebuilds an index holds a clone, so that only one rebuild runs at a time.
    index_rebuild_lock: Rc<()>,
    repairs: repair_limits::RepairLimits,
    devices: Devices,
    schedulers_by_device: RefCell<BTreeMap<u64, Rc<Scheduler<P>>>>,
    metadata_permits_by_device: RefCell<BTreeMap<(u64, MetadataWork), Rc<MetadataPermits>>>,
    /// One block reserved for writes that must make progress, because readers or slow appends may
    /// hold all other buffers.
    reserved_write_block: RefCell<Option<<P::Disk as Disk>::Buf>>,
    /// Incarnation and last timestamp of each partition that had a fault or was closed.
    incarnation_and_last_timestamp_by_dir: RefCell<HashMap<PathBuf, (u64, u64)>>,
    /// The counters of all partitions, summed since the shard started.
    counters: Rc<Counters>,
    /// The number of partitions that currently have a fault.
    poisoned_partitions: Cell<usize>,
    has_replicas: Cell<bool>,
    sync_interval: Cell<Option<Duration>>,
    coordinator: RefCell<CoordinatorSlot>,
    tier: OnceCell<Rc<Tier<P>>>,
    bucket_ownership: RefCell<std::sync::Arc<Ownership>>,
    /// The configurations of the most recently opened partitions.
    interned_configs: RefCell<VecDeque<Rc<LogConfig>>>,
}

/// An open partition's counters, and its handle on the shard's caches. Dropping it releases the
/// partition's cached file handles, indexes and read windows.
pub(crate) struct PartitionResources<P: Platform> {
    shared: Shared<P>,
    instance_id: u64,
    pub(crate) counters: PartitionCounters,
    is_counted_as_poisoned: Cell<bool>,
}

impl<P: Platform> Shared<P> {
    /// Creates the shared resources for partitions on `platform`, bounded by `limits`.
    pub fn new(platform: P, limits: SharedLimits) -> Self {
        Self::with_devices(platform, limits, Devices::default())
    }

    /// As [`Shared::new`], for one of several shards that use the same `devices`.
    pub fn with_devices(platform: P, limits: SharedLimits, devices: Devices) -> Self {
        let scheduler = Scheduler::new(&devices, 0, limits.flying_bytes);
        let inner = SharedInner {
            cache: RefCell::new(BufferCache::new(limits.cache_bytes)),
            read_handles: RefCell::new(SegmentLru::new(limits.open_files)),
            offsets_handles: RefCell::default(),
            write_handle_limiter: WriteHandleLimiter::new(limits.active_files),
            indexes: RefCell::new(SegmentLru::new(limits.loaded_indexes)),
            bytes_held_by_polls: Cell::new(0),
            first_segment_by_partition_instance: RefCell::default(),
            last_partition_instance_id: Cell::new(0),
            index_rebuild_lock: Rc::default(),
            repairs: repair_limits::RepairLimits::default(),
            devices,
            schedulers_by_device: RefCell::new([(0, Rc::clone(&scheduler))].into()),
            metadata_permits_by_device: RefCell::default(),
            reserved_write_block: RefCell::default(),
            incarnation_and_last_timestamp_by_dir: RefCell::default(),
            counters: Rc::default(),
            poisoned_partitions: Cell::new(0),
            has_replicas: Cell::new(false),
            sync_interval: Cell::new(None),
            coordinator: RefCell::default(),
            tier: OnceCell::new(),
            bucket_ownership: RefCell::default(),
            interned_configs: RefCell::default(),
            platform,
            limits,
        };
        Shared { inner: Rc::new(inner), scheduler, observer: None }
    }

    /// Makes the partitions replicas: they accept only batches that already have their offsets and
    /// timestamps, and polls see nothing until
    /// [`Partition::set_visible`](crate::Partition::set_visible) is called. Call it before opening
    /// any partition.
    pub fn open_as_replicas(&self) {
        self.inner.has_replicas.set(true);
    }

    /// Makes the partitions use the coordinator in `slot` whenever the slot holds one.
    pub fn use_coordinator(&self, slot: CoordinatorSlot) {
        self.inner.coordinator.replace(slot);
    }

    pub(crate) fn coordinator(&self) -> Option<std::sync::Arc<dyn Coordinator>> {
        self.inner.coordinator.borrow().get()
    }

    pub(crate) fn has_replicas(&self) -> bool {
        self.inner.has_replicas.get()
    }

    /// Returns a shared copy of `config`. An equal, recently used configuration is reused to save
    /// memory.
    pub(crate) fn intern_config(&self, config: LogConfig) -> Rc<LogConfig> {
        const INTERNED_CONFIGS_MAX: usize = 32;
        let mut recent = self.inner.interned_configs.borrow_mut();
        if let Some(known) = recent.iter().find(|known| ***known == config) {
            return Rc::clone(known);
        }
        recent.truncate(INTERNED_CONFIGS_MAX - 1);
        recent.push_front(Rc::new(config));
        Rc::clone(&recent[0])
    }

    pub(crate) fn write_handle_limiter(&self) -> &Rc<WriteHandleLimiter> {
        &self.inner.write_handle_limiter
    }

    /// The platform that provides the disk, the clock and the task executor.
    pub fn platform(&self) -> &P {
        &self.inner.platform
    }

    /// The limits on the shared resources.
    pub fn limits(&self) -> &SharedLimits {
        &self.inner.limits
    }

    /// The bytes cached for readers: written buffers, and data that was read or read ahead.
    pub fn cached_bytes(&self) -> usize {
        self.inner.cache.borrow().memory_bytes()
    }

    /// The number of segment handles that are open for reading.
    pub fn open_handles(&self) -> usize {
        self.inner.read_handles.borrow().len()
    }

    /// The number of active segments' handles that are open for writing.
    pub fn active_handles(&self) -> usize {
        self.inner.write_handle_limiter.open_handle_count()
    }

    /// The number of sealed segments' indexes that are in memory.
    pub fn loaded_indexes(&self) -> usize {
        self.inner.indexes.borrow().len()
    }

    /// The number of open partitions, including poisoned ones.
    pub fn open_partitions(&self) -> usize {
        self.inner.first_segment_by_partition_instance.borrow().len()
    }

    /// The number of partitions that refuse appends after a fault.
    pub fn poisoned_partitions(&self) -> usize {
        self.inner.poisoned_partitions.get()
    }

    /// The counters of all partitions, including closed ones, summed since the shard started.
    pub fn counts(&self) -> Counts {
        self.inner.counters.read()
    }

    /// Allocates a buffer of `len` bytes, evicting cached chunks if the pool is empty. Returns
    /// `None` if all memory is in use. In that case, try again after a write has completed.
    ///
    /// The reserved block is replaced first. A caller that waits for memory would otherwise take it
    /// as soon as it is freed, and leave none for the next write of a manifest or of offsets.
    pub(crate) fn alloc(&self, len: usize) -> Option<<P::Disk as Disk>::Buf> {
        loop {
            self.refill_reserved_write_block();
            if let Some(buf) = self.inner.platform.disk().alloc(len) {
                return Some(buf);
            }
            let evicted = self.inner.cache.borrow_mut().evict_chunk();
            evicted?.drop_bytes();
        }
    }

    /// Charges written chunk `number` of `tail_cache` to the cache's budget. The chunks of one
    /// partition must be added in order.
    pub(crate) fn cache_chunk(&self, tail_cache: &Rc<TailCacheOf<P>>, number: u64) {
        self.inner.cache.borrow_mut().push_chunk(tail_cache, number);
        self.trim_cache();
    }

    /// Allocates a buffer of `len` bytes for a write to `path`, retrying for up to a second if all
    /// buffers are in use. A request for a single block may take the reserved spare block.
    pub(crate) async fn alloc_with_retry(
        &self,
        len: usize,
        path: &Path,
    ) -> Result<<P::Disk as Disk>::Buf, IoError> {
        for _ in 0..ALLOC_ATTEMPTS {
            if let Some(buf) = self.alloc(len) {
                return Ok(buf);
            }
            let spare = self.inner.reserved_write_block.borrow_mut().take_if(|_| len <= BLOCK);
            if let Some(spare) = spare {
                return Ok(spare);
            }
            self.inner.platform.clock().sleep(ALLOC_RETRY_DELAY).await;
        }
        Err(IoError::new(IoOp::Write, path, std::io::ErrorKind::WouldBlock.into()))
    }

    /// Reserves a spare block, if none is reserved and one is free.
    fn refill_reserved_write_block(&self) {
        let mut spare = self.inner.reserved_write_block.borrow_mut();
        if spare.is_none() {
            *spare = self.inner.platform.disk().alloc(BLOCK);
        }
    }

    /// Allocates a buffer of up to `len` bytes, halving the size until an allocation succeeds. It
    /// waits only if not even one block is free, so partitions can open even when the pool is small
    /// or heavily shared.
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

    /// Opens a file, closing idle handles if file descriptors have run out.
    pub(crate) async fn open_file(&self, path: &Path, options: Open) -> Result<FileOf<P>, IoError> {
        self.retry_while_descriptors_can_be_freed(|| self.platform().disk().open(path, options))
            .await
    }

    /// Lists a directory, closing idle handles if file descriptors have run out.
    pub(crate) async fn list_dir(&self, dir: &Path) -> Result<Vec<(OsString, bool)>, IoError> {
        self.retry_while_descriptors_can_be_freed(|| self.platform().disk().list(dir)).await
    }

    /// Repeats `attempt` until it gets a descriptor or no handle is idle. One retry is not enough,
    /// because another task or thread may take the descriptor that was freed.
    pub(crate) async fn retry_while_descriptors_can_be_freed<
        T,
        F: Future<Output = Result<T, IoError>>,
    >(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, IoError> {
        loop {
            match attempt().await {
                // A sync that has failed must not be repeated, whatever its error code.
                Err(error)
                    if error.op != IoOp::SyncDir
                        && boxed(self.try_reclaim_descriptors(&error)).await => {}
                result => return result,
            }
        }
    }

    /// Closes idle handles if `error` means that file descriptors have run out. Returns true if any
    /// were freed, so that the failed operation is worth retrying.
    pub(crate) async fn try_reclaim_descriptors(&self, error: &IoError) -> bool {
        if !error.is_out_of_files() {
            return false;
        }
        let mut closed = false;
        for _ in 0..HANDLES_TO_CLOSE_WHEN_OUT_OF_FDS {
            let idle = self.inner.read_handles.borrow_mut().take_oldest_unreferenced();
            let idle =
                idle.or_else(|| Some(self.inner.offsets_handles.borrow_mut().pop_front()?.1));
            let Some(idle) = idle else { break };
            // The file has no unsynced writes, so a close error does not matter. The descriptor is
            // freed either way.
            let _ = idle.close().await;
            closed = true;
        }
        closed || self.inner.write_handle_limiter.try_close_one_idle_handle().await
    }

    /// Acquires the shard's exclusive token for rebuilding an index. Returns `None` if another task
    /// holds it.
    pub(crate) fn try_begin_index_rebuild(&self) -> Option<Rc<()>> {
        (Rc::strong_count(&self.inner.index_rebuild_lock) == 1)
            .then(|| Rc::clone(&self.inner.index_rebuild_lock))
    }

    /// Advances the cache's clock for a poll that reads from files, and returns the current tick.
    pub(crate) fn advance_cache_clock(&self) -> u64 {
        let mut cache = self.inner.cache.borrow_mut();
        let tick = cache.readers.advance_clock(self.platform().clock().now_us());
        cache.windows.advance_clock(tick);
        tick
    }

    /// Counts a sequential reader. Call it on the reader's first poll in each tick (second).
    pub(crate) fn record_sequential_reader(&self) {
        self.inner.cache.borrow_mut().readers.record_reader();
    }

    /// The number of sequential readers that polled recently, but at least one.
    pub(crate) fn sequential_readers(&self) -> usize {
        self.inner.cache.borrow().readers.recent_reader_count()
    }

    /// Each sequential reader's share of the cache, in bytes.
    pub(crate) fn cache_bytes_per_reader(&self) -> u64 {
        self.inner.cache.borrow().bytes_per_reader() as u64
    }

    /// Records that a poll was served from a partition's cached tail.
    pub(crate) fn record_tail_read(&self) {
        let mut cache = self.inner.cache.borrow_mut();
        cache.last_tail_read_tick = cache.readers.current_tick();
    }

    /// Evicts buffers until the cache is within its budget. They are dropped after the borrow has
    /// ended, because freeing memory may re-enter the cache.
    fn trim_cache(&self) {
        loop {
            let Some(evicted) = self.inner.cache.borrow_mut().evict_excess() else { return };
            evicted.drop_bytes();
        }
    }

    /// Evicts all read windows. A window with a read in flight is freed when that read completes.
    fn evict_all_read_windows(&self) {
        loop {
            let evicted = self.inner.cache.borrow_mut().windows.evict();
            if evicted.is_none() {
                return;
            }
        }
    }

    /// Records the last timestamp that a partition assigned before a fault or a close. Its last
    /// batches may be lost, and the clock may not have advanced, so a reopen in this process must
    /// start above this value.
    pub(crate) fn record_last_timestamp(&self, location: &Location, time_us: u64) {
        let last = (location.incarnation, self.last_timestamp_us(location).max(time_us));
        self.inner
            .incarnation_and_last_timestamp_by_dir
            .borrow_mut()
            .insert(location.dir.clone(), last);
    }

    /// The timestamp that new batches must exceed when the partition at `location` is reopened.
    pub(crate) fn last_timestamp_us(&self, location: &Location) -> u64 {
        match self.inner.incarnation_and_last_timestamp_by_dir.borrow().get(&location.dir) {
            Some(&(incarnation, time_us)) if incarnation == location.incarnation => time_us,
            _ => 0,
        }
    }

    /// Registers a newly opened partition.
    pub(crate) fn register_partition_instance(&self) -> PartitionResources<P> {
        let counters = PartitionCounters::with_shard_totals(&self.inner.counters);
        let id = self.inner.last_partition_instance_id.get() + 1;
        self.inner.last_partition_instance_id.set(id);
        self.inner.first_segment_by_partition_instance.borrow_mut().insert(id, 0);
        self.refill_reserved_write_block();
        PartitionResources {
            shared: self.clone(),
            instance_id: id,
            counters,
            is_counted_as_poisoned: Cell::new(false),
        }
    }

    /// Returns a tracker for the buffers that a new poll holds. It starts at zero bytes.
    pub(crate) fn track_buffers_held_by_poll(&self) -> BuffersHeldByPoll<P> {
        BuffersHeldByPoll { shared: self.clone(), bytes: 0 }
    }

    /// Returns a clone of this handle for a partition that reports its events to `observer`.
    #[must_use]
    pub fn observed_by(&self, observer: Rc<dyn Observer>) -> Self {
        let mut shared = self.clone();
        shared.observer = Some(observer);
        shared
    }

    pub(crate) fn notify_observer(&self, notice: &Notice<'_>) {
        if let Some(observer) = &self.observer {
            observer.notice(notice);
        }
    }
}

/// Counts the buffers that a poll holds while it may wait for more.
pub(crate) struct BuffersHeldByPoll<P: Platform> {
    shared: Shared<P>,
    bytes: usize,
}

impl<P: Platform> BuffersHeldByPoll<P> {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        let held = &self.shared.inner.bytes_held_by_polls;
        held.set(held.get() + bytes);
    }

    /// Whether the shard's polls together hold more than the limit. A poll that has data should
    /// then return instead of waiting, because polls could otherwise deadlock waiting for each
    /// other's buffers.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.shared.inner.bytes_held_by_polls.get() > self.shared.limits().held_bytes
    }
}

impl<P: Platform> Drop for BuffersHeldByPoll<P> {
    fn drop(&mut self) {
        let held = &self.shared.inner.bytes_held_by_polls;
        held.set(held.get() - self.bytes);
    }
}

impl<P: Platform> PartitionResources<P> {
    /// Counts the partition as poisoned until this instance is released.
    pub(crate) fn count_as_poisoned(&self) {
        if !self.is_counted_as_poisoned.replace(true) {
            self.counters.add(|c| &c.faults, 1);
            self.shared.inner.poisoned_partitions.update(|count| count + 1);
        }
    }

    /// Returns a read handle for the segment at `path`. If none is cached, it opens one, which may
    /// evict the least recently used handle.
    pub(crate) async fn open_for_reading(
        &self,
        segment: u64,
        path: &Path,
    ) -> Result<Rc<FileOf<P>>, IoError> {
        let inner = &self.shared.inner;
        let key = (self.instance_id, segment);
        if let Some(file) = inner.read_handles.borrow_mut().get(key) {
            return Ok(file);
        }
        let file = Rc::new(self.shared.open_file(path, Open::default()).await?);
        if self.may_cache(segment) {
            inner.read_handles.borrow_mut().put(key, &file);
        }
        Ok(file)
    }

    /// The index of a sealed segment, if it is cached.
    pub(crate) fn cached_index(&self, segment: u64) -> Option<Rc<SparseIndex>> {
        self.shared.inner.indexes.borrow_mut().get((self.instance_id, segment))
    }

    /// Caches the index of a sealed segment, evicting the least recently used index if necessary.
    pub(crate) fn cache_index(&self, segment: u64, index: &Rc<SparseIndex>) {
        if self.may_cache(segment) {
            self.shared.inner.indexes.borrow_mut().put((self.instance_id, segment), index);
        }
    }

    /// The cached window that contains `position`. Its read may still be in flight.
    pub(crate) fn cached_window(
        &self,
        segment: u64,
        position: u64,
    ) -> Option<Rc<ReadWindow<BytesOf<P>>>> {
        self.shared
            .inner
            .cache
            .borrow()
            .windows
            .window_containing(self.instance_id, segment, position)
            .cloned()
    }

    /// Sets the usage state of `window`, which determines how soon it is evicted.
    pub(crate) fn touch_window(
        &self,
        segment: u64,
        window: &Rc<ReadWindow<BytesOf<P>>>,
        state: WindowUsageState,
    ) {
        self.shared.inner.cache.borrow_mut().windows.touch(
            self.instance_id,
            segment,
            window,
            state,
        );
    }

    /// Starts reading `window` from `file`, and caches it for all readers. Returns false if it is a
    /// read-ahead that is refused, for example because the cache has no space for it.
    ///
    /// The read runs in a separate task, because the poll that requested it may be dropped before
    /// it completes.
    pub(crate) fn try_start_window_read(
        &self,
        segment: u64,
        window: &Rc<ReadWindow<BytesOf<P>>>,
        file: &Rc<FileOf<P>>,
        state: WindowUsageState,
        urgency: Urgency,
    ) -> bool {
        let has_space = || self.shared.inner.cache.borrow().can_read_ahead(window);
        if state == WindowUsageState::ReadAhead
            && (!self.may_cache(segment) || !has_space() || self.shared.is_read_queue_saturated())
        {
            return false;
        }
        if window.memory_bytes() > self.shared.limits().cache_bytes {
            // A large batch may need all the memory available for reads, so empty the window cache.
            self.shared.evict_all_read_windows();
        } else if self.may_cache(segment) {
            let mut cache = self.shared.inner.cache.borrow_mut();
            let before = cache.windows.insert(self.instance_id, segment, window, state);
            // Freeing memory may re-enter the cache, so end the borrow first. See `trim_cache`.
            drop(cache);
            drop(before);
        }
        self.shared.trim_cache();
        let window = Rc::clone(window);
        let file = Rc::clone(file);
        let counters = self.counters.clone();
        let class =
            if state == WindowUsageState::ReadAhead { IoClass::ReadAhead } else { IoClass::Poll };
        let request = IoRequest { class, kind: IoKind::Read, bytes: window.len() };
        let admitted = self.shared.request_io_admission(request, urgency);
        self.shared.platform().spawn().spawn(async move {
            let admitted = admitted.await;
            let len = window
                .fill_from_file(file, || admitted.into_iter().for_each(InFlightIoGuard::complete))
                .await;
            counters.add(|c| &c.disk_reads, 1);
            counters.add(|c| &c.disk_read_bytes, len as u64);
        });
        true
    }

    /// Removes a window from the cache. The caller still holds it, so no memory is freed while the
    /// cache is borrowed.
    pub(crate) fn remove_window(&self, segment: u64, window: &Rc<ReadWindow<BytesOf<P>>>) {
        self.shared.inner.cache.borrow_mut().windows.remove(self.instance_id, segment, window);
    }

    /// Releases the handles, indexes and windows of the segments below `first`, which are about to
    /// be deleted. A file's disk space is freed only after its last read has completed and the file
    /// is closed.
    pub(crate) fn stop_caching_segments_below(&self, first: u64) {
        if let Some(kept) = self.first_segments().borrow_mut().get_mut(&self.instance_id) {
            *kept = first;
        }
        self.drop_caches_of_segments_below(first);
    }

    /// Releases all cached resources of this instance, and stops caching new ones. Each file closes
    /// after its last read.
    pub(crate) fn release_cached_resources(&self) {
        if self.first_segments().borrow_mut().remove(&self.instance_id).is_some() {
            if self.is_counted_as_poisoned.get() {
                self.shared.inner.poisoned_partitions.update(|count| count - 1);
            }
            self.drop_caches_of_segments_below(u64::MAX);
            drop(self.take_offsets_handle());
        }
    }

    /// Drops the handles, indexes and windows of the segments below `first`.
    pub(crate) fn drop_caches_of_segments_below(&self, first: u64) {
        let inner = &self.shared.inner;
        let is_kept = |(instance, segment)| instance != self.instance_id || segment >= first;
        inner.read_handles.borrow_mut().retain(is_kept);
        inner.indexes.borrow_mut().retain(is_kept);
        let windows =
            inner.cache.borrow_mut().windows.remove_segments_below(self.instance_id, first);
        drop(windows);
    }

    fn first_segments(&self) -> &RefCell<HashMap<u64, u64>> {
        &self.shared.inner.first_segment_by_partition_instance
    }

    fn may_cache(&self, segment: u64) -> bool {
        self.first_segments().borrow().get(&self.instance_id).is_some_and(|first| segment >= *first)
    }
}

impl<P: Platform> Drop for PartitionResources<P> {
    fn drop(&mut self) {
        self.release_cached_resources();
    }
}
