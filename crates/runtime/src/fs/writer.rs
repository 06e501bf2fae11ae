//! Performs a shard's writes to one device, each by the fastest [`SyncMethod`] that is safe there.
//!
//! Kernels have repeatedly omitted the sync that `O_DSYNC` and `RWF_DSYNC` request. These flags are therefore trusted
//! only for overwriting blocks that were written and then synced with `fdatasync`, on ext4 and XFS. Every other
//! durable write is followed by `fdatasync`. [`WriteOptions::syncs`] is the only place that decides this.
//!
//! Writes that need no sync have the choice of a thread too: on newly allocated blocks they also wait for the
//! kernel's worker.

use std::cell::RefCell;
use std::io;

use corelog_io::Open;
use rustix::thread::CpuSet;

use super::fd;
use super::file::Running;
use super::file_system::Kind;
use super::inflight::{Flight, InFlight};
use super::sync_method::SyncMethod::{Dsync, Thread, WriteThenSync};
use super::sync_method::{Chooser, SyncMethod};
use super::transfer::write_all;
use crate::choice::Runtime;
use crate::memory::buffer::RealBytes;
use crate::ring::IoThreads;
use crate::ticks;

/// Longer writes are measured separately.
const SMALL_BYTES: usize = 64 << 10;
/// From this many writes in flight on, a small and a large one take the method that needs the least CPU.
const DEPTH: [usize; 2] = [16, 4];
/// A small and a large write without a sync cannot gain from a thread while they are faster than this.
const CONTENT_US: [u64; 2] = [1_000, 2_500];

/// What makes a write durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Syncs {
    Never,
    /// An `fdatasync` follows it, whatever the method.
    Fdatasync,
    /// The descriptor has `O_DSYNC`.
    ByDescriptor,
    /// It has `RWF_DSYNC`, unless the method is [`WriteThenSync`].
    PerWrite,
}

#[derive(Clone, Copy)]
pub(crate) struct WriteOptions {
    runtime: Runtime,
    /// `None` chooses by measurement.
    method: Option<SyncMethod>,
    /// Files have `O_DIRECT`, and their file system [honours the flags](Kind::honours_dsync).
    trusts_dsync: bool,
    /// See [`Kind::allows_blocking_writes`].
    may_use_thread: bool,
    /// Where threads may run.
    cpus: CpuSet,
}

impl WriteOptions {
    /// The options for the data directory's file system, which is of `kind`.
    pub(crate) fn new(
        runtime: Runtime,
        method: Option<SyncMethod>,
        is_direct: bool,
        kind: Kind,
        cpus: CpuSet,
    ) -> WriteOptions {
        let trusts_dsync = is_direct && kind.honours_dsync();
        let may_use_thread = kind.allows_blocking_writes();
        WriteOptions { runtime, method, trusts_dsync, may_use_thread, cpus }
    }

    /// The options for a further file system. A file is opened with `self` before its file system is known, so these
    /// never rely on a flag that `self` does not set.
    pub(super) fn also_on(self, kind: Kind) -> WriteOptions {
        let trusts_dsync = self.trusts_dsync && kind.honours_dsync();
        WriteOptions { trusts_dsync, may_use_thread: kind.allows_blocking_writes(), ..self }
    }

    fn syncs(&self, how: Open, overwrites_synced_blocks: bool) -> Syncs {
        match (self.method, self.runtime) {
            _ if !how.dsync => Syncs::Never,
            _ if !(self.trusts_dsync && overwrites_synced_blocks) => Syncs::Fdatasync,
            // A short file is opened for a single write, so it would gain nothing from the flags.
            _ if how.short => Syncs::Fdatasync,
            (Some(WriteThenSync), _) => Syncs::Fdatasync,
            // glommio cannot set a write's flags.
            (_, Runtime::Glommio) => Syncs::ByDescriptor,
            _ => Syncs::PerWrite,
        }
    }

    /// Whether some writes to the file need `O_DSYNC` on its descriptor.
    pub(super) fn opens_with_dsync(&self, how: Open) -> bool {
        self.syncs(how, true) == Syncs::ByDescriptor
    }

    fn methods(&self, syncs: Syncs) -> &'static [SyncMethod] {
        // On epoll every write is on a thread already.
        let tries_thread = self.may_use_thread && self.runtime != Runtime::Epoll;
        match (self.method, tries_thread, syncs) {
            (Some(Thread), ..) if self.may_use_thread || syncs == Syncs::Never => &[Thread],
            (None, true, Syncs::Fdatasync) => &[WriteThenSync, Thread],
            (.., Syncs::Fdatasync) => &[WriteThenSync],
            (None, false, Syncs::PerWrite) => &[Dsync, WriteThenSync],
            (Some(_), ..) | (None, false, _) => &[Dsync],
            (None, _, Syncs::PerWrite) => SyncMethod::ALL,
            (None, ..) => &[Dsync, Thread],
        }
    }
}

