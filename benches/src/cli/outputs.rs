//! Writes results: text or JSON to stdout, and output files, which are checked before a run and
//! written after it.

use std::fmt::Display;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, fstat};
use serde::Serialize;
use serde_json::{Value, json};

use super::line_wrap::{WIDE, wrap};
use crate::args::{OutputArgs, WorkDirArgs};
use crate::output_file::{self, is_stdout_redirected_to, write};
use crate::report::{Report, html};
use crate::run::preset::Preset;

/// The file name that stands for standard output.
const STDOUT_PATH: &str = "-";

/// The output files requested on the command line.
#[derive(Debug)]
pub(crate) struct OutputDestinations {
    json: Option<PathBuf>,
    hdr_histogram: Option<PathBuf>,
    csv: Option<PathBuf>,
    html: Option<PathBuf>,
    is_quiet: bool,
}

impl OutputDestinations {
    /// Checks before the run that the output files can be written and would not overwrite anything
    /// important.
    pub(crate) fn try_from_args(
        args: &WorkDirArgs,
        others: &OutputArgs,
    ) -> Result<OutputDestinations, String> {
        let OutputArgs { hdr, csv, html } = others.clone();
        let mut outputs = OutputDestinations {
            json: args.json.clone(),
            hdr_histogram: hdr,
            csv,
            html,
            is_quiet: false,
        };
        let files =
            [&outputs.hdr_histogram, &outputs.csv, &outputs.html].map(|path| path.as_deref());
        if files.into_iter().flatten().any(|path| path.as_os_str() == STDOUT_PATH) {
            return Err("only --json can write to standard output (-)".to_owned());
        }
        let json = outputs.json.as_deref().filter(|_| !outputs.writes_json_to_stdout());
        let all: Vec<&Path> = json.into_iter().chain(files.into_iter().flatten()).collect();
        output_file::check_output_paths(&all, &[], args.dir.as_deref())?;
        let redirected =
            all.iter().find(|path| is_stdout_redirected_to(path)).map(|path| path.display());
        match &redirected {
            Some(path) if outputs.writes_json_to_stdout() => {
                return Err(format!("two outputs cannot both go to {path}; use different files"));
            }
            Some(path) if !args.quiet => print_notice(format_args!(
                "warning: standard output also goes to {path}, so the text report is omitted"
            )),
            _ => {}
        }
        outputs.is_quiet = args.quiet || outputs.writes_json_to_stdout() || redirected.is_some();
        Ok(outputs)
    }

    /// Whether the text report is omitted, either on request or because another output uses
    /// standard output.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    fn writes_json_to_stdout(&self) -> bool {
        self.json.as_ref().is_some_and(|path| path.as_os_str() == STDOUT_PATH)
    }

    /// Writes `value` to the `--json` destination, if there is one.
    pub(crate) fn write_json(&self, value: &impl Serialize) -> Result<(), String> {
        let Some(path) = &self.json else { return Ok(()) };
        if self.writes_json_to_stdout() {
            return print_json(value)
                .map_err(|error| format!("cannot write to standard output: {error}"));
        }
        write(path, |out| writeln!(out, "{:#}", json!(value)))
    }

    /// Writes the JSON and the HTML page of a series of runs.
    pub(crate) fn write_multi_run_results(
        &self,
        preset: Preset,
        points: &[Value],
    ) -> Result<(), String> {
        self.write_json(&points)?;
        let Some(path) = &self.html else { return Ok(()) };
        write(path, |out| {
            out.write_all(html::multi_run_page::render_page(preset, points).as_bytes())
        })
    }

    /// Writes all requested outputs of a run. The JSON is written first, because it contains the
    /// data of all the others.
    pub(crate) fn write(&self, report: &Report<'_>) -> Result<(), String> {
        let json = report.to_json();
        self.write_json(&json)?;
        if let Some(path) = &self.hdr_histogram {
            write(path, |out| report.write_hdr_histogram_log(out))?;
        }
        if let Some(path) = &self.csv {
            write(path, |out| report.write_csv(out))?;
        }
        if let Some(path) = &self.html {
            write(path, |out| out.write_all(html::render_page(&json).as_bytes()))?;
        }
        Ok(())
    }
}

/// Prints text to standard output, with long lines wrapped.
pub(crate) fn print_wrapped(
    render: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    print_within(WIDE, render)
}

/// Like `print_wrapped`, with lines of at most `columns`.
pub(super) fn print_within(
    columns: usize,
    render: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut text = Vec::new();
    render(&mut text)?;
    write_stdout(&wrap(&String::from_utf8_lossy(&text), columns))
}

pub(crate) fn print_json(value: &impl Serialize) -> io::Result<()> {
    write_stdout(&format!("{:#}\n", json!(value)))
}

/// Writes `text` to standard output. A closed pipe or a terminal that has hung up is not an error.
pub(super) fn write_stdout(text: &str) -> io::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) if error.raw_os_error() == Some(libc::EIO) && stdout_is_char_device() => Ok(()),
        result => result,
    }
}

/// Whether standard output is a character device. Unlike `isatty`, this also recognises a terminal
/// that has hung up.
fn stdout_is_char_device() -> bool {
    fstat(io::stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_char_device())
}

/// Writes a notice to standard error. Unlike `eprintln!`, it does not panic if the terminal has
/// been closed.
pub(crate) fn print_notice(message: impl Display) {
    let _ = io::stderr().write_all(wrap(&format!("corelog-bench: {message}"), WIDE).as_bytes());
}

/// Like `print_notice`, but never wraps the line, so that scripts and log searches see a whole
/// error or path.
pub(crate) fn print_notice_unwrapped(message: impl Display) {
    let message = message.to_string().replace(char::is_control, "\u{fffd}");
    let _ = writeln!(io::stderr(), "corelog-bench: {message}");
}

/// Writes each warning to standard error.
pub(crate) fn print_warnings(warnings: impl IntoIterator<Item = impl Display>) {
    warnings.into_iter().for_each(|warning| print_notice(format_args!("warning: {warning}")));
}

/// Reads a result that was written by `--json`, and checks its schema version.
pub(crate) fn read_result_file(path: &Path) -> Result<Value, String> {
    check_schema_version(path, parse_json_file(path)?)
}

pub(crate) fn parse_json_file(path: &Path) -> Result<Value, String> {
    let bytes =
        fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    serde_json::from_slice(&bytes)
        .map_err(|error| format!("{} is not valid JSON: {error}", path.display()))
}

pub(crate) fn check_schema_version(path: &Path, value: Value) -> Result<Value, String> {
    if let Some(preset) =
        value.as_array().and_then(|points| html::multi_run_page::detect_preset(points))
    {
        let path = path.display();
        let name = preset.name();
        return Err(format!("{path} is a result of `run {name}`, which only `report` reads"));
    }
    let schema = u64::from(crate::report::RUN_SCHEMA_VERSION);
    match value["schema"].as_u64() {
        Some(found) if (1..=schema).contains(&found) => Ok(value),
        Some(found) => Err(format!(
            "{} has schema {found}, but this version reads at most schema {schema}; use the \
             version that wrote it",
            path.display()
        )),
        None => {
            Err(format!("{} is not a corelog-bench result: it has no schema field", path.display()))
        }
    }
}
