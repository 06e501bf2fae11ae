//! Ties handles to the topic that they were made for, and submits their requests so that they wait at
//! a limit.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use corelog_format::Identifier;
use corelog_io::counted::Mutex;
use corelog_shard::{
    AppendError, Call, ControlError, OffsetError, PartitionId, PollError, Unavailable,
};
use futures_timer::Delay;

use super::lane::Lane;
use crate::api::catalog::Catalog;
use crate::api::dropped_failures::AppendTarget;
use crate::api::engine::HandleClients;
use crate::api::overflow_queue::OverflowQueue;
use crate::api::pending_change::Change;
use crate::api::tail::FetchBudget;
use crate::catalog::{CatalogModel, Resolved};
use crate::error::TopicError;
use crate::limits::BUSY_RETRY_DELAY;
use crate::{Client, Error, Result};

/// The pause before a retry doubles up to this.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);

/// One topic, which a later topic with the same name or ids can never replace.
pub(super) struct Binding {
    clients: HandleClients,
    identity: Resolved,
    pub(super) stream_id: u32,
    pub(super) topic_id: u32,
    /// `stream/topic`, when the binding was made.
    pub(super) name: String,
    stream_name_len: usize,
    /// The number of partitions when the binding was made.
    pub(super) initial_partitions: u32,
    /// The incarnations of those partitions.
    incarnations: Vec<u64>,
    lanes_by_partition: Mutex<HashMap<Option<u32>, Arc<Lane>>>,
    /// Set once the handle has requested or reported the topic's deletion. The shards learn of that
    /// later than the catalog, so from then on every append asks the catalog.
    may_be_deleted: AtomicBool,
}

impl Binding {
    /// Binds to a topic, if it is served.
    pub(super) fn new(clients: &HandleClients, stream: &str, topic: &str) -> Option<Binding> {
        // The catalog is locked while the clients are pinned. Any earlier topic with these ids is then
        // known to be deleted, and this one is not.
        let bind = |model: &CatalogModel, identity: Resolved| {
            let stream_id = identity.stream.id;
            let topic_id = identity.topic?.id;
            let partitions = model.topic_options(stream_id, topic_id)?.config().partitions;
            let incarnation =
                |number| model.incarnation(PartitionId::new(stream_id, topic_id, number));
            Some(Binding {
                clients: HandleClients {
                    for_appends: clients.for_appends.pinned(),
                    client: clients.client.pinned(),
                    ..clients.clone()
                },
                identity,
                stream_id,
                topic_id,
                name: format!("{stream}/{topic}"),
                stream_name_len: stream.len(),
                initial_partitions: partitions,
                incarnations: (0..partitions).map_while(incarnation).collect(),
                lanes_by_partition: Mutex::default(),
                may_be_deleted: AtomicBool::new(false),
            })
        };
        clients.client.catalog().with_served_topic(stream, topic, bind)?
    }

    /// The names of the stream and the topic.
    pub(super) fn names(&self) -> (&str, &str) {
        (&self.name[..self.stream_name_len], &self.name[self.stream_name_len + 1..])
    }

    pub(super) fn created_us(&self) -> Option<u64> {
        self.identity.topic.map(|topic| topic.created_us)
    }

    /// The prefix of errors. It names `partition` unless that is the topic's only one.
    pub(super) fn subject(&self, partition: Option<u32>) -> Arc<str> {
        let topic = topic_subject(&self.name);
        match partition.filter(|number| *number > 0 || self.initial_partitions > 1) {
            Some(number) => format!("{topic}, partition {number}").into(),
            None => topic,
        }
    }

    pub(super) fn partition_id(&self, number: u32) -> PartitionId {
        PartitionId::new(self.stream_id, self.topic_id, number)
    }

    pub(super) fn client(&self) -> &Client {
        &self.clients.client
    }

    pub(super) fn append_client(&self) -> &corelog_shard::Client {
        &self.clients.for_appends
    }

    pub(super) fn lane(&self, partition: Option<u32>) -> Arc<Lane> {
        let new = || {
            let target =
                AppendTarget { topic: self.identity, topic_name: self.name.clone(), partition };
            let incarnation = partition.and_then(|number| {
                let added_since = || self.client().catalog().incarnation(self.partition_id(number));
                self.incarnations.get(number as usize).copied().or_else(added_since)
            });
            let failures = Arc::clone(&self.clients.dropped_failures);
            let watch = |number| self.append_client().watch_truncations(self.partition_id(number));
            let truncations = partition.map(watch).unwrap_or_default();
            let subject = self.subject(partition);
            Arc::new(Lane::new(target, subject, incarnation.unwrap_or(0), truncations, failures))
        };
        let mut lanes = self.lanes_by_partition.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(lanes.entry(partition).or_insert_with(new))
    }

    /// Call this after the topic's deletion was submitted.
    pub(super) fn expect_deletion(&self) {
        self.may_be_deleted.store(true, Ordering::Release);
    }

    /// Fails if the handle has reported the topic's deletion, or has requested it and it may succeed.
    #[inline]
    pub(super) fn check_not_deleted(&self) -> Result<()> {
        if !self.may_be_deleted.load(Ordering::Acquire) {
            return Ok(());
        }
        if self.may_be_altered()? {
            return Err(TopicError::Deleted { name: self.name.clone() }.into());
        }
        self.may_be_deleted.store(false, Ordering::Release);
        // A deletion that another thread has reported meanwhile sets the flag again.
        self.look_up(|_| ())
    }

