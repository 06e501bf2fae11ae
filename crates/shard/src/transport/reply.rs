//! Carries responses back to callers, through a table of slots that is independent of any executor.
//!
//! A request carries a [`ReplySender`] and its caller holds a [`Call`]; both refer to the same
//! slot. The slot, not the request, stores the caller's waker and its permit.
//! [`ReplyTable::fail_all`] can therefore complete every call even if the shard's executor died, or
//! was leaked, while it held the requests.
//!
//! | slot state | the shard responds | the caller drops its call | `fail_all` |
//! | --- | --- | --- | --- |
//! | waiting | completed, caller woken | dropped by caller; shard notified if `notify_on_cancel` | completed with `Closed`, caller woken |
//! | dropped by caller | free | | permit released |
//! | completed | no change (only after `fail_all`) | free | |
//!
//! A slot becomes free only when both sides are done with it. No slot is allocated after
//! `fail_all`, so a late response cannot reach the wrong caller.

use std::fmt;
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};

use crate::error::Unavailable;
use crate::thread::{ShardThread, block_on};
use crate::transport::budget::{Budget, ClientBudgetAndShardIndex, Permit};
use crate::transport::current::Waiter;
use crate::transport::polling::BusyPollState;
use crate::transport::slab::Slab;

/// The reply slots for one kind of request to one shard. The alignment avoids false sharing with
/// the `Arc`'s reference count.
#[repr(align(128))]
pub(crate) struct ReplyTable<V, E> {
    slab: Slab<Slot<V, E>>,
    /// Set if a blocking caller may busy-poll before it sleeps.
    pub(crate) busy_poll: OnceLock<Arc<BusyPollState>>,
    budget: Arc<Budget>,
    closed: AtomicBool,
    /// Called with the slot number when a caller drops a call that has `notify_on_cancel` set.
    on_cancel: Option<CancelCallback>,
}

/// A callback that receives the slot number of a cancelled call.
pub(crate) type CancelCallback = Box<dyn Fn(u32) + Send + Sync>;

/// Receives the error of a [detached](Call::detach) call.
type ErrorCallback<E> = Box<dyn FnOnce(E) + Send + Sync>;

/// The two ends of a slot: the caller's and the shard's.
pub(crate) struct CallAndReply<V, E: From<Unavailable>> {
    pub(crate) call: Call<V, E>,
    pub(crate) reply: ReplySender<V, E>,
}

struct Slot<V, E> {
    state: Mutex<SlotState<V, E>>,
    /// Set when the response has arrived. A busy-polling caller reads this flag instead of
    /// contending for the lock on `state`.
    is_completed: AtomicBool,
}

impl<V, E> Default for Slot<V, E> {
    fn default() -> Self {
        Slot { state: Mutex::default(), is_completed: AtomicBool::new(false) }
    }
}

/// The state of a reply slot. Its mutex is held only to move values. No external code (a waker, or
/// a value's destructor) runs under it, so a shard never waits for more than a few instructions.
#[derive(Default)]
enum SlotState<V, E> {
    #[default]
    Free,
    Waiting {
        waiter: Option<Waiter>,
        permit: Permit,
        /// Whether the shard is to be notified if the caller drops the call.
        notify_on_cancel: bool,
    },
    DroppedByCaller {
        permit: Permit,
        on_error: Option<ErrorCallback<E>>,
    },
    Completed(Result<V, E>),
}

/// All reply tables of one shard. A table can only be created here, so none is left out when the
/// shard closes. Requests use their table directly, and never this list.
#[derive(Default)]
pub(crate) struct ReplyTables(Vec<Arc<dyn AnyReplyTable>>);

/// The operations that close a [`ReplyTable`], whatever its types.
trait AnyReplyTable: Send + Sync {
    fn refuse_new_calls(&self);
    fn fail_all(&self);
}

impl<V: Send, E: From<Unavailable> + Send> AnyReplyTable for ReplyTable<V, E> {
    fn refuse_new_calls(&self) {
        ReplyTable::refuse_new_calls(self);
    }

    fn fail_all(&self) {
        ReplyTable::fail_all(self);
    }
}

impl ReplyTables {
    /// Adds a table for at most `requests` requests in flight, of any size.
    pub(crate) fn add<V: Send + 'static, E: From<Unavailable> + Send + 'static>(
        &mut self,
        requests: usize,
    ) -> Arc<ReplyTable<V, E>> {
        self.add_with(requests, usize::MAX, None)
    }

