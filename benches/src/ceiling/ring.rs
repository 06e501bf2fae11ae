//! A raw ring over its files: what the kernel can do when nothing stands in between.
//!
//! Registered files, one registered region of slots, one thread. Slots take the files in turns. A
//! slot has at most one request in flight, and its bytes are lent only while it has none: that is
//! the whole safety argument.
#![expect(unsafe_code, reason = "hands memory to the kernel; contracts in docs/unsafe.md")]

use std::fs::File;
use std::io;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::os::fd::AsRawFd;

use io_uring::squeue::Flags;
use io_uring::{IoUring, opcode, types};

use super::buffers::{BufferSlots, Pages};
use super::threads::{self, BlockingIoPool, Request};

/// Set in `user_data` for the sync half of a linked pair; the rest is the slot.
const SYNC_BIT: u64 = 1 << 32;

/// How a write becomes durable, if at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteSync {
    /// Not: written only.
    Unsynced,
    /// RWF_DSYNC on the write itself.
    Dsync,
    /// A second request, linked: fdatasync of the file after the write.
    LinkedFdatasync,
}

/// What this kernel granted, for the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Granted {
    /// SINGLE_ISSUER and DEFER_TASKRUN (Linux 6.1).
    pub deferred_taskrun: bool,
    /// The slots are registered; false when the memlock limit forbids it.
    pub registered_buffers: bool,
    /// What the slots stand on.
    pub pages: Pages,
}

/// A request that ended.
#[derive(Debug)]
pub(crate) struct IoCompletion {
    /// The slot it was about.
    pub(crate) slot: usize,
    /// True for the sync half of a linked pair.
    pub(crate) is_sync: bool,
    /// Bytes moved (0 for a sync), or the kernel's error.
    pub(crate) result: io::Result<u32>,
}

enum Backend {
    Uring(Box<IoUring>),
    Threads(BlockingIoPool),
}

/// A ring, its file and its slots; stays on the thread that made it.
pub(crate) struct Ring {
    backend: Backend,
    files: Vec<File>,
    slots: ManuallyDrop<BufferSlots>,
    busy: Vec<bool>,
    /// The index of each slot's file.
    slot_files: Vec<usize>,
    in_flight: usize,
    granted: Granted,
    _not_send: PhantomData<*const ()>,
}

impl Ring {
    /// A ring over `file` with these slots. Errors say which step the kernel refused.
    pub(crate) fn new(file: File, slots: BufferSlots) -> io::Result<Ring> {
        Ring::with_options(vec![file], slots, true)
    }

    /// The same over several files (at least one): slot `n` belongs to file `n` modulo their count.
    pub(crate) fn with_files(files: Vec<File>, slots: BufferSlots) -> io::Result<Ring> {
        Ring::with_options(files, slots, true)
    }

    /// The same; without `register_buffers` as under a memlock limit that forbids it.
    fn with_options(
        files: Vec<File>,
        slots: BufferSlots,
        register_buffers: bool,
    ) -> io::Result<Ring> {
        if threads::is_fallback() {
            return Ring::with_thread_pool(files, slots);
        }
        // Twice the slots: a linked pair is two entries.
        let entries = (slots.count() * 2).next_power_of_two() as u32;
        let (ring, deferred_taskrun) = build_uring(entries)?;
        let fds: Vec<_> = files.iter().map(AsRawFd::as_raw_fd).collect();
        ring.submitter()
            .register_files(&fds)
            .map_err(|error| error_with_hint("registering files with io_uring", &error))?;
        let (base, bytes) = slots.region();
        let region = [libc::iovec { iov_base: base.cast(), iov_len: bytes }];
        // SAFETY: the region stays mapped as long as the ring: `Ring` owns both, and unmaps only
        // after every request has ended (`Drop`). The kernel pins the pages on top of that.
        let registered_buffers =
            register_buffers && unsafe { ring.submitter().register_buffers(&region) }.is_ok();
        let granted = Granted { deferred_taskrun, registered_buffers, pages: slots.pages() };
        Ok(Ring::from_parts(Backend::Uring(Box::new(ring)), files, slots, granted))
    }

