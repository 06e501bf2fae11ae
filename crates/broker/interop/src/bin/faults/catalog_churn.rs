//! Continuously creates and deletes topics and users, and models which of them must exist.
//!
//! No name is used twice, so a request that takes effect long after its client gave up changes only
//! something whose state is already recorded as unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corelog_interop::{USER, id};
use iggy::prelude::*;

use crate::batch::Batch;
use crate::random::RngExt;
use crate::session::ClientSession;
use crate::traffic::{GROUP, MANUAL_COMMIT_CONSUMER, offsets_and_payloads, poll};

pub const STREAM: &str = "churn";

/// The number of topics, and of users, that are kept at a time.
const LIVE_TOPICS_OR_USERS_MAX: usize = 4;

/// The names of topics or users that exist, or that may exist because a request's outcome is
/// unknown.
#[derive(Default)]
struct ExpectedNames {
    must_exist: BTreeSet<String>,
    may_exist: BTreeSet<String>,
}

impl ExpectedNames {
    fn record_creation<T>(&mut self, name: &str, result: &Result<T, IggyError>) {
        let names = if result.is_ok() { &mut self.must_exist } else { &mut self.may_exist };
        names.insert(name.to_owned());
    }

    /// Takes the oldest name for deletion, if there are too many.
    fn take_oldest_if_over_limit(&mut self) -> Option<String> {
        let name = (self.must_exist.len() > LIVE_TOPICS_OR_USERS_MAX)
            .then(|| self.must_exist.pop_first())??;
        self.may_exist.insert(name.clone());
        Some(name)
    }

    fn check_listed_names(&self, found: impl Iterator<Item = String>) -> Result<(), String> {
        let found: BTreeSet<String> = found.filter(|name| !self.may_exist.contains(name)).collect();
        if found == self.must_exist {
            return Ok(());
        }
        Err(format!("found {found:?}, but acknowledged changes leave {:?}", self.must_exist))
    }
}

/// The state that the acknowledged changes must have produced.
#[derive(Default)]
pub struct CatalogModel {
    topics: ExpectedNames,
    users: ExpectedNames,
    /// The batches of each topic whose changes were all acknowledged.
    batches_by_topic: BTreeMap<String, Vec<Batch>>,
}

impl CatalogModel {
    /// Users that must exist. Each has its name as its password.
    pub fn users(&self) -> impl Iterator<Item = &String> {
        self.users.must_exist.iter()
    }

    /// Compares a broker with the model. The inner error is a violation.
    pub async fn check_against_broker(
        &self,
        client: &IggyClient,
    ) -> Result<Result<(), String>, IggyError> {
        let topics = client.get_topics(&id(STREAM)).await?.into_iter().map(|topic| topic.name);
        let users = client.get_users().await?.into_iter().map(|user| user.username);
        let names = self
            .topics
            .check_listed_names(topics)
            .and(self.users.check_listed_names(users.filter(|u| u != USER)));
        if names.is_err() {
            return Ok(names);
        }
        for (topic, batches) in &self.batches_by_topic {
            let expected = batches.iter().flat_map(|&b| (0..b.count).map(move |i| Some((b, i))));
            let expected: Vec<_> = (0..).zip(expected).collect();
            let mut found = Vec::new();
            while found.len() <= expected.len() {
                let polled = poll(client, STREAM, (topic, 0), found.len() as u64, 200).await?;
                if polled.messages.is_empty() {
                    break;
                }
                found.extend(
                    offsets_and_payloads(&polled)
                        .map(|(at, payload)| (at, Batch::parse_batch_and_message_index(payload))),
                );
            }
            if found != expected {
                return Ok(Err(format!("{topic} holds {found:?} instead of {batches:?}")));
            }
            if client.get_consumer_group(&id(STREAM), &id(topic), &id(GROUP)).await?.is_none() {
                return Ok(Err(format!("{topic} has lost its consumer group")));
            }
        }
        Ok(Ok(()))
    }
}

