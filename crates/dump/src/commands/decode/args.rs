//! Arguments of `decode`.

use clap::{Args, ValueEnum};

/// Decode a hex-encoded value of a wire protocol type.
///
/// With HEX, prints that value as JSON. Otherwise reads one value per line from standard input and
/// prints one line of JSON for each. A blank line is zero bytes. Invalid input prints {"error":
/// ".."}.
///
/// Example: corelog-dump decode identifier 010401000000
#[derive(Debug, Args)]
pub(crate) struct DecodeArgs {
    /// The wire type.
    #[arg(value_name = "TYPE")]
    pub(crate) wire_type: WireType,
    /// The bytes in hex. Spaces, colons, commas, 0x prefixes and runs (00 x 204) are allowed.
    pub(crate) hex: Vec<String>,
}

impl DecodeArgs {
    pub(crate) fn reads_stdin(&self) -> bool {
        self.hex.is_empty() || self.hex == ["-"]
    }
}

/// The wire types that `decode` supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum WireType {
    /// Length-prefixed UTF-8 name.
    Name,
    /// Numeric or string identifier.
    Identifier,
    /// Consumer or consumer group.
    Consumer,
    /// Optional partition id (five bytes).
    OptionalPartition,
    /// How a producer picks the partition.
    Partitioning,
    /// Where a poll starts.
    PollingStrategy,
    /// User headers of one message.
    UserHeaders,
    /// Options of a create or update request.
    OptionsBlock,
    /// A whole batch: header and frames.
    Batch,
}
