//! One cluster from its start to its comparison. A campaign has several, which bounds its disk.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::{Endpoint, Node, PASSWORD, USER, wait_for};
use corelog_io::sim::Rng;
use iggy::prelude::*;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::churn::{self, Model};
use crate::fault::Fault;
use crate::operator::Retention;
use crate::random::RngExt;
use crate::rig::{Condition, Rig, SNAPSHOT_RECEIVED, SNAPSHOT_STARTED, SUSPECT};
use crate::session::{self, EXPIRING, HELD, RECOVER_MAX, Session, Shared, Temper};
use crate::{Args, audit, disk, logs, traffic};

/// After healing, some producer must get an acknowledgement within this time.
const RESUME_MAX: Duration = Duration::from_secs(30);

/// Longer than auto-commits are held back.
const QUIET: Duration = Duration::from_millis(1500);

pub struct Round<'a> {
    pub args: &'a Args,
    pub seed: u64,
    pub directory: &'a Path,
    pub shared: Arc<Shared>,
    pub runtime: Runtime,
}

impl Round<'_> {
    /// Runs the episodes. Violations that leave the cluster working are in `shared`.
    pub fn run(&self, episodes: &[Vec<Fault>], random: &mut Rng) -> Result<(), String> {
        let runtime = self.runtime.handle().clone();
        let mut rig = Rig::new(self.args, self.seed, self.directory, self.shared.clone(), runtime)?;
        let endpoint = rig.cluster.endpoint(0);
        let token = self.finish("creating the topics", async {
            let client = endpoint.login(USER, PASSWORD).await?;
            traffic::create(&client).await?;
            client.create_stream(churn::STREAM).await?;
            client.create_personal_access_token("faults", IggyExpiry::NeverExpire).await
        })?;
        self.shared.token.get_or_init(|| token.token.to_string());
        rig.operator.hold()?;
        // The first faults find sealed and evicted segments.
        for _ in 0..30 {
            rig.operator.send(0, true)?;
        }
        rig.set_retention(Retention::Short)?;
        let (clients, churn) = self.start_clients(&rig, random);
        self.shared.all_progress()?;
        for episode in episodes {
            self.episode(&mut rig, episode, &mut random.fork())?;
            if self.args.ends_with(&self.shared.violations.lock().unwrap()) {
                return Ok(());
            }
        }
        rig.note("end of the faults");
        rig.set_retention(Retention::Long)?;
        rig.operator.check_starts()?;
        self.shared.all_progress()?;
        self.shared.is_ending.store(true, Ordering::Relaxed);
        for client in clients {
            self.finish("a client", client)?;
        }
        let model = self.finish("the churn", churn)?;
        let (started, received) = (rig.events(SNAPSHOT_STARTED), rig.events(SNAPSHOT_RECEIVED));
        self.shared.count("snapshots received", received);
        self.shared.count("snapshots interrupted", started - received);
        self.shared.count("starts as a suspect", rig.events(SUSPECT));
        self.compare(&mut rig, &model)
    }

    fn start_clients(
        &self,
        rig: &Rig,
        seeds: &mut Rng,
    ) -> (Vec<JoinHandle<()>>, JoinHandle<Model>) {
        use Temper::{Hasty, Patient};
        let mut session = |name: &str, temper| {
            let endpoints = rig.all().into_iter().map(|node| rig.cluster.endpoint(node)).collect();
            self.shared.progress.lock().unwrap().insert(name.to_owned(), Instant::now());
            Session::new(name.to_owned(), temper, endpoints, self.shared.clone(), seeds.fork())
        };
        let runtime = &self.runtime;
        let clients = vec![
            runtime.spawn(traffic::produce(session("producer 0", Patient))),
            runtime.spawn(traffic::produce(session("producer 1", Patient))),
            runtime.spawn(traffic::produce(session("producer 2", Hasty))),
            runtime.spawn(traffic::produce(session("producer 3", Hasty))),
            runtime.spawn(traffic::follow(session("poller 0", Patient), vec![0, 3])),
            runtime.spawn(traffic::follow(session("poller 1", Hasty), vec![1, 2, 4, HELD])),
            runtime.spawn(traffic::consume_alone(session("plain consumer", Patient), 3)),
            runtime.spawn(traffic::consume(session("member 0", Patient), "persisted")),
            runtime.spawn(traffic::consume(session("member 1", Hasty), "persisted")),
        ];
        (clients, runtime.spawn(churn::run(session("churn", Hasty))))
    }

    fn episode(&self, rig: &mut Rig, faults: &[Fault], random: &mut Rng) -> Result<(), String> {
        for fault in faults {
            fault.inject(rig, random)?;
            self.shared.count(&format!("faults: {fault:?}"), 1);
        }
        // The others are healed at once, which may be in the middle of an election.
        if random.once_in(2) && rig.has_one_faulty_node() {
            rig.check_service()?;
        }
        rig.heal(random)?;
        let healed = Instant::now();
        let resumed = wait_for("an acknowledged send after healing", RESUME_MAX, || {
            let progress = self.shared.progress.lock().unwrap();
            progress.iter().find(|(name, at)| name.starts_with("producer") && **at > healed)?;
            Some(())
        });
        rig.cluster.nodes.iter_mut().try_for_each(Node::alive)?;
        resumed?;
        let took = healed.elapsed();
        rig.note(&format!("  writes resumed after {took:.1?}"));
        self.shared.count(&format!("writes resumed within {:2} s", took.as_secs() + 1), 1);
        if let Some(backup) = rig.backup.take() {
            backup.finish(faults.len() > 1, &self.shared)?;
        }
        rig.operator.check_starts()?;
        rig.check_logs()?;
        // Lets the other clients return, and new data arrive for the next fault to meet.
        sleep(random.millis(100..700));
        Ok(())
    }

    /// Audits the cluster, stops it, and compares each node's files and catalog with the others'.
    fn compare(&self, rig: &mut Rig, model: &Model) -> Result<(), String> {
        let audit = |endpoint: &Endpoint, place: &str| {
            let what = format!("the audit of {place}");
            self.finish(&what, audit::audit(endpoint, place, &self.shared, model))
        };
        sleep(QUIET);
        let expected = audit(&rig.cluster.endpoint(rig.cluster.ready()?), "the cluster")?;
        rig.cluster.level()?;
        rig.halt(&rig.all(), Condition::Stopping)?;
        rig.check_logs()?;
        // These hold the evicted segments too, and open as single nodes.
        let mut copies = Vec::new();
        for node in rig.all() {
            let copy = Node::new(&self.args.broker, self.directory, &format!("copy-{node}"));
            std::fs::create_dir_all(&copy.data).unwrap();
            disk::run(rig.command(node).args(["--self-contained", "--backup"]).arg(&copy.data))?;
            copies.push(copy);
        }
        let start = |at| (session::directory(at), self.shared.ledger(at).bounds().start);
        let starts = [HELD, EXPIRING].map(start);
        self.shared.count("messages deleted by retention", starts.iter().map(|it| it.1).sum());
        let stores: Vec<_> = copies.iter().map(|copy| copy.data.as_path()).collect();
        self.shared.count("log bytes equal on all nodes", logs::compare(&stores, &starts.into())?);
        for (node, mut copy) in copies.into_iter().enumerate() {
            copy.spawn(&[]);
            copy.listening()?;
            let endpoint = Endpoint { address: copy.client.address(), ca: None };
            let found = audit(&endpoint, &format!("node {node}"))?;
            if found != expected {
                let only = |these: &[String], those: &[String]| -> Vec<String> {
                    these.iter().filter(|line| !those.contains(line)).cloned().collect()
                };
                let (has, lacks) = (only(&found, &expected), only(&expected, &found));
                return Err(format!("node {node}'s catalog has {has:?} instead of {lacks:?}"));
            }
        }
        Ok(())
    }

    fn finish<T, E: std::fmt::Display>(
        &self,
        what: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, String> {
        match self.runtime.block_on(async { tokio::time::timeout(2 * RECOVER_MAX, work).await }) {
            Ok(result) => result.map_err(|error| format!("{what} failed: {error}")),
            Err(_) => Err(format!("{what} hangs")),
        }
    }
}
