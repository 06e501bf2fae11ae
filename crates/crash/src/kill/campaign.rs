//! Runs many rounds of kills, collects statistics, and keeps the files of a failed round.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::Command;

use corelog_testkit::machine::run_command;

use crate::campaign::{Failure, Rounds, exit_if_hung, recreate_dir, remove_dir_if_exists};
use crate::checker::{CheckOptions, CheckStats, check_directory};
use crate::history::{Crash, History, Violation};
use crate::ledger::{Event, Ledger};
use crate::setup::{JournalStats, Setup};
use crate::{damage_events, runtime};

use super::plan::{KillPoint, MAX_RUNS_PER_ROUND, PlannedRun, RoundPlan};
use super::writer::WriterRun;
use super::{generator_for_seed, partitions_with_fsync_flag, supervisor};

/// The number of rounds per data directory. The next directory starts empty, with the next seed.
const ROUNDS_PER_DIRECTORY: u64 = 8;

/// The options of a kill campaign.
#[derive(Debug, Clone, clap::Args)]
pub struct Campaign {
    /// Working directory with O_DIRECT support; its `data`, `killed` and `ledger` are overwritten
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    rounds: Rounds,
    /// Partitions in each of the three topics
    #[arg(long, default_value_t = 2)]
    partitions: u32,
    /// Shards in the writer's engine
    #[arg(long, default_value_t = 2, conflicts_with = "journal")]
    shards: usize,
    /// Producers of each of the three kinds
    #[arg(long, default_value_t = 1)]
    producers: u32,
    /// Copy the data to `killed` before recovery
    #[arg(long)]
    copies: bool,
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
    /// What the checks after the rounds found.
    pub checks: CheckStats,
    /// How much the journals were used.
    pub journal: JournalStats,
}

/// The state of the rounds that share one data directory: their seed and history.
struct RoundRunner<'a> {
    campaign: &'a Campaign,
    seed: u64,
    history: History,
}

impl Campaign {
    /// Runs the campaign, and adds to `summary`. The writer processes run this program with its internal
    /// subcommand, `life`.
    ///
    /// # Errors
    /// The first failure. The directory then holds the evidence.
    pub fn run(&self, summary: &mut CampaignStats) -> Result<(), Failure> {
        if self.rounds.journal {
            damage_events::install_subscriber();
        }
        let mut runner = RoundRunner::new(self, self.rounds.seed);
        for number in self.rounds.numbers(100) {
            let round = number % ROUNDS_PER_DIRECTORY;
            if round == 0 {
                self.remove_work_files()?;
                recreate_dir(&self.data_dir())?;
                runner = RoundRunner::new(
                    self,
                    self.rounds.seed.wrapping_add(number / ROUNDS_PER_DIRECTORY),
                );
            }
            let add_evidence =
                |it: Failure| it.with_note(format!("evidence: {}", self.dir.display()));
            runner.run_round(round, summary).map_err(add_evidence)?;
            summary.rounds += 1;
        }
        self.remove_work_files()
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

    /// Removes the data directory, its copy and the ledger.
    fn remove_work_files(&self) -> Result<(), Failure> {
        remove_dir_if_exists(&self.data_dir())?;
        remove_dir_if_exists(&self.pre_recovery_copy_path())?;
        match fs::remove_file(self.ledger_path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Failure::io("remove", &self.ledger_path(), error))
            }
            _ => Ok(()),
        }
    }

    /// Appends `text` to the ledger file immediately, because the checker might crash this process.
    fn append_to_ledger(&self, text: &str) -> Result<(), Failure> {
        let path = self.ledger_path();
        let file = fs::OpenOptions::new().create(true).append(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| Failure::io("write", &path, error))
    }

    /// Returns the command that reruns this directory's rounds, up to and including `round`.
    fn replay_command(&self, seed: u64, round: u64) -> String {
        let Campaign { partitions, shards, producers, .. } = self;
        let setup =
            if self.rounds.journal { "--journal".to_owned() } else { format!("--shards {shards}") };
        format!(
            "corelog-kill --dir DIR --copies --seed {seed} --rounds {} --partitions {partitions} \
             {setup} --producers {producers} {} (timing varies; repeat if it passes)",
            round + 1,
            runtime::command_line_flag()
        )
    }
}

