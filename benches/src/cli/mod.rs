//! Command dispatch: selects the measurement and its directory, and sets the exit status.

mod analysis_commands;
mod documentation_commands;
mod line_wrap;
mod outputs;

use std::error::Error;
use std::process::ExitCode;
use std::slice;
use std::thread;
use std::time::SystemTime;

use clap::{CommandFactory, FromArgMatches};
use corelog::Limits;
use corelog::internal::raise_soft_limits;
use corelog::machine::{Resources, Runtime};
use corelog_cli::ignored_options::GivenOptions;
use corelog_cli::progress::hide_while;
use serde_json::json;

use crate::args::{
    BlockSize, Cli, Command, CrashArgs, ExplicitOptions, OutputArgs, Percentiles,
    RawIoBaselineArgs, RunArgs, VerifyArgs, WorkDirArgs, parse_with_fio_hints,
};
use crate::cli::line_wrap::{NARROW, table_width};
use crate::cli::outputs::{
    OutputDestinations, print_notice, print_notice_unwrapped, print_warnings, print_within,
    print_wrapped,
};
use crate::crash;
use crate::engine_adapter::engine::CorelogOpener;
use crate::interrupt::{Interrupt, ShutdownWatchdogGuard};
use crate::live_throughput::LiveCounters;
use crate::machine::{Machine, Mount};
use crate::progress::Progress;
use crate::raw_io::{RawIo, RawIoError, Step, sweep};
use crate::report::{Detail, Report, warnings};
use crate::run::kept_rounds::{KeptRoundRecord, VerifyResults};
use crate::run::preset::Preset;
use crate::run::series::{SeriesPoint, SeriesRow};
use crate::run::{self, RunEndReason, StepStart};
use crate::run_error::RunError;
use crate::work_dir::{WorkDir, WorkDirError};

/// The data read back differs from the data that was sent.
const EXIT_DATA_MISMATCH: u8 = 1;
/// A usage error or an I/O error.
const EXIT_FAILED: u8 = 2;
/// Stopped by SIGINT, SIGTERM or SIGHUP.
const EXIT_INTERRUPTED: u8 = 130;

/// The notice that replaces an empty report.
const NOTHING_MEASURED_NOTICE: &str = "interrupted before anything was measured";

/// Parses the command line and runs the selected command.
pub fn main() -> ExitCode {
    let mut program = Cli::command();
    let matches = parse_with_fio_hints(&mut program);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let given = ExplicitOptions(GivenOptions::new(&program, &matches));
    let done = match cli.command {
        Command::Run(args) => match args.preset {
            Preset::Sweep => run_benchmark_series::<run::sweep::SweepPoint>(&args, &given),
            Preset::Scale => run_benchmark_series::<run::scale::ShardCountResult>(&args, &given),
            _ => run_engine_benchmark(&args, &given),
        },
        Command::RawIo(args) => measure_baseline(&args, &given),
        Command::Crash(args) => run_crash_test(&args),
        Command::Verify(args) => verify_data_of_earlier_run(&args),
        Command::AppendUntilKilled { data_dir } => {
            crash::append_until_killed(&data_dir).map(|()| ExitCode::SUCCESS)
        }
        Command::Compare(args) => analysis_commands::compare_run_results(&args),
        Command::Moved(args) => analysis_commands::compare_microbenchmarks(&args, &given),
        Command::Doctor(args) => analysis_commands::run_doctor(&args),
        Command::Report(args) => analysis_commands::write_html_report(&args),
        Command::Schema(args) => documentation_commands::print_schema(&args),
        Command::Completions { shell } => documentation_commands::print_completions(shell),
        Command::Man { command } => documentation_commands::print_man_page(command.as_slice()),
    };
    match done {
        Ok(code) => code,
        Err(error) => {
            print_notice_unwrapped(&error);
            ExitCode::from(exit_code(error.as_ref()))
        }
    }
}

