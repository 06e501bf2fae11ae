//! Arguments of `extract`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::commands::select_args::SelectArgs;
use crate::commands::topic_args::TopicArgs;
use crate::output::rows::PayloadEncoding;

/// Export the selection as raw batches or NDJSON messages, or pipe its payloads to a command.
///
/// The raw format holds only the selected messages, with their offsets and times; consecutive
/// batches form a valid segment file. Only corelog-dump can read an export whose batches are not
/// consecutive. --pipe runs COMMAND once in a shell, writes all payloads to
/// its standard input and passes its output through. Extraction stops if the command closes its
/// input. Exits with 2 if the command fails or is killed.
///
/// Example: corelog-dump extract --offset 1200..1300 --pipe 'jq .price' streams/0/topics/0/partitions/0
#[derive(Debug, Args)]
pub(crate) struct ExtractArgs {
    /// Segment files (plain or gzip), directories that contain them, or - for standard input.
    #[arg(required = true, value_name = "FILE")]
    pub(crate) paths: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) topics: TopicArgs,
    #[command(flatten)]
    pub(crate) select: SelectArgs,
    /// Export the last N selected messages of all partitions, oldest first.
    #[arg(long, value_name = "N")]
    pub(crate) tail: Option<u64>,
    /// Output format: raw (batches) or ndjson (messages).
    #[arg(long, value_enum, default_value = "raw", hide_possible_values = true)]
    pub(crate) format: ExtractFormat,
    /// Write to this new file; - is standard output, the default. Given a directory, raw batches are
    /// written to a file in it that is named like a segment. That directory must be outside of
    /// every input, partition and data directory.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Payload encoding for --format ndjson: text, hex, base64 or none.
    #[arg(long, value_enum, value_name = "AS", default_value = "base64")]
    #[arg(hide_possible_values = true)]
    pub(crate) payload: PayloadEncoding,
    /// Write message payloads to the standard input of this shell command.
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["output", "format", "payload"])]
    pub(crate) pipe: Option<String>,
    /// Payload framing for --pipe: line (newline after each) or length (four-byte little-endian
    /// length before each).
    #[arg(
        long,
        value_enum,
        default_value = "line",
        hide_possible_values = true,
        requires = "pipe"
    )]
    pub(crate) framing: PayloadFraming,
}

/// What is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExtractFormat {
    /// Batches as in a segment.
    Raw,
    /// One line of JSON per message.
    Ndjson,
}

/// How payloads are delimited when they are piped to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PayloadFraming {
    /// A newline after each payload.
    Line,
    /// A four-byte length before each payload.
    Length,
}
