//! Admits a shard's reads to the device, a few megabytes at a time.
//!
//! A device gains nothing from a longer queue, and a read that waits here holds no buffer. Many
//! readers therefore take turns in little memory, with large requests. While the shard writes, the
//! budget shrinks, so that appends do not wait behind catch-up reads.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use corelog_io::{Clock, Platform, Spawn};

use super::Shared;
use crate::signal::Promise;

/// A read starts while less than this is in flight.
const BUDGET: usize = 4 << 20;
/// While the shard writes, the budget is half of the bytes being written, and at least this.
const BUDGET_BESIDE_WRITES: usize = 256 << 10;
/// The shard counts as writing for this long after a write: a producer's next batch is on its way.
const WRITING_FOR_US: u64 = 1_000;
/// While reads wait, one that has been in flight for one to two of these periods stops counting: a
/// hung file must not block the reads of others.
const STALLED_AFTER: Duration = Duration::from_millis(50);

/// The reads of one shard.
pub(super) struct ReadQueue<P: Platform> {
    /// Bytes in flight that were admitted in this period, and in the one before.
    flying_bytes: [Cell<usize>; 2],
    waiting_bytes: Cell<usize>,
    waiting: RefCell<VecDeque<(usize, Promise<Admitted<P>>)>>,
    period: Cell<u64>,
    is_watched: Cell<bool>,
}

impl<P: Platform> Default for ReadQueue<P> {
    fn default() -> Self {
        ReadQueue {
            flying_bytes: Default::default(),
            waiting_bytes: Cell::new(0),
            waiting: RefCell::default(),
            period: Cell::new(0),
            is_watched: Cell::new(false),
        }
    }
}

/// A read in flight, until this is dropped.
pub(crate) struct Admitted<P: Platform> {
    shared: Shared<P>,
    bytes: usize,
    period: u64,
}

impl<P: Platform> Shared<P> {
    /// Queues a read of `bytes`. An urgent one, whose poll already holds buffers, goes first.
    pub(super) fn admit_read(
        &self,
        bytes: usize,
        is_urgent: bool,
    ) -> impl Future<Output = Option<Admitted<P>>> + use<P> {
        let (queue, (promise, admitted)) = (&self.inner.reads, Promise::new());
        queue.waiting_bytes.update(|waiting| waiting + bytes);
        match is_urgent {
            true => queue.waiting.borrow_mut().push_front((bytes, promise)),
            false => queue.waiting.borrow_mut().push_back((bytes, promise)),
        }
        self.start_reads();
        if queue.waiting_bytes.get() > 0 && !queue.is_watched.replace(true) {
            self.platform().spawn().spawn(self.clone().watch_reads());
        }
        admitted
    }

    /// True if enough reads wait to keep the device busy without reading further ahead.
    pub(super) fn has_read_backlog(&self) -> bool {
        self.inner.reads.waiting_bytes.get() >= self.read_budget()
    }

    /// Bytes of reads that may be in flight now.
    pub(crate) fn read_budget(&self) -> usize {
        let since_write_us = self.platform().clock().now_us().abs_diff(self.last_write_us());
        match self.bytes_in_flight() {
            0 if since_write_us >= WRITING_FOR_US => BUDGET,
            writing => (writing / 2).clamp(BUDGET_BESIDE_WRITES, BUDGET),
        }
    }

    fn start_reads(&self) {
        let queue = &self.inner.reads;
        let [new, old] = &queue.flying_bytes;
        while queue.waiting_bytes.get() > 0 && new.get() + old.get() < self.read_budget() {
            let Some((bytes, promise)) = queue.waiting.borrow_mut().pop_front() else { return };
            queue.waiting_bytes.update(|waiting| waiting - bytes);
            new.update(|flying| flying + bytes);
            self.read_begun();
            promise.give(Admitted { shared: self.clone(), bytes, period: queue.period.get() });
        }
    }

    async fn watch_reads(self) {
        let queue = &self.inner.reads;
        while queue.waiting_bytes.get() > 0 {
            self.platform().clock().sleep(STALLED_AFTER).await;
            queue.period.update(|period| period + 1);
            queue.flying_bytes[1].set(queue.flying_bytes[0].take());
            self.start_reads();
        }
        queue.is_watched.set(false);
    }
}

impl<P: Platform> Admitted<P> {
    /// The read has ended: the next ones start.
    pub(crate) fn ended(self) {
        let shared = self.shared.clone();
        drop(self);
        shared.start_reads();
    }
}

impl<P: Platform> Drop for Admitted<P> {
    fn drop(&mut self) {
        let queue = &self.shared.inner.reads;
        if let Some(flying) = queue.flying_bytes.get((queue.period.get() - self.period) as usize) {
            flying.update(|flying| flying - self.bytes);
        }
    }
}
