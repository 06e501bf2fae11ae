//! The flags of the commands that examine results or the machine: `compare`, `moved` (which
//! compares micro-benchmark results), `doctor`, `report` and `schema`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;

use crate::compare::FailIfCondition;
use crate::report::schema::JsonOutputKind;

/// The arguments of `compare`.
#[derive(Debug, Clone, Args)]
pub(crate) struct CompareArgs {
    /// Result of `run --json` before the change; separate several files with commas
    #[arg(value_name = "A")]
    pub(crate) a: FileList,

    /// Results after the change, in the same form; not needed to check limits on A's values
    #[arg(value_name = "B", required_unless_present = "fail_if")]
    pub(crate) b: Option<FileList>,

    /// Exit with status 1 if EXPR holds: a change such as `append.mb_per_s<-5%`, or a limit such
    /// as `durable.p99>10ms` or `value:append.mb_per_s<1000`; repeatable
    ///
    /// A change is in percent of A (`durable.p99>10%`) or in the metric's unit (`durable.p99>+50`).
    /// If the rounds are too noisy or too few, the output says "cannot tell" and the status is 3. `value:`
    /// and a time without a sign test the last result alone, regardless of noise.
    #[arg(long, value_name = "EXPR")]
    pub(crate) fail_if: Vec<FailIfCondition>,

    /// Confidence level of the intervals, in percent
    #[arg(long, value_name = "PERCENT", default_value = "99", value_parser = parse_confidence)]
    pub(crate) confidence: f64,

    /// List every metric with its interval, under the name that --fail-if takes
    #[arg(short, long)]
    pub(crate) verbose: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Results of the benchmarks in benches/micro, before and after.
#[derive(Debug, Clone, Args)]
pub(crate) struct MicroBenchCompareArgs {
    /// Results of `--json` before the change: a file, a comma-separated list or a directory
    #[arg(value_name = "A")]
    pub(crate) a: FileList,

    /// Results after the change, in the same form
    #[arg(value_name = "B")]
    pub(crate) b: FileList,

    /// Confidence level in percent; at 99, expect one false result per hundred rows
    #[arg(long, value_name = "PERCENT", default_value = "99.9", value_parser = parse_confidence)]
    pub(crate) confidence: f64,

    /// Ignore changes smaller than this percentage, even if they are significant
    #[arg(long, value_name = "PERCENT", default_value_t = 5.0)]
    pub(crate) least: f64,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// A comma-separated list of file names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileList(pub(crate) Vec<PathBuf>);

impl FromStr for FileList {
    type Err = String;

    fn from_str(text: &str) -> Result<FileList, String> {
        let files: Vec<PathBuf> = text.split(',').map(PathBuf::from).collect();
        match files.iter().all(|file| !file.as_os_str().is_empty()) {
            true => Ok(FileList(files)),
            false => Err("a file name is empty".to_owned()),
        }
    }
}

/// The arguments of `doctor`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DoctorArgs {
    /// An existing directory on the disk to check; your files in it are not touched
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The arguments of `report`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReportArgs {
    /// Result of `run --json`, with any preset
    #[arg(value_name = "RESULT")]
    pub(crate) result: PathBuf,

    /// Write the HTML report to FILE
    #[arg(long, value_name = "FILE")]
    pub(crate) html: PathBuf,
}

/// The arguments of `schema`.
#[derive(Debug, Clone, Args)]
pub(crate) struct SchemaArgs {
    /// Command whose JSON output to describe
    #[arg(value_enum, value_name = "COMMAND", default_value = "run")]
    pub(crate) of: JsonOutputKind,
}

fn parse_confidence(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(percent) if (50.0..100.0).contains(&percent) => Ok(percent / 100.0),
        _ => Err("expected a percentage of at least 50 and below 100".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::args::{Cli, Command};

    #[test]
    fn compare_parses_files_conditions_and_confidence() {
        let parse = |flags: &str| {
            let words = format!("corelog-bench compare {flags}");
            Cli::try_parse_from(words.split_whitespace()).map_err(|error| error.to_string())
        };
        let Command::Compare(args) =
            parse("a,b c --fail-if p99>5% --fail-if x<-1 --confidence 95").unwrap().command
        else {
            unreachable!("compare was asked for")
        };
        assert_eq!((args.a.0.len(), args.b.unwrap().0.len(), args.fail_if.len()), (2, 1, 2));
        assert_eq!((args.confidence, args.json), (0.95, false));
        for (flags, word) in [
            ("a", "<B>"),
            ("a, b", "a file name is empty"),
            ("a b --confidence 100", "a percentage"),
            ("a b --confidence NaN", "a percentage"),
            ("a b --fail-if p99", "use the form"),
        ] {
            let error = parse(flags).unwrap_err();
            assert!(error.contains(word), "{flags}: {error}");
        }
    }
}
