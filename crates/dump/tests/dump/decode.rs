//! Tests `decode` against all test vectors, and checks its output lines and exit codes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use corelog_format::{BatchBuilder, HeaderValue, Message, UserHeadersBuilder};
use corelog_testkit::wait::WAIT_TIMEOUT;
use serde_json::{Value, json};

use crate::schema::assert_matches_schema;
use crate::support::{RunOutput, dump, dump_command, dump_with_input, vectors_dir};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn decode(wire_type: &str, lines: &str) -> RunOutput {
    dump_with_input(["decode", wire_type], lines.as_bytes()).expect_exit(0)
}

#[test]
fn every_test_vector_decodes_to_its_expected_value_or_error() {
    let rows = fs::read_to_string(vectors_dir().join("wire.jsonl")).expect("the vectors");
    let mut by_type: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for row in rows.lines() {
        let row: Value = serde_json::from_str(row).expect("a row");
        by_type.entry(row["type"].as_str().expect("a type").to_string()).or_default().push(row);
    }
    assert_eq!(by_type.len(), 9);
    let mut values = 0;
    for (wire_type, rows) in by_type {
        let lines: Vec<&str> = rows.iter().map(|row| row["hex"].as_str().expect("hex")).collect();
        let replies = decode(&wire_type, &(lines.join("\n") + "\n")).json_lines();
        assert_eq!(replies.len(), rows.len(), "{wire_type}");
        for (row, reply) in rows.iter().zip(&replies) {
            assert_matches_schema(reply, "decode");
            if row["ok"] == true {
                assert_eq!(*reply, row["value"], "{wire_type} {}", row["hex"]);
                values += 1;
            } else {
                let object = reply.as_object().expect("an object");
                assert!(object.len() == 1 && object["error"].is_string(), "{row} -> {reply}");
            }
        }
    }
    assert_eq!(values, 272);
}

#[test]
fn a_single_value_is_decoded_from_the_command_line() {
    let output = dump(["decode", "identifier", "010401000000"]).expect_exit(0);
    assert_eq!(output.out, "{\"kind\":\"numeric\",\"value\":1}\n");
    assert_eq!(dump(["decode", "user_headers", ""]).expect_exit(0).out, "[]\n");
    // Decoder errors and invalid hex are both reported on standard output, with exit code 1.
    for hex in ["0104010000", "01040100000000", "zz", "0"] {
        let output = dump(["decode", "identifier", hex]).expect_exit(1);
        assert!(output.json()["error"].is_string() && output.err.is_empty(), "{output:?}");
    }
    let output = dump(["decode", "no_such_type", "00"]).expect_exit(2);
    assert!(output.out.is_empty() && output.err.contains("polling_strategy"), "{output:?}");
}

#[test]
fn every_input_line_gets_a_reply_even_if_blank_or_invalid() {
    let replies = decode("user_headers", "\n  \nxyz\n0\n\r\n").json_lines();
    let expected = [json!([]), json!([]), json!("error"), json!("error"), json!([])];
    assert_eq!(replies.len(), expected.len());
    for (reply, expected) in replies.iter().zip(expected) {
        match expected {
            Value::String(_) => assert!(reply["error"].is_string(), "{reply}"),
            list => assert_eq!(*reply, list),
        }
    }
    // Covers upper-case digits, CRLF, and a missing final newline.
    let replies = decode("optional_partition", "01FFffFFff\r\n0100000000").json_lines();
    assert_eq!(replies, [json!({"partition_id": u32::MAX}), json!({"partition_id": 0})]);
    assert!(decode("name", "").out.is_empty());
}

#[test]
fn each_line_is_decoded_before_the_next_is_sent() {
    let mut child = dump_command()
        .args(["decode", "polling_strategy"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    let replies = BufReader::new(child.stdout.take().expect("a pipe"));
    // Read in a separate thread, so that a missing reply fails the test instead of hanging it.
    let (sender, receiver) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || {
        replies.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    for value in 0..20_u64 {
        writeln!(stdin, "01{}", hex(&value.to_le_bytes())).expect("sent");
        let reply = receiver.recv_timeout(WAIT_TIMEOUT).expect("a reply");
        let reply: Value = serde_json::from_str(&reply).expect("JSON");
        assert_eq!(reply, json!({"kind": "offset", "value": value}));
    }
    drop(stdin);
    assert!(child.wait().expect("it ends").success());
    reader.join().expect("the reader ends").expect("nothing more is said");
}

#[test]
fn non_finite_large_and_invalid_header_values_are_encoded_in_json() {
    let mut block = UserHeadersBuilder::new();
    let mut expected = Vec::new();
    let mut header = |key: &str, value: HeaderValue<'_>, shown: Value| {
        block.push(key, value).expect("a header");
        let mut object = json!({"key": key});
        for (name, value) in shown.as_object().expect("an object") {
            object[name] = value.clone();
        }
        expected.push(object);
    };
    let float64 = |value: Value| json!({"kind": "float64", "value": value});
    header("nan", HeaderValue::Float64(f64::NAN), float64("NaN".into()));
    header("inf", HeaderValue::Float64(f64::INFINITY), float64("Infinity".into()));
    header("-inf", HeaderValue::Float64(f64::NEG_INFINITY), float64("-Infinity".into()));
    header("nan32", HeaderValue::Float32(f32::NAN), json!({"kind": "float32", "value": "NaN"}));
    // A float32 is printed with its exact value, which is not 0.1.
    let tenth = json!({"kind": "float32", "value": 0.10000000149011612});
    header("tenth", HeaderValue::Float32(0.1), tenth);
    let u64_max = json!({"kind": "uint64", "value": u64::MAX});
    header("u64", HeaderValue::Uint64(u64::MAX), u64_max);
    let i128_min = json!({"kind": "int128", "value": i128::MIN.to_string()});
    header("i128", HeaderValue::Int128(i128::MIN), i128_min);
    for (code, bytes, shown) in [
        (11, &[1, 2, 3][..], json!({"kind": "uint32", "invalid": "010203"})),
        (3, &[2], json!({"kind": "bool", "invalid": "02"})),
        (2, &[0xFF], json!({"kind": "string", "invalid": "ff"})),
        (200, &[9], json!({"kind": "unknown", "code": 200, "value": "09"})),
    ] {
        header("k", HeaderValue::from_parts(code, bytes), shown);
    }
    let output = decode("user_headers", &hex(block.headers().bytes()));
    assert_eq!(output.json_lines(), [Value::Array(expected)]);
}

#[test]
fn a_non_string_header_key_in_a_batch_is_rejected() {
    let mut builder = BatchBuilder::new();
    // A key of kind 1 (raw) and a uint8 value. The structure is valid, so the builder accepts it.
    let block = [1, 1, 0, 0, 0, b'k', 9, 1, 0, 0, 0, 7];
    builder.push(Message::new(b"payload").user_headers_block(&block)).expect("structure holds");
    let bytes = builder.finish().expect("a batch");
    let output = dump(["decode", "batch", &hex(&bytes)]).expect_exit(1);
    let error = output.json()["error"].as_str().expect("an error").to_string();
    // Batch header, frame header and payload come before the block.
    assert!(error.contains(&format!("byte {}", 256 + 48 + 7)) && error.contains("key"), "{error}");
}
