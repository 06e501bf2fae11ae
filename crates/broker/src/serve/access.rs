//! Authorises a request against the [`permission_rules`]. It reads only the connection's own copy
//! of its user and the shard's router.

use std::borrow::Cow;

use corelog::internal::format::Identifier;
use corelog::internal::{Member, Resolved};
use corelog::streams::Catalog;

use super::ShardServer;
use super::permission_rules::{self, PermissionRule, TargetResource};
use crate::log::events;
use crate::session::Session;
use crate::users::User;
use crate::wire::command::{ConsumerOffsetPath, Reader, SendMessages, TopicPath};
use crate::wire::operation::{Command, Query};
use crate::wire::response::Response;
use crate::wire::status::{Failure, Status};

/// A stream, and possibly a topic in it.
type StreamOrTopicPath<'a> = (Identifier<'a>, Option<Identifier<'a>>);

/// Proof that a request is authorised. If a grant on a single stream or topic authorised it, the
/// permit records which one. That stream or topic may be deleted or renamed before the request is
/// executed, and the request must not reach another one that reuses the id or name.
#[derive(Clone, Copy)]
pub(super) struct AccessPermit<'a>(Option<(StreamOrTopicPath<'a>, Resolved)>);

impl AccessPermit<'_> {
    /// Checks that the permit covers the topic with these ids; otherwise the client must retry.
    /// Call `ShardContext::pinned` before this, so that the request cannot reach a later topic with
    /// the same ids.
    pub(super) fn check_covers_topic(
        self,
        server: &ShardServer,
        stream: u32,
        topic: u32,
    ) -> Result<(), Failure> {
        match self.0.is_none_or(|(_, was)| server.resolve_ids(stream, Some(topic)) == Some(was)) {
            true => Ok(()),
            false => Err(Failure::InReplyHeader(Status::NOT_ACCEPTED)),
        }
    }

    /// Whether the request's path still refers to the stream or topic that was authorised.
    pub(super) fn is_still_valid(self, server: &ShardServer) -> bool {
        self.0
            .is_none_or(|((stream, topic), was)| server.router.resolve(stream, topic) == Some(was))
    }

    /// Returns a catalog handle that applies changes only while the permit is still valid.
    pub(super) fn catalog_guarded_by_permit(self, server: &ShardServer) -> Cow<'_, Catalog> {
        self.0.map_or(Cow::Borrowed(&server.catalog), |((stream, topic), resolved)| {
            Cow::Owned(server.catalog.only_if(stream.into(), topic.map(Into::into), resolved))
        })
    }
}

/// Authorises a request. Returns its permit, or the response that refuses it.
pub(super) fn authorize<'a>(
    server: &ShardServer,
    session: &Session,
    command: Command,
    body: &'a [u8],
) -> Result<AccessPermit<'a>, Response> {
    let deny = |on| {
        let name = session.login.as_ref().map_or("", |login| login.principal.name());
        events::log_permission_denied(session.peer, name, command.name(), on);
        refusal_response(command, Status::UNAUTHORIZED)
    };
    let (user, rule) =
        session.user().zip(permission_rules::for_command(command)).ok_or_else(|| deny(None))?;
    let PermissionRule::AnyOf(wanted, subject) = rule else { return Ok(AccessPermit(None)) };
    let permissions = user.permissions.as_ref();
    if permissions.is_some_and(|all| all.global.allows_any_of(wanted))
        || targets_own_user(user, subject, body)
    {
        return Ok(AccessPermit(None));
    }
    let (stream, topic) = decode_resource_path(subject, body).ok_or_else(|| deny(None))?;
    let resolved = server.router.resolve(stream, topic);
    let resolved =
        resolved.ok_or_else(|| not_found_response(command, server.not_found_status(stream)))?;
    match permissions.is_some_and(|all| all.effective_on(resolved).allows_any_of(wanted)) {
        true => Ok(AccessPermit(Some(((stream, topic), resolved)))),
        false => Err(deny(Some(resolved))),
    }
}

fn targets_own_user(user: &User, subject: TargetResource, body: &[u8]) -> bool {
    matches!(subject, TargetResource::User)
        && Reader::new(body).identifier().is_ok_and(|it| user.is_identified_by(it))
}

fn decode_resource_path(subject: TargetResource, body: &[u8]) -> Option<StreamOrTopicPath<'_>> {
    let TopicPath { stream, topic } = match subject {
        TargetResource::Broker | TargetResource::User => return None,
        TargetResource::Stream => return Some((Reader::new(body).identifier().ok()?, None)),
        TargetResource::Topic => TopicPath::decode(body).ok()?,
        TargetResource::TopicOfConsumerRequest => ConsumerOffsetPath::decode(body).ok()?.topic,
        TargetResource::TopicOfSendRequest => SendMessages::decode(body).ok()?.topic,
    };
    Some((stream, Some(topic)))
}

/// Returns a response with `status` in the header or in the result section, wherever clients expect
/// it for `command`.
fn refusal_response(command: Command, status: Status) -> Response {
    match command {
        Command::Operation(operation) if !operation.is_send_or_offset_write() => {
            Response::error_in_body(status)
        }
        _ => Response::error_in_header(status),
    }
}

/// The response that any user gets for a stream or topic that does not exist. It is built here and
/// not by the command's handler, because the stream or topic might be created before the handler
/// runs, which would then serve an unauthorised request.
fn not_found_response(command: Command, status: Status) -> Response {
    use Query::{GetConsumerOffset, GetStream, GetTopic, GetTopics, SyncConsumerGroup};
    match command {
        Command::Query(GetStream | GetTopic | GetConsumerOffset | SyncConsumerGroup) => {
            Response::empty()
        }
        Command::Query(GetTopics) => Response::success(0_u32.to_le_bytes().to_vec()),
        Command::Operation(operation) if operation.is_send_or_offset_write() => {
            Response::error_in_header(Status::RESOURCE_NOT_FOUND)
        }
        _ => refusal_response(command, status),
    }
}

/// Refreshes the session's user, and removes the client from the groups that it may no longer use.
pub(super) fn refresh_session_permissions(server: &ShardServer, session: &mut Session) {
    let Some(login) = &mut session.login else { return };
    if !login.principal.refresh_and_check_changed(&server.shared.users) {
        return;
    }
    let client = login.client;
    let permissions = login.principal.user().and_then(|user| user.permissions.as_ref());
    session.registration.run_unless_fenced(|| {
        for group in server.groups.of(client) {
            let topic = server.resolve_ids(group.stream, Some(group.topic));
            if !permissions.zip(topic).is_some_and(|(all, it)| {
                all.effective_on(it).allows_any_of(permission_rules::USE_GROUPS)
            }) {
                // Leaving fails only if the group was deleted.
                let _ = server.groups.leave(Member { group, client });
            }
        }
    });
}
