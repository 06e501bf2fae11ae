//! Partitions and segments.

use corelog::streams::Catalog;

use super::access::Permit;
use super::catalog::done;
use super::{Answered, Here, cluster};
use crate::wire::answer::Answer;
use crate::wire::command::{DeleteSegments, Partitions};
use crate::wire::status::{self, Failure, Status};

pub(super) async fn create(here: &Here, to: &Catalog, body: &[u8]) -> Answered {
    let Partitions { topic, count } = Partitions::decode(body)?;
    bounded(count, 1)?;
    done(here, to.add_partitions(topic.stream, topic.topic, count).await)
}

pub(super) async fn delete(here: &Here, to: &Catalog, body: &[u8]) -> Answered {
    let Partitions { topic, count } = Partitions::decode(body)?;
    bounded(count, 1)?;
    done(here, to.remove_partitions(topic.stream, topic.topic, count).await)
}

/// Refuses a request for fewer partitions than `min`, or too many, before it is asked whose they
/// are: the reference server looks in this order.
pub(super) fn bounded(count: u32, min: u32) -> Result<(), Failure> {
    const MAX: u32 = 1000;
    match (min..=MAX).contains(&count) {
        true => Ok(()),
        false => Err(Failure::Refused(Status::TOO_MANY_PARTITIONS)),
    }
}

/// As in the reference server, this succeeds even if consumers hold the segments, so they are logged.
pub(super) async fn delete_segments(here: &Here, permit: Permit<'_>, body: &[u8]) -> Answered {
    let DeleteSegments { topic, partition, count } = DeleteSegments::decode(body)?;
    let client = here.client.pinned();
    let id = here.partition(topic, partition).map_err(Failure::Result)?;
    permit.confirm(here, id.stream, id.topic)?;
    // If the partition cannot answer, the deletion reports why.
    for hold in client.log(id).holders(count).await.unwrap_or_default() {
        let name = here.shared.names.of(&client.catalog(), id, hold.consumer);
        here.shared.events.consumer_blocks_deletion(id, hold, name.as_deref());
    }
    if let Some(cluster) = &here.shared.cluster {
        let incarnation = cluster::incarnation(here, permit, topic, id)?;
        return match cluster.delete_segments(id, incarnation, count).await {
            Ok(()) => Ok(Answer::done(&[])),
            Err(error) => Err(Failure::Refused(status::of_write(error))),
        };
    }
    match client.delete_segments(id, count).await {
        Ok(_) => Ok(Answer::done(&[])),
        Err(error) => Err(Failure::Result(status::of_control(&error))),
    }
}
