//! Reads the tails of several partitions as one, a fetch at a time, in the order in which their
//! fetches complete.

use std::collections::HashSet;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{iter, mem};

use corelog_shard::Record;
use futures_core::FusedStream;
use futures_util::stream::{FuturesUnordered, StreamExt, StreamFuture};

use super::turns::Turns;
use super::{AtLogEnd, Tail, TailError};

/// A message, or an error with the number of its partition.
pub(crate) type MergedItem = Result<Record, (u32, TailError)>;

/// The tails of one topic. It stops when all of them have stopped, or timed out since the last message.
pub(crate) struct MergedTails {
    /// The tail that has returned the last message, or the only one.
    current: Option<Tail>,
    /// `None` if there is only one tail.
    others: Option<OtherTails>,
}

#[derive(Default)]
struct OtherTails {
    fetching: FuturesUnordered<StreamFuture<Tail>>,
    turns: Turns,
    /// The tails that have nothing to wait for.
    stopped: Vec<Tail>,
    /// The partitions in `fetching` that have timed out since the last message.
    timed_out: HashSet<u32>,
}

impl MergedTails {
    pub(crate) fn new(mut tails: Vec<Tail>) -> MergedTails {
        match tails.len() {
            1 => {
                tails[0].may_fetch_ahead = true;
                MergedTails { current: tails.pop(), others: None }
            }
            _ => {
                let mut others = OtherTails::default();
                others.turns.request(tails);
                MergedTails { current: None, others: Some(others) }
            }
        }
    }

    /// Changes every tail, and lets the stopped ones try again. Until the first poll, the tails are in
    /// their original order.
    pub(crate) fn update(&mut self, mut change: impl FnMut(&mut Tail)) {
        self.current.iter_mut().for_each(&mut change);
        let Some(others) = &mut self.others else { return };
        // A changed tail must be polled again, so it needs a new future.
        for mut tail in
            mem::take(&mut others.fetching).into_iter().filter_map(StreamFuture::into_inner)
        {
            change(&mut tail);
            others.fetching.push(tail.into_future());
        }
        others.turns.request(others.stopped.drain(..));
        others.turns.waiting().for_each(change);
        others.timed_out.clear();
    }

    pub(crate) fn reverse(&mut self) {
        self.update(Tail::reverse);
        // What it has fetched forwards tells it where to stop, so it must not be queued and release that.
        if let Some(others) = &mut self.others {
            others.fetching.extend(self.current.take().map(Tail::into_future));
        }
    }

    /// Returns the next message if it has been fetched already.
    #[inline]
    pub(crate) fn next_fetched(&mut self) -> Option<MergedItem> {
        let tail = self.current.as_mut()?;
        Some(tail.next_fetched()?.map_err(|error| (tail.partition.partition, error.into())))
    }

    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<MergedItem>> {
        if let Some(next) = self.next_fetched() {
            return Poll::Ready(Some(next));
        }
        let (next, tail) = match &mut self.others {
            None => {
                let tail = self.current.as_mut().expect("there is one tail");
                (ready!(tail.poll_next_unpin(cx)), tail)
            }
            Some(others) => {
                let next =
                    self.current.take().and_then(|tail| others.turns.continue_or_queue(tail));
                others.fetching.extend(next.map(Tail::into_future));
                let Some((next, tail)) = ready!(others.poll_next(cx)) else {
                    return Poll::Ready(None);
                };
                (Some(next), self.current.insert(tail))
            }
        };
        Poll::Ready(next.map(|next| next.map_err(|error| (tail.partition.partition, error))))
    }
}

impl OtherTails {
    /// Removes the first tail that returns something.
    fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<(Result<Record, TailError>, Tail)>> {
        self.begin_turns();
        if self.fetching.is_empty() {
            self.restart();
        }
        while let Some((next, mut tail)) = ready!(self.fetching.poll_next_unpin(cx)) {
            let never_waits = tail.at_log_end == AtLogEnd::WaitFor(Duration::ZERO);
            if let Some(next) = next {
                self.timed_out.clear();
                // A busy partition must not keep the others from being read again.
                if never_waits {
                    self.restart();
                }
                return Poll::Ready(Some((next, tail)));
            }
            let had_turn = self.turns.end(&mut tail);
            self.begin_turns();
            if never_waits || tail.has_stopped() {
                self.stopped.push(tail);
                continue;
            }
            // The end of a turn is not a timeout.
            self.timed_out.extend((!had_turn).then_some(tail.partition.partition));
            self.fetching.push(tail.into_future());
            if self.timed_out.len() >= self.fetching.len() {
                break;
            }
        }
        self.timed_out.clear();
        Poll::Ready(None)
    }

    fn restart(&mut self) {
        self.turns.request(self.stopped.drain(..));
        self.begin_turns();
    }

    fn begin_turns(&mut self) {
        self.fetching.extend(iter::from_fn(|| self.turns.begin_next()).map(Tail::into_future));
    }
}

impl Tail {
    /// Whether its last `None` was not a timeout.
    fn has_stopped(&self) -> bool {
        self.at_log_end == AtLogEnd::Stop || self.is_complete() || self.is_terminated()
    }
}
