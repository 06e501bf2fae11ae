//! A shard's mailbox: a bounded queue that any thread pushes into and one shard drains.
//!
//! Messages from one thread arrive in the order in which it pushed them. A push never waits: if the
//! queue is full, the message is returned. See [`crate::transport::wake`] for the wake-up protocol.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crossbeam_channel as channel;

use crate::transport::wake::SleepState;

/// Creates a mailbox for at most `depth` messages (at least 1). All its memory is allocated up
/// front.
pub(crate) fn mailbox<T>(depth: usize) -> (Sender<T>, Receiver<T>) {
    let (push, pop) = channel::bounded(depth.max(1));
    let sleep_state = Arc::new(SleepState::new());
    (
        Sender { queue: push, sleep_state: Arc::clone(&sleep_state) },
        Receiver { queue: pop, sleep_state },
    )
}

/// Why a push failed. Each variant returns the message.
#[derive(Debug)]
pub(crate) enum SendError<T> {
    /// The mailbox is full.
    Full(T),
    /// The receiver is gone.
    Closed(T),
}

/// The sending side of a mailbox.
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
                self.sleep_state.wake_if_sleeping();
                Ok(())
            }
            Err(channel::TrySendError::Full(message)) => Err(SendError::Full(message)),
            Err(channel::TrySendError::Disconnected(message)) => Err(SendError::Closed(message)),
        }
    }

    /// Whether a push would very likely be refused now. Callers use it to avoid preparing a message
    /// in vain.
    pub(crate) fn is_full(&self) -> bool {
        self.queue.is_full()
    }

    pub(crate) fn free_capacity(&self) -> usize {
        self.queue.capacity().unwrap_or(usize::MAX).saturating_sub(self.len())
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
}

/// The shard's side of a mailbox. Drain it before dropping it, because queued messages are
/// otherwise kept until the last sender is dropped.
pub(crate) struct Receiver<T> {
    queue: channel::Receiver<T>,
    sleep_state: Arc<SleepState>,
}

impl<T> Receiver<T> {
    pub(crate) fn pop(&self) -> Option<T> {
        self.queue.try_recv().ok()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The receiver's sleep state, through which other event sources can wake it.
    pub(crate) fn sleep_state(&self) -> Arc<SleepState> {
        Arc::clone(&self.sleep_state)
    }

    /// Completes when a message is queued or `done` returns true. Cancel-safe.
    ///
    /// The waiting task is not woken merely because `done` becomes true. Code that makes it true
    /// must therefore call `SleepState::wake_if_sleeping`, unless that code is handling a message
    /// from this mailbox, whose sender has already done so. Only one task at a time may await this,
    /// because the mailbox stores one waker.
    pub(crate) async fn wait_for_message_or(&self, done: impl Fn() -> bool) {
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
