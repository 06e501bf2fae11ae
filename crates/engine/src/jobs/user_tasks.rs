//! Sends the embedder's code to a shard, and cancels it at shutdown.
//!
//! Other threads push jobs into a [`JobQueue`], and the shard pops them. [`UserTasks`] is local to
//! the shard, and tracks the tasks that came from that queue or were spawned by other user tasks.
//! When the shard has closed, these tasks are dropped on its thread, before its executor is
//! destroyed.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};

use corelog_io::task::{BoxFuture, boxed};

use crate::jobs::run::{CancellableReply, ReplySlot};

/// The maximum number of queued jobs per shard. Further jobs are rejected with `Busy`.
const QUEUED_JOBS_MAX: usize = 1024;

/// A closure that is called on the shard with its context `C`. The returned future runs on that
/// shard.
pub(crate) type Job<C> = Box<dyn FnOnce(C) -> UserTask + Send>;
/// The future of a user task.
pub(crate) type UserTask = Pin<Box<dyn Future<Output = ()>>>;

/// A bounded queue through which other threads send jobs to one shard.
pub(crate) struct JobQueue<C> {
    state: Mutex<JobQueueState<C>>,
}

impl<C> Default for JobQueue<C> {
    fn default() -> Self {
        let state = JobQueueState {
            jobs: VecDeque::new(),
            waker: None,
            closed: false,
            reply_slots: Vec::new(),
            reply_slots_prune_threshold: 0,
        };
        JobQueue { state: Mutex::new(state) }
    }
}

struct JobQueueState<C> {
    jobs: VecDeque<Job<C>>,
    waker: Option<Waker>,
    closed: bool,
    /// The reply slots of submitted jobs. Dead references are pruned when the length reaches
    /// `reply_slots_prune_threshold`.
    reply_slots: Vec<Weak<dyn CancellableReply>>,
    reply_slots_prune_threshold: usize,
}

impl<C> JobQueueState<C> {
    fn register_reply(&mut self, reply: Weak<dyn CancellableReply>) {
        if self.reply_slots.len() >= self.reply_slots_prune_threshold {
            self.reply_slots.retain(|reply| reply.strong_count() > 0);
            self.reply_slots_prune_threshold = (2 * self.reply_slots.len()).max(64);
        }
        self.reply_slots.push(reply);
    }
}

/// The reason why a job was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EnqueueError {
    Full,
    Closed,
}

impl<C> JobQueue<C> {
    /// Queues a job. Never waits.
    pub(crate) fn push(&self, job: Job<C>) -> Result<(), EnqueueError> {
        let mut state = self.lock();
        if state.closed {
            return Err(EnqueueError::Closed);
        }
        if state.jobs.len() >= QUEUED_JOBS_MAX {
            return Err(EnqueueError::Full);
        }
        state.jobs.push_back(job);
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// As [`JobQueue::push`], for a job that sends its result to `reply`.
    /// [`JobQueue::close_and_cancel`] wakes the caller that waits for that result.
    pub(crate) fn push_with_reply<T: Send + 'static>(
        &self,
        job: Job<C>,
        reply: &Arc<ReplySlot<T>>,
    ) -> Result<(), EnqueueError> {
        // Register the reply first, because the shard may stop at any time after the job is queued.
        let weak = Arc::downgrade(reply);
        self.lock().register_reply(weak);
        self.push(job)
    }

    /// Returns the next job, or `None` once the queue is closed. Only one task at a time may await
    /// this.
    pub(crate) async fn next(&self) -> Option<Job<C>> {
        poll_fn(|cx| {
            let mut state = self.lock();
            if let Some(job) = state.jobs.pop_front() {
                return Poll::Ready(Some(job));
            }
            if state.closed {
                return Poll::Ready(None);
            }
            let old = state.waker.replace(cx.waker().clone());
            drop(state);
            drop(old);
            Poll::Pending
        })
        .await
    }

    /// Rejects further jobs and drops the queued ones. May be called repeatedly, from any thread.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        let jobs = std::mem::take(&mut state.jobs);
        let waker = state.waker.take();
        drop(state);
        drop(jobs);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Closes the queue and cancels the replies of all unfinished jobs, for a shard that has
    /// stopped or died without dropping them. May be called repeatedly, from any thread.
    pub(crate) fn close_and_cancel(&self) {
        self.close();
        let replies = std::mem::take(&mut self.lock().reply_slots);
        replies.iter().filter_map(Weak::upgrade).for_each(|reply| reply.cancel());
    }

    fn lock(&self) -> MutexGuard<'_, JobQueueState<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The embedder's tasks on one shard. Cheap to clone; local to the shard's thread.
#[derive(Clone, Default)]
pub(crate) struct UserTasks {
    registry: Rc<TaskRegistry>,
}

#[derive(Default)]
struct TaskRegistry {
    closed: Cell<bool>,
    /// The waker of each live task, indexed by the task's slot.
    slots: RefCell<Vec<Option<Waker>>>,
    free_slots: RefCell<Vec<usize>>,
    shutdown_waker: RefCell<Option<Waker>>,
}

impl UserTasks {
    /// Wraps `task` so that [`UserTasks::cancel_all`] cancels it. A panic while polling propagates,
    /// for the spawner to catch. A panic while dropping the cancelled task is caught here.
    pub(crate) fn make_cancellable<F>(&self, task: F) -> impl Future<Output = ()> + use<F>
    where
        F: Future<Output = ()> + 'static,
    {
        self.make_boxed_cancellable(boxed(task))
    }

