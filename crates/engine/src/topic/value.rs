//! Parses and validates an option's value as a client sends it. Each option has one canonical type,
//! and also accepts human-readable text.

use std::time::Duration;

use bytesize::ByteSize;
use corelog_format::{Compression, HeaderValue};
use corelog_storage::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};

use super::option::{DURABILITY_PERSISTED, DURABILITY_REPLICATED, NO_LIMIT, TopicOption};

const FLUSH_THRESHOLD_MESSAGES_MAX: u32 = 16_777_216;
const FLUSH_THRESHOLD_BYTES_MAX: u64 = 1 << 30;
const NEVER_EXPIRE_SPELLINGS: [&str; 5] =
    ["unlimited", "none", "None", "Unlimited", "never_expire"];
const SERVER_DEFAULT_SPELLINGS: [&str; 4] =
    ["default", "server_default", "Default", "Server_default"];
const ZERO_BYTES_SPELLINGS: [&str; 5] = ["0", "unlimited", "Unlimited", "none", "None"];

/// The parsed value of an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionValue {
    Compression(Compression),
    /// A number of microseconds, bytes or messages.
    Number(u64),
    Flag(bool),
    /// The server's default, as if the key had not been sent.
    ServerDefault,
}

impl TopicOption {
    /// Parses `value` for this option. Returns `None` if the value is not allowed.
    pub(super) fn parse_value(self, value: HeaderValue<'_>) -> Option<OptionValue> {
        match self {
            TopicOption::CompressionAlgorithm => {
                parse_compression(value).map(OptionValue::Compression)
            }
            TopicOption::EnforceFsync | TopicOption::PreallocateSegments => {
                parse_flag(value).map(OptionValue::Flag)
            }
            TopicOption::Durability | TopicOption::ConsumerOffsetDurability => {
                parse_durability(value)
            }
            TopicOption::MessageExpiry => parse_expiry_us(value).map(server_default_if_zero),
            TopicOption::MaxTopicSize => parse_topic_size(value).map(server_default_if_zero),
            TopicOption::SegmentSize => {
                let bytes = parse_size(value)?;
                let fits = (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes)
                    && bytes.is_multiple_of(512);
                (bytes == 0 || fits).then(|| server_default_if_zero(bytes))
            }
            TopicOption::SizeOfMessagesRequiredToSave => {
                let bytes = parse_size(value)?;
                (bytes <= FLUSH_THRESHOLD_BYTES_MAX).then(|| server_default_if_zero(bytes))
            }
            TopicOption::MessagesRequiredToSave => {
                let messages = match value {
                    HeaderValue::Uint32(messages) => messages,
                    HeaderValue::String(text) => parse_decimal(text)?,
                    _ => return None,
                };
                (1..=FLUSH_THRESHOLD_MESSAGES_MAX)
                    .contains(&messages)
                    .then(|| OptionValue::Number(messages.into()))
            }
        }
    }
}

impl OptionValue {
    /// Converts this value to the option's canonical type.
    pub(super) fn to_canonical(self, option: TopicOption) -> HeaderValue<'static> {
        match (self, option.default_value()) {
            (OptionValue::Compression(algorithm), _) => HeaderValue::String(algorithm.name()),
            (OptionValue::Flag(flag), HeaderValue::String(_)) => {
                HeaderValue::String(if flag { DURABILITY_PERSISTED } else { DURABILITY_REPLICATED })
            }
            (OptionValue::Flag(flag), _) => HeaderValue::Bool(flag),
            (OptionValue::Number(number), HeaderValue::Uint32(_)) => {
                HeaderValue::Uint32(u32::try_from(number).expect("checked against its maximum"))
            }
            (OptionValue::Number(number), _) => HeaderValue::Uint64(number),
            (OptionValue::ServerDefault, default) => default,
        }
    }
}

fn server_default_if_zero(number: u64) -> OptionValue {
    if number == 0 { OptionValue::ServerDefault } else { OptionValue::Number(number) }
}

fn parse_compression(value: HeaderValue<'_>) -> Option<Compression> {
    match value {
        HeaderValue::String(name) => Compression::from_name(name),
        HeaderValue::Uint8(code) => Compression::from_code(code),
        _ => None,
    }
}

fn parse_flag(value: HeaderValue<'_>) -> Option<bool> {
    match value {
        HeaderValue::Bool(flag) => Some(flag),
        HeaderValue::String("true") => Some(true),
        HeaderValue::String("false") => Some(false),
        _ => None,
    }
}

/// The flag is set for `persisted`.
fn parse_durability(value: HeaderValue<'_>) -> Option<OptionValue> {
    match value {
        HeaderValue::String(text) if text.eq_ignore_ascii_case(DURABILITY_PERSISTED) => {
            Some(OptionValue::Flag(true))
        }
        HeaderValue::String(text) if text.eq_ignore_ascii_case(DURABILITY_REPLICATED) => {
            Some(OptionValue::Flag(false))
        }
        _ => None,
    }
}