pub(super) struct Writer {
    options: WriteOptions,
    /// By [`Syncs`], for small and for large writes.
    choosers: [[RefCell<Chooser>; 2]; 4],
    writes: InFlight,
    /// Each serves one write at a time. The one that was used last comes first, so that the others end.
    idle_threads: RefCell<Vec<IoThreads>>,
}

/// How one write is performed.
pub(super) struct Plan {
    pub(super) method: SyncMethod,
    syncs: Syncs,
    /// Its size class, if it is measured.
    measured: Option<usize>,
    _counted: Flight,
}

impl Writer {
    pub(super) fn new(options: WriteOptions) -> Writer {
        let all = [Syncs::Never, Syncs::Fdatasync, Syncs::ByDescriptor, Syncs::PerWrite];
        let choosers = all.map(|syncs| {
            let content_us = if syncs == Syncs::Never { CONTENT_US } else { [0; 2] };
            content_us.map(|us| RefCell::new(Chooser::new(options.methods(syncs), us)))
        });
        Writer { options, choosers, writes: InFlight::default(), idle_threads: RefCell::default() }
    }

    pub(super) fn plan(&self, how: Open, len: usize, overwrites_synced_blocks: bool) -> Plan {
        let syncs = self.options.syncs(how, overwrites_synced_blocks);
        let size = usize::from(len > SMALL_BYTES);
        let measured = (self.writes.count() < DEPTH[size]).then_some(size);
        let method = match (measured, self.options.methods(syncs)[0]) {
            (Some(size), _) => self.choosers[syncs as usize][size].borrow().next(),
            (None, Thread) => Dsync,
            (None, first) => first,
        };
        Plan { method, syncs, measured, _counted: self.writes.begin() }
    }

    /// Writes all of `bytes` at `at`. With [`Thread`], another thread wakes the calling task.
    pub(super) async fn write(
        &self,
        plan: Plan,
        file: &Running,
        bytes: &RealBytes,
        at: u64,
    ) -> io::Result<()> {
        let began_ns = ticks();
        let needs_fdatasync = plan.syncs == Syncs::Fdatasync || plan.method == WriteThenSync;
        let is_synced = plan.syncs == Syncs::PerWrite && !needs_fdatasync;
        let once = async |done| {
            // What a read has returned may not be aligned, and only the handle copies it.
            if plan.method != Thread || bytes.writable().is_none() {
                return file.handle().write(bytes, done, at, is_synced).await;
            }
            let idle = self.idle_threads.borrow_mut().pop();
            let thread = idle.unwrap_or_else(|| IoThreads::new("corelog-sync", self.options.cpus));
            let (thread, written) = fd::write_on(thread, file, (bytes, done), at, is_synced).await;
            self.idle_threads.borrow_mut().push(thread);
            written
        };
        let write = write_all(bytes.as_ref().len(), once);
        if needs_fdatasync {
            let synced = file.synced_blocks().begin_write(at..at + bytes.as_ref().len() as u64);
            let sync = async || file.handle().fdatasync().await;
            file.shared_sync().write_then_sync(write, sync).await?;
            synced();
        } else {
            write.await?;
        }
        if let Some(size) = plan.measured {
            let took_us = ticks().saturating_sub(began_ns) / 1_000;
            self.choosers[plan.syncs as usize][size].borrow_mut().record(plan.method, took_us);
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
        let unknown = Kind::at("/proc".as_ref());
        for runtime in [Runtime::Glommio, Runtime::Ring, Runtime::Epoll] {
            for (method, is_direct) in methods().flat_map(|it| [(it, true), (it, false)]) {
                let home = WriteOptions::new(runtime, method, is_direct, unknown, CpuSet::new());
                let trusting = WriteOptions { trusts_dsync: true, ..home };
                for short in [false, true] {
                    let how = Open { dsync: true, short, ..Open::default() };
                    assert_eq!(trusting.syncs(how, false), Syncs::Fdatasync);
                    assert_eq!(home.syncs(how, true), Syncs::Fdatasync);
                    assert_eq!(trusting.also_on(unknown).syncs(how, true), Syncs::Fdatasync);
                    let is_fast = !short && method != Some(WriteThenSync);
                    assert_eq!(trusting.syncs(how, true) != Syncs::Fdatasync, is_fast);
                }
            }
        }
    }
}
