//! Runs many rounds of kills, collects statistics, and keeps the files of a failed round.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Instant;

use crate::checker::{CheckOptions, CheckStats, check_directory};
use crate::history::{Crash, History, Violation};
use crate::ledger::{Event, Ledger};
use crate::runtime;
use crate::setup::{JournalStats, Setup};

use super::plan::{KillPoint, MAX_RUNS_PER_ROUND, PlannedRun, RoundPlan};
use super::writer::WriterRun;
use super::{generator_for_seed, partitions_with_fsync_flag, supervisor};

/// The number of rounds per data directory. The next directory starts empty, with the next seed.
const ROUNDS_PER_DIRECTORY: u64 = 8;

/// The configuration of a kill campaign.
#[derive(Debug, Clone)]
pub struct Campaign {
    /// The program that runs each writer process (a [`WriterRun`]). It is started with its internal
    /// subcommand, `life`.
    pub writer_program: PathBuf,
    /// The parent of the data directory. Its contents are kept after a violation.
    pub dir: PathBuf,
    /// The seed of the first directory.
    pub seed: u64,
    /// The maximum number of rounds.
    pub max_rounds: u64,
    /// No round begins after this time.
    pub deadline: Option<Instant>,
    /// The number of partitions per topic.
    pub partitions_per_topic: u32,
    /// The number of shards in the engine that is killed.
    pub shards: usize,
    /// Whether to use journals, and a random [`Setup`] for each run instead of `shards`.
    pub uses_journal: bool,
    /// The number of producers of each kind: blocking, pipelined and on a shard.
    pub producers_per_kind: u32,
    /// Whether to keep a copy of the last round's data directory from before recovery.
    pub copy_data_before_recovery: bool,
}

/// The statistics of a campaign.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CampaignStats {
    /// The number of completed rounds.
    pub rounds: u64,
    /// The number of runs, by the phase in which they ended.
    pub run_counts_by_kill_phase: BTreeMap<&'static str, u64>,
    /// Batches that were submitted.
    pub submitted_batches: u64,
    /// Batches that were acknowledged.
    pub acked_batches: u64,
    /// Catalog changes, offset stores and trims that were acknowledged.
    pub acked_admin_changes: u64,
    /// Trims after which the log started above offset 0.
    pub trims_leaving_nonzero_start_offset: u64,
    /// Batches that were read and compared.
    pub batches_read: u64,
    /// Partitions in which recovery found batches above the durable mark.
    pub partitions_with_recovered_tail: u64,
    /// Bytes of torn writes that recovery truncated.
    pub truncated_bytes: u64,
    /// Files that were moved to quarantine.
    pub quarantined_files: u64,
    /// How much the journals were used.
    pub journal: JournalStats,
}

/// Why a campaign ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CampaignFailure {
    /// The engine violated a guarantee. The directory holds the evidence.
    #[error("{0}")]
    Violation(#[source] Box<Violation>),
    /// The harness itself hit an I/O error.
    #[error("test harness failed: {0}: {1}")]
    Io(PathBuf, #[source] io::Error),
}

/// The state of the rounds that share one data directory: their seed and history.
struct RoundRunner<'a> {
    campaign: &'a Campaign,
    seed: u64,
    history: History,
}

impl Campaign {
    /// Runs the campaign and returns its statistics.
    ///
    /// # Errors
    /// The first [`CampaignFailure`]. The statistics cover the work up to it.
    pub fn run(&self) -> (CampaignStats, Result<(), CampaignFailure>) {
        let mut summary = CampaignStats::default();
        let mut directory = 0;
        while summary.rounds < self.max_rounds && self.is_before_deadline() {
            if let Err(failure) = self.run_rounds_in_fresh_directory(directory, &mut summary) {
                return (summary, Err(failure));
            }
            directory += 1;
        }
        (summary, Ok(()))
    }

    fn is_before_deadline(&self) -> bool {
        self.deadline.is_none_or(|until| Instant::now() < until)
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    fn pre_recovery_copy_path(&self) -> PathBuf {
        self.dir.join("killed")
    }

    fn ledger_path(&self) -> PathBuf {
        self.dir.join("ledger")
    }

    /// Runs the rounds of one data directory.
    fn run_rounds_in_fresh_directory(
        &self,
        directory_number: u64,
        summary: &mut CampaignStats,
    ) -> Result<(), CampaignFailure> {
        self.remove_work_files()?;
        let data = self.data_dir();
        fs::create_dir_all(&data).map_err(|error| CampaignFailure::Io(data.clone(), error))?;
        let mut rounds = RoundRunner::new(self, self.seed.wrapping_add(directory_number));
        for round in 0..ROUNDS_PER_DIRECTORY {
            if summary.rounds == self.max_rounds || !self.is_before_deadline() {
                break;
            }
            rounds.run_round(round, summary)?;
            summary.rounds += 1;
        }
        self.remove_work_files()
    }

    /// Removes the data directory, its copy and the ledger.
    fn remove_work_files(&self) -> Result<(), CampaignFailure> {
        remove_dir_if_exists(&self.data_dir())?;
        remove_dir_if_exists(&self.pre_recovery_copy_path())?;
        match fs::remove_file(self.ledger_path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(CampaignFailure::Io(self.ledger_path(), error))
            }
            _ => Ok(()),
        }
    }

