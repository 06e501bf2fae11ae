//! Appends, polls and flushes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corelog::error::{AppendError, PollError, storage};
use corelog::internal::boxed;
use corelog::internal::format::{Identifier, Partitioning, PollingKind, PollingStrategy};
use corelog::internal::{GroupId, GroupPollError, Member};

use super::access::AccessPermit;
use super::auto_commit::UnconfirmedCommit;
use super::cluster::{self, ConsumerOffsetReplicationGuard};
use super::{HandlerResult, ShardServer, offsets};
use crate::log::events;
use crate::scrape::{TopicKey, Traffic};
use crate::session::Session;
use crate::shared_state::SharedState;
use crate::wire::command::{Flush, PollMessages, SendMessages};
use crate::wire::response::{Response, ResponseBody, encode_send_confirmation, put_u32, put_u64};
use crate::wire::status::{self, Failure, Status};
use corelog::consumers::{ConsumerKey, ConsumerKind};
use corelog::{Ack, PartitionId, Poll, Records};

/// The partition id in the reply when a group member polls a partition that is not assigned to it.
/// Clients then fetch their assignment again.
const UNASSIGNED_PARTITION: u32 = u32::MAX;

/// The limit on partitions that one round-robin poll tries. The next poll continues after them.
const PARTITIONS_TRIED_PER_POLL_MAX: usize = 64;

/// With tiering, a broker with a new data directory accepts sends only after it has read the
/// bucket. A send that waits for this checks the tiering status at most this many times.
const TIER_STATUS_CHECKS_PER_SEND_MAX: usize = 1000;
const TIER_STATUS_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// SEND_MESSAGES.
pub(super) async fn send(
    server: &ShardServer,
    session: &mut Session,
    permit: AccessPermit<'_>,
    body: &Bytes,
) -> HandlerResult {
    const TARGET_NOT_FOUND: Failure = Failure::InReplyHeader(Status::RESOURCE_NOT_FOUND);
    let Ok(command) = SendMessages::decode(body) else { return Err(TARGET_NOT_FOUND) };
    let SendMessages { topic, partitioning, message_count: messages, .. } = command;
    let shard = server.shard.pinned();
    let is_new = server.shared.is_tiered
        && server.shared.cluster.is_none()
        && server.engine_client.tier_status_if_new().is_some();
    let refusal =
        if is_new { boxed(send_refusal_after_first_bucket_read(server)).await } else { None };
    let routed = server.router.route(topic.stream, topic.topic, &partitioning);
    let partition = routed.ok_or(TARGET_NOT_FOUND)?;
    permit.check_covers_topic(server, partition.stream, partition.topic)?;
    if let Some(why) = refusal {
        events::log_append_refused(partition, &why);
        return Err(Failure::InReplyHeader(Status::NOT_ACCEPTED));
    }
    let batch = body.slice(command.batch_byte_range);
    if !command.is_metadata_len_correct || batch_message_count(&batch) != Some(messages) {
        return Err(Failure::InReplyHeader(Status::INVALID_COMMAND));
    }
    let key = topic_metrics_key(server, partition);
    let traffic = Traffic::from_send(messages, batch.len());
    if let Some(cluster) = &server.shared.cluster {
        let incarnation =
            cluster::authorized_partition_incarnation(server, permit, topic, partition)?;
        let sent = boxed(cluster::append_replicated(cluster, partition, incarnation, &batch)).await;
        return sent.inspect(|_| record_traffic(server, partition, key, traffic));
    }
    session.partition_affinity.record_request(partition);
    match shard.append(partition, batch, server.shared.acknowledge).await {
        Ok(appended) => {
            server.shared.health.record_append_success(partition);
            record_traffic(server, partition, key, traffic);
            Ok(Response::success(encode_send_confirmation(partition, appended.base_offset)))
        }
        Err(mut error) => {
            // The engine knows the names of groups, but not those of consumers.
            if let AppendError::Storage(storage::AppendError::HeldAboveLimit(holder)) = &mut error {
                let name = server.shared.consumer_names.lookup(
                    &server.catalog,
                    partition,
                    holder.consumer,
                );
                Arc::make_mut(holder).name = name.map(Arc::from);
            }
            events::log_append_refused(partition, &error);
            server.shared.health.record_append_failure(partition, &error);
            Err(Failure::InReplyHeader(status::from_append_error(&error)))
        }
    }
}