    /// As [`ReplyTables::add`], with a limit on the total `bytes` in flight and a callback for
    /// cancelled calls.
    pub(crate) fn add_with<V: Send + 'static, E: From<Unavailable> + Send + 'static>(
        &mut self,
        requests: usize,
        bytes: usize,
        on_cancel: Option<CancelCallback>,
    ) -> Arc<ReplyTable<V, E>> {
        let table = ReplyTable::new(requests, bytes, on_cancel);
        self.0.push(table.clone());
        table
    }

    /// Calls [`ReplyTable::refuse_new_calls`] on every table.
    pub(crate) fn refuse_new_calls(&self) {
        self.0.iter().for_each(|table| table.refuse_new_calls());
    }

    /// Calls [`ReplyTable::fail_all`] on every table.
    pub(crate) fn fail_all(&self) {
        self.0.iter().for_each(|table| table.fail_all());
    }
}

impl<V, E: From<Unavailable>> ReplyTable<V, E> {
    fn new(requests: usize, bytes: usize, on_cancel: Option<CancelCallback>) -> Arc<Self> {
        Arc::new(ReplyTable {
            slab: Slab::new(requests),
            busy_poll: OnceLock::new(),
            budget: Arc::new(Budget::new(requests, bytes)),
            closed: AtomicBool::new(false),
            on_cancel,
        })
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Acquires capacity for a request of `bytes` bytes, or fails with `Busy` or `Closed`.
    pub(crate) fn try_acquire_permit(
        &self,
        client: Option<ClientBudgetAndShardIndex<'_>>,
        bytes: usize,
    ) -> Result<Permit, Unavailable> {
        if self.closed.load(Ordering::Relaxed) {
            return Err(Unavailable::Closed);
        }
        Permit::take(&self.budget, client, bytes).ok_or(Unavailable::Busy)
    }

    /// Allocates a slot and returns its two ends.
    pub(crate) fn start_call(
        self: &Arc<Self>,
        permit: Permit,
    ) -> Result<CallAndReply<V, E>, Unavailable> {
        self.start_call_in_slot(self.allocate_slot().ok_or(Unavailable::Busy)?, permit)
    }

    /// Allocates a slot for [`ReplyTable::start_call_in_slot`]. Returns `None` while callers keep
    /// too many unread responses.
    pub(crate) fn allocate_slot(&self) -> Option<u32> {
        self.slab.take_free_slot()
    }

    pub(crate) fn start_call_in_slot(
        self: &Arc<Self>,
        slot: u32,
        permit: Permit,
    ) -> Result<CallAndReply<V, E>, Unavailable> {
        {
            let mut state = self.lock(slot);
            // `fail_all` sets `closed` and then locks each slot. Checking under the slot's lock
            // therefore ensures that the call is either refused here or failed by `fail_all`.
            if self.closed.load(Ordering::Relaxed) {
                // The slot need not be freed, because a closed table never uses it again.
                return Err(Unavailable::Closed);
            }
            *state = SlotState::Waiting { waiter: None, permit, notify_on_cancel: false };
            self.slab.get(slot).is_completed.store(false, Ordering::Relaxed);
        }
        let caller_slot = ReplyReceiver { table: Arc::clone(self), slot, on_error: None };
        let reply = ReplySender { table: Arc::clone(self), slot, sent: false };
        let call =
            Call { state: CallState::Waiting(caller_slot), batch_to_free_on_caller_thread: None };
        Ok(CallAndReply { call, reply })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Refuses new calls from now on. Calls in flight still complete.
    fn refuse_new_calls(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    /// Fails all pending and future calls with `Closed`. Callable from any thread, any number of
    /// times.
    fn fail_all(&self) {
        self.refuse_new_calls();
        for slot in self.slab.iter() {
            let mut state = slot.state.lock().unwrap_or_else(PoisonError::into_inner);
            match mem::take(&mut *state) {
                SlotState::Waiting { waiter, permit, .. } => {
                    *state = SlotState::Completed(Err(Unavailable::Closed.into()));
                    drop(state);
                    drop(permit);
                    wake(waiter);
                }
                SlotState::DroppedByCaller { permit, on_error } => {
                    drop(state);
                    drop(permit);
                    on_error.into_iter().for_each(|report| report(Unavailable::Closed.into()));
                }
                other => *state = other,
            }
        }
    }
}

impl<V, E> ReplyTable<V, E> {
    fn lock(&self, slot: u32) -> MutexGuard<'_, SlotState<V, E>> {
        self.slab.get(slot).state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn free_slot(&self, slot: u32) {
        self.slab.release(slot);
        self.budget.waiters.wake_first();
    }

    fn complete(&self, slot: u32, result: Result<V, E>) {
        let mut state = self.lock(slot);
        match mem::take(&mut *state) {
            SlotState::Waiting { waiter, mut permit, .. } => {
                *state = SlotState::Completed(result);
                // Release the capacity first, so that a caller that sees the response can send its
                // next request.
                permit.release();
                self.slab.get(slot).is_completed.store(true, Ordering::Relaxed);
                drop(state);
                drop(permit);
                wake(waiter);
            }
            SlotState::DroppedByCaller { permit, on_error } => {
                drop(state);
                if let (Some(report), Err(error)) = (on_error, result) {
                    report(error);
                }
                drop(permit);
                self.free_slot(slot);
            }
            // `fail_all` has already completed this slot. The table is closed, so the slot is not
            // reused.
            other => *state = other,
        }
    }
}

fn wake(waiter: Option<Waiter>) {
    waiter.into_iter().for_each(Waiter::wake);
}

/// The shard's end of a slot. If it is dropped without a response, the call fails with `Closed`.
pub(crate) struct ReplySender<V, E: From<Unavailable>> {
    table: Arc<ReplyTable<V, E>>,
    slot: u32,
    sent: bool,
}

impl<V, E: From<Unavailable>> ReplySender<V, E> {
    /// Completes the call with `result` and wakes the caller.
    pub(crate) fn send(mut self, result: Result<V, E>) {
        self.sent = true;
        self.table.complete(self.slot, result);
    }

    /// The slot's number, which is unique among the pending requests of one kind to one shard.
    pub(crate) fn slot(&self) -> u32 {
        self.slot
    }

    /// Whether the caller no longer waits for the response. If it still waits, this also arranges
    /// for the table's cancel callback to run when the call is dropped.
    pub(crate) fn is_cancelled(&self) -> bool {
        match &mut *self.table.lock(self.slot) {
            SlotState::Waiting { notify_on_cancel, .. } => {
                *notify_on_cancel = true;
                false
            }
            _ => true,
        }
    }
}

impl<V, E: From<Unavailable>> Drop for ReplySender<V, E> {
    fn drop(&mut self) {
        if !self.sent {
            self.table.complete(self.slot, Err(Unavailable::Closed.into()));
        }
    }
}

/// The future of a request: `.await` it on any runtime, or block with [`wait`](Call::wait).
///
/// The request was queued, or rejected, when the call was made, not when this is first polled.
/// Dropping it discards the result but does not cancel the request: an append may still be stored.
#[must_use = "the request is already queued; await this or call `wait` for its result"]
pub struct Call<V, E> {
    state: CallState<V, E>,
    /// A reference to a small batch, kept so that the caller's thread frees it. Freeing it on the
    /// shard would contend for the allocator's lock.
    pub(crate) batch_to_free_on_caller_thread: Option<bytes::Bytes>,
}

enum CallState<V, E> {
    /// The request was rejected without being queued.
    Refused(E),
    Waiting(ReplyReceiver<V, E>),
    Done,
}

impl<V, E> Call<V, E> {
    pub(crate) fn refused(error: E) -> Self {
        Call { state: CallState::Refused(error), batch_to_free_on_caller_thread: None }
    }

    /// Drops the call, and passes its error to `on_error` if it has failed or fails later. That may
    /// happen on a shard's thread, so `on_error` must not block.
    pub fn detach(self, on_error: impl FnOnce(E) + Send + Sync + 'static) {
        match self.state {
            CallState::Refused(error) => on_error(error),
            CallState::Waiting(mut receiver) => receiver.on_error = Some(Box::new(on_error)),
            CallState::Done => {}
        }
    }

    /// Returns the error if the request was rejected without being queued. Awaiting the call then
    /// returns the same error immediately.
    pub fn refusal(&self) -> Option<&E> {
        match &self.state {
            CallState::Refused(error) => Some(error),
            _ => None,
        }
    }
}

impl<V, E: From<Unavailable>> Call<V, E> {
    /// Blocks until the request completes.
    ///
    /// # Errors
    /// The errors of the request, or `OnShard` if called on a shard's thread. `OnShard` does not
    /// cancel the request.
    pub fn wait(self) -> Result<V, E> {
        if self.refusal().is_none() && ShardThread::is_current() {
            return Err(Unavailable::OnShard.into());
        }
        if let CallState::Waiting(ReplyReceiver { table: replies, slot, .. }) = &self.state
            && let Some(polling) = replies.busy_poll.get()
        {
            let flag = &replies.slab.get(*slot).is_completed;
            // Busy-poll only if no other request is in flight. Otherwise sleeping is cheap enough,
            // because the cost of one wake-up is spread over several responses.
            if !flag.load(Ordering::Relaxed) && replies.budget.in_flight().requests <= 1 {
                polling.busy_poll_for_response(|| flag.load(Ordering::Relaxed));
            }
        }
        block_on(self)
    }
}

// Nothing in a call is self-referential.
impl<V, E> Unpin for Call<V, E> {}

impl<V, E> Future for Call<V, E> {
    type Output = Result<V, E>;

    /// # Panics
    /// If it is polled again after it has completed.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<V, E>> {
        match mem::replace(&mut self.state, CallState::Done) {
            CallState::Refused(error) => Poll::Ready(Err(error)),
            CallState::Waiting(caller_slot) => match caller_slot.poll(cx) {
                Ok(result) => Poll::Ready(result),
                Err(caller_slot) => {
                    self.state = CallState::Waiting(caller_slot);
                    Poll::Pending
                }
            },
            CallState::Done => panic!("a call was polled after it had answered"),
        }
    }
}

impl<V, E: fmt::Debug> fmt::Debug for Call<V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.state {
            CallState::Refused(error) => f.debug_tuple("Call::Refused").field(error).finish(),
            CallState::Waiting(caller_slot) => {
                f.debug_tuple("Call::Waiting").field(&caller_slot.slot).finish()
            }
            CallState::Done => f.write_str("Call::Done"),
        }
    }
}

