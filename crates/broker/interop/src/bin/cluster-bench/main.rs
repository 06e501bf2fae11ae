//! Measures the cost of replication: throughput compared with three independent durable brokers on
//! the same machine, device bytes per payload byte, and the failover time.

mod failover;
mod throughput;

use corelog_interop::{id, program_path_from_env, test_data_parent_dir};
use iggy::prelude::*;
use tempfile::TempDir;
use throughput::Workload;

const USAGE: &str = "\
Usage: cluster-bench [OPTIONS], with CORELOG_BROKER as scripts/cluster-bench.sh sets it
  --rounds N     pairs of runs for each batch size; their medians are reported [5]
  --producers N  producers of each broker or cluster, each with a partition [4]
  --large N      batches of 1 MiB in a run; 0 leaves them out [1000]
  --small N      batches of 1 KiB in a run; 0 leaves them out [10000]
  --kills N      kills of the leader [5]
  --shards N     shards of each broker [1]";

/// The command-line arguments.
struct Args {
    broker_executable: String,
    rounds: u32,
    producers: u32,
    large_batch_count: u32,
    small_batch_count: u32,
    leader_kills: u32,
    shards: u32,
}

#[tokio::main]
async fn main() {
    let Some(args) = parse_args() else {
        eprintln!("{USAGE}");
        std::process::exit(2);
    };
    if args.large_batch_count > 0 {
        let workload = Workload {
            total_batches: args.large_batch_count,
            messages_per_batch: 16,
            payload_bytes: 64 << 10,
        };
        println!("Batches of 1 MiB. Goals: a ratio of 70 %, and under 1.2 device bytes per byte.");
        throughput::compare_cluster_with_single_brokers(&args, workload).await;
    }
    if args.small_batch_count > 0 {
        let workload = Workload {
            total_batches: args.small_batch_count,
            messages_per_batch: 1,
            payload_bytes: 1 << 10,
        };
        println!("Batches of 1 KiB, for information.");
        throughput::compare_cluster_with_single_brokers(&args, workload).await;
    }
    if args.leader_kills > 0 {
        println!("From SIGKILL of the leader to an acknowledged write. Goal: 5 s.");
        failover::measure_failover_times(&args).await;
    }
}

fn parse_args() -> Option<Args> {
    let broker = String::new();
    let mut args = Args {
        broker_executable: broker,
        rounds: 5,
        producers: 4,
        large_batch_count: 1000,
        small_batch_count: 10_000,
        leader_kills: 5,
        shards: 1,
    };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let (field, least) = match word.as_str() {
            "--rounds" => (&mut args.rounds, 1),
            "--producers" => (&mut args.producers, 1),
            "--large" => (&mut args.large_batch_count, 0),
            "--small" => (&mut args.small_batch_count, 0),
            "--kills" => (&mut args.leader_kills, 0),
            "--shards" => (&mut args.shards, 1),
            _ => return None,
        };
        *field = words.next()?.parse().ok().filter(|&value| value >= least)?;
    }
    Some(Args { broker_executable: program_path_from_env("CORELOG_BROKER"), ..args })
}

fn create_temp_dir() -> TempDir {
    tempfile::tempdir_in(test_data_parent_dir()).unwrap()
}

/// Creates the durable topic that [`send`] writes to.
async fn create_topic(client: &IggyClient, partitions: u32) {
    let options = TopicCreateOptions {
        partitions_count: Some(partitions),
        durability: Durability::Persisted,
        ..TopicCreateOptions::default()
    };
    client.create_stream("bench").await.unwrap();
    client.create_topic(&id("bench"), "bench", &options).await.unwrap();
}

async fn send(client: &IggyClient, to: u32, batch: &mut [IggyMessage]) -> Result<(), IggyError> {
    let to = Partitioning::partition_id(to);
    client.send_messages(&id("bench"), &id("bench"), &to, batch).await.map(drop)
}

/// Formats the median, followed by the range.
fn format_median_and_range(values: impl IntoIterator<Item = f64>, digits: usize) -> String {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    let median = values[last / 2].midpoint(values[last.div_ceil(2)]);
    format!("{median:.digits$} ({:.digits$} to {:.digits$})", values[0], values[last])
}
