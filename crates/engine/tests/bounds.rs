//! Memory and file descriptors stay within the configured limits under any load: two thousand
//! partitions, excess appends and many long polls. The test measures the whole process, so it has
//! its own binary.

#[path = "real/chosen.rs"]
mod chosen;
mod process;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog::error::{AppendError, PollError};
use corelog::{
    Ack, BatchBuilder, Client, Engine, EngineBuilder, Limits, Message, PartitionId, Poll,
    TopicConfig,
};
use corelog_testkit::wait::until;
use process::resident_bytes;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const SHARDS: usize = 2;
const PARTITIONS: u32 = 2000;
/// A small number of partitions whose load is enough to reach every limit.
const WARM_UP_PARTITIONS: u32 = 32;
const ACTIVE_SEGMENT_FILES_MAX: usize = 100;
const READ_HANDLES_MAX: usize = 50;
const MAX_CONCURRENT_OPENS: usize = 16;
const APPENDS_IN_FLIGHT_MAX: usize = 64;
const POLLS_IN_FLIGHT_MAX: usize = 48;

fn builder(dir: &Path) -> EngineBuilder {
    let builder = Engine::builder(dir).runtime(chosen::runtime_under_test());
    builder.shards(SHARDS).pin(false).limits(limits())
}

fn limits() -> Limits {
    Limits {
        registered_bytes: 1 << 20,
        write_bytes: 16 << 20,
        read_bytes: 136 << 20,
        cache_bytes: 4 << 20,
        lease_bytes: 4 << 20,
        leases: 256,
        active_files: ACTIVE_SEGMENT_FILES_MAX,
        open_files: READ_HANDLES_MAX,
        openings: MAX_CONCURRENT_OPENS,
        appends_in_flight: APPENDS_IN_FLIGHT_MAX,
        append_bytes_in_flight: 1 << 20,
        polls_in_flight: POLLS_IN_FLIGHT_MAX,
        ..Limits::default()
    }
}

/// Excludes the descriptor that is opened to list `/proc/self/fd`.
fn open_descriptor_count() -> usize {
    fs::read_dir("/proc/self/fd").expect("procfs is readable").count() - 1
}

/// A thread that samples the number of open descriptors and records the maximum.
struct DescriptorSampler {
    should_stop: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<()>>,
    peak_descriptors: Arc<AtomicUsize>,
}

impl DescriptorSampler {
    fn start() -> DescriptorSampler {
        let should_stop = Arc::new(AtomicBool::new(false));
        let peak = Arc::new(AtomicUsize::new(0));
        let stop_flag = Arc::clone(&should_stop);
        let shared_peak = Arc::clone(&peak);
        let thread = thread::spawn(move || {
            while !stop_flag.load(Ordering::Relaxed) {
                shared_peak.fetch_max(open_descriptor_count(), Ordering::Relaxed);
                thread::sleep(Duration::from_millis(2));
            }
        });
        DescriptorSampler { should_stop, thread: Some(thread), peak_descriptors: peak }
    }

    fn stop_and_return_peak(mut self) -> usize {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.take().expect("taken once").join().expect("it only counts");
        self.peak_descriptors.load(Ordering::Relaxed)
    }
}

fn partition_id(topic: u32, partition: u32) -> PartitionId {
    PartitionId::new(0, topic, partition)
}

fn tagged_batch(tag: u32) -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.push(Message::new(&[tag as u8; 3000]).id(tag.into())).expect("it is small");
    builder.finish().expect("there is a message").into()
}

/// Appends `rounds` batches to each partition of a topic, and waits only after a refusal. Refused
/// appends are retried. Returns the number of `Busy` refusals.
fn flood_with_appends_and_count_refusals(
    client: &Client,
    topic: u32,
    partitions: u32,
    rounds: u32,
) -> usize {
    let mut busy = 0;
    let mut calls = std::collections::VecDeque::new();
    for round in 0..rounds {
        for partition in 0..partitions {
            loop {
                let call = client.append(
                    partition_id(topic, partition),
                    tagged_batch(round),
                    Ack::Written,
                );
                match call.refusal() {
                    None => break calls.push_back(call),
                    Some(AppendError::Busy) => busy += 1,
                    Some(error) => panic!("an append was refused: {error}"),
                }
                let oldest = calls.pop_front().expect("`Busy` implies an append in flight");
                oldest.wait().expect("an accepted append is stored");
            }
        }
    }
    for call in calls {
        call.wait().expect("an accepted append is stored");
    }
    busy
}

/// Polls from the start. Retries on `Busy`, because polls that were just dropped may not have
/// released their slots yet.
fn poll_with_retry(client: &Client, id: PartitionId) -> corelog::Records {
    let is_accepted = |polled: &_| !matches!(polled, Err(PollError::Busy));
    let poll = || client.poll(id, Poll::first()).wait();
    until("room for a poll", poll, is_accepted).expect("it is there")
}

