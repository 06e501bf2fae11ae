//! Compares a cluster's throughput with that of three independent brokers that each receive the
//! same batches concurrently.

use std::time::{Duration, Instant};

use corelog_interop::{Cluster, Endpoint, Node, Transport, device_written_bytes};
use iggy::prelude::*;
use tokio::task::JoinSet;

use crate::{Args, create_temp_dir, create_topic, format_median_and_range, send};

/// The workload that each node stores in one run.
#[derive(Clone, Copy)]
pub struct Workload {
    pub total_batches: u32,
    pub messages_per_batch: usize,
    pub payload_bytes: usize,
}

/// The measurements of one run.
struct RunResult {
    /// The payload throughput of each node, in MB/s.
    megabytes_per_second: f64,
    /// Device bytes written per payload byte on each node, in ascending order.
    write_amplification_per_node: Vec<f64>,
}

/// Measures independent brokers and a cluster in alternating order, and prints the results.
pub async fn compare_cluster_with_single_brokers(args: &Args, workload: Workload) {
    let mut pairs = Vec::new();
    for round in 0..args.rounds {
        let (single, cluster) = if round % 2 == 0 {
            (measure_single_brokers(args, workload).await, measure_cluster(args, workload).await)
        } else {
            let cluster = measure_cluster(args, workload).await;
            (measure_single_brokers(args, workload).await, cluster)
        };
        println!(
            "  round {round}: singles {:.1} MB/s, cluster {:.1}",
            single.megabytes_per_second, cluster.megabytes_per_second
        );
        pairs.push((single, cluster));
    }
    let line = |name: &str, digits, of: &dyn Fn(&RunResult, &RunResult) -> f64| {
        println!(
            "  {name:44}{}",
            format_median_and_range(pairs.iter().map(|(s, c)| of(s, c)), digits)
        );
    };
    line("single brokers, MB/s each", 1, &|single, _| single.megabytes_per_second);
    line("cluster, MB/s", 1, &|_, cluster| cluster.megabytes_per_second);
    line("ratio, %", 0, &|single, cluster| {
        100.0 * cluster.megabytes_per_second / single.megabytes_per_second
    });
    line("device bytes per byte, single broker", 3, &|single, _| {
        single.write_amplification_per_node[1]
    });
    for (rank, name) in ["lowest", "middle", "highest"].into_iter().enumerate() {
        line(&format!("device bytes per byte, {name} node"), 3, &|_, c| {
            c.write_amplification_per_node[rank]
        });
    }
}

async fn measure_single_brokers(args: &Args, workload: Workload) -> RunResult {
    let directory = create_temp_dir();
    let mut nodes =
        ["a", "b", "c"].map(|name| Node::new(&args.broker_executable, directory.path(), name));
    nodes.iter_mut().for_each(|node| node.spawn(&["--shards", &args.shards.to_string()]));
    nodes.iter_mut().try_for_each(Node::await_listening).unwrap();
    let endpoints =
        nodes.each_ref().map(|n| Endpoint { address: n.client_port.address(), ca: None });
    measure_workload(args, workload, &nodes, &endpoints, || ()).await
}

async fn measure_cluster(args: &Args, workload: Workload) -> RunResult {
    let directory = create_temp_dir();
    let mut cluster = Cluster::new(&args.broker_executable, directory.path(), Transport::Tcp);
    cluster.start_and_form(&["--shards", &args.shards.to_string()]).unwrap();
    let leader = cluster.endpoint(cluster.await_ready_leader().unwrap());
    // The measurement lasts until the slower follower has caught up.
    measure_workload(args, workload, &cluster.nodes, &[leader], || {
        _ = cluster.await_caught_up().unwrap()
    })
    .await
}

async fn measure_workload(
    args: &Args,
    workload: Workload,
    nodes: &[Node],
    endpoints: &[Endpoint],
    wait_for_replication: impl Fn(),
) -> RunResult {
    let mut producers = Vec::new();
    for endpoint in endpoints {
        create_topic(&endpoint.root_client().await, args.producers).await;
        for partition in 0..args.producers {
            let client = endpoint.root_client().await;
            let mut batch = batch(workload);
            // Send one batch first, so that opening the partition is not part of the measurement.
            send(&client, partition, &mut batch).await.unwrap();
            producers.push((client, partition, batch));
        }
    }
    wait_for_replication();
    let device_bytes = || nodes.iter().map(|node| device_written_bytes(node.pid().unwrap()));
    let before: Vec<u64> = device_bytes().collect();
    let each = workload.total_batches.div_ceil(args.producers);
    let begin = Instant::now();
    let mut tasks = JoinSet::new();
    for (client, partition, mut batch) in producers {
        tasks.spawn(async move {
            for _ in 0..each {
                send(&client, partition, &mut batch).await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    wait_for_replication();
    let seconds = begin.elapsed().as_secs_f64();
    // Wait for background disk writes after the last acknowledgement, so that the write
    // amplification includes them.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let bytes = f64::from(each * args.producers)
        * (workload.messages_per_batch * workload.payload_bytes) as f64;
    let mut device_bytes: Vec<f64> =
        device_bytes().zip(before).map(|(after, before)| (after - before) as f64 / bytes).collect();
    device_bytes.sort_by(f64::total_cmp);
    RunResult {
        megabytes_per_second: bytes / seconds / 1e6,
        write_amplification_per_node: device_bytes,
    }
}

fn batch(workload: Workload) -> Vec<IggyMessage> {
    let payload: Vec<u8> = (0..workload.payload_bytes).map(|at| (at % 251) as u8).collect();
    let message = |_| IggyMessage::builder().payload(payload.clone().into()).build().unwrap();
    (0..workload.messages_per_batch).map(message).collect()
}
