//! The catalog API: creates, changes and looks up streams, topics, partitions and consumer groups.

use std::fmt;
use std::sync::Arc;

use corelog_format::{FormatError, Identifier, Name, OptionsBlock, Partitioning};
use corelog_shard::PartitionId;
use corelog_storage::InitialHold;

use crate::api::catalog_replication::{Proposal, ProposalHandler};
use crate::api::changes_in_flight::ChangeTarget;
use crate::api::engine_control::EngineControl;
use crate::api::pending_change::Change;
use crate::api::router::Router;
use crate::catalog::{
    CatalogItem, CatalogModel, ChangeError, GroupInfo, PlanResult, Resolved, StreamInfo, TopicInfo,
};
use crate::topic::{TopicOptions, TopicUpdate};

/// Creates, changes and looks up streams, topics, partitions and consumer groups. Get one from
/// [`Client::catalog`](crate::Client::catalog).
///
/// Lookups read memory on the calling thread. Changes are applied in call order, and each is atomic
/// across a crash. When a change completes, it is durable and its partitions are served or removed.
///
/// Ids start at 0 and the lowest free one is used, except that consumer group ids are never reused.
/// Names are 1 to 255 bytes of UTF-8, unique within their parent, and never used as paths.
///
/// ```
/// # use corelog::{Client, TopicConfig};
/// # fn example(client: &Client) -> corelog::Result<()> {
/// let config = TopicConfig { partitions: 3, ..TopicConfig::default() };
/// let partitions = client.catalog().ensure_topic("shop", "orders", config).wait()?;
/// assert_eq!(client.catalog().partition("shop", "orders", 2), Some(partitions[2]));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Besides the variants of [`ChangeError`] that each method names, a change can fail with `Name`
/// for an invalid name, `Unknown` for a missing stream, topic or group, `Busy` if too many changes
/// are queued, `Catalog` if it cannot be stored, and `Closed`. Waiting on a shard's thread returns
/// `OnShard`. After `Partition` the change was made, but one of its partitions is not served.
#[derive(Clone)]
pub struct Catalog {
    pub(super) control: Arc<EngineControl>,
    precondition: Option<IdentityPrecondition>,
    pub(super) proposal_handler: Option<ProposalHandler>,
}

/// The precondition of [`Catalog::only_if`]: a stream or topic path, and the identity that it must
/// still resolve to.
#[derive(Clone)]
struct IdentityPrecondition {
    stream: Ident,
    topic: Option<Ident>,
    expected_identity: Resolved,
}

/// The id or name of a stream, topic or consumer group. A string of digits is treated as a name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Ident {
    /// By id.
    Id(u32),
    /// By name.
    Name(Arc<str>),
}

impl Catalog {
    pub(crate) fn new(control: Arc<EngineControl>) -> Catalog {
        Catalog { control, precondition: None, proposal_handler: None }
    }

    /// Returns a handle whose changes fail with [`ChangeError::Unknown`] unless, when they are
    /// applied, the path still refers to what [`Router::resolve`] returned for it. A permission
    /// check for one topic then cannot apply to another topic that has taken its id or name.
    /// Lookups are not affected.
    #[must_use]
    pub fn only_if(&self, stream: Ident, topic: Option<Ident>, expected: Resolved) -> Catalog {
        Catalog {
            precondition: Some(IdentityPrecondition { stream, topic, expected_identity: expected }),
            ..self.clone()
        }
    }

    /// Creates a stream.
    ///
    /// # Errors
    /// `NameTaken`, or `Full` at 1,048,576 streams.
    pub fn create_stream(&self, name: &str) -> Change<StreamInfo> {
        let name = name.to_owned();
        let now_us = crate::catalog::now_us();
        self.submit_change(move |model| {
            let (id, plan) = model.plan_create_stream(&name, now_us)?;
            let info = StreamInfo { id, name: name.into(), created_us: now_us, topics: 0 };
            Ok((info, plan))
        })
    }

    /// Renames a stream.
    ///
    /// # Errors
    /// `NameTaken` if another stream has the name.
    pub fn rename_stream(&self, stream: impl Into<Ident>, name: &str) -> Change<()> {
        let name = name.to_owned();
        self.change_stream(stream.into(), move |model, id| model.plan_rename_stream(id, &name))
    }