/// Reads every partition of a topic and verifies its batches.
fn verify_topic(client: &Client, topic: u32, partitions: u32, rounds: u32) {
    for partition in 0..partitions {
        let records = poll_with_retry(client, partition_id(topic, partition));
        assert_eq!((records.first_offset(), records.messages()), (Some(0), rounds), "{partition}");
        for batch in records.batches() {
            batch.expect("whole").verify().expect("as it was sent");
        }
    }
}

/// Starts more long polls than the limit allows, then drops them all. Returns the number that were
/// refused with `Busy`.
fn flood_with_long_polls_and_count_refusals(client: &Client, topic: u32, partitions: u32) -> usize {
    let start_poll = |number| {
        let poll = Poll::offset(1 << 40).max_wait(Duration::from_secs(3600));
        client.poll(partition_id(topic, number % partitions), poll)
    };
    let calls: Vec<_> = (0..4 * (POLLS_IN_FLIGHT_MAX * SHARDS) as u32).map(start_poll).collect();
    let refused = calls.iter().filter_map(|call| call.refusal()).inspect(|refusal| {
        assert!(matches!(refusal, PollError::Busy), "{refusal}");
    });
    refused.count()
}

fn create_topic(client: &Client, name: &str, partitions: u32) {
    let config = TopicConfig { partitions: partitions.min(1000), ..TopicConfig::default() };
    let (_, topic) = client.catalog().create_topic(0, name, config).wait().expect("created");
    for _ in 1..partitions.div_ceil(1000) {
        client.catalog().add_partitions(0, topic, 1000).wait().expect("added");
    }
}

#[test]
fn two_thousand_partitions_stay_within_the_memory_and_descriptor_limits() {
    let parent = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target is writable");
    let dir = parent.path().join("bounds");
    // Allow for the append and read handles, and for the descriptors of the runtime. A file briefly
    // counts twice while it is being opened or closed.
    let others = open_descriptor_count() + 64;
    let max_descriptors =
        others + SHARDS * (ACTIVE_SEGMENT_FILES_MAX + READ_HANDLES_MAX + 4 * MAX_CONCURRENT_OPENS);
    let maximum = getrlimit(Resource::Nofile).maximum;
    // This limit is too low for one descriptor per partition.
    let current = Some(max_descriptors as u64 + 100);
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("lowered");
    let sampler = DescriptorSampler::start();

    let engine = builder(&dir).open();
    let engine = engine.expect("a fresh directory opens");
    let client = engine.client();
    client.catalog().create_stream("only").wait().expect("it is the first");
    create_topic(&client, "few", WARM_UP_PARTITIONS);
    // Warm up, so that all buffers, tables and stacks that the limits allow are already allocated.
    for _ in 0..4 {
        assert!(
            flood_with_appends_and_count_refusals(&client, 0, WARM_UP_PARTITIONS, 60) > 0,
            "the limit of appends in flight was not met"
        );
    }
    let before = resident_bytes();
    create_topic(&client, "many", PARTITIONS);
    let busy = flood_with_appends_and_count_refusals(&client, 1, PARTITIONS, 3);
    assert!(busy > 0, "the limit of appends in flight was not met");
    let refused = flood_with_long_polls_and_count_refusals(&client, 1, PARTITIONS);
    assert!(
        refused >= 2 * POLLS_IN_FLIGHT_MAX * SHARDS,
        "only {refused} of the polls were refused"
    );
    // The accepted long polls were dropped, so their slots become free again.
    verify_topic(&client, 1, PARTITIONS, 3);
    let grown = resident_bytes().saturating_sub(before);
    // Allow each partition one block of its tail buffer plus its metadata. The allowance is
    // doubled, because on a busy machine more appends and replies are in flight at once.
    assert!(grown < u64::from(PARTITIONS) * (20 << 10), "{} KiB more", grown >> 10);
    let stats = client.stats().wait().expect("it is open");
    let active: Vec<_> = stats.shards.iter().map(|shard| shard.active_handles).collect();
    assert!(active.iter().all(|handles| *handles <= ACTIVE_SEGMENT_FILES_MAX), "{active:?}");
    let open: Vec<_> = stats.shards.iter().map(|shard| shard.open_handles).collect();
    assert!(open.iter().all(|handles| *handles <= READ_HANDLES_MAX), "{open:?}");
    engine.close_blocking().expect("everything is closed in order");

    let engine = builder(&dir).open();
    let engine = engine.expect("what was closed opens");
    assert_eq!(engine.opened().partitions, (PARTITIONS + WARM_UP_PARTITIONS) as usize);
    assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened().not_clean);
    verify_topic(&engine.client(), 1, PARTITIONS, 3);
    engine.close_blocking().expect("nothing was in the way");
    let seen = sampler.stop_and_return_peak();
    assert!(seen <= max_descriptors, "{seen} descriptors, {max_descriptors} allowed");
}
