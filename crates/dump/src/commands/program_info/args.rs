//! Arguments of `schema`, `completions` and `man`.

use clap::{Args, ValueEnum};
use corelog_cli::completions::Shell;

/// Print the JSON Schema of a command's output.
///
/// Example: corelog-dump schema verify
#[derive(Debug, Args)]
pub(crate) struct SchemaArgs {
    /// The output whose schema to print.
    #[arg(value_name = "OUTPUT")]
    pub(crate) output: JsonOutputKind,
}

/// Outputs that have a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum JsonOutputKind {
    /// `verify --json`.
    Verify,
    /// `journal --json`, with and without --records. With --messages it is that of `show`.
    Journal,
    /// `bucket --json`, with and without --segments.
    Bucket,
    /// `repair --json`, with and without --apply.
    Repair,
    /// `index check --json` and `index rebuild --json`.
    Index,
    /// `index show --json`.
    IndexShow,
    /// A line of `index show --ndjson`.
    IndexEntry,
    /// `ls --json`.
    Ls,
    /// `stats --json`.
    Stats,
    /// `offsets --json`.
    Offsets,
    /// `hex --json`.
    Hex,
    /// `diff --json`.
    Diff,
    /// `show --json`, with and without --messages.
    Show,
    /// A line of `show --ndjson`.
    ShowBatch,
    /// A line of `show --messages --ndjson`.
    ShowMessage,
    /// A line of `follow --ndjson`.
    FollowBatch,
    /// A line of `follow --messages --ndjson`.
    FollowMessage,
    /// A line of `extract --format ndjson`.
    Extract,
    /// A value printed by `decode`.
    Decode,
}

/// Print a completion script for a shell.
///
/// Example: corelog-dump completions bash > /usr/share/bash-completion/completions/corelog-dump
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell to generate completions for.
    #[arg(value_name = "SHELL")]
    pub(crate) shell: Shell,
}

/// Print the manual page for the program or for one command.
///
/// Example: corelog-dump man verify | man -l -
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// The command, such as `verify` or `index check`.
    #[arg(value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}
