//! The methods of `PartitionHandle` for consumer offsets, trims and retention, and their result
//! types.

use corelog_shard::{ControlError, TopicSettings, Unavailable};
use corelog_storage::{Ack, ConsumerKey, OffsetError, Policy, Retention, TrimError, Trimmed};

use crate::handle::{
    AdminOperationError, IoCause, PartitionHandle, classify_control_error, classify_trim_error,
    open_failure_cause,
};

/// The result of reading, storing or deleting a consumer offset.
#[derive(Debug, Clone)]
pub(crate) enum ConsumerOffsetOutcome<T> {
    Ok(T),
    /// The offset is not in the log. Nothing was changed.
    OutOfRange,
    NothingStored,
    TooManyConsumers,
    Busy,
    UnknownPartition,
    /// The stored offsets could not be read. Nothing was changed.
    Unreadable(IoCause),
    /// The change took effect, but is not durable.
    NotDurable(IoCause),
    /// The partition was closed. The request may or may not have taken effect.
    Closed,
    /// The partition failed to open, so it is not served. The request may or may not have taken
    /// effect.
    Unopened(IoCause),
    /// An error that no injected fault can cause.
    Bug(#[expect(dead_code, reason = "for the message")] String),
}

impl PartitionHandle {
    /// Stores an offset, or deletes the stored offset if `offset` is `None`.
    pub(crate) async fn store_offset(
        &self,
        consumer: ConsumerKey,
        offset: Option<u64>,
        ack: Ack,
    ) -> ConsumerOffsetOutcome<()> {
        match (self, offset) {
            (PartitionHandle::Shardless(log), Some(offset)) => {
                classify_offset_result(log.store_offset(consumer, offset, ack).await)
            }
            (PartitionHandle::Shardless(log), None) => {
                classify_offset_result(log.delete_offset(consumer, ack).await)
            }
            (PartitionHandle::Client(client, id), Some(offset)) => {
                classify_shard_offset_result(client.store_offset(*id, consumer, offset, ack).await)
            }
            (PartitionHandle::Client(client, id), None) => {
                classify_shard_offset_result(client.delete_offset(*id, consumer, ack).await)
            }
            (PartitionHandle::ShardContext(context, id), Some(offset)) => {
                classify_shard_offset_result(context.store_offset(*id, consumer, offset, ack).await)
            }
            (PartitionHandle::ShardContext(context, id), None) => {
                classify_shard_offset_result(context.delete_offset(*id, consumer, ack).await)
            }
        }
    }

    pub(crate) async fn stored_offset(
        &self,
        consumer: ConsumerKey,
    ) -> ConsumerOffsetOutcome<Option<u64>> {
        match self {
            PartitionHandle::Shardless(log) => {
                classify_offset_result(log.consumer_offset(consumer))
            }
            PartitionHandle::Client(client, id) => {
                classify_shard_offset_result(client.offset(*id, consumer).await)
            }
            PartitionHandle::ShardContext(context, id) => {
                classify_shard_offset_result(context.offset(*id, consumer).await)
            }
        }
    }

    /// Deletes exactly the messages below `offset`. Returns `None` if that is beyond the end.
    pub(crate) async fn delete_before(
        &self,
        offset: u64,
    ) -> Result<Option<Trimmed>, AdminOperationError> {
        let result = match self {
            PartitionHandle::Shardless(log) => {
                log.delete_before(offset).await.map_err(ControlError::Trim)
            }
            PartitionHandle::Client(client, id) => client.delete_before(*id, offset).await,
            PartitionHandle::ShardContext(context, id) => {
                context.client().delete_before(*id, offset).await
            }
        };
        match result {
            Ok(trimmed) => Ok(Some(trimmed)),
            Err(ControlError::Trim(TrimError::BeyondEnd { .. })) => Ok(None),
            Err(other) => Err(classify_control_error(&other)),
        }
    }

    /// Deletes up to `count` of the oldest sealed segments, stopping at messages that a consumer
    /// has not read.
    pub(crate) async fn delete_segments(&self, count: u32) -> Result<Trimmed, AdminOperationError> {
        let result = match self {
            PartitionHandle::Shardless(log) => {
                log.delete_segments(count).await.map_err(ControlError::Trim)
            }
            PartitionHandle::Client(client, id) => client.delete_segments(*id, count).await,
            PartitionHandle::ShardContext(context, id) => {
                context.client().delete_segments(*id, count).await
            }
        };
        result.map_err(|error| classify_control_error(&error))
    }

