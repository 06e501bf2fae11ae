//! Checks the interleavings of the lock-free protocols with loom. Run by `scripts/loom.sh`.
//!
//! The files under test are compiled here a second time, against loom's atomics.
#![cfg(loom)]

#[path = "../src/transport/budget.rs"]
#[expect(dead_code, reason = "the models need no statistics")]
mod budget;
#[path = "../src/transport/client_budget.rs"]
#[expect(dead_code, reason = "each model has one send per shard")]
mod client_budget;
#[path = "loom/sends.rs"]
mod sends;
#[path = "../src/transport/wait_queue.rs"]
mod wait_queue;
#[path = "../src/transport/watchdog.rs"]
#[expect(dead_code, reason = "`hold` shares its protocol with `acquire`")]
mod watchdog;
mod current {
    pub(crate) struct Waiter(std::task::Waker);

    impl Waiter {
        pub(crate) fn new(waker: std::task::Waker) -> Self {
            Waiter(waker)
        }

        pub(crate) fn wake(self) {
            self.0.wake();
        }
    }
}
#[path = "../src/transport/free.rs"]
mod free;
#[path = "../src/transport/remote_wake.rs"]
mod remote_wake;
#[path = "loom/runtime.rs"]
mod runtime;
#[path = "../src/transport/slab.rs"]
mod slab;
mod sync {
    pub(crate) use loom::sync::atomic::{
        AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
    };
    pub(crate) use loom::sync::{Mutex, MutexGuard};

    /// A loom version of `OnceLock`. It publishes with release and acquire ordering, as the
    /// standard one does.
    pub(crate) struct OnceLock<T>(std::sync::OnceLock<T>, AtomicBool);

    impl<T> OnceLock<T> {
        pub(crate) fn new() -> Self {
            OnceLock(std::sync::OnceLock::new(), AtomicBool::new(false))
        }

        pub(crate) fn set(&self, value: T) -> Result<(), T> {
            self.0.set(value).map(|()| self.1.store(true, Ordering::Release))
        }

        pub(crate) fn get(&self) -> Option<&T> {
            self.1.load(Ordering::Acquire).then(|| self.0.get().unwrap())
        }
    }

    /// A queue with weaker memory ordering than the real one, so that the code under test passes
    /// only if its own fences are sufficient.
    pub(crate) struct Queue<T> {
        items: Mutex<std::collections::VecDeque<T>>,
        item_count: AtomicUsize,
        depth: usize,
    }

    impl<T> Queue<T> {
        pub(crate) fn new(depth: usize) -> Self {
            Queue { items: Mutex::default(), item_count: AtomicUsize::new(0), depth }
        }

        pub(crate) fn push(&self, item: T) -> Result<(), T> {
            let mut items = self.items.lock().unwrap();
            if items.len() == self.depth {
                return Err(item);
            }
            items.push_back(item);
            drop(items);
            self.item_count.fetch_add(1, Ordering::Release);
            Ok(())
        }

        pub(crate) fn pop(&self) -> Option<T> {
            if self.is_empty() {
                return None;
            }
            let item = self.items.lock().unwrap().pop_front();
            if item.is_some() {
                self.item_count.fetch_sub(1, Ordering::Relaxed);
            }
            item
        }

        pub(crate) fn len(&self) -> usize {
            self.item_count.load(Ordering::Acquire)
        }

        pub(crate) fn is_empty(&self) -> bool {
            self.len() == 0
        }
    }
}
mod panics {
    pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> std::thread::Result<T> {
        Ok(work())
    }
}
#[path = "../src/transport/wake.rs"]
mod wake;

use std::sync::Arc;
use std::task::{Wake, Waker};

use loom::sync::Notify;
use loom::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

/// Parks a loom thread; a lost wake is a deadlock, which loom reports.
struct Parker(Notify);

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

/// A mailbox that only counts its messages. It uses only release and acquire ordering, which is
/// weaker than the real queue, so the protocol must rely on its own fences.
struct Mailbox {
    queued_messages: AtomicUsize,
    sleep: wake::SleepState,
}

