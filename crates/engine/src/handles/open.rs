//! Opens an engine with simple defaults, and creates handles.

use std::path::Path;
use std::sync::Arc;

use super::binding::{Binding, retry_while_busy};
use super::{Pending, Topic};
use crate::error::OpenError;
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
        let limit = config.max_topic_size;
        let options = TopicOptions::from(config).with_segments_for_limit(limit);
        let (clients, names) =
            (self.handle_clients.clone(), Arc::new([stream, topic].map(String::from)));
        let ensure = {
            let (catalog, names) = (clients.client.catalog(), Arc::clone(&names));
            move || catalog.ensure_topic(&names[0], &names[1], options.clone())
        };
        let mut ensured = retry_while_busy(ensure.clone());
        Pending::new(async move {
            loop {
                ensured.await?;
                if let Some(binding) = Binding::new(&clients, &names[0], &names[1]) {
                    return Ok(Topic::new(binding));
                }
                // Another caller has deleted or purged the topic meanwhile.
                ensured = retry_while_busy(ensure.clone());
            }
        })
    }
}