    /// Deletes a stream with its topics and all their messages.
    ///
    /// # Errors
    /// `BackupRunning` during a backup.
    pub fn delete_stream(&self, stream: impl Into<Ident>) -> Change<()> {
        self.change_stream(stream.into(), CatalogModel::plan_delete_stream)
    }

    /// Purges every topic of a stream, like [`Catalog::purge_topic`].
    ///
    /// # Errors
    /// `BackupRunning` during a backup.
    pub fn purge_stream(&self, stream: impl Into<Ident>) -> Change<()> {
        self.change_stream(stream.into(), CatalogModel::plan_purge_stream)
    }

    /// Creates a topic with its partitions. Returns the ids of the stream and the topic.
    ///
    /// # Errors
    /// `NameTaken`, `Full` at 4,096 topics in the stream, `PartitionsPerRequest` for more than
    /// 1,000 partitions, and `Option` or `Config` for an invalid setting.
    pub fn create_topic(
        &self,
        stream: impl Into<Ident>,
        name: &str,
        options: impl Into<TopicOptions>,
    ) -> Change<(u32, u32)> {
        let stream = stream.into();
        let name = name.to_owned();
        let options = options.into();
        let now_us = crate::catalog::now_us();
        self.submit_creation(move |model| {
            model.plan_create_topic(stream.to_wire_identifier()?, &name, &options, now_us)
        })
    }

    /// Returns the partitions of a topic in order, after creating the topic and its stream if they do not
    /// exist. It is one atomic change, so any number of threads may call it at every start. For an existing
    /// topic it is a lookup, which is queued only after a change of that same topic.
    ///
    /// If an existing topic has a lower size or age limit, that is raised. A setting that has its default
    /// value in `options` accepts whatever the topic has.
    ///
    /// # Errors
    /// `Option` with [`Fixed`](crate::internal::OptionError::Fixed) or
    /// [`Differs`](crate::internal::OptionError::Differs) if the existing topic differs in any other way, and
    /// the errors of [`Catalog::create_topic`] except `NameTaken`.
    pub fn ensure_topic(
        &self,
        stream: &str,
        topic: &str,
        options: impl Into<TopicOptions>,
    ) -> Change<Vec<PartitionId>> {
        let options = options.into();
        let now_us = crate::catalog::now_us();
        let is_plain = self.precondition.is_none() && self.proposal_handler.is_none();
        let names = [stream, topic].map(String::from);
        let faults = Arc::clone(&self.control.faults);
        let plan = move |model: &CatalogModel| {
            let (ids, mut plan) =
                model.plan_ensure_topic(&names[0], &names[1], &options, now_us)?;
            // An earlier creation may have failed after its commit.
            if let Some(id) = ids.first().filter(|_| is_plain && plan.created_partitions.is_empty())
            {
                let unopened = faults.unopened_partitions(id.stream, id.topic).into_iter();
                let entries = unopened.filter_map(|id| model.partition_entry(id));
                plan.created_partitions
                    .extend(entries.filter(|it| !model.was_directory_created(it.incarnation)));
            }
            Ok((ids, plan))
        };
        let look_up = |model: &CatalogModel, found| {
            let is_settled = !self.control.changes_in_flight.may_alter(model, found);
            is_settled.then(|| plan(model))
        };
        match is_plain.then(|| self.with_served_topic(stream, topic, look_up)).flatten().flatten() {
            Some(Ok((ids, found))) if found.is_empty() && found.created_partitions.is_empty() => {
                Change::completed(Ok(ids))
            }
            Some(Err(error)) => Change::completed(Err(error)),
            _ => self.submit_creation(plan),
        }
    }

    /// Calls `read` if the engine is open, and the topic exists and has been opened. The topic
    /// cannot change until `read` returns.
    pub(crate) fn with_served_topic<T>(
        &self,
        stream: &str,
        topic: &str,
        read: impl FnOnce(&CatalogModel, Resolved) -> T,
    ) -> Option<T> {
        let [stream, topic] = [stream, topic].map(|it| Name::new(it).ok().map(Identifier::String));
        let is_open = !self.control.catalog.jobs().is_closed();
        let model = self.control.catalog.model();
        let found = model.resolve_identity(stream?, Some(topic?))?;
        let is_served = is_open && !self.control.changes_in_flight.are_opening(found);
        is_served.then(|| read(&model, found))
    }