impl Mailbox {
    fn new() -> Self {
        Mailbox { queued_messages: AtomicUsize::new(0), sleep: wake::SleepState::new() }
    }

    fn send(&self) -> bool {
        self.queued_messages.fetch_add(1, Ordering::Release);
        self.sleep.wake_if_sleeping()
    }

    fn is_empty(&self) -> bool {
        self.queued_messages.load(Ordering::Acquire) == 0
    }

    /// Mimics `Receiver::wait_for_message_or` on an executor. Returns when `wanted` messages have
    /// arrived.
    fn drain(&self, wanted: usize) {
        let parker = Arc::new(Parker(Notify::new()));
        let waker = Waker::from(Arc::clone(&parker));
        let mut seen = 0;
        while seen < wanted {
            if self.is_empty() {
                self.sleep.prepare_to_sleep(&waker);
                if self.is_empty() {
                    parker.0.wait();
                    continue;
                }
            }
            self.sleep.mark_awake();
            seen += self.queued_messages.swap(0, Ordering::Acquire);
        }
    }
}

/// Checks that a receiver gets `messages` messages from each of `count` sending threads.
/// `preemptions` bounds how often a thread is interrupted (`None` explores all interleavings).
fn check_all_messages_are_received(count: usize, messages: usize, preemptions: Option<usize>) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = preemptions;
    model.check(move || {
        let mailbox = loom::sync::Arc::new(Mailbox::new());
        let threads: Vec<_> = (0..count)
            .map(|_| {
                let mailbox = loom::sync::Arc::clone(&mailbox);
                loom::thread::spawn(move || {
                    for _ in 0..messages {
                        mailbox.send();
                    }
                })
            })
            .collect();
        mailbox.drain(count * messages);
        for thread in threads {
            thread.join().unwrap();
        }
    });
}

#[test]
fn no_wake_is_lost_with_one_sender() {
    check_all_messages_are_received(1, 2, Some(4));
}

#[test]
fn no_wake_is_lost_with_two_senders() {
    check_all_messages_are_received(2, 1, Some(3));
}

/// A sleeping receiver is woken by exactly one of two concurrent senders.
#[test]
fn exactly_one_sender_wakes_a_sleeping_receiver() {
    loom::model(|| {
        let mailbox = loom::sync::Arc::new(Mailbox::new());
        mailbox.sleep.prepare_to_sleep(Waker::noop());
        let other = loom::sync::Arc::clone(&mailbox);
        let thread = loom::thread::spawn(move || other.send());
        let here = mailbox.send();
        let there = thread.join().unwrap();
        assert!(here ^ there, "woken by {}", if here { "both" } else { "nobody" });
    });
}

/// A task on a shard that waits for a response. It is notified when its waker is called.
struct TaskWaker(Notify);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify();
    }
}

/// Another thread responds to `tasks` tasks of a shard, which drains its wake queue `drains` times
/// and then stops. Every task must be woken, by the shard or by the responding thread. The queue
/// holds `depth` wakers.
fn check_remote_wakes(tasks: usize, drains: usize, depth: usize) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(move || {
        let sleep = Arc::new(wake::SleepState::new());
        let wake_queue =
            loom::sync::Arc::new(remote_wake::RemoteWakeQueue::new(depth, Arc::clone(&sleep)));
        let tasks: Vec<_> = (0..tasks).map(|_| Arc::new(TaskWaker(Notify::new()))).collect();
        let wakers: Vec<_> = tasks.iter().map(|task| Waker::from(Arc::clone(task))).collect();
        let other = loom::sync::Arc::clone(&wake_queue);
        let thread = loom::thread::spawn(move || {
            wakers.into_iter().for_each(|waker| other.send(waker));
        });
        let parker = Arc::new(Parker(Notify::new()));
        let waker = Waker::from(Arc::clone(&parker));
        for _ in 0..drains {
            // Mimics the shard's main loop on an executor.
            while wake_queue.is_empty() {
                sleep.prepare_to_sleep(&waker);
                if wake_queue.is_empty() {
                    parker.0.wait();
                } else {
                    sleep.mark_awake();
                }
            }
            sleep.mark_awake();
            wake_queue.wake_queued();
        }
        wake_queue.close();
        tasks.iter().for_each(|task| task.0.wait());
        thread.join().unwrap();
    });
}

