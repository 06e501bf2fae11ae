//! A table of all encodings, so that each test can run the same checks on every one.

use corelog_format::{
    Consumer, FormatError, Identifier, Name, OptionalPartition, OptionsBlock, OptionsBuilder,
    Partitioning, PollingStrategy, UserHeaders, UserHeadersBuilder,
};
use serde_json::{Value, json};

use super::json;

/// A function that decodes a complete input.
type Decode<T> = fn(&[u8]) -> Result<T, FormatError>;

/// The test functions for one encoding.
pub(crate) struct Codec {
    pub(crate) kind: &'static str,
    /// Decodes the whole input, and converts the value to the JSON format of the test vectors.
    pub(crate) decode: Decode<Value>,
    /// Decodes the input, then encodes the decoded value again.
    pub(crate) reencode: Decode<Vec<u8>>,
    /// Returns the number of bytes that `decode_prefix` consumes. `None` for user headers and
    /// options, which always extend to the end of the input.
    pub(crate) prefix_len: Option<Decode<usize>>,
}

/// Returns the codec for the `type` of a test vector.
pub(crate) fn for_type(kind: &str) -> &'static Codec {
    CODECS.iter().find(|codec| codec.kind == kind).expect("a type of the vectors' table")
}

pub(crate) const CODECS: [Codec; 8] = [
    Codec {
        kind: "name",
        decode: |bytes| Name::decode(bytes).map(|name| json!({"name": name.as_str()})),
        reencode: |bytes| Name::decode(bytes).map(|name| encoded(|out| name.encode(out))),
        prefix_len: Some(|bytes| Name::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        kind: "identifier",
        decode: |bytes| Identifier::decode(bytes).map(|id| json::identifier(&id)),
        reencode: |bytes| Identifier::decode(bytes).map(|id| encoded(|out| id.encode(out))),
        prefix_len: Some(|bytes| Identifier::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        kind: "consumer",
        decode: |bytes| Consumer::decode(bytes).map(|consumer| json::consumer(&consumer)),
        reencode: |bytes| {
            Consumer::decode(bytes).map(|consumer| encoded(|out| consumer.encode(out)))
        },
        prefix_len: Some(|bytes| Consumer::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        kind: "optional_partition",
        decode: |bytes| {
            OptionalPartition::decode(bytes).map(|partition| json!({"partition_id": partition.0}))
        },
        reencode: |bytes| OptionalPartition::decode(bytes).map(|id| encoded(|out| id.encode(out))),
        prefix_len: Some(|bytes| OptionalPartition::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        kind: "partitioning",
        decode: |bytes| Partitioning::decode(bytes).map(|by| json::partitioning(&by)),
        reencode: |bytes| Partitioning::decode(bytes).map(|by| encoded(|out| by.encode(out))),
        prefix_len: Some(|bytes| Partitioning::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        kind: "polling_strategy",
        decode: |bytes| PollingStrategy::decode(bytes).map(|start| json::polling_strategy(&start)),
        reencode: |bytes| {
            PollingStrategy::decode(bytes).map(|start| encoded(|out| start.encode(out)))
        },
        prefix_len: Some(|bytes| PollingStrategy::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        kind: "user_headers",
        decode: decode_headers,
        reencode: reencode_headers,
        prefix_len: None,
    },
    Codec {
        kind: "options_block",
        decode: decode_options,
        reencode: reencode_options,
        prefix_len: None,
    },
];

fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}

fn decode_headers(bytes: &[u8]) -> Result<Value, FormatError> {
    UserHeaders::decode(bytes)?
        .iter()
        .map(|header| header.map(|(key, value)| json::header(key, &value)))
        .collect::<Result<_, _>>()
        .map(Value::Array)
}

fn reencode_headers(bytes: &[u8]) -> Result<Vec<u8>, FormatError> {
    let mut builder = UserHeadersBuilder::new();
    for header in UserHeaders::decode(bytes)? {
        let (key, value) = header.expect("decode checked every key");
        builder.push(key, value).expect("what was decoded encodes");
    }
    Ok(encoded(|out| builder.headers().encode(out)))
}

fn decode_options(bytes: &[u8]) -> Result<Value, FormatError> {
    let block = OptionsBlock::decode(bytes)?;
    Ok(block.iter().map(|(key, value)| json::header(key, &value)).collect())
}

fn reencode_options(bytes: &[u8]) -> Result<Vec<u8>, FormatError> {
    let block = OptionsBlock::decode(bytes)?;
    let mut builder = OptionsBuilder::new();
    for (key, value) in block.iter() {
        builder.push(key, value).expect("what was decoded encodes");
    }
    assert_eq!(builder.block(), block);
    Ok(encoded(|out| builder.block().encode(out)))
}
