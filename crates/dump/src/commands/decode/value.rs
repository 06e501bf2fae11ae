//! The JSON form of each wire type.

use corelog_format::{
    BATCH_HEADER_LEN, Batch, Consumer, ConsumerKind, FormatError, HeaderValue, Identifier, Name,
    OptionalPartition, OptionsBlock, Partitioning, PollingKind, PollingStrategy, UnverifiedBatch,
    UserHeaders,
};
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use super::args::WireType;
use crate::output::json::Hex;
use crate::output::render::{
    BatchHeaderJson, MessageJson, UserHeaderEntry, serialize_user_headers,
};

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum DecodedValue<'a> {
    /// The input is invalid.
    Error {
        error: String,
    },
    Name {
        name: String,
    },
    Identifier(IdentifierJson),
    Consumer {
        #[serde(with = "ConsumerKindJson")]
        kind: ConsumerKind,
        id: IdentifierJson,
    },
    OptionalPartition {
        partition_id: Option<u32>,
    },
    Partitioning(PartitioningJson),
    PollingStrategy {
        #[serde(with = "PollingKindJson")]
        kind: PollingKind,
        value: u64,
    },
    #[serde(serialize_with = "serialize_user_headers")]
    UserHeaders(#[schemars(with = "Vec<UserHeaderEntry<'a>>")] UserHeaders<'a>),
    #[serde(serialize_with = "serialize_options")]
    Options(#[schemars(with = "Vec<UserHeaderEntry<'a>>")] OptionsBlock<'a>),
    Batch {
        #[serde(flatten)]
        header: BatchHeaderJson,
        #[serde(serialize_with = "serialize_messages")]
        #[schemars(with = "Vec<MessageJson<'a>>")]
        messages: Batch<'a>,
    },
}

#[derive(Serialize, JsonSchema)]
#[serde(tag = "kind", content = "value", rename_all = "snake_case")]
pub(crate) enum IdentifierJson {
    Numeric(u32),
    String(String),
}

#[derive(Serialize, JsonSchema)]
#[serde(tag = "kind", content = "value", rename_all = "snake_case")]
pub(crate) enum PartitioningJson {
    Balanced,
    PartitionId(u32),
    /// The key in hex.
    MessagesKey(String),
}

#[derive(Serialize, JsonSchema)]
#[serde(remote = "ConsumerKind", rename_all = "snake_case")]
enum ConsumerKindJson {
    Consumer,
    ConsumerGroup,
}

#[derive(Serialize, JsonSchema)]
#[serde(remote = "PollingKind", rename_all = "snake_case")]
enum PollingKindJson {
    Offset,
    Timestamp,
    First,
    Last,
    Next,
}

impl DecodedValue<'_> {
    pub(super) fn decode(
        wire_type: WireType,
        bytes: &[u8],
    ) -> Result<DecodedValue<'_>, FormatError> {
        let identifier = |id| match id {
            Identifier::Numeric(id) => IdentifierJson::Numeric(id),
            Identifier::String(name) => IdentifierJson::String(name.as_str().into()),
        };
        Ok(match wire_type {
            WireType::Name => DecodedValue::Name { name: Name::decode(bytes)?.as_str().into() },
            WireType::Identifier => {
                DecodedValue::Identifier(identifier(Identifier::decode(bytes)?))
            }
            WireType::Consumer => {
                let Consumer { kind, id } = Consumer::decode(bytes)?;
                DecodedValue::Consumer { kind, id: identifier(id) }
            }
            WireType::OptionalPartition => DecodedValue::OptionalPartition {
                partition_id: OptionalPartition::decode(bytes)?.0,
            },
            WireType::Partitioning => {
                DecodedValue::Partitioning(match Partitioning::decode(bytes)? {
                    Partitioning::Balanced => PartitioningJson::Balanced,
                    Partitioning::PartitionId(id) => PartitioningJson::PartitionId(id),
                    Partitioning::MessagesKey(key) => {
                        PartitioningJson::MessagesKey(Hex(key.as_bytes()).to_string())
                    }
                })
            }
            WireType::PollingStrategy => {
                let PollingStrategy { kind, value } = PollingStrategy::decode(bytes)?;
                DecodedValue::PollingStrategy { kind, value }
            }
            WireType::UserHeaders => DecodedValue::UserHeaders(UserHeaders::decode(bytes)?),
            WireType::OptionsBlock => DecodedValue::Options(OptionsBlock::decode(bytes)?),
            WireType::Batch => {
                let batch = verify_batch(bytes)?;
                DecodedValue::Batch { header: batch.header().into(), messages: batch }
            }
        })
    }
}

/// Verifies a batch, and checks that all keys of its user headers are strings.
fn verify_batch(bytes: &[u8]) -> Result<Batch<'_>, FormatError> {
    let batch = UnverifiedBatch::new(bytes)?.verify()?;
    let mut end = BATCH_HEADER_LEN;
    for frame in batch.frames() {
        end += frame.bytes().len();
        let block = frame.user_headers().bytes();
        UserHeaders::decode(block).map_err(|why| why.inside((end - block.len()) as u64))?;
    }
    Ok(batch)
}

fn serialize_options<S: Serializer>(block: &OptionsBlock<'_>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(
        block.iter().map(|(key, value)| UserHeaderEntry::new(HeaderValue::String(key), value)),
    )
}

fn serialize_messages<S: Serializer>(batch: &Batch<'_>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(batch.frames().map(|frame| MessageJson::new(batch.header(), &frame)))
}
