//! An open file of the simulated disk, with checks that the caller keeps the file contract.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;

use super::dir_entries::Ino;
use super::disk::SimDisk;
use super::fault::errno;
use super::file_content::InFlightWrite;
use super::state::{OpCompletion, OpOutcome};
use super::submit::{DiskRequest, all_or_nothing_effect};
use crate::aligned::AlignedBytes;
use crate::{BLOCK, Buf, File, FileId, IoError, IoOp};

/// An open file of a [`SimDisk`]. Breaking the contract of [`File`] (a misaligned position, two
/// writes in flight on one block, a write through a read-only handle, a close with operations in
/// flight) panics and is reported at the end of the run.
pub struct SimFile {
    disk: SimDisk,
    handle_id: u64,
    path: Rc<Path>,
    closed: Cell<bool>,
}

impl SimFile {
    pub(super) fn new(disk: SimDisk, handle: u64, path: Rc<Path>) -> Self {
        SimFile { disk, handle_id: handle, path, closed: Cell::new(false) }
    }

    fn build_request(&self, op: IoOp, at: Option<u64>, len: usize) -> DiskRequest<'_> {
        DiskRequest {
            op,
            path: &self.path,
            rename_target: None,
            position: at,
            len,
            handle_id: Some(self.handle_id),
        }
    }

    fn panic_on_contract_violation(&self, what: &str) -> ! {
        self.disk.panic_on_contract_violation(format!("{}: {what}", self.path.display()))
    }

    /// The handle's inode, or `None` after a power cut or kill.
    fn ino(&self) -> Option<Ino> {
        self.disk.inner.state.borrow().handles_by_id.get(&self.handle_id).map(|h| h.ino)
    }

    fn stale_handle_error(&self, op: IoOp) -> IoError {
        IoError::new(op, &self.path, super::state::stale_handle_error())
    }

    fn check_aligned(&self, what: &str, at: u64, len: usize) {
        if !at.is_multiple_of(BLOCK as u64) || !len.is_multiple_of(BLOCK) {
            self.panic_on_contract_violation(&format!(
                "{what} of {len} bytes at {at}: both must be multiples of {BLOCK}"
            ));
        }
        if at.checked_add(len as u64).is_none_or(|end| end > i64::MAX as u64) {
            self.panic_on_contract_violation(&format!(
                "{what} of {len} bytes at {at}: beyond any file"
            ));
        }
    }

    fn check_writable(&self, what: &str) {
        let writable = self
            .disk
            .inner
            .state
            .borrow()
            .handles_by_id
            .get(&self.handle_id)
            .is_none_or(|h| h.is_writable);
        if !writable {
            self.panic_on_contract_violation(&format!(
                "{what} through a handle that was opened for reading"
            ));
        }
    }

    fn check_no_overlapping_write(&self, ino: Ino, at: u64, len: usize) {
        let state = self.disk.inner.state.borrow();
        let other = state
            .tree
            .content(ino)
            .find_overlapping_in_flight_write(at, len)
            .map(|w| (w.position, w.bytes.len()));
        drop(state);
        if let Some((other_at, other_len)) = other {
            self.panic_on_contract_violation(&format!(
                "write of {len} bytes at {at} while one of {other_len} bytes at {other_at} is in \
                 flight: two writes in flight must not touch one block"
            ));
        }
    }
}

impl File for SimFile {
    type Bytes = AlignedBytes;

    fn device(&self) -> u64 {
        self.disk.inner.state.borrow().limits.throttles.device_index_for(&self.path) as u64
    }

