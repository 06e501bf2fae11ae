//! Renders values of the wire types as JSON, in the formats that all commands share.
//!
//! Numbers of up to 64 bits are JSON numbers. Wider numbers and checksums are decimal strings, and
//! bytes are hex strings.

use std::fmt::{self, Display};

use corelog_format::{BATCH_BYTES_MAX, BatchHeader, Frame, HeaderValue, UserHeaders};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use crate::output::annotate::BATCH_BYTES_MIN;
use crate::output::json::{Decimal, Hex, JsonFloat};

/// One entry in a list of user headers or options.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum UserHeaderEntry<'a> {
    Pair {
        key: UserHeaderKey<'a>,
        #[serde(flatten)]
        value: TypedHeaderValue<'a>,
    },
    /// The rest of the block breaks the structure.
    Malformed { error: String, block: Hex<'a> },
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum UserHeaderKey<'a> {
    String(&'a str),
    Other(TypedHeaderValue<'a>),
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct TypedHeaderValue<'a> {
    kind: &'static str,
    /// The numeric code, present only if the kind is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 16))]
    code: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<JsonScalar<'a>>,
    /// Replaces `value` if the data does not fit the kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    invalid: Option<JsonScalar<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum JsonScalar<'a> {
    Bytes(Hex<'a>),
    String(&'a str),
    Bool(bool),
    Int(i64),
    Uint(u64),
    WideInt(Decimal<i128>),
    WideUint(Decimal<u128>),
    Float(#[schemars(with = "f64")] JsonFloat),
}

fn typed_value(header_value: HeaderValue<'_>) -> TypedHeaderValue<'_> {
    let scalar = Some(match header_value {
        HeaderValue::Raw(bytes)
        | HeaderValue::Unknown { bytes, .. }
        | HeaderValue::Invalid { bytes, .. } => JsonScalar::Bytes(Hex(bytes)),
        HeaderValue::String(text) => JsonScalar::String(text),
        HeaderValue::Bool(value) => JsonScalar::Bool(value),
        HeaderValue::Int8(value) => JsonScalar::Int(value.into()),
        HeaderValue::Int16(value) => JsonScalar::Int(value.into()),
        HeaderValue::Int32(value) => JsonScalar::Int(value.into()),
        HeaderValue::Int64(value) => JsonScalar::Int(value),
        HeaderValue::Uint8(value) => JsonScalar::Uint(value.into()),
        HeaderValue::Uint16(value) => JsonScalar::Uint(value.into()),
        HeaderValue::Uint32(value) => JsonScalar::Uint(value.into()),
        HeaderValue::Uint64(value) => JsonScalar::Uint(value),
        HeaderValue::Int128(value) => JsonScalar::WideInt(Decimal(value)),
        HeaderValue::Uint128(value) => JsonScalar::WideUint(Decimal(value)),
        HeaderValue::Float32(value) => JsonScalar::Float(JsonFloat(value.into())),
        HeaderValue::Float64(value) => JsonScalar::Float(JsonFloat(value)),
    });
    let is_invalid = matches!(header_value, HeaderValue::Invalid { .. });
    let (value, invalid) = if is_invalid { (None, scalar) } else { (scalar, None) };
    let kind = header_value.kind().map_or("unknown", |kind| kind.name());
    TypedHeaderValue {
        kind,
        code: header_value.kind().is_none().then(|| header_value.code()),
        value,
        invalid,
    }
}

impl<'a> UserHeaderEntry<'a> {
    pub(crate) fn new(key: HeaderValue<'a>, value: HeaderValue<'a>) -> UserHeaderEntry<'a> {
        let key = match key {
            HeaderValue::String(key) => UserHeaderKey::String(key),
            key => UserHeaderKey::Other(typed_value(key)),
        };
        UserHeaderEntry::Pair { key, value: typed_value(value) }
    }
}

/// Renders the user headers of a stored message as a list. Nothing is omitted: a key that is not a
/// string is rendered as a typed value, and a malformed block ends with
/// `{"error": .., "block": hex}`.
pub(crate) fn serialize_user_headers<S: Serializer>(
    headers: &UserHeaders<'_>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(headers.untyped().map(|pair| match pair {
        Ok((key, value)) => UserHeaderEntry::new(key, value),
        Err(error) => {
            UserHeaderEntry::Malformed { error: error.to_string(), block: Hex(headers.bytes()) }
        }
    }))
}

/// The fields of a batch header.
#[derive(Serialize, JsonSchema)]
pub(crate) struct BatchHeaderJson {
    partition_id: u64,
    base_offset: u64,
    base_timestamp: u64,
    /// The producer's earliest timestamp, or 0 if it has set none.
    origin_timestamp: u64,
    #[schemars(range(min = BATCH_BYTES_MIN, max = BATCH_BYTES_MAX))]
    batch_length: u64,
    batch_checksum: Decimal<u64>,
    #[schemars(range(min = 1))]
    message_count: u32,
}

impl From<&BatchHeader> for BatchHeaderJson {
    fn from(header: &BatchHeader) -> Self {
        BatchHeaderJson {
            partition_id: header.partition_id,
            base_offset: header.base_offset,
            base_timestamp: header.base_timestamp,
            origin_timestamp: header.origin_timestamp,
            batch_length: header.batch_length,
            batch_checksum: Decimal(header.batch_checksum),
            message_count: header.message_count,
        }
    }
}

/// The fields of a message, without its payload.
#[derive(Serialize, JsonSchema)]
pub(crate) struct MessageJson<'a> {
    id: Decimal<u128>,
    offset: u64,
    /// The producer's timestamp, or 0 if it has set none.
    origin_timestamp: u64,
    payload_length: usize,
    #[serde(serialize_with = "serialize_user_headers")]
    #[schemars(with = "Vec<UserHeaderEntry<'a>>")]
    user_headers: UserHeaders<'a>,
}

impl<'a> MessageJson<'a> {
    pub(crate) fn new(header: &BatchHeader, frame: &Frame<'a>) -> MessageJson<'a> {
        MessageJson {
            id: Decimal(frame.id()),
            offset: message_offset(header, frame),
            origin_timestamp: origin_timestamp(header, frame),
            payload_length: frame.payload().len(),
            user_headers: frame.user_headers(),
        }
    }
}

/// Returns a message's offset. The addition saturates, because a stored batch may hold any delta.
pub(crate) fn message_offset(header: &BatchHeader, frame: &Frame<'_>) -> u64 {
    header.base_offset.saturating_add(u64::from(frame.offset_delta()))
}

/// The origin timestamp of a message whose producer has set none, which is the library's default.
pub(crate) const NO_ORIGIN_TIMESTAMP: u64 = 0;

/// Returns a message's producer timestamp in microseconds. The addition saturates.
pub(crate) fn origin_timestamp(header: &BatchHeader, frame: &Frame<'_>) -> u64 {
    header.origin_timestamp.saturating_add(u64::from(frame.timestamp_delta()))
}

/// Displays user headers as `key=value key=value`, with strings quoted and escaped.
pub(crate) struct UserHeadersDisplay<'a>(pub(crate) UserHeaders<'a>);

impl Display for UserHeadersDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, pair) in self.0.untyped().enumerate() {
            if index > 0 {
                f.write_str(" ")?;
            }
            match pair {
                Ok((key, value)) => {
                    write!(f, "{}={}", HeaderValueDisplay(&key), HeaderValueDisplay(&value))?
                }
                Err(error) => write!(f, "[{error}]")?,
            }
        }
        Ok(())
    }
}