    /// Appends `text` to the ledger file immediately, because the checker might crash this process.
    fn append_to_ledger(&self, text: &str) -> Result<(), CampaignFailure> {
        let path = self.ledger_path();
        let file = fs::OpenOptions::new().create(true).append(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| CampaignFailure::Io(path, error))
    }

    /// Returns the command that reruns this directory's rounds, up to and including `round`.
    fn replay_command(&self, seed: u64, round: u64) -> String {
        let Campaign {
            partitions_per_topic: partitions,
            shards,
            producers_per_kind: producers,
            ..
        } = self;
        let setup =
            if self.uses_journal { "--journal".to_owned() } else { format!("--shards {shards}") };
        format!(
            "corelog-kill --dir DIR --copies --seed {seed} --rounds {} --partitions {partitions} \
             {setup} --producers {producers} {} (timing varies; repeat if it passes)",
            round + 1,
            runtime::command_line_flag()
        )
    }
}

fn remove_dir_if_exists(dir: &Path) -> Result<(), CampaignFailure> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(CampaignFailure::Io(dir.to_owned(), error))
        }
        _ => Ok(()),
    }
}

impl RoundRunner<'_> {
    fn new(campaign: &Campaign, seed: u64) -> RoundRunner<'_> {
        let mut history = History::new(generator_for_seed(seed, campaign.uses_journal), "");
        for (id, enforce_fsync) in partitions_with_fsync_flag(campaign.partitions_per_topic) {
            history.add_partition(id, enforce_fsync);
        }
        RoundRunner { campaign, seed, history }
    }

    fn run_round(
        &mut self,
        round: u64,
        summary: &mut CampaignStats,
    ) -> Result<(), CampaignFailure> {
        let draw = if self.campaign.uses_journal {
            RoundPlan::generate_with_journal
        } else {
            RoundPlan::generate
        };
        let plan = draw(self.seed, round);
        self.history.set_replay_command(self.campaign.replay_command(self.seed, round));
        self.campaign.append_to_ledger(&format!("# round {round}: {plan:?}\n"))?;
        for (number, run) in (round * MAX_RUNS_PER_ROUND as u64..).zip(&plan.runs) {
            self.run_writer(number, *run, summary)?;
        }
        self.history.record_crash(Crash::Kill);
        if self.campaign.copy_data_before_recovery {
            self.copy_data_dir_for_debugging()?;
        }
        let checks = CheckOptions {
            setup: plan.checker_setup,
            append_and_read_back: true,
            reopen_setup: plan.reopen_setup,
        };
        let stats = self.run_checker(checks)?;
        summary.batches_read += stats.batches_read;
        summary.partitions_with_recovered_tail += stats.partitions_with_recovered_tail;
        summary.truncated_bytes += stats.truncated_bytes;
        summary.quarantined_files += stats.quarantined_files;
        summary.journal.replayed_batches += stats.replayed_batches;
        Ok(())
    }

    /// Runs the checker in a separate thread, because its engine may panic or hang.
    fn run_checker(&mut self, checks: CheckOptions) -> Result<CheckStats, Violation> {
        let history = &mut self.history;
        let data = self.campaign.data_dir();
        let hangs = history.violation("a checker that terminates", "it hangs");
        let panicked = history.violation("an engine that does not panic", "a panic, shown above");
        thread::scope(|scope| {
            let (done, ended) = channel::<()>();
            let checking = scope.spawn(move || {
                let _done = done;
                check_directory(history, &data, checks)
            });
            if let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(supervisor::HANG_TIMEOUT) {
                // A scoped thread can be neither cancelled nor detached, so exit the process.
                println!("{hangs}");
                std::process::exit(1);
            }
            checking.join().unwrap_or(Err(panicked))
        })
    }

    fn run_writer(
        &mut self,
        run_number: u64,
        planned: PlannedRun,
        summary: &mut CampaignStats,
    ) -> Result<(), CampaignFailure> {
        let Campaign {
            writer_program: exe,
            partitions_per_topic: partitions,
            shards,
            producers_per_kind: producers,
            uses_journal: journal,
            ..
        } = self.campaign;
        let PlannedRun { kill_point, only_opens, setup } = planned;
        let run = WriterRun {
            data: self.campaign.data_dir(),
            seed: self.seed,
            life: run_number as u32,
            partitions: *partitions,
            setup: setup.unwrap_or(Setup::without_journal(*shards)),
            journal: *journal,
            producers: *producers,
            close_after: kill_point.acks_before_shutdown(),
            only_open: only_opens,
        };
        let result = supervisor::run_writer_until_kill_point(exe, &run, kill_point);
        let result = result.map_err(|error| CampaignFailure::Io(exe.clone(), error))?;
        self.campaign.append_to_ledger(&result.output)?;
        summary.record_run(planned, result.engine_had_opened, &result.ledger);
        self.history.record_ledger(&result.ledger)?;
        match result.process_error {
            None => Ok(()),
            Some(wrong) => {
                let expected = "a process that runs until it is killed or shuts down";
                Err(self.history.violation(expected, wrong).into())
            }
        }
    }

    /// Copies the data directory as the killed process left it, for debugging.
    fn copy_data_dir_for_debugging(&self) -> Result<(), CampaignFailure> {
        let from = self.campaign.data_dir();
        let to = self.campaign.pre_recovery_copy_path();
        remove_dir_if_exists(&to)?;
        let copied = Command::new("cp").args(["-a", "--"]).arg(&from).arg(&to).status();
        match copied.map_err(|error| CampaignFailure::Io(to.clone(), error))? {
            status if status.success() => Ok(()),
            status => Err(CampaignFailure::Io(to, io::Error::other(format!("cp: {status}")))),
        }
    }
}

