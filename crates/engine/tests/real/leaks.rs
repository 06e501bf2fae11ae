//! Checks that engine restarts and dropped requests leak no descriptors or memory.

use std::fs;
use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::machine::Runtime;
use corelog::{Ack, Client, Poll};
use futures_lite::future::{block_on, poll_once};

use crate::chosen;
use crate::support::*;

fn open_descriptor_count() -> usize {
    fs::read_dir("/proc/self/fd").expect("proc is mounted").count()
}

/// An application may open and close engines repeatedly. Each time, glommio 0.9 leaks one eventfd
/// and some tasks per shard, because it never drops its tasks' references to the eventfd. Corelog's
/// buffers and state must not leak.
#[test]
fn each_restart_leaks_at_most_one_descriptor_per_shard_and_little_memory() {
    let Some(dir) = rerun_in_child(&[]) else { return };
    const SHARDS: usize = 2;
    const RESTARTS: usize = 100;
    const REGISTERED_BUFFERS_KIB: usize = 4 << 10;
    /// The number of executors that may miss their startup deadline on a busy machine. Each is
    /// abandoned together with its buffers.
    const MAX_ABANDONED_EXECUTORS: usize = 8;
    let run_engine = |round: u64| {
        let limits =
            corelog::Limits { registered_bytes: REGISTERED_BUFFERS_KIB << 10, ..small_limits() };
        let (engine, client) = open_engine(builder(&dir, SHARDS).limits(limits));
        if round == 0 {
            create_topic(&client, default_partitions(4));
        }
        append_one(&client, PARTITION, round, 1_000, Ack::Durable);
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
    assert!(memory <= bound, "{memory} KiB");
}

fn resident_kib() -> usize {
    process_status_kib("VmRSS:")
}

fn poll_once_and_drop(future: impl Future) {
    block_on(poll_once(future));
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
    let Some(dir) = rerun_in_child(&[]) else { return };
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    append_each(&client, PARTITION, 0..700, 4_000, Ack::Appended);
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
    let last = append_one(&client, PARTITION, 0, 10, Ack::Durable);
    assert_eq!(read_all(&client, PARTITION).len() as u64, last.base_offset + 1);
    engine.close_blocking().expect("nothing is wrong");
}