    /// Renames a topic or changes its settings, atomically. The settings are in effect on
    /// completion. Returns the ids of the stream and the topic.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use corelog::internal::TopicUpdate;
    /// # use corelog::error::ChangeError;
    /// # use corelog::streams::Catalog;
    /// # fn example(catalog: &Catalog) -> Result<(), ChangeError> {
    /// let update = TopicUpdate::new().message_expiry(Duration::from_secs(3_600));
    /// catalog.alter_topic("shop", "orders", update.max_topic_size(None)).wait()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `NameTaken`, or `Option` for an invalid setting.
    pub fn alter_topic(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        update: TopicUpdate,
    ) -> Change<(u32, u32)> {
        self.change_topic(stream.into(), topic.into(), move |model, stream, topic| {
            model.plan_alter_topic(stream, topic, &update)
        })
    }

    /// Like [`Catalog::alter_topic`], for an encoded options block as a broker receives it. `name`
    /// may be the current name. Only the options in `patch` change ([`TopicOptions::patched`]).
    ///
    /// # Errors
    /// `NameTaken`, or `Option` for an invalid setting.
    pub fn update_topic(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        name: &str,
        patch: &OptionsBlock<'_>,
    ) -> Change<(u32, u32)> {
        let name = name.to_owned();
        let patch = patch.bytes().to_vec();
        self.change_topic(stream.into(), topic.into(), move |model, stream, topic| {
            let patch = OptionsBlock::decode(&patch).expect("copied from a valid block");
            model.plan_update_topic(stream, topic, &name, &patch)
        })
    }

    /// Deletes a topic with its messages, consumer groups and consumer offsets.
    ///
    /// # Errors
    /// `BackupRunning` during a backup.
    pub fn delete_topic(&self, stream: impl Into<Ident>, topic: impl Into<Ident>) -> Change<()> {
        self.change_topic(stream.into(), topic.into(), CatalogModel::plan_delete_topic)
    }

    /// Deletes a topic's messages and consumer offsets, and keeps its groups. Offsets restart at 0.
    ///
    /// # Errors
    /// `BackupRunning` during a backup.
    pub fn purge_topic(&self, stream: impl Into<Ident>, topic: impl Into<Ident>) -> Change<()> {
        self.change_topic(stream.into(), topic.into(), CatalogModel::plan_purge_topic)
    }

    /// Adds `count` partitions after the existing ones. Returns the ids of the stream and the
    /// topic.
    ///
    /// # Errors
    /// `PartitionsPerRequest` unless `count` is 1 to 1,000, `Full` above 1,000,000 partitions,
    /// `Unlisted` if a new partition's directory already holds data, and `Option` if the topic
    /// would preallocate too much.
    pub fn add_partitions(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        count: u32,
    ) -> Change<(u32, u32)> {
        let now_us = crate::catalog::now_us();
        self.change_topic(stream.into(), topic.into(), move |model, stream, topic| {
            model.plan_add_partitions(stream, topic, count, now_us)
        })
    }

    /// Deletes the last `count` partitions with their messages. Returns the ids of the stream and
    /// the topic.
    ///
    /// # Errors
    /// `PartitionsPerRequest` unless `count` is 1 to 1,000, `TooFewPartitions` if the topic has
    /// fewer, and `BackupRunning` during a backup.
    pub fn remove_partitions(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        count: u32,
    ) -> Change<(u32, u32)> {
        self.change_topic(stream.into(), topic.into(), move |model, stream, topic| {
            model.plan_remove_partitions(stream, topic, count)
        })
    }

    /// Creates a consumer group. Returns the ids of the stream, the topic and the group. From now
    /// on, retention keeps the messages that the group has yet to commit, in all partitions.
    ///
    /// # Errors
    /// `NameTaken`, or `Full` if the topic has used all group ids.
    pub fn create_group(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        name: &str,
    ) -> Change<(u32, u32, u32)> {
        self.create_group_with_hold(stream, topic, name, InitialHold::Everywhere)
    }

    /// Like [`Catalog::create_group`], for a cluster whose level does not allow every `hold`.
    #[doc(hidden)]
    pub fn create_group_with_hold(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        name: &str,
        hold: InitialHold,
    ) -> Change<(u32, u32, u32)> {
        let stream = stream.into();
        let topic = topic.into();
        let name = name.to_owned();
        let now_us = crate::catalog::now_us();
        self.submit_change(move |model| {
            model.plan_create_group(
                stream.to_wire_identifier()?,
                topic.to_wire_identifier()?,
                &name,
                hold.clone(),
                now_us,
            )
        })
    }

