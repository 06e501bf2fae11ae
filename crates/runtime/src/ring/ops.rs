//! Operations in flight: the resources that each one holds until it completes, and the task that
//! waits for it.
#![allow(unsafe_code, reason = "entries that name memory: crates/UNSAFE.md")]

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::mem;
use std::os::fd::{AsFd, AsRawFd};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::buffer::Buffer;
use super::file::FileInner;
use super::local_state::LocalExecutorState;
use super::queues::IoBackend;
use super::request::{Completion, FileIoRequest, FileOperation, ReadWriteArgs, WaitLimit};
use super::tasks::ignore_panic;
use crate::fs::file_system::FileSystemKind;

/// A transfer of at least this many bytes is submitted at once with its own system call, so that
/// the device works while the shard copies or verifies the next one.
const IMMEDIATE_SUBMIT_MIN_BYTES: usize = 256 << 10;

/// A file operation that owns its memory, which does not move when the operation is moved.
pub(super) enum OwnedOperation {
    /// Reads `len` bytes into the start of `buffer`.
    Read {
        buffer: Buffer,
        len: usize,
        at: u64,
    },
    /// Writes `bytes[from..]`.
    Write {
        bytes: Rc<Buffer>,
        from: usize,
        at: u64,
        with_dsync: bool,
    },
    Fdatasync,
}

impl OwnedOperation {
    /// Describes the operation by address. Panics unless its range is within its buffer.
    fn to_raw(&self) -> FileOperation {
        let args = |buffer: &Buffer, from, len, at| {
            let memory = buffer.memory();
            let start = memory.pointer().wrapping_add(from);
            ReadWriteArgs::new(start, len, at, memory.registered_buffer_index())
        };
        match *self {
            OwnedOperation::Read { ref buffer, len, at } => {
                assert!(len <= buffer.len(), "a read of {len} bytes to {buffer:?}");
                FileOperation::Read(args(buffer, 0, len, at))
            }
            OwnedOperation::Write { ref bytes, from, at, with_dsync } => {
                assert!(from < bytes.len(), "a write from {from} of {bytes:?}");
                FileOperation::Write(args(bytes, from, bytes.len() - from, at), with_dsync)
            }
            OwnedOperation::Fdatasync => FileOperation::Fdatasync,
        }
    }

    fn buffer_len(&self) -> usize {
        match self {
            OwnedOperation::Read { buffer, .. } => buffer.len(),
            OwnedOperation::Write { bytes, .. } => bytes.len(),
            OwnedOperation::Fdatasync => 0,
        }
    }
}

/// Submits `operation` on `file`, and returns it with its result.
pub(super) async fn submit_and_wait(
    file: &Rc<FileInner>,
    operation: OwnedOperation,
) -> (io::Result<usize>, OwnedOperation) {
    let raw = operation.to_raw();
    // SAFETY: `raw` refers only to the memory of `operation`. A read owns that memory, and that of a
    // write is shared, so it is immutable. `OpFuture::start` holds the operation and the file until
    // the completion, and `resources` holds them during the blocking call.
    let request = || unsafe { FileIoRequest::new(file.as_fd(), file.device, raw) };
    let is_large = operation.buffer_len() >= IMMEDIATE_SUBMIT_MIN_BYTES;
    let op = match OpFuture::start(file, Some(operation), |queues, key| queues.push(request(), key))
    {
        Ok(op) => op,
        Err((error, resources)) => return (Err(error), resources.into_operation()),
    };
    if is_large && let Some(IoBackend::Uring(ring)) = &mut *file.local.io_backend.borrow_mut() {
        // The event loop's next call to `submit_and_wait` reports any failure.
        let _ = ring.submit_and_wait(WaitLimit::NonBlocking);
    }
    let (mut result, resources) = op.await;
    if result == -libc::ECANCELED && FileSystemKind::of_file(file).never_reports_cancellation() {
        // Requests are not linked, and are not cancelled while a task awaits them. So io_uring could
        // not start a worker, and the request has not run. In particular, a sync has consumed no
        // error. Without a thread to spare, the shard performs it.
        result = request().perform_blocking();
    }
    let count = usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
    (count, resources.into_operation())
}

/// The resources that an operation keeps alive, because the kernel may use them until it completes.
pub(super) struct OpResources {
    /// `None` for a readiness wait.
    operation: Option<OwnedOperation>,
    _file: Rc<FileInner>,
}

impl OpResources {
    fn into_operation(self) -> OwnedOperation {
        self.operation.expect("a file operation keeps its resources")
    }
}

/// The operations of one executor, indexed by the key that their completions carry.
#[derive(Default)]
pub(super) struct OpTable {
    slots: RefCell<Slots>,
}

#[derive(Default)]
struct Slots {
    by_key: Vec<Slot>,
    free_keys: Vec<usize>,
}

enum Slot {
    Free,
    /// Queued or submitted, and not yet completed.
    InFlight {
        resources: OpResources,
        waiter: OpFutureState,
    },
    Completed {
        resources: OpResources,
        result: i32,
    },
}

enum OpFutureState {
    /// The operation's future has not been polled yet.
    NotPolled,
    Waiting(Waker),
    /// The operation's future was dropped.
    Dropped,
}

impl Slots {
    /// Frees the slot of a completed operation, and returns its result and resources.
    fn remove_completed(&mut self, key: usize) -> (i32, OpResources) {
        let Slot::Completed { resources, result } = mem::replace(&mut self.by_key[key], Slot::Free)
        else {
            unreachable!("an operation keeps its slot")
        };
        self.free_keys.push(key);
        (result, resources)
    }
}

