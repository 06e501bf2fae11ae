//! Performs a shard's writes to one device, each by the [`SyncMethod`] that is currently fastest.
//!
//! Writes that need no sync have the choice of a thread too: on newly allocated blocks they also wait for the
//! kernel's worker.

use std::cell::RefCell;
use std::io;

use corelog_io::Open;
use rustix::thread::CpuSet;

use super::fd;
use super::file::Running;
use super::inflight::{Flight, InFlight};
use super::sync_method::SyncMethod::{Dsync, Thread, WriteThenSync};
use super::sync_method::{Chooser, SyncMethod};
use super::transfer::write_all;
use crate::observe::ticks;
use crate::runtime::choice::Runtime;
use crate::runtime::memory::buffer::RealBytes;
use crate::runtime::ring::IoThreads;

/// Longer writes are measured separately.
const SMALL_BYTES: usize = 64 << 10;
/// From this many writes in flight on, a small and a large one take the method that needs the least CPU.
const DEPTH: [usize; 2] = [16, 4];
/// A small and a large write without a sync cannot gain from a thread while they are faster than this.
const CONTENT_US: [u64; 2] = [1_000, 2_500];

/// What makes a file's writes durable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syncs {
    Never,
    /// The descriptor has `O_DSYNC`.
    ByDescriptor,
    /// Each write has `RWF_DSYNC`, or is followed by a sync.
    PerWrite,
}

#[derive(Clone, Copy)]
pub(in crate::runtime) struct WriteOptions {
    pub(in crate::runtime) runtime: Runtime,
    /// `None` chooses by measurement.
    pub(in crate::runtime) method: Option<SyncMethod>,
    /// Files have `O_DIRECT`.
    pub(in crate::runtime) is_direct: bool,
    /// False on FUSE. A blocking write holds the file's lock there until it completes, and io_uring waits for that
    /// lock on the shard's thread, so one hung write would stop the shard.
    pub(in crate::runtime) may_use_thread: bool,
    /// Where threads may run.
    pub(in crate::runtime) cpus: CpuSet,
}

impl WriteOptions {
    pub(super) fn syncs(&self, how: Open) -> Syncs {
        match (self.method, self.runtime) {
            _ if !how.dsync => Syncs::Never,
            // In the page cache, the sync after one write could consume the error of another.
            _ if !self.is_direct => Syncs::ByDescriptor,
            (Some(WriteThenSync), _) => Syncs::PerWrite,
            // glommio cannot set a write's flags.
            (_, Runtime::Glommio) => Syncs::ByDescriptor,
            _ if how.short => Syncs::ByDescriptor,
            _ => Syncs::PerWrite,
        }
    }

    fn methods(&self, syncs: Syncs) -> &'static [SyncMethod] {
        // On epoll every write is on a thread already.
        let tries_thread = self.may_use_thread && self.runtime != Runtime::Epoll;
        match (self.method, tries_thread, syncs) {
            (Some(Thread), ..) => &[Thread],
            (Some(WriteThenSync), _, Syncs::PerWrite) => &[WriteThenSync],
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
    choosers: [[RefCell<Chooser>; 2]; 3],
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
        let choosers = [Syncs::Never, Syncs::ByDescriptor, Syncs::PerWrite].map(|syncs| {
            let content_us = if syncs == Syncs::Never { CONTENT_US } else { [0; 2] };
            content_us.map(|us| RefCell::new(Chooser::new(options.methods(syncs), us)))
        });
        Writer { options, choosers, writes: InFlight::default(), idle_threads: RefCell::default() }
    }

    pub(super) fn plan(&self, how: Open, len: usize) -> Plan {
        let (syncs, size) = (self.options.syncs(how), usize::from(len > SMALL_BYTES));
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
        let is_synced = plan.syncs == Syncs::PerWrite && plan.method != WriteThenSync;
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
        write_all(bytes.as_ref().len(), once).await?;
        if plan.method == WriteThenSync {
            // Never repeated: the kernel reports a lost write once.
            file.handle().fdatasync().await?;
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
    fn only_direct_writes_are_followed_by_a_sync_of_the_whole_file() {
        for (is_direct, method) in
            [true, false].into_iter().flat_map(|it| [(it, None), (it, Some(WriteThenSync))])
        {
            let options = WriteOptions {
                runtime: Runtime::Ring,
                method,
                is_direct,
                may_use_thread: true,
                cpus: CpuSet::new(),
            };
            let syncs = options.syncs(Open { dsync: true, ..Open::default() });
            assert_eq!(options.methods(syncs).contains(&WriteThenSync), is_direct);
        }
    }
}
