//! Stores, deletes and returns the offsets of consumers and groups.

use corelog::internal::{GroupId, GroupOffsetError, Member};

use super::access::AccessPermit;
use super::cluster::ConsumerOffsetReplicationGuard;
use super::{HandlerResult, ShardServer, permission_rules};
use crate::session::Session;
use crate::wire::command::{ConsumerOffsetPath, MalformedBody, StoreOffset};
use crate::wire::response::{Response, put_u32, put_u64};
use crate::wire::status::{self, Failure, Status};
use corelog::consumers::{ConsumerKey, ConsumerKind};
use corelog::{Ack, PartitionId};

/// The failure for a malformed request and for a missing stream, topic, partition or group. Apache
/// Iggy's server does not distinguish these cases.
const TARGET_NOT_FOUND: Failure = Failure::InReplyHeader(Status::RESOURCE_NOT_FOUND);

/// The partition and the consumer that an offset belongs to.
struct ConsumerOffsetTarget {
    partition: PartitionId,
    /// The group, if the offset is a group's.
    group: Option<GroupId>,
    consumer: ConsumerKey,
}

pub(super) async fn store(
    server: &ShardServer,
    session: &mut Session,
    permit: AccessPermit<'_>,
    body: &[u8],
) -> HandlerResult {
    let command = StoreOffset::decode(body).map_err(|MalformedBody| TARGET_NOT_FOUND)?;
    store_or_delete_offset(server, session, permit, &command.path, Some(command.offset)).await
}

pub(super) async fn delete(
    server: &ShardServer,
    session: &mut Session,
    permit: AccessPermit<'_>,
    body: &[u8],
) -> HandlerResult {
    let path = ConsumerOffsetPath::decode_delete_request(body)
        .map_err(|MalformedBody| TARGET_NOT_FOUND)?;
    store_or_delete_offset(server, session, permit, &path, None).await
}

/// Stores `offset`, or deletes the stored offset if it is `None`. Regardless of the
/// `consumer_offset_durability` option, the change is durable before it is acknowledged: on the
/// local disk or, in a cluster, in the logs of a majority of the nodes.
async fn store_or_delete_offset(
    server: &ShardServer,
    session: &mut Session,
    permit: AccessPermit<'_>,
    path: &ConsumerOffsetPath<'_>,
    offset: Option<u64>,
) -> HandlerResult {
    let shard = server.shard.pinned();
    let groups = &server.groups;
    let ConsumerOffsetTarget { partition, group, consumer } =
        resolve_target(server, path).ok_or(TARGET_NOT_FOUND)?;
    permit.check_covers_topic(server, partition.stream, partition.topic)?;
    let ack = if server.shared.cluster.is_some() { Ack::Appended } else { Ack::Durable };
    let number = partition.partition;
    let replication = ConsumerOffsetReplicationGuard::new(server, partition, consumer, true);
    let write_without_membership = || match offset {
        Some(offset) => shard.store_offset(partition, consumer, offset, ack),
        None => shard.delete_offset(partition, consumer, ack),
    };
    let done = match group {
        None => {
            server.remember_consumer(session, path.consumer.id);
            write_without_membership().await.map_err(|error| status::from_offset_error(&error))
        }
        Some(group) => {
            let member = session_as_member(session, group)?;
            let call = match offset {
                Some(offset) => shard.store_offset_as(groups, member, number, offset, ack),
                None => shard.delete_offset_as(groups, member, number, ack),
            };
            match call.await {
                Err(GroupOffsetError::Group(_)) => {
                    match submit_if_group_is_empty(
                        server,
                        session,
                        member,
                        write_without_membership,
                    ) {
                        Some(call) => call.await.map_err(|error| status::from_offset_error(&error)),
                        None => Err(Status::RESOURCE_NOT_FOUND),
                    }
                }
                done => done.map_err(group_offset_status),
            }
        }
    };
    if let Err(status) = done {
        replication.replicate_unless(status != Status::NOT_DONE);
        return Err(Failure::InReplyHeader(status));
    }
    replication
        .wait_replicated()
        .await
        .map(|()| Response::change_succeeded(&[]))
        .map_err(Failure::InReplyHeader)
}

