//! The JSON Schemas of the commands' `--json` output, and tests that the output conforms to them.

use std::borrow::Cow;

use clap::ValueEnum;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::json::RunJson;
use crate::compare::{ComparisonJson, MicrobenchmarkComparisonJson};
use crate::crash::CrashTestResults;
use crate::doctor::Diagnosis;
use crate::raw_io::sweep::SweepResults;
use crate::run::kept_rounds::VerifyResults;

const DESCRIPTION: &str = "Values that were not measured or are unavailable are null. Keys may be added; \
                           removing a key or changing its meaning increments the schema version.";

/// The key `schema` of a document.
#[derive(Debug, Default)]
pub(crate) struct SchemaVersion<const VERSION: u32>;

impl<const VERSION: u32> Serialize for SchemaVersion<VERSION> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(VERSION)
    }
}

impl<const VERSION: u32> JsonSchema for SchemaVersion<VERSION> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "SchemaVersion".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"const": VERSION})
    }
}

/// A document that a command writes with `--json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum JsonOutputKind {
    Run,
    #[value(name = "ceiling")]
    RawIo,
    Compare,
    Crash,
    Doctor,
    Moved,
    Verify,
}

impl JsonOutputKind {
    fn command(self) -> String {
        self.to_possible_value().expect("no kind is hidden").get_name().to_owned()
    }

    /// Returns the document's schema, in JSON Schema draft 2020-12.
    pub(crate) fn schema(self) -> Value {
        let settings = SchemaSettings::draft2020_12().for_serialize();
        let generator =
            settings.with_transform(RecursiveTransform(forbid_unknown_keys)).into_generator();
        let mut schema = match self {
            JsonOutputKind::Run => generator.into_root_schema_for::<RunJson>(),
            JsonOutputKind::RawIo => generator.into_root_schema_for::<SweepResults>(),
            JsonOutputKind::Compare => generator.into_root_schema_for::<ComparisonJson>(),
            JsonOutputKind::Crash => generator.into_root_schema_for::<CrashTestResults>(),
            JsonOutputKind::Doctor => generator.into_root_schema_for::<Diagnosis>(),
            JsonOutputKind::Moved => {
                generator.into_root_schema_for::<MicrobenchmarkComparisonJson>()
            }
            JsonOutputKind::Verify => generator.into_root_schema_for::<VerifyResults>(),
        }
        .to_value();
        let version = &schema["properties"]["schema"]["const"];
        schema["title"] =
            format!("A result of corelog-bench {}, schema {version}", self.command()).into();
        schema["description"] = DESCRIPTION.into();
        schema
    }
}

fn forbid_unknown_keys(schema: &mut Schema) {
    if schema.get("properties").is_some() && schema.get("additionalProperties").is_none() {
        schema.insert("additionalProperties".to_owned(), false.into());
    }
}

#[cfg(test)]
#[path = "../../tests/commands/schema.rs"]
mod check;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::check::violations;
    use super::*;
    use crate::report::tests::assert_matches_file;

    #[test]
    fn the_schema_files_are_current() {
        for kind in JsonOutputKind::value_variants() {
            let schema = kind.schema();
            let version = &schema["properties"]["schema"]["const"];
            assert_matches_file(
                &format!("schema/{}-{version}.json", kind.command()),
                &format!("{schema:#}\n"),
            );
        }
    }

    #[test]
    fn the_golden_report_conforms_to_the_schema() {
        let golden: Value = serde_json::from_str(include_str!("golden.json")).unwrap();
        assert_eq!(violations(&JsonOutputKind::Run.schema(), &golden, ""), [""; 0]);
    }

    #[test]
    fn schema_violations_are_reported_with_their_location() {
        let golden: Value = serde_json::from_str(include_str!("golden.json")).unwrap();
        let schema = JsonOutputKind::Run.schema();
        let broken = |change: fn(&mut Value)| {
            let mut value = golden.clone();
            change(&mut value);
            violations(&schema, &value, "").join("\n")
        };
        for (change, word) in [
            ((|value| value["schema"] = json!(3)) as fn(&mut Value), "/schema"),
            (|value| value["append"]["mb_per_s"] = json!("fast"), "/append/mb_per_s"),
            (|value| value["append"]["loop"] = json!("both"), "/append/loop"),
            (|value| value["append"]["rounds"][0]["bytes"] = json!(-1), "/append/rounds/0/bytes"),
            (
                |value| value["machine"]["device"]["odd"] = json!(1),
                "/machine/device: additionalProperties 'odd'",
            ),
            (
                |value| drop(value.as_object_mut().unwrap().remove("ratio")),
                "missing properties 'ratio'",
            ),
            (|value| value["durable"]["latency_us"] = Value::Null, "/durable/latency_us"),
        ] {
            let found = broken(change);
            assert!(found.contains(word), "{word}: {found}");
        }
    }
}
