//! The time from a kill of the leader to the next acknowledged write.

use std::time::{Duration, Instant};

use corelog_interop::{Cluster, Endpoint, PASSWORD, Transport, USER, messages};
use iggy::prelude::*;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{Args, create_temp_dir, create_topic, format_median_and_range, send};

/// Repeatedly kills the leader, and prints the failover times.
pub async fn measure_failover_times(args: &Args) {
    let directory = create_temp_dir();
    let shards = args.shards.to_string();
    let mut cluster = Cluster::new(&args.broker_executable, directory.path(), Transport::Tcp);
    cluster.start_and_form(&["--shards", &shards]).unwrap();
    create_topic(&cluster.endpoint(0).root_client().await, 1).await;
    let mut times = Vec::new();
    for kill in 0..args.leader_kills {
        let leader = cluster.await_ready_leader().unwrap();
        let client = cluster.endpoint(leader).root_client().await;
        // The SDK delays a reconnect during the first 5 s of a connection. Let that time pass, so
        // that it does not add to the measured failover time.
        let connected = Instant::now();
        while connected.elapsed() < Duration::from_secs(5) {
            send_probe_message(&client).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
        let survivors = [1, 2].map(|step| cluster.endpoint((leader + step) % 3));
        let killed = Instant::now();
        cluster.nodes[leader].kill();
        let fresh = async {
            retry_send_on_new_connections(&survivors).await;
            killed.elapsed().as_secs_f64()
        };
        let existing = async {
            while send_probe_message(&client).await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
            killed.elapsed().as_secs_f64()
        };
        let both = timeout(Duration::from_secs(120), async { tokio::join!(fresh, existing) });
        let (fresh, existing) = both.await.expect("no write was acknowledged");
        println!("  kill {kill}: new connection {fresh:.2} s, existing client {existing:.2}");
        times.push((fresh, existing));
        cluster.nodes[leader].spawn(&["--shards", &shards]);
    }
    println!(
        "  {:44}{}",
        "new connection, s",
        format_median_and_range(times.iter().map(|time| time.0), 2)
    );
    println!(
        "  {:44}{}",
        "existing client, s",
        format_median_and_range(times.iter().map(|time| time.1), 2)
    );
}

/// Starts a new attempt every 200 ms until one succeeds, so that no attempt waits for another's
/// retries.
async fn retry_send_on_new_connections(endpoints: &[Endpoint]) {
    let mut attempts = JoinSet::new();
    for endpoint in endpoints.iter().cycle() {
        let endpoint = endpoint.clone();
        attempts
            .spawn(async move { send_probe_message(&endpoint.login(USER, PASSWORD).await?).await });
        let success = async {
            while !matches!(attempts.join_next().await, Some(Ok(Ok(())))) {
                if attempts.is_empty() {
                    std::future::pending::<()>().await;
                }
            }
        };
        if timeout(Duration::from_millis(200), success).await.is_ok() {
            return;
        }
    }
}

async fn send_probe_message(client: &IggyClient) -> Result<(), IggyError> {
    send(client, 0, &mut messages(&["probe"])).await
}
