//! Performs a shard's writes to one device, each by the fastest [`SyncMethod`] that is safe there.
//!
//! Kernels have repeatedly omitted the sync that `O_DSYNC` and `RWF_DSYNC` request. These flags are
//! therefore trusted only for overwriting blocks that were written and then synced with
//! `fdatasync`, on ext4 and XFS. Every other durable write is followed by `fdatasync`.
//! [`WriteOptions::sync_mode`] is the only place that decides this.

use std::cell::{Cell, RefCell};
use std::io;

use corelog_io::Open;
use rustix::thread::CpuSet;

use super::fd;
use super::file::FileOpGuard;
use super::file_system::FileSystemKind;
use super::inflight::{InFlightCounter, InFlightGuard};
use super::short_io::write_all;
use super::sync_method::SyncMethod::{Dsync, Thread, WriteThenSync};
use super::sync_method::{SyncMethod, SyncMethodChooser};
use crate::io_thread_limits::IoThreadLimits;
use crate::memory::buffer::RealBytes;
use crate::ring::IoThreads;
use crate::runtime_selection::Runtime;
use crate::ticks;

/// The boundary between the two size classes of writes, small and large. Latencies are measured,
/// and a sync method is chosen, separately for each class.
const SMALL_WRITE_BYTES_MAX: usize = 64 << 10;
/// With at least this many writes in flight, a write uses the method that needs the least CPU. The
/// entries are for small and large writes.
const BUSY_QUEUE_DEPTH_BY_SIZE_CLASS: [usize; 2] = [16, 4];

/// How a write is made durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncMode {
    Never,
    /// An `fdatasync` follows the write, whatever the method.
    Fdatasync,
    /// The descriptor has `O_DSYNC`.
    DsyncOpenFlag,
    /// The write has `RWF_DSYNC`, unless the method is [`WriteThenSync`].
    DsyncWriteFlag,
}

#[derive(Clone, Copy)]
pub(crate) struct WriteOptions {
    runtime: Runtime,
    /// The configured method. With `None`, the methods are measured and the fastest is chosen.
    configured_sync_method: Option<SyncMethod>,
    /// Whether files have `O_DIRECT` and their file system [honours the dsync
    /// flags](FileSystemKind::honours_dsync).
    trusts_dsync: bool,
    /// See [`FileSystemKind::allows_writes_on_helper_thread`].
    may_write_on_helper_thread: bool,
    /// The CPUs that write threads may run on.
    helper_thread_cpus: CpuSet,
    thread_limits: IoThreadLimits,
}

impl WriteOptions {
    /// The options for the data directory's file system, which is of `kind`.
    pub(crate) fn new(
        runtime: Runtime,
        method: Option<SyncMethod>,
        is_direct: bool,
        kind: FileSystemKind,
        cpus: CpuSet,
        thread_limits: IoThreadLimits,
    ) -> WriteOptions {
        let trusts_dsync = is_direct && kind.honours_dsync();
        let may_use_thread = kind.allows_writes_on_helper_thread();
        WriteOptions {
            runtime,
            configured_sync_method: method,
            trusts_dsync,
            may_write_on_helper_thread: may_use_thread,
            helper_thread_cpus: cpus,
            thread_limits,
        }
    }

    /// Returns the options for another file system. A file's open flags are chosen with `self`,
    /// before its file system is known. The result therefore trusts `O_DSYNC` only if `self` does.
    pub(super) fn for_other_file_system(self, kind: FileSystemKind) -> WriteOptions {
        let trusts_dsync = self.trusts_dsync && kind.honours_dsync();
        WriteOptions {
            trusts_dsync,
            may_write_on_helper_thread: kind.allows_writes_on_helper_thread(),
            ..self
        }
    }

    /// See [`IoThreadLimits::writes_on_other_file_system`].
    pub(super) fn writes_on_other_file_system_max(&self) -> usize {
        self.thread_limits.writes_on_other_file_system(self.runtime)
    }

