//! The handle of a topic.

use std::fmt;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use corelog_format::{AsMessage, Identifier};
use corelog_shard::{Call, PartitionId, Scope};
use corelog_storage::{Ack, LogBounds};

use super::append::{Append, has_unawaited_changes, track_trim};
use super::binding::{Binding, MayBeBusy, retry_while_busy};
use super::lane::Lane;
use super::{Consumer, Pending, Reader};
use crate::api::tail::Tail;
use crate::catalog::{PartitionIncarnation, partition_for_key};
use crate::error::TopicError;
use crate::topic::TopicUpdate;
use crate::{Error, Poll, Record, Result, TopicConfig};

/// A handle for one topic, from [`Engine::topic`](crate::Engine::topic). It is cheap to clone, `Send`
/// and `Sync`.
///
/// Requests return a [`Pending`] result, to `.await` or to `.wait()` for. One thread's requests to a
/// partition take effect in call order, even if several are in flight. If an append fails, so do the
/// later ones that this handle or a clone has in flight to that partition, until a failed result is seen or
/// dropped, or a flush has reported it. At a limit, a request waits instead of failing.
///
/// A topic has one or more partitions. Each is a log with its own offsets, which count its messages from
/// 0. If the topic has several, select one with [`partition`](Topic::partition) or
/// [`partition_for`](Topic::partition_for) before you append, get or trim. Without a selection,
/// readers and consumers cover all partitions.
///
/// # Errors
/// Every request fails with [`TopicError::Deleted`] once the topic is deleted, even if a new one has its
/// name, and with `Closed` once the engine is closed or dropped. [`Error::may_be_stored`] tells whether a
/// failed append can be repeated without a duplicate.
#[derive(Clone)]
pub struct Topic {
    pub(super) binding: Arc<Binding>,
    pub(super) lane: Arc<Lane>,
    pub(super) ack: Ack,
}

impl Topic {
    pub(super) fn new(binding: Binding) -> Topic {
        let lane = binding.lane((binding.initial_partitions == 1).then_some(0));
        Topic { binding: Arc::new(binding), lane, ack: Ack::Durable }
    }

    /// The name of the topic's stream, when the handle was made.
    pub fn stream(&self) -> &str {
        self.binding.names().0
    }

    /// The topic's name, when the handle was made.
    pub fn name(&self) -> &str {
        self.binding.names().1
    }

    /// Returns the topic's current settings.
    ///
    /// # Errors
    /// The topic was deleted.
    pub fn config(&self) -> Result<TopicConfig> {
        let Binding { stream_id, topic_id, .. } = *self.binding;
        let options =
            self.binding.look_up(|model| model.topic_options(stream_id, topic_id).cloned())?;
        Ok(options.expect("the catalog lists the topic").config().clone())
    }

    /// Appends one message, and returns its offset once it is durable. `message` is a payload, such as a
    /// `&str` or a `Vec<u8>`, or a [`Message`](crate::Message) with an id and headers.
    ///
    /// # Errors
    /// An [`AppendError`](crate::error::AppendError), such as `Build` for a message above 64 MiB, or
    /// `Storage` for a full or failed disk.
    pub fn append(&self, message: impl AsMessage) -> Pending<u64> {
        Pending::from_append(Append::start(self, None, [message]), |it| it.base_offset)
    }

    /// Appends `messages` as one batch, and returns their offsets once they are durable. Either all are
    /// stored or none. This is much faster than appending them one by one.
    ///
    /// # Errors
    /// The errors of [`Topic::append`]. `Build` also if there is no message, or if together they exceed
    /// 64 MiB; the iterator is not advanced any further then.
    pub fn append_all(&self, messages: impl IntoIterator<Item: AsMessage>) -> Pending<Range<u64>> {
        self.append_batch(None, messages)
    }

    /// Like [`Topic::append_all`], but stores the batch only if its first message gets `offset`. Of
    /// several writers that race for an offset, exactly one succeeds.
    ///
    /// A partition's only writer can repeat the same batch at the same offset after any error or
    /// crash, so that it is stored once. It may have several such appends in flight; writers that race
    /// must await each result instead. [`Client::append_if`](crate::Client::append_if) has the details.
    ///
    /// # Errors
    /// [`Conflict`](crate::error::AppendError::Conflict) with the actual end of the log. All messages
    /// before that end have reached the handle's level. `Replaced` if the topic was purged after the
    /// engine returned the handle. `Truncated` after another handle has [truncated](Topic::truncate) the
    /// log at or below `offset`, until this one reads the log or its offsets again. Also the errors of `append_all`.
    pub fn append_at(
        &self,
        offset: u64,
        messages: impl IntoIterator<Item: AsMessage>,
    ) -> Pending<Range<u64>> {
        self.append_batch(Some(offset), messages)
    }