impl OpTable {
    fn insert(&self, resources: OpResources) -> usize {
        let slots = &mut *self.slots.borrow_mut();
        let slot = Slot::InFlight { resources, waiter: OpFutureState::NotPolled };
        match slots.free_keys.pop() {
            Some(key) => {
                slots.by_key[key] = slot;
                key
            }
            None => {
                slots.by_key.push(slot);
                slots.by_key.len() - 1
            }
        }
    }

    /// Records an operation's result, and wakes the task that is waiting for it.
    pub(super) fn complete(&self, completion: Completion) {
        let mut slots = self.slots.borrow_mut();
        let key = usize::try_from(completion.op_key).expect("the key is a slot index");
        let slot = slots.by_key.get_mut(key).expect("the key is a slot index");
        let Slot::InFlight { resources, waiter } = mem::replace(slot, Slot::Free) else {
            unreachable!("an operation completes only once")
        };
        let mut deferred = (None, None);
        if matches!(waiter, OpFutureState::Dropped) {
            slots.free_keys.push(key);
            deferred.1 = Some(resources);
        } else {
            *slot = Slot::Completed { resources, result: completion.result };
        }
        if let OpFutureState::Waiting(waker) = waiter {
            deferred.0 = Some(waker);
        }
        drop(slots);
        // Wake or drop only now that the slots are released. Either can run arbitrary code: the
        // waker may be user code, and the resources may hold the last reference to a file.
        ignore_panic(|| match deferred {
            (Some(waker), _) => waker.wake(),
            (None, resources) => drop(resources),
        });
    }
}

/// A future for a queued or submitted operation, which resolves to the kernel's result. Dropping it
/// early loses the result, but does not cancel the operation or free its resources.
struct OpFuture {
    local: Rc<LocalExecutorState>,
    /// `None` once the result has been returned.
    slot_key: Option<usize>,
}

impl OpFuture {
    /// Calls `push` to queue an operation, and holds `file` and `operation` until
    /// [`OpTable::complete`] receives its completion. If no completion arrives, they are leaked along
    /// with the queues.
    fn start(
        file: &Rc<FileInner>,
        operation: Option<OwnedOperation>,
        push: impl FnOnce(&mut IoBackend, u64),
    ) -> Result<OpFuture, (io::Error, OpResources)> {
        let local = &file.local;
        let resources = OpResources { operation, _file: Rc::clone(file) };
        let mut queues = local.io_backend.borrow_mut();
        let Some(queues) = &mut *queues else {
            return Err((io::Error::other("the executor has ended"), resources));
        };
        let key = local.ops.insert(resources);
        push(queues, key as u64);
        Ok(OpFuture { local: Rc::clone(local), slot_key: Some(key) })
    }
}

impl Future for OpFuture {
    type Output = (i32, OpResources);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<(i32, OpResources)> {
        let key = self.slot_key.expect("polled after it was ready");
        // Clone the waker first, so that no foreign code runs while the slots are borrowed.
        let new = cx.waker().clone();
        let mut slots = self.local.ops.slots.borrow_mut();
        if let Slot::InFlight { waiter, .. } = &mut slots.by_key[key] {
            let old = mem::replace(waiter, OpFutureState::Waiting(new));
            drop(slots);
            drop(old);
            return Poll::Pending;
        }
        let (result, resources) = slots.remove_completed(key);
        drop(slots);
        self.slot_key = None;
        Poll::Ready((result, resources))
    }
}

/// A wait for a descriptor to become readable. It may never complete and has no side effects, so
/// dropping it cancels it.
pub(super) struct ReadinessWait {
    op: OpFuture,
}

impl ReadinessWait {
    /// Starts waiting until `file` is readable.
    pub(super) fn start(file: &Rc<FileInner>) -> io::Result<ReadinessWait> {
        let op = OpFuture::start(file, None, |queues, key| match queues {
            // SAFETY: `OpFuture::start` keeps the file open until the wait completes.
            IoBackend::Uring(ring) => unsafe {
                ring.push_readiness_wait(file.as_fd().as_raw_fd(), key)
            },
            IoBackend::Epoll(epoll) => epoll.push_readiness_wait(Rc::clone(file), key),
        });
        Ok(ReadinessWait { op: op.map_err(|(error, _)| error)? })
    }
}

impl Future for ReadinessWait {
    type Output = (i32, OpResources);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<(i32, OpResources)> {
        Pin::new(&mut self.op).poll(cx)
    }
}

impl Drop for ReadinessWait {
    fn drop(&mut self) {
        let Some(key) = self.op.slot_key else { return };
        let local = &self.op.local;
        if matches!(local.ops.slots.borrow().by_key[key], Slot::InFlight { .. })
            && let Some(queues) = &mut *local.io_backend.borrow_mut()
        {
            queues.cancel_wait(key as u64);
        }
    }
}

impl Drop for OpFuture {
    fn drop(&mut self) {
        let Some(key) = self.slot_key else { return };
        let mut slots = self.local.ops.slots.borrow_mut();
        let deferred = match &mut slots.by_key[key] {
            Slot::InFlight { waiter, .. } => (mem::replace(waiter, OpFutureState::Dropped), None),
            _ => (OpFutureState::Dropped, Some(slots.remove_completed(key))),
        };
        drop(slots);
        drop(deferred);
    }
}
