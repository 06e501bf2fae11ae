//! Validates the output of each command against the schema that the program prints.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;

use serde_json::{Value, json};

use crate::snapshots::assert_matches_file;
use crate::support::{ScratchDir, Segment, diff, dump, iggy_fixture_partition, run, try_run};

/// A schema that the program prints, compiled.
struct Schema(boon::Schemas, boon::SchemaIndex);

impl Schema {
    fn compile_for_output(output: &str) -> Schema {
        const SCHEMA_URI: &str = "urn:corelog-dump:schema";
        let mut compiler = boon::Compiler::new();
        let mut schemas = boon::Schemas::new();
        compiler
            .add_resource(SCHEMA_URI, dump(["schema", output]).expect_exit(0).json())
            .expect("a schema");
        let index = compiler.compile(SCHEMA_URI, &mut schemas).expect("a valid schema");
        Schema(schemas, index)
    }

    /// Returns the reason why `value` is invalid, if it is.
    fn validation_error(&self, value: &Value) -> Option<String> {
        self.0.validate(value, self.1).err().map(|error| format!("{error:#}"))
    }
}

/// Asserts that `value` matches the schema named `output`.
pub(crate) fn assert_matches_schema(value: &Value, output: &str) {
    thread_local!(static COMPILED: RefCell<HashMap<String, Schema>> = RefCell::default());
    let error = COMPILED.with_borrow_mut(|compiled| {
        compiled
            .entry(output.to_owned())
            .or_insert_with(|| Schema::compile_for_output(output))
            .validation_error(value)
    });
    if let Some(why) = error {
        panic!("the output of {output} does not match its schema: {why}\n{value}");
    }
}

/// Runs `words` with `--json`, and checks the exit code and the output's schema.
#[track_caller]
pub(crate) fn run_json(words: &str, path: &Path, code: i32) -> Value {
    let document = run(&format!("{words} --json"), path, code).json();
    let command = words.split(' ').next().unwrap();
    assert_matches_schema(
        &document,
        if words.starts_with("index show") { "index-show" } else { command },
    );
    document
}

#[test]
fn the_schema_files_match_the_types() {
    for file in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("schemas")).unwrap() {
        let path = file.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        assert_matches_file(&path, &dump(["schema", name]).expect_exit(0).out);
    }
}

#[test]
fn the_validator_rejects_invalid_documents() {
    let schema = Schema::compile_for_output("verify");
    let good = try_run("verify --json", &iggy_fixture_partition()).json();
    assert_eq!(schema.validation_error(&good), None);
    for (name, value) in [
        ("schema", json!(2)),
        ("files", json!({})),
        ("files", json!([{"path": "x"}])),
        ("data", json!([{"path": "x", "lock": "odd", "clock": {}, "catalog_bytes": 1}])),
        ("summary", json!(null)),
        ("more", json!(1)),
    ] {
        let mut bad = good.clone();
        bad[name] = value;
        assert!(schema.validation_error(&bad).is_some(), "{bad}");
    }
    for name in ["schema", "files", "partitions", "data"] {
        let mut bad = good.clone();
        bad.as_object_mut().expect("an object").remove(name);
        assert!(schema.validation_error(&bad).is_some(), "{bad}");
    }
}

/// Writes a data directory with every kind of problem that the commands can report.
fn damaged_data_dir() -> ScratchDir {
    let scratch = ScratchDir::new();
    let dir = "streams/0/topics/0/partitions/7";
    let mut first = Segment::new(7, 0, &[2, 3, 1]);
    first.bytes[first.batch_ranges[1].start + 320] ^= 1;
    first.index.clear();
    first.write(&scratch, dir);
    let mut second = Segment::new(7, 6, &[2, 2]);
    scratch
        .write_file(&format!("{dir}/manifest"), &second.manifest_with_mark_at(second.bytes.len()));
    second.index.clear();
    second.write(&scratch, dir);
    scratch.write_file(&format!("{dir}/notes.txt"), b"none of a log's");
    scratch.write_file(&format!("{dir}/consumer_offsets"), &[9; 8192]);
    scratch.write_file(&format!("{dir}/offsets/consumers/3"), b"short");
    scratch.write_file("LOCK", b"");
    scratch.write_file("clock", &[1; 8192]);
    scratch.write_file("catalog.redb", b"x");
    scratch
}

#[test]
fn verify_output_matches_its_schema() {
    let path = damaged_data_dir();
    for level in ["layout", "batch", "full"] {
        // The records are junk at every level.
        let document = run_json(&format!("verify --level {level}"), &path, 1);
        let files = &document["files"];
        let partition = &document["partitions"][0];
        assert_eq!(files[0]["level"], level);
        // A damaged payload byte is detected only at the level that checks frame checksums.
        let verdict = if level == "full" { "corrupt" } else { "clean" };
        assert_eq!(files[0]["verdict"], verdict, "{level}");
        // Both indexes are empty, which is right only for the short active segment.
        assert_eq!([&files[0]["index"], &files[1]["index"]], ["stale", "ok"]);
        let unchecked = ["checksums", "frame_checksums"];
        let reported = files[0]["not_checked"][0]["what"].as_str().unwrap_or("nothing");
        assert_eq!(unchecked.contains(&reported), level != "full", "{document}");
        let words: Vec<_> = partition["findings"].as_array().expect("a list").iter().collect();
        assert_eq!(words.len(), 3, "{partition}");
        assert_eq!(partition["ignored"].as_array().map(Vec::len), Some(1));
        assert_eq!(document["data"][0]["clock"]["state"], "damaged");
    }
    let holes = run_json("verify", &path, 1)["partitions"][0]["holes"].clone();
    assert_eq!(holes, json!([{"from": 2, "to": 5}]));
}

#[test]
fn repair_and_index_output_match_their_schemas() {
    let path = damaged_data_dir();
    run_json("index check", &path, 1);
    run_json("index rebuild", &path, 1);
    let plan = &run_json("repair", &path, 1)["partitions"][0];
    let done = &run_json("repair --apply", &path, 0)["partitions"][0];
    assert_eq!([&plan["applied"], &done["applied"]], [false, true]);
    assert_eq!(done["actions"], plan["actions"]);
    assert_eq!(run_json("repair", &path, 0)["partitions"][0]["actions"], json!([]));
    run_json("index check", &path, 0);
}

#[test]
fn show_and_extract_rows_match_their_schemas() {
    let check = |words: &str, output| {
        let rows = run(words, &iggy_fixture_partition(), 0).json_lines();
        assert!(rows.len() >= 20);
        rows.iter().for_each(|row| assert_matches_schema(row, output));
    };
    check("show --ndjson", "show-batch");
    check("show --messages --ndjson", "show-message");
    for payload in ["text", "hex", "base64", "none"] {
        check(&format!("extract --format ndjson --payload {payload}"), "extract");
    }
}

#[test]
fn ls_stats_hex_and_diff_output_match_their_schemas() {
    let path = damaged_data_dir();
    let [log, other] =
        [0, 6].map(|base| path.join(format!("streams/0/topics/0/partitions/7/{base:020}.log")));
    run_json("ls", &path, 0);
    run_json("stats", &path, 1);
    run_json("hex --at 0", &log, 0);
    run_json("hex --all --offset 2", &log, 1);
    assert_matches_schema(&diff("--json", &log, &other, 1).json(), "diff");
    assert_matches_schema(&diff("--json", &log, &log, 0).json(), "diff");
}
