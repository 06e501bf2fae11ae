//! From a request to its answer.
//!
//! | file | what is asked |
//! | --- | --- |
//! | `login` | logins and logouts |
//! | `rules`, `access` | whether the user may ask for it |
//! | `questions` | about the broker and its clients |
//! | `cluster` | where the leader is, and writes that are replicated |
//! | `dismissal` | whether the client must reconnect to another node |
//! | `users` | users, permissions and tokens |
//! | `catalog` | streams and topics |
//! | `partitions` | partitions and segments |
//! | `groups` | consumer groups and their members |
//! | `messages` | appends, polls, flushes |
//! | `offsets` | what consumers have stored |

mod access;
mod catalog;
mod cluster;
pub(crate) mod dismissal;
mod groups;
mod login;
mod messages;
mod offsets;
mod partitions;
mod questions;
mod rules;
mod users;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::limits::{Budget, Frames, Lives};
use crate::net::sockets::Sockets;
use crate::repeats::Write;
use crate::scrape::Counters;
use crate::session::{Before, Change, Session};
use crate::shared::Shared;
use crate::wire::answer::Answer;
use crate::wire::command::{TopicPath, Undecodable};
use crate::wire::frame::{Eviction, FRAME_MAX, Request};
use crate::wire::operation::{Command, Operation, Question, is_replicated_code};
use crate::wire::status::{self, Failure, Status};
use corelog::consumers::{ConsumerKey, Groups};
use corelog::error::ChangeError;
use corelog::format::checksum::xxh3;
use corelog::format::{Identifier, Partitioning};
use corelog::streams::{Catalog, Resolved, Router, TopicInfo};
use corelog::{Client, PartitionId, ShardContext};
use corelog_cluster::Cluster;

/// Bytes of a poll's reply: what one frame may have, less its headers.
const REPLY_BYTES_MAX: usize = FRAME_MAX - 4096;

/// What serves the connections of one shard.
pub(crate) struct Here {
    pub(crate) shard: ShardContext,
    pub(crate) client: Client,
    pub(crate) catalog: Catalog,
    router: Router,
    pub(crate) groups: Groups,
    pub(crate) sockets: Rc<Sockets>,
    pub(crate) shared: Arc<Shared>,
    /// Its connections.
    pub(crate) lives: Rc<Lives>,
    /// Memory for frames that are received and served.
    pub(crate) frames: Frames,
    /// Memory for replies that are not taken yet.
    pub(crate) replies: Rc<Budget>,
    /// The turn to compute a step of a TLS handshake.
    pub(crate) handshakes: Rc<Budget>,
    /// What a poll may get, bytes, or else one batch.
    pub(crate) poll_bytes: usize,
}

impl Here {
    pub(crate) fn new(
        shard: ShardContext,
        client: Client,
        sockets: Rc<Sockets>,
        shared: Arc<Shared>,
    ) -> Rc<Here> {
        let catalog = shared.cluster.as_ref().map_or_else(|| client.catalog(), Cluster::catalog);
        let groups = client.groups();
        let counters = &shared.counters[shard.index()];
        let part = |all: usize| all / shared.counters.len();
        let frames = Frames::new(part(shared.may.frame_memory), &counters.frames);
        let replies = Budget::new(part(shared.may.reply_memory), Arc::clone(&counters.replies));
        let poll_bytes = shared.poll_bytes.min(REPLY_BYTES_MAX);
        let lives = Rc::default();
        Rc::new(Here {
            shard,
            client,
            router: catalog.router(),
            catalog,
            groups,
            sockets,
            shared,
            lives,
            frames,
            replies,
            handshakes: Budget::new(1, Arc::default()),
            poll_bytes,
        })
    }

    /// What is counted here.
    pub(crate) fn counters(&self) -> &Counters {
        &self.shared.counters[self.shard.index()]
    }
}

/// Either the answer, or the failure that is one.
type Answered = Result<Answer, Failure>;

impl From<Undecodable> for Failure {
    fn from(_: Undecodable) -> Failure {
        Failure::Refused(Status::INVALID_COMMAND)
    }
}

/// The answer to one request, in the order of the reference server's checks.
pub(crate) async fn answer(
    here: &Here,
    session: &mut Session,
    request: &Request,
    body: Bytes,
) -> Answer {
    if request.checksum != 0
        && request.checksum != u128::from(xxh3(&body))
        && !login::is_of_other_version(request, &body)
    {
        return Answer::refused(Status::INVALID_FORMAT);
    }
    if !session.seat.beat() {
        session.log_out();
        return Answer::Evict(Eviction::Stale);
    }
    if session.login.is_some() && session.seat.is_fenced() && !is_open_to_all(request) {
        return fenced(session);
    }
    access::refresh(here, session);
    if !here.shared.serves()
        && let Some(refusal) = Box::pin(cluster::refusal(here, session, request)).await
    {
        return refusal;
    }
    match request.operation {
        Operation::NonReplicated => question(here, session, request, &body).await,
        // Boxed, as changes are: their large futures would slow down every send and poll.
        Operation::Register => Box::pin(login::login(here, session, request, &body)).await,
        Operation::Logout => login::logout(session),
        _ if session.login.is_none() => Answer::Evict(Eviction::NoSession),
        operation if operation.is_of_partition() => write(here, session, request, &body).await,
        operation => {
            let change = Change { number: request.request, operation, body: xxh3(&body) };
            Box::pin(self::change(here, session, change, &body)).await
        }
    }
}

