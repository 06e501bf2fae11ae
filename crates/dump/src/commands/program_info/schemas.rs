//! Generates the JSON Schema of each output from its types. The documents that commands write list
//! by list have no other type than those here.

#![expect(dead_code, reason = "the documents are described, but never built")]

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema};
use serde_json::Value;

use super::args::JsonOutputKind;
use crate::commands::journal::listing::{JournalJson, PartitionRecordsJson, RecordJson};
use crate::commands::repair::index_show::IndexEntryJson;
use crate::commands::{bucket, decode, diff, hex, ls, offsets, repair, stats, verify};
use crate::output::json::SchemaVersion;
use crate::output::rows::{BatchRow, MessageRow};

#[derive(JsonSchema)]
struct Verify {
    schema: SchemaVersion,
    files: Vec<verify::report::SegmentReport>,
    partitions: Vec<verify::partition_report::PartitionJson>,
    data: Vec<verify::data_dir_report::DataDirReport>,
    summary: verify::summary::VerifySummary,
}

#[derive(JsonSchema)]
struct Journal<'a> {
    schema: SchemaVersion,
    journals: Vec<JournalJson<Vec<PartitionRecordsJson<'a>>, Vec<RecordJson>>>,
}

#[derive(JsonSchema)]
struct Bucket {
    schema: SchemaVersion,
    partitions: Vec<bucket::report::RemotePartitionReport>,
}

#[derive(JsonSchema)]
struct Repair<'a> {
    schema: SchemaVersion,
    partitions: Vec<repair::report::RepairJson<'a>>,
}

#[derive(JsonSchema)]
struct Index<'a> {
    schema: SchemaVersion,
    indexes: Vec<repair::index::IndexReport<'a>>,
}

#[derive(JsonSchema)]
struct IndexShow<'a> {
    schema: SchemaVersion,
    entries: Vec<IndexEntryJson<'a>>,
}

#[derive(JsonSchema)]
struct Ls<'a> {
    schema: SchemaVersion,
    segments: Vec<ls::SegmentSummary>,
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    backlogs: Vec<ls::BacklogJson<'a>>,
    /// With `--summary`.
    #[schemars(skip_serializing_if = "Option::is_none")]
    summary: Option<ls::summary::UsageSummary>,
}

#[derive(JsonSchema)]
struct Offsets<'a> {
    schema: SchemaVersion,
    /// Only the stored offsets.
    offsets: Vec<offsets::print::StoredOffset<'a>>,
    /// The whole lag of each consumer or group in each topic.
    totals: Vec<offsets::print::TopicLag<'a>>,
}

#[derive(JsonSchema)]
struct Hex<'a> {
    #[schemars(flatten)]
    head: hex::print::HexHead<'a>,
    fields: Vec<hex::print::FieldJson<'a>>,
}

#[derive(JsonSchema)]
#[schemars(untagged)]
enum Show<'a> {
    Batches { schema: SchemaVersion, batches: Vec<BatchRow<'a>> },
    Messages { schema: SchemaVersion, messages: Vec<MessageRow<'a>> },
}

pub(super) fn schema_of(output: JsonOutputKind) -> Schema {
    use JsonOutputKind as Kind;
    match output {
        Kind::Verify => generate::<Verify>("verify --json"),
        Kind::Journal => generate::<Journal<'_>>("journal --json"),
        Kind::Bucket => generate::<Bucket>("bucket --json"),
        Kind::Repair => generate::<Repair<'_>>("repair --json"),
        Kind::Index => generate::<Index<'_>>("index check --json, index rebuild --json"),
        Kind::IndexShow => generate::<IndexShow<'_>>("index show --json"),
        Kind::IndexEntry => generate::<IndexEntryJson<'_>>("index show --ndjson, each line"),
        Kind::Ls => generate::<Ls<'_>>("ls --json"),
        Kind::Stats => generate::<stats::json::StatsJson>("stats --json"),
        Kind::Offsets => generate::<Offsets<'_>>("offsets --json"),
        Kind::Hex => generate::<Hex<'_>>("hex --json"),
        Kind::Diff => generate::<diff::DiffJson<'_>>("diff --json"),
        Kind::Show => generate::<Show<'_>>("show --json"),
        Kind::ShowBatch | Kind::FollowBatch => generate::<BatchRow<'_>>("show --ndjson, each line"),
        // All commands that print messages use the same line format.
        Kind::ShowMessage | Kind::FollowMessage | Kind::Extract => {
            generate::<MessageRow<'_>>("show --messages --ndjson, each line")
        }
        Kind::Decode => generate::<decode::value::DecodedValue<'_>>("decode, each line"),
    }
}

fn generate<T: JsonSchema>(command: &str) -> Schema {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let settings = settings.with_transform(RecursiveTransform(make_strict));
    let mut schema = settings.into_generator().into_root_schema_for::<T>();
    schema.insert("title".to_owned(), format!("corelog-dump {command}").into());
    schema
}

/// States that an object has no other members, and that a member which may be absent is never null.
fn make_strict(schema: &mut Schema) {
    let required = schema.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    let Some(Value::Object(members)) = schema.get_mut("properties") else { return };
    for (_, member) in members.iter_mut().filter(|(name, _)| !required.iter().any(|it| it == *name))
    {
        for keyword in ["type", "anyOf"] {
            if let Some(Value::Array(choices)) = member.get_mut(keyword) {
                choices.retain(|it| it != "null" && it["type"] != "null");
            }
        }
    }
    schema.insert("additionalProperties".to_owned(), false.into());
}
