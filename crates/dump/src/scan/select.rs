//! Filters that select batches and messages.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use corelog_format::{Batch, BatchHeader, Frame, HeaderValue};
use regex::bytes::Regex;

use crate::output::render;
use crate::scan::visible_start::visible_start;
use crate::source::discover::Partition;

/// A set of filters. A message is selected if it passes all of them. The default selects nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct Selection {
    /// The range of message offsets. An end of `u64::MAX` means no upper bound.
    pub(crate) offsets: Range<u64>,
    /// Whether the user specified `offsets`.
    pub(crate) has_explicit_offset_range: bool,
    /// The range of the batch's `base_timestamp`, in microseconds. An end of `u64::MAX` means no
    /// upper bound.
    pub(crate) timestamps: Range<u64>,
    /// A message must have one of these ids, unless the list is empty.
    pub(crate) message_ids: Vec<u128>,
    /// A message must have all of these user headers.
    pub(crate) user_header_filters: Vec<UserHeaderFilter>,
    /// A pattern that the payload must match.
    pub(crate) payload_must_match: Option<Regex>,
    /// A pattern that the payload must not match.
    pub(crate) payload_must_not_match: Option<Regex>,
    /// If set, only this many of the newest selected messages are wanted (`--tail`). The commands
    /// apply this limit themselves; [`Selection::matches`] ignores it.
    pub(crate) last_messages_count: Option<u64>,
    /// Additional upper bounds on `offsets`, by partition directory. Batches from that offset on
    /// are not visited.
    pub(crate) partition_end_offsets: Arc<BTreeMap<PathBuf, u64>>,
    /// Whether to ignore a partition's visible start.
    pub(crate) includes_deleted_messages: bool,
    /// Whether a forward visit includes the intact messages of damaged batches, as new batches.
    pub(crate) salvages_damaged_batches: bool,
    /// The offsets from the requested start to the partition's visible start, which
    /// [`Selection::for_partition`] has removed from `offsets`.
    pub(crate) deleted_offsets: Range<u64>,
}

/// A user header that a message must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UserHeaderFilter {
    key: String,
    value: Option<String>,
}

impl Selection {
    /// Returns a selection that matches every message.
    pub(crate) fn everything() -> Selection {
        Selection { offsets: 0..u64::MAX, timestamps: 0..u64::MAX, ..Selection::default() }
    }

    /// Returns the selection for `partition`, with its visible start and its entry in
    /// `partition_end_offsets` applied.
    pub(crate) fn for_partition(&self, partition: &Partition) -> Selection {
        let start = if self.includes_deleted_messages { 0 } else { visible_start(partition) };
        let end = self.partition_end_offsets.get(&partition.dir).map_or(u64::MAX, |end| *end);
        Selection {
            offsets: self.offsets.start.max(start)..self.offsets.end.min(end),
            deleted_offsets: self.offsets.start..start,
            ..self.clone()
        }
    }

    /// The visible start that [`Selection::for_partition`] has applied, or 0.
    pub(crate) fn visible_start(&self) -> u64 {
        self.deleted_offsets.end
    }

    /// Whether a batch with this header may contain selected messages.
    pub(crate) fn may_match_batch(&self, header: &BatchHeader) -> bool {
        let end = header.end_offset().unwrap_or(u64::MAX);
        self.offsets.start < end
            && header.base_offset < self.offsets.end
            && self.timestamps.start <= header.base_timestamp
            && (header.base_timestamp < self.timestamps.end || self.timestamps.end == u64::MAX)
    }

    /// Whether no selected message can come after the batch with this header. `times_rise` means
    /// that the batches are also ordered by timestamp.
    pub(crate) fn selects_nothing_after_batch(
        &self,
        header: &BatchHeader,
        times_rise: bool,
    ) -> bool {
        header.end_offset().is_none_or(|end| end >= self.offsets.end)
            || times_rise && header.base_timestamp >= self.timestamps.end
    }

    /// Whether a message is selected. Its batch must have passed [`Selection::may_match_batch`].
    pub(crate) fn matches(&self, header: &BatchHeader, frame: &Frame<'_>) -> bool {
        let offset = render::message_offset(header, frame);
        self.offsets.start <= offset
            && (offset < self.offsets.end || self.offsets.end == u64::MAX)
            && (self.message_ids.is_empty() || self.message_ids.contains(&frame.id()))
            && self.user_header_filters.iter().all(|key| key.matches(frame))
            && self.payload_must_match.as_ref().is_none_or(|grep| grep.is_match(frame.payload()))
            && self.payload_must_not_match.as_ref().is_none_or(|it| !it.is_match(frame.payload()))
    }

