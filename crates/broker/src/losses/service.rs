//! The requests of the `--losses` command, and their execution on an open engine.

use std::path::Path;

use corelog::Client;
use corelog::repair::{Effective, Loss, LossId, accept_loss, find_losses};
use corelog_cluster::{expect_empty_partition, is_member};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    List { reads_all: bool },
    Accept(String),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Listed(Vec<Row>),
    Accepted { needs_restart: bool },
    Failed(String),
}

/// A loss as the operator sees it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Row {
    pub(super) id: String,
    pub(super) text: String,
    pub(super) is_uncertain: bool,
}

pub(crate) fn execute(client: &Client, data: &Path, request: &Request) -> Reply {
    let run = || -> Result<Reply, Box<dyn std::error::Error>> {
        Ok(match request {
            Request::List { reads_all } => Reply::Listed(
                find_losses(client, *reads_all)?
                    .iter()
                    .map(|loss| row(client, loss, is_member(data)))
                    .collect(),
            ),
            Request::Accept(id) => {
                let (id, mut needs_restart) = (id.parse()?, false);
                if let LossId::Directory(id) = id
                    && is_member(data)
                {
                    let topic = client.catalog().topic(id.stream, id.topic);
                    let incarnation =
                        topic.and_then(|it| it.partitions.get(id.partition as usize).copied());
                    expect_empty_partition(data, incarnation.ok_or("it was deleted")?)?;
                    needs_restart = true;
                }
                needs_restart |= accept_loss(client, &id)? == Effective::AfterRestart;
                Reply::Accepted { needs_restart }
            }
        })
    };
    run().unwrap_or_else(|error| Reply::Failed(error.to_string()))
}

fn row(client: &Client, loss: &Loss, is_member: bool) -> Row {
    let Loss { id, offsets, cause, tried, .. } = loss;
    let (catalog, is_open_ended) = (client.catalog(), offsets.end == u64::MAX);
    let place = loss.partition.and_then(|id| {
        let (stream, topic) = (catalog.stream(id.stream)?, catalog.topic(id.stream, id.topic)?);
        Some(format!(
            "stream {:?}, topic {:?}, partition {}",
            stream.name, topic.name, id.partition
        ))
    });
    let place = place.unwrap_or_else(|| "not in the catalog".to_owned());
    let offsets = match is_open_ended {
        true => format!("any from {} on", offsets.start),
        false => format!(
            "{} to {} ({} in all)",
            offsets.start,
            offsets.end - 1,
            offsets.end - offsets.start
        ),
    };
    let tried = if tried.is_empty() { "none".to_owned() } else { tried.join(", ") };
    let effect = match () {
        () if loss.is_uncertain => "refused until every copy can be read",
        () if is_open_ended && is_member => {
            "creates it again; messages that no peer holds are then listed as lost"
        }
        () if loss.partition.is_none() => "moves the journals to quarantine",
        () if is_open_ended => "lets sends resume, which reuse these offsets",
        () => "lets consumers skip these offsets",
    };
    let text = format!(
        "{id}  {place}\n  offsets:      {offsets}\n  cause:        {cause}\n  other copies: {tried}\n  accepting:    {effect}"
    );
    Row { id: id.to_string(), text, is_uncertain: loss.is_uncertain }
}
