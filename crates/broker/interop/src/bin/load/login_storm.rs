//! A login storm: after a restart, many clients with the same credentials connect at once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_interop::{Broker, PASSWORD, Transport, USER, cpu_seconds, memory_usage};
use iggy::prelude::*;
use tokio::time::timeout_at;

use crate::Args;
use crate::clients::start_broker;

/// The SDK's deadline for a request. Here it covers connecting as well.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Prints a row for each round and transport. Returns whether every client logged in.
pub async fn run_storms_and_check_all_logged_in(args: &Args) -> bool {
    println!("| transport | logged in | median s | slowest s | CPU s | clients' | most RSS MB |");
    println!("|{}", " --- |".repeat(7));
    let mut is_complete = true;
    for _ in 0..args.rounds {
        for (name, transport) in [("TCP", Transport::Tcp), ("TLS", Transport::Tls)] {
            let mut broker = start_broker(&args.broker_program, transport, args);
            broker.kill_and_restart();
            is_complete &=
                measure_and_check_all_logged_in(name, &broker, args.login_storm_clients).await;
        }
    }
    is_complete
}

async fn measure_and_check_all_logged_in(name: &str, broker: &Broker, count: usize) -> bool {
    let build = |_| broker.endpoint().builder().build().unwrap();
    let clients: Vec<IggyClient> = (0..count).map(build).collect();
    let cpu = || (cpu_seconds(broker.pid()), cpu_seconds(std::process::id()));
    let before = cpu();
    let begin = Instant::now();
    let tasks: Vec<_> =
        clients.into_iter().map(|client| tokio::spawn(log_in(client, begin))).collect();
    // Every connection stays open until the last client is done.
    let mut clients = Vec::new();
    let mut seconds = Vec::new();
    let mut failures = BTreeMap::<String, usize>::new();
    for task in tasks {
        let (client, outcome) = task.await.unwrap();
        clients.push(client);
        match outcome {
            Ok(time) => seconds.push(time.as_secs_f64()),
            Err(why) => *failures.entry(why).or_default() += 1,
        }
    }
    let after = cpu();
    seconds.sort_by(f64::total_cmp);
    println!(
        "| {name} | {} of {count} | {:.2} | {:.2} | {:.2} | {:.2} | {:.0} |",
        seconds.len(),
        seconds.get(seconds.len() / 2).unwrap_or(&f64::NAN),
        seconds.last().unwrap_or(&f64::NAN),
        after.0 - before.0,
        after.1 - before.1,
        memory_usage(broker.pid()).peak_resident_bytes as f64 / 1e6,
    );
    for (why, count) in &failures {
        eprintln!("{name}: {count} clients failed: {why}");
    }
    for client in clients {
        // Otherwise the client's heartbeat would try to reconnect during later rounds.
        let _ = client.shutdown().await;
    }
    failures.is_empty()
}

/// Returns the client, and either the time from `begin` until it was logged in or the error.
async fn log_in(client: IggyClient, begin: Instant) -> (IggyClient, Result<Duration, String>) {
    let attempt = async {
        client.connect().await?;
        client.login_user(USER, PASSWORD).await
    };
    let outcome = match timeout_at((begin + LOGIN_TIMEOUT).into(), attempt).await {
        Ok(Ok(_)) => Ok(begin.elapsed()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("not logged in after {LOGIN_TIMEOUT:?}")),
    };
    (client, outcome)
}
