//! Dispatches each request to its handler, and returns the response.
//!
//! | module | handles |
//! | --- | --- |
//! | `login` | logins and logouts |
//! | `permission_rules`, `access` | authorisation |
//! | `queries` | queries about the broker and its clients |
//! | `cluster` | leader discovery, and replicated writes |
//! | `forced_reconnect` | whether the client must reconnect to another node |
//! | `users` | users, permissions and tokens |
//! | `catalog` | streams and topics |
//! | `partitions` | partitions and segments |
//! | `groups` | consumer groups and their members |
//! | `messages` | appends, polls, flushes |
//! | `auto_commit` | undoing the commit of a poll whose reply is lost |
//! | `offsets` | stored consumer offsets |

mod access;
pub(crate) mod auto_commit;
mod catalog;
mod cluster;
pub(crate) mod forced_reconnect;
mod groups;
mod login;
mod messages;
mod offsets;
mod partitions;
mod permission_rules;
mod queries;
mod users;

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::deduplication::WriteFingerprint;
use crate::health::ConsumerNames;
use crate::limits::{ConnectionTracker, FrameMemory, MemoryBudget};
use crate::net::poller::SocketPoller;
use crate::scrape::ShardCounters;
use crate::session::{MetadataRequestKey, ReplyCacheLookup, Session};
use crate::shared_state::SharedState;
use crate::wire::command::{MalformedBody, TopicPath};
use crate::wire::frame::{ClientEvictionReason, FRAME_BYTES_MAX, Request};
use crate::wire::operation::{Command, Operation, Query, is_replicated_operation_code};
use crate::wire::response::Response;
use crate::wire::status::{Failure, Status};
use corelog::consumers::ConsumerKey;
use corelog::internal::boxed;
use corelog::internal::format::checksum::xxh3;
use corelog::internal::format::{Identifier, Partitioning};
use corelog::internal::{Groups, Resolved, Router, TopicInfo};
use corelog::streams::Catalog;
use corelog::{Client, PartitionId, ShardContext};
use corelog_cluster::Cluster;

/// The maximum size of a poll's reply in bytes: the largest frame, less space for its headers.
const REPLY_BYTES_MAX: usize = FRAME_BYTES_MAX - 4096;

/// The state that serves the connections of one shard.
pub(crate) struct ShardServer {
    pub(crate) shard: ShardContext,
    pub(crate) engine_client: Client,
    pub(crate) catalog: Catalog,
    router: Router,
    /// The consumers whose names this shard has passed to `shared.consumer_names`, which has a lock.
    known_consumers: RefCell<HashSet<ConsumerKey>>,
    pub(crate) groups: Groups,
    pub(crate) poller: Rc<SocketPoller>,
    pub(crate) shared: Arc<SharedState>,
    /// The shard's open connections.
    pub(crate) connections: Rc<ConnectionTracker>,
    /// The memory for request frames that are being received or served.
    pub(crate) frame_memory: FrameMemory,
    /// The memory for replies that have not been sent yet.
    pub(crate) reply_memory: Rc<MemoryBudget>,
    /// A single permit, which serialises the expensive step of TLS handshakes.
    pub(crate) tls_handshake_permits: Rc<MemoryBudget>,
    /// The maximum number of bytes that a poll returns, unless its first batch is longer.
    pub(crate) poll_bytes_max: usize,
}

impl ShardServer {
    pub(crate) fn new(
        shard: ShardContext,
        client: Client,
        poller: Rc<SocketPoller>,
        shared: Arc<SharedState>,
    ) -> Rc<ShardServer> {
        let catalog = shared.cluster.as_ref().map_or_else(|| client.catalog(), Cluster::catalog);
        let groups = client.groups();
        let counters = &shared.counters[shard.index()];
        let per_shard = |all: usize| all / shared.counters.len();
        let frame_memory =
            FrameMemory::new(per_shard(shared.client_limits.frame_memory), &counters.frame_budget);
        let reply_memory = MemoryBudget::new(
            per_shard(shared.client_limits.reply_memory),
            Arc::clone(&counters.reply_budget),
        );
        let poll_bytes = shared.max_poll_bytes.min(REPLY_BYTES_MAX);
        let connections = Rc::default();
        Rc::new(ShardServer {
            shard,
            engine_client: client,
            router: catalog.router(),
            known_consumers: RefCell::default(),
            catalog,
            groups,
            poller,
            shared,
            connections,
            frame_memory,
            reply_memory,
            tls_handshake_permits: MemoryBudget::new(1, Arc::default()),
            poll_bytes_max: poll_bytes,
        })
    }

