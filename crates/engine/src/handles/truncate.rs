//! The requests of a topic's handle that move the end of a log.

use std::sync::Arc;

use corelog_storage::NewEnd;

use super::append::track_trim;
use super::{Pending, Topic};

impl Topic {
    /// Deletes exactly the messages from `offset` on, so that the next append gets that offset. Once this
    /// completes, none of them can be read again, also after a power loss. A crash before that leaves
    /// either all of them or none.
    ///
    /// Those who hold a deleted offset learn of it:
    ///
    /// - A [`Reader`](super::Reader) that is beyond `offset` fails with `Truncated`. The others continue
    ///   with the new messages.
    /// - A [`Consumer`](super::Consumer) beyond it moves back to it, and cannot commit the deleted
    ///   messages that it has read.
    /// - [`append_at`](Topic::append_at) from `offset` on fails on other handles than this one and its
    ///   clones, until they have read the log or its offsets again.
    ///
    /// The partition's other requests wait meanwhile, for about a dozen synced writes. A running backup
    /// starts again.
    ///
    /// # Errors
    /// `NotStored` unless `offset` is within [`offsets`](Topic::offsets) or is their end, and `HasCopies` if
    /// a bucket or a replica could bring the messages back. `BackupRunning`, which is retryable, can
    /// occur while a backup starts. After an I/O error it may have taken effect,
    /// so repeat it. The appends that this handle has in flight after a failed truncation fail too.
    pub fn truncate(&self, offset: u64) -> Pending<()> {
        self.set_end(NewEnd::Truncate(offset))
    }

    /// Deletes all messages, durably, and makes the log continue at `offset`. A Raft node does that when
    /// it installs a snapshot.
    ///
    /// # Errors
    /// `RestartOutOfRange` if `offset` is below the end of the log, and otherwise as [`Topic::truncate`].
    pub fn restart_at(&self, offset: u64) -> Pending<()> {
        self.set_end(NewEnd::Restart(offset))
    }

    fn set_end(&self, new_end: NewEnd) -> Pending<()> {
        let lane = Arc::clone(&self.lane);
        let run = lane.sequence.current_run();
        let run_number = run.number();
        let writer = Some((lane.truncations.clone(), run));
        let changed =
            self.request(move |client, id| client.set_end(id, new_end, writer.clone()), drop);
        self.pending(track_trim(async move {
            changed.await.inspect_err(|_| lane.sequence.restart_after(run_number))
        }))
    }
}