/// Returns the topic that `partition` belongs to now, or `None` if metrics are disabled. Call this
/// before the engine request, because a new topic may have the same ids by the time that the engine
/// responds.
fn topic_metrics_key(server: &ShardServer, partition: PartitionId) -> Option<TopicKey> {
    let PartitionId { stream, topic, .. } = partition;
    server.shared.max_topics_in_metrics?;
    let created_us = server.resolve_ids(stream, Some(topic))?.topic?.created_us;
    Some(TopicKey { stream, topic, created_us })
}

fn record_traffic(
    server: &ShardServer,
    partition: PartitionId,
    key: Option<TopicKey>,
    traffic: Traffic,
) {
    if let Some(key) = key {
        server
            .counters()
            .topic_traffic
            .add(key, traffic, || topic_metrics_key(server, partition) == Some(key));
    }
}

/// Waits until tiering has made its first attempt to read the bucket, which a broker with a new
/// data directory must do before it accepts sends. Returns the reason if sends must still be
/// refused.
async fn send_refusal_after_first_bucket_read(server: &ShardServer) -> Option<String> {
    for _ in 0..TIER_STATUS_CHECKS_PER_SEND_MAX {
        let status = server.engine_client.tier_status_if_new()?;
        if status.needs_restore || status.errors > 0 || server.shared.is_stopping() {
            break;
        }
        server.shard.sleep(TIER_STATUS_CHECK_INTERVAL).await;
    }
    Some(server.engine_client.tier_status_if_new()?.ownership_error()?.to_string())
}

/// Reads the message count from a batch header, to compare it with the request's. The engine
/// verifies it when it admits the batch.
fn batch_message_count(batch: &[u8]) -> Option<u32> {
    let field = batch.get(48..52)?;
    Some(u32::from_le_bytes(field.try_into().expect("four bytes were taken")))
}

/// POLL_MESSAGES. A request that cannot be decoded gets a response without messages, as it does
/// from Apache Iggy's server.
pub(super) async fn poll(
    server: &ShardServer,
    session: &mut Session,
    permit: AccessPermit<'_>,
    body: &[u8],
) -> HandlerResult {
    let Ok(command) = PollMessages::decode(body) else { return Ok(poll_response(0, 0, None)) };
    match command.consumer.kind {
        ConsumerKind::Consumer => {
            let consumer = server.remember_consumer(session, command.consumer.id);
            let shard = server.shard.pinned();
            let partition = server.find_partition(command.topic, command.partition.unwrap_or(0));
            let partition = partition.map_err(Failure::InReplyHeader)?;
            permit.check_covers_topic(server, partition.stream, partition.topic)?;
            let Some(query) = build_poll(server, &command, consumer) else {
                return empty_poll_response(server, partition).await;
            };
            session.partition_affinity.record_request(partition);
            let poll = |limit| shard.with_batch_limit(limit).poll(partition, query);
            let polled = poll_within_memory_budget(
                server, session, &command, partition, consumer, None, poll,
            )
            .await;
            polled.or_else(|error| poll_failure(server, partition, &error))
        }
        ConsumerKind::ConsumerGroup => {
            poll_as_group_member(server, session, permit, &command).await
        }
    }
}

async fn poll_as_group_member(
    server: &ShardServer,
    session: &mut Session,
    permit: AccessPermit<'_>,
    command: &PollMessages<'_>,
) -> HandlerResult {
    let path = command.topic;
    let refused = || Ok(poll_response(UNASSIGNED_PARTITION, 0, None));
    let Some(group) = server.router.group(path.stream, path.topic, command.consumer.id) else {
        server.find_topic(path).map_err(Failure::InReplyHeader)?;
        return refused();
    };
    permit.check_covers_topic(server, group.stream, group.topic)?;
    let Some(login) = &session.login else { return refused() };
    let member = Member { group, client: login.client_id_for_groups };
    let Some(partition) = command.partition else {
        return poll_round_robin(server, session, command, member).await;
    };
    session.partition_affinity.record_request(PartitionId::new(
        member.group.stream,
        member.group.topic,
        partition,
    ));
    poll_partition(server, session, command, member, partition).await
}

