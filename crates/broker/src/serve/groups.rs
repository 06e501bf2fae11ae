//! Consumer groups and their members.

use super::access::AccessPermit;
use super::catalog::{change_error_to_failure, response_for_change};
use super::{HandlerResult, ShardServer};
use crate::session::Session;
use crate::wire::command::{CreateGroup, GroupPath, TopicPath};
use crate::wire::response::{self, Response};
use crate::wire::status::{self, Failure, Status};
use corelog::internal::{ClientId, GroupId, GroupInfo, InitialHold, Member};
use corelog::streams::Catalog;

pub(super) async fn create(server: &ShardServer, catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let CreateGroup { topic: path, name } = CreateGroup::decode(body)?;
    let hold =
        if server.has_format_eight() { InitialHold::Everywhere } else { InitialHold::Nowhere };
    let created = catalog.create_group_with_hold(path.stream, path.topic, name, hold).await;
    let (stream, topic, group) = created.map_err(|error| change_error_to_failure(&error))?;
    let gone = Failure::InReplyBody(Status::GROUP_NOT_FOUND);
    let info = server.catalog.group(stream, topic, group).ok_or(gone)?;
    let mut payload = Vec::new();
    response::encode_group(&mut payload, &info, partition_count(server, &info), 0);
    Ok(Response::change_succeeded(&payload))
}

pub(super) async fn delete(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let GroupPath { topic, group } = GroupPath::decode(body)?;
    response_for_change(catalog.delete_group(topic.stream, topic.topic, group).await)
}

/// GET_CONSUMER_GROUP. The response is empty if the group does not exist, and an error if the topic
/// does not.
pub(super) fn get(server: &ShardServer, body: &[u8]) -> HandlerResult {
    let path = GroupPath::decode(body)?;
    server.find_topic(path.topic).map_err(Failure::InReplyHeader)?;
    let Some(info) = server.catalog.group(path.topic.stream, path.topic.topic, path.group) else {
        return Ok(Response::empty());
    };
    let Ok(details) = server.groups.details(id_of(&info)) else { return Ok(Response::empty()) };
    let mut out = Vec::new();
    response::encode_group(&mut out, &info, details.partitions, details.members.len());
    response::encode_group_members(&mut out, &details.members);
    Ok(Response::success(out))
}

pub(super) fn get_all(server: &ShardServer, body: &[u8]) -> HandlerResult {
    let path = TopicPath::decode(body)?;
    let topic = server.find_topic(path).map_err(Failure::InReplyHeader)?;
    let mut out = Vec::new();
    for info in server.catalog.groups(topic.stream, topic.id).unwrap_or_default() {
        // Skip a group that was deleted meanwhile.
        if let Ok(details) = server.groups.details(id_of(&info)) {
            response::encode_group(&mut out, &info, details.partitions, details.members.len());
        }
    }
    Ok(Response::success(out))
}

pub(super) fn join(
    server: &ShardServer,
    client: ClientId,
    permit: AccessPermit<'_>,
    body: &[u8],
) -> Result<GroupId, Failure> {
    let group = find(server, &GroupPath::decode(body)?).map_err(Failure::InReplyBody)?;
    permit.check_covers_topic(server, group.stream, group.topic)?;
    match server.groups.join(Member { group, client }) {
        Ok(_) => Ok(group),
        Err(error) => Err(Failure::InReplyBody(status::from_group_error(&error))),
    }
}

pub(super) fn leave(
    server: &ShardServer,
    client: ClientId,
    body: &[u8],
) -> Result<GroupId, Failure> {
    let group = find(server, &GroupPath::decode(body)?).map_err(Failure::InReplyBody)?;
    match server.groups.leave(Member { group, client }) {
        Ok(()) => Ok(group),
        Err(error) => Err(Failure::InReplyBody(status::from_group_error(&error))),
    }
}

/// SYNC_CONSUMER_GROUP. The response is empty for a non-member or an undecodable request.
pub(super) fn get_partition_assignment(
    server: &ShardServer,
    session: &Session,
    body: &[u8],
) -> HandlerResult {
    let assignment = (|| {
        let path = GroupPath::decode(body).ok()?;
        let client = session.login.as_ref()?.client;
        server.groups.sync(Member { group: find(server, &path).ok()?, client }).ok()
    })();
    let mut out = Vec::new();
    assignment.iter().for_each(|assignment| response::encode_assignment(&mut out, assignment));
    Ok(Response::success(out))
}

/// Looks up the group at `path`.
fn find(server: &ShardServer, path: &GroupPath<'_>) -> Result<GroupId, Status> {
    let info = server.catalog.group(path.topic.stream, path.topic.topic, path.group);
    let info = match info {
        Some(info) => info,
        None => return Err(server.find_topic(path.topic).err().unwrap_or(Status::GROUP_NOT_FOUND)),
    };
    Ok(id_of(&info))
}

pub(super) fn id_of(info: &GroupInfo) -> GroupId {
    GroupId::new(info.stream, info.topic, info.id)
}

fn partition_count(server: &ShardServer, info: &GroupInfo) -> u32 {
    let topic = server.catalog.topic(info.stream, info.topic);
    topic.map_or(0, |topic| u32::try_from(topic.partitions.len()).expect("a million at most"))
}
