//! A topic with many partitions, and one producer that appends to them round-robin.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::calls::Call;
use corelog::internal::Unavailable;
use corelog::{Ack, Client, TopicConfig};

use super::{Failed, partition};

/// The number of partitions that one request creates.
const PARTITIONS_PER_CREATE_REQUEST: u32 = 1000;
/// The limits on the number and total size of the producer's in-flight calls.
const IN_FLIGHT_CALLS_MAX: usize = 512;
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;

/// A topic with many partitions.
#[derive(Clone, Copy)]
pub struct Many<'a> {
    /// The client that makes the calls.
    pub client: &'a Client,
    /// The topic's id. Topics are created in the order of their ids.
    pub topic: u32,
    /// The topic's number of partitions.
    pub partitions: u32,
}

impl Many<'_> {
    /// Creates the topic, with a thousand partitions per request. For topic 0, creates the stream
    /// first. Returns the duration of the longest request.
    pub fn create(&self, config: &TopicConfig) -> Result<Duration, Failed> {
        let catalog = self.client.catalog();
        if self.topic == 0 {
            catalog.create_stream("bench").wait()?;
        }
        let name = self.topic.to_string();
        let mut longest = Duration::ZERO;
        for created in (0..self.partitions).step_by(PARTITIONS_PER_CREATE_REQUEST as usize) {
            let begun = Instant::now();
            let partitions = (self.partitions - created).min(PARTITIONS_PER_CREATE_REQUEST);
            let config = TopicConfig { partitions, ..config.clone() };
            match created {
                0 => catalog.create_topic(0, &name, config).wait()?,
                _ => catalog.add_partitions(0, self.topic, partitions).wait()?,
            };
            longest = longest.max(begun.elapsed());
        }
        Ok(longest)
    }

    /// Appends `batch` once for each number in `numbers`, moving to the next partition after every
    /// `appends_per_partition` appends, and waits until all are written. Returns batches per
    /// second.
    pub fn append(
        &self,
        numbers: Range<u32>,
        appends_per_partition: u32,
        batch: &Bytes,
    ) -> Result<f64, Failed> {
        let start = Instant::now();
        self.send(numbers.clone(), appends_per_partition, batch, Ack::Appended)?;
        self.flush(numbers.start / appends_per_partition..numbers.end / appends_per_partition)?;
        Ok(numbers.len() as f64 / start.elapsed().as_secs_f64())
    }

    /// Like [`Many::append`], but only waits until each append is acknowledged at the level `ack`,
    /// and does not flush.
    pub fn send(
        &self,
        numbers: Range<u32>,
        appends_per_partition: u32,
        batch: &Bytes,
        ack: Ack,
    ) -> Result<(), Failed> {
        let to =
            |number: u32| partition(self.topic, number / appends_per_partition % self.partitions);
        let calls = numbers.map(|number| self.client.append(to(number), batch.clone(), ack));
        wait_for_all(calls, (IN_FLIGHT_BYTES_MAX / batch.len()).clamp(1, IN_FLIGHT_CALLS_MAX))
    }

    /// Flushes partition `n % self.partitions` for each `n` in `turns`, but no partition more than
    /// once. This also opens any of those partitions that are not open yet.
    pub fn flush(&self, turns: Range<u32>) -> Result<(), Failed> {
        let to = |turn: u32| partition(self.topic, turn % self.partitions);
        let turns = turns.take(self.partitions as usize);
        wait_for_all(
            turns.map(|turn| self.client.flush(to(turn), Ack::Written)),
            IN_FLIGHT_CALLS_MAX,
        )
    }
}

/// Makes the calls with about `in_flight_limit` in flight at a time, and waits for them in order.
fn wait_for_all<V, E: From<Unavailable> + std::error::Error + Send + Sync + 'static>(
    calls: impl Iterator<Item = Call<V, E>>,
    in_flight_limit: usize,
) -> Result<(), Failed> {
    let mut in_flight = VecDeque::new();
    for call in calls {
        in_flight.push_back(call);
        if in_flight.len() > in_flight_limit
            && let Some(oldest) = in_flight.pop_front()
        {
            oldest.wait()?;
        }
    }
    for call in in_flight {
        call.wait()?;
    }
    Ok(())
}
