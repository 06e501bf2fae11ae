//! Runs eight producers and eight consumers of the SDK. It panics if a message is lost, repeated or
//! reordered, or if the broker leaks memory, buffers or descriptors.
//!
//! Usage: `soak [MINUTES [BATCH]]`, with `CORELOG_BROKER` as `scripts/soak.sh` sets it. Producers send
//! batches of 1 to 200 messages with pauses, or batches of BATCH messages without pauses.
//!
//! The broker's bounded caches of buffers and open files fill whenever a consumer lags, which may
//! first happen late in the run. That must not be mistaken for a leak. So the buffer pools are
//! prefaulted at startup, and the first descriptor of each existing file is not counted.

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use corelog_interop::{
    Endpoint, Node, cpu_seconds, id, memory_usage, program_path_from_env, test_data_parent_dir,
    until_async,
};
use corelog_io::sim::Rng;
use iggy::prelude::*;

const PARTITIONS: u32 = 8;

/// The fraction of the run that passes before memory and descriptor samples are compared.
const WARM_UP_FRACTION: f64 = 0.2;

/// The allowed growth after the warm-up, in bytes of memory and in open descriptors.
const MEMORY_GROWTH_BYTES_MAX: u64 = 16 << 20;
const DESCRIPTOR_GROWTH_MAX: usize = 16;

/// These options keep the broker's memory usage steady: the prefaulted buffer pool is much larger
/// than the cache, and the small journal limits the backlog.
const BROKER_OPTIONS: &str = "--shards 2 --prefault --engine-registered-bytes 128MiB \
                       --engine-cache-bytes 32MiB --journal-bytes 2MiB";

/// Bytes of buffers that an idle broker may use: the 32 MiB cache of each of its two shards, and a
/// write buffer per partition.
const IDLE_BROKER_BUFFER_BYTES_MAX: f64 =
    ((2 * 32 + PARTITIONS) << 20) as f64 + EMPTY_BROKER_BUFFER_BYTES_MAX;
/// Bytes of buffers that a broker without messages may use.
const EMPTY_BROKER_BUFFER_BYTES_MAX: f64 = 1e6;

/// A producer waits while its consumer lags by more messages than this, which bounds disk usage.
const CONSUMER_LAG_MESSAGES_MAX: u64 = 200_000;

/// The segment size and the topic's size limit. They are small, so that retention runs
/// continuously.
const SEGMENT_BYTES: u64 = 8 << 20;
const TOPIC_BYTES_MAX: u64 = 256 << 20;

/// A request that takes longer than this counts as hung.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The progress of a partition's producer and consumer, in messages.
#[derive(Default)]
struct PartitionProgress {
    sent_messages: AtomicU64,
    consumed_messages: AtomicU64,
    is_producer_done: AtomicBool,
}

#[tokio::main]
async fn main() {
    let minutes: f64 = std::env::args().nth(1).map_or(60.0, |word| word.parse().unwrap());
    let batch: Option<u64> = std::env::args().nth(2).map(|word| word.parse().unwrap());
    let length = Duration::from_secs_f64(60.0 * minutes);
    let directory = tempfile::tempdir_in(test_data_parent_dir()).unwrap().keep();
    println!("the soak's log and data are in {}, and stay if it fails", directory.display());
    let mut broker = Node::new(&program_path_from_env("CORELOG_BROKER"), &directory, "soak");
    broker.spawn(&Vec::from_iter(BROKER_OPTIONS.split(' ')));
    broker.await_listening().unwrap();
    let endpoint = Endpoint { address: broker.client_port.address(), ca: None };
    let client = endpoint.root_client().await;
    client.create_stream("soak").await.unwrap();
    let options = TopicCreateOptions {
        partitions_count: Some(PARTITIONS),
        segment_size: Some(SEGMENT_BYTES.into()),
        max_topic_size: Some(MaxTopicSize::Custom(TOPIC_BYTES_MAX.into())),
        ..TopicCreateOptions::default()
    };
    client.create_topic(&id("soak"), "topic", &options).await.unwrap();
    let until = Instant::now() + length;
    let all: Vec<Arc<PartitionProgress>> = (0..PARTITIONS).map(|_| Arc::default()).collect();
    let mut tasks = Vec::new();
    for (partition, progress) in (0..).zip(&all) {
        let sends = endpoint.root_client().await;
        let polls = endpoint.root_client().await;
        tasks.push(tokio::spawn(produce(sends, partition, Arc::clone(progress), until, batch)));
        tasks.push(tokio::spawn(consume(polls, partition, Arc::clone(progress))));
    }
    let samples = sample_broker(broker.pid().unwrap(), &all, until, length).await;
    for task in tasks {
        tokio::time::timeout(2 * REQUEST_TIMEOUT, task).await.expect("a client hangs").unwrap();
    }
    for (partition, progress) in all.iter().enumerate() {
        let sent = progress.sent_messages.load(Ordering::Relaxed);
        let consumed = progress.consumed_messages.load(Ordering::Relaxed);
        assert!(
            sent > 0 && sent == consumed,
            "partition {partition}: {sent} sent, {consumed} polled"
        );
    }
    assert_no_growth(&samples, length);
    await_resources_released(&broker, &endpoint.root_client().await).await;
    drop(broker);
    fs::remove_dir_all(directory).unwrap();
}