    /// Makes sure that the group `name` exists and holds retention in `partition`. Returns its id.
    pub(crate) fn create_consumer(
        &self,
        stream: u32,
        topic: u32,
        partition: Option<u32>,
        name: &str,
    ) -> Change<u32> {
        let name = name.to_owned();
        let now_us = crate::catalog::now_us();
        self.submit_change(move |model| {
            model.plan_create_consumer(stream, topic, partition, &name, now_us)
        })
    }

    /// Deletes a consumer group and its stored offsets.
    pub fn delete_group(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        group: impl Into<Ident>,
    ) -> Change<()> {
        let stream = stream.into();
        let topic = topic.into();
        let group = group.into();
        self.submit_change(move |model| {
            model.plan_delete_group(
                stream.to_wire_identifier()?,
                topic.to_wire_identifier()?,
                group.to_wire_identifier()?,
            )
        })
    }

    /// Returns the stream, if it exists.
    pub fn stream(&self, stream: impl Into<Ident>) -> Option<StreamInfo> {
        self.control.catalog.model().stream_info(stream.into().to_wire_identifier().ok()?)
    }

    /// All streams, sorted by id.
    pub fn streams(&self) -> Vec<StreamInfo> {
        self.control.catalog.model().stream_infos()
    }

    /// Returns the topic, if it exists.
    pub fn topic(&self, stream: impl Into<Ident>, topic: impl Into<Ident>) -> Option<TopicInfo> {
        self.look_up_in_topic(&stream.into(), &topic.into(), CatalogModel::topic_info)
    }

    /// Returns the options of a partition's topic. Unlike [`Catalog::topic`], this does not copy
    /// the list of partitions.
    pub fn options(&self, partition: PartitionId) -> Option<Arc<TopicOptions>> {
        self.control.catalog.model().topic_options(partition.stream, partition.topic).cloned()
    }

    /// The topics of a stream, sorted by id, or `None` if the stream does not exist.
    pub fn topics(&self, stream: impl Into<Ident>) -> Option<Vec<TopicInfo>> {
        self.control.catalog.model().topic_infos(stream.into().to_wire_identifier().ok()?)
    }

    /// Returns the consumer group, if it exists.
    pub fn group(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        group: impl Into<Ident>,
    ) -> Option<GroupInfo> {
        let group = group.into();
        self.look_up_in_topic(&stream.into(), &topic.into(), |model, stream, topic| {
            model.group_info(stream, topic, group.to_wire_identifier().ok()?)
        })
    }

    /// Creates a lock-free router for use on one thread, such as a shard.
    pub fn router(&self) -> Router {
        Router::new(Arc::clone(&self.control))
    }

    /// The consumer groups of a topic, sorted by id, or `None` if the topic does not exist.
    pub fn groups(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
    ) -> Option<Vec<GroupInfo>> {
        self.look_up_in_topic(&stream.into(), &topic.into(), CatalogModel::group_infos)
    }

    /// Returns a partition's id, if the partition exists.
    pub fn partition(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        partition: u32,
    ) -> Option<PartitionId> {
        self.look_up_in_topic(&stream.into(), &topic.into(), |model, stream, topic| {
            model.find_partition_id(stream, topic, partition)
        })
    }

    /// Chooses the partition for a batch: by id, round-robin, or by key (XXH32 with seed 0, modulo
    /// the number of partitions, as clients compute it). Returns `None` if the topic or partition
    /// does not exist.
    pub fn route(
        &self,
        stream: impl Into<Ident>,
        topic: impl Into<Ident>,
        partitioning: &Partitioning<'_>,
    ) -> Option<PartitionId> {
        self.look_up_in_topic(&stream.into(), &topic.into(), |model, stream, topic| {
            model.choose_partition(stream, topic, partitioning)
        })
    }

    fn look_up_in_topic<T>(
        &self,
        stream: &Ident,
        topic: &Ident,
        read: impl FnOnce(&CatalogModel, Identifier<'_>, Identifier<'_>) -> Option<T>,
    ) -> Option<T> {
        let model = self.control.catalog.model();
        read(&model, stream.to_wire_identifier().ok()?, topic.to_wire_identifier().ok()?)
    }