fn exit_code(error: &(dyn Error + 'static)) -> u8 {
    let is_interrupted = |error: &RawIoError| error.step == Step::Interrupted;
    match error.downcast_ref::<RunError>() {
        Some(RunError::Mismatch(_)) => EXIT_DATA_MISMATCH,
        Some(error) if error.is_interrupt() => EXIT_INTERRUPTED,
        _ if error.downcast_ref().is_some_and(is_interrupted) => EXIT_INTERRUPTED,
        _ => EXIT_FAILED,
    }
}

fn run_engine_benchmark(
    args: &RunArgs,
    given: &ExplicitOptions<'_>,
) -> Result<ExitCode, Box<dyn Error>> {
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let mut settings = args.settings(cpus)?;
    warn_about_block_sizes(&args.work_dir, [&args.raw_io_block]);
    let interrupt = Interrupt::on_signals()?;
    let outputs = OutputDestinations::try_from_args(&args.work_dir, &args.output)?;
    let quiet = outputs.is_quiet();
    print_warnings(given.run_warnings(args, slice::from_ref(&settings), quiet));
    raise_and_report_resource_limits(settings.runtime, settings.shards, quiet);

    // Declared first so that it outlives the working directory, whose removal on drop can be slow.
    let _slow_stop_guard = print_notice_on_slow_shutdown(&interrupt);
    let mut work_dir = acquire_work_dir(&args.work_dir)?;
    let machine = Machine::detect(work_dir.path()).with_background_load();
    let resize_notes = run::shrink_run_to_fit_disk(&mut settings, &work_dir, &interrupt)?;
    let live = LiveCounters::default();
    let progress = Progress::start("run", args.work_dir.quiet, &live);
    let started = SystemTime::now();
    let mut on_step = |StepStart { round, expected_rounds, step, name }: StepStart<'_>| {
        let steps = settings.steps.len() as u32;
        let work = format!("round {} of {expected_rounds}: {name}", round + 1);
        progress.show(round * steps + step as u32, expected_rounds * steps, "steps done", &work);
    };
    let result = run::run(&CorelogOpener, &settings, &work_dir, &interrupt, &live, &mut on_step);
    drop(progress);
    let mut outcome = keep_files_on_mismatch(result, &mut work_dir)?;
    outcome.notes.extend(resize_notes);
    settings.remove_omitted_rounds(outcome.completed_rounds);
    let percentiles = args.percentiles.clone().unwrap_or_default();
    let report = Report {
        settings: &settings,
        machine: &machine,
        results: &outcome,
        started_at: started,
        percentiles,
    };
    match outcome.is_empty() {
        true => print_notice(NOTHING_MEASURED_NOTICE),
        false if quiet => report_rounds_without_appends(&outcome),
        false => print_within(NARROW, |out| report.print(args.detail(), out))?,
    }
    outputs.write(&report)?;
    report_kept_files(&work_dir);
    Ok(exit_status_for(outcome.end_reason))
}

/// Runs a preset that consists of several runs.
fn run_benchmark_series<R: SeriesRow>(
    args: &RunArgs,
    given: &ExplicitOptions<'_>,
) -> Result<ExitCode, Box<dyn Error>> {
    if args.work_dir.keep || args.output.hdr.is_some() || args.output.csv.is_some() {
        let name = args.preset.name();
        return Err(format!(
            "the {name} preset does not support --keep, --hdr or --csv; use them with another \
             preset, which makes a single run"
        )
        .into());
    }
    let mut grid =
        R::settings_of_all_runs(args, thread::available_parallelism().map_or(1, usize::from))?;
    warn_about_block_sizes(&args.work_dir, [&args.raw_io_block]);
    let interrupt = Interrupt::on_signals()?;
    let outputs = OutputDestinations::try_from_args(&args.work_dir, &args.output)?;
    let quiet = outputs.is_quiet();
    print_warnings(given.run_warnings(args, &grid, quiet));
    let detail = Detail::from_verbose_flag(args.verbose);
    let print_line = |line: &str| match quiet {
        true => Ok(()),
        false => print_within(table_width(detail), |out| writeln!(out, "{line}")),
    };
    raise_and_report_resource_limits(args.runtime, grid[grid.len() - 1].shards, quiet);

    let _slow_stop_guard = print_notice_on_slow_shutdown(&interrupt);
    let mut work_dir = acquire_work_dir(&args.work_dir)?;
    let machine = &Machine::detect(work_dir.path()).with_background_load();
    print_line(&format!("{}\n{}", machine.summary_line(), R::heading(&grid[0], detail)))?;
    let mut points = Vec::new();
    let mut run_all = || -> Result<RunEndReason, Box<dyn Error>> {
        let live = LiveCounters::default();
        let progress = Progress::start("run", args.work_dir.quiet, &live);
        let count = grid.len() as u32;
        for (number, settings) in (0..).zip(&mut grid) {
            progress.show(number, count, "runs done", "");
            work_dir.remove_benchmark_data()?;
            let resize_notes = run::shrink_run_to_fit_disk(settings, &work_dir, &interrupt)?;
            let started = SystemTime::now();
            let result =
                run::run(&CorelogOpener, settings, &work_dir, &interrupt, &live, &mut |_| ());
            let mut outcome = hide_while(|| keep_files_on_mismatch(result, &mut work_dir))?;
            outcome.notes.extend(resize_notes);
            if quiet {
                hide_while(|| report_rounds_without_appends(&outcome));
            }
            let row = R::new(settings, &outcome);
            let line = row.line(detail);
            let percentiles = Percentiles::default();
            let report =
                Report { settings, machine, results: &outcome, started_at: started, percentiles };
            points
                .push(serde_json::to_value(SeriesPoint { row, metadata: report.metadata_json() })?);
            if outcome.end_reason == RunEndReason::Interrupted {
                return Ok(outcome.end_reason);
            }
            hide_while(|| print_line(&line))?;
        }
        Ok(RunEndReason::Complete)
    };
    // Delay any error, so that the warnings about the rows already printed still appear.
    let end_reason = run_all();
    if let Ok(end_reason) = end_reason {
        let series = json!({"ended": end_reason, "planned_rows": grid.len()});
        points.iter_mut().for_each(|point| point["series"] = series.clone());
    }
    let warnings = warnings::warnings_of_run_series(&points);
    if !warnings.is_empty() {
        print_line(&format!("\n{}", warnings.join("\n")))?;
    }
    let end_reason = end_reason?;
    outputs.write_multi_run_results(args.preset, &points)?;
    Ok(exit_status_for(end_reason))
}