/// Runs `submit` if the group has no members and the user may manage its topic. An evicted member
/// is refused, because its late commit could overwrite the offset that its successor stored.
fn submit_if_group_is_empty<T>(
    server: &ShardServer,
    session: &Session,
    member: Member,
    submit: impl FnOnce() -> T,
) -> Option<T> {
    let topic = server.resolve_ids(member.group.stream, Some(member.group.topic))?;
    if !session
        .user()?
        .permissions
        .as_ref()?
        .effective_on(topic)
        .allows_any_of(permission_rules::SET_EMPTY_GROUP_OFFSETS)
    {
        return None;
    }
    session.registration.run_unless_group_member(member, || {
        server.groups.details(member.group).ok()?.members.is_empty().then(submit)
    })
}

/// GET_CONSUMER_OFFSET. The response is empty if no offset is stored, or the topic or group does
/// not exist.
pub(super) async fn get(server: &ShardServer, body: &[u8]) -> HandlerResult {
    let Ok(mut path) = ConsumerOffsetPath::decode(body) else { return Ok(Response::empty()) };
    path.partition.get_or_insert(0);
    let shard = server.shard.pinned();
    let Some(ConsumerOffsetTarget { partition, consumer, .. }) = resolve_target(server, &path)
    else {
        return match server.find_topic(path.topic) {
            // The topic and the consumer exist, so it is the partition that is missing.
            Ok(_) if consumer_exists(server, &path) => {
                Err(Failure::InReplyHeader(Status::PARTITION_NOT_FOUND))
            }
            _ => Ok(Response::empty()),
        };
    };
    let stored = shard.offset(partition, consumer).await;
    let Some(stored) = stored.map_err(|e| Failure::InReplyHeader(status::from_offset_error(&e)))?
    else {
        return Ok(Response::empty());
    };
    let last = last_visible_message_offset(server, partition).await?;
    let mut out = Vec::with_capacity(20);
    put_u32(&mut out, partition.partition);
    put_u64(&mut out, last);
    put_u64(&mut out, stored);
    Ok(Response::success(out))
}

/// The offset of the last message that polls can see, or 0 for an empty partition, as clients
/// expect.
pub(super) async fn last_visible_message_offset(
    server: &ShardServer,
    partition: PartitionId,
) -> Result<u64, Failure> {
    let bounds = server.engine_client.log(partition).bounds().await;
    let bounds =
        bounds.map_err(|error| Failure::InReplyHeader(status::from_bounds_error(&error)))?;
    Ok(bounds.visible.saturating_sub(1))
}

fn resolve_target(
    server: &ShardServer,
    path: &ConsumerOffsetPath<'_>,
) -> Option<ConsumerOffsetTarget> {
    let partition = server.find_partition(path.topic, path.partition?).ok()?;
    match path.consumer.kind {
        ConsumerKind::Consumer => Some(ConsumerOffsetTarget {
            partition,
            group: None,
            consumer: server.consumer_key(path.consumer.id),
        }),
        ConsumerKind::ConsumerGroup => {
            let group =
                server.router.group(path.topic.stream, path.topic.topic, path.consumer.id)?;
            Some(ConsumerOffsetTarget { partition, group: Some(group), consumer: group.consumer() })
        }
    }
}

/// Whether the consumer exists. An individual consumer always does, because it need not be created.
fn consumer_exists(server: &ShardServer, path: &ConsumerOffsetPath<'_>) -> bool {
    let topic = path.topic;
    let id = path.consumer.id;
    match path.consumer.kind {
        ConsumerKind::Consumer => true,
        ConsumerKind::ConsumerGroup => server.router.group(topic.stream, topic.topic, id).is_some(),
    }
}

fn session_as_member(session: &Session, group: GroupId) -> Result<Member, Failure> {
    let login = session.login.as_ref().ok_or(TARGET_NOT_FOUND)?;
    Ok(Member { group, client: login.client_id_for_groups })
}

fn group_offset_status(error: GroupOffsetError) -> Status {
    match error {
        GroupOffsetError::Offset(error) => status::from_offset_error(&error),
        // The client is not a member, or the partition is not assigned to it.
        _ => Status::RESOURCE_NOT_FOUND,
    }
}
