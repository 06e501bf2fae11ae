//! Tests the accepted notations for times, numbers, ids and hex, and that JSON output is safe to
//! print.

use corelog_format::{BatchBuilder, Message};
use serde_json::Value;

use crate::schema::assert_matches_schema;
use crate::support::{
    RunOutput, ScratchDir, Segment, batch, dump, iggy_fixture_partition, with_path,
};

fn run_show_on_iggy_fixture(flags: &[&str]) -> RunOutput {
    dump(with_path(&[&["show"], flags].concat(), &iggy_fixture_partition()))
}

#[test]
fn every_time_notation_selects_the_same_batches() {
    let expected = run_show_on_iggy_fixture(&["--time", "1795983746000000.."]).expect_exit(0).out;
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
        let output = run_show_on_iggy_fixture(&["--time", time]).expect_exit(0);
        assert_eq!((&*output.out, &*output.err), (&*expected, ""), "{time}");
    }
    for (day, batches) in [("2026-11-28", 0), ("2026-11-29", 20), ("2026-11-30", 0)] {
        assert_eq!(
            run_show_on_iggy_fixture(&["--time", day]).expect_exit(0).out.lines().count(),
            batches
        );
    }
}

#[test]
fn relative_times_may_have_several_units() {
    let scratch = ScratchDir::new();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    let aged = |offset, minutes: u64| batch(0, offset, now - minutes * 60_000_000, &[vec![1]]);
    let log = scratch.write_file("a.log", &[aged(0, 100), aged(1, 80), aged(2, 10)].concat());
    for time in ["-1h30m..", "-1h 30min..", "-1.5H..", "now-90m..now", "90 minutes ago.."] {
        let output = dump(with_path(&["show", "--time", time], &log)).expect_exit(0);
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
        let output = run_show_on_iggy_fixture(&["--time", time]).expect_exit(code);
        assert!(output.err.contains(cause), "{time}: {output:?}");
    }
}

#[test]
fn an_empty_offset_range_causes_a_warning() {
    let output = run_show_on_iggy_fixture(&["--messages", "--offset", "7..7"]).expect_exit(0);
    assert!(output.out.is_empty() && output.err.contains("write --offset 7 "), "{output:?}");
    let output = run_show_on_iggy_fixture(&["--messages", "--offset", "7"]).expect_exit(0);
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
    let run = |id| dump(with_path(&["show", "--messages", "--id", id], &log));
    for (id, messages) in [
        ("01923e4f-89ab-7cde-8f01-23456789abcd", 2),
        ("{01923E4F-89AB-7CDE-8F01-23456789ABCD}", 2),
        ("01923e4f89ab7cde8f0123456789abcd", 2),
        ("0x01923e4f89ab7cde8f0123456789abcd", 1),
    ] {
        assert_eq!(run(id).expect_exit(0).out.lines().count(), messages, "{id}");
    }
    assert!(run("01923e4f-89ab-7cde-8f01-23456789abc").expect_exit(2).err.contains("UUID"));
}

#[test]
fn number_and_hex_arguments_accept_prefixes_and_separators() {
    let hex =
        |at| dump(with_path(&["hex", "--at", at], &iggy_fixture_partition())).expect_exit(0).out;
    for at in ["0x1AA", "@426"] {
        assert_eq!(hex(at), hex("426"));
    }
    assert_eq!(
        run_show_on_iggy_fixture(&["--offset", "0x10..1_000"]).expect_exit(0).out,
        run_show_on_iggy_fixture(&["--offset", "16..1000"]).out
    );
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
    for (flags, name) in [
        (&["--skip", "1"][..], "batches"),
        (&["--limit", "0"], "batches"),
        (&["--messages", "--payload", "hex", "--limit", "5"], "messages"),
    ] {
        let document =
            run_show_on_iggy_fixture(&[flags, &["--json"]].concat()).expect_exit(0).json();
        assert_matches_schema(&document, "show");
        assert_eq!(
            document[name],
            Value::from(run_show_on_iggy_fixture(&[flags, &["--ndjson"]].concat()).json_lines())
        );
    }
    let args = ["follow", "--json", "--from", "0x0", "--limit", "2"];
    assert_eq!(
        dump(with_path(&args, &iggy_fixture_partition())).expect_exit(0).json_lines().len(),
        2
    );
}

#[test]
fn a_mistyped_flag_or_command_gets_a_suggestion() {
    assert!(run_show_on_iggy_fixture(&["--mesages"]).expect_exit(2).err.contains("'--messages'"));
    assert!(dump(["verfy", "x"]).expect_exit(2).err.contains("'verify'"));
}

#[test]
fn json_escapes_every_control_character() {
    let text = "a\u{9b}2J\u{7f}\u{85}\u{1b}é\u{a0}";
    let mut segment = Segment::new(0, 0, &[]);
    segment.push_batch(0, &[text.into()]);
    let scratch = ScratchDir::new();
    let log = segment.write(&scratch, "p\u{9d}");
    let run = |args: &[&str]| {
        let output = dump(with_path(args, &log)).expect_exit(0);
        assert!(!output.out.contains(|c: char| c.is_control() && c != '\n'), "{output:?}");
        output.json()
    };
    assert_eq!(run(&["show", "--messages", "--ndjson", "--payload", "text"])["payload"], text);
    assert_eq!(run(&["verify", "--json"])["files"][0]["path"], log.to_str().unwrap());
}