    async fn read_at(&self, at: u64, len: usize) -> Result<AlignedBytes, IoError> {
        self.check_aligned("read", at, len);
        if len == 0 {
            self.panic_on_contract_violation("read of 0 bytes");
        }
        let Some(ino) = self.ino() else { return Err(self.stale_handle_error(IoOp::Read).at(at)) };
        let reads = self.disk.inner.read_buffers.clone();
        let effect = all_or_nothing_effect(move |state, completion: OpCompletion| {
            let mut buf = reads.alloc(len).expect("reads have no limit");
            let mut rng = state.rng.fork();
            let count = state.tree.content(ino).read(at, len, &mut rng, buf.as_mut());
            if completion.outcome == OpOutcome::FlipBitOnRead && count != 0 {
                buf.as_mut()[rng.index(count)] ^= 1 << rng.below(8);
            }
            let mut bytes = buf.freeze(len);
            bytes.truncate(count);
            Ok(bytes)
        });
        let pending = self.disk.submit(&self.build_request(IoOp::Read, Some(at), len), effect);
        pending.await.map_err(|e| IoError::new(IoOp::Read, &self.path, e).at(at))
    }

    async fn write_at(&self, bytes: AlignedBytes, at: u64) -> Result<(), IoError> {
        let len = bytes.as_ref().len();
        self.check_aligned("write", at, len);
        self.check_writable("write");
        let Some(ino) = self.ino() else { return Err(self.stale_handle_error(IoOp::Write).at(at)) };
        self.check_no_overlapping_write(ino, at, len);
        let dsync = self.disk.inner.state.borrow().handles_by_id[&self.handle_id].dsync;
        let pending = self.disk.prepare_and_submit(
            &self.build_request(IoOp::Write, Some(at), len),
            |state, op_id| {
                if len != 0 {
                    let bytes = Rc::from(bytes.as_ref());
                    state.tree.content_mut(ino).in_flight_writes.push(InFlightWrite {
                        op_id,
                        position: at,
                        bytes,
                    });
                }
            },
            {
                // Keep the buffer until the write completes, as a real device would be reading from
                // it.
                let held = bytes.clone();
                let path = Rc::clone(&self.path);
                move |state, completion| {
                    state.record_damage(&path, at, len, completion.outcome);
                    let ended = state.complete_write(ino, dsync, completion);
                    drop(held);
                    ended
                }
            },
        );
        pending.await.map_err(|e| IoError::new(IoOp::Write, &self.path, e).at(at))
    }

    async fn sync(&self) -> Result<(), IoError> {
        let Some(ino) = self.ino() else { return Err(self.stale_handle_error(IoOp::Sync)) };
        let request = self.build_request(IoOp::Sync, None, 0);
        let pending = self
            .disk
            .submit(&request, move |state, completion| state.complete_sync(ino, completion));
        pending.await.map_err(|e| IoError::new(IoOp::Sync, &self.path, e))
    }

    async fn allocate(&self, len: u64) -> Result<(), IoError> {
        self.check_writable("allocate");
        let Some(ino) = self.ino() else { return Err(self.stale_handle_error(IoOp::Allocate)) };
        let effect = all_or_nothing_effect(move |state, _| {
            let needs = state.tree.content(ino).extra_bytes_needed_to_allocate(len);
            let used = state.used_bytes.saturating_add(needs);
            if used > state.limits.capacity_bytes {
                return Err(std::io::Error::from_raw_os_error(errno::ENOSPC));
            }
            state.used_bytes = used;
            let now = state.next_seq();
            state.tree.content_mut(ino).allocate(len, now);
            Ok(())
        });
        let pending = self.disk.submit(&self.build_request(IoOp::Allocate, Some(len), 0), effect);
        pending.await.map_err(|e| IoError::new(IoOp::Allocate, &self.path, e).at(len))
    }

    /// As on ext4, a call that runs out of space keeps the blocks that it has allocated, and the
    /// file grows accordingly.
    async fn extend(&self, reserved: u64, len: u64) -> Result<(), IoError> {
        let result = self.allocate(len).await;
        if let Some(ino) = self.ino().filter(|_| result.as_ref().is_err_and(IoError::is_full)) {
            let mut state = self.disk.inner.state.borrow_mut();
            let free = state.limits.capacity_bytes.saturating_sub(state.used_bytes);
            let reached = reserved.saturating_add(crate::align_down(free));
            let needs = state.tree.content(ino).extra_bytes_needed_to_allocate(reached.min(len));
            if reserved < reached && reached < len && needs <= free {
                state.used_bytes += needs;
                let now = state.next_seq();
                state.tree.content_mut(ino).allocate(reached, now);
            }
        }
        result
    }

