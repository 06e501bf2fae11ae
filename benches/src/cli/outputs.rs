//! Where results go: text or JSON on stdout, and files, which are checked before a run and written
//! after it.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, fstat};
use serde_json::Value;

use super::wrap::wrap;
use crate::args::OutputArgs;
use crate::report::{Report, html};
use crate::run::preset::Preset;

/// As the name of a file: standard output.
const STDOUT: &str = "-";

/// The files that a command was asked for.
#[derive(Debug)]
pub(crate) struct Outputs {
    json: Option<PathBuf>,
    hdr: Option<PathBuf>,
    csv: Option<PathBuf>,
    html: Option<PathBuf>,
}

impl Outputs {
    /// Makes sure that they can be written: said before the run, not after it.
    pub(crate) fn check(json: Option<&Path>, others: &OutputArgs) -> Result<Outputs, String> {
        let OutputArgs { hdr, csv, html } = others.clone();
        let outputs = Outputs { json: json.map(Path::to_owned), hdr, csv, html };
        let files = [&outputs.hdr, &outputs.csv, &outputs.html];
        if files.into_iter().flatten().any(|path| path.as_os_str() == STDOUT) {
            return Err("only --json can write to standard output (-)".to_owned());
        }
        let json = outputs.json.as_ref().filter(|_| !outputs.json_to_stdout());
        let mut all: Vec<&PathBuf> = json.into_iter().chain(files.into_iter().flatten()).collect();
        all.iter().try_for_each(|path| probe(path).map_err(|error| cannot_write(path, &error)))?;
        all.sort();
        match all.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(format!(
                "two outputs cannot both go to {}; use different files",
                pair[0].display()
            )),
            None => Ok(outputs),
        }
    }

    /// Whether stdout is the JSON's: then nothing else may be printed there.
    pub(crate) fn json_to_stdout(&self) -> bool {
        self.json.as_ref().is_some_and(|path| path.as_os_str() == STDOUT)
    }

    /// Writes the JSON.
    pub(crate) fn write_json(&self, value: &Value) -> Result<(), String> {
        let Some(path) = &self.json else { return Ok(()) };
        if self.json_to_stdout() {
            return print_json(value)
                .map_err(|error| format!("cannot write to standard output: {error}"));
        }
        write(path, |out| writeln!(out, "{value:#}"))
    }

    /// Writes the JSON and the page of a series of runs.
    pub(crate) fn write_series(&self, preset: Preset, points: &[Value]) -> Result<(), String> {
        self.write_json(&serde_json::json!(points))?;
        let Some(path) = &self.html else { return Ok(()) };
        write(path, |out| out.write_all(html::series::page(preset, points).as_bytes()))
    }

    /// Writes everything that a run was asked for, JSON first: it has all the others need.
    pub(crate) fn write(&self, report: &Report<'_>) -> Result<(), String> {
        let json = report.to_json();
        self.write_json(&json)?;
        if let Some(path) = &self.hdr {
            write(path, |out| report.write_hdr(out))?;
        }
        if let Some(path) = &self.csv {
            write(path, |out| report.write_csv(out))?;
        }
        if let Some(path) = &self.html {
            write(path, |out| out.write_all(html::page(&json).as_bytes()))?;
        }
        Ok(())
    }
}

/// Checks that `path` can be written. It leaves no empty file, in case the run fails or is killed.
fn probe(path: &Path) -> io::Result<()> {
    match File::create_new(path) {
        Ok(_) => fs::remove_file(path),
        Err(_) => File::options().append(true).create(true).open(path).map(drop),
    }
}

/// Prints text to standard output, with long lines wrapped.
pub(crate) fn print(render: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    let mut text = Vec::new();
    render(&mut text)?;
    to_stdout(&wrap(&String::from_utf8_lossy(&text)))
}

pub(crate) fn print_json(value: &Value) -> io::Result<()> {
    to_stdout(&format!("{value:#}\n"))
}

/// A reader that has gone away is not an error.
fn to_stdout(text: &str) -> io::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) if error.raw_os_error() == Some(libc::EIO) && stdout_is_device() => Ok(()),
        told => told,
    }
}

