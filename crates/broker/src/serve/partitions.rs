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

/// Where nothing can be deleted, that is success.
pub(super) async fn delete_segments(here: &Here, permit: Permit<'_>, body: &[u8]) -> Answered {
    let DeleteSegments { topic, partition, count } = DeleteSegments::decode(body)?;
    let client = here.client.pinned();
    let id = here.partition(topic, partition).map_err(Failure::Result)?;
    permit.confirm(here, id.stream, id.topic)?;
    let replicated =
        |cluster| Ok::<_, Failure>((cluster, cluster::incarnation(here, permit, topic, id)?));
    let replicated = here.shared.cluster.as_ref().map(replicated).transpose()?;
    match client.delete_segments(id, count).await {
        Ok(trimmed) => {
            if let Some((cluster, incarnation)) = replicated {
                // They are gone here, so the request must not be reported as not accepted.
                let replicated = cluster.trimmed(id, incarnation, trimmed.start).await;
                replicated.map_err(|_| Failure::Result(Status::NOT_DONE))?;
            }
            Ok(Answer::done(&[]))
        }
        Err(error) => Err(Failure::Result(status::of_control(&error))),
    }
}
