//! A thin wrapper around io_uring, which measures the kernel with no other layer in between.
//!
//! One thread uses registered files and one registered region of buffer slots. Slots are assigned
//! to files round-robin. Safety rests on one rule: a slot has at most one request in flight, and
//! its bytes can be borrowed only while it has none.
#![expect(unsafe_code, reason = "hands memory to the kernel; contracts in crates/UNSAFE.md")]

use std::fs::File;
use std::io;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::os::fd::AsRawFd;
use std::slice;
use std::sync::Arc;

use io_uring::squeue::Flags;
use io_uring::{IoUring, opcode, types};

use super::blocking_io_pool::{self, BlockingIoPool, BlockingRequest};
use super::buffers::{BufferSlots, Pages};

/// Set in `user_data` for the fdatasync of a linked write and sync. The remaining bits are the slot
/// number.
const USER_DATA_SYNC_BIT: u64 = 1 << 32;

/// How a write becomes durable, if at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteSync {
    /// The write is not synced.
    Unsynced,
    /// RWF_DSYNC on the write itself.
    Dsync,
    /// A linked second request runs fdatasync on the file after the write.
    LinkedFdatasync,
}

/// The kernel features that a ring could use, for the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Granted {
    /// Whether SINGLE_ISSUER and DEFER_TASKRUN (Linux 6.1) are in use.
    pub deferred_taskrun: bool,
    /// Whether the buffers are registered. False if the memlock limit forbids it.
    pub registered_buffers: bool,
    /// The kind of pages that back the buffers.
    pub pages: Pages,
}

/// A completed request.
#[derive(Debug)]
pub(crate) struct IoCompletion {
    /// The buffer slot that the request used.
    pub(crate) buffer_slot: usize,
    /// True for the fdatasync of a linked write and sync.
    pub(crate) is_fdatasync: bool,
    /// The bytes transferred (0 for a sync), or the kernel's error.
    pub(crate) transferred_bytes: io::Result<u32>,
}

enum Backend {
    Uring(Box<IoUring>),
    Threads(BlockingIoPool),
}

/// An I/O ring with its files and buffer slots. It must stay on the thread that created it.
pub(crate) struct Ring {
    backend: Backend,
    files: Vec<Arc<File>>,
    slots: ManuallyDrop<BufferSlots>,
    is_slot_busy: Vec<bool>,
    /// The index of each slot's file.
    file_index_by_slot: Vec<usize>,
    in_flight: usize,
    kernel_features: Granted,
    _not_send: PhantomData<*const ()>,
}

impl Ring {
    /// Creates a ring for one file. An error names the step that the kernel refused.
    pub(crate) fn new(file: File, slots: BufferSlots) -> io::Result<Ring> {
        Ring::with_options(vec![file], slots, true)
    }

    /// Creates a ring for one or more files. Slot `n` uses file `n` modulo the number of files.
    pub(crate) fn with_files(files: Vec<File>, slots: BufferSlots) -> io::Result<Ring> {
        Ring::with_options(files, slots, true)
    }

    /// Creates a ring. Tests clear `register_buffers` to simulate a memlock limit that forbids
    /// registration.
    fn with_options(
        files: Vec<File>,
        slots: BufferSlots,
        register_buffers: bool,
    ) -> io::Result<Ring> {
        if blocking_io_pool::uses_blocking_threads() {
            return Ring::with_thread_pool(files, slots);
        }
        // Two entries per slot, because a write with a linked sync needs two.
        let entries = (slots.count() * 2).next_power_of_two() as u32;
        let (ring, deferred_taskrun) = build_uring_trying_defer_taskrun(entries)?;
        let fds: Vec<_> = files.iter().map(AsRawFd::as_raw_fd).collect();
        ring.submitter()
            .register_files(&fds)
            .map_err(|error| error_with_hint("registering files with io_uring", &error))?;
        let bytes = slots.count() * slots.slot_bytes();
        let region = [libc::iovec { iov_base: slots.slot_ptr(0).cast(), iov_len: bytes }];
        // SAFETY: the region stays mapped as long as the ring exists: `Ring` owns both, and unmaps
        // only after every request has completed (`Drop`). The kernel also pins the pages.
        let registered_buffers =
            register_buffers && unsafe { ring.submitter().register_buffers(&region) }.is_ok();
        let granted = Granted { deferred_taskrun, registered_buffers, pages: slots.page_kind() };
        Ok(Ring::from_parts(Backend::Uring(Box::new(ring)), files, slots, granted))
    }