    /// Runs one retention pass on a partition that the simulator calls directly. Returns `None` for
    /// a partition that a shard owns, because the shard runs retention itself.
    pub(crate) async fn apply_retention(
        &self,
        rule: Retention,
    ) -> Option<Result<Trimmed, AdminOperationError>> {
        let PartitionHandle::Shardless(log) = self else { return None };
        Some(log.retain(rule).await.map_err(|error| classify_trim_error(&error)))
    }

    /// Sets the partition's policy, unless its shard is busy.
    pub(crate) fn set_policy(&self, policy: Policy) {
        let (client, id) = match self {
            PartitionHandle::Shardless(log) => return log.set_policy(policy),
            PartitionHandle::Client(client, id) => (client, id),
            PartitionHandle::ShardContext(context, id) => (context.client(), id),
        };
        let _ = client.shards().set_policy(*id, policy);
    }

    /// Sends the partition its topic's retention rule and consumer groups. Returns false if the
    /// caller must retry.
    pub(crate) fn try_send_topic_settings(&self, settings: &TopicSettings) -> bool {
        let (client, id) = match self {
            PartitionHandle::Shardless(log) => {
                log.keep_groups(&settings.groups, settings.next_group);
                return true;
            }
            PartitionHandle::Client(client, id) => (client, id),
            PartitionHandle::ShardContext(context, id) => (context.client(), id),
        };
        client.shards().set_topic_settings(*id, settings.clone()).is_ok()
    }

    /// Sends a request and waits for the response, so that all earlier notifications have been
    /// handled or the partition is closed. Returns false if the shard was busy.
    pub(crate) async fn try_wait_for_earlier_requests(&self) -> bool {
        let response = match self {
            PartitionHandle::Shardless(_) => return true,
            PartitionHandle::Client(client, id) => client.watermarks(*id).await,
            PartitionHandle::ShardContext(context, id) => context.client().watermarks(*id).await,
        };
        !matches!(response, Err(corelog_shard::PollError::Busy))
    }
}

fn classify_offset_result<T>(result: Result<T, OffsetError>) -> ConsumerOffsetOutcome<T> {
    match result {
        Ok(value) => ConsumerOffsetOutcome::Ok(value),
        Err(OffsetError::OutOfRange { .. }) => ConsumerOffsetOutcome::OutOfRange,
        Err(OffsetError::NothingStored) => ConsumerOffsetOutcome::NothingStored,
        Err(OffsetError::TooMany { .. }) => ConsumerOffsetOutcome::TooManyConsumers,
        Err(OffsetError::Unreadable(error)) => {
            ConsumerOffsetOutcome::Unreadable(error.as_ref().into())
        }
        Err(OffsetError::Io(error)) => ConsumerOffsetOutcome::NotDurable((&error).into()),
        Err(OffsetError::Closed) => ConsumerOffsetOutcome::Closed,
        Err(other) => ConsumerOffsetOutcome::Bug(other.to_string()),
    }
}

fn classify_shard_offset_result<T>(
    result: Result<T, corelog_shard::OffsetError>,
) -> ConsumerOffsetOutcome<T> {
    use corelog_shard::OffsetError as E;
    match result {
        Ok(value) => ConsumerOffsetOutcome::Ok(value),
        Err(E::Storage(error)) => classify_offset_result(Err(error)),
        Err(E::Unavailable(Unavailable::Busy)) => ConsumerOffsetOutcome::Busy,
        Err(E::Unavailable(Unavailable::UnknownPartition(_))) => {
            ConsumerOffsetOutcome::UnknownPartition
        }
        Err(E::Unavailable(Unavailable::Closed)) => ConsumerOffsetOutcome::Closed,
        Err(E::Unavailable(Unavailable::PartitionFailed(failure))) => {
            match open_failure_cause(&failure.reason) {
                Some(cause) => ConsumerOffsetOutcome::Unopened(cause),
                None => ConsumerOffsetOutcome::Bug(failure.to_string()),
            }
        }
        Err(other) => ConsumerOffsetOutcome::Bug(other.to_string()),
    }
}
