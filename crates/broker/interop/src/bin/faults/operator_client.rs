//! The blocking client that faults use to prepare their data and to check that the cluster still
//! serves.

use std::time::{Duration, Instant};

use corelog_interop::id;
use iggy::prelude::*;
use tokio::runtime::Handle;

use crate::batch::Batch;
use crate::random::RngExt;
use crate::session::{
    ClientSession, EXPIRING_PARTITION, SLOW_CONSUMER_PARTITION, STREAM, TOPIC_PARTITION_PAIRS,
};
use crate::traffic;

/// The longest time for which a request may keep failing while a majority is healthy.
const TOLERATED_OUTAGE_MAX: Duration = Duration::from_secs(40);

pub const SHORT_EXPIRY: Duration = Duration::from_secs(5);
/// Longer than a test round, so no message really expires. Shorter than the largest injected clock
/// jump, so a node with that clock considers every message expired.
const LONG_EXPIRY: Duration = Duration::from_secs(1000 * 3600);

/// The retention settings that faults apply to the `retained` topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    Long,
    Short,
    BySize,
}

pub struct OperatorClient {
    pub session: ClientSession,
    pub runtime: Handle,
}

impl OperatorClient {
    /// Sends new batches to the partition at index `partition_index` of [`TOPIC_PARTITION_PAIRS`]
    /// until one is acknowledged.
    pub fn send(&mut self, partition_index: usize, is_large: bool) -> Result<Batch, String> {
        self.retry("a send", async |session| {
            traffic::send_and_record_random_batch(session, partition_index, is_large).await
        })
    }

    /// Polls everything that a partition had before this call.
    pub fn read_all(&mut self, partition_index: usize) -> Result<(), String> {
        let mut from = 0;
        let end = self.session.round_state.partition_model(partition_index).end_offset();
        while from < end {
            from = self.poll(partition_index, from, 200)?.map_or(end, |last| last + 1);
        }
        Ok(())
    }

    /// Polls the partitions with retention from offset 0, which checks their start offsets against
    /// their `PartitionModel`.
    pub fn check_start_offsets(&mut self) -> Result<(), String> {
        [SLOW_CONSUMER_PARTITION, EXPIRING_PARTITION]
            .into_iter()
            .try_for_each(|at| self.poll(at, 0, 1).map(drop))
    }

    /// Sends a batch and polls it.
    pub fn check_send_and_poll(&mut self) -> Result<(), String> {
        let at = self.session.random.number_in_range(0..TOPIC_PARTITION_PAIRS.len());
        let from = self.session.round_state.partition_model(at).end_offset();
        self.send(at, false)?;
        self.poll(at, from, 200).map(drop)
    }

    /// Stores offset 0 for the slow consumer. Retention does not delete messages that this consumer
    /// has yet to read.
    pub fn block_retention_with_consumer_offset(&mut self) -> Result<(), String> {
        self.send(SLOW_CONSUMER_PARTITION, false)?;
        self.retry("storing an offset", async |session| {
            traffic::commit_consumer_offset(session, SLOW_CONSUMER_PARTITION, 0).await
        })
    }

    pub fn set_retention(&mut self, retention: Retention) -> Result<(), String> {
        let (expiry, size, retention_time) = match retention {
            Retention::Long => (LONG_EXPIRY, MaxTopicSize::Unlimited, None),
            Retention::Short => (SHORT_EXPIRY, MaxTopicSize::Unlimited, Some(SHORT_EXPIRY)),
            Retention::BySize => {
                (LONG_EXPIRY, MaxTopicSize::Custom((2 << 20).into()), Some(Duration::ZERO))
            }
        };
        let options = TopicUpdateOptions {
            message_expiry: Some(IggyExpiry::ExpireDuration(expiry.into())),
            max_topic_size: Some(size),
            ..TopicUpdateOptions::default()
        };
        let shared = self.session.round_state.clone();
        let topic = TOPIC_PARTITION_PAIRS[SLOW_CONSUMER_PARTITION].0;
        for at in [SLOW_CONSUMER_PARTITION, EXPIRING_PARTITION] {
            shared.partition_model(at).begin_retention_change(retention_time);
        }
        self.retry("a change of retention", async |session| {
            let stream = id(STREAM);
            let old = id(topic);
            session.request(async |it| it.update_topic(&stream, &old, topic, &options).await).await
        })?;
        for at in [SLOW_CONSUMER_PARTITION, EXPIRING_PARTITION] {
            shared.partition_model(at).finish_retention_change(retention_time);
        }
        Ok(())
    }

    /// Repeats a request until it succeeds.
    pub fn request_with_retries<T>(
        &mut self,
        what: &str,
        request: impl AsyncFn(&IggyClient) -> Result<T, IggyError>,
    ) -> Result<T, String> {
        self.retry(what, async |session| session.request(&request).await)
    }

    fn poll(
        &mut self,
        partition_index: usize,
        from: u64,
        count: u32,
    ) -> Result<Option<u64>, String> {
        let what = format!("a poll of {:?} from {from}", TOPIC_PARTITION_PAIRS[partition_index]);
        self.retry(&what, async |session| {
            traffic::poll_and_check(session, partition_index, from, count).await
        })
    }

    fn retry<T>(
        &mut self,
        what: &str,
        attempt: impl AsyncFn(&mut ClientSession) -> Result<T, IggyError>,
    ) -> Result<T, String> {
        let deadline = Instant::now() + TOLERATED_OUTAGE_MAX;
        let mut last = IggyError::NotConnected;
        self.runtime.block_on(async {
            loop {
                match tokio::time::timeout_at(deadline.into(), attempt(&mut self.session)).await {
                    Ok(Ok(result)) => return Ok(result),
                    Ok(Err(error)) => last = error,
                    Err(_) => {
                        return Err(format!("{what} failed for {TOLERATED_OUTAGE_MAX:?}: {last}"));
                    }
                }
            }
        })
    }
}
