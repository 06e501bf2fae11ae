//! Runs an engine for many rounds on a disk that injects random faults, generated from a seed.
//!
//! A round is one data directory and a few runs of an engine. In each run, every partition's
//! producer and consumer work through alternating faulty and healthy periods. Some startups and
//! shutdowns have faults too. The requirements are:
//!
//! - Nothing acknowledged is lost, and nothing panics.
//! - Once the faults end, polls and appends of all levels resume, by themselves or after reopening.
//! - Error messages name the OS error and a remedy.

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

use super::faults::{self, FaultPeriod};
use super::fixture::{builder, create_topics, empty_histories, empty_histories_with_generator};
use super::traffic::{
    Traffic, TrafficCounters, TrafficCounts, verify_partition, wait_and_check_drained,
};
use super::{FaultResponse, FileRole, FuseDisk};
use crate::damage_events;
use crate::history::{Crash, History};
use crate::runtime;
use crate::setup::{JournalStats, Setup, batch_generator_for_journal_runs};

/// How long the traffic may take to resume after the faults end.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// A round takes a few seconds. After this long it is considered hung.
const ROUND_TIMEOUT: Duration = Duration::from_secs(240);
/// Words that show that an error message suggests a remedy.
const ERROR_ADVICE_KEYWORDS: &[&str] = &["retry", "reopen", "again"];

type Histories = Vec<(PartitionId, History)>;

/// The configuration of a fault-injection campaign.
#[derive(Debug, Clone)]
pub struct Campaign {
    /// The directory for the mount point (`point`), the disk's files (`backing`) and the round's
    /// log (`log`). They are kept after a violation or a hang.
    pub dir: PathBuf,
    /// The seed of the first round. It is incremented for each further round.
    pub seed: u64,
    /// The maximum number of rounds.
    pub max_rounds: u64,
    /// No round begins after this time.
    pub deadline: Option<Instant>,
    /// Whether to use journals, and a random [`Setup`] for each run.
    pub uses_journal: bool,
}

/// The statistics of a campaign.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CampaignStats {
    /// The number of completed rounds.
    pub rounds: u64,
    /// The number of fault periods while an engine was running.
    pub fault_periods: u64,
    /// The number of fault periods during a startup or shutdown.
    pub startups_and_shutdowns_under_faults: u64,
    /// The number of file operations that a fault rule was applied to.
    pub faulted_file_ops: u64,
    /// Appends that were acknowledged.
    pub acked_appends: u64,
    /// Appends that were rejected without storing anything.
    pub rejected_appends: u64,
    /// Appends that failed with `Poisoned`.
    pub poisoned_appends: u64,
    /// Partitions that were reopened and verified.
    pub reopened_partitions: u64,
    /// Polls that failed with an I/O error.
    pub poll_errors: u64,
    /// Engine startups that failed with a message that names an injected error.
    pub failed_startups: u64,
    /// How much the journals were used.
    pub journal: JournalStats,
    /// How many of `faulted_file_ops` were operations on a journal.
    pub faulted_journal_ops: u64,
}

/// Why a campaign ended early.
#[derive(Debug, thiserror::Error)]
#[error("{message}\n{round_log}  rerun this seed (timing will differ): {replay_command}")]
pub struct CampaignFailure {
    replay_command: String,
    message: String,
    /// The round's log, with one line per step.
    round_log: String,
    /// Whether the engine violated a guarantee, as opposed to a failure of the harness.
    is_violation: bool,
}

impl Campaign {
    /// Runs the campaign and returns its statistics.
    ///
    /// # Errors
    /// The first [`CampaignFailure`]. The statistics cover the work up to it.
    pub fn run(&self) -> (CampaignStats, Result<(), CampaignFailure>) {
        let mut summary = CampaignStats::default();
        for seed in self.seed.. {
            let is_late = self.deadline.is_some_and(|until| Instant::now() >= until);
            if summary.rounds == self.max_rounds || is_late {
                break;
            }
            let dirs = ["backing", "point"].map(|name| self.dir.join(name));
            let made = dirs.iter().try_for_each(|dir| recreate_dir(dir));
            let disk = made.and_then(|()| FuseDisk::mount(&dirs[0], &dirs[1]));
            let disk = match disk {
                Ok(disk) => disk,
                Err(error) => {
                    return (
                        summary,
                        Err(CampaignFailure::harness_error(self.replay_command(seed), &error)),
                    );
                }
            };
            let log = self.dir.join("log");
            let mut round = match Round::new(&disk, &dirs[1], &log, seed, self.uses_journal) {
                Ok(round) => round,
                Err(error) => {
                    return (
                        summary,
                        Err(CampaignFailure::harness_error(self.replay_command(seed), &error)),
                    );
                }
            };
            let watch = disk.start_watchdog(ROUND_TIMEOUT, format!("the round of seed {seed}"));
            let replay_command = self.replay_command(seed);
            let done = round.run(&replay_command, &mut summary);
            drop(watch);
            for (rule, hits) in disk.hits_per_rule() {
                summary.faulted_file_ops += hits;
                summary.faulted_journal_ops +=
                    if rule.kind == Some(FileRole::Journal) { hits } else { 0 };
            }
            if let Err(message) = done {
                let log = fs::read_to_string(&log).unwrap_or_default();
                return (
                    summary,
                    Err(CampaignFailure {
                        replay_command,
                        message,
                        round_log: log,
                        is_violation: true,
                    }),
                );
            }
            summary.rounds += 1;
        }
        (summary, Ok(()))
    }