/// Reports the rounds that measured no append, even with `--quiet`.
fn report_rounds_without_appends(outcome: &run::RunResults) {
    outcome
        .notes
        .iter()
        .filter(|note| note.contains(run::NO_APPENDS_MEASURED_NOTE))
        .for_each(print_notice);
}

/// Acquires the working directory, reports the files of earlier runs, and warns if it is not on a
/// disk.
fn acquire_work_dir(args: &WorkDirArgs) -> Result<WorkDir, WorkDirError> {
    let work_dir = WorkDir::take(args.dir.as_deref(), args.keep)?;
    work_dir.earlier_run_notices().iter().filter(|_| !args.quiet).for_each(print_notice_unwrapped);
    warn_unless_quiet(
        args,
        Mount::find_for_dir(work_dir.path())
            .and_then(|mount| mount.ram_backed_warning())
            .as_deref(),
    );
    Ok(work_dir)
}

fn warn_about_block_sizes<'a>(args: &WorkDirArgs, blocks: impl IntoIterator<Item = &'a BlockSize>) {
    blocks.into_iter().for_each(|block| warn_unless_quiet(args, block.warning.as_deref()));
}

fn warn_unless_quiet(args: &WorkDirArgs, warning: Option<&str>) {
    if let Some(warning) = warning.filter(|_| !args.quiet) {
        print_notice(format_args!("warning: {warning}"));
    }
}

/// Raises the soft resource limits. Reports the raised limits, any fallback runtime, and any
/// defaults that were scaled down.
fn raise_and_report_resource_limits(runtime: Runtime, shards: u16, quiet: bool) {
    if let Some(notice) = runtime.fallback_notice().filter(|_| !quiet) {
        print_notice(notice);
    }
    let mut notes = raise_soft_limits();
    let limits = Resources::detect().fit(Limits::default(), shards.into());
    if limits != Limits::default() {
        let files = limits.active_files + limits.open_files;
        let mib = limits.write_bytes >> 20;
        notes.push(format!("scaled to the machine: {files} open files and {mib} MiB per shard"));
    }
    if !quiet && !notes.is_empty() {
        print_notice(notes.join("; "));
    }
}

fn run_crash_test(args: &CrashArgs) -> Result<ExitCode, Box<dyn Error>> {
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let settings = args.settings(cpus)?;
    let interrupt = Interrupt::on_signals()?;
    let outputs = OutputDestinations::try_from_args(&args.work_dir, &OutputArgs::default())?;
    raise_and_report_resource_limits(settings.runtime, settings.shards, outputs.is_quiet());
    // Declared first so that it outlives the working directory, whose removal on drop can be slow.
    let _slow_stop_guard = print_notice_on_slow_shutdown(&interrupt);
    let mut work_dir = acquire_work_dir(&args.work_dir)?;
    let quiet = outputs.is_quiet();
    let progress = Progress::start("crash", args.work_dir.quiet, &LiveCounters::default());
    let mut on_process = |number| progress.show(number, args.lives, "processes killed", "");
    let result = crash::run_kill_and_verify_cycles(
        &settings,
        args.lives,
        args.batches,
        &work_dir,
        &interrupt,
        &mut on_process,
    );
    drop(progress);
    let outcome = keep_files_on_mismatch(result, &mut work_dir)?;
    if !quiet {
        print_wrapped(|out| outcome.print(out))?;
    }
    outputs.write_json(&outcome)?;
    report_kept_files(&work_dir);
    Ok(exit_status_for(outcome.end_reason))
}

