//! Many rounds of a running engine on a disk that misbehaves at random times, from a seed.
//!
//! A round is one data directory and some lives of an engine. In each, producers and consumers of
//! every partition go on through trouble and calm, by turns; some openings and some closes are in
//! trouble, too. What is demanded: nothing acknowledged is lost, nothing hangs when the trouble has
//! ended, appends of all levels and polls go on again by themselves or after reopening, nothing
//! panics, and errors say what the system said and what to do.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use corelog::error::PollError;
use corelog::{Client, Engine, PartitionId};
use corelog_io::sim::Rng;

use super::stage::{builder, create_topics, histories, histories_of};
use super::traffic::{Counts, Seen, Traffic, await_drain, read_all};
use super::trouble::{self, Trouble};
use super::{Answer, Disk, Kind};
use crate::damage;
use crate::history::{Crash, History};
use crate::runtime;
use crate::setup::{JournalUse, Setup, journal_content};

/// Calm that is not back so long after the trouble's end never comes.
const PATIENCE: Duration = Duration::from_secs(30);
/// A round takes a few seconds; one that takes so long hangs.
const ROUND_MAX: Duration = Duration::from_secs(240);
/// What an error tells one to do.
const ACTIONS: &[&str] = &["retry", "reopen", "again"];

type Histories = Vec<(PartitionId, History)>;

/// What is to be run.
#[derive(Debug, Clone)]
pub struct Campaign {
    /// Where the disk is mounted (`point`), its files are (`backing`) and what was done in a round is
    /// said (`log`). All is left when a promise was broken, or when the round hangs.
    pub dir: PathBuf,
    /// Seed of the first round; each next one has the next seed.
    pub seed: u64,
    /// Rounds at most.
    pub rounds: u64,
    /// No round begins after this.
    pub until: Option<Instant>,
    /// Use journals, and draw each life's [`Setup`].
    pub journal: bool,
}

/// What a campaign has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Rounds.
    pub rounds: u64,
    /// Times of trouble under a running engine.
    pub troubles: u64,
    /// Those of an opening, and of a close.
    pub at_the_ends: u64,
    /// Operations that a rule was applied to.
    pub hits: u64,
    /// Appends that were acknowledged.
    pub acked: u64,
    /// Appends that were refused: nothing was stored.
    pub refused: u64,
    /// Appends that were answered `Poisoned`.
    pub poisoned: u64,
    /// Partitions that were reopened, and read.
    pub reopened: u64,
    /// Polls that were answered with an error of the device.
    pub poll_errors: u64,
    /// Openings of an engine that were refused, clearly.
    pub unopened: u64,
    /// How much the journals were used.
    pub journal: JournalUse,
    /// The `hits` that were operations on a journal.
    pub journal_hits: u64,
}

/// Why a campaign ended early.
#[derive(Debug, thiserror::Error)]
#[error("{what}\n{log}  rerun this seed (timing will differ): {replay}")]
pub struct Failure {
    replay: String,
    what: String,
    /// What was done in this round, a line each.
    log: String,
    /// The engine is to blame, not the machine.
    is_broken_promise: bool,
}

impl Campaign {
    /// Runs it.
    ///
    /// # Errors
    /// The first [`Failure`], with what was done before.
    pub fn run(&self) -> (Summary, Result<(), Failure>) {
        let mut summary = Summary::default();
        for seed in self.seed.. {
            let is_late = self.until.is_some_and(|until| Instant::now() >= until);
            if summary.rounds == self.rounds || is_late {
                break;
            }
            let dirs = ["backing", "point"].map(|name| self.dir.join(name));
            let made = dirs.iter().try_for_each(|dir| clear(dir));
            let disk = made.and_then(|()| Disk::mount(&dirs[0], &dirs[1]));
            let disk = match disk {
                Ok(disk) => disk,
                Err(error) => return (summary, Err(Failure::of_rig(self.replay(seed), &error))),
            };
            let log = self.dir.join("log");
            let mut round = match Round::new(&disk, &dirs[1], &log, seed, self.journal) {
                Ok(round) => round,
                Err(error) => return (summary, Err(Failure::of_rig(self.replay(seed), &error))),
            };
            let watch = disk.watch(ROUND_MAX, format!("the round of seed {seed}"));
            let replay = self.replay(seed);
            let done = round.run(&replay, &mut summary);
            drop(watch);
            for (rule, hits) in disk.hits() {
                summary.hits += hits;
                summary.journal_hits += if rule.kind == Some(Kind::Journal) { hits } else { 0 };
            }
            if let Err(what) = done {
                let log = fs::read_to_string(&log).unwrap_or_default();
                return (summary, Err(Failure { replay, what, log, is_broken_promise: true }));
            }
            summary.rounds += 1;
        }
        (summary, Ok(()))
    }

