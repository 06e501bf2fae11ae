//! Limits how often a follower learns of a new commit index.
//!
//! openraft announces every commit at once, mostly in a request of its own. That doubles the number
//! of messages, and makes followers apply entries one by one although no client waits for them.

use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout_at};

use crate::entry::{LogId, Types};

const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(20);

type Request = AppendEntriesRequest<Types>;

struct CommitIndexPacer<S> {
    requests: stream::Fuse<S>,
    announced_commit: Option<LogId>,
    /// The earliest time at which the next commit index may be announced.
    next_announcement_at: Instant,
    /// A delayed request without entries that announces the latest commit index.
    delayed_announcement: Option<Request>,
}

/// Passes on the `requests` that have entries without delay. Of the empty requests, it passes on
/// only enough to announce the latest commit index in time. A response also acknowledges all
/// earlier requests, so openraft misses no acknowledgement.
pub(super) fn pace_commit_announcements(
    requests: impl Stream<Item = Request> + Unpin,
) -> impl Stream<Item = Request> {
    let pacer = CommitIndexPacer {
        requests: requests.fuse(),
        announced_commit: None,
        next_announcement_at: Instant::now(),
        delayed_announcement: None,
    };
    stream::unfold(pacer, |mut pacer| async { Some((pacer.next().await?, pacer)) })
}

impl<S: Stream<Item = Request> + Unpin> CommitIndexPacer<S> {
    async fn next(&mut self) -> Option<Request> {
        loop {
            let next = match self.delayed_announcement {
                Some(_) => {
                    timeout_at(self.next_announcement_at, self.requests.next()).await.ok().flatten()
                }
                None => self.requests.next().await,
            };
            let withheld = self.delayed_announcement.take();
            let now = Instant::now();
            let is_due = next.is_none() || now >= self.next_announcement_at;
            let mut request = next.or(withheld)?;
            if is_due {
                (self.announced_commit, self.next_announcement_at) =
                    (request.leader_commit, now + ANNOUNCE_INTERVAL);
                return Some(request);
            }
            let last = request.entries.last().map(|entry| entry.log_id);
            self.delayed_announcement = Some(Request {
                prev_log_id: last.or(request.prev_log_id),
                entries: Vec::new(),
                ..request
            });
            if last.is_some() {
                request.leader_commit = self.announced_commit;
                return Some(request);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::entry::{Entry, LeaderId, Vote};

    #[tokio::test]
    async fn pacing_delivers_every_entry_and_the_last_commit_in_fewer_requests() {
        let id = |index| LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        let request = |previous, entries| Request {
            vote: Vote::new(1, 1),
            prev_log_id: Some(id(previous)),
            entries,
            leader_commit: Some(id(previous)),
        };
        let requests = (1..=1000).flat_map(|index| {
            let entry = Entry { log_id: id(index), payload: EntryPayload::Blank };
            [request(index - 1, vec![entry]), request(index, Vec::new())]
        });
        let mut paced =
            Box::pin(pace_commit_announcements(stream::iter(requests).chain(stream::pending())));
        let mut last = 0;
        let mut count = 0;
        while let Some(request) = paced.next().await.filter(|it| it.leader_commit != Some(id(1000)))
        {
            assert_eq!(request.prev_log_id, Some(id(last)));
            (last, count) = (last + request.entries.len() as u64, count + 1);
        }
        assert!(last == 1000 && count < 1500, "{last} entries in {count} requests");
    }
}
