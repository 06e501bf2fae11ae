//! The catalog calls with which handles find and create topics by name.

use std::sync::Arc;

use corelog_format::{Identifier, Name};

use crate::api::catalog::Catalog;
use crate::api::changes_in_flight::ChangeTarget;
use crate::api::pending_change::Change;
use crate::catalog::{CatalogModel, ChangePlan};
use crate::topic::TopicOptions;

impl Catalog {
    /// Like [`Catalog::create_topic`], but also creates a missing stream, in the same atomic change.
    /// Returns the topic's creation time, which tells it from others of its name.
    pub(crate) fn create_topic_with_stream(
        &self,
        stream: &str,
        topic: &str,
        options: TopicOptions,
    ) -> Change<u64> {
        let [stream, topic] = [stream, topic].map(String::from);
        let now_us = crate::catalog::now_us();
        let plan = move |model: &CatalogModel| {
            let name = Identifier::String(Name::new(&stream)?);
            let plan = match model.resolve_identity(name, None) {
                Some(_) => model.plan_create_topic(name, &topic, &options, now_us)?.1,
                None => model.plan_ensure_topic(&stream, &topic, &options, now_us)?.1,
            };
            Ok((now_us, plan))
        };
        Change::new(self.control.submit_topic_creation(plan))
    }

    /// Changes nothing, and completes after all earlier changes.
    pub(crate) fn finish_earlier_changes(&self) -> Change<()> {
        let plan = |_: &CatalogModel| Ok(((), ChangePlan::default()));
        Change::new(self.control.submit_catalog_change(ChangeTarget::Nothing, plan))
    }

    /// The names of each topic's stream and of the topic, sorted.
    pub(crate) fn topic_names(&self) -> Vec<[Arc<str>; 2]> {
        let model = self.control.catalog.model();
        let mut names = Vec::new();
        for stream in model.stream_infos() {
            let topics = model.topic_infos(Identifier::Numeric(stream.id)).into_iter().flatten();
            names.extend(topics.map(|topic| [Arc::clone(&stream.name), topic.name]));
        }
        corelog_io::sort::ascending(&mut names);
        names
    }
}