    async fn set_len(&self, len: u64) -> Result<(), IoError> {
        self.check_writable("set length");
        let Some(ino) = self.ino() else { return Err(self.stale_handle_error(IoOp::SetLen)) };
        let conflicting_write = {
            let state = self.disk.inner.state.borrow();
            let content = state.tree.content(ino);
            let shrinks = len < content.len();
            shrinks
                .then(|| content.find_in_flight_write_ending_beyond(len).map(|w| w.position))
                .flatten()
        };
        if let Some(at) = conflicting_write {
            self.panic_on_contract_violation(&format!(
                "cut to {len} bytes while a write at {at} that reaches beyond is in flight"
            ));
        }
        let effect = all_or_nothing_effect(move |state, _| {
            let now = state.next_seq();
            let content = state.tree.content_mut(ino);
            let before = content.allocated_bytes();
            content.set_len(len, now);
            state.used_bytes = state.used_bytes + content.allocated_bytes() - before;
            Ok(())
        });
        let pending = self.disk.submit(&self.build_request(IoOp::SetLen, Some(len), 0), effect);
        pending.await.map_err(|e| IoError::new(IoOp::SetLen, &self.path, e).at(len))
    }

    async fn len(&self) -> Result<u64, IoError> {
        let Some(ino) = self.ino() else { return Err(self.stale_handle_error(IoOp::SetLen)) };
        let effect = all_or_nothing_effect(move |state, _| Ok(state.tree.content(ino).len()));
        let pending = self.disk.submit(&self.build_request(IoOp::SetLen, None, 0), effect);
        pending.await.map_err(|e| IoError::new(IoOp::SetLen, &self.path, e))
    }

    /// Only a handle with [`Open::dsync`](crate::Open::dsync) has an identity here.
    fn id(&self) -> Option<FileId> {
        let state = self.disk.inner.state.borrow();
        let handle = state.handles_by_id.get(&self.handle_id).filter(|it| it.dsync)?;
        Some(FileId { device: 0, inode: handle.ino, created_ns: 0 })
    }

    async fn is_linked(&self) -> Result<bool, IoError> {
        let Some(ino) = self.ino() else { return Err(self.stale_handle_error(IoOp::SetLen)) };
        Ok(self.disk.inner.state.borrow().hard_linked_inodes.contains(&ino))
    }

    async fn free_bytes(&self) -> Result<u64, IoError> {
        let state = self.disk.inner.state.borrow();
        Ok(state.limits.capacity_bytes.saturating_sub(state.used_bytes))
    }

    async fn close(self) -> Result<(), IoError> {
        let in_flight = {
            let mut state = self.disk.inner.state.borrow_mut();
            let Some(handle) = state.handles_by_id.get_mut(&self.handle_id) else {
                drop(state);
                return Err(self.stale_handle_error(IoOp::Close));
            };
            handle.closed = true;
            handle.in_flight_op_count
        };
        self.closed.set(true);
        if in_flight != 0 {
            self.panic_on_contract_violation(&format!(
                "closed with {in_flight} operations in flight: await every read and write first"
            ));
        }
        let effect = all_or_nothing_effect(move |_, _| Ok(()));
        let pending = self.disk.submit(&self.build_request(IoOp::Close, None, 0), effect);
        pending.await.map_err(|e| IoError::new(IoOp::Close, &self.path, e))
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        if self.closed.get() {
            return;
        }
        // A destructor must not panic, so use `try_borrow_mut`. If the state is already borrowed,
        // this drop is part of unwinding from a panic inside the simulated disk.
        if let Ok(mut state) = self.disk.inner.state.try_borrow_mut() {
            if let Some(handle) = state.handles_by_id.get_mut(&self.handle_id) {
                handle.closed = true;
            }
            state.release_handle_if_closed_and_idle(self.handle_id);
        }
    }
}