/// Displays one header value as text.
pub(crate) struct HeaderValueDisplay<'a>(pub(crate) &'a HeaderValue<'a>);

impl Display for HeaderValueDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            HeaderValue::Raw(bytes) => write!(f, "0x{}", Hex(bytes)),
            // Debug formatting escapes terminal control characters.
            HeaderValue::String(text) => write!(f, "{text:?}"),
            HeaderValue::Unknown { code, bytes } => write!(f, "kind {code}:0x{}", Hex(bytes)),
            HeaderValue::Invalid { kind, bytes } => {
                write!(f, "invalid {}:0x{}", kind.name(), Hex(bytes))
            }
            HeaderValue::Bool(value) => write!(f, "{value}"),
            HeaderValue::Int8(value) => write!(f, "{value}"),
            HeaderValue::Int16(value) => write!(f, "{value}"),
            HeaderValue::Int32(value) => write!(f, "{value}"),
            HeaderValue::Int64(value) => write!(f, "{value}"),
            HeaderValue::Int128(value) => write!(f, "{value}"),
            HeaderValue::Uint8(value) => write!(f, "{value}"),
            HeaderValue::Uint16(value) => write!(f, "{value}"),
            HeaderValue::Uint32(value) => write!(f, "{value}"),
            HeaderValue::Uint64(value) => write!(f, "{value}"),
            HeaderValue::Uint128(value) => write!(f, "{value}"),
            HeaderValue::Float32(value) => write!(f, "{value}"),
            HeaderValue::Float64(value) => write!(f, "{value}"),
        }
    }
}
