//! Tests the accepted notations for times, numbers, ids and hex, and that JSON output is safe to
//! print.

use std::path::Path;

use corelog_format::{BatchBuilder, Message};
use serde_json::Value;

use crate::schema::run_json;
use crate::support::{
    RunOutput, ScratchDir, Segment, batch, command_on, dump, iggy_fixture_partition, run,
};

fn show(flags: &str, code: i32) -> RunOutput {
    run(&format!("show {flags}"), &iggy_fixture_partition(), code)
}

/// Runs `words` with one more argument, which may contain spaces.
fn run_with_value(words: &str, value: &str, path: &Path, code: i32) -> RunOutput {
    RunOutput::from(command_on(words, Path::new(value)).arg(path).output().unwrap())
        .expect_exit(code)
}

fn show_time(time: &str, code: i32) -> RunOutput {
    run_with_value("show --time", time, &iggy_fixture_partition(), code)
}

#[test]
fn every_time_notation_selects_the_same_batches() {
    let expected = show_time("1795983746000000..", 0).out;
    assert!((1..20).contains(&expected.lines().count()));
    for time in [
        "1795983746s..",
        "1795983746.0s..",
        "@1795983746..",
        "1795983746000ms..",
        "1795983746000000µs..",
        "1795983746000000000ns..",
        "2026-11-29 20:22:26..",
        "2026-11-29T20:22:26 UTC .. 2026-11-30",
        "2026-11-29 21:22:26 +0100..2026-11-29 20:23",
    ] {
        let output = show_time(time, 0);
        assert_eq!((&*output.out, &*output.err), (&*expected, ""), "{time}");
    }
    for (day, batches) in [("2026-11-28", 0), ("2026-11-29", 20), ("2026-11-30", 0)] {
        assert_eq!(show_time(day, 0).out.lines().count(), batches);
    }
}

#[test]
fn relative_times_may_have_several_units() {
    let scratch = ScratchDir::new();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    let aged = |offset, minutes: u64| batch(0, offset, now - minutes * 60_000_000, &[vec![1]]);
    let log = scratch.write_file("a.log", &[aged(0, 100), aged(1, 80), aged(2, 10)].concat());
    for time in ["-1h30m..", "-1h 30min..", "-1.5H..", "now-90m..now", "90 minutes ago.."] {
        let output = run_with_value("show --time", time, &log, 0);
        assert_eq!(output.out.lines().count(), 2, "{time}");
    }
}

#[test]
fn a_suspicious_or_invalid_time_is_reported_with_its_cause() {
    for (time, code, cause) in [
        ("1795983746000..", 0, "milliseconds, so write 1795983746000ms"),
        ("..1795983746", 0, "seconds, so write 1795983746s"),
        ("1795983746000000000..", 0, "nanoseconds"),
        ("20261129..", 0, "write a date as"),
        ("2026-11-29..2026-11-29", 0, "the range is empty"),
        ("today..today", 0, "the range is empty"),
        ("-1h..-2h", 0, "after its end"),
        ("2026-11-29..1795983746000", 2, "milliseconds"),
        ("1795983746000s..", 2, "check the unit"),
        ("1h..", 2, "write -1h"),
        ("-1h", 2, "\"-1h..\""),
        ("-5M..", 2, "ambiguous"),
        ("-5..", 2, "unit"),
    ] {
        let output = show_time(time, code);
        assert!(output.err.contains(cause), "{time}: {output:?}");
    }
}

#[test]
fn an_empty_offset_range_causes_a_warning() {
    let output = show("--messages --offset 7..7", 0);
    assert!(output.out.is_empty() && output.err.contains("write --offset 7 "), "{output:?}");
    let output = show("--messages --offset 7", 0);
    assert_eq!((output.out.lines().count(), &*output.err), (1, ""));
}

#[test]
fn a_message_id_argument_may_be_a_uuid_in_either_byte_order() {
    const ID: u128 = 0x0192_3e4f_89ab_7cde_8f01_2345_6789_abcd;
    let mut builder = BatchBuilder::new();
    for id in [ID, 7, ID.swap_bytes()] {
        builder.push(Message::new(b"x").id(id)).unwrap();
    }
    let scratch = ScratchDir::new();
    let log = scratch.write_file("a.log", &builder.finish().unwrap());
    let show_id = |id, code| run(&format!("show --messages --id {id}"), &log, code);
    for (id, messages) in [
        ("01923e4f-89ab-7cde-8f01-23456789abcd", 2),
        ("{01923E4F-89AB-7CDE-8F01-23456789ABCD}", 2),
        ("01923e4f89ab7cde8f0123456789abcd", 2),
        ("0x01923e4f89ab7cde8f0123456789abcd", 1),
    ] {
        assert_eq!(show_id(id, 0).out.lines().count(), messages, "{id}");
    }
    assert!(show_id("01923e4f-89ab-7cde-8f01-23456789abc", 2).err.contains("UUID"));
}

#[test]
fn number_and_hex_arguments_accept_prefixes_and_separators() {
    let hex = |at| run(&format!("hex --at {at}"), &iggy_fixture_partition(), 0).out;
    for at in ["0x1AA", "@426"] {
        assert_eq!(hex(at), hex("426"));
    }
    assert_eq!(show("--offset 0x10..1_000", 0).out, show("--offset 16..1000", 0).out);
    let decode = |words: &[&str]| dump([&["decode", "identifier"], words].concat());
    let expected = decode(&["010407000000"]).expect_exit(0).out;
    for words in [
        &["01 04 07 00 00 00"][..],
        &["01", "04", "07000000"],
        &["0x010407000000"],
        &["01:04:07:00:00:00"],
        &["0x1, 0x4, 0x7, 00 x 3"],
    ] {
        assert_eq!(decode(words).expect_exit(0).out, expected, "{words:?}");
    }
    assert!(decode(&["00 x 99999999999"]).expect_exit(1).out.contains("character 6"));
}

#[test]
fn show_json_contains_the_ndjson_rows_in_one_document() {
    let real = &iggy_fixture_partition();
    for (flags, name) in [
        ("--skip 1", "batches"),
        ("--limit 0", "batches"),
        ("--messages --payload hex --limit 5", "messages"),
    ] {
        let rows = show(&format!("{flags} --ndjson"), 0).json_lines();
        assert_eq!(run_json(&format!("show {flags}"), real, 0)[name], Value::from(rows));
    }
    assert_eq!(run("follow --json --from 0x0 --limit 2", real, 0).json_lines().len(), 2);
}

#[test]
fn a_mistyped_flag_or_command_gets_a_suggestion() {
    assert!(show("--mesages", 2).err.contains("'--messages'"));
    assert!(dump(["verfy", "x"]).expect_exit(2).err.contains("'verify'"));
}

#[test]
fn json_escapes_every_control_character() {
    let text = "a\u{9b}2J\u{7f}\u{85}\u{1b}é\u{a0}";
    let mut segment = Segment::new(0, 0, &[]);
    segment.push_batch(0, &[text.into()]);
    let scratch = ScratchDir::new();
    let log = segment.write(&scratch, "p\u{9d}");
    let json = |words| {
        let output = run(words, &log, 0);
        assert!(!output.out.contains(|c: char| c.is_control() && c != '\n'), "{output:?}");
        output.json()
    };
    assert_eq!(json("show --messages --ndjson --payload text")["payload"], text);
    assert_eq!(json("verify --json")["files"][0]["path"], log.to_str().unwrap());
}