    fn sync_mode(&self, open_options: Open, overwrites_synced_blocks: bool) -> SyncMode {
        match (self.configured_sync_method, self.runtime) {
            _ if !open_options.dsync => SyncMode::Never,
            _ if !(self.trusts_dsync && overwrites_synced_blocks) => SyncMode::Fdatasync,
            // `short` marks a small file that is opened for a single write, which would gain
            // nothing from the dsync flags.
            _ if open_options.short => SyncMode::Fdatasync,
            (Some(WriteThenSync), _) => SyncMode::Fdatasync,
            // glommio cannot set a write's flags.
            (_, Runtime::Glommio) => SyncMode::DsyncOpenFlag,
            _ => SyncMode::DsyncWriteFlag,
        }
    }

    /// Whether some writes to the file need `O_DSYNC` on its descriptor.
    pub(super) fn opens_with_dsync(&self, open_options: Open) -> bool {
        self.sync_mode(open_options, true) == SyncMode::DsyncOpenFlag
    }

    fn candidate_methods(&self, sync_mode: SyncMode) -> &'static [SyncMethod] {
        // On epoll, every write already runs on a thread.
        let tries_thread = self.may_write_on_helper_thread && self.runtime != Runtime::Epoll;
        match (self.configured_sync_method, tries_thread, sync_mode) {
            (.., SyncMode::Never) => &[Dsync],
            (Some(Thread), ..) if self.may_write_on_helper_thread => &[Thread],
            (None, true, SyncMode::Fdatasync) => &[WriteThenSync, Thread],
            (.., SyncMode::Fdatasync) => &[WriteThenSync],
            (None, false, SyncMode::DsyncWriteFlag) => &[Dsync, WriteThenSync],
            (Some(_), ..) | (None, false, _) => &[Dsync],
            (None, _, SyncMode::DsyncWriteFlag) => SyncMethod::ALL,
            (None, ..) => &[Dsync, Thread],
        }
    }
}

pub(super) struct VolumeWriter {
    options: WriteOptions,
    /// Indexed by [`SyncMode`], and then by size class (small or large).
    choosers_by_mode_and_size: [[RefCell<SyncMethodChooser>; 2]; 4],
    writes_in_flight: InFlightCounter,
    /// Each thread serves one write at a time. The most recently used one is reused first, so that
    /// the others time out and exit.
    idle_threads: RefCell<Vec<IoThreads>>,
    /// The number of helper threads, whether idle or not.
    thread_count: Cell<usize>,
}

/// How one write is performed.
pub(super) struct WritePlan {
    pub(super) method: SyncMethod,
    sync_mode: SyncMode,
    /// The write's size class, if its latency is to be measured.
    size_class_if_timed: Option<usize>,
    _in_flight: InFlightGuard,
}

impl VolumeWriter {
    pub(super) fn new(options: WriteOptions) -> VolumeWriter {
        let all = [
            SyncMode::Never,
            SyncMode::Fdatasync,
            SyncMode::DsyncOpenFlag,
            SyncMode::DsyncWriteFlag,
        ];
        let choosers = all.map(|sync_mode| {
            let methods = options.candidate_methods(sync_mode);
            std::array::from_fn(|_| RefCell::new(SyncMethodChooser::new(methods)))
        });
        VolumeWriter {
            options,
            choosers_by_mode_and_size: choosers,
            writes_in_flight: InFlightCounter::default(),
            idle_threads: RefCell::default(),
            thread_count: Cell::new(0),
        }
    }

    pub(super) fn plan_write(
        &self,
        open_options: Open,
        len: usize,
        overwrites_synced_blocks: bool,
    ) -> WritePlan {
        let sync_mode = self.options.sync_mode(open_options, overwrites_synced_blocks);
        let size = usize::from(len > SMALL_WRITE_BYTES_MAX);
        let candidates = self.options.candidate_methods(sync_mode);
        let is_busy = self.writes_in_flight.count() >= BUSY_QUEUE_DEPTH_BY_SIZE_CLASS[size];
        let measured_size_class = (candidates.len() > 1 && !is_busy).then_some(size);
        let method = match (measured_size_class, candidates[0]) {
            (Some(size), _) => self.choosers_by_mode_and_size[sync_mode as usize][size]
                .borrow()
                .method_for_next_write(),
            (None, Thread) if is_busy => Dsync,
            (None, first) => first,
        };
        WritePlan {
            method,
            sync_mode,
            size_class_if_timed: measured_size_class,
            _in_flight: self.writes_in_flight.begin(),
        }
    }