    /// Creates a ring that makes blocking calls. With one slot, it makes them on this thread.
    pub(super) fn with_thread_pool(files: Vec<File>, slots: BufferSlots) -> io::Result<Ring> {
        let threads = BlockingIoPool::start(slots.count())
            .map_err(|error| error_with_hint("starting threads", &error))?;
        let granted = Granted {
            deferred_taskrun: false,
            registered_buffers: false,
            pages: slots.page_kind(),
        };
        Ok(Ring::from_parts(Backend::Threads(threads), files, slots, granted))
    }

    fn from_parts(
        backend: Backend,
        files: Vec<File>,
        slots: BufferSlots,
        granted: Granted,
    ) -> Ring {
        Ring {
            backend,
            file_index_by_slot: (0..slots.count()).map(|slot| slot % files.len()).collect(),
            files: files.into_iter().map(Arc::new).collect(),
            is_slot_busy: vec![false; slots.count()],
            slots: ManuallyDrop::new(slots),
            in_flight: 0,
            kernel_features: granted,
            _not_send: PhantomData,
        }
    }

    /// Returns the kernel features that this ring uses.
    pub(crate) fn kernel_features(&self) -> Granted {
        self.kernel_features
    }

    pub(crate) fn files(&self) -> &[Arc<File>] {
        &self.files
    }

    /// Returns the number of slots, which is the maximum number of reads and writes in flight.
    pub(crate) fn slot_count(&self) -> usize {
        self.slots.count()
    }

    /// Returns the number of requests that have not completed.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the bytes of a slot. Panics if the slot has a request in flight.
    pub(crate) fn idle_slot_mut(&mut self, slot: usize) -> &mut [u8] {
        assert!(
            !self.is_slot_busy[slot],
            "slot {slot} is the kernel's while a request is in flight"
        );
        // SAFETY: the slot is mapped and initialised (anonymous memory is zero), and `&mut self` rules
        // out other references. No request on it is in flight: `queue_request` sets `is_slot_busy`,
        // which is cleared only when the read or write has completed.
        unsafe { slice::from_raw_parts_mut(self.slots.slot_ptr(slot), self.slots.slot_bytes()) }
    }

    /// Directs the slot's later requests to the file with this index.
    pub(super) fn set_slot_file(&mut self, slot: usize, file: usize) {
        self.file_index_by_slot[slot] = file;
    }

    /// Queues a write of the whole slot to `position`, a multiple of 4096. Sent by `submit`.
    pub(crate) fn queue_write(&mut self, slot: usize, position: u64, sync: WriteSync) {
        self.queue_request(slot, position, Some(sync));
    }

    /// Queues a read of a whole slot from `position`, a multiple of 4096. Sent by `submit`.
    pub(crate) fn queue_read(&mut self, slot: usize, position: u64) {
        self.queue_request(slot, position, None);
    }

