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
    pub(crate) type_name: &'static str,
    /// Decodes the whole input, and converts the value to the JSON format of the test vectors.
    pub(crate) decode_to_json: Decode<Value>,
    /// Decodes the input, then encodes the decoded value again.
    pub(crate) reencode: Decode<Vec<u8>>,
    /// Returns the number of bytes that `decode_prefix` consumes. `None` for user headers and
    /// options, which always extend to the end of the input.
    pub(crate) count_consumed_bytes: Option<Decode<usize>>,
}

/// Returns the codec for the `type` of a test vector.
pub(crate) fn for_type_name(kind: &str) -> &'static Codec {
    CODECS.iter().find(|codec| codec.type_name == kind).expect("a type of the vectors' table")
}

pub(crate) const CODECS: [Codec; 8] = [
    Codec {
        type_name: "name",
        decode_to_json: |bytes| Name::decode(bytes).map(|name| json!({"name": name.as_str()})),
        reencode: |bytes| Name::decode(bytes).map(|name| encode_to_vec(|out| name.encode(out))),
        count_consumed_bytes: Some(|bytes| Name::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        type_name: "identifier",
        decode_to_json: |bytes| Identifier::decode(bytes).map(|id| json::identifier_to_json(&id)),
        reencode: |bytes| Identifier::decode(bytes).map(|id| encode_to_vec(|out| id.encode(out))),
        count_consumed_bytes: Some(|bytes| Identifier::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        type_name: "consumer",
        decode_to_json: |bytes| {
            Consumer::decode(bytes).map(|consumer| json::consumer_to_json(&consumer))
        },
        reencode: |bytes| {
            Consumer::decode(bytes).map(|consumer| encode_to_vec(|out| consumer.encode(out)))
        },
        count_consumed_bytes: Some(|bytes| Consumer::decode_prefix(bytes).map(|(_, used)| used)),
    },
    Codec {
        type_name: "optional_partition",
        decode_to_json: |bytes| {
            OptionalPartition::decode(bytes).map(|partition| json!({"partition_id": partition.0}))
        },
        reencode: |bytes| {
            OptionalPartition::decode(bytes).map(|id| encode_to_vec(|out| id.encode(out)))
        },
        count_consumed_bytes: Some(|bytes| {
            OptionalPartition::decode_prefix(bytes).map(|(_, used)| used)
        }),
    },
    Codec {
        type_name: "partitioning",
        decode_to_json: |bytes| {
            Partitioning::decode(bytes).map(|by| json::partitioning_to_json(&by))
        },
        reencode: |bytes| Partitioning::decode(bytes).map(|by| encode_to_vec(|out| by.encode(out))),
        count_consumed_bytes: Some(|bytes| {
            Partitioning::decode_prefix(bytes).map(|(_, used)| used)
        }),
    },
    Codec {
        type_name: "polling_strategy",
        decode_to_json: |bytes| {
            PollingStrategy::decode(bytes).map(|start| json::polling_strategy_to_json(&start))
        },
        reencode: |bytes| {
            PollingStrategy::decode(bytes).map(|start| encode_to_vec(|out| start.encode(out)))
        },
        count_consumed_bytes: Some(|bytes| {
            PollingStrategy::decode_prefix(bytes).map(|(_, used)| used)
        }),
    },
    Codec {
        type_name: "user_headers",
        decode_to_json: decode_headers,
        reencode: reencode_headers,
        count_consumed_bytes: None,
    },
    Codec {
        type_name: "options_block",
        decode_to_json: decode_options,
        reencode: reencode_options,
        count_consumed_bytes: None,
    },
];

fn encode_to_vec(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}

fn decode_headers(bytes: &[u8]) -> Result<Value, FormatError> {
    UserHeaders::decode(bytes)?
        .iter()
        .map(|header| header.map(|(key, value)| json::user_header_to_json(key, &value)))
        .collect::<Result<_, _>>()
        .map(Value::Array)
}

fn reencode_headers(bytes: &[u8]) -> Result<Vec<u8>, FormatError> {
    let mut builder = UserHeadersBuilder::new();
    for header in UserHeaders::decode(bytes)? {
        let (key, value) = header.expect("decode checked every key");
        builder.push(key, value).expect("what was decoded encodes");
    }
    Ok(encode_to_vec(|out| builder.headers().encode(out)))
}

fn decode_options(bytes: &[u8]) -> Result<Value, FormatError> {
    let block = OptionsBlock::decode(bytes)?;
    Ok(block.iter().map(|(key, value)| json::user_header_to_json(key, &value)).collect())
}

fn reencode_options(bytes: &[u8]) -> Result<Vec<u8>, FormatError> {
    let block = OptionsBlock::decode(bytes)?;
    let mut builder = OptionsBuilder::new();
    for (key, value) in block.iter() {
        builder.push(key, value).expect("what was decoded encodes");
    }
    assert_eq!(builder.block(), block);
    Ok(encode_to_vec(|out| builder.block().encode(out)))
}
