//! Handles the requests that create, change, delete and list streams and topics.

use std::collections::HashMap;

use super::{HandlerResult, ShardServer, partitions};
use crate::log::events;
use crate::wire::command::{self, CreateStream, CreateTopic, TopicPath, UpdateStream, UpdateTopic};
use crate::wire::response::{self, Response, UsageTotals, encode_topic_header, put_u32};
use crate::wire::status::{self, Failure, Status};
use corelog::error::ChangeError;
use corelog::internal::format::OptionsBlock;
use corelog::internal::{LogSize, OptionError, OptionKeys, Scope, TopicInfo, TopicOptions};
use corelog::streams::Catalog;
use corelog::{PartitionId, TopicConfig};

/// Partition statistics, with totals per topic and stream. The totals are computed in one pass,
/// because there may be thousands of streams and this blocks the shard.
#[derive(Default)]
struct StorageUsageStats {
    by_partition: HashMap<PartitionId, LogSize>,
    by_stream_and_topic_id: HashMap<(u32, u32), UsageTotals>,
    by_stream_id: HashMap<u32, UsageTotals>,
}

impl StorageUsageStats {
    fn from_partitions(all: Vec<(PartitionId, LogSize)>) -> StorageUsageStats {
        let mut usage = StorageUsageStats::default();
        for (id, stats) in &all {
            usage.by_stream_and_topic_id.entry((id.stream, id.topic)).or_default().add(stats);
            usage.by_stream_id.entry(id.stream).or_default().add(stats);
        }
        usage.by_partition = all.into_iter().collect();
        usage
    }

    fn stream_totals(&self, stream: u32) -> UsageTotals {
        self.by_stream_id.get(&stream).copied().unwrap_or_default()
    }

    fn topic_totals(&self, topic: &TopicInfo) -> UsageTotals {
        self.by_stream_and_topic_id.get(&(topic.stream, topic.id)).copied().unwrap_or_default()
    }
}

pub(super) async fn create_stream(server: &ShardServer, body: &[u8]) -> HandlerResult {
    let CreateStream { name, options } = CreateStream::decode(body)?;
    require_no_options(&options)?;
    let created =
        server.catalog.create_stream(name).await.map_err(|e| change_error_to_failure(&e))?;
    let mut payload = Vec::new();
    response::encode_stream(&mut payload, &created, 0, UsageTotals::default());
    Ok(Response::change_succeeded(&payload))
}

pub(super) async fn update_stream(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let UpdateStream { stream, name, options } = UpdateStream::decode(body)?;
    require_no_options(&options)?;
    response_for_change(catalog.rename_stream(stream, name).await)
}

pub(super) async fn delete_stream(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    response_for_change(catalog.delete_stream(command::decode_stream_id(body)?).await)
}

pub(super) async fn purge_stream(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    response_for_change(catalog.purge_stream(command::decode_stream_id(body)?).await)
}

pub(super) async fn create_topic(
    server: &ShardServer,
    catalog: &Catalog,
    keys: OptionKeys,
    body: &[u8],
) -> HandlerResult {
    let CreateTopic { stream, partition_count: partitions, name, options } =
        CreateTopic::decode(body)?;
    partitions::check_partition_count(partitions, 0)?;
    let options = TopicOptions::resolve(partitions, &options)
        .map_err(|error| change_error_to_failure(&error.into()))?;
    let created = catalog.create_topic(stream, name, options).await;
    let (stream, topic) = created.map_err(|e| change_error_to_failure(&e))?;
    // Another client may have deleted the topic meanwhile.
    let created =
        server.catalog.topic(stream, topic).ok_or(Failure::InReplyBody(Status::TOPIC_NOT_FOUND))?;
    let payload = encode_topic_with_partitions(keys, &created, &StorageUsageStats::default());
    Ok(Response::change_succeeded(&payload))
}

pub(super) async fn update_topic(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let UpdateTopic { topic: TopicPath { stream, topic }, name, options } =
        UpdateTopic::decode(body)?;
    // Report options that are invalid for any topic before looking up the topic, as Apache Iggy's
    // server does.
    if let Err(error) = TopicOptions::from(TopicConfig::default()).patched(&options)
        && matches!(
            error,
            OptionError::Unknown { .. } | OptionError::Fixed { .. } | OptionError::Value { .. }
        )
    {
        return Err(change_error_to_failure(&error.into()));
    }
    response_for_change(catalog.update_topic(stream, topic, name, &options).await)
}

pub(super) async fn delete_topic(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let TopicPath { stream, topic } = TopicPath::decode(body)?;
    response_for_change(catalog.delete_topic(stream, topic).await)
}

