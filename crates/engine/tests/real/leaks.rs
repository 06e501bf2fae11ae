//! Checks that engine restarts and dropped requests leak no descriptors or memory.

use std::fs;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll as Polled;
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::machine::Runtime;
use corelog::{Ack, Client, Poll, TopicConfig};

use crate::callers::block_on;
use crate::chosen;
use crate::support::{
    PARTITION, builder, create_topic, open_with_topic, poll_to_end, rerun_test_in_child_process,
    small_limits, small_segments_config, tagged_batch, wait_until_idle,
};

fn open_descriptor_count() -> usize {
    fs::read_dir("/proc/self/fd").expect("proc is mounted").count()
}

fn resident_kib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("proc is mounted");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it is told");
    line.split_whitespace().next().expect("a number").parse().expect("in kB")
}

/// An application may open and close engines repeatedly. Each time, glommio 0.9 leaks one eventfd
/// and some tasks per shard, because it never drops its tasks' references to the eventfd. Corelog's
/// buffers and state must not leak.
#[test]
fn each_restart_leaks_at_most_one_descriptor_per_shard_and_little_memory() {
    let name = "leaks::each_restart_leaks_at_most_one_descriptor_per_shard_and_little_memory";
    let Some(dir) = rerun_test_in_child_process(name, &["env"]) else { return };
    const SHARDS: usize = 2;
    const RESTARTS: usize = 100;
    const REGISTERED_BUFFERS_KIB: usize = 4 << 10;
    /// The number of executors that may miss their startup deadline on a busy machine. Each is
    /// abandoned together with its buffers.
    const MAX_ABANDONED_EXECUTORS: usize = 8;
    let run_engine = |round: u64| {
        let limits =
            corelog::Limits { registered_bytes: REGISTERED_BUFFERS_KIB << 10, ..small_limits() };
        let engine = builder(&dir, SHARDS).limits(limits).open().expect("it opens");
        let client = engine.client();
        if round == 0 {
            create_topic(&client, TopicConfig { partitions: 4, ..TopicConfig::default() });
        }
        client
            .append(PARTITION, tagged_batch(round, 1, 1_000), Ack::Durable)
            .wait()
            .expect("it fits");
        match round % 2 {
            0 => engine.close_blocking().expect("nothing is wrong"),
            _ => drop(engine),
        }
    };
    (0..10).for_each(run_engine);
    let open = open_descriptor_count();
    let memory = resident_kib();
    (10..10 + RESTARTS as u64).for_each(run_engine);
    let open = open_descriptor_count() - open;
    let memory = resident_kib().saturating_sub(memory);
    println!("{open} descriptors and {memory} KiB in {RESTARTS} lives");
    let of_each = usize::from(chosen::runtime_under_test() == Runtime::Glommio);
    assert!(open <= of_each * SHARDS * RESTARTS + 20, "{open} descriptors");
    let bound = 100 * SHARDS * RESTARTS + MAX_ABANDONED_EXECUTORS * REGISTERED_BUFFERS_KIB;
    assert!(memory <= bound as u64, "{memory} KiB");
}

fn poll_once_and_drop(mut future: impl Future + Unpin) {
    block_on(poll_fn(|cx| {
        let _ = Pin::new(&mut future).poll(cx);
        Polled::Ready(())
    }));
}

/// Makes a thousand rounds of every kind of call, and drops each future at once or after one poll.
fn start_and_drop_calls(client: &Client, first_tag: u64) {
    let me = ConsumerKey::numbered(7);
    for number in first_tag..first_tag + 1_000 {
        let append = client.append(PARTITION, tagged_batch(number, 1, 4_000), Ack::Durable);
        let poll = client.poll(PARTITION, Poll::offset(number % 700).max_bytes(100_000));
        let waiting =
            client.poll(PARTITION, Poll::offset(u64::MAX - 1).max_wait(Duration::from_millis(5)));
        let store = client.store_offset(PARTITION, me, 0, Ack::Appended);
        match number % 2 {
            0 => drop((append, poll, waiting, store)),
            _ => {
                poll_once_and_drop(append);
                poll_once_and_drop(poll);
                poll_once_and_drop(waiting);
                poll_once_and_drop(store);
            }
        }
        drop((
            client.flush(PARTITION, Ack::Durable),
            client.watermarks(PARTITION),
            client.offset(PARTITION, me),
        ));
        if number % 100 == 0 {
            drop((client.stats(), client.catalog().create_stream("again and again")));
        }
    }
}

/// No request, task, buffer or lease remains, the in-flight counts return to zero, and the process
/// does not grow.
#[test]
fn thousands_of_dropped_futures_leak_nothing() {
    let name = "leaks::thousands_of_dropped_futures_leak_nothing";
    let Some(dir) = rerun_test_in_child_process(name, &["env"]) else { return };
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    for tag in 0..700 {
        client
            .append(PARTITION, tagged_batch(tag, 1, 4_000), Ack::Appended)
            .wait()
            .expect("it fits");
    }
    let round = |number: u64| {
        start_and_drop_calls(&client, number * 1_000);
        wait_until_idle(&client, 0)
    };
    // Warm up first: the allocator keeps memory from the peak load, which is not a leak.
    (1..9).for_each(|number| drop(round(number)));
    let memory = resident_kib();
    (9..28).for_each(|number| drop(round(number)));
    let after = round(28);
    assert_eq!(client.in_flight(), (0, 0), "all shares of the client's limits are back");
    let bounds = small_limits().cache_bytes + (1 << 20);
    let buffers = after.memory[0];
    assert!(buffers.write_bytes + buffers.read_bytes <= 2 * bounds, "{buffers:?}");
    let grown = resident_kib().saturating_sub(memory);
    assert!(grown < 16 << 10, "{grown} KiB for 20,000 rounds");
    // A dropped append may be stored, but at most once, and the log has no gaps.
    let last =
        client.append(PARTITION, tagged_batch(0, 1, 10), Ack::Durable).wait().expect("it fits");
    assert_eq!(poll_to_end(&client, PARTITION, 0, 1 << 20).len() as u64, last.base_offset + 1);
    engine.close_blocking().expect("nothing is wrong");
}
