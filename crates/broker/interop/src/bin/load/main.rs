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
mod login_storm;
mod measurement;
mod report;
mod workload;

use std::time::Duration;

use corelog_interop::{Transport, program_path_from_env};
use report::WorkloadResults;
use workload::{WORKLOADS, Workload};

const USAGE: &str = "\
Usage: load [OPTIONS], with CORELOG_BROKER as scripts/load.sh sets it
  --rounds N     rounds, each of all shapes; the table has their medians [3]
  --gigabytes N  what a shape moves at most in a round, behind its warm-up [1]
  --seconds N    and how long it goes on at most [4]
  --shape NAME   only this one; may be repeated
  --shards N     shards of the broker [2]
  --cache SIZE   read cache per shard [the broker's default]
  --acknowledge LEVEL
                 appended, written or durable, also for --other [the broker's default]
  --broker-only  without the echo and the server that does nothing
  --tls          each shape also over TLS, with the ratio to plain TCP
  --other FILE   each shape also against this broker program on plain TCP, with the ratio
  --json FILE    every round
  --disk         instead of the shapes: loads for the slow disk that holds CORELOG_TEST_DIR
  --storm        instead of the shapes: clients log in at once after a restart, on TCP and TLS
  --clients N    clients of --storm [2000]";

/// The command-line arguments.
struct Args {
    broker_program: String,
    rounds: usize,
    measurement_limit: measurement::MeasurementLimit,
    workload_names: Vec<String>,
    shards: usize,
    cache_size: Option<String>,
    acknowledgement_level: Option<String>,
    skips_baselines: bool,
    also_measures_tls: bool,
    other_broker_program: Option<String>,
    json_path: Option<String>,
    runs_disk_workloads: bool,
    runs_login_storm: bool,
    login_storm_clients: usize,
}

/// The server that a workload is run against.
#[derive(Clone, Copy)]
enum MeasuredServer<'a> {
    Broker,
    Echo,
    NoOp,
    BrokerOverTls,
    OtherBroker(&'a str),
}

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if words.first().is_some_and(|word| word == baseline::SERVE_FLAG) {
        return baseline::serve(&words[1..]);
    }
    let args = parse_args(words).unwrap_or_else(|why| {
        eprintln!("load: {why}\n{USAGE}");
        std::process::exit(2);
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    if args.runs_disk_workloads {
        runtime.block_on(disk::run_disk_workloads(&args));
    } else if !args.runs_login_storm {
        runtime.block_on(run_workloads(&args));
    } else if !runtime.block_on(login_storm::run_storms_and_check_all_logged_in(&args)) {
        std::process::exit(1);
    }
}

async fn run_workloads(args: &Args) {
    let is_selected = |shape: &&Workload| {
        args.workload_names.is_empty() || args.workload_names.iter().any(|name| name == shape.name)
    };
    let workloads: Vec<&Workload> = WORKLOADS.iter().filter(is_selected).collect();
    let mut rows: Vec<WorkloadResults> =
        workloads.iter().map(|shape| WorkloadResults::new(shape)).collect();
    let mut servers = vec![MeasuredServer::Broker];
    if !args.skips_baselines {
        servers.extend([MeasuredServer::Echo, MeasuredServer::NoOp]);
    }
    servers.extend(args.also_measures_tls.then_some(MeasuredServer::BrokerOverTls));
    servers.extend(args.other_broker_program.as_deref().map(MeasuredServer::OtherBroker));
    for round in 0..args.rounds {
        for (workload, row) in workloads.iter().zip(&mut rows) {
            eprintln!("round {} of {}: {}", round + 1, args.rounds, workload.name);
            // Measure the servers in turn, and rotate which one goes first in each round.
            let broker =
                |program, transport| clients::measure_broker(program, transport, workload, args);
            for turn in 0..servers.len() {
                match servers[(turn + round) % servers.len()] {
                    MeasuredServer::Broker => {
                        row.broker.push(broker(&args.broker_program, Transport::Tcp).await)
                    }
                    MeasuredServer::Echo => row
                        .echo_server
                        .push(baseline::measure_echo(workload, &args.measurement_limit).await),
                    MeasuredServer::NoOp => {
                        row.no_op_server.push(clients::measure_no_op_server(workload, args).await)
                    }
                    MeasuredServer::BrokerOverTls => {
                        row.broker_over_tls.push(broker(&args.broker_program, Transport::Tls).await)
                    }
                    MeasuredServer::OtherBroker(other) => {
                        row.other_broker.push(broker(other, Transport::Tcp).await)
                    }
                }
            }
        }
    }
    report::print_results_table(&rows);
    if args.also_measures_tls {
        report::print_comparison(&rows, ["TLS", "TCP"], |row| [&row.broker_over_tls, &row.broker]);
    }
    if args.other_broker_program.is_some() {
        report::print_comparison(&rows, ["broker", "other"], |row| {
            [&row.broker, &row.other_broker]
        });
    }
    if let Some(path) = &args.json_path {
        std::fs::write(path, report::format_json(&rows)).unwrap();
    }
}

fn parse_args(words: Vec<String>) -> Result<Args, String> {
    let mut args = Args {
        broker_program: program_path_from_env("CORELOG_BROKER"),
        rounds: 3,
        measurement_limit: measurement::MeasurementLimit {
            payload_bytes: 1_000_000_000,
            time: Duration::from_secs(4),
        },
        workload_names: Vec::new(),
        shards: 2,
        cache_size: None,
        acknowledgement_level: None,
        skips_baselines: false,
        also_measures_tls: false,
        other_broker_program: None,
        json_path: None,
        runs_disk_workloads: false,
        runs_login_storm: false,
        login_storm_clients: 2000,
    };
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let switch = match &*word {
            "--broker-only" => Some(&mut args.skips_baselines),
            "--tls" => Some(&mut args.also_measures_tls),
            "--disk" => Some(&mut args.runs_disk_workloads),
            "--storm" => Some(&mut args.runs_login_storm),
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
            "--gigabytes" => args.measurement_limit.payload_bytes = (number()? * 1e9) as u64,
            "--seconds" => args.measurement_limit.time = Duration::from_secs_f64(number()?),
            "--shards" => args.shards = number()? as usize,
            "--cache" => args.cache_size = Some(value),
            "--acknowledge" => args.acknowledgement_level = Some(value),
            "--shape" => args.workload_names.push(value),
            "--other" => args.other_broker_program = Some(value),
            "--clients" => args.login_storm_clients = number()? as usize,
            "--json" => args.json_path = Some(value),
            _ => return Err(format!("{word}: unknown")),
        }
    }
    Ok(args)
}