    fn replay_command(&self, seed: u64) -> String {
        let journal = if self.uses_journal { " --journal" } else { "" };
        format!(
            "corelog-hostile --dir DIR --seed {seed} --rounds 1{journal} {}",
            runtime::command_line_flag()
        )
    }
}

/// Creates `dir` empty, removing any previous contents.
fn recreate_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::create_dir_all(dir),
    }
}

/// The state of one round, which uses one data directory.
struct Round<'a> {
    disk: &'a FuseDisk,
    dir: &'a Path,
    seed: u64,
    random: Rng,
    uses_journal: bool,
    /// How the engine is opened in the current run.
    engine_setup: Setup,
    was_opened_during_faults: bool,
    /// The steps of the round, for the failure report. It is a file so that it is also available
    /// after a hang.
    step_log: fs::File,
    /// The texts of the OS errors injected so far, which the engine's error messages may name.
    injected_error_messages: BTreeSet<String>,
}

impl<'a> Round<'a> {
    fn new(
        disk: &'a FuseDisk,
        dir: &'a Path,
        log: &Path,
        seed: u64,
        journal: bool,
    ) -> io::Result<Round<'a>> {
        let random = Rng::from_words(&[seed, 0x4057]);
        let log = fs::File::create(log)?;
        let setup = Setup::without_journal(2);
        Ok(Round {
            disk,
            dir,
            seed,
            random,
            uses_journal: journal,
            engine_setup: setup,
            was_opened_during_faults: false,
            step_log: log,
            injected_error_messages: BTreeSet::new(),
        })
    }

    fn run(&mut self, replay: &str, summary: &mut CampaignStats) -> Result<(), String> {
        let mut partition_histories = match self.uses_journal {
            true => {
                empty_histories_with_generator(batch_generator_for_journal_runs(self.seed), replay)
            }
            false => empty_histories(self.seed, replay),
        };
        for run_number in 0..self.random.between(1, 3) as u32 {
            partition_histories =
                self.run_engine_under_faults(run_number, partition_histories, summary)?;
        }
        // The last run has no faults, so everything in it must succeed.
        let engine = self.open_engine(false, &partition_histories, summary)?;
        self.verify_recovery(&engine, &mut partition_histories)?;
        engine.close_blocking().map_err(|error| format!("the last close: {error}"))
    }

    fn run_engine_under_faults(
        &mut self,
        run_number: u32,
        mut partition_histories: Histories,
        summary: &mut CampaignStats,
    ) -> Result<Histories, String> {
        self.write_to_step_log(format!("life {run_number}"));
        let with_faults = run_number > 0 && self.random.once_in(2);
        let engine = self.open_engine(with_faults, &partition_histories, summary)?;
        let client = engine.client();
        create_topics(&client).map_err(|error| format!("topics on a healthy disk: {error}"))?;
        self.verify_recovery(&engine, &mut partition_histories)?;
        let running = RunningTraffic::start(&client, run_number, partition_histories);
        let mut done = running.wait_for_progress(&running.counts());
        for _ in 0..self.random.between(2, 6) {
            if done.is_ok() {
                let period = self.random_faults();
                done = self.run_fault_period(&running, &period);
                summary.fault_periods += 1;
            }
        }
        running.traffic.allow_reopen(true);
        for (counts, (_, counters)) in running.counts().iter().zip(&running.counters) {
            summary.add(counts);
            done = done.and_then(|()| self.check_error_messages(&counters.error_messages()));
        }
        // Report a violation from the worker threads before the error in `done`. A worker exits
        // when it finds a violation, which then also shows up as a lack of progress.
        let stopped = running.traffic.stop();
        let partition_histories = stopped.map_err(|violation| violation.to_string())?;
        done?;
        let stats = client.stats().wait().map_err(|error| format!("stats: {error}"))?;
        if let Some(panic) = stats.panic {
            return Err(format!("{} panics, the last: {panic}", stats.panics));
        }
        summary.journal += JournalStats::current(&client).unwrap_or_default();
        drop(client);
        self.close_engine(engine, summary)?;
        Ok(partition_histories)
    }

    fn random_faults(&mut self) -> FaultPeriod {
        match self.engine_setup.journal_bytes {
            Some(_) => faults::random_workload_faults_with_journal(&mut self.random),
            None => faults::random_workload_faults(&mut self.random),
        }
    }

    /// Injects faults for a while, then waits until all traffic has resumed.
    fn run_fault_period(
        &mut self,
        running: &RunningTraffic,
        period: &FaultPeriod,
    ) -> Result<(), String> {
        self.inject(period);
        running.traffic.allow_reopen(period.allows_partition_reopen);
        thread::sleep(period.duration);
        self.disk.clear_faults();
        running.traffic.allow_reopen(true);
        running.wait_for_progress(&running.counts())
    }

    fn inject(&mut self, period: &FaultPeriod) {
        self.write_to_step_log(period.to_string());
        for rule in &period.rules {
            if let FaultResponse::Errno(errno) | FaultResponse::Held { then: Some(errno) } =
                rule.fault
            {
                self.injected_error_messages
                    .insert(io::Error::from_raw_os_error(errno).to_string());
            }
        }
        self.disk.inject_faults(&period.rules);
    }

    fn write_to_step_log(&mut self, what: String) {
        // Ignore write errors: a failure is reported even without the log.
        let _ = writeln!(self.step_log, "  {what}");
    }

    /// Opens the engine. With `with_faults`, the first attempt runs under faults, and is repeated
    /// without them if it fails.
    fn open_engine(
        &mut self,
        with_faults: bool,
        known: &Histories,
        summary: &mut CampaignStats,
    ) -> Result<Engine, String> {
        if self.uses_journal {
            self.engine_setup = Setup::random(&mut self.random);
            self.write_to_step_log(format!("{:?}", self.engine_setup));
        }
        self.was_opened_during_faults = with_faults;
        let builder = self.engine_setup.apply(builder(self.dir));
        let counted = |engine: Engine, summary: &mut CampaignStats| {
            summary.journal += JournalStats::at_startup(&engine);
            engine
        };
        if with_faults {
            let period = match self.uses_journal {
                true => faults::random_startup_faults_with_journal(&mut self.random),
                false => faults::random_startup_faults(&mut self.random),
            };
            self.write_to_step_log("startup during faults".to_owned());
            self.inject(&period);
            summary.startups_and_shutdowns_under_faults += 1;
            let opened = builder.clone().open();
            if let (Ok(engine), true) = (&opened, self.engine_setup.lazy) {
                // With lazy opening, a partition is opened by its first request, so send one while
                // the faults are active. `verify_recovery` checks the outcome.
                known.iter().for_each(|(id, _)| drop(engine.client().watermarks(*id).wait()));
            }
            self.disk.clear_faults();
            match opened {
                Ok(engine) => return Ok(counted(engine, summary)),
                Err(error) => {
                    let text = error.to_string();
                    let named = self
                        .injected_error_messages
                        .iter()
                        .any(|known| text.contains(known.as_str()));
                    if !named {
                        return Err(format!("startup error during faults: {text}"));
                    }
                    summary.failed_startups += 1;
                }
            }
        }
        let engine = builder.open().map_err(|error| format!("startup without faults: {error}"))?;
        Ok(counted(engine, summary))
    }

    /// Reopens the partitions that faults left closed or read-only, then checks that all guaranteed
    /// data is present.
    fn verify_recovery(
        &self,
        engine: &Engine,
        partition_histories: &mut Histories,
    ) -> Result<(), String> {
        let client = engine.client();
        let drained = |id| {
            wait_and_check_drained(&client, id)
                .map_err(|error| format!("{id}: a drain without faults: {error}"))
        };
        let reopen = |id| {
            let again = client.reopen_partition(id).wait();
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
        // A lazy startup does not report which partitions failed to open, so query each one.
        for (id, _) in partition_histories
            .iter()
            .filter(|_| self.engine_setup.lazy && self.was_opened_during_faults)
        {
            let has_failed =
                matches!(client.watermarks(*id).wait(), Err(PollError::PartitionFailed(_)));
            if has_failed || !drained(*id)? {
                reopen(*id)?;
            }
        }
        for (id, history) in partition_histories {
            history.record_crash(Crash::Kill);
            verify_partition(history, &client, *id).map_err(|violation| violation.to_string())?;
        }
        let damaged = |event| Err(format!("corruption after a transient fault: {event}"));
        damage_events::take_first_report().map_or(Ok(()), damaged)
    }

    /// Closes the engine, sometimes under faults. In that case the close may return an error.
    fn close_engine(&mut self, engine: Engine, summary: &mut CampaignStats) -> Result<(), String> {
        let fails_drains = self.engine_setup.journal_bytes.is_some() && self.random.once_in(2);
        if !fails_drains && !self.random.once_in(3) {
            return engine
                .close_blocking()
                .map_err(|error| format!("shutdown without faults: {error}"));
        }
        let period = if fails_drains {
            faults::faults_that_fail_drains(&mut self.random)
        } else {
            self.random_faults()
        };
        self.write_to_step_log("shutdown during faults".to_owned());
        self.inject(&period);
        summary.startups_and_shutdowns_under_faults += 1;
        thread::scope(|scope| {
            let closing = scope.spawn(|| engine.close_blocking());
            thread::sleep(period.duration);
            self.disk.clear_faults();
            let closed = closing.join();
            closed.map(drop).map_err(|_| "a close that panics".to_owned())
        })
    }

    /// Checks that each message names an injected error or an overload, and suggests a remedy.
    fn check_error_messages(&self, messages: &[String]) -> Result<(), String> {
        for text in messages {
            let is_named =
                self.injected_error_messages.iter().any(|known| text.contains(known.as_str()));
            let is_busy = text.contains("too much is in flight");
            if !(is_named || is_busy)
                || !ERROR_ADVICE_KEYWORDS.iter().any(|action| text.contains(action))
            {
                return Err(format!("an error without a cause and a remedy: {text}"));
            }
        }
        Ok(())
    }
}

