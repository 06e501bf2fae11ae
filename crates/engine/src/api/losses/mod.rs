//! Lists losses, and accepts those that await an operator's decision.
//!
//! Every kind of loss goes through the same steps: collect evidence, check each known copy, record
//! a decision that names the evidence, apply the decision, and remove its record.
//!
//! | kind | evidence | recorded as | the loss ends when |
//! | --- | --- | --- | --- |
//! | messages | offsets that no copy can serve | a `.gap` file | the messages are readable or deleted |
//! | tail | its copy in quarantine | a new name for the copy | the decision is recorded |
//! | directory | the incarnation, and its end offset in the bucket | a marker file | the partition opens |
//! | journal | each file's length and damage | a marker file | the journals are replaced |

mod accept;
mod id;
mod survey;
mod truncated_tail;

pub use id::LossId;

use std::ops::Range;
use std::time::Duration;
use std::{fmt, io};

use corelog_io::IoError;
use corelog_shard::{ControlError, PartitionId};
use corelog_storage::LossQuery;

pub(crate) use self::survey::LossSurvey;
use crate::api::client::Client;
use crate::api::error::ReopenError;

/// Data that no reachable copy holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The id to pass to [`accept_loss`]. The partitions of a lost journal share one.
    pub id: LossId,
    /// The affected partition. `None` if the catalog no longer lists it.
    pub partition: Option<PartitionId>,
    /// The lost offsets. If the end of the range is unknown, it is `u64::MAX`, and the offsets are
    /// reused after the loss is accepted.
    pub offsets: Range<u64>,
    /// A human-readable description of the cause.
    pub cause: String,
    /// The other copies of the data, such as the bucket's, that were tried, each with its result.
    pub tried: Vec<String>,
    /// Whether some copy could not be read, in which case the loss cannot be accepted yet.
    pub is_uncertain: bool,
    /// Whether the loss needs a decision.
    pub state: LossState,
    /// A fingerprint of the damage that was found, for [`Decision::evidence`]. Its format is not
    /// stable.
    pub evidence: String,
}

/// Whether a [`Loss`] needs a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossState {
    /// The local data is damaged or missing.
    Lost,
    /// The data could not be checked, and may be sound.
    Unverified,
    /// The missing files were restored. The engine reads them when it is opened again.
    Returned,
    /// The loss was accepted. That takes effect when the engine is opened again.
    Accepted,
    /// The loss was accepted, or `corelog-dump repair` has removed the messages. Polls skip these
    /// offsets, which are listed until retention or a trim deletes them.
    Skipped,
}

/// An operator's decision to accept a loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The loss.
    pub id: LossId,
    /// The [`Loss::evidence`] that the operator saw. `None` accepts the loss with this id
    /// regardless of its evidence.
    pub evidence: Option<String>,
}

impl Loss {
    /// Creates a loss that begins at offset `start` and whose end is unknown.
    fn starting_at_offset(id: LossId, start: u64, cause: &str) -> Loss {
        let partition = match id {
            LossId::Journal => None,
            LossId::Directory(id) | LossId::Messages(id, _) | LossId::Tail(id, _) => Some(id),
        };
        let offsets = start..u64::MAX;
        let cause = cause.to_owned();
        let state = LossState::Lost;
        let (tried, evidence) = Default::default();
        Loss { id, partition, offsets, cause, tried, is_uncertain: false, state, evidence }
    }

    /// Marks the loss as uncertain because `copy` could not be read. This replaces any earlier
    /// result for that copy.
    fn with_unreadable_copy(mut self, copy: &str, why: &dyn fmt::Display) -> Loss {
        self.tried.retain(|tried| !tried.starts_with(copy));
        self.tried.push(format!("{copy} (unavailable: {why})"));
        Loss { is_uncertain: true, ..self }
    }
}

/// When an accepted loss stops blocking consumers or producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effective {
    /// Immediately.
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
    /// The loss no longer matches the evidence in the decision.
    #[error("it has changed since it was listed; list the losses again")]
    Changed,
    /// The timeout has passed. The decision may still be stored.
    #[error("the time ran out, and it may or may not be accepted; raise --timeout")]
    TimedOut,
    /// An earlier decision for the same partition failed, which interrupted this decision. It may
    /// still have been stored.
    #[error("an earlier error of this partition interrupted it")]
    Interrupted,
}

/// Lists the losses that were not accepted, up to about 1,000 per partition and 10,000 in all. It
/// verifies the segments that are known to be damaged, and tries all other copies. If `reads_all`
/// is true, it verifies every segment, including the evicted ones. This call blocks.
///
/// # Errors
/// The engine is closed, or this is a shard's thread.
pub fn find_losses(client: &Client, reads_all: bool) -> Result<Vec<Loss>, ControlError> {
    let mut losses = survey_losses(client, reads_all, None)?;
    losses.retain(|loss| matches!(loss.state, LossState::Lost | LossState::Unverified));
    Ok(losses)
}

/// As [`find_losses`], but includes the losses that a restart will resolve, and the accepted ones
/// that are still in a log, as [`LossState::Skipped`]. Partitions that have not responded within
/// `timeout` are [`LossState::Unverified`].
///
/// # Errors
/// The engine is closed, or this is a shard's thread.
pub fn survey_losses(
    client: &Client,
    reads_all: bool,
    timeout: Option<Duration>,
) -> Result<Vec<Loss>, ControlError> {
    let query = if reads_all { LossQuery::All } else { LossQuery::Known };
    LossSurvey::with_bucket_check(client, timeout)?.all_losses(query)
}

/// Checks a loss again and records that it is accepted. No data is changed or deleted. Polls skip accepted messages
/// unless [`EngineBuilder::on_gap`](crate::EngineBuilder::on_gap) is `Fail`. Blocks.
///
/// # Errors
/// See [`AcceptError`].
pub fn accept_loss(client: &Client, loss: &LossId) -> Result<Effective, AcceptError> {
    let decision = Decision { id: loss.clone(), evidence: None };
    accept_losses(client, &[decision], None, |_| Ok(()))?.remove(0)
}

/// As [`accept_loss`] for each decision, within one `timeout`. Adjacent decisions about the messages of one
/// partition share their reads.
///
/// `before_recreating` is called after the loss of a directory is confirmed and before it is recorded, so that a
/// replication layer can store its own record first.
///
/// # Errors
/// This is a shard's thread. Otherwise each decision has a result, in order.
pub fn accept_losses(
    client: &Client,
    decisions: &[Decision],
    timeout: Option<Duration>,
    before_recreating: impl Fn(PartitionId) -> io::Result<()>,
) -> Result<Vec<Result<Effective, AcceptError>>, ControlError> {
    Ok(LossSurvey::with_bucket_check(client, timeout)?.accept_losses(decisions, &before_recreating))
}
