//! Reads all of a broker's data through the SDK, and checks it against the replies that clients
//! have received.

use corelog_interop::{Endpoint, PASSWORD, USER, id};
use iggy::prelude::*;

use crate::catalog_churn::CatalogModel;
use crate::session::{RoundState, SLOW_CONSUMER_PARTITION, STREAM, TOPIC_PARTITION_PAIRS};
use crate::traffic::{AUTO_COMMIT_CONSUMER, MANUAL_COMMIT_CONSUMER, offsets_and_payloads, poll};

/// Audits `endpoint` and records violations under the label `location`. Returns the catalog as
/// lines of text.
pub async fn audit_broker_data(
    endpoint: &Endpoint,
    location: &str,
    shared: &RoundState,
    model: &CatalogModel,
) -> Result<Vec<String>, IggyError> {
    let client = endpoint.login(USER, PASSWORD).await?;
    for (at, (topic, partition)) in TOPIC_PARTITION_PAIRS.into_iter().enumerate() {
        let location = (location, topic, partition);
        let mut end = shared.partition_model(at).known_offset_range().start;
        loop {
            let bounds = shared.partition_model(at).known_offset_range();
            let polled = poll(&client, STREAM, (topic, partition), end, 200).await?;
            shared.record_if_violation(
                location,
                shared.partition_model(at).check_poll(end, bounds, offsets_and_payloads(&polled)),
            );
            let Some(last) = polled.messages.last() else { break };
            end = last.header.offset + 1;
        }
        shared
            .record_if_violation(location, shared.partition_model(at).check_no_batch_missing(end));
        let reader = Consumer::new(id(MANUAL_COMMIT_CONSUMER));
        let found = stored_offset(&client, &reader, &id(STREAM), &id(topic), partition).await?;
        shared.record_if_violation(location, shared.partition_model(at).check_stored_offset(found));
    }
    shared.record_if_violation(location, model.check_against_broker(&client).await?);
    for user in model.users() {
        let login = endpoint.login(user, user).await.map(drop);
        shared.record_if_violation(
            location,
            login.map_err(|error| format!("{user} cannot log in: {error}")),
        );
    }
    describe_catalog(&client).await
}

/// Lists streams, topics, partitions, groups, stored offsets and users, omitting values that may
/// differ between nodes.
async fn describe_catalog(client: &IggyClient) -> Result<Vec<String>, IggyError> {
    let mut lines = Vec::new();
    for Stream { id: number, name, created_at, .. } in client.get_streams().await? {
        lines.push(format!("stream {number} {name} {created_at:?}"));
        let stream = id(&name);
        for listed in client.get_topics(&stream).await? {
            let Topic { id: number, name, created_at, messages_count, options, .. } = listed;
            // With retention the message count may differ between nodes, because a node's first
            // segment may begin before the committed start offset.
            let count = (name != TOPIC_PARTITION_PAIRS[SLOW_CONSUMER_PARTITION].0)
                .then_some(messages_count);
            lines.push(format!("topic {number} {name} {created_at:?} {count:?} {options:?}"));
            let topic = id(&name);
            let mut consumers = vec![
                Consumer::new(id(MANUAL_COMMIT_CONSUMER)),
                Consumer::new(id(AUTO_COMMIT_CONSUMER)),
            ];
            for group in client.get_consumer_groups(&stream, &topic).await? {
                lines.push(format!("group {} {} of {name}", group.id, group.name));
                consumers.push(Consumer::group(id(&group.name)));
            }
            let details = client.get_topic(&stream, &topic).await?;
            for partition in details.map(|topic| topic.partitions).unwrap_or_default() {
                let Partition { id: number, created_at, current_offset, .. } = partition;
                let mut offsets = Vec::new();
                for consumer in &consumers {
                    offsets.push(stored_offset(client, consumer, &stream, &topic, number).await?);
                }
                lines.push(format!(
                    "partition {number} of {name} {created_at:?} at {current_offset}, {offsets:?}"
                ));
            }
        }
    }
    for user in client.get_users().await? {
        lines.push(format!("{:?}", client.get_user(&id(&user.username)).await?));
    }
    Ok(lines)
}

async fn stored_offset(
    client: &IggyClient,
    consumer: &Consumer,
    stream: &Identifier,
    topic: &Identifier,
    partition: u32,
) -> Result<Option<u64>, IggyError> {
    let found = client.get_consumer_offset(consumer, stream, topic, Some(partition)).await?;
    Ok(found.map(|info| info.stored_offset))
}
