//! A load generator that runs the SDK's producers and consumers against its own broker process,
//! with the workloads that the reference server is measured with.
//!
//! Each run also measures two baselines over loopback: an echo server that exchanges frames of the
//! same size, and the same clients against a no-op server, which shows the clients' own limit.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `workload` | the workloads, and the messages, whose content is derived from their offset |
//! | `clients` | the SDK's clients, and the checks of their replies |
//! | `measurement` | the warm-up, the measurement window, and both sides' resource usage |
//! | `baseline` | the echo server and the no-op server, each a separate process |
//! | `login_storm` | an alternative mode: many logins at once after a restart |
//! | `disk` | an alternative mode: workloads for a disk with few IOPS |
//! | `report` | medians of the rounds, as a table and as JSON |

mod baseline;
mod clients;
mod disk;
mod report;
mod workload;
mod login_storm;
mod measurement;

use std::time::Duration;

use corelog_interop::{Transport, program};
use report::Row;
use workload::{SHAPES, Shape};

const USAGE: &str = "\
Usage: load [OPTIONS], with CORELOG_BROKER as scripts/load.sh sets it
  --rounds N     rounds, each of all shapes; the table has their medians [3]
  --gigabytes N  what a shape moves at most in a round, behind its warm-up [1]
  --seconds N    and how long it goes on at most [4]
  --shape NAME   only this one; may be repeated
  --shards N     shards of the broker [2]
  --cache SIZE   read cache per shard [the broker's default]
  --broker-only  without the echo and the server that does nothing
  --tls          each shape also over TLS, with the ratio to plain TCP
  --other FILE   each shape also against this broker program on plain TCP, with the ratio
  --json FILE    every round
  --disk         instead of the shapes: loads for the slow disk that holds CORELOG_TEST_DIR
  --storm        instead of the shapes: clients log in at once after a restart, on TCP and TLS
  --clients N    clients of --storm [2000]";

/// The command-line arguments.
struct Args {
    broker: String,
    rounds: usize,
    limit: measurement::WindowLimit,
    shapes: Vec<String>,
    shards: usize,
    cache: Option<String>,
    is_broker_only: bool,
    has_tls: bool,
    other: Option<String>,
    json: Option<String>,
    is_disk: bool,
    is_storm: bool,
    clients: usize,
}

/// The server that a workload is run against.
#[derive(Clone, Copy)]
enum Server<'a> {
    Broker,
    Echo,
    NoOp,
    Tls,
    Other(&'a str),
}

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if words.first().is_some_and(|word| word == baseline::SERVE) {
        return baseline::serve(&words[1..]);
    }
    let args = parse(words).unwrap_or_else(|why| {
        eprintln!("load: {why}\n{USAGE}");
        std::process::exit(2);
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    if args.is_disk {
        runtime.block_on(disk::run(&args));
    } else if !args.is_storm {
        runtime.block_on(run(&args));
    } else if !runtime.block_on(login_storm::run(&args)) {
        std::process::exit(1);
    }
}

async fn run(args: &Args) {
    let is_selected = |shape: &&Shape| {
        args.shapes.is_empty() || args.shapes.iter().any(|name| name == shape.name)
    };
    let shapes: Vec<&Shape> = SHAPES.iter().filter(is_selected).collect();
    let mut rows: Vec<Row> = shapes.iter().map(|shape| Row::new(shape)).collect();
    let mut servers = vec![Server::Broker];
    if !args.is_broker_only {
        servers.extend([Server::Echo, Server::NoOp]);
    }
    servers.extend(args.has_tls.then_some(Server::Tls));
    servers.extend(args.other.as_deref().map(Server::Other));
    for round in 0..args.rounds {
        for (shape, row) in shapes.iter().zip(&mut rows) {
            eprintln!("round {} of {}: {}", round + 1, args.rounds, shape.name);
            // Measure the servers in turn, and rotate which one goes first in each round.
            let broker =
                |program, transport| clients::measure_broker(program, transport, shape, args);
            for turn in 0..servers.len() {
                match servers[(turn + round) % servers.len()] {
                    Server::Broker => row.broker.push(broker(&args.broker, Transport::Tcp).await),
                    Server::Echo => row.echo.push(baseline::echo(shape, &args.limit).await),
                    Server::NoOp => row.no_op.push(clients::measure_no_op(shape, args).await),
                    Server::Tls => row.tls.push(broker(&args.broker, Transport::Tls).await),
                    Server::Other(other) => row.other.push(broker(other, Transport::Tcp).await),
                }
            }
        }
    }
    report::print(&rows);
    if args.has_tls {
        report::compare(&rows, ["TLS", "TCP"], |row| [&row.tls, &row.broker]);
    }
    if args.other.is_some() {
        report::compare(&rows, ["broker", "other"], |row| [&row.broker, &row.other]);
    }
    if let Some(path) = &args.json {
        std::fs::write(path, report::json(&rows)).unwrap();
    }
}

fn parse(words: Vec<String>) -> Result<Args, String> {
    let mut args = Args {
        broker: program("CORELOG_BROKER"),
        rounds: 3,
        limit: measurement::WindowLimit { bytes: 1_000_000_000, time: Duration::from_secs(4) },
        shapes: Vec::new(),
        shards: 2,
        cache: None,
        is_broker_only: false,
        has_tls: false,
        other: None,
        json: None,
        is_disk: false,
        is_storm: false,
        clients: 2000,
    };
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let switch = match &*word {
            "--broker-only" => Some(&mut args.is_broker_only),
            "--tls" => Some(&mut args.has_tls),
            "--disk" => Some(&mut args.is_disk),
            "--storm" => Some(&mut args.is_storm),
            _ => None,
        };
        if let Some(switch) = switch {
            *switch = true;
            continue;
        }
        let value = words.next().ok_or_else(|| format!("{word}: unknown, or without a value"))?;
        let number = || value.parse::<f64>().map_err(|error| format!("{word} {value}: {error}"));
        match &*word {
            "--rounds" => args.rounds = number()? as usize,
            "--gigabytes" => args.limit.bytes = (number()? * 1e9) as u64,
            "--seconds" => args.limit.time = Duration::from_secs_f64(number()?),
            "--shards" => args.shards = number()? as usize,
            "--cache" => args.cache = Some(value),
            "--shape" => args.shapes.push(value),
            "--other" => args.other = Some(value),
            "--clients" => args.clients = number()? as usize,
            "--json" => args.json = Some(value),
            _ => return Err(format!("{word}: unknown")),
        }
    }
    Ok(args)
}
