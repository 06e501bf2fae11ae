//! The commands that run no benchmark: they compare results, check a machine or render a report.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde_json::Value;

use crate::args::{
    CompareArgs, DoctorArgs, ExplicitOptions, FileList, MicroBenchCompareArgs, ReportArgs,
};
use crate::cli::line_wrap::table_width;
use crate::cli::outputs::{
    check_schema_version, parse_json_file, print_json, print_notice_unwrapped, print_warnings,
    print_within, print_wrapped, read_result_file,
};
use crate::compare::{self, FailIfResult, ResultSet};
use crate::doctor;
use crate::interrupt::Interrupt;
use crate::output_file;
use crate::report::upgrade::{upgrade_run, upgrade_series_point};
use crate::report::{Detail, html};
use crate::run_error::RunError;
use crate::work_dir::WorkDir;

/// The exit status when a `--fail-if` condition holds, `corelog-bench moved` finds a regression in
/// the microbenchmarks, or `corelog-bench doctor` finds the machine unsuitable.
const EXIT_CHECK_FAILED: u8 = 1;
/// The exit status when a comparison finds no failure, but cannot rule one out.
const EXIT_INCONCLUSIVE: u8 = 3;

pub(crate) fn compare_run_results(args: &CompareArgs) -> Result<ExitCode, Box<dyn Error>> {
    check_stdout_is_not_an_input(args.a.0.iter().chain(args.b.iter().flat_map(|b| &b.0)))?;
    let a = load_result_set(&args.a)?;
    let mut comparison = match &args.b {
        Some(b) => compare::compare(&a, &load_result_set(b)?, args.confidence),
        None => compare::values_of(&a, args.confidence),
    };
    if comparison.rows.is_empty() {
        return Err("neither side contains `run` metrics".into());
    }
    let mut gate_results = Vec::new();
    for gate in &args.fail_if {
        let results = gate.evaluate(&comparison)?;
        let warnings =
            Vec::from_iter(results.iter().filter_map(FailIfResult::inconclusive_warning));
        print_warnings(&warnings);
        comparison.warnings.extend(warnings.into_iter().filter(|_| args.json));
        gate_results.extend(results);
    }
    match args.json {
        true => print_json(&comparison.to_json(&gate_results))?,
        false => {
            let detail = Detail::from_verbose_flag(args.verbose);
            print_within(table_width(detail), |out| comparison.print(&gate_results, detail, out))?;
        }
    }
    let fails = gate_results.iter().any(|result| result.holds);
    Ok(gate_status(fails, gate_results.iter().any(|result| result.inconclusive)))
}

fn gate_status(fails: bool, is_inconclusive: bool) -> ExitCode {
    match (fails, is_inconclusive) {
        (true, _) => ExitCode::from(EXIT_CHECK_FAILED),
        (false, true) => ExitCode::from(EXIT_INCONCLUSIVE),
        (false, false) => ExitCode::SUCCESS,
    }
}

/// Fails if standard output is redirected to one of the input files.
fn check_stdout_is_not_an_input<'a>(
    inputs: impl Iterator<Item = &'a PathBuf>,
) -> Result<(), String> {
    output_file::check_output_paths(&[], &inputs.map(PathBuf::as_path).collect::<Vec<_>>(), None)
}

fn load_result_set(FileList(paths): &FileList) -> Result<ResultSet, String> {
    let runs = paths
        .iter()
        .map(|path| validate_run_result(path, parse_json_file(path)?))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(ResultSet {
        file_names: paths.iter().map(|path| path.display().to_string()).collect(),
        runs,
    })
}

/// Accepts only a result of `run`. Another command's result would look like a run without metrics.
fn validate_run_result(path: &Path, json: Value) -> Result<Value, String> {
    let run = check_schema_version(path, json)?;
    match run["phases"].is_array() {
        true => Ok(upgrade_run(run)),
        false => Err(format!("{} is not a result of `run`: it has no phases", path.display())),
    }
}

/// Runs `corelog-bench moved`, which compares microbenchmark results.
pub(crate) fn compare_microbenchmarks(
    args: &MicroBenchCompareArgs,
    given: &ExplicitOptions<'_>,
) -> Result<ExitCode, Box<dyn Error>> {
    let read = |files: &FileList| -> Result<Vec<Value>, String> {
        let paths = json_files(files)?;
        check_stdout_is_not_an_input(paths.iter())?;
        paths.iter().map(|path| read_result_file(path)).collect()
    };
    let a = read(&args.a)?;
    let b = read(&args.b)?;
    let comparison =
        compare::compare_microbenchmark_results(&a, &b, args.confidence, args.least / 100.0)?;
    print_warnings(given.micro_bench_compare_warnings(args).iter().chain(&comparison.warnings));
    match args.json {
        true => print_json(&comparison.to_json())?,
        false => print_wrapped(|out| comparison.print(out))?,
    }
    Ok(gate_status(comparison.has_regression(), comparison.is_inconclusive()))
}

/// Returns the given paths, with each directory replaced by the `.json` files in it.
fn json_files(FileList(paths): &FileList) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();
    for path in paths.iter() {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let read_error = |error| format!("cannot read {}: {error}", path.display());
        let before = files.len();
        for entry in fs::read_dir(path).map_err(read_error)? {
            let file = entry.map_err(read_error)?.path();
            files.extend(file.extension().is_some_and(|end| end == "json").then_some(file));
        }
        if files.len() == before {
            return Err(format!("{} contains no results (*.json)", path.display()));
        }
        files[before..].sort();
    }
    Ok(files)
}

pub(crate) fn run_doctor(args: &DoctorArgs) -> Result<ExitCode, Box<dyn Error>> {
    if !args.dir.is_dir() {
        let dir = args.dir.display();
        return Err(
            format!("{dir} is not a directory; pass a directory on the disk to check").into()
        );
    }
    let interrupt = Interrupt::on_signals()?;
    let work_dir = WorkDir::create_in(&args.dir, false)?;
    work_dir.earlier_run_notices().iter().for_each(print_notice_unwrapped);
    let progress = corelog_cli::progress::ProgressLine::start("doctor");
    let diagnosis = doctor::diagnose_machine(&args.dir, &work_dir, &interrupt);
    drop(progress);
    interrupt.check().map_err(RunError::from)?;
    match args.json {
        true => print_json(&diagnosis)?,
        false => print_wrapped(|out| diagnosis.print(out))?,
    }
    Ok(gate_status(!diagnosis.is_suitable, false))
}

/// Runs `corelog-bench report`, which renders a JSON result as an HTML page.
pub(crate) fn write_html_report(args: &ReportArgs) -> Result<ExitCode, Box<dyn Error>> {
    let page = match parse_json_file(&args.result)? {
        Value::Array(mut points) => {
            let preset = html::multi_run_page::detect_preset(&points).ok_or_else(|| {
                format!(
                    "{} contains no results of `run scale` or `run sweep`",
                    args.result.display()
                )
            })?;
            points.iter_mut().for_each(upgrade_series_point);
            html::multi_run_page::render_page(preset, &points)
        }
        json => html::render_page(&validate_run_result(&args.result, json)?),
    };
    output_file::check_output_paths(&[&args.html], &[&args.result], None)?;
    if args.html.as_os_str() == "-" {
        print_warnings(["--html: this writes a file named -; use /dev/stdout to print the page"]);
    }
    output_file::write(&args.html, |out| out.write_all(page.as_bytes()))?;
    Ok(ExitCode::SUCCESS)
}
