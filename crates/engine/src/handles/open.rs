//! Opens an engine with simple defaults, and finds or creates topics.

use std::path::Path;
use std::sync::Arc;

use super::binding::{Binding, Submitted, submit_change, topic_subject};
use super::{Pending, Topic};
use crate::api::catalog::Catalog;
use crate::api::engine::HandleClients;
use crate::api::pending_change::Change;
use crate::error::{OpenError, TopicError};
use crate::topic::TopicOptions;
use crate::{Engine, Result, TopicConfig};

impl Engine {
    /// Opens the data directory `path`, and creates it if it is missing. This blocks while the logs are
    /// recovered.
    ///
    /// The engine has one shard, and otherwise the defaults of [`Engine::builder`]. Handles work
    /// with any settings.
    ///
    /// # Errors
    /// The errors of [`EngineBuilder::open`](crate::EngineBuilder::open), such as `Lock` if the
    /// directory is already open.
    pub fn open(path: impl AsRef<Path>) -> Result<Engine, OpenError> {
        Engine::builder(path).shards(1).open()
    }

    /// Returns a handle for the topic `topic` in the stream `stream`, which is a namespace for topics.
    /// Both are created if they do not exist, the topic with one partition.
    ///
    /// This blocks while the topic is created or changed. Async code uses [`Engine::topic_with`].
    /// [`Engine::get_topic`] creates nothing.
    ///
    /// # Errors
    /// A [`ChangeError`](crate::error::ChangeError): `Name` unless both names have 1 to 255 bytes, and `Full` at 4,096 topics in
    /// the stream.
    pub fn topic(&self, stream: &str, topic: &str) -> Result<Topic> {
        self.topic_with(stream, topic, TopicConfig::default()).wait()
    }

    /// Like [`Engine::topic`], but a new topic gets the settings `config`, and the result can be awaited.
    /// A `max_topic_size` selects a suitable segment size, unless `segment_bytes` is set.
    ///
    /// If an existing topic has a lower size or age limit, that is raised. A setting that is left at its
    /// default accepts whatever the topic has.
    ///
    /// # Errors
    /// The errors of `topic`, and `Option` for an invalid setting or any other difference from an existing
    /// topic. A lower limit deletes messages, so only [`Topic::set_max_bytes`] and [`Topic::set_max_age`]
    /// apply one.
    pub fn topic_with(&self, stream: &str, topic: &str, config: TopicConfig) -> Pending<Topic> {
        let lookup = Lookup::new(&self.handle_clients, stream, topic);
        let options = topic_options(config);
        let ensure = move |lookup: &Lookup| {
            let options = options.clone();
            lookup.change(move |catalog, stream, topic| {
                catalog.ensure_topic(stream, topic, options.clone())
            })
        };
        let mut ensured = ensure(&lookup);
        Pending::new(lookup.subject(), async move {
            loop {
                ensured.await?;
                if let Some(binding) = lookup.bind() {
                    return Ok(Topic::new(binding));
                }
                // Another caller has deleted or purged the topic meanwhile.
                ensured = ensure(&lookup);
            }
        })
    }

    /// Creates a topic with the settings `config`, and its stream if that does not exist. Of several
    /// callers with the same names, exactly one succeeds.
    ///
    /// # Errors
    /// [`ChangeError::NameTaken`](crate::error::ChangeError::NameTaken) if the topic exists, and the
    /// errors of [`Engine::topic_with`].
    pub fn create_topic(&self, stream: &str, topic: &str, config: TopicConfig) -> Pending<Topic> {
        let lookup = Lookup::new(&self.handle_clients, stream, topic);
        let options = topic_options(config);
        let created = lookup.change(move |catalog, stream, topic| {
            catalog.create_topic_with_stream(stream, topic, options.clone())
        });
        Pending::new(lookup.subject(), async move {
            let created_us = created.await?;
            let name = lookup.names.join("/");
            let own = lookup.find().await?.filter(|it| it.created_us() == Some(created_us));
            Ok(Topic::new(own.ok_or(TopicError::Deleted { name })?))
        })
    }

    /// Returns a handle for a topic, or `None` if it does not exist. This creates nothing.
    pub fn get_topic(&self, stream: &str, topic: &str) -> Pending<Option<Topic>> {
        let lookup = Lookup::new(&self.handle_clients, stream, topic);
        let subject = lookup.subject();
        let found = lookup.find();
        Pending::new(subject, async move { Ok(found.await?.map(Topic::new)) })
    }

    /// Returns a handle for every topic, sorted by [stream](Topic::stream) and [name](Topic::name).
    pub fn topics(&self) -> Pending<Vec<Topic>> {
        let clients = self.handle_clients.clone();
        let finished =
            submit_change(&clients, clients.client.catalog(), Catalog::finish_earlier_changes);
        Pending::new("listing the topics".into(), async move {
            finished.await?;
            let mut topics = Vec::new();
            for [stream, topic] in clients.client.catalog().topic_names() {
                topics.extend(Lookup::new(&clients, &stream, &topic).find().await?.map(Topic::new));
            }
            Ok(topics)
        })
    }
}

fn topic_options(config: TopicConfig) -> TopicOptions {
    let limit = config.max_topic_size;
    TopicOptions::from(config).with_segments_for_limit(limit)
}

/// A topic that is known only by its names.
struct Lookup {
    clients: HandleClients,
    names: [Arc<str>; 2],
}

impl Lookup {
    fn new(clients: &HandleClients, stream: &str, topic: &str) -> Lookup {
        Lookup { clients: clients.clone(), names: [stream, topic].map(Arc::from) }
    }

    fn subject(&self) -> Arc<str> {
        topic_subject(&self.names.join("/"))
    }

    fn bind(&self) -> Option<Binding> {
        Binding::new(&self.clients, &self.names[0], &self.names[1])
    }

    /// Submits a catalog change. `change` also gets the names of the stream and the topic.
    fn change<T: Send + 'static>(
        &self,
        change: impl Fn(&Catalog, &str, &str) -> Change<T> + Send + 'static,
    ) -> Submitted<T> {
        let [stream, topic] = self.names.clone();
        let catalog = self.clients.client.catalog();
        submit_change(&self.clients, catalog, move |catalog| change(catalog, &stream, &topic))
    }

    /// Binds to the topic, if it exists after the earlier changes.
    fn find(self) -> impl Future<Output = Result<Option<Binding>>> + Send + 'static {
        let finish_changes =
            |lookup: &Lookup| lookup.change(|catalog, _, _| catalog.finish_earlier_changes());
        let is_idle = self.clients.catalog_overflow_queue.is_idle();
        let settled = self.bind().filter(|it| is_idle && matches!(it.may_be_altered(), Ok(false)));
        let found = settled.ok_or_else(|| finish_changes(&self));
        async move {
            let mut finished = match found {
                Ok(binding) => return Ok(Some(binding)),
                Err(finished) => finished,
            };
            loop {
                finished.await?;
                let binding = self.bind();
                let [stream, topic] = &self.names;
                if binding.is_some()
                    || self.clients.client.catalog().topic(&**stream, &**topic).is_none()
                {
                    return Ok(binding);
                }
                // A later change is opening its partitions.
                finished = finish_changes(&self);
            }
        }
    }
}