/// Polls a member's partitions round-robin until one has messages, starting after the one that was
/// polled last.
async fn poll_round_robin(
    server: &ShardServer,
    session: &mut Session,
    command: &PollMessages<'_>,
    member: Member,
) -> HandlerResult {
    let Ok(assignment) = server.groups.sync(member) else {
        return Ok(poll_response(UNASSIGNED_PARTITION, 0, None));
    };
    let partitions = assignment.partitions;
    let mut empty = poll_response(0, 0, None);
    for _ in 0..partitions.len().min(PARTITIONS_TRIED_PER_POLL_MAX) {
        let partition = partitions[session.group_poll_partition_cursor % partitions.len()];
        session.group_poll_partition_cursor = session.group_poll_partition_cursor.wrapping_add(1);
        let response = poll_partition(server, session, command, member, partition).await?;
        if session.poll_reservation.must_wait_for_memory() {
            // The request is handled again once its reply memory is reserved. Step the cursor back,
            // so that it then starts with this partition.
            session.group_poll_partition_cursor =
                session.group_poll_partition_cursor.wrapping_sub(1);
            return Ok(response);
        }
        if let Response::Reply { body, .. } = &response
            && !body.batch_slices.is_empty()
        {
            return Ok(response);
        }
        empty = response;
    }
    Ok(empty)
}

async fn poll_partition(
    server: &ShardServer,
    session: &mut Session,
    command: &PollMessages<'_>,
    member: Member,
    partition: u32,
) -> HandlerResult {
    let group = member.group;
    let shard = server.shard.pinned();
    let id = find_group_partition(server, group, partition)?;
    let Some(query) = build_poll(server, command, group.consumer()) else {
        return empty_poll_response(server, id).await;
    };
    let poll =
        |limit| shard.with_batch_limit(limit).poll_as(&server.groups, member, partition, query);
    match poll_within_memory_budget(
        server,
        session,
        command,
        id,
        group.consumer(),
        Some(member),
        poll,
    )
    .await
    {
        Ok(response) => Ok(response),
        Err(GroupPollError::Poll(error)) => poll_failure(server, id, &error),
        Err(_) => Ok(poll_response(UNASSIGNED_PARTITION, 0, None)),
    }
}

/// A poll error that may report a batch that is longer than the poll's limit.
trait PollErrorExt {
    fn oversized_batch_bytes(&self) -> Option<usize>;
}

impl PollErrorExt for PollError {
    fn oversized_batch_bytes(&self) -> Option<usize> {
        self.batch_too_long()
    }
}

impl PollErrorExt for GroupPollError {
    fn oversized_batch_bytes(&self) -> Option<usize> {
        if let GroupPollError::Poll(error) = self { error.batch_too_long() } else { None }
    }
}

/// Runs `poll`, limited to the batch size that the session's memory reservation covers. If the
/// engine reports a longer batch, enlarges the reservation and polls again.
///
/// If that memory is not available yet, the reservation is marked as deferred and the returned
/// response is a placeholder: the request is handled again later.
async fn poll_within_memory_budget<E: PollErrorExt, F: Future<Output = Result<Records, E>>>(
    server: &ShardServer,
    session: &mut Session,
    command: &PollMessages<'_>,
    partition: PartitionId,
    consumer: ConsumerKey,
    member: Option<Member>,
    poll: impl Fn(usize) -> F,
) -> Result<Response, E> {
    let SharedState { oversized_batch_budget: oversized, client_limits, .. } = &*server.shared;
    let claim = &mut session.poll_reservation;
    let key = topic_metrics_key(server, partition);
    // The engine's limit on the batch size does not apply to a search by timestamp, so reserve
    // memory for a batch as large as the largest request frame.
    if command.strategy.kind == PollingKind::Timestamp
        && oversized.max_pollable_batch_bytes(claim) < client_limits.frame_bytes
    {
        oversized.reserve_for_poll(claim, client_limits.frame_bytes);
    }
    while !claim.must_wait_for_memory() {
        let replication =
            ConsumerOffsetReplicationGuard::new(server, partition, consumer, command.auto_commit);
        let limit = oversized.max_pollable_batch_bytes(claim);
        let polled = claim
            .hold_until_done_or_timeout(pin!(poll(limit)), |time| server.shard.sleep(time))
            .await;
        replication.replicate_unless(!polled.as_ref().is_ok_and(|records| !records.is_empty()));
        if let Some(bytes) = polled.as_ref().err().and_then(E::oversized_batch_bytes) {
            oversized.reserve_for_poll(claim, bytes);
            continue;
        }
        let mut records = polled?;
        session.unconfirmed_commit = records.take_provisional_commit().map(|commit| {
            UnconfirmedCommit { commit, partition, consumer, member, is_reply_sent: false }
        });
        if !records.is_empty() {
            record_traffic(
                server,
                partition,
                key,
                Traffic::from_poll(records.messages(), records.len()),
            );
        }
        let mut response = records_response(partition.partition, records);
        if let Response::Reply { body, .. } = &mut response {
            oversized.release_or_attach_to_reply(std::mem::take(claim), &mut body.batch_slices);
        }
        return Ok(response);
    }
    Ok(poll_response(partition.partition, 0, None))
}

