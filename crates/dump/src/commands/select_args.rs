//! The flags that select batches and messages. Several commands share them.

use std::ops::Range;
use std::time::UNIX_EPOCH;

use clap::Args;
use regex::bytes::{Regex, RegexBuilder};

use crate::failure::Failure;
use crate::scan::offset_parsing;
use crate::scan::select::{Selection, UserHeaderFilter};
use crate::scan::time_range::{self, TimeRange};
use crate::session::Session;

/// The flags that select which batches and messages a command processes.
#[derive(Debug, Args)]
pub(crate) struct SelectArgs {
    /// Select offsets: A..B (excluding B), A.., ..B or a single offset.
    #[arg(long, value_name = "A..B", value_parser = offset_parsing::parse_offset_range, allow_hyphen_values = true)]
    offset: Option<Range<u64>>,
    /// Select batches by server timestamp: A..B, A.., ..B or a single day. Each bound is a date or
    /// time (2026-11-29 20:22:26, in UTC unless a zone is given), a relative time (-1h30m, now,
    /// today, yesterday) or a Unix time with a unit (s, ms, us or ns; the default is us).
    #[arg(long, value_name = "A..B", value_parser = time_range::parse, allow_hyphen_values = true)]
    time: Option<TimeRange>,
    /// Select messages with this id: a number or a UUID. Repeat to match any of several.
    #[arg(long, value_name = "ID", value_parser = parse_message_id_in_both_byte_orders)]
    id: Vec<[u128; 2]>,
    /// Select messages with this user header key, or key and value. Repeat to require several.
    #[arg(long, value_name = "K[=V]", value_parser = UserHeaderFilter::parse)]
    key: Vec<UserHeaderFilter>,
    /// Select messages whose payload matches this regular expression.
    #[arg(long, value_name = "REGEX")]
    grep: Option<String>,
    /// Select messages whose payload does not match this regular expression.
    #[arg(long, value_name = "REGEX")]
    not_grep: Option<String>,
    /// Ignore case in --grep and --not-grep.
    #[arg(short, long)]
    ignore_case: bool,
    /// Take --grep and --not-grep as plain text instead of regular expressions.
    #[arg(short = 'F', long)]
    fixed_strings: bool,
}

/// Parses a message id into the two values that it may denote. Clients store a UUID either as a
/// little-endian number or byte for byte, so both byte orders must match.
fn parse_message_id_in_both_byte_orders(text: &str) -> Result<[u128; 2], String> {
    if let Some(id) = offset_parsing::parse_number(text) {
        return Ok([id, id]);
    }
    let uuid = text.trim().trim_start_matches("urn:uuid:").trim_matches(['{', '}']);
    let groups: Vec<usize> = uuid.split('-').map(str::len).collect();
    let is_uuid = matches!(groups[..], [8, 4, 4, 4, 12] | [32]) && !uuid.starts_with('+');
    match u128::from_str_radix(&uuid.replace('-', ""), 16) {
        Ok(id) if is_uuid => Ok([id, id.swap_bytes()]),
        _ => Err("expected a UUID, or a decimal or 0x number of at most 128 bits".to_string()),
    }
}

impl SelectArgs {
    /// Returns warnings about flags that probably do not select what the user meant.
    fn warnings(&self, now: u64) -> Vec<String> {
        let warnings = self.time.iter().flat_map(|time| time.warnings(now));
        let empty =
            self.offset.iter().filter(|range| range.is_empty()).map(|Range { end, .. }| {
                format!(
                    "warning: --offset: the range is empty, because its end is excluded; write \
                 --offset {end} for that one message"
                )
            });
        warnings.map(|why| format!("warning: --time: {why}")).chain(empty).collect()
    }

    /// Converts the flags to a selection, and prints their warnings.
    pub(crate) fn resolve(&self, session: &mut Session) -> Result<Selection, Failure> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        self.warnings(now).iter().try_for_each(|it| session.print_diagnostic(it))?;
        let compile = |flag, text: &Option<String>| {
            text.as_ref().map(|it| self.compile(flag, it)).transpose()
        };
        Ok(Selection {
            has_explicit_offset_range: self.offset.is_some(),
            offsets: self.offset.clone().unwrap_or(0..u64::MAX),
            timestamps: self.time.as_ref().map_or(0..u64::MAX, |it| it.resolve_to_unix_micros(now)),
            message_ids: self.id.concat(),
            user_header_filters: self.key.clone(),
            payload_must_match: compile("--grep", &self.grep)?,
            payload_must_not_match: compile("--not-grep", &self.not_grep)?,
            ..Selection::everything()
        })
    }

    fn compile(&self, flag: &str, text: &str) -> Result<Regex, Failure> {
        let pattern = if self.fixed_strings { &regex::escape(text) } else { text };
        RegexBuilder::new(pattern).case_insensitive(self.ignore_case).build().map_err(|why| {
            let advice = match why {
                regex::Error::Syntax(_) => "\nto search for plain text, add --fixed-strings",
                _ => "",
            };
            Failure::Other(format!("{flag}: {why}{advice}"))
        })
    }
}
