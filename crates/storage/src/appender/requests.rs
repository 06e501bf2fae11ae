//! The appender's requests: those that are not stamped yet, and those that wait for a write or a
//! sync.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::batch::{Ack, AdmittedBatch, AppendResponder, Appended};
use crate::error::AppendError;
use crate::signal::Promise;

/// A request in the appender's queue, which is processed in call order.
pub(crate) enum PendingRequest<A> {
    Append {
        batch: AdmittedBatch,
        ack: Ack,
        responder: A,
    },
    /// Completes when all earlier appends have reached `ack`.
    Flush {
        ack: Ack,
        waiter: Waiter<A>,
    },
    /// Makes all earlier appends durable and closes the partition. It is always the last request.
    Close,
}

/// A request that gets its response when a watermark reaches its end offset.
pub(crate) enum Waiter<A> {
    Append(A, Appended),
    /// A conditional append that found the log ending at this offset.
    AppendWithOffsetConflict(A, u64),
    Flush(Promise<Result<(), AppendError>>),
}

/// A response that is ready to be sent. It is sent while none of the partition's state is borrowed.
pub(crate) enum ReadyResponse<A> {
    Append(A, Result<Appended, AppendError>),
    Flush(Promise<Result<(), AppendError>>, Result<(), AppendError>),
}

impl<A: AppendResponder> ReadyResponse<A> {
    /// Whether this responds to an append that failed. A conflict of a conditional append does not
    /// count as a failure.
    pub(crate) fn is_refused_append(&self) -> bool {
        matches!(self, ReadyResponse::Append(_, Err(error)) if !matches!(error, AppendError::Conflict(_)))
    }

    pub(crate) fn send(self) {
        match self {
            ReadyResponse::Append(responder, result) => responder.respond(result),
            ReadyResponse::Flush(promise, result) => promise.resolve(result),
        }
    }
}

impl<A> Waiter<A> {
    pub(crate) fn into_response(self) -> ReadyResponse<A> {
        match self {
            Waiter::Append(responder, appended) => ReadyResponse::Append(responder, Ok(appended)),
            Waiter::AppendWithOffsetConflict(responder, end) => {
                ReadyResponse::Append(responder, Err(AppendError::Conflict(end)))
            }
            Waiter::Flush(promise) => ReadyResponse::Flush(promise, Ok(())),
        }
    }

    pub(crate) fn into_error_response(self, error: AppendError) -> ReadyResponse<A> {
        match self {
            Waiter::Append(responder, _) | Waiter::AppendWithOffsetConflict(responder, _) => {
                ReadyResponse::Append(responder, Err(error))
            }
            Waiter::Flush(promise) => ReadyResponse::Flush(promise, Err(error)),
        }
    }
}

impl<A> PendingRequest<A> {
    /// Converts a request that was not started into an error response. A close needs no response.
    pub(crate) fn into_error_response(self, error: AppendError) -> Option<ReadyResponse<A>> {
        match self {
            PendingRequest::Append { batch, responder, .. } => {
                // The response is sent later, when the next batch may already be stamped.
                batch.run().inspect(|run| run.fail(&error));
                Some(ReadyResponse::Append(responder, Err(error)))
            }
            PendingRequest::Flush { waiter, .. } => Some(waiter.into_error_response(error)),
            PendingRequest::Close => None,
        }
    }
}

/// The appends and flushes that wait for the `written` or the `durable` watermark, each queue in
/// offset order.
pub(crate) struct WaitQueues<A> {
    write_waiters_by_end_offset: VecDeque<(u64, Waiter<A>)>,
    sync_waiters_by_end_offset: VecDeque<(u64, Waiter<A>)>,
}

impl<A> WaitQueues<A> {
    pub(crate) fn new() -> Self {
        WaitQueues {
            write_waiters_by_end_offset: VecDeque::new(),
            sync_waiters_by_end_offset: VecDeque::new(),
        }
    }

    /// Frees the queues' unused capacity.
    pub(crate) fn shrink(&mut self) {
        self.write_waiters_by_end_offset.shrink_to_fit();
        self.sync_waiters_by_end_offset.shrink_to_fit();
    }

    /// Adds a waiter for `written` or `durable`. `end_offset` must not be below that of the queue's
    /// last waiter.
    pub(crate) fn push(&mut self, ack: Ack, end_offset: u64, waiter: Waiter<A>) {
        let queue = match ack {
            Ack::Durable => &mut self.sync_waiters_by_end_offset,
            Ack::Written | Ack::Appended => &mut self.write_waiters_by_end_offset,
        };
        assert!(queue.back().is_none_or(|last| last.0 <= end_offset), "waiters come in order");
        queue.push_back((end_offset, waiter));
    }

    /// The highest offset that must be written for any waiter, including those that wait for
    /// durability.
    pub(crate) fn highest_awaited_offset(&self) -> u64 {
        let last = |queue: &VecDeque<(u64, Waiter<A>)>| queue.back().map_or(0, |w| w.0);
        last(&self.write_waiters_by_end_offset).max(last(&self.sync_waiters_by_end_offset))
    }

    /// The highest offset that a waiter needs to be durable, or 0.
    pub(crate) fn highest_awaited_durable_offset(&self) -> u64 {
        self.sync_waiters_by_end_offset.back().map_or(0, |waiter| waiter.0)
    }

    /// The lowest offset that a waiter needs to be durable, or 0.
    pub(crate) fn lowest_awaited_durable_offset(&self) -> u64 {
        self.sync_waiters_by_end_offset.front().map_or(0, |waiter| waiter.0)
    }

    pub(crate) fn len(&self) -> usize {
        self.write_waiters_by_end_offset.len() + self.sync_waiters_by_end_offset.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.write_waiters_by_end_offset.is_empty() && self.sync_waiters_by_end_offset.is_empty()
    }

    /// Fails the waiters that need an offset above `end` to be durable.
    pub(crate) fn fail_durable_waiters_above(
        &mut self,
        end: u64,
        why: &AppendError,
        ready: &mut VecDeque<ReadyResponse<A>>,
    ) {
        let kept = self.sync_waiters_by_end_offset.partition_point(|waiter| waiter.0 <= end);
        ready.extend(
            self.sync_waiters_by_end_offset
                .drain(kept..)
                .map(|(_, waiter)| waiter.into_error_response(why.clone())),
        );
    }

    /// Moves the waiters whose offsets the watermarks have reached to `ready`.
    pub(crate) fn complete_waiters_up_to(
        &mut self,
        written: u64,
        durable: u64,
        ready: &mut VecDeque<ReadyResponse<A>>,
    ) {
        for (queue, level) in [
            (&mut self.write_waiters_by_end_offset, written),
            (&mut self.sync_waiters_by_end_offset, durable),
        ] {
            while let Some((_, waiter)) = queue.pop_front_if(|waiter| waiter.0 <= level) {
                ready.push_back(waiter.into_response());
            }
        }
    }

    /// Fails all waiters with `fault`.
    pub(crate) fn fail_all(
        &mut self,
        fault: &Arc<crate::Fault>,
        ready: &mut VecDeque<ReadyResponse<A>>,
    ) {
        for (_, waiter) in self
            .write_waiters_by_end_offset
            .drain(..)
            .chain(self.sync_waiters_by_end_offset.drain(..))
        {
            ready.push_back(waiter.into_error_response(AppendError::Poisoned(Arc::clone(fault))));
        }
    }
}
