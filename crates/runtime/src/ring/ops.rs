//! Operations in flight: the resources that each one holds until it completes, and the task that
//! waits for it.
#![allow(unsafe_code, reason = "entries that name memory: crates/UNSAFE.md")]

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::mem;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::buffer::Buffer;
use super::file::FileInner;
use super::local_state::LocalExecutorState;
use super::queues::IoBackend;
use super::request::{Completion, FileIoRequest};
use super::tasks::ignore_panic;

/// The resources that an operation keeps alive, because the kernel may use them until it completes.
pub(super) struct OpResources {
    /// The destination of a read.
    pub(super) read_destination: Option<Buffer>,
    /// The source of a write.
    pub(super) write_source: Option<Rc<Buffer>>,
    #[expect(dead_code, reason = "kept, not used")]
    pub(super) file: Rc<FileInner>,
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
pub(super) struct OpFuture {
    local: Rc<LocalExecutorState>,
    /// `None` once the result has been returned.
    slot_key: Option<usize>,
}

impl OpFuture {
    /// Queues `request`.
    ///
    /// # Safety
    ///
    /// The request must refer only to the memory and the file that `resources` holds. That memory
    /// must not move when `resources` is moved.
    pub(super) unsafe fn start(
        local: &Rc<LocalExecutorState>,
        request: FileIoRequest,
        resources: OpResources,
    ) -> Result<OpFuture, (io::Error, OpResources)> {
        // SAFETY: `start_with` keeps the memory and the file that the request refers to alive until
        // it completes.
        OpFuture::start_with(local, resources, |queues, key| unsafe { queues.push(request, key) })
    }

    /// Calls `push` to queue an operation, and holds `resources` until [`OpTable::complete`]
    /// receives its completion. If no completion arrives, the resources are leaked along with the
    /// queues.
    fn start_with(
        local: &Rc<LocalExecutorState>,
        resources: OpResources,
        push: impl FnOnce(&mut IoBackend, u64),
    ) -> Result<OpFuture, (io::Error, OpResources)> {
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
    /// Starts waiting until `fd` is readable.
    ///
    /// # Safety
    ///
    /// `fd` must be the descriptor of the file that `resources` holds.
    pub(super) unsafe fn start(
        local: &Rc<LocalExecutorState>,
        fd: RawFd,
        resources: OpResources,
    ) -> Result<ReadinessWait, (io::Error, OpResources)> {
        // SAFETY: `start_with` holds `resources`, which keep the descriptor open until the wait
        // completes.
        let op = OpFuture::start_with(local, resources, |queues, key| unsafe {
            queues.push_readiness_wait(fd, key)
        })?;
        Ok(ReadinessWait { op })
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