    fn append_batch(
        &self,
        offset: Option<u64>,
        messages: impl IntoIterator<Item: AsMessage>,
    ) -> Pending<Range<u64>> {
        Pending::from_append(Append::start(self, offset, messages), |it| {
            it.base_offset..it.base_offset + u64::from(it.message_count)
        })
    }

    /// Returns a handle whose appends and commits complete at the
    /// [level](crate#acknowledgement-levels) `ack` instead of [`Ack::Durable`].
    #[must_use]
    pub fn with_ack(&self, ack: Ack) -> Topic {
        Topic { ack, ..self.clone() }
    }

    /// Completes when all earlier appends to the partition are durable, whatever their level.
    ///
    /// # Errors
    /// [`TopicError::EarlierAppendFailed`] if one of them has failed, and its result has not reported
    /// that. The other appends are durable. Each handle reports a failure once, and so does the thread
    /// that has dropped it.
    pub fn flush(&self) -> Pending<()> {
        let lane = Arc::clone(&self.lane);
        let run = self.lane.sequence.current_run();
        let refusal = lane.check_no_refusal(thread::current().id());
        let flushed = self.request(|client, id| client.flush(id, Ack::Durable), |()| ());
        self.pending(async move {
            match flushed.await {
                Err(error) if !error.may_be_stored() => Err(error),
                // A fault implies the failures before it.
                flushed => flushed.and(lane.report_failures(&run)).and(refusal),
            }
        })
    }