    /// Submits a change that may create a topic, and may then share its commit with others.
    fn submit_creation<T: Send + 'static>(
        &self,
        plan: impl Fn(&CatalogModel) -> PlanResult<T> + Send + 'static,
    ) -> Change<T> {
        if self.proposal_handler.is_some() {
            return self.submit_change(plan);
        }
        let condition = self.precondition.clone();
        Change::new(self.control.submit_topic_creation(move |model| {
            condition.as_ref().map_or(Ok(()), |condition| condition.check(model))?;
            plan(model)
        }))
    }

    /// Submits a change that leaves the existing topics as they are.
    fn submit_change<T: Send + 'static>(
        &self,
        plan: impl FnOnce(&CatalogModel) -> PlanResult<T> + Send + 'static,
    ) -> Change<T> {
        self.submit_boxed_change(ChangeTarget::Nothing, Box::new(plan))
    }

    fn change_stream(
        &self,
        stream: Ident,
        plan: impl FnOnce(&CatalogModel, Identifier<'_>) -> PlanResult<()> + Send + 'static,
    ) -> Change<()> {
        let target = ChangeTarget::Stream(stream.clone());
        let plan = move |model: &CatalogModel| plan(model, stream.to_wire_identifier()?);
        self.submit_boxed_change(target, Box::new(plan))
    }

    fn change_topic<T: Send + 'static>(
        &self,
        stream: Ident,
        topic: Ident,
        plan: impl FnOnce(&CatalogModel, Identifier<'_>, Identifier<'_>) -> PlanResult<T>
        + Send
        + 'static,
    ) -> Change<T> {
        let target = ChangeTarget::Topic(stream.clone(), topic.clone());
        let plan = move |model: &CatalogModel| {
            plan(model, stream.to_wire_identifier()?, topic.to_wire_identifier()?)
        };
        self.submit_boxed_change(target, Box::new(plan))
    }

    /// The plan is boxed so that the way to the commit is compiled once for each `T`, and not for
    /// each method and each type of its arguments.
    fn submit_boxed_change<T: Send + 'static>(
        &self,
        target: ChangeTarget,
        plan: BoxedPlanner<T>,
    ) -> Change<T> {
        let condition = self.precondition.clone();
        let plan = move |model: &CatalogModel| {
            condition.map_or(Ok(()), |condition| condition.check(model))?;
            plan(model)
        };
        let Some(proposer) = &self.proposal_handler else {
            return Change::new(self.control.submit_catalog_change(target, plan));
        };
        let (proposal, receiver) = Proposal::new(&self.control, plan);
        proposer(proposal);
        Change::new(Ok(receiver))
    }
}

type BoxedPlanner<T> = Box<dyn FnOnce(&CatalogModel) -> PlanResult<T> + Send>;

impl IdentityPrecondition {
    fn check(&self, model: &CatalogModel) -> Result<(), ChangeError> {
        let topic = self.topic.as_ref().map(Ident::to_wire_identifier).transpose()?;
        if model.resolve_identity(self.stream.to_wire_identifier()?, topic)
            == Some(self.expected_identity)
        {
            return Ok(());
        }
        let (what, ident) = match &self.topic {
            Some(topic) => (CatalogItem::Topic, topic),
            None => (CatalogItem::Stream, &self.stream),
        };
        Err(ChangeError::Unknown { what, identifier: ident.to_string() })
    }
}

impl Ident {
    pub(super) fn to_wire_identifier(&self) -> Result<Identifier<'_>, FormatError> {
        match self {
            Ident::Id(id) => Ok(Identifier::Numeric(*id)),
            Ident::Name(name) => Name::new(name).map(Identifier::String),
        }
    }
}

impl From<u32> for Ident {
    fn from(id: u32) -> Self {
        Ident::Id(id)
    }
}

impl From<&str> for Ident {
    fn from(name: &str) -> Self {
        Ident::Name(name.into())
    }
}

impl From<Identifier<'_>> for Ident {
    fn from(identifier: Identifier<'_>) -> Self {
        match identifier {
            Identifier::Numeric(id) => Ident::Id(id),
            Identifier::String(name) => Ident::Name(name.as_str().into()),
        }
    }
}

impl fmt::Display for Ident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ident::Id(id) => write!(f, "{id}"),
            Ident::Name(name) => write!(f, "{name:?}"),
        }
    }
}
