//! Sends a replica's requests and classifies the responses.

use std::pin::Pin;

use corelog_shard::{
    AppendError, Client, ControlError, FailureReason, PartitionFailure, PollError, Records,
    Unavailable,
};
use corelog_storage::{self as storage, LogBounds, LogError, Snapshot, TrimError};

use super::oracle::{ReadContent, ReadResult};
use super::requests::Request;
use crate::journal_tier_setup::PARTITION_ID;

#[derive(Debug)]
pub(super) enum SuccessReply {
    Appended,
    Bounds(LogBounds),
    Trimmed { start: u64, segments: usize },
    Read(ReadResult),
    Snapshot(Box<Snapshot>),
}

/// The effect that a failed request may have had on the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorClass {
    /// The request is invalid for the current log. The log is unchanged.
    Invalid,
    /// The request was refused because a snapshot exists. The log is unchanged.
    Pinned,
    /// An I/O error left the log unchanged.
    Unchanged,
    /// After an I/O error, the request may have taken effect.
    Unknown,
    /// A read reached a range of offsets whose batches the replica does not have. The range ends at
    /// this offset.
    Hole(u64),
    /// An error that nothing in this scenario can cause, such as damage.
    Impossible,
}

pub(super) type Response = Result<SuccessReply, (ErrorClass, String)>;

/// Sends `request` immediately, and returns a future of its response.
pub(super) fn send(client: &Client, request: &Request) -> Pin<Box<dyn Future<Output = Response>>> {
    fn map_response<T, E: ToString + 'static>(
        call: impl Future<Output = Result<T, E>> + 'static,
        on_success: impl FnOnce(T) -> Response + 'static,
        kind: fn(&E) -> ErrorClass,
    ) -> Pin<Box<dyn Future<Output = Response>>> {
        Box::pin(async move {
            on_success(call.await.map_err(|error| (kind(&error), error.to_string()))?)
        })
    }
    let bounds = |bounds| Ok(SuccessReply::Bounds(bounds));
    match *request {
        Request::Append(ref batch, ack) => {
            let call = client.append_stamped(PARTITION_ID, batch.bytes.clone(), ack);
            map_response(call, |_| Ok(SuccessReply::Appended), classify_append_error)
        }
        Request::TruncateOrReset(cut) => {
            map_response(client.cut(PARTITION_ID, cut), bounds, classify_control_error)
        }
        Request::ExpectOffsets { start, ref missing } => {
            let end = missing.last().map_or(0, |last| last.offsets.end);
            map_response(
                client.expect_offsets(PARTITION_ID, start..end),
                bounds,
                classify_control_error,
            )
        }
        Request::SetVisible(end) => {
            map_response(client.set_visible(PARTITION_ID, end), bounds, classify_control_error)
        }
        Request::Trim(up_to) => map_response(
            client.trim(PARTITION_ID, up_to),
            |trimmed| {
                Ok(SuccessReply::Trimmed { start: trimmed.start, segments: trimmed.segments })
            },
            classify_control_error,
        ),
        Request::Poll(query) => map_response(
            client.poll(PARTITION_ID, query),
            |records| poll_response(&records),
            classify_poll_error,
        ),
        Request::ReadBatches(query) => map_response(
            client.read_batches(PARTITION_ID, query),
            |records| {
                Ok(reply_from_records(&records, ReadContent::Batches(records.slices().concat())))
            },
            classify_poll_error,
        ),
        Request::Snapshot => map_response(
            client.snapshot(PARTITION_ID),
            |it| Ok(SuccessReply::Snapshot(it)),
            classify_control_error,
        ),
    }
}

fn reply_from_records(records: &Records, content: ReadContent) -> SuccessReply {
    let next = records.next_offset();
    SuccessReply::Read(ReadResult {
        offsets: records.first_offset().unwrap_or(next)..next,
        content,
    })
}

fn poll_response(records: &Records) -> Response {
    let invalid =
        |error| (ErrorClass::Impossible, format!("a poll returned invalid bytes: {error}"));
    let mut ids = Vec::new();
    for batch in records.batches() {
        ids.extend(batch.map_err(invalid)?.verify().map_err(invalid)?.frames().map(|f| f.id()));
    }
    Ok(reply_from_records(records, ReadContent::MessageIds(ids)))
}

fn classify_partition_failure(failure: &PartitionFailure) -> ErrorClass {
    match &failure.reason {
        FailureReason::Open(_) => ErrorClass::Unknown,
        _ => ErrorClass::Impossible,
    }
}

fn classify_append_error(error: &AppendError) -> ErrorClass {
    use storage::AppendError as E;
    match error {
        AppendError::Storage(E::WrongOffset { .. }) => ErrorClass::Invalid,
        AppendError::Storage(E::StorageFull(_) | E::NoSegment(_) | E::NoFile(_)) => {
            ErrorClass::Unchanged
        }
        AppendError::Storage(E::Poisoned(_)) => ErrorClass::Unknown,
        AppendError::PartitionFailed(failure) => classify_partition_failure(failure),
        _ => ErrorClass::Impossible,
    }
}

fn classify_poll_error(error: &PollError) -> ErrorClass {
    match error {
        PollError::Storage(storage::PollError::Io(_)) => ErrorClass::Unchanged,
        PollError::Storage(storage::PollError::Corrupt { resume_offset: Some(end), .. }) => {
            ErrorClass::Hole(*end)
        }
        PollError::PartitionFailed(failure) => classify_partition_failure(failure),
        _ => ErrorClass::Impossible,
    }
}

pub(super) fn classify_control_error(error: &ControlError) -> ErrorClass {
    match error {
        ControlError::Log(
            LogError::Visible { .. } | LogError::OutOfRange { .. } | LogError::InsideBatch { .. },
        ) => ErrorClass::Invalid,
        ControlError::Log(LogError::BackupRunning)
        | ControlError::Trim(TrimError::BackupRunning) => ErrorClass::Pinned,
        ControlError::Log(LogError::Unusable(_) | LogError::Io(_)) => ErrorClass::Unchanged,
        ControlError::Trim(_) => ErrorClass::Unknown,
        ControlError::Unavailable(Unavailable::PartitionFailed(failure)) => {
            classify_partition_failure(failure)
        }
        _ => ErrorClass::Impossible,
    }
}