    fn replay(&self, seed: u64) -> String {
        let journal = if self.journal { " --journal" } else { "" };
        format!("corelog-hostile --dir DIR --seed {seed} --rounds 1{journal} {}", runtime::flag())
    }
}

/// An empty directory.
fn clear(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::create_dir_all(dir),
    }
}

/// One data directory.
struct Round<'a> {
    disk: &'a Disk,
    dir: &'a Path,
    seed: u64,
    random: Rng,
    journal: bool,
    /// How the engine of this life is opened.
    setup: Setup,
    opened_in_trouble: bool,
    /// What was done, for the report: also where the round hangs.
    log: fs::File,
    /// The system's errors that were answered: those that messages may name.
    errors: BTreeSet<String>,
}

impl<'a> Round<'a> {
    fn new(
        disk: &'a Disk,
        dir: &'a Path,
        log: &Path,
        seed: u64,
        journal: bool,
    ) -> io::Result<Round<'a>> {
        let random = Rng::from_words(&[seed, 0x4057]);
        let log = fs::File::create(log)?;
        let setup = Setup::plain(2);
        Ok(Round {
            disk,
            dir,
            seed,
            random,
            journal,
            setup,
            opened_in_trouble: false,
            log,
            errors: BTreeSet::new(),
        })
    }

    fn run(&mut self, replay: &str, summary: &mut Summary) -> Result<(), String> {
        let mut known = match self.journal {
            true => histories_of(journal_content(self.seed), replay),
            false => histories(self.seed, replay),
        };
        for life in 0..self.random.between(1, 3) as u32 {
            known = self.life(life, known, summary)?;
        }
        // In the end nothing is wrong, so nothing may be.
        let engine = self.open(false, &known, summary)?;
        self.recover(&engine, &mut known)?;
        engine.close_blocking().map_err(|error| format!("the last close: {error}"))
    }

    fn life(
        &mut self,
        life: u32,
        mut known: Histories,
        summary: &mut Summary,
    ) -> Result<Histories, String> {
        self.note(format!("life {life}"));
        let in_trouble = life > 0 && self.random.once_in(2);
        let engine = self.open(in_trouble, &known, summary)?;
        let client = engine.client();
        create_topics(&client).map_err(|error| format!("topics on a healthy disk: {error}"))?;
        self.recover(&engine, &mut known)?;
        let running = Running::start(&client, life, known);
        let mut done = running.until_calm(&running.counts());
        for _ in 0..self.random.between(2, 6) {
            if done.is_ok() {
                let trouble = self.drawn();
                done = self.trouble(&running, &trouble);
                summary.troubles += 1;
            }
        }
        running.traffic.may_reopen(true);
        for (counts, (_, seen)) in running.counts().iter().zip(&running.seen) {
            summary.add(counts);
            done = done.and_then(|()| self.are_clear(&seen.messages()));
        }
        // A pair that ended early knows why.
        let stopped = running.traffic.stop();
        let known = stopped.map_err(|broken| broken.to_string())?;
        done?;
        let stats = client.stats_blocking().map_err(|error| format!("stats: {error}"))?;
        if let Some(panic) = stats.panic {
            return Err(format!("{} panics, the last: {panic}", stats.panics));
        }
        summary.journal += JournalUse::so_far(&client).unwrap_or_default();
        drop(client);
        self.close(engine, summary)?;
        Ok(known)
    }

    fn drawn(&mut self) -> Trouble {
        match self.setup.journal_bytes {
            Some(_) => trouble::with_journal(&mut self.random),
            None => trouble::drawn(&mut self.random),
        }
    }

    /// A time of trouble, until everything goes on.
    fn trouble(&mut self, running: &Running, trouble: &Trouble) -> Result<(), String> {
        self.begin(trouble);
        running.traffic.may_reopen(trouble.reopens);
        thread::sleep(trouble.lasts);
        self.disk.end();
        running.traffic.may_reopen(true);
        running.until_calm(&running.counts())
    }

    fn begin(&mut self, trouble: &Trouble) {
        self.note(trouble.to_string());
        for rule in &trouble.rules {
            if let Answer::Errno(errno) | Answer::Held { then: Some(errno) } = rule.answer {
                self.errors.insert(io::Error::from_raw_os_error(errno).to_string());
            }
        }
        self.disk.begin(&trouble.rules);
    }

    fn note(&mut self, what: String) {
        // Without it a failure is told all the same.
        let _ = writeln!(self.log, "  {what}");
    }

    /// Opens the engine; first, where it is to be, in trouble, which may keep it from opening.
    fn open(
        &mut self,
        in_trouble: bool,
        known: &Histories,
        summary: &mut Summary,
    ) -> Result<Engine, String> {
        if self.journal {
            self.setup = Setup::draw(&mut self.random);
            self.note(format!("{:?}", self.setup));
        }
        self.opened_in_trouble = in_trouble;
        let builder = self.setup.apply(builder(self.dir));
        let counted = |engine: Engine, summary: &mut Summary| {
            summary.journal += JournalUse::at_startup(&engine);
            engine
        };
        if in_trouble {
            let trouble = match self.journal {
                true => trouble::of_opening_with_journal(&mut self.random),
                false => trouble::of_opening(&mut self.random),
            };
            self.note("startup during faults".to_owned());
            self.begin(&trouble);
            summary.at_the_ends += 1;
            let opened = builder.clone().open();
            if let (Ok(engine), true) = (&opened, self.setup.lazy) {
                // The first request opens a partition; `recover` judges the outcome.
                known.iter().for_each(|(id, _)| drop(engine.client().watermarks_blocking(*id)));
            }
            self.disk.end();
            match opened {
                Ok(engine) => return Ok(counted(engine, summary)),
                Err(error) => {
                    let text = error.to_string();
                    let named = self.errors.iter().any(|known| text.contains(known.as_str()));
                    if !named {
                        return Err(format!("startup error during faults: {text}"));
                    }
                    summary.unopened += 1;
                }
            }
        }
        let engine = builder.open().map_err(|error| format!("startup without faults: {error}"))?;
        Ok(counted(engine, summary))
    }

    /// Everything that was promised is there, now or after reopening what trouble kept closed.
    fn recover(&self, engine: &Engine, known: &mut Histories) -> Result<(), String> {
        let client = engine.client();
        let drained = |id| {
            await_drain(&client, id)
                .map_err(|error| format!("{id}: a drain without faults: {error}"))
        };
        let reopen = |id| {
            let again = client.reopen_partition_blocking(id);
            again.map_err(|error| format!("{id}: reopening without faults: {error}"))
        };
        for (id, opened) in &engine.opened().not_clean {
            let closed = match opened {
                Ok(report) if !report.damage.is_empty() => {
                    return Err(format!("{id}: corruption after a transient fault: {report:?}"));
                }
                Ok(report) if report.unsynced && report.replayed_batches > 0 => {
                    report.read_only || !drained(*id)?
                }
                Ok(report) => report.read_only,
                Err(_) => true,
            };
            if closed {
                reopen(*id)?;
            }
        }
        // A lazy startup has no reports, so each partition is asked.
        for (id, _) in known.iter().filter(|_| self.setup.lazy && self.opened_in_trouble) {
            let has_failed =
                matches!(client.watermarks_blocking(*id), Err(PollError::PartitionFailed(_)));
            if has_failed || !drained(*id)? {
                reopen(*id)?;
            }
        }
        for (id, history) in known {
            history.crashed(Crash::Kill);
            read_all(history, &client, *id).map_err(|broken| broken.to_string())?;
        }
        let damaged = |event| Err(format!("corruption after a transient fault: {event}"));
        damage::reported().map_or(Ok(()), damaged)
    }

    /// Closes the engine, now and then in trouble: then it may say that its end is not in order.
    fn close(&mut self, engine: Engine, summary: &mut Summary) -> Result<(), String> {
        let fails_drains = self.setup.journal_bytes.is_some() && self.random.once_in(2);
        if !fails_drains && !self.random.once_in(3) {
            return engine
                .close_blocking()
                .map_err(|error| format!("shutdown without faults: {error}"));
        }
        let trouble =
            if fails_drains { trouble::of_drains(&mut self.random) } else { self.drawn() };
        self.note("shutdown during faults".to_owned());
        self.begin(&trouble);
        summary.at_the_ends += 1;
        thread::scope(|scope| {
            let closing = scope.spawn(|| engine.close_blocking());
            thread::sleep(trouble.lasts);
            self.disk.end();
            let closed = closing.join();
            closed.map(drop).map_err(|_| "a close that panics".to_owned())
        })
    }

    /// Each message says what the system said, or that too much was asked, and what to do.
    fn are_clear(&self, messages: &[String]) -> Result<(), String> {
        for text in messages {
            let is_named = self.errors.iter().any(|known| text.contains(known.as_str()));
            let is_busy = text.contains("too much is in flight");
            if !(is_named || is_busy) || !ACTIONS.iter().any(|action| text.contains(action)) {
                return Err(format!("an error without a cause and a remedy: {text}"));
            }
        }
        Ok(())
    }
}