/// Changes the catalog until the round ends.
pub async fn churn_topics_and_users(mut session: ClientSession) -> CatalogModel {
    let shared = session.round_state.clone();
    let mut model = CatalogModel::default();
    for number in (0..).take_while(|_| shared.is_running()) {
        while shared.is_catalog_churn_paused.load(Relaxed) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let name = format!("name-{number:06}");
        // An error skips the remaining steps. The model accounts for that.
        let _ = add_topic(&mut session, &mut model, &name).await;
        if let Some(old) = model.topics.take_oldest_if_over_limit() {
            model.batches_by_topic.remove(&old);
            let delete =
                async |client: &IggyClient| client.delete_topic(&id(STREAM), &id(&old)).await;
            if request_change_and_check_error(&mut session, delete).await.is_ok() {
                model.topics.may_exist.remove(&old);
            }
        }
        if number % 3 == 0 {
            let create = async |client: &IggyClient| {
                client.create_user(&name, &name, UserStatus::Active, None).await
            };
            model.users.record_creation(
                &name,
                &request_change_and_check_error(&mut session, create).await,
            );
        }
        if let Some(old) = model.users.take_oldest_if_over_limit()
            && request_change_and_check_error(&mut session, async |client| {
                client.delete_user(&id(&old)).await
            })
            .await
            .is_ok()
        {
            model.users.may_exist.remove(&old);
        }
        if let Ok(result) =
            session.request(async |client| model.check_against_broker(client).await).await
        {
            shared.record_if_violation(STREAM, result);
        }
        session.pause(0..600).await;
    }
    model
}

/// Creates a topic with a consumer group and sends batches to it. Half of the topics are then
/// purged and filled again.
async fn add_topic(
    session: &mut ClientSession,
    model: &mut CatalogModel,
    name: &str,
) -> Result<(), IggyError> {
    let stream = id(STREAM);
    let topic = id(name);
    let reader = Consumer::new(id(MANUAL_COMMIT_CONSUMER));
    let options = TopicCreateOptions { partitions_count: Some(1), ..TopicCreateOptions::default() };
    let created = request_change_and_check_error(session, async |c| {
        c.create_topic(&stream, name, &options).await
    })
    .await;
    model.topics.record_creation(name, &created);
    created?;
    let mut batches = send_random_batches(session, &topic).await?;
    request_change_and_check_error(session, async |c| {
        c.create_consumer_group(&stream, &topic, GROUP).await
    })
    .await?;
    request_change_and_check_error(session, async |c| {
        c.store_consumer_offset(&reader, &stream, &topic, Some(0), 0).await
    })
    .await?;
    if session.random.once_in(2) {
        request_change_and_check_error(session, async |client| {
            client.purge_topic(&stream, &topic).await
        })
        .await?;
        batches = send_random_batches(session, &topic).await?;
    }
    model.batches_by_topic.insert(name.to_owned(), batches);
    Ok(())
}

async fn send_random_batches(
    session: &mut ClientSession,
    topic: &Identifier,
) -> Result<Vec<Batch>, IggyError> {
    let stream = id(STREAM);
    let to = Partitioning::partition_id(0);
    let mut batches = Vec::new();
    for _ in 0..session.random.number_in_range(1..4) {
        let is_large = session.random.once_in(2);
        let batch = Batch::new(&mut session.random, is_large);
        request_change_and_check_error(session, async |c| {
            c.send_messages(&stream, topic, &to, &mut batch.messages()).await
        })
        .await?;
        batches.push(batch);
    }
    Ok(batches)
}

/// Sends a valid change request. Records a violation if it fails with "not found" or "already
/// exists", which no fault can explain.
async fn request_change_and_check_error<T>(
    session: &mut ClientSession,
    request: impl AsyncFnOnce(&IggyClient) -> Result<T, IggyError>,
) -> Result<T, IggyError> {
    let result = session.request(request).await;
    match &result {
        Ok(_) => session
            .round_state
            .add_to_counter("acknowledged changes of passing topics and users", 1),
        Err(error) if ["not_found", "exists"].iter().any(|s| error.as_string().ends_with(s)) => {
            session
                .round_state
                .record_if_violation(STREAM, Err(format!("a valid change failed: {error}")));
        }
        Err(_) => {}
    }
    result
}
