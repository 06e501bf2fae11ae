//! The JSON Schemas of the commands' `--json` output, and tests that the output conforms to them.

use clap::ValueEnum;
use serde_json::{Value, json};

/// The schema of the JSON that `corelog-bench run` writes, in JSON Schema draft 2020-12.
const RUN_SCHEMA: &str = include_str!("../../schema/run-1.json");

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
    /// Returns the document's complete schema. Shared definitions are copied in from the schema of
    /// `run`.
    pub(crate) fn schema(self) -> Value {
        let own = match self {
            JsonOutputKind::Run => RUN_SCHEMA,
            JsonOutputKind::RawIo => include_str!("../../schema/ceiling-1.json"),
            JsonOutputKind::Compare => include_str!("../../schema/compare-1.json"),
            JsonOutputKind::Crash => include_str!("../../schema/crash-1.json"),
            JsonOutputKind::Doctor => include_str!("../../schema/doctor-1.json"),
            JsonOutputKind::Moved => include_str!("../../schema/moved-1.json"),
            JsonOutputKind::Verify => include_str!("../../schema/verify-1.json"),
        };
        let parse = |text| serde_json::from_str::<Value>(text).expect("our schemas are JSON");
        let mut schema = parse(own);
        if self != JsonOutputKind::Run && own.contains("#/$defs/") {
            let run = parse(RUN_SCHEMA);
            let properties = &run["properties"];
            let definitions = &run["$defs"];
            schema["$defs"] = json!({
                "program": properties["program"],
                "machine": properties["machine"],
                "limit": definitions["limit"],
                "latency": definitions["latency"],
            });
        }
        schema
    }
}

#[cfg(test)]
#[path = "../../tests/commands/schema.rs"]
mod check;

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use clap::Parser;

    use super::check::violations;
    use super::*;
    use crate::args::{Cli, Command, Percentiles};
    use crate::engine_adapter::engine::CorelogOpener;
    use crate::interrupt::Interrupt;
    use crate::live_throughput::LiveCounters;
    use crate::machine::Machine;
    use crate::report::Report;

    fn run_report_schema() -> Value {
        JsonOutputKind::Run.schema()
    }

    #[test]
    fn the_golden_report_conforms_to_the_schema() {
        let golden: Value = serde_json::from_str(include_str!("golden.json")).unwrap();
        // Fill in the values that the golden file omits, such as the build-dependent ones.
        let mut whole = golden;
        whole["program"]["version"] = json!("0.1.0");
        whole["program"]["optimised"] = json!(true);
        whole["settings"] = json!({});
        whole["machine"]["architecture"] = json!("x86_64");
        let schema = run_report_schema();
        assert_eq!(violations(&schema, &whole, ""), [""; 0]);
    }

    /// Runs every phase except the startup phases on the real engine and disk. The JSON must have
    /// no unknown or missing keys, and every phase that ran must have results.
    #[test]
    fn reports_of_real_runs_conform_to_the_schema() {
        let small = "--total 1MiB --rounds 2 --shards 1 --batch-messages 10 --message-size 300 \
                     --durable-samples 3 --durable-producers 2 --durable-time 100ms";
        let mut phases = Vec::new();
        for command_line in ["standard --verify", "fsync", "mixed", "small-batches --rate 2000msg"]
        {
            let json =
                run_benchmark_for_json_report(&format!("corelog-bench run {command_line} {small}"));
            let schema = run_report_schema();
            assert_eq!(violations(&schema, &json, command_line), [""; 0]);
            for phase in json["phases"].as_array().unwrap() {
                let phase = phase.as_str().unwrap();
                assert!(json[phase]["mb_per_s"].as_f64().unwrap() > 0.0, "{command_line}: {phase}");
                assert!(json[phase]["latency_us"]["max"].as_f64().unwrap() > 0.0, "{phase}");
                let syncs = &json[phase]["usage"]["engine_syncs"];
                assert_eq!(syncs.is_null(), phase == "verify", "{command_line}: {phase}: {syncs}");
                phases.push(phase.to_owned());
            }
        }
        phases.sort();
        phases.dedup();
        let all =
            ["append", "catch_up", "durable", "durable_shared", "durable_spread", "poll", "tail"];
        assert_eq!(phases, [&all[..], &["verify"]].concat());
    }

    /// Runs this command line in a temporary directory and returns the JSON report.
    fn run_benchmark_for_json_report(command_line: &str) -> Value {
        let cli = Cli::try_parse_from(command_line.split_whitespace()).unwrap();
        let Command::Run(args) = cli.command else { panic!("{command_line}") };
        let settings = args.settings(2).unwrap();
        let work_dir = crate::work_dir::tests::test_dir("schema-run");
        let machine = Machine::detect(work_dir.path());
        let interrupt = Interrupt::default();
        let live = LiveCounters::default();
        let run_result =
            crate::run::run(&CorelogOpener, &settings, &work_dir, &interrupt, &live, &mut |_| {});
        let results = run_result.unwrap();
        let started = SystemTime::now();
        let percentiles = Percentiles::default();
        Report {
            settings: &settings,
            machine: &machine,
            results: &results,
            started_at: started,
            percentiles,
        }
        .to_json()
    }

    #[test]
    fn schema_violations_are_reported_with_their_location() {
        let golden: Value = serde_json::from_str(include_str!("golden.json")).unwrap();
        let schema = run_report_schema();
        let broken = |change: fn(&mut Value)| {
            let mut value = golden.clone();
            change(&mut value);
            violations(&schema, &value, "").join("\n")
        };
        for (change, word) in [
            ((|value| value["schema"] = json!(2)) as fn(&mut Value), "/schema"),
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

    #[test]
    fn every_schema_reference_resolves_within_its_document() {
        fn collect_references(value: &Value, found: &mut Vec<String>) {
            if let Some(reference) = value["$ref"].as_str() {
                found.push(reference.to_owned());
            }
            for one in value.as_object().into_iter().flatten().map(|(_, one)| one) {
                collect_references(one, found);
            }
            value.as_array().into_iter().flatten().for_each(|one| collect_references(one, found));
        }
        for document in JsonOutputKind::value_variants() {
            let schema = document.schema();
            assert_eq!(schema["properties"]["schema"]["const"], crate::report::SCHEMA_VERSION);
            let mut found = Vec::new();
            collect_references(&schema, &mut found);
            for reference in found {
                let path = reference.strip_prefix('#').unwrap();
                assert!(schema.pointer(path).is_some(), "{document:?}: {reference}");
            }
        }
    }
}
