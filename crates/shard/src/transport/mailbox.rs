//! A shard's mailbox: a bounded queue that any thread pushes into and one shard drains in runs.
//!
//! Order: what one thread pushed arrives in the order of its pushes. A push never waits: a full
//! queue gives the message back. The wake rule is [`crate::transport::wake`]'s.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crossbeam_channel as channel;

use crate::transport::wake::SleepState;

/// A mailbox for at most `depth` messages (at least 1), allocated here and now.
pub(crate) fn mailbox<T>(depth: usize) -> (Sender<T>, Receiver<T>) {
    let (push, pop) = channel::bounded(depth.max(1));
    let sleep_state = Arc::new(SleepState::new());
    (
        Sender { queue: push, sleep_state: Arc::clone(&sleep_state) },
        Receiver { queue: pop, sleep_state },
    )
}

/// A push that did not happen; the message comes back.
#[derive(Debug)]
pub(crate) enum SendError<T> {
    /// The mailbox is full.
    Full(T),
    /// The receiver is gone.
    Closed(T),
}

/// The senders' side.
pub(crate) struct Sender<T> {
    queue: channel::Sender<T>,
    sleep_state: Arc<SleepState>,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender { queue: self.queue.clone(), sleep_state: Arc::clone(&self.sleep_state) }
    }
}

impl<T> Sender<T> {
    /// Pushes `message` and wakes the receiver if it sleeps. Never waits.
    pub(crate) fn try_send(&self, message: T) -> Result<(), SendError<T>> {
        match self.queue.try_send(message) {
            Ok(()) => {
                self.sleep_state.notify();
                Ok(())
            }
            Err(channel::TrySendError::Full(message)) => Err(SendError::Full(message)),
            Err(channel::TrySendError::Disconnected(message)) => Err(SendError::Closed(message)),
        }
    }

    /// True where a push would very likely be refused now. Saves the work that precedes a push.
    pub(crate) fn is_full(&self) -> bool {
        self.queue.is_full()
    }

    pub(crate) fn free_capacity(&self) -> usize {
        self.queue.capacity().unwrap_or(usize::MAX).saturating_sub(self.len())
    }

    /// Messages that wait.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
}

/// The shard's side. What waits when it is dropped stays in the queue until the last sender is
/// dropped too, so whoever drops it drains it first.
pub(crate) struct Receiver<T> {
    queue: channel::Receiver<T>,
    sleep_state: Arc<SleepState>,
}

impl<T> Receiver<T> {
    /// The next message, if one is there.
    pub(crate) fn pop(&self) -> Option<T> {
        self.queue.try_recv().ok()
    }

    /// True where no message waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The receiver's sleep, for others who wake it.
    pub(crate) fn sleep_state(&self) -> Arc<SleepState> {
        Arc::clone(&self.sleep_state)
    }

    /// Ends when a message waits or `done` says true. Only pushes wake: `done` may become true only
    /// by a message that someone else on this thread popped, or by one who notifies the receiver's
    /// sleep behind it. One task at a time may await this: the mailbox has one waker. Cancel-safe.
    pub(crate) async fn ready_or(&self, done: impl Fn() -> bool) {
        let Receiver { queue, sleep_state } = self;
        poll_fn(|cx| {
            let is_ready = || !queue.is_empty() || done();
            if !is_ready() {
                sleep_state.prepare_to_sleep(cx.waker());
                if !is_ready() {
                    return Poll::Pending;
                }
            }
            sleep_state.mark_awake();
            Poll::Ready(())
        })
        .await;
    }
}

#[cfg(test)]
mod tests;
