//! Group commit: gathers the small appends of a few producers into one round of replication.
//!
//! Producers that send again after each acknowledgement tend to split into groups, and each group
//! waits for the other group's write before its own. Waiting until every producer has sent its next
//! request saves that write and its network messages. Under other loads the wait times out, and
//! waiting is then suspended for some rounds.

use std::time::Duration;

use tokio::sync::mpsc::Receiver;

/// With more producers than this, large groups form without waiting.
const AWAITED_PRODUCERS_MAX: usize = 16;
const PRODUCER_WAIT_TIMEOUT: Duration = Duration::from_millis(1);
const BACKOFF_ROUNDS_MAX: u32 = 4096;

#[derive(Default)]
pub(crate) struct GroupCommit {
    /// The highest number of producers that had a request outstanding at the same time, since the
    /// last timeout.
    peak_producers: usize,
    /// The number of upcoming replication rounds that start without waiting for more producers.
    no_wait_rounds_left: u32,
    /// For how many rounds waiting is suspended after a wait times out. Each timeout doubles this
    /// number, and each successful wait shrinks it.
    no_wait_rounds_after_timeout: u32,
}

impl GroupCommit {
    /// Returns the next round's requests, in order, or an empty list if the queue is closed.
    /// `outstanding` counts the requests that are queued or in flight. Only requests for which
    /// `may_wait` is true are delayed.
    pub(crate) async fn collect_next_group<T>(
        &mut self,
        queue: &mut Receiver<T>,
        outstanding: impl Fn() -> usize,
        may_wait: impl Fn(&T) -> bool,
    ) -> Vec<T> {
        let mut group = Vec::new();
        queue.recv_many(&mut group, 256).await;
        if self.no_wait_rounds_left > 0 {
            self.no_wait_rounds_left -= 1;
            return group;
        }
        self.peak_producers = self.peak_producers.max(outstanding());
        if group.len() >= self.peak_producers {
            return group;
        }
        let mut gather = async || {
            while group.len() < self.peak_producers && group.iter().all(&may_wait) {
                let Some(request) = queue.recv().await else { break };
                group.push(request);
            }
        };
        if self.peak_producers <= AWAITED_PRODUCERS_MAX
            && tokio::time::timeout(PRODUCER_WAIT_TIMEOUT, gather()).await.is_ok()
        {
            self.no_wait_rounds_after_timeout -= self.no_wait_rounds_after_timeout.div_ceil(16);
        } else {
            self.no_wait_rounds_after_timeout =
                (2 * self.no_wait_rounds_after_timeout + 16).min(BACKOFF_ROUNDS_MAX);
            (self.peak_producers, self.no_wait_rounds_left) =
                (0, self.no_wait_rounds_after_timeout);
        }
        group
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn a_group_commit_waits_for_every_producer_but_never_delays_an_urgent_request() {
        let (sender, mut queue) = channel(8);
        let mut commit = GroupCommit::default();
        for round in [&[1, 2, 3][..], &[4, 0], &[0]] {
            let mut next =
                pin!(commit.collect_next_group(&mut queue, || 3, |request| *request > 0));
            for request in round {
                assert_eq!(next.as_mut().now_or_never(), None);
                sender.try_send(*request).unwrap();
            }
            assert_eq!(next.now_or_never().unwrap(), round);
        }
    }

    #[tokio::test]
    async fn group_commit_backs_off_from_waiting_for_producers_that_have_stopped_sending() {
        for (producers, most) in [(1, 0), (2, 10), (AWAITED_PRODUCERS_MAX + 1, 0)] {
            let (sender, mut queue) = channel(8);
            let mut commit = GroupCommit::default();
            let mut waits = 0;
            for request in 0..2_000 {
                // Renews tokio's cooperative budget. Exhausting it would look like a wait.
                tokio::task::yield_now().await;
                sender.try_send(request).unwrap();
                let mut next = pin!(commit.collect_next_group(&mut queue, || producers, |_| true));
                if next.as_mut().now_or_never().is_none() {
                    assert_eq!(next.await, [request]);
                    waits += 1;
                }
            }
            assert!(waits <= most, "{waits} waits with {producers} producers");
        }
    }
}