    /// This shard's counters.
    pub(crate) fn counters(&self) -> &ShardCounters {
        &self.shared.counters[self.shard.index()]
    }
}

/// A handler's response, or a failure that is converted to an error response.
type HandlerResult = Result<Response, Failure>;

impl From<MalformedBody> for Failure {
    fn from(_: MalformedBody) -> Failure {
        Failure::InReplyHeader(Status::INVALID_COMMAND)
    }
}

/// Handles one request. The checks run in the same order as in the reference server (Apache Iggy's
/// own).
pub(crate) async fn handle_request(
    server: &ShardServer,
    session: &mut Session,
    request: &Request,
    body: Bytes,
) -> Response {
    if request.body_checksum != 0
        && request.body_checksum != u128::from(xxh3(&body))
        && !login::is_unsupported_version_login(request, &body)
    {
        return Response::error_in_header(Status::INVALID_FORMAT);
    }
    if !session.registration.record_activity_and_check_alive() {
        session.log_out();
        return Response::EvictClient(ClientEvictionReason::GroupMemberTimedOut);
    }
    if session.login.is_some()
        && session.registration.is_fenced()
        && !is_allowed_when_fenced(request)
    {
        return evict_fenced_session(session);
    }
    access::refresh_session_permissions(server, session);
    if !server.shared.is_standalone_or_serving_leader()
        && let Some(refusal) = boxed(cluster::non_leader_refusal(server, session, request)).await
    {
        return refusal;
    }
    match request.operation {
        Operation::NonReplicated => handle_query(server, session, request, &body).await,
        // Logins and metadata changes are boxed, because their large futures would slow down every
        // send and poll.
        Operation::Register => boxed(login::login(server, session, request, &body)).await,
        Operation::Logout => login::logout(session),
        _ if session.login.is_none() => Response::EvictClient(ClientEvictionReason::NoSession),
        operation if operation.is_send_or_offset_write() => {
            handle_partition_write(server, session, request, &body).await
        }
        operation => {
            let change = MetadataRequestKey {
                request_number: request.request_number,
                operation,
                body_hash: xxh3(&body),
            };
            boxed(self::handle_metadata_change(server, session, change, &body)).await
        }
    }
}

/// Logs out and evicts a connection whose client has logged in on another one.
fn evict_fenced_session(session: &mut Session) -> Response {
    session.log_out();
    Response::EvictClient(ClientEvictionReason::FencedByNewerLogin)
}

/// Whether the request is served even on a fenced connection, that is, one whose client has since
/// logged in on another connection.
fn is_allowed_when_fenced(request: &Request) -> bool {
    match request.operation {
        Operation::NonReplicated => request.query_code == Query::Ping as u32,
        operation => operation == Operation::Logout,
    }
}

async fn handle_query(
    server: &ShardServer,
    session: &mut Session,
    request: &Request,
    body: &Bytes,
) -> Response {
    let code = request.query_code;
    let cluster = server.shared.cluster.as_ref();
    let Some(query) = Query::of(code).filter(|it| cluster.is_some() || !it.is_cluster_only())
    else {
        let is_known = is_replicated_operation_code(code);
        return match session.login {
            None => Response::error_in_header(Status::UNAUTHENTICATED),
            Some(_) if is_known => Response::error_in_header(Status::FEATURE_UNAVAILABLE),
            Some(_) => Response::error_in_header(Status::INVALID_COMMAND),
        };
    };
    match query {
        Query::LegacyLogin | Query::LegacyTokenLogin => {
            return Response::EvictClient(ClientEvictionReason::MalformedLogin);
        }
        Query::Ping => return Response::empty(),
        _ if session.login.is_none() => return Response::error_in_header(Status::UNAUTHENTICATED),
        _ => {}
    }
    let permit = match access::authorize(server, session, Command::Query(query), body) {
        Ok(permit) => permit,
        Err(refusal) => return refusal,
    };
    let keys = session.topic_options_known_to_client;
    let result = match query {
        Query::PollMessages | Query::PollMessagesOnPrimary => {
            return messages::poll(server, session, permit, body)
                .await
                .unwrap_or_else(Response::from);
        }
        Query::GetConsumerOffset => offsets::get(server, body).await,
        Query::FlushUnsavedBuffer => boxed(messages::flush(server, body)).await,
        Query::GetStream => boxed(catalog::get_stream(server, keys, body)).await,
        Query::GetStreams => boxed(catalog::get_streams(server)).await,
        Query::GetTopic => boxed(catalog::get_topic(server, keys, body)).await,
        Query::GetTopics => boxed(catalog::get_topics(server, keys, body)).await,
        Query::GetConsumerGroup => groups::get(server, body),
        Query::GetConsumerGroups => groups::get_all(server, body),
        Query::SyncConsumerGroup => groups::get_partition_assignment(server, session, body),
        Query::GetUser => users::get(server, session, body),
        Query::GetUsers => Ok(users::get_all(server)),
        Query::GetPersonalAccessTokens => users::get_tokens(session),
        Query::GetClusterMetadata => {
            Ok(boxed(cluster::get_metadata(server, session.local_address)).await)
        }
        Query::GetPollRouting | Query::GetConsumerOffsetRouting => {
            cluster::handle_routing_query(server, session, request)
        }
        Query::AttachConsumerSession => cluster::attach_consumer_session(server, session, body),
        other => boxed(queries::handle(server, session, other, body)).await,
    };
    match permit.is_still_valid(server) {
        true => result.unwrap_or_else(Response::from),
        // The path now refers to another stream or topic than the authorised one, so make the
        // client retry.
        false => Response::error_in_header(Status::NOT_ACCEPTED),
    }
}