    /// The selected messages of `batch` from the offset `from` on.
    pub(crate) fn messages<'a>(
        &'a self,
        batch: &'a Batch<'a>,
        from: u64,
    ) -> impl Iterator<Item = Frame<'a>> {
        let header = batch.header();
        batch.frames().filter(move |it| {
            render::message_offset(header, it) >= from && self.matches(header, it)
        })
    }

    /// Whether any of a batch's messages from the offset `from` on is selected.
    pub(crate) fn matches_any_message(&self, batch: &Batch<'_>, from: u64) -> bool {
        self.messages(batch, from).next().is_some()
    }
}

impl UserHeaderFilter {
    /// Parses `K` or `K=V`. The key ends at the first `=`.
    pub(crate) fn parse(text: &str) -> Result<UserHeaderFilter, String> {
        let (key, value) = match text.split_once('=') {
            Some((key, value)) => (key, Some(value.to_string())),
            None => (text, None),
        };
        if key.is_empty() {
            return Err("missing key; use K or K=V".to_string());
        }
        Ok(UserHeaderFilter { key: key.to_string(), value })
    }

    fn matches(&self, frame: &Frame<'_>) -> bool {
        frame.user_headers().untyped().map_while(Result::ok).any(|(key, value)| {
            value_matches_text(&key, &self.key)
                && self.value.as_ref().is_none_or(|wanted| value_matches_text(&value, wanted))
        })
    }
}

/// Whether `text` represents `value`: a string verbatim, a number in decimal, `true` or `false`, or
/// bytes in hex with optional `0x` and spaces.
fn value_matches_text(value: &HeaderValue<'_>, text: &str) -> bool {
    match *value {
        HeaderValue::String(string) => string == text,
        HeaderValue::Raw(bytes)
        | HeaderValue::Unknown { bytes, .. }
        | HeaderValue::Invalid { bytes, .. } => bytes_match_hex(bytes, text),
        HeaderValue::Bool(value) => text == if value { "true" } else { "false" },
        HeaderValue::Float32(value) => text.parse() == Ok(value),
        HeaderValue::Float64(value) => text.parse() == Ok(value),
        HeaderValue::Int8(value) => text.parse() == Ok(value),
        HeaderValue::Int16(value) => text.parse() == Ok(value),
        HeaderValue::Int32(value) => text.parse() == Ok(value),
        HeaderValue::Int64(value) => text.parse() == Ok(value),
        HeaderValue::Int128(value) => text.parse() == Ok(value),
        HeaderValue::Uint8(value) => text.parse() == Ok(value),
        HeaderValue::Uint16(value) => text.parse() == Ok(value),
        HeaderValue::Uint32(value) => text.parse() == Ok(value),
        HeaderValue::Uint64(value) => text.parse() == Ok(value),
        HeaderValue::Uint128(value) => text.parse() == Ok(value),
    }
}

fn bytes_match_hex(bytes: &[u8], text: &str) -> bool {
    let digits = text.strip_prefix("0x").unwrap_or(text).chars().filter(|c| !" :".contains(*c));
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|c| c.to_digit(16)).eq(nibbles.map(|nibble| Some(u32::from(nibble))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_values_match_their_text_form() {
        let matches = [
            (HeaderValue::String("a=b"), "a=b"),
            (HeaderValue::Raw(&[0x00, 0xab]), "0x00Ab"),
            (HeaderValue::Raw(&[0x00, 0xab]), "00ab"),
            (HeaderValue::Raw(&[0x00, 0xab]), "00 ab"),
            (HeaderValue::Bool(true), "true"),
            (HeaderValue::Int8(-7), "-7"),
            (HeaderValue::Uint128(u128::MAX), "340282366920938463463374607431768211455"),
            (HeaderValue::Float32(0.1), "0.1"),
            (HeaderValue::Float64(1e3), "1000"),
        ];
        for (value, text) in matches {
            assert!(value_matches_text(&value, text), "{value:?} {text}");
            assert!(!value_matches_text(&value, &format!("{text}1")), "{value:?}");
            assert!(!value_matches_text(&value, ""), "{value:?}");
        }
    }

    #[test]
    fn a_user_header_filter_is_split_into_key_and_value_at_the_first_equals_sign() {
        let parsed = |text| UserHeaderFilter::parse(text).map(|m| (m.key, m.value));
        assert_eq!(parsed("k"), Ok(("k".into(), None)));
        assert_eq!(parsed("k="), Ok(("k".into(), Some(String::new()))));
        assert_eq!(parsed("k=a=b"), Ok(("k".into(), Some("a=b".into()))));
        assert!(parsed("=v").is_err());
    }
}