#[test]
fn a_response_wakes_a_task_on_a_sleeping_shard() {
    check_remote_wakes(1, 1, 4);
}

#[test]
fn a_response_wakes_a_task_on_a_stopping_shard() {
    check_remote_wakes(1, 0, 4);
    check_remote_wakes(2, 1, 4);
}

#[test]
fn the_responding_thread_wakes_the_task_if_the_wake_queue_is_full() {
    check_remote_wakes(2, 0, 1);
}

/// A free stack over plain slots. Each slot has a flag that detects a second holder.
struct SlotPool {
    stack: free::FreeStack,
    next_free_slots: Vec<AtomicU32>,
    is_slot_taken: Vec<AtomicBool>,
}

impl SlotPool {
    fn new(count: u32) -> Self {
        let slots = SlotPool {
            stack: free::FreeStack::new(),
            next_free_slots: (0..count).map(|_| AtomicU32::new(0)).collect(),
            is_slot_taken: (0..count).map(|_| AtomicBool::new(false)).collect(),
        };
        (0..count).for_each(|slot| slots.stack.push(slot, |n| &slots.next_free_slots[n as usize]));
        slots
    }

    fn take(&self) -> Option<u32> {
        let slot = self.stack.pop(|n| &self.next_free_slots[n as usize])?;
        let held = self.is_slot_taken[slot as usize].swap(true, Ordering::Relaxed);
        assert!(!held, "slot {slot} has two holders");
        Some(slot)
    }

    fn release(&self, slot: u32) {
        self.is_slot_taken[slot as usize].store(false, Ordering::Relaxed);
        self.stack.push(slot, |n| &self.next_free_slots[n as usize]);
    }
}

/// Two threads take and release slots. No slot is ever held twice, and none is lost.
///
/// This covers the ABA problem: one thread reads that A is on top of the stack with B below it. The
/// other thread takes A and B, and releases A. The first thread must not then make B the top.
#[test]
fn a_slot_is_never_held_by_two_threads_or_lost() {
    const SLOTS: u32 = 2;
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(|| {
        let slots = loom::sync::Arc::new(SlotPool::new(SLOTS));
        let other = loom::sync::Arc::clone(&slots);
        let thread = loom::thread::spawn(move || {
            let first = other.take();
            let second = other.take();
            first.into_iter().for_each(|slot| other.release(slot));
            second.into_iter().for_each(|slot| other.release(slot));
        });
        let first = slots.take();
        let second = slots.take();
        first.into_iter().chain(second).for_each(|slot| slots.release(slot));
        thread.join().unwrap();
        let left = std::iter::from_fn(|| slots.take()).count();
        assert_eq!(left, SLOTS as usize, "a slot was lost");
    });
}

/// Models a race of `ReplyTable::start_call` with `ReplyTable::fail_all`: the request must be
/// either refused or failed.
#[test]
fn a_call_that_grows_the_reply_slab_during_a_close_is_not_left_waiting() {
    loom::model(|| {
        let slab = slab::Slab::<sync::Mutex<bool>>::new(1);
        slab.take_free_slot().unwrap();
        let table = Arc::new((slab, AtomicBool::new(false)));
        let other = Arc::clone(&table);
        let caller = loom::thread::spawn(move || {
            let (slab, closed) = &*other;
            let mut is_waiting = slab.get(slab.take_free_slot().unwrap()).lock().unwrap();
            *is_waiting = !closed.load(Ordering::Relaxed);
        });
        let (slab, closed) = &*table;
        closed.store(true, Ordering::Relaxed);
        slab.iter().for_each(|is_waiting| *is_waiting.lock().unwrap() = false);
        caller.join().unwrap();
        assert!(slab.iter().all(|is_waiting| !*is_waiting.lock().unwrap()), "a caller hangs");
    });
}
