//! A named consumer's stored position.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, MutexGuard, PoisonError};

use corelog_format::Identifier;
use corelog_io::counted::Mutex;
use corelog_storage::{ConsumerKey, TruncationWatch};

use super::{Pending, Reader, Topic};
use crate::error::TopicError;
use crate::{Poll, Record, Result};

/// A named position in a partition, which survives restarts; from [`Topic::consumer`]. It is cheap to
/// clone, `Send` and `Sync`.
///
/// Reading does not move the position; [`commit`](Consumer::commit) does. A program that commits each
/// message after processing it therefore processes every message at least once. Readers of the same
/// consumer do not divide its messages among them.
///
/// The consumer of a handle that has selected no partition covers all of them, with a position in
/// each. It commits with [`commit_record`](Consumer::commit_record).
///
/// From its creation, a consumer holds retention in its partitions: size and age limits delete no
/// message that it has yet to commit, however long it is idle. If the disk then nearly fills up, the
/// partition refuses appends. [Delete](Consumer::delete) a consumer that is no longer used.
#[derive(Debug, Clone)]
pub struct Consumer {
    topic: Topic,
    name: Arc<str>,
    /// A consumer is a group in the catalog, whose ids are unique and never reused.
    group_id: u32,
    /// For each partition, the truncations that the latest reader has not adjusted to.
    watches: Arc<Mutex<Watches>>,
}

type Watches = HashMap<Option<u32>, TruncationWatch>;

impl Consumer {
    pub(super) fn new(topic: Topic, name: Arc<str>, group_id: u32) -> Consumer {
        Consumer { topic, name, group_id, watches: Arc::default() }
    }

    /// Finds or creates the consumer `name`, which holds retention in the partition of `topic`, or
    /// in all partitions if none is selected.
    pub(super) fn open(topic: &Topic, name: &str) -> Pending<Consumer> {
        let handle = topic.clone();
        let name = Arc::<str>::from(name);
        let partition = topic.id().ok().map(|id| id.partition);
        let stream = topic.binding.stream_id;
        let topic_id = topic.binding.topic_id;
        let found = topic
            .binding
            .look_up(|model| model.consumer_group_id(stream, topic_id, partition, &name));
        match found {
            Ok(Some(id)) => return topic.pending(ready(Ok(Consumer::new(handle, name, id)))),
            Ok(None) => {}
            Err(error) => return topic.failed(error),
        }
        let group = Arc::clone(&name);
        let created = topic.binding.change(move |catalog, stream, topic| {
            catalog.create_consumer(stream, topic, partition, &group)
        });
        topic.pending(async move { Ok(Consumer::new(handle, name, created.await?)) })
    }

    /// The consumer's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads the messages after the last committed one, or all messages if none was committed. Later
    /// commits do not affect the reader.
    pub fn read(&self) -> Reader {
        Reader::new(&self.topic, Poll::first(), u64::MAX, |partition, tail| {
            self.watches().insert(partition.lane.target.partition, tail.truncations().clone());
            Some(self.in_partition(partition.clone()).offset_after_commit())
        })
    }

    /// Records that the messages up to and including `offset` are processed; pass
    /// [`Record::offset`](crate::Record::offset). A lower offset than before moves the consumer back.
    ///
    /// The position is durable on completion. If the handle's level is
    /// [`Ack::Appended`](crate::Ack::Appended), it becomes durable within a second instead.
    ///
    /// # Errors
    /// `OutOfRange` if there is no message at `offset` yet, `TooMany` if 10,000 other consumers have
    /// committed in this partition, `Truncated` if the message was [truncated](Topic::truncate) after the
    /// consumer's latest reader had passed it, and the other errors of [`Client::store_offset`](crate::Client::store_offset).
    pub fn commit(&self, offset: u64) -> Pending<()> {
        let ack = self.topic.ack;
        let key = match self.key() {
            Ok(key) => key,
            Err(error) => return self.topic.failed(error),
        };
        let watch = self.watches().get(&self.topic.lane.target.partition).cloned();
        let store = move |client: &corelog_shard::Client, id| {
            client.store_offset_unless_truncated(id, key, offset, ack, watch.clone())
        };
        self.topic.request(store, drop)
    }

    /// Like [`Consumer::commit`] for the offset of `record`, in the partition that it was read from.
    pub fn commit_record(&self, record: &Record) -> Pending<()> {
        match self.topic.partition(record.partition()) {
            Ok(partition) => self.in_partition(partition).commit(record.offset()),
            Err(error) => self.topic.failed(error),
        }
    }

    /// Returns the offset of the next message to process. [Trimming](Topic::trim) to it deletes the
    /// processed messages.
    pub fn position(&self) -> Pending<u64> {
        let next = self.offset_after_commit();
        let offsets = self.topic.offsets();
        self.topic.pending(async move { Ok(next.await?.max(offsets.await?.start)) })
    }

    /// Deletes the consumer with its positions in all partitions, so that it no longer holds retention.
    /// Later requests of its handles fail. A new consumer of the same name starts at the first message.
    pub fn delete(&self) -> Pending<()> {
        let group = self.group_id;
        let binding = &self.topic.binding;
        self.topic.pending(
            binding
                .change(move |catalog, stream, topic| catalog.delete_group(stream, topic, group)),
        )
    }

    fn in_partition(&self, partition: Topic) -> Consumer {
        Consumer { topic: partition, ..self.clone() }
    }

    fn watches(&self) -> MutexGuard<'_, Watches> {
        self.watches.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the offset after the last committed one, or 0.
    fn offset_after_commit(&self) -> Pending<u64> {
        let after = |stored: Option<u64>| stored.map_or(0, |offset| offset.saturating_add(1));
        match self.key() {
            Ok(key) => self.topic.request(move |client, id| client.offset(id, key), after),
            Err(error) => self.topic.failed(error),
        }
    }

    /// Returns the key of the stored position, unless the consumer was deleted.
    fn key(&self) -> Result<ConsumerKey> {
        let [stream, topic] = self.topic.wire_ids();
        let group = Identifier::Numeric(self.group_id);
        match self.topic.binding.look_up(|model| model.group_info(stream, topic, group))? {
            Some(_) => Ok(ConsumerKey::group(self.group_id)),
            None => Err(TopicError::ConsumerDeleted { name: self.name.to_string() }.into()),
        }
    }
}
