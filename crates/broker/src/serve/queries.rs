//! Queries about the broker and its clients.

use super::{HandlerResult, ShardServer};
use crate::session::Session;
use crate::wire::command::{MalformedBody, Reader};
use crate::wire::operation::Query;
use crate::wire::response::{self, ClientInfo, Response, ServerStats, put_u32};
use crate::wire::status::{self, Failure, Status};
use corelog::internal::{OptionKeys, OptionScope, Scope};

pub(super) async fn handle(
    server: &ShardServer,
    session: &Session,
    query: Query,
    body: &[u8],
) -> HandlerResult {
    match query {
        Query::GetStats => stats(server).await,
        Query::DescribeOptions => describe_options(session.topic_options_known_to_client, body),
        Query::GetMe => describe_client(server, session.registration.connection_id()),
        Query::GetClient => describe_client(server, Reader::new(body).u32()?),
        Query::GetClients => Ok(list_clients(server)),
        _ => Err(Failure::InReplyHeader(Status::FEATURE_UNAVAILABLE)),
    }
}

fn describe_options(keys: OptionKeys, body: &[u8]) -> HandlerResult {
    let scope = match Reader::new(body).u8()? {
        1 => OptionScope::Topic,
        2 => OptionScope::Stream,
        3 => OptionScope::User,
        _ => return Err(MalformedBody.into()),
    };
    let options = keys.describe(scope);
    let mut out = Vec::new();
    put_u32(&mut out, u32::try_from(options.len()).expect("nine at most"));
    options.iter().for_each(|option| response::encode_option(&mut out, option));
    Ok(Response::success(out))
}

/// Describes one client. The response is empty if there is no such client.
fn describe_client(server: &ShardServer, id: u32) -> HandlerResult {
    let Some((connected, client)) = server.shared.clients.find_by_connection_id(id) else {
        return Ok(Response::empty());
    };
    let groups = client.map_or_else(Vec::new, |client| server.groups.of(client));
    let mut out = Vec::new();
    response::encode_client(&mut out, &connected, groups.len());
    response::encode_client_groups(&mut out, &groups);
    Ok(Response::success(out))
}

fn list_clients(server: &ShardServer) -> Response {
    let mut out = Vec::new();
    for (connected, client) in server.shared.clients.list_connections() {
        let connected: ClientInfo = connected;
        let groups = client.map_or(0, |client| server.groups.of(client).len());
        response::encode_client(&mut out, &connected, groups);
    }
    Response::success(out)
}

async fn stats(server: &ShardServer) -> HandlerResult {
    let partition_stats = server.engine_client.figures(Scope::All).await;
    let partition_stats = partition_stats
        .map_err(|error| Failure::InReplyHeader(status::from_control_error(&error)))?;
    let streams = server.catalog.streams();
    let topics: Vec<_> =
        streams.iter().flat_map(|s| server.catalog.topics(s.id).unwrap_or_default()).collect();
    let groups = topics.iter().map(|topic| {
        server.catalog.groups(topic.stream, topic.id).map_or(0, |groups| groups.len())
    });
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let stats = ServerStats {
        messages_bytes: partition_stats
            .iter()
            .map(|(_, partition_stats)| partition_stats.bytes)
            .sum(),
        streams: count(streams.len()),
        topics: count(topics.len()),
        partitions: count(topics.iter().map(|topic| topic.partitions.len()).sum()),
        segments: count(
            partition_stats.iter().map(|(_, partition_stats)| partition_stats.segments).sum(),
        ),
        messages: partition_stats.iter().map(|(_, partition_stats)| partition_stats.messages).sum(),
        clients: count(server.shared.clients.connection_count()),
        groups: count(groups.sum()),
        ..server.shared.process_stats()
    };
    Ok(Response::success(response::encode_stats(&stats)))
}