/// The traffic of a running engine, with each partition's counters.
struct RunningTraffic {
    traffic: Traffic,
    counters: Vec<(PartitionId, Arc<TrafficCounters>)>,
}

impl RunningTraffic {
    fn start(client: &Client, run_number: u32, partition_histories: Histories) -> RunningTraffic {
        let traffic = Traffic::start(client, run_number, partition_histories);
        let counters = traffic.counters();
        RunningTraffic { traffic, counters }
    }

    fn counts(&self) -> Vec<TrafficCounts> {
        self.counters.iter().map(|(_, counters)| counters.counts()).collect()
    }

    /// Waits until every partition has served polls and acknowledged appends of all levels since
    /// the `baseline` counts were taken.
    fn wait_for_progress(&self, baseline: &[TrafficCounts]) -> Result<(), String> {
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        loop {
            let now = self.counts();
            let new = now.iter().zip(baseline).map(|(now, then)| now.since(then));
            let pairs = self.counters.iter().zip(new);
            let stalled: Vec<String> = pairs
                .filter(|(_, new)| !new.shows_progress(2))
                .map(|((id, counters), new)| {
                    format!("{id}: {new:?} {:?}", counters.error_messages())
                })
                .collect();
            if stalled.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline || !self.traffic.are_all_threads_running() {
                return Err(format!("no progress after the faults ended:\n{}", stalled.join("\n")));
            }
            thread::sleep(Duration::from_millis(1));
        }
    }
}

