//! Validates the output of each command against the schema that the program prints.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;

use serde_json::{Value, json};

use crate::snapshots::assert_matches_file;
use crate::support::{
    ScratchDir, Segment, dump, dump_with_input, iggy_fixture_log, iggy_fixture_partition,
    vectors_dir, with_path,
};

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
    let good = dump(with_path(&["verify", "--json"], &iggy_fixture_partition())).json();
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
fn damaged_data_dir() -> (ScratchDir, String) {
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
    let path = scratch.path().to_str().expect("UTF-8").to_string();
    (scratch, path)
}

#[test]
fn verify_output_matches_its_schema() {
    let (_scratch, path) = damaged_data_dir();
    for level in ["layout", "batch", "full"] {
        let output = dump(["verify", "--json", "--level", level, &path]);
        let document = output.json();
        assert_matches_schema(&document, "verify");
        let files = &document["files"];
        let partition = &document["partitions"][0];
        assert_eq!(files[0]["level"], level);
        // A damaged payload byte is detected only at the level that checks frame checksums.
        let verdict = if level == "full" { "corrupt" } else { "clean" };
        assert_eq!(files[0]["verdict"], verdict, "{level}");
        assert_eq!(output.exit_code, Some(1), "the records are junk at every level");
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
    let holes = dump(["verify", "--json", &path]).json()["partitions"][0]["holes"].clone();
    assert_eq!(holes, json!([{"from": 2, "to": 5}]));
}

#[test]
fn repair_and_index_output_match_their_schemas() {
    let (_scratch, path) = damaged_data_dir();
    assert_matches_schema(
        &dump(["index", "check", "--json", &path]).expect_exit(1).json(),
        "index",
    );
    assert_matches_schema(
        &dump(["index", "rebuild", "--json", &path]).expect_exit(1).json(),
        "index",
    );
    let plan = dump(["repair", "--json", &path]).expect_exit(1).json();
    assert_matches_schema(&plan, "repair");
    assert_eq!(plan["partitions"][0]["applied"], false);
    let done = dump(["repair", "--json", "--apply", &path]).expect_exit(0).json();
    assert_matches_schema(&done, "repair");
    assert_eq!(done["partitions"][0]["actions"], plan["partitions"][0]["actions"]);
    assert_eq!(done["partitions"][0]["applied"], true);
    let again = dump(["repair", "--json", &path]).expect_exit(0).json();
    assert_matches_schema(&again, "repair");
    assert_eq!(again["partitions"][0]["actions"], json!([]));
    assert_matches_schema(
        &dump(["index", "check", "--json", &path]).expect_exit(0).json(),
        "index",
    );
}

#[test]
fn show_and_extract_rows_match_their_schemas() {
    let scratch = ScratchDir::new();
    let path = scratch.write_file("00000000000000000000.log", &iggy_fixture_log());
    let path = path.to_str().expect("UTF-8");
    for (args, output) in
        [(&["--ndjson"][..], "show-batch"), (&["--messages", "--ndjson"], "show-message")]
    {
        let rows = dump([&["show"], args, &[path]].concat()).expect_exit(0).json_lines();
        assert!(rows.len() >= 20);
        rows.iter().for_each(|row| assert_matches_schema(row, output));
    }
    for payload in ["text", "hex", "base64", "none"] {
        let args = ["extract", "--format", "ndjson", "--payload", payload, path];
        let rows = dump(args).expect_exit(0).json_lines();
        assert!(rows.len() >= 20);
        rows.iter().for_each(|row| assert_matches_schema(row, "extract"));
    }
}

#[test]
fn ls_stats_hex_and_diff_output_match_their_schemas() {
    let (_scratch, path) = damaged_data_dir();
    let log = format!("{path}/streams/0/topics/0/partitions/7/00000000000000000000.log");
    let other = format!("{path}/streams/0/topics/0/partitions/7/00000000000000000006.log");
    for (args, output) in [
        (&["ls", "--json", &path][..], "ls"),
        (&["stats", "--json", &path], "stats"),
        (&["hex", "--json", "--at", "0", &log], "hex"),
        (&["hex", "--json", "--all", "--offset", "2", &log], "hex"),
        (&["diff", "--json", &log, &other], "diff"),
        (&["diff", "--json", &log, &log], "diff"),
    ] {
        let run_output = dump(args);
        assert!(run_output.exit_code < Some(2), "{args:?}: {run_output:?}");
        assert_matches_schema(&run_output.json(), output);
    }
}

#[test]
fn decoded_values_match_their_schema() {
    let rows = std::fs::read_to_string(vectors_dir().join("wire.jsonl")).expect("the vectors");
    let schema = Schema::compile_for_output("decode");
    let mut by_type = std::collections::BTreeMap::<String, String>::new();
    for row in rows.lines() {
        let row: Value = serde_json::from_str(row).expect("JSON");
        let name = row["type"].as_str().expect("a type");
        let hex = row["hex"].as_str();
        let lines = by_type.entry(name.to_string()).or_default();
        lines.push_str(hex.expect("hex"));
        lines.push('\n');
    }
    assert_eq!(by_type.len(), 9);
    for (name, lines) in by_type {
        for value in
            dump_with_input(["decode", &name], lines.as_bytes()).expect_exit(0).json_lines()
        {
            assert_eq!(schema.validation_error(&value), None, "{name}: {value}");
        }
    }
}
