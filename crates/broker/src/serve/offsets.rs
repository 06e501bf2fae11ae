//! What consumers and groups have stored.

use corelog::error::GroupOffsetError;

use super::access::Permit;
use super::cluster::Moving;
use super::{Answered, Here, rules};
use crate::session::Session;
use crate::wire::answer::{Answer, put_u32, put_u64};
use crate::wire::command::{OffsetPath, StoreOffset, Undecodable};
use crate::wire::status::{self, Failure, Status};
use corelog::consumers::{ConsumerKey, ConsumerKind, GroupId, Member};
use corelog::{Ack, PartitionId};

/// One of all faults of a target: the reference server does not tell them apart.
const NO_TARGET: Failure = Failure::Refused(Status::RESOURCE_NOT_FOUND);

/// Whose offset in which partition.
struct Target {
    partition: PartitionId,
    /// The group, where it is one's.
    group: Option<GroupId>,
    who: ConsumerKey,
}

pub(super) async fn store(
    here: &Here,
    session: &mut Session,
    permit: Permit<'_>,
    body: &[u8],
) -> Answered {
    let command = StoreOffset::decode(body).map_err(|Undecodable| NO_TARGET)?;
    put(here, session, permit, &command.path, Some(command.offset)).await
}

pub(super) async fn delete(
    here: &Here,
    session: &mut Session,
    permit: Permit<'_>,
    body: &[u8],
) -> Answered {
    let path = OffsetPath::decode_delete(body).map_err(|Undecodable| NO_TARGET)?;
    put(here, session, permit, &path, None).await
}

/// Stores an offset, or deletes what is stored where there is none. It is durable before the
/// acknowledgement with either `consumer_offset_durability`: on this disk, or in a majority's logs.
async fn put(
    here: &Here,
    session: &mut Session,
    permit: Permit<'_>,
    path: &OffsetPath<'_>,
    offset: Option<u64>,
) -> Answered {
    let (shard, groups) = (here.shard.pinned(), &here.groups);
    let Target { partition, group, who } = target(here, path).ok_or(NO_TARGET)?;
    permit.confirm(here, partition.stream, partition.topic)?;
    let ack = if here.shared.cluster.is_some() { Ack::Appended } else { Ack::Durable };
    let (number, moving) = (partition.partition, Moving::new(here, partition, who, true));
    let unfenced = || match offset {
        Some(offset) => shard.store_offset(partition, who, offset, ack),
        None => shard.delete_offset(partition, who, ack),
    };
    let done = match group {
        None => {
            here.consumer(session, path.consumer.id);
            unfenced().await.map_err(|error| status::of_offset(&error))
        }
        Some(group) => {
            let member = member(session, group)?;
            let call = match offset {
                Some(offset) => shard.store_offset_as(groups, member, number, offset, ack),
                None => shard.delete_offset_as(groups, member, number, ack),
            };
            match call.await {
                Err(GroupOffsetError::Group(_)) => match if_idle(here, session, member, unfenced) {
                    Some(call) => call.await.map_err(|error| status::of_offset(&error)),
                    None => Err(Status::RESOURCE_NOT_FOUND),
                },
                done => done.map_err(of_member),
            }
        }
    };
    if let Err(status) = done {
        moving.unless(status != Status::NOT_DONE);
        return Err(Failure::Refused(status));
    }
    moving.replicated().await.map(|()| Answer::done(&[])).map_err(Failure::Refused)
}

/// Runs `submit` if the group has no members and the user may manage its topic. An evicted member is refused,
/// because its late commit could undo its successor's.
fn if_idle<T>(
    here: &Here,
    session: &Session,
    who: Member,
    submit: impl FnOnce() -> T,
) -> Option<T> {
    let topic = here.resolve(who.group.stream, Some(who.group.topic))?;
    if !session.user()?.permissions.as_ref()?.on(topic).allows(rules::MOVE_IDLE_GROUPS) {
        return None;
    }
    session
        .seat
        .as_outsider(who, || here.groups.details(who.group).ok()?.members.is_empty().then(submit))
}

/// Nothing where nothing is stored, and where there is no such topic or group.
pub(super) async fn get(here: &Here, body: &[u8]) -> Answered {
    let Ok(mut path) = OffsetPath::decode(body) else { return Ok(Answer::empty()) };
    path.partition.get_or_insert(0);
    let shard = here.shard.pinned();
    let Some(Target { partition, who, .. }) = target(here, &path) else {
        return match here.topic(path.topic) {
            // The topic is there, and so is the group of one: its partition is not.
            Ok(_) if is_known(here, &path) => Err(Failure::Refused(Status::PARTITION_NOT_FOUND)),
            _ => Ok(Answer::empty()),
        };
    };
    let stored = shard.offset(partition, who).await;
    let Some(stored) = stored.map_err(|e| Failure::Refused(status::of_offset(&e)))? else {
        return Ok(Answer::empty());
    };
    let last = last_offset(here, partition).await?;
    let mut out = Vec::with_capacity(20);
    put_u32(&mut out, partition.partition);
    put_u64(&mut out, last);
    put_u64(&mut out, stored);
    Ok(Answer::plain(out))
}

/// The offset of the last message that polls can see; 0 where there is none, as clients know it.
pub(super) async fn last_offset(here: &Here, partition: PartitionId) -> Result<u64, Failure> {
    if here.shared.cluster.is_some() {
        let bounds = here.client.log(partition).bounds().await;
        let bounds = bounds.map_err(|error| Failure::Refused(status::of_control(&error)))?;
        return Ok(bounds.visible.saturating_sub(1));
    }
    let marks = here.shard.watermarks(partition).await;
    let marks = marks.map_err(|error| Failure::Refused(status::of_poll(&error)))?;
    // Polls of a topic with `enforce_fsync` end at what is durable.
    let options = here.catalog.options(partition);
    let is_synced = options.is_some_and(|options| options.config().enforce_fsync);
    let end = if is_synced { marks.durable() } else { marks.appended() };
    Ok(end.saturating_sub(1))
}

fn target(here: &Here, path: &OffsetPath<'_>) -> Option<Target> {
    let partition = here.partition(path.topic, path.partition?).ok()?;
    match path.consumer.kind {
        ConsumerKind::Consumer => {
            Some(Target { partition, group: None, who: ConsumerKey::consumer(path.consumer.id) })
        }
        ConsumerKind::ConsumerGroup => {
            let group = here.router.group(path.topic.stream, path.topic.topic, path.consumer.id)?;
            Some(Target { partition, group: Some(group), who: group.consumer() })
        }
    }
}

/// Whether there is such a consumer at all: plain ones need not be created.
fn is_known(here: &Here, path: &OffsetPath<'_>) -> bool {
    let (topic, id) = (path.topic, path.consumer.id);
    match path.consumer.kind {
        ConsumerKind::Consumer => true,
        ConsumerKind::ConsumerGroup => here.router.group(topic.stream, topic.topic, id).is_some(),
    }
}

fn member(session: &Session, group: GroupId) -> Result<Member, Failure> {
    let login = session.login.as_ref().ok_or(NO_TARGET)?;
    Ok(Member { group, client: login.member })
}

fn of_member(error: GroupOffsetError) -> Status {
    match error {
        GroupOffsetError::Offset(error) => status::of_offset(&error),
        // Not a member, or not its partition.
        _ => Status::RESOURCE_NOT_FOUND,
    }
}
