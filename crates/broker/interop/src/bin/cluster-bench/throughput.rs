//! The same batches to a cluster, and to each of three single brokers at once.

use std::time::{Duration, Instant};

use corelog_interop::{Cluster, Endpoint, Node, Transport, device_written_bytes};
use iggy::prelude::*;
use tokio::task::JoinSet;

use crate::{Args, create_topic, directory, send, summary};

/// What each node takes in a run.
#[derive(Clone, Copy)]
pub struct Shape {
    pub batches: u32,
    pub messages: usize,
    pub payload: usize,
}

/// What a run measured.
struct Run {
    /// Payload that each node took, MB/s.
    speed: f64,
    /// Device bytes per payload byte, from the node with the fewest to the one with the most.
    written: Vec<f64>,
}

/// Runs pairs, in alternating order, and prints them.
pub async fn compare(args: &Args, shape: Shape) {
    let mut pairs = Vec::new();
    for round in 0..args.rounds {
        let (single, cluster) = if round % 2 == 0 {
            (singles(args, shape).await, cluster(args, shape).await)
        } else {
            let cluster = cluster(args, shape).await;
            (singles(args, shape).await, cluster)
        };
        println!("  round {round}: singles {:.1} MB/s, cluster {:.1}", single.speed, cluster.speed);
        pairs.push((single, cluster));
    }
    let line = |name: &str, digits, of: &dyn Fn(&Run, &Run) -> f64| {
        println!("  {name:44}{}", summary(pairs.iter().map(|(s, c)| of(s, c)), digits));
    };
    line("single brokers, MB/s each", 1, &|single, _| single.speed);
    line("cluster, MB/s", 1, &|_, cluster| cluster.speed);
    line("ratio, %", 0, &|single, cluster| 100.0 * cluster.speed / single.speed);
    line("device bytes per byte, single broker", 3, &|single, _| single.written[1]);
    for (rank, name) in ["lowest", "middle", "highest"].into_iter().enumerate() {
        line(&format!("device bytes per byte, {name} node"), 3, &|_, c| c.written[rank]);
    }
}

async fn singles(args: &Args, shape: Shape) -> Run {
    let directory = directory();
    let mut nodes = ["a", "b", "c"].map(|name| Node::new(&args.broker, directory.path(), name));
    nodes.iter_mut().for_each(|node| node.spawn(&["--shards", &args.shards.to_string()]));
    nodes.iter_mut().try_for_each(Node::listening).unwrap();
    let endpoints = nodes.each_ref().map(|n| Endpoint { address: n.client.address(), ca: None });
    run(args, shape, &nodes, &endpoints, || ()).await
}

async fn cluster(args: &Args, shape: Shape) -> Run {
    let directory = directory();
    let mut cluster = Cluster::new(&args.broker, directory.path(), Transport::Tcp);
    cluster.form(&["--shards", &args.shards.to_string()]).unwrap();
    let leader = cluster.endpoint(cluster.ready().unwrap());
    // The clock runs until the slower follower has everything too.
    run(args, shape, &cluster.nodes, &[leader], || _ = cluster.level().unwrap()).await
}

async fn run(
    args: &Args,
    shape: Shape,
    nodes: &[Node],
    endpoints: &[Endpoint],
    settle: impl Fn(),
) -> Run {
    let mut producers = Vec::new();
    for endpoint in endpoints {
        create_topic(&endpoint.root().await, args.producers).await;
        for partition in 0..args.producers {
            let (client, mut batch) = (endpoint.root().await, batch(shape));
            // Opens the partition.
            send(&client, partition, &mut batch).await.unwrap();
            producers.push((client, partition, batch));
        }
    }
    settle();
    let written = || nodes.iter().map(|node| device_written_bytes(node.pid().unwrap()));
    let before: Vec<u64> = written().collect();
    let each = shape.batches.div_ceil(args.producers);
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
    settle();
    let seconds = begin.elapsed().as_secs_f64();
    // Writes that follow the acknowledgements count as well.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let bytes = f64::from(each * args.producers) * (shape.messages * shape.payload) as f64;
    let mut written: Vec<f64> =
        written().zip(before).map(|(after, before)| (after - before) as f64 / bytes).collect();
    written.sort_by(f64::total_cmp);
    Run { speed: bytes / seconds / 1e6, written }
}

fn batch(shape: Shape) -> Vec<IggyMessage> {
    let payload: Vec<u8> = (0..shape.payload).map(|at| (at % 251) as u8).collect();
    let message = |_| IggyMessage::builder().payload(payload.clone().into()).build().unwrap();
    (0..shape.messages).map(message).collect()
}
