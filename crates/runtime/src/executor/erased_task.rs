//! Erases the type of a task before it reaches an executor, without an allocation.
//!
//! Each executor is generic over its task, and so are the wrappers that supervise one. That is
//! thousands of lines of machine code per type of future. An [`ErasedTask`] stores any future that
//! fits in it, so this code is compiled once per size class instead. A `Box<dyn Future>` would do the
//! same, but would add an allocation to every write.
#![allow(unsafe_code, reason = "a future that is stored as bytes: crates/UNSAFE.md")]

use std::cell::UnsafeCell;
use std::future::Future;
use std::marker::{PhantomData, PhantomPinned};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll};

// The size classes, in bytes. Each leaves room for the wrappers and the executor's header.
const SMALL: usize = 256;
/// Its task stays within the 1 KiB that glibc serves from a per-thread cache.
const MEDIUM: usize = 768;
/// Its task stays below 2 KiB, from which both executors box a future themselves.
const LARGE: usize = 1_856;

/// Something that runs tasks whose type has been erased.
pub(super) trait TaskQueue: Sized {
    /// Queues `task`. Implementations are `#[inline(never)]`, so that they are compiled once.
    fn queue_erased<const BYTES: usize>(self, task: ErasedTask<BYTES>);

    /// Queues `task` in the smallest size class that holds it, or in a box if none does.
    #[inline(never)]
    fn erase_and_queue<F: Future<Output = ()> + 'static>(self, task: F) {
        // The conditions are constants, so that only one branch is instantiated.
        if const { ErasedTask::<SMALL>::fits::<F>() } {
            self.queue_erased(ErasedTask::<SMALL>::new(task));
        } else if const { ErasedTask::<MEDIUM>::fits::<F>() } {
            self.queue_erased(ErasedTask::<MEDIUM>::new(task));
        } else if const { ErasedTask::<LARGE>::fits::<F>() } {
            self.queue_erased(ErasedTask::<LARGE>::new(task));
        } else {
            self.queue_erased(ErasedTask::<SMALL>::new(corelog_io::task::boxed(task)));
        }
    }
}

/// A future of any type that has at most `BYTES` bytes.
pub(super) struct ErasedTask<const BYTES: usize> {
    storage: Storage<BYTES>,
    /// Turns the address of `storage` into a pointer to the future that it holds.
    as_future: fn(*mut u8) -> *mut dyn Future<Output = ()>,
    /// The future may be neither `Send`, `Sync` nor `Unpin`.
    _auto_traits: PhantomData<*mut ()>,
    _pinned: PhantomPinned,
}

/// A suspended future holds mutable references into itself. A reference to the task, or to a wrapper
/// around it, must leave those valid. `UnsafeCell` keeps a shared reference from counting as a read
/// of these bytes, and the task's `PhantomPinned` keeps a mutable one from claiming to be unique.
#[repr(C, align(16))]
struct Storage<const BYTES: usize>(UnsafeCell<MaybeUninit<[u8; BYTES]>>);

impl<const BYTES: usize> ErasedTask<BYTES> {
    const fn fits<F>() -> bool {
        size_of::<F>() <= BYTES && align_of::<F>() <= align_of::<Storage<BYTES>>()
    }

    /// # Panics
    ///
    /// If `task` does not fit.
    fn new<F: Future<Output = ()> + 'static>(task: F) -> Self {
        assert!(const { Self::fits::<F>() });
        let storage = Storage(UnsafeCell::new(MaybeUninit::uninit()));
        // SAFETY: the storage is large enough for an `F`, and aligned for it.
        unsafe { storage.0.get().cast::<F>().write(task) };
        ErasedTask {
            storage,
            as_future: |address| address.cast::<F>(),
            _auto_traits: PhantomData,
            _pinned: PhantomPinned,
        }
    }

    fn future(&self) -> *mut dyn Future<Output = ()> {
        (self.as_future)(self.storage.0.get().cast())
    }
}

impl<const BYTES: usize> Future for ErasedTask<BYTES> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // SAFETY: the storage holds the future from `new` until `drop`. It is structurally pinned:
        // it is never moved out of `self`, which is not `Unpin`. `self` is borrowed mutably, so nothing
        // else accesses the future during the poll.
        unsafe { Pin::new_unchecked(&mut *self.future()) }.poll(cx)
    }
}

impl<const BYTES: usize> Drop for ErasedTask<BYTES> {
    fn drop(&mut self) {
        // SAFETY: the future is dropped in place, exactly once, and is not accessed afterwards.
        unsafe { self.future().drop_in_place() };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::poll_fn;
    use std::rc::Rc;
    use std::task::Waker;

    use corelog_io::task::BoxFuture;

    use super::*;

    /// Keeps the queued task, with its size class.
    #[derive(Default)]
    struct Queue(RefCell<Option<(usize, BoxFuture<'static, ()>)>>);

    impl TaskQueue for &Queue {
        fn queue_erased<const BYTES: usize>(self, task: ErasedTask<BYTES>) {
            self.0.replace(Some((BYTES, Box::pin(task))));
        }
    }

    /// Queues a task that holds `value` and needs two polls, polls it `polls` times and drops it.
    /// Returns its size class.
    fn run<T: PartialEq + 'static>(value: fn() -> T, polls: usize) -> usize {
        let queue = Queue::default();
        let polled = Rc::new(Cell::new(0));
        let held = value();
        let counter = Rc::clone(&polled);
        queue.erase_and_queue(poll_fn(move |_| {
            assert!(std::hint::black_box(&raw const held).is_aligned() && held == value());
            counter.update(|count| count + 1);
            if counter.get() == 2 { Poll::Ready(()) } else { Poll::Pending }
        }));
        let (class, mut task) = queue.0.take().unwrap();
        for poll in 1..=polls {
            let is_ready = task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
            assert_eq!(is_ready, poll == 2);
        }
        assert_eq!(Rc::strong_count(&polled), 2);
        drop(task);
        assert_eq!((polled.get(), Rc::strong_count(&polled)), (polls, 1));
        class
    }

    #[test]
    fn a_task_of_any_size_or_alignment_keeps_its_state_and_is_dropped_once() {
        #[derive(PartialEq)]
        #[repr(align(128))]
        struct OverAligned(u8);

        // The task also captures two pointers.
        const CAPTURED: usize = 2 * size_of::<usize>();
        for polls in 0..=2 {
            assert_eq!(run(|| u128::MAX, polls), SMALL);
            assert_eq!(run(|| [7_u8; SMALL - CAPTURED], polls), SMALL);
            assert_eq!(run(|| [7_u8; SMALL - CAPTURED + 1], polls), MEDIUM);
            assert_eq!(run(|| [7_u8; LARGE - CAPTURED], polls), LARGE);
            // These are boxed.
            assert_eq!(run(|| [7_u8; LARGE - CAPTURED + 1], polls), SMALL);
            assert_eq!(run(|| (OverAligned(7), [7_u8; SMALL]), polls), SMALL);
        }
    }
}