/// Its client has logged in elsewhere.
fn fenced(session: &mut Session) -> Answer {
    session.log_out();
    Answer::Evict(Eviction::Fenced)
}

/// True for what is answered whoever asks.
fn is_open_to_all(request: &Request) -> bool {
    match request.operation {
        Operation::NonReplicated => request.code == Question::Ping as u32,
        operation => operation == Operation::Logout,
    }
}

async fn question(here: &Here, session: &mut Session, request: &Request, body: &Bytes) -> Answer {
    let (code, cluster) = (request.code, here.shared.cluster.as_ref());
    let Some(question) = Question::of(code).filter(|it| cluster.is_some() || !it.is_of_cluster())
    else {
        let is_known = is_replicated_code(code);
        return match session.login {
            None => Answer::refused(Status::UNAUTHENTICATED),
            Some(_) if is_known => Answer::refused(Status::FEATURE_UNAVAILABLE),
            Some(_) => Answer::refused(Status::INVALID_COMMAND),
        };
    };
    match question {
        Question::LegacyLogin | Question::LegacyTokenLogin => {
            return Answer::Evict(Eviction::Malformed);
        }
        Question::Ping => return Answer::empty(),
        _ if session.login.is_none() => return Answer::refused(Status::UNAUTHENTICATED),
        _ => {}
    }
    let permit = match access::check(here, session, Command::Question(question), body) {
        Ok(permit) => permit,
        Err(refusal) => return refusal,
    };
    let answered = match question {
        Question::PollMessages | Question::PollMessagesOnPrimary => {
            return messages::poll(here, session, permit, body).await.unwrap_or_else(Answer::from);
        }
        Question::GetConsumerOffset => offsets::get(here, body).await,
        Question::FlushUnsavedBuffer => messages::flush(here, body).await,
        Question::GetStream => catalog::get_stream(here, session.keys, body).await,
        Question::GetStreams => catalog::get_streams(here).await,
        Question::GetTopic => catalog::get_topic(here, session.keys, body).await,
        Question::GetTopics => catalog::get_topics(here, session.keys, body).await,
        Question::GetConsumerGroup => groups::get(here, body),
        Question::GetConsumerGroups => groups::get_all(here, body),
        Question::SyncConsumerGroup => groups::sync(here, session, body),
        Question::GetUser => users::get(here, session, body),
        Question::GetUsers => Ok(users::get_all(here)),
        Question::GetPersonalAccessTokens => users::get_tokens(session),
        Question::GetClusterMetadata => Ok(Box::pin(cluster::metadata(here, session.local)).await),
        Question::GetPollRouting | Question::GetConsumerOffsetRouting => {
            cluster::route(here, session, request)
        }
        Question::AttachConsumerSession => cluster::attach(here, session, body),
        other => questions::answer(here, session, other, body).await,
    };
    match permit.holds(here) {
        true => answered.unwrap_or_else(Answer::from),
        // The answer may be about something else. The client asks again.
        false => Answer::refused(Status::NOT_ACCEPTED),
    }
}

/// A send or an offset write. One that a released client repeats is not applied again.
async fn write(here: &Here, session: &mut Session, request: &Request, body: &Bytes) -> Answer {
    let operation = request.operation;
    let permit = match access::check(here, session, Command::Operation(operation), body) {
        Ok(permit) => permit,
        Err(refusal) => return refusal,
    };
    let write = Write::new(request.request, operation, body);
    let repeats = session.login.as_ref().and_then(|login| login.repeats.as_ref());
    let is_repeated = repeats.is_some_and(|repeats| repeats.contains(write));
    let answered = match operation {
        // Its confirmation is not kept; clients take an empty one as success.
        Operation::SendMessages if is_repeated => return Answer::empty(),
        _ if is_repeated => return Answer::done(&[]),
        Operation::SendMessages => messages::send(here, session, permit, body).await,
        Operation::StoreConsumerOffset => offsets::store(here, session, permit, body).await,
        _ => offsets::delete(here, session, permit, body).await,
    };
    let repeats = session.login.as_mut().and_then(|login| login.repeats.as_mut());
    if let (Ok(_), Some(repeats)) = (&answered, repeats) {
        repeats.insert(write);
    }
    answered.unwrap_or_else(Answer::from)
}