/// Handles a send or an offset write. If the client's SDK gives each request a unique number, a
/// retry of a recent write is recognised and not applied again.
async fn handle_partition_write(
    server: &ShardServer,
    session: &mut Session,
    request: &Request,
    body: &Bytes,
) -> Response {
    let operation = request.operation;
    let permit = match access::authorize(server, session, Command::Operation(operation), body) {
        Ok(permit) => permit,
        Err(refusal) => return refusal,
    };
    let write = WriteFingerprint::new(request.request_number, operation, body);
    let recent_writes = session.login.as_ref().and_then(|login| login.recent_writes.as_ref());
    let is_repeated = recent_writes.is_some_and(|recent_writes| recent_writes.contains(write));
    let result = match operation {
        // The original confirmation is not cached, but clients treat an empty one as success.
        Operation::SendMessages if is_repeated => return Response::empty(),
        _ if is_repeated => return Response::change_succeeded(&[]),
        Operation::SendMessages => messages::send(server, session, permit, body).await,
        Operation::StoreConsumerOffset => offsets::store(server, session, permit, body).await,
        _ => offsets::delete(server, session, permit, body).await,
    };
    let recent_writes = session.login.as_mut().and_then(|login| login.recent_writes.as_mut());
    if let (Ok(_), Some(recent_writes)) = (&result, recent_writes) {
        recent_writes.insert(write);
    }
    result.unwrap_or_else(Response::from)
}

