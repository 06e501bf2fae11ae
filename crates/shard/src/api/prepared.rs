//! An append that is encoded on one thread, and may wait for capacity on another.

use corelog_format::AsMessage;
use corelog_storage::{Ack, Position, Run, TruncationWatch};

use crate::api::client::{AppendCall, Client, Submission, UnsentBatch};
use crate::api::waitable::Waitable;
use crate::error::AppendError;
use crate::placement::PartitionId;
use crate::transport::reply::Call;
use crate::transport::router::MailboxRoute;

/// An encoded batch that is not queued yet, from [`Client::prepare_append`].
pub struct PreparedAppend {
    partition: PartitionId,
    batch: UnsentBatch,
    ack: Ack,
}

impl Client {
    /// Encodes `messages` like [`Client::append_messages`], without appending them. The append
    /// belongs to `run`. With a `position`, it is conditional, like [`Client::append_if`], and also
    /// fails if the watch shows that its offset was truncated.
    ///
    /// # Errors
    /// `Build` if the messages do not form one batch.
    pub fn prepare_append(
        &self,
        partition: PartitionId,
        messages: impl IntoIterator<Item: AsMessage>,
        ack: Ack,
        run: Run,
        position: Option<(Position, TruncationWatch)>,
    ) -> Result<PreparedAppend, AppendError> {
        let mut batch = self.build_batch(partition, messages)?.in_run(run);
        if let Some((position, watch)) = position {
            batch = batch.only_at(position).unless_truncated(watch);
        }
        Ok(PreparedAppend { partition, batch: UnsentBatch::Verified(batch), ack })
    }
}

/// The result of [`PreparedAppend::try_send`].
pub enum Attempt {
    /// The append is queued, or has failed for another reason than a limit.
    Sent(AppendCall),
    /// A limit is reached, and nothing was done.
    Busy(PreparedAppend),
}

impl PreparedAppend {
    /// Returns the size of the encoded batch.
    pub fn batch_bytes(&self) -> usize {
        self.batch.len()
    }

    /// Queues the append if there is capacity now.
    pub fn try_send(self, client: &Client) -> Attempt {
        match client.submit_append(self.partition, self.batch, self.ack) {
            Submission { call, unsent: Some(batch) }
                if matches!(call.refusal(), Some(AppendError::Busy)) =>
            {
                Attempt::Busy(PreparedAppend { batch, ..self })
            }
            Submission { call, .. } => Attempt::Sent(call),
        }
    }

    /// Blocks until there is capacity, and queues the append. The call never fails with `Busy`.
    pub fn send_blocking(self, client: &Client) -> AppendCall {
        let sent = client.send_via(&MailboxRoute, self.partition, self.batch, self.ack);
        Waitable::new(sent).wait().unwrap_or_else(Call::refused)
    }
}
