//! Handles the requests that create or delete partitions, or delete segments.

use corelog::streams::Catalog;

use super::access::AccessPermit;
use super::catalog::change_response;
use super::{HandlerResult, ShardServer, cluster};
use crate::wire::command::{DeleteSegments, PartitionsChange};
use crate::wire::response::Response;
use crate::wire::status::{self, Failure, Status};

pub(super) async fn create(server: &ShardServer, catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let PartitionsChange { topic, count } = PartitionsChange::decode(body)?;
    check_count(count, 1)?;
    change_response(server, catalog.add_partitions(topic.stream, topic.topic, count).await)
}

pub(super) async fn delete(server: &ShardServer, catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let PartitionsChange { topic, count } = PartitionsChange::decode(body)?;
    check_count(count, 1)?;
    change_response(server, catalog.remove_partitions(topic.stream, topic.topic, count).await)
}

/// Refuses a partition count below `min` or above the limit per request. As in Apache Iggy's
/// server, this is checked before the topic is looked up.
pub(super) fn check_count(count: u32, min: u32) -> Result<(), Failure> {
    const MAX: u32 = 1000;
    match (min..=MAX).contains(&count) {
        true => Ok(()),
        false => Err(Failure::Refused(Status::TOO_MANY_PARTITIONS)),
    }
}

/// DELETE_SEGMENTS. Like Apache Iggy's server, it reports success even if lagging consumers prevent
/// the deletion. Those consumers are logged, so that the operator can see why segments remain.
pub(super) async fn delete_segments(
    server: &ShardServer,
    permit: AccessPermit<'_>,
    body: &[u8],
) -> HandlerResult {
    let DeleteSegments { topic, partition, count } = DeleteSegments::decode(body)?;
    let client = server.client.pinned();
    let id = server.partition(topic, partition).map_err(Failure::InResultSection)?;
    permit.confirm(server, id.stream, id.topic)?;
    // Ignore an error here, because the deletion below reports it.
    for hold in client.log(id).holders(count).await.unwrap_or_default() {
        let name = server.shared.consumer_names.lookup(&client.catalog(), id, hold.consumer);
        server.shared.events.consumer_blocks_deletion(id, hold, name.as_deref());
    }
    if let Some(cluster) = &server.shared.cluster {
        let incarnation = cluster::incarnation(server, permit, topic, id)?;
        return match cluster.delete_segments(id, incarnation, count).await {
            Ok(()) => Ok(Response::change_succeeded(&[])),
            Err(error) => Err(Failure::Refused(status::from_cluster_error(error))),
        };
    }
    match client.delete_segments(id, count).await {
        Ok(_) => Ok(Response::change_succeeded(&[])),
        Err(error) => Err(Failure::InResultSection(status::from_control_error(&error))),
    }
}
