//! Loads for a disk with few IOPS. They measure device writes, the throughput and the broker's CPU
//! time until all data is synced, and latency during a bulk load.

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use corelog_interop::{Broker, Transport, cpu_seconds, id, test_data_parent_dir};
use hdrhistogram::Histogram;
use iggy::prelude::*;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use crate::Args;
use crate::clients::start_broker;
use crate::workload::{self, PAYLOAD_BYTES};

/// A workload's name is `PRODUCERSxMESSAGES/PARTITIONS`, optionally followed by `@SENDS_PER_SECOND`
/// or by `+`. A `+` adds two latency probes on other topics: one polls uncached data, and one sends to
/// a persisted topic, which is durable even if `--acknowledge` weakens the bulk load. `--shape`
/// accepts any such name.
const DEFAULT_WORKLOADS: [&str; 9] = [
    "8x1/2@5000",
    "8x1/4@5000",
    "8x1/16@5000",
    "8x1/1000@5000",
    "8x1/16",
    "8x1/200",
    "8x10/1000",
    "8x100/8",
    "8x100/8+",
];

/// The number of batches, of 100 messages each, that are stored for measuring the latency of
/// uncached polls. Each is read at most once.
const COLD_READ_BATCHES: u64 = 500;
const LATENCY_PROBE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
struct DiskWorkload {
    producers: u32,
    messages_per_batch: u32,
    partitions: u32,
    sends_per_second: Option<u32>,
    has_latency_probes: bool,
}

impl DiskWorkload {
    fn parse(name: &str) -> Option<DiskWorkload> {
        let mut numbers =
            name.split(['x', '/', '@', '+']).map(|it| it.parse().ok().filter(|it| *it > 0));
        let mut next = || numbers.next().flatten();
        Some(DiskWorkload {
            producers: next()?,
            messages_per_batch: next()?,
            partitions: next()?,
            sends_per_second: next(),
            has_latency_probes: name.ends_with('+'),
        })
    }
}

/// The latencies of one kind of request.
struct Latencies {
    /// In microseconds. In a run's second half, buffers are full.
    second_half: Histogram<u64>,
    slowest: Duration,
}

impl Latencies {
    fn new() -> Self {
        Latencies { second_half: Histogram::new(3).unwrap(), slowest: Duration::ZERO }
    }

    fn add(&mut self, other: Latencies) {
        self.second_half.add(other.second_half).unwrap();
        self.slowest = self.slowest.max(other.slowest);
    }
}

impl std::fmt::Display for Latencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [median, high] =
            [0.5, 0.99].map(|at| self.second_half.value_at_quantile(at) as f64 / 1e3);
        write!(f, "p50 {median:.1} p99 {high:.1} slowest {} ms", self.slowest.as_millis())
    }
}

/// The start, midpoint and end of a run.
#[derive(Clone, Copy)]
struct RunSchedule {
    start: Instant,
    midpoint: Instant,
    end: Instant,
}

impl RunSchedule {
    async fn time_request(self, latencies: &mut Latencies, request: impl Future<Output = ()>) {
        let started = Instant::now();
        request.await;
        latencies.slowest = latencies.slowest.max(started.elapsed());
        if Instant::now() >= self.midpoint {
            latencies.second_half.record(started.elapsed().as_micros() as u64).unwrap();
        }
    }
}

pub async fn run_disk_workloads(args: &Args) {
    let names = if args.workload_names.is_empty() {
        DEFAULT_WORKLOADS.map(String::from).to_vec()
    } else {
        args.workload_names.clone()
    };
    println!(
        "Rates, the broker's CPU time and writes per MB run until all is synced. The rest is of a run's second half."
    );
    for name in (0..args.rounds).flat_map(|_| &names) {
        let load = DiskWorkload::parse(name)
            .expect("a load is named like 8x1/16, 8x1/16@5000 or 8x100/8+");
        let others = args.other_broker_program.iter().map(|other| ("other", other));
        for (label, program) in [("broker", &args.broker_program)].into_iter().chain(others) {
            let broker = start_broker(program, Transport::Tcp, args);
            println!(
                "{name:15}{label:7}{}",
                measure_workload(broker, load, args.measurement_limit.time).await
            );
        }
    }
}

