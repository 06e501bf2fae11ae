//! Appends, polls and flushes.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use corelog::error::{GroupPollError, PollError};

use super::access::Permit;
use super::cluster::{self, Moving};
use super::{Answered, Here, offsets};
use crate::scrape::{TopicKey, Traffic};
use crate::session::Session;
use crate::shared::Shared;
use crate::wire::answer::{Answer, Body, confirmation, put_u32, put_u64};
use crate::wire::command::{Flush, PollMessages, SendMessages};
use crate::wire::status::{self, Failure, Status};
use corelog::consumers::{ConsumerKey, ConsumerKind, GroupId, Member};
use corelog::format::{Identifier, Partitioning, PollingKind, PollingStrategy};
use corelog::{Ack, PartitionId, Poll, Records};

/// A poll's partition where a group's member may not poll what it asked for: clients ask anew which
/// partitions are theirs.
const NOT_YOURS: u32 = u32::MAX;

/// Partitions that one poll looks into: the next one goes on behind them.
const IN_TURN_MAX: usize = 64;

/// A send to a new directory waits this many times this long for the first read of the bucket.
const BUCKET_WAITS: usize = 1000;
const BUCKET_WAIT: Duration = Duration::from_millis(10);

/// SEND_MESSAGES. Answered when the topic says so: durable first with `enforce_fsync`.
pub(super) async fn send(
    here: &Here,
    session: &mut Session,
    permit: Permit<'_>,
    body: &Bytes,
) -> Answered {
    const NO_TARGET: Failure = Failure::Refused(Status::RESOURCE_NOT_FOUND);
    let Ok(command) = SendMessages::decode(body) else { return Err(NO_TARGET) };
    let SendMessages { topic, partitioning, messages, is_tight, batch } = command;
    let shard = here.shard.pinned();
    let is_new = here.shared.is_tiered
        && here.shared.cluster.is_none()
        && here.client.tier_status_if_new().is_some();
    let refusal = if is_new { Box::pin(await_bucket(here)).await } else { None };
    let routed = here.router.route(topic.stream, topic.topic, &partitioning);
    let partition = routed.ok_or(NO_TARGET)?;
    permit.confirm(here, partition.stream, partition.topic)?;
    if let Some(why) = refusal {
        here.shared.events.append_refused(partition, &why);
        return Err(Failure::Refused(Status::NOT_ACCEPTED));
    }
    let batch = body.slice(batch);
    if !is_tight || count_of(&batch) != Some(messages) {
        return Err(Failure::Refused(Status::INVALID_COMMAND));
    }
    let (key, traffic) = (topic_key(here, partition), Traffic::of_send(messages, batch.len()));
    if let Some(cluster) = &here.shared.cluster {
        let incarnation = cluster::incarnation(here, permit, topic, partition)?;
        let sent = Box::pin(cluster::send(cluster, partition, incarnation, &batch)).await;
        return sent.inspect(|_| count(here, partition, key, traffic));
    }
    session.habit.asks(partition);
    match shard.append(partition, batch, Ack::Appended).await {
        Ok(appended) => {
            here.shared.health.append_succeeded(partition);
            count(here, partition, key, traffic);
            Ok(Answer::plain(confirmation(partition, appended.base_offset)))
        }
        Err(error) => {
            here.shared.events.append_refused(partition, &error);
            here.shared.health.append_failed(partition, &error);
            Err(Failure::Refused(status::of_append(&error)))
        }
    }
}

/// The topic that `partition` belongs to now, unless there are no metrics to count for. Call it before
/// the engine, because a new topic may have these ids by the time that the engine responds.
fn topic_key(here: &Here, partition: PartitionId) -> Option<TopicKey> {
    let PartitionId { stream, topic, .. } = partition;
    here.shared.metrics_topics?;
    let created_us = here.resolve(stream, Some(topic))?.topic?.created_us;
    Some(TopicKey { stream, topic, created_us })
}

fn count(here: &Here, partition: PartitionId, key: Option<TopicKey>, traffic: Traffic) {
    if let Some(key) = key {
        here.counters().topics.add(key, traffic, || topic_key(here, partition) == Some(key));
    }
}

/// Why a new directory accepts no message, after its first attempt to read the bucket.
async fn await_bucket(here: &Here) -> Option<String> {
    for _ in 0..BUCKET_WAITS {
        let status = here.client.tier_status_if_new()?;
        if status.needs_restore || status.errors > 0 || here.shared.is_stopping() {
            break;
        }
        here.shard.sleep(BUCKET_WAIT).await;
    }
    Some(here.client.tier_status_if_new()?.ownership_error()?.to_string())
}