/// An engine's traffic.
struct Running {
    traffic: Traffic,
    seen: Vec<(PartitionId, Arc<Seen>)>,
}

impl Running {
    fn start(client: &Client, life: u32, known: Histories) -> Running {
        let traffic = Traffic::start(client, life, known);
        let seen = traffic.seen();
        Running { traffic, seen }
    }

    fn counts(&self) -> Vec<Counts> {
        self.seen.iter().map(|(_, seen)| seen.counts()).collect()
    }

    /// Every pair appends at all levels and polls, since `then`.
    fn until_calm(&self, then: &[Counts]) -> Result<(), String> {
        let patience = Instant::now() + PATIENCE;
        loop {
            let now = self.counts();
            let new = now.iter().zip(then).map(|(now, then)| now.since(then));
            let pairs = self.seen.iter().zip(new);
            let behind: Vec<String> = pairs
                .filter(|(_, new)| !new.is_unhurt(2))
                .map(|((id, seen), new)| format!("{id}: {new:?} {:?}", seen.messages()))
                .collect();
            if behind.is_empty() {
                return Ok(());
            }
            if Instant::now() > patience || !self.traffic.goes_on() {
                return Err(format!("no progress after the faults ended:\n{}", behind.join("\n")));
            }
            thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Summary {
    fn add(&mut self, counts: &Counts) {
        self.acked += counts.acked.iter().sum::<u64>();
        self.refused += counts.refused;
        self.poisoned += counts.poisoned;
        self.reopened += counts.reopened;
        self.poll_errors += counts.poll_errors;
        self.journal.replayed += counts.replayed;
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { rounds, troubles, at_the_ends, hits, acked, .. } = self;
        let Summary { refused, poisoned, reopened, poll_errors, unopened, .. } = self;
        write!(f, "{rounds} rounds, {troubles} fault periods and {at_the_ends} startups and")?;
        writeln!(f, " shutdowns during faults, {hits} operations affected")?;
        write!(f, "  {acked} appends acknowledged, {refused} rejected, {poisoned} poisoned;")?;
        write!(f, " {reopened} partitions reopened, {poll_errors} polls failed, {unopened}")?;
        f.write_str(" startups failed")?;
        if self.journal != JournalUse::default() {
            write!(f, "\n  {}, {} journal operations affected", self.journal, self.journal_hits)?;
        }
        Ok(())
    }
}

impl Failure {
    fn of_rig(replay: String, error: &io::Error) -> Failure {
        let what = format!("test harness failed: {error}");
        Failure { replay, what, log: String::new(), is_broken_promise: false }
    }

    /// Whether the engine is to blame.
    pub fn is_broken_promise(&self) -> bool {
        self.is_broken_promise
    }
}
