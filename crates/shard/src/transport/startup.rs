//! The requests that bring a shard's journal and its deferred partitions into service.
//!
//! All methods panic if there is no such shard.

use std::path::PathBuf;

use corelog_storage::{JournalConfig, Recovered, Replay};

use crate::error::{ControlError, Unavailable};
use crate::placement::PartitionId;
use crate::transport::control_types::{Deferred, WorkCallback};
use crate::transport::reply::{Call, ReplySender};
use crate::transport::request::{JournalRequest, Request};
use crate::transport::router::{MailboxRoute, Shards};

impl Shards {
    /// Reads a journal file on shard `index`. For this and the other journal methods, see
    /// [`corelog_storage::Journal`].
    pub fn read_journal(&self, index: usize, path: PathBuf) -> Call<Recovered, ControlError> {
        let handle = self.handle(index);
        handle.call(&handle.journal_read_replies, None, &MailboxRoute, |reply| {
            Request::Journal(Box::new(JournalRequest::ReadForRecovery(path, reply)))
        })
    }

    /// Passes shard `index` the journaled batches to replay, keyed by partition incarnation. Only
    /// partitions that are opened after this call use the journal, so call it even if there are no
    /// batches.
    pub fn restore_journal(
        &self,
        index: usize,
        replays: Vec<(u64, Replay)>,
    ) -> Call<(), ControlError> {
        self.send_journal_request(index, |reply| JournalRequest::RegisterReplays(replays, reply))
    }

    /// Puts the journal of shard `index` into automatic mode, in which batches go through the
    /// journal only when that is estimated to be cheaper than writing them to their segments. The
    /// journal calls `callback` to request that its file be created.
    pub fn automate_journal(&self, index: usize, callback: WorkCallback) -> Call<(), ControlError> {
        self.send_journal_request(index, |reply| JournalRequest::EnableOnDemand(callback, reply))
    }

    /// Creates the journal of shard `index`.
    pub fn create_journal(&self, index: usize, config: JournalConfig) -> Call<(), ControlError> {
        self.send_journal_request(index, |reply| JournalRequest::Create(config, reply))
    }

    /// Starts the journal of shard `index`, so that it accepts batches. [`Shards::close_all`]
    /// closes it.
    pub fn start_journal(&self, index: usize) -> Call<(), ControlError> {
        self.send_journal_request(index, JournalRequest::Start)
    }

    /// Discards the journaled batches of a partition that is closed and deleted.
    ///
    /// # Errors
    /// `Busy` if the mailbox is full: call again.
    pub fn forget_journaled(&self, id: PartitionId, incarnation: u64) -> Result<(), Unavailable> {
        self.send_without_reply(
            id,
            Request::Journal(Box::new(JournalRequest::DiscardIncarnation(incarnation))),
        )
    }

    /// Registers `partitions` of shard `index` to be opened on first use. The first request to each
    /// partition calls `callback` on the shard's thread, to ask for it to be opened. Requests then wait
    /// until [`Shards::admit`] is called or the partition is closed.
    pub fn defer(
        &self,
        index: usize,
        partitions: Vec<Deferred>,
        callback: WorkCallback,
    ) -> Call<(), ControlError> {
        let handle = self.handle(index);
        let request = |reply| Request::DeferPartitionOpens(Box::new((partitions, callback)), reply);
        handle.call(&handle.control_replies, None, &MailboxRoute, request)
    }

    /// Returns the deferred partitions of shard `index` that requests are waiting for, and that
    /// should therefore be opened.
    pub fn wanted(&self, index: usize) -> Call<Vec<PartitionId>, ControlError> {
        let handle = self.handle(index);
        handle.call(
            &handle.partitions_to_open_replies,
            None,
            &MailboxRoute,
            Request::ListPartitionsToOpen,
        )
    }

    /// Lets the requests to a partition that was passed to [`Shards::defer`] proceed. Call it after
    /// the partition was opened or failed to open.
    ///
    /// # Errors
    /// `Busy` if the mailbox is full: call again.
    pub fn admit(&self, id: PartitionId) -> Result<(), Unavailable> {
        self.send_without_reply(id, Request::FinishDeferredOpen(id))
    }

    fn send_journal_request(
        &self,
        index: usize,
        make: impl FnOnce(ReplySender<(), ControlError>) -> JournalRequest,
    ) -> Call<(), ControlError> {
        let handle = self.handle(index);
        let request = |reply| Request::Journal(Box::new(make(reply)));
        handle.call(&handle.control_replies, None, &MailboxRoute, request)
    }
}
