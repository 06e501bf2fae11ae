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
use std::thread;
use std::time::Duration;

use corelog::error::PollError;
use corelog::{Engine, PartitionId};
use corelog_io::sim::Rng;

use super::faults::{self, FaultPeriod};
use super::fixture::{builder, create_topics, empty_histories};
use super::traffic::{Traffic, TrafficCounts, wait_and_check_drained};
use super::{FaultResponse, FileRole, FuseDisk};
use crate::campaign::{Failure, Rounds, recreate_dir};
use crate::checker::check_partition;
use crate::damage_events;
use crate::history::{Crash, History};
use crate::runtime;
use crate::setup::{JournalStats, Setup};

/// How long the traffic may take to resume after the faults end.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// A round takes a few seconds. After this long it is considered hung.
const ROUND_TIMEOUT: Duration = Duration::from_secs(240);
/// Words that show that an error message suggests a remedy.
const ERROR_ADVICE_KEYWORDS: &[&str] = &["retry", "reopen", "again"];

type Histories = Vec<(PartitionId, History)>;

/// The options of a fault-injection campaign.
#[derive(Debug, Clone, clap::Args)]
pub struct Campaign {
    /// Working directory; its `backing`, `point` and `log` are overwritten, and kept after a failure
    #[arg(long)]
    dir: PathBuf,
    /// Which rounds to run.
    #[command(flatten)]
    pub rounds: Rounds,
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

impl Campaign {
    /// Runs the campaign, and adds to `summary`.
    ///
    /// # Errors
    /// The first failure.
    pub fn run(&self, summary: &mut CampaignStats) -> Result<(), Failure> {
        let Rounds { seed, journal, .. } = self.rounds;
        if journal {
            damage_events::install_subscriber();
        }
        for seed in self.rounds.numbers(20).map(|number| seed.wrapping_add(number)) {
            let [backing, point, log] = ["backing", "point", "log"].map(|name| self.dir.join(name));
            recreate_dir(&backing).and_then(|()| recreate_dir(&point))?;
            let disk = FuseDisk::mount(&backing, &point);
            let disk = disk.map_err(|error| Failure::io("mount", &point, error))?;
            let mut round = Round {
                disk: &disk,
                dir: &point,
                seed,
                random: Rng::from_words(&[seed, 0x4057]),
                uses_journal: journal,
                engine_setup: Setup::without_journal(2),
                was_opened_during_faults: false,
                step_log: fs::File::create(&log)
                    .map_err(|error| Failure::io("make", &log, error))?,
                injected_error_messages: BTreeSet::new(),
            };
            let replay = format!(
                "corelog-hostile --dir DIR --seed {seed} --rounds 1{} {}",
                if journal { " --journal" } else { "" },
                runtime::command_line_flag()
            );
            let watch = disk.start_watchdog(ROUND_TIMEOUT, format!("the round of seed {seed}"));
            let done = round.run(&replay, summary);
            drop(watch);
            for (rule, hits) in disk.hits_per_rule() {
                summary.faulted_file_ops += hits;
                summary.faulted_journal_ops +=
                    if rule.kind == Some(FileRole::Journal) { hits } else { 0 };
            }
            if let Err(message) = done {
                let steps = fs::read_to_string(&log).unwrap_or_default();
                let rerun = format!("rerun this seed (timing will differ): {replay}");
                return Err(Failure::Violation(format!("{message}\n{steps}  {rerun}")));
            }
            summary.rounds += 1;
        }
        Ok(())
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

impl Round<'_> {
    fn run(&mut self, replay: &str, summary: &mut CampaignStats) -> Result<(), String> {
        let mut histories = empty_histories(self.seed, self.uses_journal, replay);
        for run_number in 0..self.random.between(1, 3) as u32 {
            histories = self.run_engine_under_faults(run_number, histories, summary)?;
        }
        // The last run has no faults, so everything in it must succeed.
        let engine = self.open_engine(false, &histories, summary)?;
        self.verify_recovery(&engine, &mut histories)?;
        engine.close_blocking().map_err(|error| format!("the last close: {error}"))
    }

    fn run_engine_under_faults(
        &mut self,
        run_number: u32,
        mut histories: Histories,
        summary: &mut CampaignStats,
    ) -> Result<Histories, String> {
        self.write_to_step_log(format!("life {run_number}"));
        let with_faults = run_number > 0 && self.random.once_in(2);
        let engine = self.open_engine(with_faults, &histories, summary)?;
        let client = engine.client();
        create_topics(&client).map_err(|error| format!("topics on a healthy disk: {error}"))?;
        self.verify_recovery(&engine, &mut histories)?;
        let traffic = Traffic::start(&client, run_number, histories);
        let mut done = wait_for_progress(&traffic);
        for _ in 0..self.random.between(2, 6) {
            if done.is_ok() {
                let period = self.random_faults();
                done = self.run_fault_period(&traffic, &period);
                summary.fault_periods += 1;
            }
        }
        traffic.allow_reopen(true);
        for (id, counts) in traffic.counts() {
            summary.add(&counts);
            done = done.and_then(|()| self.check_error_messages(&traffic.error_messages(id)));
        }
        // Report a violation from the worker threads before the error in `done`. A worker exits
        // when it finds a violation, which then also shows up as a lack of progress.
        let stopped = traffic.stop();
        let histories = stopped.map_err(|violation| violation.to_string())?;
        done?;
        let stats = client.stats().wait().map_err(|error| format!("stats: {error}"))?;
        if let Some(panic) = stats.panic {
            return Err(format!("{} panics, the last: {panic}", stats.panics));
        }
        summary.journal += JournalStats::current(&client).unwrap_or_default();
        drop(client);
        self.close_engine(engine, summary)?;
        Ok(histories)
    }

    fn random_faults(&mut self) -> FaultPeriod {
        match self.engine_setup.journal_bytes {
            Some(_) => faults::random_workload_faults_with_journal(&mut self.random),
            None => faults::random_workload_faults(&mut self.random),
        }
    }

    /// Injects faults for a while, then waits until all traffic has resumed.
    fn run_fault_period(&mut self, traffic: &Traffic, period: &FaultPeriod) -> Result<(), String> {
        self.inject(period);
        traffic.allow_reopen(period.allows_partition_reopen);
        thread::sleep(period.duration);
        self.disk.clear_faults();
        traffic.allow_reopen(true);
        wait_for_progress(traffic)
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
                    if !self.names_injected_error(&text) {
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
    fn verify_recovery(&self, engine: &Engine, histories: &mut Histories) -> Result<(), String> {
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
        for (id, _) in
            histories.iter().filter(|_| self.engine_setup.lazy && self.was_opened_during_faults)
        {
            let has_failed =
                matches!(client.watermarks(*id).wait(), Err(PollError::PartitionFailed(_)));
            if has_failed || !drained(*id)? {
                reopen(*id)?;
            }
        }
        for (id, history) in histories {
            history.record_crash(Crash::Kill);
            check_partition(history, &client, *id).map_err(|violation| violation.to_string())?;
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

    fn names_injected_error(&self, text: &str) -> bool {
        self.injected_error_messages.iter().any(|known| text.contains(known.as_str()))
    }

    /// Checks that each message names an injected error or an overload, and suggests a remedy.
    fn check_error_messages(&self, messages: &[String]) -> Result<(), String> {
        for text in messages {
            let is_busy = text.contains("too much is in flight");
            if !(self.names_injected_error(text) || is_busy)
                || !ERROR_ADVICE_KEYWORDS.iter().any(|action| text.contains(action))
            {
                return Err(format!("an error without a cause and a remedy: {text}"));
            }
        }
        Ok(())
    }
}

/// Waits until every partition has again served polls and acknowledged appends of all levels.
fn wait_for_progress(traffic: &Traffic) -> Result<(), String> {
    traffic
        .wait_for_counts(&traffic.counts(), PROGRESS_TIMEOUT, |_, new| new.shows_progress(2))
        .map_err(|stalled| format!("no progress after the faults ended:\n{stalled}"))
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
        let Self { rounds, fault_periods, faulted_file_ops, poll_errors, failed_startups, .. } =
            self;
        let Self { acked_appends, rejected_appends, poisoned_appends, reopened_partitions, .. } =
            self;
        let under_faults = self.startups_and_shutdowns_under_faults;
        write!(
            f,
            "{rounds} rounds, {fault_periods} fault periods and {under_faults} startups and shutdowns \
             during faults, {faulted_file_ops} operations affected\n  {acked_appends} appends \
             acknowledged, {rejected_appends} rejected, {poisoned_appends} poisoned; \
             {reopened_partitions} partitions reopened, {poll_errors} polls failed, \
             {failed_startups} startups failed"
        )?;
        if self.journal != JournalStats::default() {
            let faulted_ops = self.faulted_journal_ops;
            write!(f, "\n  {}, {faulted_ops} journal operations affected", self.journal)?;
        }
        Ok(())
    }
}