/// The caller's end of a reply slot. Dropping it frees the slot. If the response is still pending,
/// the shard frees the slot instead when it responds.
struct ReplyReceiver<V, E> {
    table: Arc<ReplyTable<V, E>>,
    slot: u32,
    /// Set only just before the receiver is dropped.
    on_error: Option<ErrorCallback<E>>,
}

impl<V, E> ReplyReceiver<V, E> {
    /// Returns the response if it has arrived. Otherwise registers the waker of `cx` and returns
    /// `Err(self)`.
    fn poll(self, cx: &Context<'_>) -> Result<Result<V, E>, Self> {
        let new_waiter = Waiter::new(cx.waker().clone());
        let mut state = self.table.lock(self.slot);
        match mem::take(&mut *state) {
            SlotState::Waiting { waiter: old, permit, notify_on_cancel } => {
                *state = SlotState::Waiting { waiter: Some(new_waiter), permit, notify_on_cancel };
                drop(state);
                drop(old);
                Err(self)
            }
            SlotState::Completed(result) => {
                drop(state);
                // The state is now `Free`. Dropping `self` returns the slot to the slab.
                Ok(result)
            }
            SlotState::Free | SlotState::DroppedByCaller { .. } => {
                unreachable!("the receiver still owns the slot")
            }
        }
    }
}

impl<V, E> Drop for ReplyReceiver<V, E> {
    fn drop(&mut self) {
        let on_error = self.on_error.take();
        let mut state = self.table.lock(self.slot);
        match mem::take(&mut *state) {
            SlotState::Waiting { waiter, permit, notify_on_cancel } => {
                *state = SlotState::DroppedByCaller { permit, on_error };
                drop(state);
                drop(waiter);
                if let (true, Some(on_cancel)) = (notify_on_cancel, &self.table.on_cancel) {
                    on_cancel(self.slot);
                }
            }
            SlotState::Completed(unread) => {
                drop(state);
                self.table.free_slot(self.slot);
                if let (Some(report), Err(error)) = (on_error, unread) {
                    report(error);
                }
            }
            // `poll` has already taken the response.
            SlotState::Free => {
                drop(state);
                self.table.free_slot(self.slot);
            }
            SlotState::DroppedByCaller { .. } => unreachable!("the receiver is dropped only once"),
        }
    }
}

#[cfg(test)]
mod tests;