async fn measure_workload(mut broker: Broker, load: DiskWorkload, time: Duration) -> String {
    let stream = id("s");
    let client = broker.client().await;
    client.create_stream("s").await.unwrap();
    for (topic, count) in [("bulk", load.partitions), ("cold", 1), ("durable", 1)] {
        let options = TopicCreateOptions {
            partitions_count: Some(count),
            durability: if topic == "durable" {
                Durability::Persisted
            } else {
                Durability::default()
            },
            ..TopicCreateOptions::default()
        };
        client.create_topic(&stream, topic, &options).await.unwrap();
    }
    if load.has_latency_probes {
        let mut messages = workload::batch_for_client(0, 100);
        for _ in 0..COLD_READ_BATCHES {
            send(&client, "cold", 0, &mut messages).await;
        }
        client.flush_unsaved_buffer(&stream, &id("cold"), 0, true).await.unwrap();
        broker.kill_and_restart();
    }
    let mut clients = Vec::new();
    let probers = [broker.client().await, broker.client().await];
    for _ in 0..load.producers {
        clients.push(broker.client().await);
    }
    let cpu_before = cpu_seconds(broker.pid());
    let began = Instant::now();
    let first = device_write_count();
    let times = RunSchedule { start: began, midpoint: began + time / 2, end: began + time };
    let producers: JoinSet<_> = (0..)
        .zip(clients)
        .map(|(number, client)| produce_and_count_sends(client, number, load, times))
        .collect();
    let probes = load.has_latency_probes.then(|| tokio::spawn(run_latency_probes(probers, times)));
    sleep_until(times.midpoint.into()).await;
    let half = device_write_count();
    sleep_until(times.end.into()).await;
    let second_half_writes = device_write_count() - half;
    let per_second = 2.0 * second_half_writes / time.as_secs_f64();
    let mut sends = 0;
    let mut latencies = Latencies::new();
    let mut flushes = JoinSet::new();
    for (number, (client, count, own)) in (0..).zip(producers.join_all().await) {
        sends += u64::from(count);
        latencies.add(own);
        flushes.spawn(async move {
            for partition in (number..load.partitions).step_by(load.producers as usize) {
                client.flush_unsaved_buffer(&id("s"), &id("bulk"), partition, true).await.unwrap();
            }
        });
    }
    flushes.join_all().await;
    let seconds = began.elapsed().as_secs_f64();
    let messages = sends * u64::from(load.messages_per_batch);
    let megabytes = messages as f64 * PAYLOAD_BYTES as f64 / 1e6;
    let rate = megabytes / seconds;
    let per_megabyte = (device_write_count() - first) / megabytes;
    let cpu_per_gigabyte = 1e3 * (cpu_seconds(broker.pid()) - cpu_before) / megabytes;
    let sends_per_write = latencies.second_half.len() as f64 / second_half_writes;
    let stored = broker.client().await.get_topic(&stream, &id("bulk")).await.unwrap().unwrap();
    assert_eq!(stored.messages_count, messages);
    let probe_report = match probes {
        Some(probes) => probes.await.unwrap(),
        None => String::new(),
    };
    format!(
        "{rate:6.1} MB/s {cpu_per_gigabyte:6.2} CPU s/GB {per_megabyte:5.0} writes/MB \
         {per_second:6.0} writes/s {sends_per_write:6.1} sends/write  send {latencies}{probe_report}"
    )
}

async fn send(client: &IggyClient, topic: &str, partition: u32, messages: &mut [IggyMessage]) {
    let to = Partitioning::partition_id(partition);
    client.send_messages(&id("s"), &id(topic), &to, messages).await.unwrap();
}

/// Sends to all partitions in turn. Returns the client, the number of sends and their latencies.
async fn produce_and_count_sends(
    client: IggyClient,
    number: u32,
    load: DiskWorkload,
    times: RunSchedule,
) -> (IggyClient, u32, Latencies) {
    let mut messages = workload::batch_for_client(number as usize, load.messages_per_batch);
    let mut sends = 0;
    let mut latencies = Latencies::new();
    while Instant::now() < times.end {
        let due =
            |rate| times.start + Duration::from_secs(1) * (sends * load.producers + number) / rate;
        if let Some(due) = load.sends_per_second.map(due).filter(|due| *due > Instant::now()) {
            sleep_until(due.into()).await;
        }
        let partition = (number * load.partitions / load.producers + sends) % load.partitions;
        times.time_request(&mut latencies, send(&client, "bulk", partition, &mut messages)).await;
        sends += 1;
    }
    (client, sends, latencies)
}

async fn run_latency_probes([sender, poller]: [IggyClient; 2], times: RunSchedule) -> String {
    let [mut sends, mut polls] = [(); 2].map(|()| Latencies::new());
    let mut message = workload::batch_for_client(0, 1);
    let consumer = Consumer::new(id("me"));
    sleep_until(times.midpoint.into()).await;
    for batch in (0..COLD_READ_BATCHES).rev().take_while(|_| Instant::now() < times.end) {
        let poll = async {
            let stream = id("s");
            let topic = id("cold");
            let from = PollingStrategy::offset(100 * batch);
            let polled =
                poller.poll_messages(&stream, &topic, Some(0), &consumer, &from, 1, false).await;
            assert_eq!(polled.unwrap().messages.len(), 1);
        };
        tokio::join!(
            times.time_request(&mut sends, send(&sender, "durable", 0, &mut message)),
            times.time_request(&mut polls, poll)
        );
        sleep(LATENCY_PROBE_INTERVAL).await;
    }
    format!("; durable send {sends}; cold poll {polls}")
}

/// Returns the number of writes that the data directory's block device has completed.
fn device_write_count() -> f64 {
    let device = std::fs::metadata(test_data_parent_dir()).unwrap().dev();
    let major = (device >> 8) & 0xfff;
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"));
    stat.expect("CORELOG_TEST_DIR is on a block device")
        .split_whitespace()
        .nth(4)
        .unwrap()
        .parse()
        .unwrap()
}
