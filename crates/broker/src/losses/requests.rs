//! The requests of the `losses` command, and their execution on an open engine.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

use corelog::internal::{
    Decision, Effective, Loss, LossId, LossState, accept_losses, survey_losses,
};
use corelog::{Client, PartitionId};
use corelog_cluster::{Cluster, expect_empty_partition, is_member};
use futures_lite::future::block_on;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    List {
        reads_all: bool,
        timeout: Option<Duration>,
    },
    /// Accepts several losses, each given by its id and by the fingerprint of the damage from
    /// [`LossRow::evidence`].
    AcceptEach {
        losses: Vec<(String, String)>,
        timeout: Option<Duration>,
    },
}

impl Request {
    pub(super) fn reads_all(&self) -> bool {
        matches!(self, Request::List { reads_all: true, .. })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Listed(Vec<LossRow>),
    Accepted { needs_restart: bool },
    Each(Vec<Reply>),
    Failed(String),
}

/// One entry in the list of losses that is shown to the operator.
#[derive(Serialize, Deserialize)]
pub(crate) struct LossRow {
    pub(super) id: String,
    pub(super) text: String,
    pub(super) is_uncertain: bool,
    pub(super) kind: LossStatus,
    /// The fingerprint of the damage, which is sent back to accept the loss.
    pub(super) evidence: String,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq)]
pub(super) enum LossStatus {
    Lost,
    /// The data cannot be checked now, and may be intact.
    Unverified,
    /// The loss was accepted, and needs no further decision.
    Accepted,
}

pub(crate) fn execute(
    client: &Client,
    cluster: Option<&Cluster>,
    data: &Path,
    request: &Request,
) -> Reply {
    let run = || -> Result<Reply, Box<dyn Error>> {
        Ok(match request {
            Request::List { reads_all, timeout } => {
                let losses = survey_losses(client, *reads_all, *timeout)?;
                Reply::Listed(
                    losses.iter().map(|it| loss_row(client, it, is_member(data))).collect(),
                )
            }
            Request::AcceptEach { losses, timeout } => {
                Reply::Each(accept_and_replicate_losses(client, cluster, data, losses, *timeout)?)
            }
        })
    };
    run().unwrap_or_else(|error| Reply::Failed(error.to_string()))
}

fn accept_and_replicate_losses(
    client: &Client,
    cluster: Option<&Cluster>,
    data: &Path,
    losses: &[(String, String)],
    timeout: Option<Duration>,
) -> Result<Vec<Reply>, Box<dyn Error>> {
    let is_member = is_member(data);
    let mut decisions = Vec::new();
    for (id, evidence) in losses {
        decisions.push(Decision { id: id.parse()?, evidence: Some(evidence.clone()) });
    }
    let notify_cluster = |id: PartitionId| {
        let incarnation = client.catalog().incarnation(id);
        let incarnation = incarnation.ok_or_else(|| io::Error::other("it was deleted"))?;
        if is_member { expect_empty_partition(data, incarnation) } else { Ok(()) }
    };
    let outcomes = accept_losses(client, &decisions, timeout, notify_cluster)?;
    // After one replication has failed, skip the others instead of waiting for the same peers
    // again.
    let mut replicated = Ok(());
    let mut replicate = |loss: &LossId| {
        let (Some(cluster), LossId::Messages(id, offsets)) = (cluster, loss) else { return None };
        if replicated.is_ok() {
            replicated = block_on(cluster.replicate_loss(*id, offsets.clone()));
        }
        replicated.as_ref().err().map(ToString::to_string)
    };
    let replies = decisions.iter().zip(outcomes).map(|(decision, outcome)| match outcome {
        Ok(_) if let Some(why) = replicate(&decision.id) => Reply::Failed(format!(
            "this node has recorded it, but no majority has ({why}). Run `corelog-broker losses --full` on the \
             other nodes, which then adopt it"
        )),
        Ok(effective) => Reply::Accepted {
            needs_restart: effective == Effective::AfterRestart
                || (is_member && matches!(decision.id, LossId::Directory(_))),
        },
        Err(error) => Reply::Failed(error.to_string()),
    });
    Ok(replies.collect())
}

fn loss_row(client: &Client, loss: &Loss, is_member: bool) -> LossRow {
    let Loss { id, cause, tried, .. } = loss;
    let (kind, text) = match loss.state {
        LossState::Lost => (LossStatus::Lost, describe_loss(client, loss, is_member)),
        LossState::Skipped => (LossStatus::Accepted, describe_loss(client, loss, is_member)),
        LossState::Accepted => {
            (LossStatus::Accepted, format!("{id}  accepted; restart the broker to apply it"))
        }
        LossState::Returned => (
            LossStatus::Unverified,
            format!("{id}  files are back; restart the broker to use them"),
        ),
        _ if tried.is_empty() && matches!(id, LossId::Directory(_)) => {
            (LossStatus::Unverified, format!("{id}  {cause}"))
        }
        _ if tried.is_empty() => {
            (LossStatus::Unverified, format!("{id}  {cause}\n  restore access to it first"))
        }
        _ => (
            LossStatus::Unverified,
            format!("{id}  {cause}\n  restore access to: {}", tried.join(", ")),
        ),
    };
    let evidence = loss.evidence.clone();
    LossRow { id: id.to_string(), text, is_uncertain: loss.is_uncertain, kind, evidence }
}

fn describe_loss(client: &Client, loss: &Loss, is_member: bool) -> String {
    let Loss { id, offsets, cause, tried, .. } = loss;
    let catalog = client.catalog();
    let is_open_ended = offsets.end == u64::MAX;
    let location = loss.partition.and_then(|id| {
        let stream = catalog.stream(id.stream)?;
        let topic = catalog.topic(id.stream, id.topic)?;
        Some(format!(
            "stream {:?}, topic {:?}, partition {}",
            stream.name, topic.name, id.partition
        ))
    });
    let location = location.unwrap_or_else(|| "not in the catalog".to_owned());
    let offsets = match is_open_ended {
        true => format!("any from {} on", offsets.start),
        false => format!(
            "{} to {} ({} in all)",
            offsets.start,
            offsets.end - 1,
            offsets.end - offsets.start
        ),
    };
    let head = format!("{id}  {location}\n  offsets:      {offsets}\n  cause:        {cause}");
    if loss.state == LossState::Skipped {
        return format!("{head}\n  resolved:     consumers skip these offsets");
    }
    let tried = if tried.is_empty() { "none".to_owned() } else { tried.join(", ") };
    let effect = match () {
        () if loss.is_uncertain => "refused until every copy can be read",
        () if matches!(id, LossId::Tail(..)) => {
            "ends this report and keeps the copy; sends reuse these offsets either way"
        }
        () if is_open_ended && is_member => {
            "creates it again; messages that no peer holds are then listed as lost"
        }
        () if loss.partition.is_none() => "moves the journals to quarantine",
        () if is_open_ended => "lets sends resume, which reuse these offsets",
        () => "lets consumers skip these offsets",
    };
    format!("{head}\n  other copies: {tried}\n  accepting:    {effect}")
}
