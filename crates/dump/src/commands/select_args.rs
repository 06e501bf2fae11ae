//! Which batches and messages: the flags that several commands share.

use std::ops::Range;

use clap::Args;
use regex::bytes::Regex;

use crate::scan::ranges::{self, Moments};
use crate::scan::select::{KeyMatch, Selection};

/// Flags that select.
#[derive(Debug, Args)]
pub(crate) struct SelectArgs {
    /// Select offsets: A..B (excluding B), A.., ..B or a single offset.
    #[arg(long, value_name = "A..B", value_parser = ranges::offsets, allow_hyphen_values = true)]
    offset: Option<Range<u64>>,
    /// Select batches by server timestamp: A..B, A.. or ..B. Each bound is an RFC 3339 time, a
    /// date, a relative time (-1h, -15m, now) or microseconds since 1970.
    #[arg(long, value_name = "A..B", value_parser = ranges::moments, allow_hyphen_values = true)]
    time: Option<Moments>,
    /// Select messages with this id. Repeat to match any of several.
    #[arg(long, value_name = "ID", value_parser = id)]
    id: Vec<u128>,
    /// Select messages with this user header key, or key and value. Repeat to require several.
    #[arg(long, value_name = "K[=V]", value_parser = KeyMatch::parse)]
    key: Vec<KeyMatch>,
    /// Select messages whose payload matches this regular expression.
    #[arg(long, value_name = "REGEX")]
    grep: Option<Regex>,
    /// Select messages whose payload does not match this regular expression.
    #[arg(long, value_name = "REGEX")]
    not_grep: Option<Regex>,
}

fn id(text: &str) -> Result<u128, String> {
    text.parse().map_err(|_| "expected a decimal number of at most 128 bits".to_string())
}

impl SelectArgs {
    /// What was selected, `now` being the present in microseconds.
    pub(crate) fn resolve(self, now: u64) -> Selection {
        Selection {
            offsets: self.offset.unwrap_or(0..u64::MAX),
            times: self.time.map_or(0..u64::MAX, |time| time.resolve(now)),
            ids: self.id,
            keys: self.key,
            grep: self.grep,
            not_grep: self.not_grep,
        }
    }
}