impl CampaignStats {
    fn record_run(&mut self, run: PlannedRun, had_opened: bool, ledger: &Ledger) {
        let name = match (run.kill_point, run.only_opens, had_opened) {
            (KillPoint::Opening(_), true, false) => "while recovering",
            (KillPoint::Opening(_), true, true) => "after recovery",
            (KillPoint::Opening(_), false, true) => "just opened",
            _ => run.kill_point.name(),
        };
        *self.run_counts_by_kill_phase.entry(name).or_default() += 1;
        for entry in &ledger.entries {
            self.submitted_batches +=
                u64::from(matches!(entry.event, Event::AppendSubmitted { .. }));
            self.acked_admin_changes +=
                u64::from(matches!(entry.event, Event::AdminChangeAcked { .. }));
            self.trims_leaving_nonzero_start_offset += u64::from(matches!(
                entry.event,
                Event::AdminChangeAcked { start_offset_after_trim: 1.., .. }
            ));
            self.acked_batches += u64::from(matches!(entry.event, Event::AppendAcked { .. }));
            if let Event::JournalStatsDelta(used) = entry.event {
                self.journal += used;
            }
        }
    }
}

impl fmt::Display for CampaignStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CampaignStats {
            rounds,
            run_counts_by_kill_phase: runs_by_ending,
            submitted_batches: submitted,
            acked_batches: acked,
            acked_admin_changes: changed,
            batches_read: read,
            ..
        } = self;
        let CampaignStats {
            partitions_with_recovered_tail: recovered,
            truncated_bytes,
            quarantined_files: quarantined,
            trims_leaving_nonzero_start_offset: trimmed,
            ..
        } = self;
        writeln!(f, "{rounds} rounds")?;
        for (name, count) in runs_by_ending {
            writeln!(f, "  {count:6} runs ended {name}")?;
        }
        writeln!(
            f,
            "  {submitted} batches submitted, {acked} acknowledged, {read} read and compared"
        )?;
        writeln!(
            f,
            "  {changed} catalog changes, offset stores and prefix truncations acknowledged"
        )?;
        writeln!(f, "  {trimmed} prefix truncations advanced the start of a log")?;
        writeln!(f, "  {recovered} partitions had data above the durable mark")?;
        if self.journal != JournalStats::default() {
            writeln!(f, "  {}", self.journal)?;
        }
        write!(f, "  {truncated_bytes} bytes truncated, {quarantined} files in quarantine")
    }
}

impl CampaignFailure {
    /// Whether the engine violated a guarantee, as opposed to a failure of the harness.
    pub fn is_violation(&self) -> bool {
        matches!(self, CampaignFailure::Violation(_))
    }
}

impl From<Violation> for CampaignFailure {
    fn from(violation: Violation) -> CampaignFailure {
        CampaignFailure::Violation(Box::new(violation))
    }
}
