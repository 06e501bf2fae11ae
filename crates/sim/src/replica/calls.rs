//! Sends a replica's requests and classifies the responses.

use std::pin::Pin;

use corelog_shard::{
    AppendError, Client, ControlError, FailureReason, PartitionFailure, PartitionId, PollError,
    Records, Unavailable,
};
use corelog_storage::{self as storage, LogBounds, LogError, Snapshot, TrimError};

use super::oracle::{Content, Seen};
use super::requests::Request;

pub(super) const ID: PartitionId = PartitionId::new(0, 0, 0);

#[derive(Debug)]
pub(super) enum Done {
    Appended,
    Bounds(LogBounds),
    Trimmed { start: u64, segments: usize },
    Read(Seen),
    Snapshot(Box<Snapshot>),
}

/// What an error says about the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The request does not fit the log, which is unchanged.
    Invalid,
    /// A snapshot exists. The log is unchanged.
    Pinned,
    /// An I/O error left the log unchanged.
    Unchanged,
    /// After an I/O error, the request may have taken effect.
    Unknown,
    /// A read has met a hole that ends at this offset.
    Hole(u64),
    /// Nothing in the scenario can cause it: damage, for example.
    Impossible,
}

pub(super) type Response = Result<Done, (Kind, String)>;

/// Sends `request` now.
pub(super) fn send(client: &Client, request: &Request) -> Pin<Box<dyn Future<Output = Response>>> {
    fn then<T, E: ToString + 'static>(
        call: impl Future<Output = Result<T, E>> + 'static,
        done: impl FnOnce(T) -> Response + 'static,
        kind: fn(&E) -> Kind,
    ) -> Pin<Box<dyn Future<Output = Response>>> {
        Box::pin(
            async move { done(call.await.map_err(|error| (kind(&error), error.to_string()))?) },
        )
    }
    let bounds = |bounds| Ok(Done::Bounds(bounds));
    match *request {
        Request::Append(ref batch, ack) => {
            let call = client.append_stamped(ID, batch.bytes.clone(), ack);
            then(call, |_| Ok(Done::Appended), of_append)
        }
        Request::Cut(cut) => then(client.cut(ID, cut), bounds, of_control),
        Request::Expect { start, ref missing } => {
            let end = missing.last().map_or(0, |last| last.offsets.end);
            then(client.expect_offsets(ID, start..end), bounds, of_control)
        }
        Request::SetVisible(end) => then(client.set_visible(ID, end), bounds, of_control),
        Request::Trim(up_to) => then(
            client.trim(ID, up_to),
            |trimmed| Ok(Done::Trimmed { start: trimmed.start, segments: trimmed.segments }),
            of_control,
        ),
        Request::Poll(query) => then(client.poll(ID, query), |records| messages(&records), of_poll),
        Request::ReadBatches(query) => then(
            client.read_batches(ID, query),
            |records| Ok(read(&records, Content::Batches(records.slices().concat()))),
            of_poll,
        ),
        Request::Snapshot => then(client.snapshot(ID), |it| Ok(Done::Snapshot(it)), of_control),
    }
}

fn read(records: &Records, content: Content) -> Done {
    let next = records.next_offset();
    Done::Read(Seen { offsets: records.first_offset().unwrap_or(next)..next, content })
}

fn messages(records: &Records) -> Response {
    let invalid = |error| (Kind::Impossible, format!("a poll returned invalid bytes: {error}"));
    let mut ids = Vec::new();
    for batch in records.batches() {
        ids.extend(batch.map_err(invalid)?.verify().map_err(invalid)?.frames().map(|f| f.id()));
    }
    Ok(read(records, Content::Messages(ids)))
}

fn of_failure(failure: &PartitionFailure) -> Kind {
    match &failure.reason {
        FailureReason::Open(_) => Kind::Unknown,
        _ => Kind::Impossible,
    }
}

fn of_append(error: &AppendError) -> Kind {
    use storage::AppendError as E;
    match error {
        AppendError::Storage(E::WrongOffset { .. }) => Kind::Invalid,
        AppendError::Storage(E::StorageFull(_) | E::NoSegment(_) | E::NoFile(_)) => Kind::Unchanged,
        AppendError::Storage(E::Poisoned(_)) => Kind::Unknown,
        AppendError::PartitionFailed(failure) => of_failure(failure),
        _ => Kind::Impossible,
    }
}

fn of_poll(error: &PollError) -> Kind {
    match error {
        PollError::Storage(storage::PollError::Io(_)) => Kind::Unchanged,
        PollError::Storage(storage::PollError::Corrupt { resume_offset: Some(end), .. }) => {
            Kind::Hole(*end)
        }
        PollError::PartitionFailed(failure) => of_failure(failure),
        _ => Kind::Impossible,
    }
}

pub(super) fn of_control(error: &ControlError) -> Kind {
    match error {
        ControlError::Log(
            LogError::Visible { .. } | LogError::OutOfRange { .. } | LogError::InsideBatch { .. },
        ) => Kind::Invalid,
        ControlError::Log(LogError::BackupRunning)
        | ControlError::Trim(TrimError::BackupRunning) => Kind::Pinned,
        ControlError::Log(LogError::Unusable(_) | LogError::Io(_)) => Kind::Unchanged,
        ControlError::Trim(_) => Kind::Unknown,
        ControlError::Unavailable(Unavailable::PartitionFailed(failure)) => of_failure(failure),
        _ => Kind::Impossible,
    }
}
