//! Arguments of `verify`.

use std::path::PathBuf;

use clap::Args;

use crate::commands::topic_args::TopicArgs;
use crate::scan::walk::VerificationLevel;

/// Verify all checksums and format rules, and print a verdict for each file.
///
/// The verdict is clean, torn_tail (damage with nothing readable after it, as left by a crash) or
/// corrupt (damage followed by readable batches, or below the durable mark in the partition's
/// manifest). The journals of a data directory are verified too, and each partition lists the
/// batches that are only in a journal. Except for a single file, the last line is a summary:
/// passed, failed or incomplete.
///
/// --stream, --topic and --partition act like naming the directories of the selected partitions.
///
/// Example: corelog-dump verify --json /var/lib/corelog | jq '.files[] | select(.verdict != "clean")'
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Data directories, topics, partitions or .log files.
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) topics: TopicArgs,
    /// Print one JSON document instead of text.
    #[arg(long)]
    pub(crate) json: bool,
    /// Which checksums to verify.
    #[arg(long, value_enum, default_value_t = VerificationLevel::Full)]
    pub(crate) level: VerificationLevel,
    /// Number of files to verify in parallel. Defaults to the number of CPUs.
    #[arg(long, value_name = "N")]
    pub(crate) jobs: Option<std::num::NonZeroUsize>,
}