/// How many messages a batch says it has, so that it can be held against what the request says;
/// admission checks that it is true.
fn count_of(batch: &[u8]) -> Option<u32> {
    let field = batch.get(48..52)?;
    Some(u32::from_le_bytes(field.try_into().expect("four bytes were taken")))
}

/// POLL_MESSAGES. A request that cannot be decoded gets an empty poll, as from the reference server.
pub(super) async fn poll(
    here: &Here,
    session: &mut Session,
    permit: Permit<'_>,
    body: &[u8],
) -> Answered {
    let Ok(command) = PollMessages::decode(body) else { return Ok(served(0, 0, None)) };
    match command.consumer.kind {
        ConsumerKind::Consumer => {
            let (who, shard) = (here.consumer(session, command.consumer.id), here.shard.pinned());
            let partition = here.partition(command.topic, command.partition.unwrap_or(0));
            let partition = partition.map_err(Failure::Refused)?;
            permit.confirm(here, partition.stream, partition.topic)?;
            let Some(query) = query(here, &command, who) else {
                return nothing(here, partition).await;
            };
            session.habit.asks(partition);
            let poll = |limit| shard.with_batch_limit(limit).poll(partition, query);
            let polled = within_memory(here, session, &command, partition, who, poll).await;
            polled.or_else(|error| failed(here, partition, &error))
        }
        ConsumerKind::ConsumerGroup => poll_as_member(here, session, permit, &command).await,
    }
}

async fn poll_as_member(
    here: &Here,
    session: &mut Session,
    permit: Permit<'_>,
    command: &PollMessages<'_>,
) -> Answered {
    let path = command.topic;
    let refused = || Ok(served(NOT_YOURS, 0, None));
    let Some(group) = here.router.group(path.stream, path.topic, command.consumer.id) else {
        here.topic(path).map_err(Failure::Refused)?;
        return refused();
    };
    permit.confirm(here, group.stream, group.topic)?;
    let Some(login) = &session.login else { return refused() };
    let member = Member { group, client: login.member };
    let Some(partition) = command.partition else {
        return poll_in_turn(here, session, command, member).await;
    };
    session.habit.asks(PartitionId::new(member.group.stream, member.group.topic, partition));
    poll_partition(here, session, command, member, partition).await
}

/// A member's poll of whichever of its partitions has something, beginning behind the last one.
async fn poll_in_turn(
    here: &Here,
    session: &mut Session,
    command: &PollMessages<'_>,
    member: Member,
) -> Answered {
    let Ok(assignment) = here.groups.sync(member) else { return Ok(served(NOT_YOURS, 0, None)) };
    let partitions = assignment.partitions;
    let mut empty = served(0, 0, None);
    for _ in 0..partitions.len().min(IN_TURN_MAX) {
        let partition = partitions[session.turn % partitions.len()];
        session.turn = session.turn.wrapping_add(1);
        let answer = poll_partition(here, session, command, member, partition).await?;
        if session.claim.is_deferred() {
            // The repeated request starts with this partition.
            session.turn = session.turn.wrapping_sub(1);
            return Ok(answer);
        }
        if let Answer::Reply { body, .. } = &answer
            && !body.views.is_empty()
        {
            return Ok(answer);
        }
        empty = answer;
    }
    Ok(empty)
}

async fn poll_partition(
    here: &Here,
    session: &mut Session,
    command: &PollMessages<'_>,
    member: Member,
    partition: u32,
) -> Answered {
    let (group, shard) = (member.group, here.shard.pinned());
    let id = group_partition(here, group, partition)?;
    let Some(query) = query(here, command, group.consumer()) else {
        return nothing(here, id).await;
    };
    let poll =
        |limit| shard.with_batch_limit(limit).poll_as(&here.groups, member, partition, query);
    match within_memory(here, session, command, id, group.consumer(), poll).await {
        Ok(answer) => Ok(answer),
        Err(GroupPollError::Poll(error)) => failed(here, id, &error),
        Err(_) => Ok(served(NOT_YOURS, 0, None)),
    }
}

/// The error of a poll that may have met a batch over its limit.
trait OverLimit {
    fn needed_bytes(&self) -> Option<usize>;
}

impl OverLimit for PollError {
    fn needed_bytes(&self) -> Option<usize> {
        self.batch_too_long()
    }
}

impl OverLimit for GroupPollError {
    fn needed_bytes(&self) -> Option<usize> {
        if let GroupPollError::Poll(error) = self { error.batch_too_long() } else { None }
    }
}