impl RoundRunner<'_> {
    fn new(campaign: &Campaign, seed: u64) -> RoundRunner<'_> {
        let mut history = History::new(generator_for_seed(seed, campaign.rounds.journal), "");
        for (id, enforce_fsync) in partitions_with_fsync_flag(campaign.partitions) {
            history.add_partition(id, enforce_fsync);
        }
        RoundRunner { campaign, seed, history }
    }

    fn run_round(&mut self, round: u64, summary: &mut CampaignStats) -> Result<(), Failure> {
        let draw = if self.campaign.rounds.journal {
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
        if self.campaign.copies {
            self.copy_data_dir_for_debugging()?;
        }
        let checks = CheckOptions {
            setup: plan.checker_setup,
            append_and_read_back: true,
            reopen_setup: plan.reopen_setup,
        };
        let stats = self.run_checker(checks)?;
        summary.checks += stats;
        summary.journal.replayed_batches += stats.replayed_batches;
        Ok(())
    }

    /// Runs the checker, whose engine may panic or hang.
    fn run_checker(&mut self, checks: CheckOptions) -> Result<CheckStats, Violation> {
        let history = &mut self.history;
        let hangs = history.violation("a checker that terminates", "it hangs").to_string();
        let panicked = history.violation("an engine that does not panic", "a panic, shown above");
        let check =
            AssertUnwindSafe(|| check_directory(history, &self.campaign.data_dir(), checks));
        exit_if_hung(supervisor::HANG_TIMEOUT, hangs, || catch_unwind(check))
            .unwrap_or(Err(panicked))
    }

    fn run_writer(
        &mut self,
        run_number: u64,
        planned: PlannedRun,
        summary: &mut CampaignStats,
    ) -> Result<(), Failure> {
        let Campaign { partitions, shards, producers, rounds, .. } = *self.campaign;
        let PlannedRun { kill_point, only_opens, setup } = planned;
        let run = WriterRun {
            data: self.campaign.data_dir(),
            seed: self.seed,
            run_number: run_number as u32,
            partitions,
            setup: setup.unwrap_or(Setup::without_journal(shards)),
            journal: rounds.journal,
            producers,
            close_after: kill_point.acks_before_shutdown(),
            only_open: only_opens,
        };
        let result = supervisor::run_writer_until_kill_point(&run, kill_point);
        let result = result.map_err(|error| Failure::io("run a writer in", &run.data, error))?;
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
    fn copy_data_dir_for_debugging(&self) -> Result<(), Failure> {
        let from = self.campaign.data_dir();
        let to = self.campaign.pre_recovery_copy_path();
        remove_dir_if_exists(&to)?;
        run_command(Command::new("cp").args(["-a", "--"]).args([from, to]))?;
        Ok(())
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
            match entry.event {
                Event::AppendSubmitted { .. } => self.submitted_batches += 1,
                Event::AppendAcked { .. } => self.acked_batches += 1,
                Event::AdminChangeAcked { start_offset_after_trim: start, .. } => {
                    self.acked_admin_changes += 1;
                    self.trims_leaving_nonzero_start_offset += u64::from(start > 0);
                }
                Event::JournalStatsDelta(used) => self.journal += used,
                _ => {}
            }
        }
    }
}

impl fmt::Display for CampaignStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CampaignStats { submitted_batches, acked_batches, acked_admin_changes, .. } = self;
        let CheckStats { batches_read, truncated_bytes, quarantined_files, .. } = self.checks;
        let trimmed = self.trims_leaving_nonzero_start_offset;
        let recovered = self.checks.partitions_with_recovered_tail;
        writeln!(f, "{} rounds", self.rounds)?;
        for (name, count) in &self.run_counts_by_kill_phase {
            writeln!(f, "  {count:6} runs ended {name}")?;
        }
        writeln!(
            f,
            "  {submitted_batches} batches submitted, {acked_batches} acknowledged, {batches_read} read and compared\n  \
             {acked_admin_changes} catalog changes, offset stores and prefix truncations acknowledged\n  \
             {trimmed} prefix truncations advanced the start of a log\n  \
             {recovered} partitions had data above the durable mark"
        )?;
        if self.journal != JournalStats::default() {
            writeln!(f, "  {}", self.journal)?;
        }
        write!(f, "  {truncated_bytes} bytes truncated, {quarantined_files} files in quarantine")
    }
}