fn parse_decimal(text: &str) -> Option<u32> {
    // `parse` alone would accept a plus sign.
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

/// Parses an expiry into microseconds. 0 means the server's default.
fn parse_expiry_us(value: HeaderValue<'_>) -> Option<u64> {
    let text = match value {
        HeaderValue::Uint64(us) => return Some(us),
        HeaderValue::String(text) => text,
        _ => return None,
    };
    if NEVER_EXPIRE_SPELLINGS.contains(&text) {
        return Some(NO_LIMIT);
    }
    if SERVER_DEFAULT_SPELLINGS.contains(&text) {
        return Some(0);
    }
    let duration = humantime::parse_duration(text).ok()?;
    if duration > Duration::from_secs(u32::MAX.into()) {
        return None;
    }
    let us = u64::try_from(duration.as_micros()).ok()?;
    // Reject less than a microsecond. It would round to 0, the default, which keeps messages for
    // ever.
    (us > 0 || duration.is_zero()).then_some(us)
}

/// Parses a topic size into bytes. 0 means the server's default.
fn parse_topic_size(value: HeaderValue<'_>) -> Option<u64> {
    match value {
        HeaderValue::String("unlimited") => Some(NO_LIMIT),
        HeaderValue::String("server_default") => Some(0),
        other => parse_size(other),
    }
}

fn parse_size(value: HeaderValue<'_>) -> Option<u64> {
    let text = match value {
        HeaderValue::Uint64(bytes) => return Some(bytes),
        HeaderValue::String(text) => text,
        _ => return None,
    };
    if ZERO_BYTES_SPELLINGS.contains(&text) {
        return Some(0);
    }
    let bytes = text.parse::<ByteSize>().ok()?.as_u64();
    // The parser saturates at `u64::MAX`, which would mean "unlimited". A fraction of a byte would
    // round to 0, the default. Reject both.
    (bytes != 0 && bytes != u64::MAX).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use HeaderValue::{Bool, Int64, Raw, String as Text, Uint8, Uint32, Uint64};
    use OptionValue::{Flag, Number, ServerDefault};

    /// Test cases: an option, an input value, and the expected result (`None` if it is rejected).
    #[rustfmt::skip]
    fn test_cases() -> Vec<(TopicOption, HeaderValue<'static>, Option<OptionValue>)> {
        use TopicOption as O;
        let compression = |algorithm| Some(OptionValue::Compression(algorithm));
        vec![
            (O::CompressionAlgorithm, Text("none"), compression(Compression::None)),
            (O::CompressionAlgorithm, Text("GZip"), compression(Compression::Gzip)),
            (O::CompressionAlgorithm, Uint8(2), compression(Compression::Gzip)),
            (O::CompressionAlgorithm, Uint8(0), None),
            (O::CompressionAlgorithm, Uint8(3), None),
            (O::CompressionAlgorithm, Uint32(1), None),
            (O::CompressionAlgorithm, Text("lz4"), None),
            (O::MessageExpiry, Uint64(5), Some(Number(5))),
            (O::MessageExpiry, Uint64(0), Some(ServerDefault)),
            (O::MessageExpiry, Uint64(u64::MAX), Some(Number(u64::MAX))),
            (O::MessageExpiry, Text("7 days"), Some(Number(7 * 86_400 * 1_000_000))),
            (O::MessageExpiry, Text("1h 30m"), Some(Number(5_400 * 1_000_000))),
            (O::MessageExpiry, Text("1us"), Some(Number(1))),
            (O::MessageExpiry, Text("1ns"), None),
            (O::MessageExpiry, Text("0s"), Some(ServerDefault)),
            (O::MessageExpiry, Text("4294967295s"), Some(Number(4_294_967_295_000_000))),
            (O::MessageExpiry, Text("4294967296s"), None),
            (O::MessageExpiry, Text("never_expire"), Some(Number(u64::MAX))),
            (O::MessageExpiry, Text("Unlimited"), Some(Number(u64::MAX))),
            (O::MessageExpiry, Text("UNLIMITED"), None),
            (O::MessageExpiry, Text("Server_default"), Some(ServerDefault)),
            (O::MessageExpiry, Text("5"), None),
            (O::MessageExpiry, Int64(5), None),
            (O::EnforceFsync, Bool(true), Some(Flag(true))),
            (O::EnforceFsync, Text("false"), Some(Flag(false))),
            (O::EnforceFsync, Text("True"), None),
            (O::EnforceFsync, Uint8(1), None),
            (O::EnforceFsync, HeaderValue::from_parts(3, &[2]), None),
            (O::EnforceFsync, HeaderValue::from_parts(3, &[1, 0]), None),
            (O::MessagesRequiredToSave, Uint32(0), None),
            (O::MessagesRequiredToSave, Uint32(1), Some(Number(1))),
            (O::MessagesRequiredToSave, Uint32(FLUSH_THRESHOLD_MESSAGES_MAX), Some(Number(FLUSH_THRESHOLD_MESSAGES_MAX.into()))),
            (O::MessagesRequiredToSave, Uint32(FLUSH_THRESHOLD_MESSAGES_MAX + 1), None),
            (O::MessagesRequiredToSave, Text("4097"), Some(Number(4097))),
            (O::MessagesRequiredToSave, Text("+1"), None),
            (O::MessagesRequiredToSave, Text("4294967296"), None),
            (O::MessagesRequiredToSave, Uint64(1), None),
            (O::SizeOfMessagesRequiredToSave, Uint64(0), Some(ServerDefault)),
            (O::SizeOfMessagesRequiredToSave, Uint64(1), Some(Number(1))),
            (O::SizeOfMessagesRequiredToSave, Uint64(FLUSH_THRESHOLD_BYTES_MAX), Some(Number(FLUSH_THRESHOLD_BYTES_MAX))),
            (O::SizeOfMessagesRequiredToSave, Uint64(FLUSH_THRESHOLD_BYTES_MAX + 1), None),
            (O::SizeOfMessagesRequiredToSave, Text("1 MiB"), Some(Number(1 << 20))),
            (O::SizeOfMessagesRequiredToSave, Raw(&[1]), None),
            (O::PreallocateSegments, Text("true"), Some(Flag(true))),
            (O::PreallocateSegments, Raw(&[1]), None),
        ]
    }

    /// Test cases for topic and segment sizes.
    #[rustfmt::skip]
    fn size_test_cases() -> Vec<(TopicOption, HeaderValue<'static>, Option<OptionValue>)> {
        use TopicOption as O;
        vec![
            (O::MaxTopicSize, Uint64(1), Some(Number(1))),
            (O::MaxTopicSize, Uint64(0), Some(ServerDefault)),
            (O::MaxTopicSize, Text("unlimited"), Some(Number(u64::MAX))),
            (O::MaxTopicSize, Text("server_default"), Some(ServerDefault)),
            // As in the Iggy server, these two spellings mean the default, not "unlimited".
            (O::MaxTopicSize, Text("none"), Some(ServerDefault)),
            (O::MaxTopicSize, Text("Unlimited"), Some(ServerDefault)),
            (O::MaxTopicSize, Text("1 GB"), Some(Number(1_000_000_000))),
            (O::MaxTopicSize, Text("1.5 GiB"), Some(Number(3 << 29))),
            (O::MaxTopicSize, Text("99999999999999999999"), None),
            (O::MaxTopicSize, Text("99999999999999999999 GB"), None),
            (O::MaxTopicSize, Text("0.1 B"), None),
            (O::MaxTopicSize, Text("-1"), None),
            (O::SegmentSize, Uint64(0), Some(ServerDefault)),
            (O::SegmentSize, Uint64(1), None),
            (O::SegmentSize, Uint64(511), None),
            (O::SegmentSize, Uint64((1 << 20) - 512), None),
            (O::SegmentSize, Uint64(1 << 20), Some(Number(1 << 20))),
            (O::SegmentSize, Uint64((1 << 20) + 511), None),
            (O::SegmentSize, Uint64((1 << 20) + 512), Some(Number((1 << 20) + 512))),
            (O::SegmentSize, Uint64(1 << 30), Some(Number(1 << 30))),
            (O::SegmentSize, Uint64((1 << 30) + 512), None),
            (O::SegmentSize, Uint64(u64::MAX), None),
            (O::SegmentSize, Text("128MiB"), Some(Number(128 << 20))),
            (O::SegmentSize, Text("1000 KB"), None),
            (O::SegmentSize, Text("none"), Some(ServerDefault)),
        ]
    }

    #[test]
    fn each_input_form_parses_to_the_expected_value() {
        for (option, value, wanted) in test_cases().into_iter().chain(size_test_cases()) {
            assert_eq!(option.parse_value(value), wanted, "{} = {value:?}", option.key());
        }
    }

    #[test]
    fn a_canonical_value_parses_back_to_the_same_value() {
        for (option, _, parsed) in test_cases().into_iter().chain(size_test_cases()) {
            let Some(parsed) = parsed else { continue };
            let canonical = parsed.to_canonical(option);
            assert_eq!(canonical.code(), option.default_value().code(), "{}", option.key());
            let again = option.parse_value(canonical);
            if parsed == ServerDefault {
                assert_eq!(canonical, option.default_value());
            } else {
                assert_eq!(again, Some(parsed), "{}", option.key());
            }
        }
    }

    #[test]
    fn parsing_malformed_text_never_panics() {
        for text in ["", " ", "é", "9é", "1.2.3 GB", ".", "∞", "18446744073709551615", "1e9"] {
            for option in TopicOption::ALL {
                let _ = option.parse_value(Text(text));
            }
        }
    }
}