/// Unlike `isatty`, this also recognises a terminal that has hung up.
fn stdout_is_device() -> bool {
    fstat(io::stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_char_device())
}

/// Writes a notice to standard error. Unlike `eprintln!`, it does not panic after a hangup.
pub(crate) fn notify(message: impl Display) {
    let _ = io::stderr().write_all(wrap(&format!("corelog-bench: {message}")).as_bytes());
}

/// Like `notify`, but on one line, so that scripts and log searches get a whole error or path.
pub(crate) fn notify_unwrapped(message: impl Display) {
    let _ = writeln!(io::stderr(), "corelog-bench: {message}");
}

/// Writes a whole file.
pub(crate) fn write(
    path: &Path,
    tell: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), String> {
    let written = File::create(path).and_then(|file| {
        let mut out = BufWriter::new(file);
        tell(&mut out)?;
        out.flush()
    });
    written.map_err(|error| cannot_write(path, &error))
}

/// Reads a result that was written by `--json` and has a schema.
pub(crate) fn read_json(path: &Path) -> Result<Value, String> {
    check_schema(path, parse_json(path)?)
}

pub(crate) fn parse_json(path: &Path) -> Result<Value, String> {
    let bytes =
        fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    serde_json::from_slice(&bytes)
        .map_err(|error| format!("{} is not valid JSON: {error}", path.display()))
}

pub(crate) fn check_schema(path: &Path, value: Value) -> Result<Value, String> {
    if let Some(preset) = value.as_array().and_then(|points| html::series::preset(points)) {
        let (path, name) = (path.display(), preset.name());
        return Err(format!("{path} is a result of `run {name}`, which only `report` reads"));
    }
    let schema = u64::from(crate::report::SCHEMA);
    match value["schema"].as_u64() {
        Some(found) if found == schema => Ok(value),
        Some(found) => Err(format!(
            "{} has schema {found}, but this version reads schema {schema}; use the version that \
             wrote it",
            path.display()
        )),
        None => {
            Err(format!("{} is not a corelog-bench result: it has no schema field", path.display()))
        }
    }
}

fn cannot_write(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_checked_before_the_run() {
        let place = crate::place::tests::test_dir("outputs");
        let path = |name: &str| Some(place.path().join(name));
        let with = |csv, html| OutputArgs { csv, html, ..OutputArgs::default() };
        let fit = Outputs::check(path("a").as_deref(), &with(path("b"), path("c"))).unwrap();
        assert!(!fit.json_to_stdout());
        let stdout = Outputs::check(Some(Path::new("-")), &with(None, None)).unwrap();
        assert!(stdout.json_to_stdout());
        for (json, others, word) in [
            (path("a"), with(path("b"), path("a")), "both go to"),
            (path("none/a"), with(None, None), "cannot write"),
            (None, with(path("none/a"), None), "cannot write"),
            (None, with(Some("-".into()), None), "only --json"),
        ] {
            let error = Outputs::check(json.as_deref(), &others).unwrap_err();
            assert!(error.contains(word), "{error}");
        }
        for name in ["a", "b", "c"] {
            assert!(!place.path().join(name).exists());
        }
    }

    #[test]
    fn only_results_of_this_schema_are_read() {
        let place = crate::place::tests::test_dir("outputs-read");
        let path = place.path().join("result");
        for (text, word) in [
            ("{", "not valid JSON"),
            ("[]", "no schema"),
            ("{\"schema\": 2}", "has schema 2"),
            ("{\"schema\": \"1\"}", "no schema"),
        ] {
            fs::write(&path, text).unwrap();
            let error = read_json(&path).unwrap_err();
            assert!(error.contains(word), "{text}: {error}");
        }
        fs::write(&path, "{\"schema\": 1, \"x\": 2}").unwrap();
        assert_eq!(read_json(&path).unwrap()["x"], 2);
        fs::remove_file(&path).unwrap();
        assert!(read_json(&path).unwrap_err().contains("cannot read"));
    }
}
