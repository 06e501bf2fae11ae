//! What the help shows: the common options, and examples that fit 80 columns.

use clap::Arg;
use corelog_cli::ignored_options::is_listed;

pub(super) const RUN_SHORT_HELP_OPTIONS: &str =
    "dir keep json html verbose partitions total duration rate batch-messages message-size ack";

pub(super) const CRASH_SHORT_HELP_OPTIONS: &str =
    "dir keep json lives batches shards partitions batch-messages message-size ack journal";

/// Hides all options but the `common` ones from `-h`. `--help` still lists them.
pub(super) fn limit_short_help_to(common: &'static str) -> impl Fn(Arg) -> Arg {
    move |arg| {
        let is_tuning = arg.get_long().is_some_and(|name| !is_listed(common, name));
        arg.hide_short_help(is_tuning)
    }
}

pub(super) const PROGRAM_EXAMPLES: &str = "\
Examples:
  corelog-bench doctor --dir /mnt/disk
  corelog-bench run --dir /mnt/disk/bench --json a.json --html a.html
  corelog-bench compare a.json b.json";

pub(super) const RUN_EXAMPLES: &str = "\
Examples:
  corelog-bench run --dir /mnt/disk/bench --json a.json --html a.html
  corelog-bench run mixed --duration 30s --rate 200MB/s

-h omits the options for shards, rounds, the journal and topics; --help has all.";

pub(super) const RAW_IO_BASELINE_EXAMPLES: &str = "\
Examples:
  corelog-bench ceiling --dir /mnt/disk/bench --blocks 4k,1m --depths 1,32";

pub(super) const CRASH_EXAMPLES: &str = "\
Examples:
  corelog-bench crash --dir /mnt/disk/bench --lives 100 --journal

-h omits the tuning options; --help has all.";

pub(super) const VERIFY_EXAMPLES: &str = "\
Examples:
  corelog-bench run --dir /mnt/disk/bench --total 1G --keep
  corelog-bench verify /mnt/disk/bench";

pub(super) const COMPARE_EXAMPLES: &str = "\
Examples:
  corelog-bench compare a.json b.json --fail-if 'poll.mb_per_s<-5%'";

pub(super) const MICRO_BENCH_COMPARE_EXAMPLES: &str = "\
Examples:
  corelog-bench moved .bench-baseline target/bench-results";

pub(super) const DOCTOR_EXAMPLES: &str = "\
Examples:
  corelog-bench doctor --dir /mnt/disk";

pub(super) const REPORT_EXAMPLES: &str = "\
Examples:
  corelog-bench report a.json --html a.html";

pub(super) const SCHEMA_EXAMPLES: &str = "\
Examples:
  corelog-bench schema compare";

pub(super) const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  corelog-bench completions bash > corelog-bench.bash";

pub(super) const MAN_EXAMPLES: &str = "\
Examples:
  corelog-bench man run | man -l -";
