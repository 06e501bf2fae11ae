//! Test controls of the simulated disk: crashes, fault injection, limits, statistics and the trace.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::task::Waker;

use super::Rng;
use super::disk::SimDisk;
use super::fault::{Fault, FaultId};
use super::state::Harm;
use super::trace::Event;
use crate::{BufPool, IoOp};

impl SimDisk {
    /// Simulates a power cut. Synced changes are kept, and `seed` determines which unsynced changes
    /// survive. All tasks of the program under test and all handles are dropped, and operations in
    /// flight fail with ESTALE. The disk can be used again at once.
    pub fn power_cut(&self, seed: u64) {
        self.crash(true, seed);
    }

    /// Simulates a process kill. It is like [`SimDisk::power_cut`], but every completed operation
    /// is kept, though still unsynced. `seed` determines which parts of the writes in flight are
    /// applied.
    pub fn process_kill(&self, seed: u64) {
        self.crash(false, seed);
    }

    fn crash(&self, is_power_cut: bool, seed: u64) {
        let (wakers, events) =
            self.inner.state.borrow_mut().crash(is_power_cut, &mut Rng::new(seed));
        for key in events {
            self.inner.executor.cancel(key);
        }
        self.inner.clock.resume_after_crash();
        self.inner.executor.kill_tasks_under_test();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Activates a fault. Faults stay active across power cuts and kills.
    pub fn inject(&self, fault: Fault) -> FaultId {
        self.inner.state.borrow_mut().faults.inject(fault)
    }

    /// Deactivates a fault and resumes the operations that it stalled.
    pub fn lift(&self, fault: FaultId) {
        self.inner.state.borrow_mut().faults.deactivate(fault);
        self.resume_stalled(|by| by == fault);
    }

    /// Deactivates all faults.
    pub fn lift_all(&self) {
        self.inner.state.borrow_mut().faults.deactivate_all();
        self.resume_stalled(|_| true);
    }

    /// The number of operations that a fault has affected.
    pub fn hits(&self, fault: FaultId) -> u64 {
        self.inner.state.borrow().faults.trigger_count(fault)
    }

    /// Limits the space that files may use. Operations beyond it fail with ENOSPC. `u64::MAX` means
    /// no limit.
    pub fn set_capacity(&self, bytes: u64) {
        self.inner.state.borrow_mut().limits.capacity_bytes = bytes;
    }

    /// The bytes that files use, including preallocated space.
    pub fn used(&self) -> u64 {
        self.inner.state.borrow().used_bytes
    }

    /// The bytes used by files that have a name. Unlike [`SimDisk::used`], this excludes unlinked
    /// files that are still open.
    pub fn named_bytes(&self) -> u64 {
        self.inner.state.borrow().bytes_used_by_linked_files()
    }

    /// Limits the number of open files. Opening more fails with EMFILE.
    pub fn set_open_files_max(&self, files: usize) {
        self.inner.state.borrow_mut().limits.open_files_max = files;
    }

    /// The number of open files, including dropped handles that still have operations in flight.
    pub fn open_files(&self) -> usize {
        self.inner.state.borrow().handles_by_id.len()
    }

    /// Sets the range of an operation's latency, in virtual microseconds (10 to 400 by default).
    /// One operation in 16 takes eight times as long.
    pub fn set_delay_us(&self, delay: RangeInclusive<u64>) {
        self.inner.state.borrow_mut().limits.latency_range_us = delay.into_inner();
    }

    /// Limits the combined rate of reads, writes and syncs. They queue in order, and then incur
    /// their usual latency.
    ///
    /// # Panics
    /// If a limit is 0.
    pub fn set_throughput(&self, operations_per_second: u64, bytes_per_second: u64) {
        assert!(operations_per_second > 0 && bytes_per_second > 0, "the disk would never respond");
        self.inner.state.borrow_mut().limits.throttles.0[0].ops_and_bytes_per_second =
            Some((operations_per_second, bytes_per_second));
    }

    /// Adds a write cache: a sync waits until earlier writes are drained at this rate. 0 removes it.
    pub fn set_flush_rate(&self, bytes_per_second: u64) {
        self.inner.state.borrow_mut().limits.throttles.0[0].flush_bytes_per_second =
            (bytes_per_second > 0).then_some(bytes_per_second);
    }

    /// Makes all requests wait while the write cache is flushed, as on some virtual disks.
    pub fn block_during_flushes(&self) {
        self.inner.state.borrow_mut().limits.throttles.0[0].requests_wait_for_flush = true;
    }

    /// Puts the files below `dir` on another device, with limits as for [`SimDisk::set_throughput`].
    pub fn add_device(
        &self,
        dir: impl Into<PathBuf>,
        operations_per_second: u64,
        bytes_per_second: u64,
    ) {
        assert!(operations_per_second > 0 && bytes_per_second > 0, "the disk would never respond");
        self.inner
            .state
            .borrow_mut()
            .limits
            .throttles
            .add_device(dir.into(), (operations_per_second, bytes_per_second));
    }

    /// The pool behind [`Disk::alloc`](crate::Disk::alloc). Set its limit to make `alloc` return
    /// `None`.
    pub fn buffers(&self) -> &BufPool {
        &self.inner.write_buffers
    }

    /// The bytes of read results that callers still hold. Read buffers have no limit.
    pub fn read_bytes_held(&self) -> usize {
        self.inner.read_buffers.used()
    }

    /// The number of operations of this kind that were submitted.
    pub fn count(&self, op: IoOp) -> u64 {
        self.inner.state.borrow().trace.submitted_count(op)
    }

    /// The number of operations of this kind that failed.
    pub fn failures(&self, op: IoOp) -> u64 {
        self.inner.state.borrow().trace.failed_count(op)
    }

    /// The total bytes requested by operations of this kind.
    pub fn bytes(&self, op: IoOp) -> u64 {
        self.inner.state.borrow().trace.requested_bytes(op)
    }

    /// The operations since the trace was last cleared (the last 65,536 of them), oldest first.
    pub fn trace(&self) -> Vec<Event> {
        self.inner.state.borrow().trace.events()
    }

    /// Clears the trace, but not the counters.
    pub fn clear_trace(&self) {
        self.inner.state.borrow_mut().trace.clear_events();
    }

    /// Returns the byte ranges that silent write faults ([`Fault::lose_write`],
    /// [`Fault::misdirect_write`]) have damaged since the last call. Checkers use them to know
    /// which data may be missing.
    pub fn take_harm(&self) -> Vec<Harm> {
        std::mem::take(&mut self.inner.state.borrow_mut().damaged_ranges)
    }

    /// Returns and clears the recorded contract violations, for tests that provoke one.
    pub fn take_violations(&self) -> Vec<String> {
        std::mem::take(&mut self.inner.state.borrow_mut().contract_violations)
    }

    pub(super) fn describe_in_flight_ops(&self) -> String {
        self.inner.state.borrow().describe_in_flight_ops()
    }
}