    /// Submits the queued requests, and waits for at least `min_completions` completions.
    pub(crate) fn submit(&mut self, min_completions: usize) -> io::Result<()> {
        let ring = match &mut self.backend {
            Backend::Uring(ring) => ring,
            Backend::Threads(threads) => {
                threads.submit(min_completions);
                return Ok(());
            }
        };
        loop {
            match ring.submit_and_wait(min_completions) {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the next completion, if there is one. A slot becomes idle when its read or write
    /// completes, which is before a linked sync does.
    pub(crate) fn next_completion(&mut self) -> Option<IoCompletion> {
        let done = match &mut self.backend {
            Backend::Uring(ring) => ring.completion().next().map(|completion| IoCompletion {
                buffer_slot: (completion.user_data() & !USER_DATA_SYNC_BIT) as usize,
                is_fdatasync: completion.user_data() & USER_DATA_SYNC_BIT != 0,
                transferred_bytes: u32::try_from(completion.result())
                    .map_err(|_| io::Error::from_raw_os_error(-completion.result())),
            }),
            Backend::Threads(threads) => threads.next_completion(),
        }?;
        let IoCompletion { buffer_slot: slot, is_fdatasync: is_sync, .. } = done;
        // Decrement before anything can panic, because `Drop` waits until the count is zero.
        self.in_flight = self.in_flight.checked_sub(1).expect("a completion of no request");
        // A linked sync does not use the slot's memory, so only the read or write frees the slot.
        if !is_sync {
            assert!(self.is_slot_busy[slot], "a completion for slot {slot}, which has no request");
            self.is_slot_busy[slot] = false;
        }
        Some(done)
    }

    /// Queues a write, or a read if `write_sync` is `None`.
    fn queue_request(&mut self, slot: usize, position: u64, write_sync: Option<WriteSync>) {
        assert!(!self.is_slot_busy[slot], "slot {slot} already has a request in flight");
        self.is_slot_busy[slot] = true;
        let pointer = self.slots.slot_ptr(slot);
        let len = self.slots.slot_bytes();
        let target = self.file_index_by_slot[slot];
        let is_linked = write_sync == Some(WriteSync::LinkedFdatasync);
        match &mut self.backend {
            Backend::Uring(ring) => {
                let len = u32::try_from(len).expect("a slot is at most 1 GiB");
                let file = types::Fixed(u32::try_from(target).expect("files are few"));
                let flags = if write_sync == Some(WriteSync::Dsync) { libc::RWF_DSYNC } else { 0 };
                let entry = match (write_sync, self.kernel_features.registered_buffers) {
                    (Some(_), true) => opcode::WriteFixed::new(file, pointer, len, 0)
                        .offset(position)
                        .rw_flags(flags)
                        .build(),
                    (Some(_), false) => opcode::Write::new(file, pointer, len)
                        .offset(position)
                        .rw_flags(flags)
                        .build(),
                    (None, true) => {
                        opcode::ReadFixed::new(file, pointer, len, 0).offset(position).build()
                    }
                    (None, false) => opcode::Read::new(file, pointer, len).offset(position).build(),
                };
                let entry = entry.user_data(slot as u64);
                let entries: &[_] = if is_linked {
                    let sync = opcode::Fsync::new(file).flags(types::FsyncFlags::DATASYNC).build();
                    &[entry.flags(Flags::IO_LINK), sync.user_data(slot as u64 | USER_DATA_SYNC_BIT)]
                } else {
                    &[entry]
                };
                // SAFETY: the slot is busy, so it stays mapped and untouched until its completion.
                // The files stay open: `Ring` owns them.
                unsafe { ring.submission().push_multiple(entries) }
                    .expect("the ring has two entries per slot");
            }
            Backend::Threads(threads) => {
                threads.push(BlockingRequest {
                    buffer_slot: slot,
                    file: Arc::clone(&self.files[target]),
                    // SAFETY: the slot is busy, so it stays mapped and is not used otherwise until its
                    // completion. The pool drops the slice before it delivers that.
                    buffer: unsafe { slice::from_raw_parts_mut(pointer, len) },
                    position,
                    sync_mode_if_write: write_sync,
                });
            }
        }
        self.in_flight += 1 + usize::from(is_linked);
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        while self.in_flight > 0 {
            if self.submit(1).is_err() {
                // The kernel may still write to the slots: leak them rather than unmap them.
                return;
            }
            while self.next_completion().is_some() {}
        }
        if let Backend::Uring(ring) = &self.backend {
            // Closing the ring would refund its locked memory only later, when the next one needs it.
            // This fails if nothing is registered.
            let _ = ring.submitter().unregister_buffers();
        }
        // SAFETY: dropped once, here; no request is in flight.
        unsafe { ManuallyDrop::drop(&mut self.slots) };
    }
}

/// Creates an io_uring with DEFER_TASKRUN, the cheapest completion mode, or without it on older
/// kernels. Also returns whether it is enabled.
fn build_uring_trying_defer_taskrun(entries: u32) -> io::Result<(IoUring, bool)> {
    let deferred = IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        // Without this flag, a submission that does not wait runs no completions.
        .setup_taskrun_flag()
        .build(entries);
    match deferred {
        Ok(ring) => Ok((ring, true)),
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            let plain = IoUring::builder().build(entries);
            plain
                .map(|ring| (ring, false))
                .map_err(|error| error_with_hint("setting up io_uring", &error))
        }
        Err(error) => Err(error_with_hint("setting up io_uring", &error)),
    }
}

fn error_with_hint(step: &str, error: &io::Error) -> io::Error {
    let hint = match error.raw_os_error() {
        Some(libc::EPERM | libc::ENOSYS) => {
            "; io_uring is blocked here (seccomp, sysctl kernel.io_uring_disabled, or the kernel)"
        }
        Some(libc::ENOMEM) => "; raise the memlock limit (ulimit -l)",
        _ => "",
    };
    io::Error::new(error.kind(), format!("{step}: {error}{hint}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use corelog_testkit::wait::{WAIT_TIMEOUT, poll_with_timeout};

    use super::*;
    use crate::raw_io::BLOCK_BYTES;
    use crate::raw_io::file;
    use crate::work_dir::tests::test_dir;

    /// Returns a ring with two slots on a new file of 16 blocks, and the directory that holds the
    /// file.
    fn test_ring(name: &str, register_buffers: bool) -> (Ring, crate::work_dir::WorkDir) {
        let dir = test_dir(name);
        let path = dir.raw_io_dir().unwrap().join("file");
        let file = file::create_preallocated(&path, 16 * BLOCK_BYTES as u64).unwrap();
        let slots = BufferSlots::new(2, BLOCK_BYTES).unwrap();
        (Ring::with_options(vec![file], slots, register_buffers).unwrap(), dir)
    }

    fn complete_all(ring: &mut Ring) {
        while ring.in_flight() > 0 {
            ring.submit(1).unwrap();
            while let Some(done) = ring.next_completion() {
                let transferred = if done.is_fdatasync { 0 } else { BLOCK_BYTES as u32 };
                assert_eq!(
                    done.transferred_bytes.unwrap(),
                    transferred,
                    "slot {}",
                    done.buffer_slot
                );
            }
        }
    }

    #[test]
    fn writes_read_back_with_every_sync_mode_and_buffer_type() {
        for register_buffers in [true, false] {
            // Without root, concurrent tests share one limit on locked memory, so retry until
            // registration succeeds.
            let attempt = || test_ring(&format!("ring-{register_buffers}"), register_buffers);
            let is_granted = |(ring, _): &(Ring, _)| {
                ring.kernel_features().registered_buffers == register_buffers
            };
            let (Ok((mut ring, _dir)) | Err((mut ring, _dir))) =
                poll_with_timeout(WAIT_TIMEOUT, attempt, is_granted);
            assert_eq!(ring.kernel_features().registered_buffers, register_buffers);
            for (number, sync) in
                [WriteSync::Unsynced, WriteSync::Dsync, WriteSync::LinkedFdatasync]
                    .iter()
                    .enumerate()
            {
                let position = (number * BLOCK_BYTES) as u64;
                ring.idle_slot_mut(0).fill(number as u8 + 1);
                ring.queue_write(0, position, *sync);
                complete_all(&mut ring);
                ring.queue_read(1, position);
                complete_all(&mut ring);
                assert!(ring.idle_slot_mut(1).iter().all(|byte| *byte == number as u8 + 1));
            }
        }
    }

    #[test]
    #[should_panic(expected = "slot 1 is the kernel's")]
    fn borrowing_a_slot_with_a_request_in_flight_panics() {
        let (mut ring, _dir) = test_ring("ring-busy", true);
        ring.queue_write(1, 0, WriteSync::Unsynced);
        ring.idle_slot_mut(1);
    }

    #[test]
    #[should_panic(expected = "slot 1 already has a request")]
    fn a_second_request_on_a_busy_slot_panics() {
        let (mut ring, _dir) = test_ring("ring-twice", true);
        ring.queue_write(1, 0, WriteSync::Unsynced);
        ring.queue_read(1, 0);
    }

    #[test]
    fn dropping_a_ring_completes_submitted_and_queued_requests() {
        let (mut ring, dir) = test_ring("ring-drop", true);
        ring.idle_slot_mut(0).fill(7);
        ring.idle_slot_mut(1).fill(8);
        ring.queue_write(0, 0, WriteSync::LinkedFdatasync);
        ring.submit(0).unwrap();
        ring.queue_write(1, BLOCK_BYTES as u64, WriteSync::Unsynced);
        drop(ring);
        let bytes = fs::read(dir.raw_io_dir().unwrap().join("file")).unwrap();
        assert_eq!(bytes[..BLOCK_BYTES], [7; BLOCK_BYTES]);
        assert_eq!(bytes[BLOCK_BYTES..2 * BLOCK_BYTES], [8; BLOCK_BYTES]);
    }

    #[test]
    fn a_failed_write_reports_its_slot_and_cancels_the_linked_sync() {
        let (mut ring, _dir) = test_ring("ring-error", true);
        // O_DIRECT rejects this unaligned position.
        ring.queue_write(1, 1, WriteSync::LinkedFdatasync);
        ring.submit(2).unwrap();
        let write = ring.next_completion().unwrap();
        assert_eq!((write.buffer_slot, write.is_fdatasync), (1, false));
        assert_eq!(write.transferred_bytes.unwrap_err().raw_os_error(), Some(libc::EINVAL));
        let sync = ring.next_completion().unwrap();
        assert!(sync.is_fdatasync);
        assert_eq!(sync.transferred_bytes.unwrap_err().raw_os_error(), Some(libc::ECANCELED));
    }
}
