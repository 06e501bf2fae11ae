//! Repeatedly crashes a broker under load, with the defaults of both the broker and the SDK. No
//! message that was acknowledged or polled and no stored offset may be lost, and no offset may be
//! assigned twice.
//!
//! The seed determines the batches and the number of sends before each crash. Their timing depends
//! on the machine.

mod clients;
mod history;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use corelog_interop::disk::SimulatedDisk;
use corelog_interop::{Broker, Transport, id, program_path_from_env};
use corelog_io::sim::Rng;
use corelog_testkit::sampled_or_all_seeds;
use corelog_testkit::wait::until;
use iggy::prelude::*;
use tokio::task::JoinSet;

use clients::{PARTITIONS, PartitionClient};
use history::History;

/// When a round ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    /// Before or while the journal is created.
    Early,
    WithJournal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Crash {
    Kill,
    /// A kill if the disk cannot lose power.
    PowerCut,
}

/// The kill leaves unsynced data, on which the next round must not rely.
const ROUNDS: [(Moment, Crash); 5] = [
    (Moment::Early, Crash::PowerCut),
    (Moment::WithJournal, Crash::PowerCut),
    (Moment::WithJournal, Crash::Kill),
    (Moment::WithJournal, Crash::PowerCut),
    (Moment::Early, Crash::PowerCut),
];

/// Runs brokers in directories below `parent`, which is on `disk` if there is one.
pub async fn crash_and_verify(parent: &Path, mut disk: Option<&mut SimulatedDisk>) {
    for seed in sampled_or_all_seeds(1, 10) {
        println!("seed {seed}, which CORELOG_TEST_SAMPLE={seed} selects");
        run_rounds(parent, disk.as_deref_mut(), &mut Rng::new(seed)).await;
    }
}

async fn run_rounds(parent: &Path, mut disk: Option<&mut SimulatedDisk>, random: &mut Rng) {
    let program = program_path_from_env("CORELOG_BROKER");
    let mut broker = Broker::start_below(parent, &program, Transport::Tcp, &[]);
    create_topic(&broker.client().await).await;
    let history = Arc::new(Mutex::new(History::new(PARTITIONS)));
    let mut sole_copies = BTreeSet::new();
    for (round, (moment, crash)) in ROUNDS.into_iter().enumerate() {
        let mut clients = start_clients(&broker, &history, round, random).await;
        await_moment(&broker, &history, moment, random);

        let disk = disk.as_deref_mut().filter(|_| crash == Crash::PowerCut);
        {
            // The lock separates the replies from before the crash from those that a disk without
            // power still allows.
            let mut history = history.lock().unwrap();
            history.has_crashed = true;
            if let Some(disk) = &disk {
                disk.cut_power(random);
            }
            broker.kill();
            let crash = if disk.is_some() { "power cut" } else { "kill" };
            println!("round {round}: {crash} after {} sends", history.sends_in_round);
        }
        // The SDK would reconnect to the old port for ever.
        clients.abort_all();
        while let Some(ended) = clients.join_next().await {
            ended.unwrap_or_else(|error| assert!(error.is_cancelled(), "{error}"));
        }
        if let Some(disk) = disk {
            disk.restore_power().unwrap();
        }
        for label in history.lock().unwrap().last_acknowledged_labels() {
            sole_copies.extend(extension_of_sole_copy(&broker.data_dir(), label));
        }

        broker.restart();
        for partition in 0..PARTITIONS {
            PartitionClient::connect(&broker, &history, partition).await.verify_recovery().await;
        }
        history.lock().unwrap().begin_round();
    }
    assert!(
        sole_copies.contains("journal") && sole_copies.contains("log"),
        "journals and segments must each have saved a send, but only these did: {sole_copies:?}"
    );
}

async fn create_topic(client: &IggyClient) {
    client.create_stream("shop").await.unwrap();
    let options =
        TopicCreateOptions { partitions_count: Some(PARTITIONS), ..TopicCreateOptions::default() };
    client.create_topic(&id("shop"), "orders", &options).await.unwrap();
}

/// Starts one producer and one consumer per partition.
async fn start_clients(
    broker: &Broker,
    history: &Arc<Mutex<History>>,
    round: usize,
    random: &mut Rng,
) -> JoinSet<()> {
    // All connect first, so that an early crash finds all of them running.
    let mut pairs = Vec::new();
    for partition in 0..PARTITIONS {
        let producer = PartitionClient::connect(broker, history, partition).await;
        let consumer = PartitionClient::connect(broker, history, partition).await;
        pairs.push((producer, consumer));
    }
    let mut tasks = JoinSet::new();
    for (producer, consumer) in pairs {
        tasks.spawn(producer.produce(round, random.fork()));
        tasks.spawn(consumer.consume(random.fork()));
    }
    tasks
}

/// This may block, because the clients run on other threads.
fn await_moment(broker: &Broker, history: &Mutex<History>, moment: Moment, random: &mut Rng) {
    let progress = || {
        let history = history.lock().expect("no client has failed");
        (history.sends_in_round, history.stored_offsets_in_round)
    };
    let goal = match moment {
        Moment::Early => random.between(10, 150),
        Moment::WithJournal => {
            let observe = || (progress(), broker.log());
            let ((sends, _), _) =
                until("the journal starts", observe, |(_, log)| log.contains("journal_started"));
            sends + random.between(50, 500)
        }
    };
    until("sends and stored offsets", progress, |&(sends, stored)| sends >= goal && stored > 0);
}

/// Returns the extension of the file below `data` that contains `label`, if exactly one does.
fn extension_of_sole_copy(data: &Path, label: &str) -> Option<String> {
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["--recursive", "--files-with-matches", "--fixed-strings", label]);
    let output = grep.arg(data).output().unwrap();
    let paths = String::from_utf8(output.stdout).unwrap();
    let [path] = Vec::from_iter(paths.lines())[..] else { return None };
    Some(Path::new(path).extension()?.to_str()?.to_owned())
}
