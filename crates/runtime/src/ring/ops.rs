//! Operations under way: what each of them keeps until the kernel has answered, and who waits for
//! it.
#![allow(unsafe_code, reason = "entries that name memory: docs/unsafe.md")]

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
use super::local::LocalState;
use super::queues::IoQueues;
use super::request::{Completion, Request};
use super::tasks::ignore_panic;

/// What an operation keeps alive: the kernel may read or write it until it has answered.
pub(super) struct OpResources {
    /// Of a read.
    pub(super) buffer: Option<Buffer>,
    /// Of a write.
    pub(super) bytes: Option<Rc<Buffer>>,
    #[expect(dead_code, reason = "kept, not used")]
    pub(super) file: Rc<FileInner>,
}

/// The operations of one executor, by the number that the kernel gives back.
#[derive(Default)]
pub(super) struct OpTable {
    slots: RefCell<Slots>,
}

#[derive(Default)]
struct Slots {
    all: Vec<Slot>,
    free: Vec<usize>,
}

enum Slot {
    Free,
    /// With the kernel.
    InFlight {
        resources: OpResources,
        waiter: Waiter,
    },
    Completed {
        resources: OpResources,
        result: i32,
    },
}

enum Waiter {
    /// It has not been polled yet.
    NotPolled,
    Waiting(Waker),
    /// Dropped.
    Dropped,
}

impl Slots {
    /// Frees the slot of an operation that has ended.
    fn remove_completed(&mut self, key: usize) -> (i32, OpResources) {
        let Slot::Completed { resources, result } = mem::replace(&mut self.all[key], Slot::Free)
        else {
            unreachable!("an operation keeps its slot")
        };
        self.free.push(key);
        (result, resources)
    }
}

impl OpTable {
    fn insert(&self, resources: OpResources) -> usize {
        let slots = &mut *self.slots.borrow_mut();
        let slot = Slot::InFlight { resources, waiter: Waiter::NotPolled };
        match slots.free.pop() {
            Some(key) => {
                slots.all[key] = slot;
                key
            }
            None => {
                slots.all.push(slot);
                slots.all.len() - 1
            }
        }
    }

    /// Notes the kernel's answer and wakes whoever waits for it.
    pub(super) fn complete(&self, completion: Completion) {
        let mut slots = self.slots.borrow_mut();
        let key = usize::try_from(completion.key).expect("a number that we gave");
        let slot = slots.all.get_mut(key).expect("a number that we gave");
        let Slot::InFlight { resources, waiter } = mem::replace(slot, Slot::Free) else {
            unreachable!("the kernel answers once")
        };
        let mut deferred = (None, None);
        if matches!(waiter, Waiter::Dropped) {
            slots.free.push(key);
            deferred.1 = Some(resources);
        } else {
            *slot = Slot::Completed { resources, result: completion.result };
        }
        if let Waiter::Waiting(waker) = waiter {
            deferred.0 = Some(waker);
        }
        drop(slots);
        // Wakers are anybody's code, and what is kept may be the last of a file.
        ignore_panic(|| match deferred {
            (Some(waker), _) => waker.wake(),
            (None, resources) => drop(resources),
        });
    }
}

/// An operation that the kernel has or is about to get. Its future ends with the kernel's answer;
/// dropped before, it loses the answer and nothing else.
pub(super) struct Op {
    local: Rc<LocalState>,
    /// None once it has ended.
    key: Option<usize>,
}

impl Op {
    /// Queues `request`.
    ///
    /// # Safety
    ///
    /// The request names no memory and no file but those of `kept`, which do not move with it.
    pub(super) unsafe fn start(
        local: &Rc<LocalState>,
        request: Request,
        resources: OpResources,
    ) -> Result<Op, (io::Error, OpResources)> {
        // SAFETY: `start_with` keeps what the request names.
        Op::start_with(local, resources, |queues, key| unsafe { queues.push(request, key) })
    }

    /// Keeps `kept` until [`Ops::end`] is called with the completion of what `push` queues. Without a
    /// completion it is leaked with the queues.
    fn start_with(
        local: &Rc<LocalState>,
        resources: OpResources,
        push: impl FnOnce(&mut IoQueues, u64),
    ) -> Result<Op, (io::Error, OpResources)> {
        let mut queues = local.io_queues.borrow_mut();
        let Some(queues) = &mut *queues else {
            return Err((io::Error::other("the executor has ended"), resources));
        };
        let key = local.ops.insert(resources);
        push(queues, key as u64);
        Ok(Op { local: Rc::clone(local), key: Some(key) })
    }
}

impl Future for Op {
    type Output = (i32, OpResources);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<(i32, OpResources)> {
        let key = self.key.expect("polled after it was ready");
        // Nothing that is not ours is called while the slots are borrowed.
        let new = cx.waker().clone();
        let mut slots = self.local.ops.slots.borrow_mut();
        if let Slot::InFlight { waiter, .. } = &mut slots.all[key] {
            let old = mem::replace(waiter, Waiter::Waiting(new));
            drop(slots);
            drop(old);
            return Poll::Pending;
        }
        let (result, resources) = slots.remove_completed(key);
        drop(slots);
        self.key = None;
        Poll::Ready((result, resources))
    }
}

/// An operation that may never end, and is of no use without its answer: dropped, it is cancelled.
pub(super) struct ReadinessWait {
    op: Op,
}

impl ReadinessWait {
    /// Waits until `fd` is readable.
    ///
    /// # Safety
    ///
    /// `fd` is the descriptor of `kept`.
    pub(super) unsafe fn start(
        local: &Rc<LocalState>,
        fd: RawFd,
        resources: OpResources,
    ) -> Result<ReadinessWait, (io::Error, OpResources)> {
        // SAFETY: `start_with` keeps the descriptor.
        let op =
            Op::start_with(local, resources, |queues, key| unsafe { queues.push_wait(fd, key) })?;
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
        let Some(key) = self.op.key else { return };
        let local = &self.op.local;
        if matches!(local.ops.slots.borrow().all[key], Slot::InFlight { .. })
            && let Some(queues) = &mut *local.io_queues.borrow_mut()
        {
            queues.cancel_wait(key as u64);
        }
    }
}

impl Drop for Op {
    fn drop(&mut self) {
        let Some(key) = self.key else { return };
        let mut slots = self.local.ops.slots.borrow_mut();
        let deferred = match &mut slots.all[key] {
            Slot::InFlight { waiter, .. } => (mem::replace(waiter, Waiter::Dropped), None),
            _ => (Waiter::Dropped, Some(slots.remove_completed(key))),
        };
        drop(slots);
        drop(deferred);
    }
}
