//! The command line, with one file per command. Scripts rely on the flag names. Contradictory flags
//! are rejected here.

mod block_size;
mod compare;
mod crash;
mod fio_hints;
mod help;
mod ineffective_options;
mod journal;
mod output;
mod percentiles;
mod rate;
mod raw_io_baseline;
mod run;
mod topic_storage;
mod units;
mod verify;
mod work_dir;

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, Subcommand};
use corelog::machine::Runtime;
use corelog_cli::completions::Shell;

pub(crate) use self::block_size::BlockSize;
pub(crate) use self::compare::{
    CompareArgs, DoctorArgs, FileList, MicroBenchCompareArgs, ReportArgs, SchemaArgs,
};
pub(crate) use self::crash::CrashArgs;
pub(crate) use self::fio_hints::parse_with_fio_hints;
pub(crate) use self::ineffective_options::ExplicitOptions;
pub(crate) use self::output::OutputArgs;
pub(crate) use self::percentiles::Percentiles;
pub(crate) use self::raw_io_baseline::RawIoBaselineArgs;
pub(crate) use self::run::RunArgs;
pub(crate) use self::units::{DurationArg, RangeArg};
pub(crate) use self::verify::VerifyArgs;
pub(crate) use self::work_dir::WorkDirArgs;

/// Benchmark Corelog against the raw I/O baseline of the same disk, in one run
#[derive(Debug, Parser)]
#[command(name = "corelog-bench", version = corelog_cli::VERSION, max_term_width = 100)]
#[command(after_help = help::PROGRAM_EXAMPLES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Append, poll and verify every byte, and compare with raw io_uring on the same disk
    ///
    /// Exit status: 0 success, 1 data mismatch, 2 usage or I/O error, 130 interrupted.
    #[command(after_help = help::RUN_EXAMPLES, mut_args = help::limit_short_help_to(help::RUN_SHORT_HELP_OPTIONS))]
    Run(Box<RunArgs>),
    /// Measure the raw I/O baseline: throughput by block size and queue depth, and synced writes
    #[command(name = "ceiling", after_help = help::RAW_IO_BASELINE_EXAMPLES)]
    RawIo(RawIoBaselineArgs),
    /// Repeatedly kill a writer and verify that every acknowledged append survives
    ///
    /// Exit status: 0 success, 1 missing or different data, 2 usage or I/O error, 130 interrupted.
    #[command(after_help = help::CRASH_EXAMPLES, mut_args = help::limit_short_help_to(help::CRASH_SHORT_HELP_OPTIONS))]
    Crash(CrashArgs),
    /// Verify every byte and checksum in the files that --keep left, without the engine
    ///
    /// Exit status: 0 success, 1 missing or different data, 2 usage or I/O error, 130 interrupted.
    #[command(after_help = help::VERIFY_EXAMPLES)]
    Verify(VerifyArgs),
    /// The process that `crash` and `run recovery` kill
    #[command(name = APPEND_UNTIL_KILLED_SUBCOMMAND, hide = true)]
    AppendUntilKilled { data_dir: PathBuf },
    /// Compare two results and separate real changes from noise
    ///
    /// Exit status: 0 success; 1 a --fail-if condition holds; 2 usage error or a --fail-if metric
    /// is missing; 3 the rounds are too noisy or too few to decide a --fail-if condition.
    #[command(after_help = help::COMPARE_EXAMPLES)]
    Compare(CompareArgs),
    /// List the micro-benchmark rows that changed between two sets of results
    ///
    /// Exit status: 0 no regression, 1 a row is worse or missing, 2 usage error or no results,
    /// 3 the rounds of a row are too noisy or too few to tell.
    #[command(after_help = help::MICRO_BENCH_COMPARE_EXAMPLES)]
    Moved(MicroBenchCompareArgs),
    /// Check that this machine and a directory are suitable, and suggest fixes
    ///
    /// Exit status: 0 suitable (possibly with warnings), 1 the engine cannot run here, 2 usage or
    /// I/O error, 130 interrupted.
    #[command(after_help = help::DOCTOR_EXAMPLES)]
    Doctor(DoctorArgs),
    /// Render a JSON result as an HTML report
    #[command(after_help = help::REPORT_EXAMPLES)]
    Report(ReportArgs),
    /// Print the JSON Schema of a command's --json output
    #[command(after_help = help::SCHEMA_EXAMPLES)]
    Schema(SchemaArgs),
    /// Print a completion script for a shell
    #[command(after_help = help::COMPLETIONS_EXAMPLES)]
    Completions {
        /// The shell to generate completions for
        #[arg(value_name = "SHELL")]
        shell: Shell,
    },
    /// Print the manual page for the program or for one command
    #[command(after_help = help::MAN_EXAMPLES)]
    Man {
        /// The command, such as `run`
        #[arg(value_name = "COMMAND")]
        command: Option<String>,
    },
}

/// The name of the hidden subcommand that runs the writer process for the crash tests.
pub(crate) const APPEND_UNTIL_KILLED_SUBCOMMAND: &str = "append-until-killed";

/// Parses `--runtime`, and declares its values for the help and for shell completion.
pub(crate) fn runtime_parser() -> impl TypedValueParser<Value = Runtime> {
    let names = [Runtime::Glommio, Runtime::Ring, Runtime::Epoll].map(Runtime::name);
    PossibleValuesParser::new(names).try_map(|name| name.parse::<Runtime>())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_cli_definition_passes_claps_checks() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_topic_options_heading_covers_only_the_topic_flags() {
        for (command, flags) in [("run", 3), ("crash", 0)] {
            let mut cli = Cli::command();
            let command = cli.find_subcommand_mut(command).unwrap();
            let headed = |arg: &&clap::Arg| arg.get_help_heading() == Some("Topic options");
            let named: Vec<_> =
                command.get_arguments().filter(headed).map(clap::Arg::get_id).collect();
            assert_eq!(named.len(), flags, "{named:?}");
        }
    }
}