    /// Returns `None` if all the helper threads that are allowed are busy.
    fn take_helper_thread(&self) -> Option<IoThreads> {
        let idle = self.idle_threads.borrow_mut().pop();
        if idle.is_some() || self.thread_count.get() >= self.options.thread_limits.helper_threads {
            return idle;
        }
        self.thread_count.update(|count| count + 1);
        Some(IoThreads::new("corelog-sync", self.options.helper_thread_cpus))
    }

    /// Writes all of `bytes` at `at`. With [`Thread`], another thread wakes the calling task.
    pub(super) async fn write(
        &self,
        plan: WritePlan,
        file: &FileOpGuard,
        bytes: &RealBytes,
        at: u64,
    ) -> io::Result<()> {
        let began_ns = ticks();
        let needs_fdatasync = plan.sync_mode == SyncMode::Fdatasync || plan.method == WriteThenSync;
        let with_dsync = plan.sync_mode == SyncMode::DsyncWriteFlag && !needs_fdatasync;
        let once = async |done| {
            // Bytes in a read buffer may not be aligned for O_DIRECT. They always go through
            // `RuntimeFileHandle::write`, which copies them into an aligned buffer, as the helper
            // thread does not.
            let wants_thread = plan.method == Thread && bytes.as_write_source().is_some();
            let Some(thread) = wants_thread.then(|| self.take_helper_thread()).flatten() else {
                return file.handle().write(bytes, done, at, with_dsync).await;
            };
            let (thread, written) =
                fd::write_on_thread(thread, file, (bytes, done), at, with_dsync).await;
            self.idle_threads.borrow_mut().push(thread);
            written
        };
        let write = write_all(bytes.as_ref().len(), once);
        if needs_fdatasync {
            let synced =
                file.synced_blocks().prepare_to_mark_synced(at..at + bytes.as_ref().len() as u64);
            let sync = async || file.handle().fdatasync().await;
            file.sync_coalescer().write_then_sync(write, sync).await?;
            synced();
        } else {
            write.await?;
        }
        if let Some(size) = plan.size_class_if_timed {
            let took_us = ticks().saturating_sub(began_ns) / 1_000;
            self.choosers_by_mode_and_size[plan.sync_mode as usize][size]
                .borrow_mut()
                .record_write_latency(plan.method, took_us);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_relies_on_dsync_only_where_that_is_known_to_be_safe() {
        let methods = || SyncMethod::ALL.iter().copied().map(Some).chain([None]);
        let unknown = FileSystemKind::of_path("/proc".as_ref());
        for runtime in [Runtime::Glommio, Runtime::Ring, Runtime::Epoll] {
            for (method, is_direct) in methods().flat_map(|it| [(it, true), (it, false)]) {
                let untrusting = WriteOptions::new(
                    runtime,
                    method,
                    is_direct,
                    unknown,
                    CpuSet::new(),
                    IoThreadLimits::DEFAULT,
                );
                let trusting = WriteOptions { trusts_dsync: true, ..untrusting };
                for short in [false, true] {
                    let open_options = Open { dsync: true, short, ..Open::default() };
                    assert_eq!(trusting.sync_mode(open_options, false), SyncMode::Fdatasync);
                    assert_eq!(untrusting.sync_mode(open_options, true), SyncMode::Fdatasync);
                    assert_eq!(
                        trusting.for_other_file_system(unknown).sync_mode(open_options, true),
                        SyncMode::Fdatasync
                    );
                    let is_fast = !short && method != Some(WriteThenSync);
                    assert_eq!(
                        trusting.sync_mode(open_options, true) != SyncMode::Fdatasync,
                        is_fast
                    );
                }
            }
        }
    }
}
