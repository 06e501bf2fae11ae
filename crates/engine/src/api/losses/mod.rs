//! Lists the losses that wait for an operator's decision, and accepts them.

mod id;

pub use id::LossId;

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;

use corelog_io::IoError;
use corelog_shard::{ClientLimits, ControlError, FailureReason, PartitionId, Unavailable};
use corelog_storage::{ACCEPT_LOSS, LossQuery, LostRange, OpenError};

use crate::api::client::Client;
use crate::api::error::ReopenError;
use crate::data_dir::{create_dirs, sync_dir};
use crate::lifecycle::opening::{call, wait};

/// Partitions that are searched at a time.
const AT_ONCE: usize = 8;
/// A search ends with the partition in which it has found this many.
const LOSSES_MAX: usize = 10_000;

/// Data that no reachable copy holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The id to pass to [`accept_loss`]. The partitions of a lost journal share one.
    pub id: LossId,
    /// The partition, unless the catalog does not list it.
    pub partition: Option<PartitionId>,
    /// The lost offsets. If their end is unknown, it is `u64::MAX`, and they are issued again after acceptance.
    pub offsets: Range<u64>,
    /// A human-readable description of the cause.
    pub cause: String,
    /// The other copies that were tried, each with its result.
    pub tried: Vec<String>,
    /// A copy could not be read, so the loss cannot be accepted yet.
    pub is_uncertain: bool,
}

/// When an accepted loss stops blocking consumers or producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effective {
    /// At once.
    Now,
    /// When the engine is opened again.
    AfterRestart,
}

/// Why [`accept_loss`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AcceptError {
    /// There is no such loss.
    #[error("it is not lost, or was accepted before")]
    NotLost,
    /// A copy could not be read.
    #[error(
        "a copy could not be read, and may still hold the messages; restore access to it first"
    )]
    Uncertain,
    /// The partition is unavailable, or could not store the decision.
    #[error(transparent)]
    Partition(#[from] ControlError),
    /// The decision could not be stored.
    #[error(transparent)]
    Io(#[from] IoError),
    /// The decision is stored, but the partition did not open.
    #[error(transparent)]
    Reopen(#[from] ReopenError),
}

/// Lists the losses that were not accepted, up to about 1,000 per partition and 10,000 in all.
/// It verifies the segments that are known to be damaged,
/// or with `reads_all` every segment including the evicted ones, and tries all other copies. Blocks.
///
/// # Errors
/// The engine is closed, or this is a shard's thread.
pub fn find_losses(client: &Client, reads_all: bool) -> Result<Vec<Loss>, ControlError> {
    let mut losses = Vec::new();
    for (cause, victims) in &client.control.works.journals().doubts {
        let unlisted = victims.is_empty().then_some(None);
        for partition in victims.iter().copied().map(Some).chain(unlisted) {
            let bounds = partition.and_then(|id| call(|| client.log(id).bounds()).ok());
            losses.push(open_ended(
                LossId::Journal,
                partition,
                bounds.map_or(0, |it| it.end),
                cause.to_string(),
            ));
        }
    }
    let shards = client.control.shards.client(&ClientLimits::default());
    let ask = |id| shards.losses(id, if reads_all { LossQuery::All } else { LossQuery::Known });
    let (mut waiting, mut asked) = (client.control.used_partitions().into_iter(), VecDeque::new());
    while losses.len() < LOSSES_MAX {
        asked.extend(waiting.by_ref().take(AT_ONCE - asked.len()).map(|id| (id, ask(id))));
        let Some((id, reply)) = asked.pop_front() else { break };
        losses.extend(of_partition(id, wait(reply, || ask(id)))?);
    }
    Ok(losses)
}

/// Checks a loss again and records that it is accepted. No file is changed or deleted. Polls skip accepted messages
/// unless [`EngineBuilder::on_gap`](crate::EngineBuilder::on_gap) is `Fail`. Blocks.
///
/// # Errors
/// See [`AcceptError`].
pub fn accept_loss(client: &Client, loss: &LossId) -> Result<Effective, AcceptError> {
    let works = &client.control.works;
    let (id, offsets) = match loss {
        LossId::Journal if works.journals().doubts.is_empty() => return Err(AcceptError::NotLost),
        LossId::Journal => return Ok(mark(&works.dir().journals())?),
        LossId::Directory(id) => (*id, 0..0),
        LossId::Messages(id, offsets) => (*id, offsets.clone()),
    };
    let reply = call(|| client.shard.losses(id, LossQuery::Accept(offsets.clone())));
    let (is_served, found) = (reply.is_ok(), of_partition(id, reply)?);
    match (loss, found.first().map(|first| &first.id)) {
        _ if found.iter().any(|loss| loss.is_uncertain) => Err(AcceptError::Uncertain),
        (LossId::Messages(..), Some(LossId::Messages(..))) => Ok(Effective::Now),
        (LossId::Directory(_), Some(LossId::Directory(_))) => {
            let effective = mark(&works.dir().partition(id))?;
            if is_served {
                return Ok(effective);
            }
            client.reopen_partition_blocking(id)?;
            Ok(Effective::Now)
        }
        _ => Err(AcceptError::NotLost),
    }
}

/// Creates the marker that the next opening of `dir` consumes.
fn mark(dir: &Path) -> Result<Effective, IoError> {
    create_dirs(&dir.join(ACCEPT_LOSS))?;
    sync_dir(dir).map(|()| Effective::AfterRestart)
}

fn open_ended(id: LossId, partition: Option<PartitionId>, start: u64, cause: String) -> Loss {
    Loss { id, partition, offsets: start..u64::MAX, cause, tried: Vec::new(), is_uncertain: false }
}

fn of_partition(
    id: PartitionId,
    reply: Result<Vec<LostRange>, ControlError>,
) -> Result<Vec<Loss>, ControlError> {
    let directory = |start| {
        open_ended(
            LossId::Directory(id),
            Some(id),
            start,
            "the directory is missing or empty".to_owned(),
        )
    };
    let loss = |LostRange { offsets, cause, tried, is_uncertain, .. }| match offsets.end {
        u64::MAX => {
            Loss { tried: vec!["bucket (not stored there)".to_owned()], ..directory(offsets.start) }
        }
        _ => Loss {
            id: LossId::Messages(id, offsets.clone()),
            partition: Some(id),
            offsets,
            cause,
            tried,
            is_uncertain,
        },
    };
    match reply {
        Ok(ranges) => Ok(ranges.into_iter().map(loss).collect()),
        Err(ControlError::Unavailable(Unavailable::UnknownPartition(_))) => Ok(Vec::new()),
        Err(ControlError::Unavailable(Unavailable::PartitionFailed(failure))) => {
            Ok(vec![match &failure.reason {
                FailureReason::Open(error) if matches!(**error, OpenError::Missing { .. }) => {
                    directory(0)
                }
                _ => Loss {
                    cause: format!("not verified: {failure}"),
                    is_uncertain: true,
                    ..directory(0)
                },
            }])
        }
        Err(error) => Err(error),
    }
}
