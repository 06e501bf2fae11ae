//! Handles the requests that create or delete partitions, or delete segments.

use corelog::streams::Catalog;

use super::access::AccessPermit;
use super::catalog::response_for_change;
use super::{HandlerResult, ShardServer, cluster};
use crate::log::events;
use crate::wire::command::{CreateOrDeletePartitions, DeleteSegments};
use crate::wire::response::Response;
use crate::wire::status::{self, Failure, Status};

pub(super) async fn create(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let CreateOrDeletePartitions { topic, partition_count: count } =
        CreateOrDeletePartitions::decode(body)?;
    check_partition_count(count, 1)?;
    response_for_change(catalog.add_partitions(topic.stream, topic.topic, count).await)
}

pub(super) async fn delete(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let CreateOrDeletePartitions { topic, partition_count: count } =
        CreateOrDeletePartitions::decode(body)?;
    check_partition_count(count, 1)?;
    response_for_change(catalog.remove_partitions(topic.stream, topic.topic, count).await)
}

/// Refuses a partition count below `min` or above the limit per request. As in Apache Iggy's
/// server, this is checked before the topic is looked up.
pub(super) fn check_partition_count(count: u32, min: u32) -> Result<(), Failure> {
    const PARTITIONS_PER_REQUEST_MAX: u32 = 1000;
    match (min..=PARTITIONS_PER_REQUEST_MAX).contains(&count) {
        true => Ok(()),
        false => Err(Failure::InReplyHeader(Status::TOO_MANY_PARTITIONS)),
    }
}

/// DELETE_SEGMENTS. Like Apache Iggy's server, it reports success even if lagging consumers prevent
/// the deletion. Those consumers are logged, so that the operator can see why segments remain.
pub(super) async fn delete_segments(
    server: &ShardServer,
    permit: AccessPermit<'_>,
    body: &[u8],
) -> HandlerResult {
    let DeleteSegments { topic, partition, segment_count: count } = DeleteSegments::decode(body)?;
    let client = server.engine_client.pinned();
    let id = server.find_partition(topic, partition).map_err(Failure::InReplyBody)?;
    permit.check_covers_topic(server, id.stream, id.topic)?;
    // Ignore an error here, because the deletion below reports it.
    for hold in client.log(id).holders(count).await.unwrap_or_default() {
        let name = server.shared.consumer_names.lookup(&client.catalog(), id, hold.consumer);
        events::log_consumer_blocks_deletion(id, hold, name.as_deref());
    }
    if let Some(cluster) = &server.shared.cluster {
        let incarnation = cluster::authorized_partition_incarnation(server, permit, topic, id)?;
        return match cluster.delete_segments(id, incarnation, count).await {
            Ok(()) => Ok(Response::change_succeeded(&[])),
            Err(error) => Err(Failure::InReplyHeader(status::from_cluster_error(error))),
        };
    }
    match client.delete_segments(id, count).await {
        Ok(_) => Ok(Response::change_succeeded(&[])),
        Err(error) => Err(Failure::InReplyBody(status::from_control_error(&error))),
    }
}