/// Runs `poll` with the batch limit that the session's claim covers, and enlarges the claim when the
/// engine asks for more. If that has to wait, the claim is deferred and the answer is a placeholder.
async fn within_memory<E: OverLimit, F: Future<Output = Result<Records, E>>>(
    here: &Here,
    session: &mut Session,
    command: &PollMessages<'_>,
    partition: PartitionId,
    who: ConsumerKey,
    poll: impl Fn(usize) -> F,
) -> Result<Answer, E> {
    let Shared { oversized, may, .. } = &*here.shared;
    let (claim, key) = (&mut session.claim, topic_key(here, partition));
    // The limit does not apply to the search for a timestamp.
    if command.strategy.kind == PollingKind::Timestamp
        && oversized.batch_max(claim) < may.frame_bytes
    {
        oversized.for_poll(claim, may.frame_bytes);
    }
    while !claim.is_deferred() {
        let moving = Moving::new(here, partition, who, command.auto_commit);
        let limit = oversized.batch_max(claim);
        let polled = claim.during(pin!(poll(limit)), |time| here.shard.sleep(time)).await;
        moving.unless(!polled.as_ref().is_ok_and(|records| !records.is_empty()));
        if let Some(bytes) = polled.as_ref().err().and_then(E::needed_bytes) {
            oversized.for_poll(claim, bytes);
            continue;
        }
        let records = polled?;
        if !records.is_empty() {
            count(here, partition, key, Traffic::of_poll(records.messages(), records.len()));
        }
        let mut answer = of_records(partition.partition, records);
        if let Answer::Reply { body, .. } = &mut answer {
            oversized.settle(std::mem::take(claim), &mut body.views);
        }
        return Ok(answer);
    }
    Ok(served(partition.partition, 0, None))
}

fn group_partition(here: &Here, group: GroupId, partition: u32) -> Result<PartitionId, Failure> {
    let [stream, topic] = [group.stream, group.topic].map(Identifier::Numeric);
    let found = here.router.route(stream, topic, &Partitioning::PartitionId(partition));
    found.ok_or(Failure::Refused(Status::PARTITION_NOT_FOUND))
}

/// What the engine is asked; nothing where no messages are wanted.
fn query(here: &Here, command: &PollMessages<'_>, who: ConsumerKey) -> Option<Poll> {
    let PollMessages { strategy: PollingStrategy { kind, value }, count, auto_commit, .. } =
        *command;
    let poll = match kind {
        PollingKind::Offset => Poll::offset(value),
        PollingKind::Timestamp => Poll::timestamp(value),
        PollingKind::First => Poll::first(),
        PollingKind::Last => Poll::last(count),
        PollingKind::Next => Poll::next(who),
    };
    let poll = poll.max_messages(count).max_bytes(here.poll_bytes);
    let poll = if auto_commit { poll.auto_commit(who) } else { poll };
    (count > 0).then_some(poll)
}

/// An empty poll that tells how far the partition is.
async fn nothing(here: &Here, partition: PartitionId) -> Answered {
    let last = offsets::last_offset(here, partition).await?;
    Ok(served(partition.partition, last, None))
}

fn failed(here: &Here, partition: PartitionId, error: &PollError) -> Answered {
    // The connection repeats a poll that waits for the object store.
    if !(here.shared.is_tiered && matches!(error, PollError::Busy)) {
        here.shared.events.poll_failed(partition, error);
    }
    Err(Failure::Refused(status::of_poll(error)))
}

fn of_records(partition: u32, records: Records) -> Answer {
    let last = records.end_offset().saturating_sub(1);
    served(partition, last, Some(records))
}

fn served(partition: u32, last_offset: u64, records: Option<Records>) -> Answer {
    let mut head = Vec::with_capacity(16);
    put_u32(&mut head, partition);
    put_u64(&mut head, last_offset);
    put_u32(&mut head, records.as_ref().map_or(0, Records::messages));
    let views = records.map_or_else(Vec::new, Records::into_slices);
    Answer::Reply { status: 0, body: Body { head, views, failure: None } }
}

/// FLUSH_UNSAVED_BUFFER: to the device, and through it where that is asked for.
pub(super) async fn flush(here: &Here, body: &[u8]) -> Answered {
    let Flush { topic, partition, is_durable } = Flush::decode(body)?;
    let shard = here.shard.pinned();
    let id = here.partition(topic, partition).map_err(Failure::Refused)?;
    let ack = if is_durable { Ack::Durable } else { Ack::Written };
    let mut flushed = shard.flush(id, ack).await;
    if flushed.is_ok() && is_durable && here.shared.cluster.is_some() {
        // Only this level drains a replica's automatic journal.
        flushed = shard.flush(id, Ack::Written).await;
    }
    match flushed {
        Ok(()) => Ok(Answer::empty()),
        Err(error) => Err(Failure::Refused(status::of_append(&error))),
    }
}