/// Sends batches of `fixed_batch_messages` messages, or else of 1 to 200. Each payload has up to 2
/// KB and is derived from the message's number.
async fn produce(
    client: IggyClient,
    partition: u32,
    progress: Arc<PartitionProgress>,
    until: Instant,
    fixed_batch_messages: Option<u64>,
) {
    let to = Partitioning::partition_id(partition);
    let mut rng = Rng::new(partition.into());
    let mut next = 0;
    while Instant::now() < until {
        if next - progress.consumed_messages.load(Ordering::Relaxed) > CONSUMER_LAG_MESSAGES_MAX {
            tokio::time::sleep(Duration::from_millis(1)).await;
            continue;
        }
        let count = fixed_batch_messages.unwrap_or_else(|| rng.between(1, 200));
        let message = |number| {
            let payload = payload(partition, number);
            IggyMessage::builder().payload(payload.into()).build().unwrap()
        };
        let mut batch: Vec<IggyMessage> = (next..next + count).map(message).collect();
        let soak = id("soak");
        let topic = id("topic");
        let sent = client.send_messages(&soak, &topic, &to, &mut batch);
        tokio::time::timeout(REQUEST_TIMEOUT, sent).await.expect("a send hangs").unwrap();
        next += count;
        progress.sent_messages.store(next, Ordering::Relaxed);
        if fixed_batch_messages.is_none() {
            tokio::time::sleep(Duration::from_micros(rng.below(8000))).await;
        }
    }
    progress.is_producer_done.store(true, Ordering::Release);
}