impl CampaignStats {
    fn add(&mut self, counts: &TrafficCounts) {
        self.acked_appends += counts.acked.iter().sum::<u64>();
        self.rejected_appends += counts.refused;
        self.poisoned_appends += counts.poisoned;
        self.reopened_partitions += counts.reopened;
        self.poll_errors += counts.poll_errors;
        self.journal.replayed_batches += counts.replayed;
    }
}

impl fmt::Display for CampaignStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CampaignStats {
            rounds,
            fault_periods,
            startups_and_shutdowns_under_faults: faulty_startups_and_shutdowns,
            faulted_file_ops: affected_ops,
            acked_appends: acked,
            ..
        } = self;
        let CampaignStats {
            rejected_appends: refused,
            poisoned_appends: poisoned,
            reopened_partitions: reopened,
            poll_errors,
            failed_startups,
            ..
        } = self;
        write!(
            f,
            "{rounds} rounds, {fault_periods} fault periods and {faulty_startups_and_shutdowns} startups and"
        )?;
        writeln!(f, " shutdowns during faults, {affected_ops} operations affected")?;
        write!(f, "  {acked} appends acknowledged, {refused} rejected, {poisoned} poisoned;")?;
        write!(
            f,
            " {reopened} partitions reopened, {poll_errors} polls failed, {failed_startups}"
        )?;
        f.write_str(" startups failed")?;
        if self.journal != JournalStats::default() {
            write!(
                f,
                "\n  {}, {} journal operations affected",
                self.journal, self.faulted_journal_ops
            )?;
        }
        Ok(())
    }
}

impl CampaignFailure {
    fn harness_error(replay_command: String, error: &io::Error) -> CampaignFailure {
        let message = format!("test harness failed: {error}");
        CampaignFailure { replay_command, message, round_log: String::new(), is_violation: false }
    }

    /// Whether the engine violated a guarantee, as opposed to a failure of the harness.
    pub fn is_violation(&self) -> bool {
        self.is_violation
    }
}