fn find_group_partition(
    server: &ShardServer,
    group: GroupId,
    partition: u32,
) -> Result<PartitionId, Failure> {
    let [stream, topic] = [group.stream, group.topic].map(Identifier::Numeric);
    let found = server.router.route(stream, topic, &Partitioning::PartitionId(partition));
    found.ok_or(Failure::InReplyHeader(Status::PARTITION_NOT_FOUND))
}

/// Builds the engine's poll. Returns `None` if zero messages are requested.
fn build_poll(
    server: &ShardServer,
    command: &PollMessages<'_>,
    consumer: ConsumerKey,
) -> Option<Poll> {
    let PollingStrategy { kind, value } = command.strategy;
    let count = command.max_messages;
    let poll = match kind {
        PollingKind::Offset => Poll::offset(value),
        PollingKind::Timestamp => Poll::timestamp(value),
        PollingKind::First => Poll::first(),
        PollingKind::Last => Poll::last(count),
        PollingKind::Next => Poll::next(consumer),
    };
    let poll = poll.max_messages(count).max_bytes(server.poll_bytes_max);
    let poll = if command.auto_commit { poll.commit_provisionally(consumer) } else { poll };
    (count > 0).then_some(poll)
}

/// Returns a poll response without messages that reports the partition's last offset.
async fn empty_poll_response(server: &ShardServer, partition: PartitionId) -> HandlerResult {
    let last = offsets::last_visible_message_offset(server, partition).await?;
    Ok(poll_response(partition.partition, last, None))
}

fn poll_failure(server: &ShardServer, partition: PartitionId, error: &PollError) -> HandlerResult {
    // Do not log a poll that is waiting for the object store, because the connection retries it.
    if !(server.shared.is_tiered && matches!(error, PollError::Busy)) {
        events::log_poll_failed(partition, error);
    }
    Err(Failure::InReplyHeader(status::from_poll_error(error)))
}

fn records_response(partition: u32, records: Records) -> Response {
    let last = records.end_offset().saturating_sub(1);
    poll_response(partition, last, Some(records))
}

fn poll_response(partition: u32, last_offset: u64, records: Option<Records>) -> Response {
    let mut head = Vec::with_capacity(16);
    put_u32(&mut head, partition);
    put_u64(&mut head, last_offset);
    put_u32(&mut head, records.as_ref().map_or(0, Records::messages));
    let views = records.map_or_else(Vec::new, Records::into_slices);
    Response::Reply {
        status: 0,
        body: ResponseBody { bytes_before_batches: head, batch_slices: views, error_code: None },
    }
}

/// FLUSH_UNSAVED_BUFFER. Writes the partition's buffered batches, and also syncs them if that is
/// requested.
pub(super) async fn flush(server: &ShardServer, body: &[u8]) -> HandlerResult {
    let Flush { topic, partition, requests_fsync: is_durable } = Flush::decode(body)?;
    let shard = server.shard.pinned();
    let id = server.find_partition(topic, partition).map_err(Failure::InReplyHeader)?;
    let ack = if is_durable { Ack::Durable } else { Ack::Written };
    let mut flushed = shard.flush(id, ack).await;
    if flushed.is_ok() && is_durable && server.shared.cluster.is_some() {
        // On a replica, a durable flush may leave the batches in the journal. Only a flush with
        // `Ack::Written` drains them to the segments, so flush again.
        flushed = shard.flush(id, Ack::Written).await;
    }
    match flushed {
        Ok(()) => Ok(Response::empty()),
        Err(error) => Err(Failure::InReplyHeader(status::from_append_error(&error))),
    }
}