/// Polls and checks every message that the partition's producer sends.
async fn consume(client: IggyClient, partition: u32, progress: Arc<PartitionProgress>) {
    let me = Consumer::new(id("me"));
    let mut next = 0;
    // Also wait for a send that was in flight at the deadline.
    while !progress.is_producer_done.load(Ordering::Acquire)
        || next < progress.sent_messages.load(Ordering::Relaxed)
    {
        let from = PollingStrategy::next();
        let soak = id("soak");
        let topic = id("topic");
        let polled = client.poll_messages(&soak, &topic, Some(partition), &me, &from, 1000, true);
        let polled =
            tokio::time::timeout(REQUEST_TIMEOUT, polled).await.expect("a poll hangs").unwrap();
        for message in &polled.messages {
            assert_eq!(message.header.offset, next, "partition {partition}");
            assert_eq!(message.payload, payload(partition, next), "{next} of {partition}");
            next += 1;
        }
        progress.consumed_messages.store(next, Ordering::Relaxed);
        if polled.messages.is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

fn payload(partition: u32, number: u64) -> Vec<u8> {
    let mut rng = Rng::new(u64::from(partition) << 48 | number);
    let len = 1 + rng.index(2000);
    let word = rng.next_u64().to_le_bytes();
    word.iter().copied().cycle().take(len).collect()
}

/// The broker's resource usage at one point in time.
struct ResourceSample {
    elapsed: Duration,
    resident_bytes: u64,
    descriptor_count: usize,
}

/// Checks for leaks that the samples cannot show: buffers that are never returned to their pool,
/// and descriptors of deleted files.
async fn await_resources_released(broker: &Node, client: &IggyClient) {
    let buffers = async || buffer_bytes_in_use(broker);
    let at_most = |max: f64| move |bytes: &Option<f64>| bytes.is_some_and(|it| it <= max);
    until_async("only the caches hold buffers", buffers, at_most(IDLE_BROKER_BUFFER_BYTES_MAX))
        .await;
    client.purge_stream(&id("soak")).await.unwrap();
    until_async("the purge frees all buffers", buffers, at_most(EMPTY_BROKER_BUFFER_BYTES_MAX))
        .await;
    let data = broker.data_dir.canonicalize().unwrap();
    let is_deleted = |path: &PathBuf| path.starts_with(&data) && !path.exists();
    let deleted = async || Vec::from_iter(open_paths(broker.pid().unwrap()).filter(is_deleted));
    until_async("deleted files are closed", deleted, Vec::is_empty).await;
}

/// Bytes of read and write buffers that are in use, if the broker reports them.
fn buffer_bytes_in_use(broker: &Node) -> Option<f64> {
    let reply = broker.http_get("/metrics")?;
    let sum = |name: &str| {
        let lines = reply.lines().filter(|line| line.starts_with(name));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).reduce(|a, b| a + b)
    };
    Some(sum("corelog_read_pool_bytes{")? + sum("corelog_write_pool_bytes{")?)
}

/// Returns the path of each open descriptor.
fn open_paths(pid: u32) -> impl Iterator<Item = PathBuf> {
    let links = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    links.filter_map(|link| fs::read_link(link.ok()?.path()).ok())
}

/// Counts the open descriptors, except for the first descriptor of each existing file. All
/// descriptors of deleted files are counted.
fn count_descriptors_beyond_one_per_file(pid: u32) -> usize {
    let mut files = HashSet::new();
    open_paths(pid).filter(|path| !(path.is_file() && files.insert(path.clone()))).count()
}

/// Samples the broker about a hundred times.
async fn sample_broker(
    pid: u32,
    all: &[Arc<PartitionProgress>],
    until: Instant,
    length: Duration,
) -> Vec<ResourceSample> {
    let begin = until - length;
    let mut samples = Vec::new();
    println!("minutes, memory MB, files, broker CPU s, messages");
    while Instant::now() < until {
        tokio::time::sleep(length / 100).await;
        let files = count_descriptors_beyond_one_per_file(pid);
        let sample = ResourceSample {
            elapsed: begin.elapsed(),
            resident_bytes: memory_usage(pid).resident_bytes,
            descriptor_count: files,
        };
        let consumed: u64 =
            all.iter().map(|progress| progress.consumed_messages.load(Ordering::Relaxed)).sum();
        if samples.len() % 10 == 9 {
            println!(
                "{:.1}, {:.1}, {}, {:.0}, {consumed}",
                sample.elapsed.as_secs_f64() / 60.0,
                sample.resident_bytes as f64 / 1e6,
                sample.descriptor_count,
                cpu_seconds(pid),
            );
        }
        samples.push(sample);
    }
    samples
}

/// Compares the peaks of the two halves of the time after the warm-up.
fn assert_no_growth(samples: &[ResourceSample], length: Duration) {
    let warm: Vec<&ResourceSample> =
        samples.iter().filter(|sample| sample.elapsed > length.mul_f64(WARM_UP_FRACTION)).collect();
    let (first, last) = warm.split_at(warm.len() / 2);
    let memory =
        |part: &[&ResourceSample]| part.iter().map(|sample| sample.resident_bytes).max().unwrap();
    let files =
        |part: &[&ResourceSample]| part.iter().map(|sample| sample.descriptor_count).max().unwrap();
    let peaks = format!(
        "memory at most {:.1} MB, then {:.1} MB; files at most {}, then {}",
        memory(first) as f64 / 1e6,
        memory(last) as f64 / 1e6,
        files(first),
        files(last)
    );
    assert!(memory(last) <= memory(first) + MEMORY_GROWTH_BYTES_MAX, "memory leaks: {peaks}");
    assert!(files(last) <= files(first) + DESCRIPTOR_GROWTH_MAX, "descriptors leak: {peaks}");
    println!("{peaks}");
}
