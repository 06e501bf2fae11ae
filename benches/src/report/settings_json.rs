//! The settings of a run as its JSON records them.

use std::ops::Range;

use schemars::JsonSchema;
use serde::Serialize;

use crate::run::{Rate, Settings};

/// The flags of the run, resolved. A null size or time selects the default.
#[derive(Serialize, JsonSchema)]
pub(super) struct SettingsJson {
    preset: &'static str,
    #[schemars(extend("enum" = ["glommio", "ring", "epoll"]))]
    runtime: &'static str,
    shards: u16,
    partitions: u32,
    producers: u16,
    in_flight: u16,
    consumers: u32,
    tail_consumers: u32,
    catch_up_consumers: u32,
    shuffle: bool,
    r#loop: Loop,
    rate_bytes_per_s: Option<u64>,
    rate_messages_per_s: Option<u64>,
    batch_messages: OneOrRange<u32>,
    message_bytes: OneOrRange<usize>,
    /// The mean size of a batch.
    batch_bytes: u64,
    ack: &'static str,
    segment_bytes: Option<u64>,
    max_topic_size: Option<u64>,
    message_expiry_us: Option<u64>,
    total_bytes: u64,
    duration_s: Option<f64>,
    rounds: u32,
    durable_samples: u32,
    durable_producers: u16,
    durable_time_s: Option<f64>,
    seed: u64,
    journal: bool,
    /// Per shard.
    journal_bytes: Option<usize>,
}

/// In a closed loop, an operation waits for an earlier one to complete. In an open loop, a schedule
/// sends it, and latencies run from the intended start.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Loop {
    Closed,
    Open,
}

/// One value, or the bounds of a half-open range.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum OneOrRange<T> {
    One(T),
    Range(T, T),
}

fn one_or_range<T: Copy>(range: &Range<T>) -> OneOrRange<T>
where
    Range<T>: ExactSizeIterator,
{
    match range.len() {
        1 => OneOrRange::One(range.start),
        _ => OneOrRange::Range(range.start, range.end),
    }
}

impl SettingsJson {
    pub(super) fn new(settings: &Settings, batch_bytes: u64) -> SettingsJson {
        let (r#loop, rate_bytes_per_s, rate_messages_per_s) = match settings.rate {
            None => (Loop::Closed, None, None),
            Some(Rate::BytesPerSecond(bytes)) => (Loop::Open, Some(bytes), None),
            Some(Rate::MessagesPerSecond(messages)) => (Loop::Open, None, Some(messages)),
        };
        SettingsJson {
            preset: settings.preset.name(),
            runtime: settings.runtime.name(),
            shards: settings.shards,
            partitions: settings.partitions,
            producers: settings.producers,
            in_flight: settings.in_flight_per_producer,
            consumers: settings.poll_phase_consumers,
            tail_consumers: settings.tail_consumers,
            catch_up_consumers: settings.catch_up_consumers,
            shuffle: settings.shuffle_partitions,
            r#loop,
            rate_bytes_per_s,
            rate_messages_per_s,
            batch_messages: one_or_range(&settings.batch_sizes.messages),
            message_bytes: one_or_range(&settings.batch_sizes.payload),
            batch_bytes,
            ack: settings.ack.name(),
            segment_bytes: settings.log.segment_bytes,
            max_topic_size: settings.log.max_topic_size,
            message_expiry_us: settings.log.message_expiry.map(|time| time.as_micros() as u64),
            total_bytes: settings.total_bytes,
            duration_s: settings.duration.map(|time| time.as_secs_f64()),
            rounds: settings.rounds,
            durable_samples: settings.durable_append_samples,
            durable_producers: settings.durable_phase_producers,
            durable_time_s: settings.durable_phase_time.map(|time| time.as_secs_f64()),
            seed: settings.seed,
            journal: settings.journal.is_some(),
            journal_bytes: settings.journal.and_then(|journal| journal.capacity_bytes),
        }
    }
}