    /// Whether a catalog change in flight may alter, rename or delete the topic.
    pub(super) fn may_be_altered(&self) -> Result<bool> {
        let changes = &self.client().control.changes_in_flight;
        self.look_up(|model| changes.may_alter(model, self.identity))
    }

    /// Reads the catalog, if it still lists the topic.
    pub(super) fn look_up<T>(&self, read: impl FnOnce(&CatalogModel) -> T) -> Result<T> {
        let model = self.client().control.catalog.model();
        let [stream, topic] = [self.stream_id, self.topic_id].map(Identifier::Numeric);
        match model.resolve_identity(stream, Some(topic)) == Some(self.identity) {
            true => Ok(read(&model)),
            false => {
                self.expect_deletion();
                Err(TopicError::Deleted { name: self.name.clone() }.into())
            }
        }
    }

    /// Replaces the error of a request with `Deleted` if that is its cause.
    pub(super) fn explain(&self, error: impl Into<Error>) -> Error {
        let error = error.into();
        self.look_up(|_| ()).err().filter(|_| !error.may_be_stored()).unwrap_or(error)
    }

    /// Submits a catalog change that applies only to this topic. `change` also gets the ids of the
    /// stream and the topic.
    pub(super) fn change<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl Fn(&Catalog, u32, u32) -> Change<T> + Send + 'static,
    ) -> impl Future<Output = Result<T>> + Send + 'static {
        let binding = Arc::clone(self);
        let stream = self.stream_id;
        let topic = self.topic_id;
        let catalog =
            self.client().catalog().only_if(stream.into(), Some(topic.into()), self.identity);
        let changed = submit_change(&self.clients, catalog, move |it| change(it, stream, topic));
        async move { changed.await.map_err(|error| binding.explain(error)) }
    }

    /// Submits the request that `call` makes to partition `id`, after the earlier requests of all
    /// handles to that partition.
    pub(super) fn submit<V: Send + 'static, E: MayBeBusy + Into<Error> + Send + 'static>(
        self: &Arc<Self>,
        id: PartitionId,
        call: impl Fn(&corelog_shard::Client) -> Call<V, E> + Send + 'static,
    ) -> impl Future<Output = Result<V>> + Send + 'static {
        let binding = Arc::clone(self);
        let attempt = move || {
            let call = call(&binding.client().shard_client);
            Some(call).filter(|call| !call.refusal().is_some_and(E::is_busy))
        };
        let sent = self.overflow_queue(id).submit(id, attempt);
        let binding = Arc::clone(self);
        async move { sent.await?.await.map_err(|error| binding.explain(error)) }
    }

    pub(super) fn fetch_budget(&self) -> &Arc<FetchBudget> {
        &self.clients.fetch_budget
    }

    pub(super) fn overflow_queue(&self, id: PartitionId) -> &Arc<OverflowQueue> {
        &self.clients.overflow_queue_by_shard[self.clients.for_appends.shards().owner(id)]
    }
}

/// The result of [`submit_change`].
pub(super) type Submitted<T> = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

/// Submits a change to `catalog`, after the earlier changes of all handles.
pub(super) fn submit_change<T: Send + 'static>(
    clients: &HandleClients,
    catalog: Catalog,
    change: impl Fn(&Catalog) -> Change<T> + Send + 'static,
) -> Submitted<T> {
    let attempt = move || Some(change(&catalog)).filter(|change| !change.is_busy());
    // One id for all changes keeps them in order.
    let sent = clients.catalog_overflow_queue.submit(PartitionId::new(0, 0, 0), attempt);
    Box::pin(async move { Ok(sent.await?.await?) })
}

/// The prefix of the errors of the topic `name`, which is `stream/topic`.
pub(super) fn topic_subject(name: &str) -> Arc<str> {
    format!("topic {name:?}").into()
}

/// Makes the first attempt now, and further ones while the result is `Busy`. Those depend on the
/// future being polled, so this is only for requests that change nothing.
pub(super) fn retry_while_busy<T, E: MayBeBusy, F>(
    attempt: impl Fn() -> F + Send + 'static,
) -> Pin<Box<dyn Future<Output = Result<T, E>> + Send>>
where
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let mut result = attempt();
    // The first refusal may be long past, so the second attempt is made at once.
    let mut delay = Duration::ZERO;
    Box::pin(async move {
        loop {
            match result.await {
                Err(error) if error.is_busy() => {}
                done => return done,
            }
            if !delay.is_zero() {
                Delay::new(delay).await;
            }
            result = attempt();
            delay = (2 * delay).clamp(BUSY_RETRY_DELAY, RETRY_DELAY_MAX);
        }
    })
}

/// An error that may mean that a limit was reached and nothing was done.
pub(super) trait MayBeBusy {
    fn is_busy(&self) -> bool;
}

impl MayBeBusy for AppendError {
    fn is_busy(&self) -> bool {
        matches!(self, AppendError::Busy)
    }
}

impl MayBeBusy for PollError {
    fn is_busy(&self) -> bool {
        matches!(self, PollError::Busy)
    }
}

impl MayBeBusy for Error {
    fn is_busy(&self) -> bool {
        self.downcast_ref().is_some_and(PollError::is_busy)
    }
}

impl MayBeBusy for ControlError {
    fn is_busy(&self) -> bool {
        matches!(self, ControlError::Unavailable(Unavailable::Busy))
    }
}

impl MayBeBusy for OffsetError {
    fn is_busy(&self) -> bool {
        matches!(self, OffsetError::Unavailable(Unavailable::Busy))
    }
}
