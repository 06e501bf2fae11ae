//! Applies the [`rules`] to a request, from the connection's own copy of its user and the shard's router.

use std::borrow::Cow;

use corelog::consumers::Member;
use corelog::format::Identifier;
use corelog::streams::{Catalog, Resolved};

use super::Here;
use super::rules::{self, Rule, Subject};
use crate::session::Session;
use crate::users::User;
use crate::wire::answer::Answer;
use crate::wire::command::{OffsetPath, Reader, SendMessages, TopicPath};
use crate::wire::operation::{Command, Question};
use crate::wire::status::{Failure, Status};

/// A stream, and possibly a topic in it.
type Path<'a> = (Identifier<'a>, Option<Identifier<'a>>);

/// A request is allowed. If by a grant on one stream or topic, it must not reach another that takes that
/// id or name before the request is carried out.
#[derive(Clone, Copy)]
pub(super) struct Permit<'a>(Option<(Path<'a>, Resolved)>);

impl Permit<'_> {
    /// Checks that it extends to the topic with these ids; if not, the client asks again. Pin the shard
    /// first.
    pub(super) fn confirm(self, here: &Here, stream: u32, topic: u32) -> Result<(), Failure> {
        match self.0.is_none_or(|(_, was)| here.resolve(stream, Some(topic)) == Some(was)) {
            true => Ok(()),
            false => Err(Failure::Refused(Status::NOT_ACCEPTED)),
        }
    }

    /// True if the request's path still refers to what was checked.
    pub(super) fn holds(self, here: &Here) -> bool {
        self.0.is_none_or(|((stream, topic), was)| here.router.resolve(stream, topic) == Some(was))
    }

    /// The catalog, for changes that are made only while the permit holds.
    pub(super) fn catalog(self, here: &Here) -> Cow<'_, Catalog> {
        self.0.map_or(Cow::Borrowed(&here.catalog), |((stream, topic), resolved)| {
            Cow::Owned(here.catalog.only_if(stream.into(), topic.map(Into::into), resolved))
        })
    }
}

/// The permit for a request, or the answer that refuses it.
pub(super) fn check<'a>(
    here: &Here,
    session: &Session,
    command: Command,
    body: &'a [u8],
) -> Result<Permit<'a>, Answer> {
    let deny = |on| {
        let name = session.login.as_ref().map_or("", |login| login.principal.name());
        here.shared.events.permission_denied(session.peer, name, command.name(), on);
        refusal(command, Status::UNAUTHORIZED)
    };
    let (user, rule) = session.user().zip(rules::of(command)).ok_or_else(|| deny(None))?;
    let Rule::AnyOf(wanted, subject) = rule else { return Ok(Permit(None)) };
    let permissions = user.permissions.as_ref();
    if permissions.is_some_and(|all| all.global.allows(wanted)) || is_self(user, subject, body) {
        return Ok(Permit(None));
    }
    let (stream, topic) = path(subject, body).ok_or_else(|| deny(None))?;
    let resolved = here.router.resolve(stream, topic);
    let resolved = resolved.ok_or_else(|| missing(command, here.missing(stream)))?;
    match permissions.is_some_and(|all| all.on(resolved).allows(wanted)) {
        true => Ok(Permit(Some(((stream, topic), resolved)))),
        false => Err(deny(Some(resolved))),
    }
}

fn is_self(user: &User, subject: Subject, body: &[u8]) -> bool {
    matches!(subject, Subject::User) && Reader::new(body).identifier().is_ok_and(|it| user.is(it))
}

fn path(subject: Subject, body: &[u8]) -> Option<Path<'_>> {
    let TopicPath { stream, topic } = match subject {
        Subject::Broker | Subject::User => return None,
        Subject::Stream => return Some((Reader::new(body).identifier().ok()?, None)),
        Subject::Topic => TopicPath::decode(body).ok()?,
        Subject::Consumed => OffsetPath::decode(body).ok()?.topic,
        Subject::Produced => SendMessages::decode(body).ok()?.topic,
    };
    Some((stream, Some(topic)))
}

/// `status`, in the place where clients expect it for `command`.
fn refusal(command: Command, status: Status) -> Answer {
    match command {
        Command::Operation(operation) if !operation.is_of_partition() => Answer::failed(status),
        _ => Answer::refused(status),
    }
}

/// What any user gets for a stream or topic that does not exist. The handler is not asked, because one
/// may be created meanwhile.
fn missing(command: Command, status: Status) -> Answer {
    use Question::{GetConsumerOffset, GetStream, GetTopic, GetTopics, SyncConsumerGroup};
    match command {
        Command::Question(GetStream | GetTopic | GetConsumerOffset | SyncConsumerGroup) => {
            Answer::empty()
        }
        Command::Question(GetTopics) => Answer::plain(0_u32.to_le_bytes().to_vec()),
        Command::Operation(operation) if operation.is_of_partition() => {
            Answer::refused(Status::RESOURCE_NOT_FOUND)
        }
        _ => refusal(command, status),
    }
}

/// Brings the session's user up to date, and takes it out of the groups that it may no longer use.
pub(super) fn refresh(here: &Here, session: &mut Session) {
    let Some(login) = &mut session.login else { return };
    if !login.principal.refresh(&here.shared.users) {
        return;
    }
    let client = login.client;
    let permissions = login.principal.user().and_then(|user| user.permissions.as_ref());
    session.seat.unless_fenced(|| {
        for group in here.groups.of(client) {
            let topic = here.resolve(group.stream, Some(group.topic));
            if !permissions.zip(topic).is_some_and(|(all, it)| all.on(it).allows(rules::USE_GROUPS))
            {
                // It fails only if the group is gone.
                let _ = here.groups.leave(Member { group, client });
            }
        }
    });
}