    /// Returns the message at `offset`, or `None` if it is deleted or not appended yet. This reads
    /// little more than the message's batch.
    ///
    /// # Errors
    /// A [`PollError`](crate::error::PollError), such as `Corrupt` if the message is damaged.
    pub fn get(&self, offset: u64) -> Pending<Option<Record>> {
        let topic = self.clone();
        let query = Poll::offset(offset).max_messages(1).into();
        let poll = move || topic.request(move |client, id| client.poll(id, query), |it| it);
        // A poll does not wait for earlier appends and trims.
        let polled = match has_unawaited_changes() {
            true => Err((self.offsets(), poll)),
            false => Ok(retry_while_busy(poll)),
        };
        let topic = self.clone();
        self.pending(async move {
            let polled = match polled {
                Ok(polled) => polled.await,
                Err((offsets, poll)) => {
                    offsets.await?;
                    retry_while_busy(poll).await
                }
            };
            // The poll of a deleted offset reads the first stored message instead.
            match polled {
                Ok(records) if records.first_offset() != Some(offset) => Ok(None),
                Ok(records) => Ok(records.into_iter().next().transpose()?),
                Err(_) if offset < topic.offsets().await?.start => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Reads the messages whose offsets are in the range `offsets`, such as `..`, `100..` or `5..10`.
    /// If the start of the range is deleted, it begins at the first stored message.
    ///
    /// If no partition is selected, this and the other reading methods apply to each partition that
    /// the topic has now.
    pub fn read(&self, offsets: impl RangeBounds<u64>) -> Reader {
        let start = match offsets.start_bound() {
            Bound::Included(&offset) => Poll::offset(offset),
            Bound::Excluded(offset) => Poll::offset(offset.saturating_add(1)),
            Bound::Unbounded => Poll::first(),
        };
        let end = match offsets.end_bound() {
            Bound::Included(offset) => offset.saturating_add(1),
            Bound::Excluded(&offset) => offset,
            Bound::Unbounded => u64::MAX,
        };
        self.read_from(start, end)
    }

    /// Reads the messages that were appended at or after `time`.
    pub fn read_since(&self, time: SystemTime) -> Reader {
        let us = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        self.read_from(Poll::timestamp(u64::try_from(us).unwrap_or(u64::MAX)), u64::MAX)
    }

    /// Reads the last `count` messages. `read_last(0).follow()` returns those that are appended after
    /// this call.
    pub fn read_last(&self, count: u32) -> Reader {
        self.read_from(Poll::last(count), u64::MAX)
    }

    /// Returns the offsets of the partition's messages. The end is the offset of the next message.
    pub fn offsets(&self) -> Pending<Range<u64>> {
        self.bounds(|bounds| bounds.visible_start..bounds.visible)
    }

    /// Returns the stored size of the messages in bytes, including their headers. If no partition is
    /// selected, it is the size of all partitions.
    pub fn size(&self) -> Pending<u64> {
        let binding = Arc::clone(&self.binding);
        let request = |number| {
            let id = binding.partition_id(number);
            binding.submit(id, move |client| {
                client.shards().figures(client.shards().owner(id), Scope::Partition(id))
            })
        };
        let requests = self.partition_numbers().map(|numbers| Vec::from_iter(numbers.map(request)));
        self.pending(async move {
            let mut bytes = 0;
            for request in requests? {
                bytes += request.await?.iter().map(|(_, size)| size.bytes).sum::<u64>();
            }
            binding.look_up(|_| bytes)
        })
    }

    /// Returns the consumer `name` of this partition, and creates it if the topic has none of that name.
    /// Different names never share a position. To [`Client`](crate::Client) and to a broker, it is a
    /// consumer group. From now on, retention keeps the messages of this partition that it has yet to commit.
    ///
    /// # Errors
    /// A [`ChangeError`](crate::error::ChangeError), such as `Name` unless `name` has 1 to 255 bytes.
    pub fn consumer(&self, name: &str) -> Pending<Consumer> {
        Consumer::open(self, name)
    }

    /// Returns all consumers of this partition, oldest first.
    ///
    /// # Errors
    /// The topic was deleted.
    pub fn consumers(&self) -> Result<Vec<Consumer>> {
        let [stream, topic] = self.wire_ids();
        let groups = self.binding.look_up(|model| model.group_infos(stream, topic))?;
        let groups = groups.into_iter().flatten();
        Ok(groups.map(|group| Consumer::new(self.clone(), group.name, group.id)).collect())
    }

    /// Deletes the messages below `offset`, whether or not consumers have read them. Once this completes,
    /// none of them can be read again, also after a power loss; only a [`Reader`] that has fetched some
    /// already still returns those. The other messages keep their offsets.
    ///
    /// Disk space is freed a segment at a time, and all of it if no message is left. A trim works on a
    /// full disk. It costs two synced writes, and a new file if it leaves the log empty.
    ///
    /// # Errors
    /// The errors of [`Client::delete_before`](crate::Client::delete_before), such as `BeyondEnd` if
    /// `offset` is above the offset of the next message.
    pub fn trim(&self, offset: u64) -> Pending<()> {
        self.pending(track_trim(
            self.request(move |client, id| client.delete_before(id, offset), drop),
        ))
    }

    /// Limits the topic to about `bytes` by deleting its oldest segments; `None` removes the limit.
    /// Messages that a [`Consumer`] has yet to commit are kept.
    ///
    /// The limit is stored, and divided equally among the partitions. It selects segments of at most an
    /// eighth of a partition's share, or 256 KiB, unless the topic was created with a segment size.
    /// Existing segments keep their size, so a large one stays until a newer one is full.
    ///
    /// # Errors
    /// `Option` with `LimitTooLow` below 1 MiB per partition. It names the least possible limit.
    pub fn set_max_bytes(&self, bytes: impl Into<Option<u64>>) -> Pending<()> {
        self.alter(TopicUpdate::new().size_limit_and_segments(bytes.into()))
    }

    /// Deletes messages that are older than `age`, a segment at a time, so that some may reach twice that
    /// age; `None` removes the limit. Messages that a [`Consumer`] has yet to commit are kept.
    ///
    /// The limit is stored, and applies to all partitions.
    pub fn set_max_age(&self, age: impl Into<Option<Duration>>) -> Pending<()> {
        let whole_us = |age: Duration| Duration::new(age.as_secs(), age.subsec_micros() * 1000);
        self.alter(TopicUpdate::new().message_expiry(age.into().map(whole_us)))
    }

    /// Deletes the whole topic, with all partitions, messages and consumers.
    ///
    /// # Errors
    /// A [`ChangeError`](crate::error::ChangeError), such as `BackupRunning` during a backup.
    pub fn delete(&self) -> Pending<()> {
        let deleted = self.binding.change(|catalog, stream, id| catalog.delete_topic(stream, id));
        self.binding.expect_deletion();
        self.pending(deleted)
    }

    /// Returns the number of partitions.
    ///
    /// # Errors
    /// The topic was deleted.
    pub fn partition_count(&self) -> Result<u32> {
        Ok(self.config()?.partitions)
    }

    /// Returns a handle for partition `number`, counted from 0. If the catalog has removed that partition
    /// and added it again, get a new handle from the engine first.
    ///
    /// # Errors
    /// [`TopicError::NoSuchPartition`].
    pub fn partition(&self, number: u32) -> Result<Topic> {
        self.select(number, self.partition_count()?)
    }

    /// Returns a handle for the partition of `key`. A key keeps its partition as long as the number of
    /// partitions is unchanged, and a broker's clients choose the same one.
    ///
    /// # Errors
    /// [`TopicError::NoSuchPartition`] if the topic has no partitions.
    pub fn partition_for(&self, key: impl AsRef<[u8]>) -> Result<Topic> {
        let count = self.partition_count()?;
        self.select(partition_for_key(key.as_ref(), count).unwrap_or(0), count)
    }

    /// Returns the partition's id, for the methods of [`Client`](crate::Client). Unlike the handle, the
    /// id is reused after the topic is deleted.
    ///
    /// # Errors
    /// [`TopicError::PartitionNotSelected`], or `NoSuchPartition` if the topic has none.
    pub fn id(&self) -> Result<PartitionId> {
        let Binding { stream_id, topic_id, initial_partitions: partitions, ref name, .. } =
            *self.binding;
        let unselected = || match partitions {
            0 => self.missing_partition_error(0, 0),
            _ => TopicError::PartitionNotSelected { name: name.clone(), partitions }.into(),
        };
        Ok(PartitionId::new(
            stream_id,
            topic_id,
            self.lane.target.partition.ok_or_else(unselected)?,
        ))
    }

    fn select(&self, number: u32, partitions: u32) -> Result<Topic> {
        match number < partitions {
            true => Ok(Topic { lane: self.binding.lane(Some(number)), ..self.clone() }),
            false => Err(self.missing_partition_error(number, partitions)),
        }
    }

    fn missing_partition_error(&self, number: u32, partitions: u32) -> Error {
        TopicError::NoSuchPartition { name: self.binding.name.clone(), number, partitions }.into()
    }

    pub(super) fn wire_ids(&self) -> [Identifier<'static>; 2] {
        [self.binding.stream_id, self.binding.topic_id].map(Identifier::Numeric)
    }

    /// The selected partition, or else all.
    pub(super) fn partition_numbers(&self) -> Result<Range<u32>> {
        match self.lane.target.partition {
            Some(number) => Ok(number..number + 1),
            None => Ok(0..self.partition_count()?),
        }
    }

    /// Returns the result of `future`, whose errors then name this topic.
    pub(super) fn pending<T: Send + 'static>(
        &self,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Pending<T> {
        Pending::new(Arc::clone(&self.lane.subject), future)
    }

    pub(super) fn failed<T: Send + 'static>(&self, error: Error) -> Pending<T> {
        self.pending(async { Err(error) })
    }

    /// Submits a request to the selected partition, and converts its response with `finish`.
    pub(super) fn request<V, E, T>(
        &self,
        call: impl Fn(&corelog_shard::Client, PartitionId) -> Call<V, E> + Send + 'static,
        finish: fn(V) -> T,
    ) -> Pending<T>
    where
        V: Send + 'static,
        E: MayBeBusy + Into<Error> + Send + 'static,
        T: Send + 'static,
    {
        let response = self.id().map(|id| self.binding.submit(id, move |client| call(client, id)));
        self.pending(async move { response?.await.map(finish) })
    }

    pub(super) fn bounds<T: Send + 'static>(&self, finish: fn(LogBounds) -> T) -> Pending<T> {
        let truncations = self.lane.truncations.clone();
        let known_count = truncations.count();
        let bounds = match has_unawaited_changes() {
            true => self.request(corelog_shard::Client::bounds_after_appends, finish),
            // This does not wait for the appends of other threads.
            false => self.request(corelog_shard::Client::bounds, finish),
        };
        self.pending(async move { bounds.await.inspect(|_| truncations.acknowledge(known_count)) })
    }

    fn alter(&self, update: TopicUpdate) -> Pending<()> {
        let altered = self.binding.change(move |catalog, stream, topic| {
            catalog.alter_topic(stream, topic, update.clone())
        });
        self.pending(async move { altered.await.map(drop) })
    }

    /// Returns a tail for the selected partition, which starts once it is given the log's bounds.
    pub(super) fn tail(&self, start: Poll, end_offset: u64) -> Result<Tail> {
        let id = self.id()?;
        let Some(incarnation) = self.binding.look_up(|model| model.incarnation(id))? else {
            return Err(self.missing_partition_error(id.partition, self.partition_count()?));
        };
        let partition = PartitionIncarnation { id, incarnation };
        let client = self.binding.client().clone();
        Ok(Tail::bounded(client, partition, start, end_offset, self.binding.fetch_budget()))
    }

    /// Returns a handle for the selected partition, or else one for each.
    pub(super) fn covered_partitions(&self) -> Result<Vec<Topic>> {
        let numbers = self.partition_numbers()?;
        let count = numbers.end;
        // A topic without partitions has no partition 0.
        (numbers.start..count.max(1)).map(|number| self.select(number, count)).collect()
    }

    fn read_from(&self, start: Poll, end_offset: u64) -> Reader {
        Reader::new(self, start, end_offset, |_, _| None)
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topic")
            .field("name", &self.binding.name)
            .field("partition", &self.lane.target.partition)
            .field("ack", &self.ack)
            .finish()
    }
}