fn verify_data_of_earlier_run(args: &VerifyArgs) -> Result<ExitCode, Box<dyn Error>> {
    let interrupt = Interrupt::on_signals()?;
    let VerifyArgs { dir, quiet, json } = args.clone();
    let work_dir = WorkDirArgs { dir: Some(dir), keep: true, quiet, json };
    let outputs = OutputDestinations::try_from_args(&work_dir, &OutputArgs::default())?;
    let work_dir = WorkDir::revisit(&args.dir)?;
    let kept = KeptRoundRecord::load_all(&work_dir)?;
    let Some(last) = kept.last() else {
        return Err(format!(
            "{} contains no complete round of appends; pass the --dir of `crash --keep`, or of \
             `run --keep` with a preset other than fsync",
            work_dir.path().display()
        )
        .into());
    };
    let next = last.round.saturating_add(1);
    if work_dir.round_dir(next).exists() {
        print_warnings([format!("round {next} is incomplete and cannot be verified")]);
    }
    let quiet = outputs.is_quiet();
    let live = LiveCounters::default();
    let progress = Progress::start("verify", args.quiet, &live);
    let count = kept.len() as u32;
    let mut checked = VerifyResults::default();
    for (number, round) in (0..).zip(kept) {
        progress.show(number, count, "rounds verified", "");
        let stats = round.verify_kept_files(&work_dir, &interrupt, &live)?;
        if interrupt.is_raised() {
            checked.end_reason = RunEndReason::Interrupted;
            break;
        }
        let round_result = checked.add(round.round, &stats);
        if !quiet {
            hide_while(|| print_wrapped(|out| round_result.print(out)))?;
        }
    }
    drop(progress);
    outputs.write_json(&checked)?;
    Ok(exit_status_for(checked.end_reason))
}

fn measure_baseline(
    args: &RawIoBaselineArgs,
    given: &ExplicitOptions<'_>,
) -> Result<ExitCode, Box<dyn Error>> {
    args.validate()?;
    warn_about_block_sizes(&args.work_dir, &args.blocks);
    let interrupt = Interrupt::on_signals()?;
    let outputs = OutputDestinations::try_from_args(&args.work_dir, &OutputArgs::default())?;
    print_warnings(given.raw_io_baseline_warnings(args));
    let work_dir = acquire_work_dir(&args.work_dir)?;
    work_dir.need_space(sweep::disk_bytes_needed(args), Some("--total"))?;
    let machine = Machine::detect(work_dir.path()).with_background_load();
    let live = LiveCounters::default();
    let raw_io = RawIo::new(work_dir.raw_io_dir()?, interrupt).with_live_counters(&live);
    let quiet = outputs.is_quiet();
    let progress = Progress::start("ceiling", args.work_dir.quiet, &live);
    let mut on_round = |number| progress.show(number, args.rounds, "rounds done", "");
    let measured = sweep::measure(&raw_io, args, machine, &mut on_round);
    drop(progress);
    let sweep = measured?;
    match sweep.is_empty() {
        true => print_notice(NOTHING_MEASURED_NOTICE),
        false if quiet => {}
        false => print_within(NARROW, |out| sweep.print(out))?,
    }
    outputs.write_json(&sweep)?;
    report_kept_files(&work_dir);
    Ok(exit_status_for(sweep.ended))
}

/// Returns the exit status for the way in which a run ended. Reports an interruption, even with
/// `--quiet`.
fn exit_status_for(end_reason: RunEndReason) -> ExitCode {
    match end_reason {
        RunEndReason::Interrupted => {
            print_notice("interrupted, so any results are partial");
            ExitCode::from(EXIT_INTERRUPTED)
        }
        RunEndReason::Complete | RunEndReason::TimeLimit => ExitCode::SUCCESS,
    }
}

/// Arranges for a notice that explains how to exit immediately if stopping takes a long time.
fn print_notice_on_slow_shutdown(interrupt: &Interrupt) -> ShutdownWatchdogGuard {
    interrupt.notify_if_shutdown_is_slow(|| {
        print_notice(
            "stopping after in-flight operations and cleanup; a second signal \
             exits immediately and leaves the files",
        );
    })
}

/// Returns `result` unchanged. After a data mismatch, keeps the files for inspection.
fn keep_files_on_mismatch<T>(
    result: Result<T, RunError>,
    work_dir: &mut WorkDir,
) -> Result<T, RunError> {
    if let Err(RunError::Mismatch(_)) = result {
        work_dir.keep_evidence();
        report_kept_files(work_dir);
    }
    result
}

fn report_kept_files(work_dir: &WorkDir) {
    if work_dir.keeps() {
        print_notice_unwrapped(format_args!("files kept in {}", work_dir.path().display()));
    }
}