    fn make_boxed_cancellable(
        &self,
        task: BoxFuture<'static, ()>,
    ) -> impl Future<Output = ()> + use<> {
        let registration = TaskRegistration {
            registry: Rc::clone(&self.registry),
            registry_slot_index: self.registry.allocate_slot(),
        };
        let mut task = Some(task);
        async move {
            poll_fn(|cx| {
                if registration.registry.closed.get() {
                    let task = task.take();
                    let _ = catch_unwind(AssertUnwindSafe(|| drop(task)));
                    return Poll::Ready(());
                }
                registration.registry.store_waker(registration.registry_slot_index, cx.waker());
                task.as_mut().map_or(Poll::Ready(()), |task| task.as_mut().poll(cx))
            })
            .await;
            drop(registration);
        }
    }

    /// Cancels all tasks and waits until they have been dropped. Tasks that are added later end
    /// immediately.
    pub(crate) async fn cancel_all(&self) {
        self.registry.closed.set(true);
        let wakers = Vec::from_iter(self.registry.slots.borrow_mut().iter_mut().map(Option::take));
        wakers.into_iter().flatten().for_each(Waker::wake);
        poll_fn(|cx| {
            if self.registry.is_empty() {
                return Poll::Ready(());
            }
            self.registry.shutdown_waker.replace(Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}

impl TaskRegistry {
    fn allocate_slot(&self) -> usize {
        let mut slots = self.slots.borrow_mut();
        self.free_slots.borrow_mut().pop().unwrap_or_else(|| {
            slots.push(None);
            slots.len() - 1
        })
    }

    fn is_empty(&self) -> bool {
        self.slots.borrow().len() == self.free_slots.borrow().len()
    }

    fn store_waker(&self, slot: usize, waker: &Waker) {
        self.slots.borrow_mut()[slot].get_or_insert_with(|| waker.clone()).clone_from(waker);
    }
}

/// A task's entry in the registry. Dropping it frees the task's slot.
struct TaskRegistration {
    registry: Rc<TaskRegistry>,
    registry_slot_index: usize,
}

impl Drop for TaskRegistration {
    fn drop(&mut self) {
        let waker = self.registry.slots.borrow_mut()[self.registry_slot_index].take();
        self.registry.free_slots.borrow_mut().push(self.registry_slot_index);
        drop(waker);
        if self.registry.is_empty() {
            let waiter = self.registry.shutdown_waker.take();
            waiter.into_iter().for_each(Waker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    fn poll_once<T>(future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn cancel_all_drops_every_task_and_prevents_new_ones() {
        let user_tasks = UserTasks::default();
        let held = Rc::new(());
        let inside = Rc::clone(&held);
        let mut task = pin!(user_tasks.make_cancellable(async move {
            std::future::pending::<()>().await;
            drop(inside);
        }));
        let mut done = pin!(user_tasks.make_cancellable(async {}));
        assert!(poll_once(done.as_mut()).is_ready());
        assert!(poll_once(task.as_mut()).is_pending());
        let other = user_tasks.clone();
        let mut cancel = pin!(other.cancel_all());
        assert!(poll_once(cancel.as_mut()).is_pending(), "a task is still here");
        assert!(poll_once(task.as_mut()).is_ready());
        assert_eq!(Rc::strong_count(&held), 1, "what it owned is dropped");
        assert!(poll_once(cancel.as_mut()).is_ready());
        let mut late = pin!(user_tasks.make_cancellable(async { panic!("it must not run") }));
        assert!(poll_once(late.as_mut()).is_ready());
    }

    #[test]
    fn a_task_dropped_before_its_first_poll_is_unregistered() {
        let user_tasks = UserTasks::default();
        drop(user_tasks.make_cancellable(async {}));
        assert!(poll_once(pin!(user_tasks.cancel_all())).is_ready());
    }

    #[test]
    fn the_slots_of_finished_tasks_are_reused() {
        let user_tasks = UserTasks::default();
        for _ in 0..100 {
            assert!(poll_once(pin!(user_tasks.make_cancellable(async {}))).is_ready());
        }
        assert_eq!(user_tasks.registry.slots.borrow().len(), 1);
    }

    #[test]
    fn the_queue_accepts_jobs_until_it_is_full_or_closed() {
        let queue = JobQueue::default();
        let job = || -> Job<()> { Box::new(|_| Box::pin(async {})) };
        for _ in 0..QUEUED_JOBS_MAX {
            queue.push(job()).unwrap();
        }
        assert_eq!(queue.push(job()), Err(EnqueueError::Full));
        assert!(matches!(poll_once(pin!(queue.next())), Poll::Ready(Some(_))));
        queue.close();
        assert_eq!(queue.push(job()), Err(EnqueueError::Closed));
        assert!(matches!(poll_once(pin!(queue.next())), Poll::Ready(None)));
    }

    #[test]
    fn cancelling_the_queue_fails_the_reply_of_a_leaked_job() {
        let queue = JobQueue::default();
        let job = || -> Job<()> { Box::new(|_| Box::pin(async {})) };
        let (done, reply) = oneshot::channel::<u8>();
        let slot = ReplySlot::new(done);
        queue.push_with_reply(job(), &slot).unwrap();
        std::mem::forget(poll_once(pin!(queue.next())));
        queue.close_and_cancel();
        assert!(reply.recv().is_err());
        drop(slot);
        // The reply slots of dropped jobs are pruned.
        let queue = JobQueue::default();
        for _ in 0..1_000 {
            queue.push_with_reply(job(), &ReplySlot::new(oneshot::channel::<u8>().0)).unwrap();
            drop(poll_once(pin!(queue.next())));
        }
        assert!(queue.lock().reply_slots.len() <= 64);
    }
}