/// Carries a change out once, however often it is asked for.
async fn change(here: &Here, session: &mut Session, change: Change, body: &[u8]) -> Answer {
    let Some(login) = &session.login else { return Answer::Evict(Eviction::NoSession) };
    match login.before(change) {
        Before::Never => {}
        Before::Answered(reply) => return Answer::plain(reply.to_vec()),
        Before::Forgotten => return Answer::failed(Status::ALREADY_APPLIED),
        Before::Other => return Answer::refused(Status::INVALID_COMMAND),
    }
    let client = login.client;
    let permit = match access::check(here, session, Command::Operation(change.operation), body) {
        Ok(permit) => permit,
        Err(refusal) => return refusal,
    };
    let to = &*permit.catalog(here);
    let answered = match change.operation {
        Operation::CreateStream => catalog::create_stream(here, body).await,
        Operation::UpdateStream => catalog::update_stream(here, to, body).await,
        Operation::DeleteStream => catalog::delete_stream(here, to, body).await,
        Operation::PurgeStream => catalog::purge_stream(here, to, body).await,
        Operation::CreateTopic => catalog::create_topic(here, to, session.keys, body).await,
        Operation::UpdateTopic => catalog::update_topic(here, to, body).await,
        Operation::DeleteTopic => catalog::delete_topic(here, to, body).await,
        Operation::PurgeTopic => catalog::purge_topic(here, to, body).await,
        Operation::CreatePartitions => partitions::create(here, to, body).await,
        Operation::DeletePartitions => partitions::delete(here, to, body).await,
        Operation::DeleteSegments => partitions::delete_segments(here, permit, body).await,
        Operation::CreateConsumerGroup => groups::create(here, to, body).await,
        Operation::DeleteConsumerGroup => groups::delete(here, to, body).await,
        operation if operation.is_of_users() => users::change(here, session, operation, body).await,
        // A login elsewhere comes before such a change, or behind it.
        Operation::JoinConsumerGroup | Operation::LeaveConsumerGroup => {
            let is_join = change.operation == Operation::JoinConsumerGroup;
            let act = || match is_join {
                true => groups::join(here, client, permit, body),
                false => groups::leave(here, client, body),
            };
            let Some(group) = session.seat.unless_fenced(act) else { return fenced(session) };
            group.map(|group| {
                session.seat.set_joined(group, is_join);
                Answer::done(&[])
            })
        }
        _ => Err(Failure::Refused(Status::FEATURE_UNAVAILABLE)),
    };
    // What was not carried out is asked again under its number, and must not find its refusal.
    let is_final = answered.as_ref().err().is_none_or(Failure::is_final);
    let answer = answered.unwrap_or_else(Answer::from);
    if let (Some(login), Answer::Reply { body, .. }, true) = (&mut session.login, &answer, is_final)
    {
        login.keep(change, body.head[..].into());
    }
    answer
}

impl Here {
    /// The key of a consumer. Only the hash of a name is stored, so the name is kept for warnings.
    fn consumer(&self, session: &mut Session, id: Identifier<'_>) -> ConsumerKey {
        let key = ConsumerKey::consumer(id);
        if let Identifier::String(name) = id
            && session.consumer.replace(key) != Some(key)
        {
            self.shared.names.remember(key, name.as_str());
        }
        key
    }

    /// The failure for a catalog change. Status 1 tells the client nothing, so its cause is logged.
    fn not_changed(&self, error: &ChangeError) -> Failure {
        let failure = status::of_change(error);
        if failure == Failure::Result(Status::ERROR) {
            self.shared.events.change_failed(error);
        }
        failure
    }

    /// The topic of a path.
    fn topic(&self, path: TopicPath<'_>) -> Result<TopicInfo, Status> {
        self.catalog.topic(path.stream, path.topic).ok_or_else(|| self.missing(path.stream))
    }

    /// A partition of a path's topic.
    fn partition(&self, path: TopicPath<'_>, partition: u32) -> Result<PartitionId, Status> {
        let found =
            self.router.route(path.stream, path.topic, &Partitioning::PartitionId(partition));
        found.ok_or_else(|| match self.catalog.topic(path.stream, path.topic) {
            Some(_) => Status::PARTITION_NOT_FOUND,
            None => self.missing(path.stream),
        })
    }

    /// What has these ids now.
    fn resolve(&self, stream: u32, topic: Option<u32>) -> Option<Resolved> {
        self.router.resolve(Identifier::Numeric(stream), topic.map(Identifier::Numeric))
    }

    /// What is missing where there is no such topic.
    fn missing(&self, stream: Identifier<'_>) -> Status {
        match self.router.resolve(stream, None) {
            Some(_) => Status::TOPIC_NOT_FOUND,
            None => Status::STREAM_NOT_FOUND,
        }
    }
}
