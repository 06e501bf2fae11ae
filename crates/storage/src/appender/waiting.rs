//! Who waits for what: appends not yet stamped, and stamped ones whose bytes are on their way.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::batch::{Ack, AdmittedBatch, Answer, Appended};
use crate::error::AppendError;
use crate::signal::Promise;

/// Work in the order in which it was called.
pub(crate) enum PendingRequest<A> {
    Append {
        batch: AdmittedBatch,
        ack: Ack,
        responder: A,
    },
    /// Everything before it must reach `ack`.
    Flush {
        ack: Ack,
        waiter: Waiter<A>,
    },
    /// Everything before it must be durable, and nothing comes after it.
    Close,
}

/// One who is answered when a watermark reaches `end_offset`.
pub(crate) enum Waiter<A> {
    Append(A, Appended),
    /// A conditional append that found the log ending at this offset.
    Conflict(A, u64),
    Flush(Promise<Result<(), AppendError>>),
}

/// An answer that is due. Given outside of every borrow of the partition's state.
pub(crate) enum ReadyResponse<A> {
    Append(A, Result<Appended, AppendError>),
    Flush(Promise<Result<(), AppendError>>, Result<(), AppendError>),
}

impl<A: Answer> ReadyResponse<A> {
    /// An append that has failed. A conflict is a result, not a failure.
    pub(crate) fn is_refused_append(&self) -> bool {
        matches!(self, ReadyResponse::Append(_, Err(error)) if !matches!(error, AppendError::Conflict(_)))
    }

    pub(crate) fn send(self) {
        match self {
            ReadyResponse::Append(responder, result) => responder.answer(result),
            ReadyResponse::Flush(promise, result) => promise.resolve(result),
        }
    }
}

impl<A> Waiter<A> {
    pub(crate) fn into_response(self) -> ReadyResponse<A> {
        match self {
            Waiter::Append(responder, appended) => ReadyResponse::Append(responder, Ok(appended)),
            Waiter::Conflict(responder, end) => {
                ReadyResponse::Append(responder, Err(AppendError::Conflict(end)))
            }
            Waiter::Flush(promise) => ReadyResponse::Flush(promise, Ok(())),
        }
    }

    pub(crate) fn into_error_response(self, error: AppendError) -> ReadyResponse<A> {
        match self {
            Waiter::Append(responder, _) | Waiter::Conflict(responder, _) => {
                ReadyResponse::Append(responder, Err(error))
            }
            Waiter::Flush(promise) => ReadyResponse::Flush(promise, Err(error)),
        }
    }
}

impl<A> PendingRequest<A> {
    /// The refusal of work that was not begun; a close needs none.
    pub(crate) fn into_error_response(self, error: AppendError) -> Option<ReadyResponse<A>> {
        match self {
            PendingRequest::Append { responder, .. } => {
                Some(ReadyResponse::Append(responder, Err(error)))
            }
            PendingRequest::Flush { waiter, .. } => Some(waiter.into_error_response(error)),
            PendingRequest::Close => None,
        }
    }
}

/// Stamped appends and flushes, in offset order for each watermark.
pub(crate) struct WaitQueues<A> {
    written: VecDeque<(u64, Waiter<A>)>,
    durable: VecDeque<(u64, Waiter<A>)>,
}

impl<A> WaitQueues<A> {
    pub(crate) fn new() -> Self {
        WaitQueues { written: VecDeque::new(), durable: VecDeque::new() }
    }

    /// Gives back the memory that nobody waits in.
    pub(crate) fn shrink(&mut self) {
        self.written.shrink_to_fit();
        self.durable.shrink_to_fit();
    }

    /// Adds a waiter for `written` or `durable`; offsets of calls ascend.
    pub(crate) fn push(&mut self, ack: Ack, end_offset: u64, waiter: Waiter<A>) {
        let queue = match ack {
            Ack::Durable => &mut self.durable,
            Ack::Written | Ack::Appended => &mut self.written,
        };
        assert!(queue.back().is_none_or(|last| last.0 <= end_offset), "waiters come in order");
        queue.push_back((end_offset, waiter));
    }

    /// The highest offset anyone waits to see written (or durable, which needs written first).
    pub(crate) fn highest_awaited_offset(&self) -> u64 {
        let last = |queue: &VecDeque<(u64, Waiter<A>)>| queue.back().map_or(0, |w| w.0);
        last(&self.written).max(last(&self.durable))
    }

    /// The highest offset anyone waits to see durable.
    pub(crate) fn highest_awaited_durable_offset(&self) -> u64 {
        self.durable.back().map_or(0, |waiter| waiter.0)
    }

    /// The lowest offset anyone waits to see durable.
    pub(crate) fn lowest_awaited_durable_offset(&self) -> u64 {
        self.durable.front().map_or(0, |waiter| waiter.0)
    }

    /// True where nobody waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.written.is_empty() && self.durable.is_empty()
    }

    /// Refuses those who wait for a sync of offsets above `end`.
    pub(crate) fn refuse_above(
        &mut self,
        end: u64,
        why: &AppendError,
        ready: &mut VecDeque<ReadyResponse<A>>,
    ) {
        let kept = self.durable.partition_point(|waiter| waiter.0 <= end);
        ready.extend(
            self.durable.drain(kept..).map(|(_, waiter)| waiter.into_error_response(why.clone())),
        );
    }

    /// Moves those who are satisfied to `ready`.
    pub(crate) fn complete_reached(
        &mut self,
        written: u64,
        durable: u64,
        ready: &mut VecDeque<ReadyResponse<A>>,
    ) {
        for (queue, level) in [(&mut self.written, written), (&mut self.durable, durable)] {
            while let Some((_, waiter)) = queue.pop_front_if(|waiter| waiter.0 <= level) {
                ready.push_back(waiter.into_response());
            }
        }
    }

    /// Fails everyone.
    pub(crate) fn fail_all(
        &mut self,
        fault: &Arc<crate::Fault>,
        ready: &mut VecDeque<ReadyResponse<A>>,
    ) {
        for (_, waiter) in self.written.drain(..).chain(self.durable.drain(..)) {
            ready.push_back(waiter.into_error_response(AppendError::Poisoned(Arc::clone(fault))));
        }
    }
}