/// Applies a metadata change once, however often the client retries it.
async fn handle_metadata_change(
    server: &ShardServer,
    session: &mut Session,
    change: MetadataRequestKey,
    body: &[u8],
) -> Response {
    let Some(login) = &session.login else {
        return Response::EvictClient(ClientEvictionReason::NoSession);
    };
    match login.reply_cache.look_up(change) {
        ReplyCacheLookup::NewRequest => {}
        ReplyCacheLookup::AlreadyApplied(reply) => return Response::success(reply.to_vec()),
        ReplyCacheLookup::ReplyExpired => return Response::error_in_body(Status::ALREADY_APPLIED),
        ReplyCacheLookup::RequestNumberReused => {
            return Response::error_in_header(Status::INVALID_COMMAND);
        }
    }
    let client = login.client;
    let permit =
        match access::authorize(server, session, Command::Operation(change.operation), body) {
            Ok(permit) => permit,
            Err(refusal) => return refusal,
        };
    let keys = session.topic_options_known_to_client;
    let guarded_catalog = &*permit.catalog_guarded_by_permit(server);
    let result = match change.operation {
        Operation::CreateStream => catalog::create_stream(server, body).await,
        Operation::UpdateStream => catalog::update_stream(guarded_catalog, body).await,
        Operation::DeleteStream => catalog::delete_stream(guarded_catalog, body).await,
        Operation::PurgeStream => catalog::purge_stream(guarded_catalog, body).await,
        Operation::CreateTopic => catalog::create_topic(server, guarded_catalog, keys, body).await,
        Operation::UpdateTopic => catalog::update_topic(guarded_catalog, body).await,
        Operation::DeleteTopic => catalog::delete_topic(guarded_catalog, body).await,
        Operation::PurgeTopic => catalog::purge_topic(guarded_catalog, body).await,
        Operation::CreatePartitions => partitions::create(guarded_catalog, body).await,
        Operation::DeletePartitions => partitions::delete(guarded_catalog, body).await,
        Operation::DeleteSegments => partitions::delete_segments(server, permit, body).await,
        Operation::CreateConsumerGroup => groups::create(server, guarded_catalog, body).await,
        Operation::DeleteConsumerGroup => groups::delete(guarded_catalog, body).await,
        operation if operation.is_user_change() => {
            users::handle_user_change(server, session, operation, body).await
        }
        // Joining and leaving run under the client registry's lock, so that they cannot overlap
        // with a login of the same client on another connection.
        Operation::JoinConsumerGroup | Operation::LeaveConsumerGroup => {
            let is_join = change.operation == Operation::JoinConsumerGroup;
            let act = || match is_join {
                true => groups::join(server, client, permit, body),
                false => groups::leave(server, client, body),
            };
            let Some(group) = session.registration.run_unless_fenced(act) else {
                return evict_fenced_session(session);
            };
            group.map(|group| {
                session.registration.set_joined(group, is_join);
                Response::change_succeeded(&[])
            })
        }
        _ => Err(Failure::InReplyHeader(Status::FEATURE_UNAVAILABLE)),
    };
    // Cache only final outcomes. After a temporary refusal, the client retries the change with the
    // same request number, and must not get that refusal from the cache.
    let is_final = result.as_ref().err().is_none_or(Failure::is_permanent);
    let response = result.unwrap_or_else(Response::from);
    if let (Some(login), Response::Reply { body, .. }, true) =
        (&mut session.login, &response, is_final)
    {
        login.reply_cache.cache_reply(change, body.bytes_before_batches[..].into());
    }
    response
}

impl ShardServer {
    /// Whether the stored formats may keep names apart, and let a new group hold retention.
    fn has_format_eight(&self) -> bool {
        self.shared.cluster.as_ref().is_none_or(|cluster| cluster.has_level_three())
    }

    fn consumer_key(&self, id: Identifier<'_>) -> ConsumerKey {
        let key = ConsumerKey::consumer(id);
        if self.has_format_eight() { key } else { key.without_name() }
    }

    /// Returns the key of a consumer. The key holds only hashes of the consumer's name, so this
    /// also remembers the name for use in logged warnings.
    fn remember_consumer(&self, session: &mut Session, id: Identifier<'_>) -> ConsumerKey {
        let key = self.consumer_key(id);
        if let Identifier::String(name) = id
            && session.last_named_consumer.replace(key) != Some(key)
        {
            let mut known = self.known_consumers.borrow_mut();
            if known.len() < ConsumerNames::NAMES_MAX && known.insert(key) {
                self.shared.consumer_names.remember(key, name.as_str());
            }
        }
        key
    }

    /// Looks up the topic at `path`.
    fn find_topic(&self, path: TopicPath<'_>) -> Result<TopicInfo, Status> {
        self.catalog
            .topic(path.stream, path.topic)
            .ok_or_else(|| self.not_found_status(path.stream))
    }

    /// Looks up a partition of the topic at `path`.
    fn find_partition(&self, path: TopicPath<'_>, partition: u32) -> Result<PartitionId, Status> {
        let found =
            self.router.route(path.stream, path.topic, &Partitioning::PartitionId(partition));
        found.ok_or_else(|| match self.catalog.topic(path.stream, path.topic) {
            Some(_) => Status::PARTITION_NOT_FOUND,
            None => self.not_found_status(path.stream),
        })
    }

    /// Resolves the stream and topic that currently have these ids.
    fn resolve_ids(&self, stream: u32, topic: Option<u32>) -> Option<Resolved> {
        self.router.resolve(Identifier::Numeric(stream), topic.map(Identifier::Numeric))
    }

    /// The status for a topic that was not found, depending on whether its stream exists.
    fn not_found_status(&self, stream: Identifier<'_>) -> Status {
        match self.router.resolve(stream, None) {
            Some(_) => Status::TOPIC_NOT_FOUND,
            None => Status::STREAM_NOT_FOUND,
        }
    }
}
