//! Lets the lagging tails of one reader fetch in turns. If all of them fetched at once, the share of each
//! could be smaller than a batch, which would then be read and verified again for every part.

use std::collections::VecDeque;
use std::time::Duration;

use corelog_shard::Messages;

use super::fetch_budget::FetchShare;
use super::{AtLogEnd, Tail};

/// Enough tails to keep a device busy, and few enough for each to fetch whole batches.
const CONCURRENT_TURNS: usize = 8;
/// The length of a turn. What was read ahead for a tail may be evicted before its next turn.
const FETCHES_PER_TURN: u32 = 16;

/// The tails that have yet to start or are known to lag. In its turn, a tail never waits for new messages.
#[derive(Default)]
pub(super) struct Turns {
    waiting: VecDeque<Tail>,
    running: usize,
}

impl Turns {
    pub(super) fn request(&mut self, tails: impl IntoIterator<Item = Tail>) {
        self.waiting.extend(tails);
    }

    /// Returns the next tail that may fetch.
    pub(super) fn begin_next(&mut self) -> Option<Tail> {
        let mut tail = self.waiting.pop_front_if(|_| self.running < CONCURRENT_TURNS)?;
        self.running += 1;
        tail.set_turn(Some(FETCHES_PER_TURN));
        Some(tail)
    }

    /// Ends the turn of `tail`, and returns whether it had one.
    pub(super) fn end(&mut self, tail: &mut Tail) -> bool {
        let had_turn = tail.fetches_left_in_turn.is_some();
        if had_turn {
            self.running -= 1;
            tail.set_turn(None);
        }
        had_turn
    }

    /// Takes a tail that has no fetched message to return. Gives it back if it may fetch at once.
    pub(super) fn continue_or_queue(&mut self, mut tail: Tail) -> Option<Tail> {
        // It may still hold messages, and must learn which of them were deleted.
        if tail.truncations.count() != tail.known_truncations {
            return Some(tail);
        }
        let is_lagging = tail.share.as_ref().is_none_or(FetchShare::is_lagging);
        if is_lagging && let Some(left @ 2..) = &mut tail.fetches_left_in_turn {
            *left -= 1;
            return Some(tail);
        }
        self.end(&mut tail);
        if !is_lagging {
            return Some(tail);
        }
        tail.release_memory();
        self.waiting.push_back(tail);
        None
    }

    pub(super) fn waiting(&mut self) -> impl Iterator<Item = &mut Tail> {
        self.waiting.iter_mut()
    }
}

impl Tail {
    /// Whether a refused poll ends its turn. A follower then retries without one, until its timeout.
    pub(super) fn yields_turn_if_busy(&self) -> bool {
        let is_follower =
            !matches!(self.at_log_end, AtLogEnd::Stop | AtLogEnd::WaitFor(Duration::ZERO));
        is_follower && self.fetches_left_in_turn.is_some()
    }

    fn set_turn(&mut self, fetches: Option<u32>) {
        self.fetches_left_in_turn = fetches;
        self.cancel_poll();
    }

    fn release_memory(&mut self) {
        self.buffered = Messages::default();
        self.share.iter_mut().for_each(FetchShare::release);
        self.backwards.iter_mut().for_each(|backwards| backwards.release_memory());
    }
}