pub(super) async fn purge_topic(catalog: &Catalog, body: &[u8]) -> HandlerResult {
    let TopicPath { stream, topic } = TopicPath::decode(body)?;
    response_for_change(catalog.purge_topic(stream, topic).await)
}

/// GET_STREAM. The response is empty if the stream does not exist.
pub(super) async fn get_stream(
    server: &ShardServer,
    keys: OptionKeys,
    body: &[u8],
) -> HandlerResult {
    let Some(info) = server.catalog.stream(command::decode_stream_id(body)?) else {
        return Ok(Response::empty());
    };
    let usage = collect_usage(server, Scope::Stream(info.id)).await?;
    let topics = server.catalog.topics(info.id).unwrap_or_default();
    let mut out = Vec::new();
    // Count the topics that are actually listed, because one may have been created or deleted since
    // the stream was looked up.
    let topics_count = u32::try_from(topics.len()).expect("4,096 at most");
    response::encode_stream(&mut out, &info, topics_count, usage.stream_totals(info.id));
    topics
        .iter()
        .for_each(|topic| encode_topic_header(&mut out, keys, topic, usage.topic_totals(topic)));
    Ok(Response::success(out))
}

pub(super) async fn get_streams(server: &ShardServer) -> HandlerResult {
    let usage = collect_usage(server, Scope::All).await?;
    let mut out = Vec::new();
    for info in server.catalog.streams() {
        response::encode_stream(&mut out, &info, info.topics, usage.stream_totals(info.id));
    }
    Ok(Response::success(out))
}

/// GET_TOPIC. The response is empty if the topic does not exist.
pub(super) async fn get_topic(
    server: &ShardServer,
    keys: OptionKeys,
    body: &[u8],
) -> HandlerResult {
    let Ok(info) = server.find_topic(TopicPath::decode(body)?) else {
        return Ok(Response::empty());
    };
    let usage = collect_usage(server, Scope::Topic { stream: info.stream, topic: info.id }).await?;
    Ok(Response::success(encode_topic_with_partitions(keys, &info, &usage)))
}

/// GET_TOPICS. The list is empty if the stream does not exist.
pub(super) async fn get_topics(
    server: &ShardServer,
    keys: OptionKeys,
    body: &[u8],
) -> HandlerResult {
    let topics = server.catalog.topics(command::decode_stream_id(body)?).unwrap_or_default();
    let usage = match topics.first() {
        Some(topic) => collect_usage(server, Scope::Stream(topic.stream)).await?,
        None => StorageUsageStats::default(),
    };
    let mut out = Vec::new();
    put_u32(&mut out, u32::try_from(topics.len()).expect("4,096 at most"));
    topics
        .iter()
        .for_each(|topic| encode_topic_header(&mut out, keys, topic, usage.topic_totals(topic)));
    Ok(Response::success(out))
}

fn encode_topic_with_partitions(
    keys: OptionKeys,
    info: &TopicInfo,
    usage: &StorageUsageStats,
) -> Vec<u8> {
    let mut out = Vec::new();
    encode_topic_header(&mut out, keys, info, usage.topic_totals(info));
    for (number, created_us) in (0_u32..).zip(&info.partitions) {
        let size = usage.by_partition.get(&PartitionId::new(info.stream, info.id, number));
        response::encode_partition(&mut out, number, *created_us, size);
    }
    out
}

async fn collect_usage(server: &ShardServer, scope: Scope) -> Result<StorageUsageStats, Failure> {
    let stats = server.engine_client.figures(scope).await;
    let stats =
        stats.map_err(|error| Failure::InReplyHeader(status::from_control_error(&error)))?;
    Ok(StorageUsageStats::from_partitions(stats))
}

/// Rejects any option, because streams and users have none.
pub(super) fn require_no_options(options: &OptionsBlock<'_>) -> Result<(), Failure> {
    match options.iter().next() {
        None => Ok(()),
        Some(_) => Err(Failure::InReplyHeader(Status::OPTION_KEY)),
    }
}

/// Converts the result of a change whose response has no payload.
pub(super) fn response_for_change<T>(result: Result<T, ChangeError>) -> HandlerResult {
    result.map(|_| Response::change_succeeded(&[])).map_err(|error| change_error_to_failure(&error))
}

/// Converts the error of a catalog change. The generic status 1 gives the client no detail, so
/// its cause is logged.
pub(super) fn change_error_to_failure(error: &ChangeError) -> Failure {
    let failure = status::from_change_error(error);
    if failure == Failure::InReplyBody(Status::ERROR) {
        events::log_catalog_change_failed(error);
    } else if matches!(error, ChangeError::Option(_) | ChangeError::Config(_)) {
        // A status has no room for the option or its allowed values.
        events::log_topic_option_refused(error);
    }
    failure
}