    fn with_thread_pool(files: Vec<File>, slots: BufferSlots) -> io::Result<Ring> {
        let threads = BlockingIoPool::start(slots.count())
            .map_err(|error| error_with_hint("starting threads", &error))?;
        let granted =
            Granted { deferred_taskrun: false, registered_buffers: false, pages: slots.pages() };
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
            slot_files: (0..slots.count()).map(|slot| slot % files.len()).collect(),
            files,
            busy: vec![false; slots.count()],
            slots: ManuallyDrop::new(slots),
            in_flight: 0,
            granted,
            _not_send: PhantomData,
        }
    }

    /// What the kernel granted.
    pub(crate) fn granted(&self) -> Granted {
        self.granted
    }

    /// The files beneath.
    pub(crate) fn files(&self) -> &[File] {
        &self.files
    }

    /// How many slots there are: as many requests can be in flight.
    pub(crate) fn slots(&self) -> usize {
        self.slots.count()
    }

    /// Requests that have not ended yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// The bytes of an idle slot (asserted), to read or change.
    pub(crate) fn idle_slot(&mut self, slot: usize) -> &mut [u8] {
        assert!(!self.busy[slot], "slot {slot} is the kernel's while a request is in flight");
        // SAFETY: no request on this slot is in flight: `busy` is set by every push below and
        // cleared only when its last completion was seen.
        unsafe { self.slots.bytes_mut(slot) }
    }

    /// Directs the slot's later requests to the file with this index.
    pub(super) fn set_slot_file(&mut self, slot: usize, file: usize) {
        self.slot_files[slot] = file;
    }

    /// Queues a write of the whole slot to `position`, a multiple of 4096. Sent by `submit`.
    pub(crate) fn write(&mut self, slot: usize, position: u64, sync: WriteSync) {
        self.push(slot, position, Some(sync));
    }

    /// Queues a read of a whole slot from `position`, a multiple of 4096. Sent by `submit`.
    pub(crate) fn read(&mut self, slot: usize, position: u64) {
        self.push(slot, position, None);
    }

    /// Sends what is queued and waits until at least `ended` requests have ended.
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

    /// The next request that has ended, if one has. Its slot is idle again once both halves of a
    /// linked pair were seen (the write's completion comes first).
    pub(crate) fn next_completion(&mut self) -> Option<IoCompletion> {
        let done = match &mut self.backend {
            Backend::Uring(ring) => ring.completion().next().map(|completion| IoCompletion {
                slot: (completion.user_data() & !SYNC_BIT) as usize,
                is_sync: completion.user_data() & SYNC_BIT != 0,
                result: u32::try_from(completion.result())
                    .map_err(|_| io::Error::from_raw_os_error(-completion.result())),
            }),
            Backend::Threads(threads) => threads.completion(),
        }?;
        let IoCompletion { slot, is_sync, .. } = done;
        // Counted before anything can panic: `Drop` waits until none is left.
        self.in_flight = self.in_flight.checked_sub(1).expect("a completion of no request");
        // The sync half does not touch the slot, so the data half alone sets it free.
        if !is_sync {
            assert!(self.busy[slot], "a completion for slot {slot}, which has no request");
            self.busy[slot] = false;
        }
        Some(done)
    }

    /// Queues a write, or a read if `write` is `None`.
    fn push(&mut self, slot: usize, position: u64, write: Option<WriteSync>) {
        assert!(!self.busy[slot], "slot {slot} already has a request in flight");
        self.busy[slot] = true;
        let (pointer, len, target) =
            (self.slots.pointer(slot), self.slots.slot_bytes(), self.slot_files[slot]);
        let is_linked = write == Some(WriteSync::LinkedFdatasync);
        match &mut self.backend {
            Backend::Uring(ring) => {
                let len = u32::try_from(len).expect("a slot is at most 1 GiB");
                let file = types::Fixed(u32::try_from(target).expect("files are few"));
                let flags = if write == Some(WriteSync::Dsync) { libc::RWF_DSYNC } else { 0 };
                let entry = match (write, self.granted.registered_buffers) {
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
                    &[entry.flags(Flags::IO_LINK), sync.user_data(slot as u64 | SYNC_BIT)]
                } else {
                    &[entry]
                };
                // SAFETY: the slot is busy, so it stays mapped and untouched until its completion.
                // The files stay open: `Ring` owns them.
                unsafe { ring.submission().push_multiple(entries) }
                    .expect("the ring has two entries per slot");
            }
            Backend::Threads(threads) => {
                let memory = libc::iovec { iov_base: pointer.cast(), iov_len: len };
                let fd = self.files[target].as_raw_fd();
                // SAFETY: as above.
                unsafe { threads.push(Request { slot, fd, memory, position, write }) };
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
        // SAFETY: dropped once, here; no request is in flight.
        unsafe { ManuallyDrop::drop(&mut self.slots) };
    }
}

/// A ring with the cheapest completion path this kernel has, and whether it is that.
fn build_uring(entries: u32) -> io::Result<(IoUring, bool)> {
    let deferred = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(entries);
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

    use corelog_testkit::wait::{LIMIT, within};

    use super::*;
    use crate::ceiling::BLOCK_BYTES;
    use crate::ceiling::file;
    use crate::place::tests::test_dir;

    /// A ring of two slots over a fresh file of 16 blocks, and the place that holds the file.
    fn test_ring(name: &str, register_buffers: bool) -> (Ring, crate::place::Place) {
        let dir = test_dir(name);
        let path = dir.ceiling_dir().unwrap().join("file");
        let file = file::create(&path, 16 * BLOCK_BYTES as u64).unwrap();
        let slots = BufferSlots::new(2, BLOCK_BYTES).unwrap();
        (Ring::with_options(vec![file], slots, register_buffers).unwrap(), dir)
    }

    fn complete_all(ring: &mut Ring) {
        while ring.in_flight() > 0 {
            ring.submit(1).unwrap();
            while let Some(done) = ring.next_completion() {
                let transferred = if done.is_sync { 0 } else { BLOCK_BYTES as u32 };
                assert_eq!(done.result.unwrap(), transferred, "slot {}", done.slot);
            }
        }
    }

    #[test]
    fn writes_read_back_with_every_sync_mode_and_buffer_type() {
        for register_buffers in [true, false] {
            // Without root, concurrent tests share one budget of locked memory: wait for a turn.
            let attempt = || test_ring(&format!("ring-{register_buffers}"), register_buffers);
            let is_granted =
                |(ring, _): &(Ring, _)| ring.granted().registered_buffers == register_buffers;
            let (Ok((mut ring, _dir)) | Err((mut ring, _dir))) = within(LIMIT, attempt, is_granted);
            assert_eq!(ring.granted().registered_buffers, register_buffers);
            for (number, sync) in
                [WriteSync::Unsynced, WriteSync::Dsync, WriteSync::LinkedFdatasync]
                    .iter()
                    .enumerate()
            {
                let position = (number * BLOCK_BYTES) as u64;
                ring.idle_slot(0).fill(number as u8 + 1);
                ring.write(0, position, *sync);
                complete_all(&mut ring);
                ring.read(1, position);
                complete_all(&mut ring);
                assert!(ring.idle_slot(1).iter().all(|byte| *byte == number as u8 + 1));
            }
        }
    }

    #[test]
    #[should_panic(expected = "slot 1 is the kernel's")]
    fn borrowing_a_slot_with_a_request_in_flight_panics() {
        let (mut ring, _dir) = test_ring("ring-busy", true);
        ring.write(1, 0, WriteSync::Unsynced);
        ring.idle_slot(1);
    }

    #[test]
    #[should_panic(expected = "slot 1 already has a request")]
    fn a_second_request_on_a_busy_slot_panics() {
        let (mut ring, _dir) = test_ring("ring-twice", true);
        ring.write(1, 0, WriteSync::Unsynced);
        ring.read(1, 0);
    }

    #[test]
    fn dropping_a_ring_completes_submitted_and_queued_requests() {
        let (mut ring, dir) = test_ring("ring-drop", true);
        ring.idle_slot(0).fill(7);
        ring.idle_slot(1).fill(8);
        ring.write(0, 0, WriteSync::LinkedFdatasync);
        ring.submit(0).unwrap();
        ring.write(1, BLOCK_BYTES as u64, WriteSync::Unsynced);
        drop(ring);
        let bytes = fs::read(dir.ceiling_dir().unwrap().join("file")).unwrap();
        assert_eq!(bytes[..BLOCK_BYTES], [7; BLOCK_BYTES]);
        assert_eq!(bytes[BLOCK_BYTES..2 * BLOCK_BYTES], [8; BLOCK_BYTES]);
    }

    #[test]
    fn a_failed_write_reports_its_slot_and_cancels_the_linked_sync() {
        let (mut ring, _dir) = test_ring("ring-error", true);
        // Not aligned: O_DIRECT refuses it.
        ring.write(1, 1, WriteSync::LinkedFdatasync);
        ring.submit(2).unwrap();
        let write = ring.next_completion().unwrap();
        assert_eq!((write.slot, write.is_sync), (1, false));
        assert_eq!(write.result.unwrap_err().raw_os_error(), Some(libc::EINVAL));
        let sync = ring.next_completion().unwrap();
        assert!(sync.is_sync);
        assert_eq!(sync.result.unwrap_err().raw_os_error(), Some(libc::ECANCELED));
    }
}
