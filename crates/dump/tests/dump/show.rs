//! `show`: the format of its lines, its handling of damage, and its bounded memory use.

use corelog_format::{BatchBuilder, HeaderValue, Message, admit, segment_file_name};
use serde_json::json;

use crate::support::{
    RunOutput, ScratchDir, Segment, iggy_fixture_log, run, run_with_ulimit, try_run,
};

#[test]
fn batch_and_message_lines_have_the_expected_fields() {
    let scratch = ScratchDir::new();
    let mut builder = BatchBuilder::new();
    let headers = [("k", HeaderValue::Uint8(7)), ("text", HeaderValue::String("a\u{1b}[0m"))];
    let first = Message::new(b"four").id(u128::MAX).origin_timestamp(1_000_002);
    builder.push(first.headers(&headers)).expect("fits");
    builder.push(Message::new(b"").id(2).origin_timestamp(1_000_000)).expect("fits");
    let mut bytes = builder.finish().expect("a batch");
    let header = admit(&bytes).expect("our own").stamp(3, 50, 5_000_000);
    bytes[..256].copy_from_slice(&header);
    let path = scratch.write_file(&segment_file_name(50), &bytes);

    let batch = run("show --ndjson", &path, 0).json_lines();
    let checksum = u64::from_le_bytes(bytes[40..48].try_into().expect("eight bytes"));
    let expected = json!({
        "schema": 1, "path": path, "position": 0, "partition_id": 3, "base_offset": 50,
        "base_timestamp": 5_000_000, "origin_timestamp": 1_000_000, "batch_length": bytes.len(),
        "batch_checksum": checksum.to_string(), "message_count": 2
    });
    assert_eq!(batch, [expected]);

    let messages = run("show --ndjson --messages", &path, 0).json_lines();
    let common_fields =
        json!({"schema": 1, "partition_id": 3, "batch_position": 0, "base_timestamp": 5_000_000});
    let mut expected = [
        json!({
            "id": u128::MAX.to_string(), "offset": 50, "origin_timestamp": 1_000_002,
            "payload_length": 4, "user_headers": [
                {"key": "k", "kind": "uint8", "value": 7},
                {"key": "text", "kind": "string", "value": "a\u{1b}[0m"}
            ]
        }),
        json!({
            "id": "2", "offset": 51, "origin_timestamp": 1_000_000, "payload_length": 0,
            "user_headers": []
        }),
    ];
    for message in &mut expected {
        for (name, value) in common_fields.as_object().expect("an object") {
            message[name] = value.clone();
        }
    }
    assert_eq!(messages, expected);

    // The text output shows times as dates and contains no terminal escape sequences.
    let text = run("show --messages", &path, 0).out;
    assert!(text.starts_with("offset 50 time 1970-01-01T00:00:05.000000Z "), "{text}");
    assert!(text.contains("\"k\"=7") && !text.contains('\u{1b}'), "{text}");
}

#[test]
fn damage_is_reported_and_skipped() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[3, 3, 3, 3]);
    segment.bytes[segment.batch_ranges[1].start + 300] ^= 1;
    let path = segment.write(&scratch, "p");

    let output = run("show --ndjson --messages", &path, 1);
    assert_eq!(output.numbers("offset"), [0, 1, 2, 6, 7, 8, 9, 10, 11]);
    let damage = format!("damage at {}", segment.batch_ranges[1].start);
    assert!(
        output.err.contains(path.to_str().unwrap()) && output.err.contains(&damage),
        "{output:?}"
    );
    // If the limit is reached before the damage, the damage is not reported.
    assert!(run("show --messages --limit 3", &path, 0).err.is_empty());
}

/// Reads a segment of 64 MiB under a smaller memory limit.
#[test]
fn memory_does_not_grow_with_the_file() {
    let scratch = ScratchDir::new();
    let one = iggy_fixture_log();
    let mut segment = Segment::new(0, 0, &[]);
    while segment.bytes.len() < 64 << 20 {
        let payloads: Vec<Vec<u8>> = one.chunks(60_000).take(8).map(<[u8]>::to_vec).collect();
        segment.push_batch(0, &payloads);
    }
    let path = segment.write(&scratch, "p");
    for command in ["show", "verify", "ls"] {
        // `ulimit -d` limits writable memory, which excludes the program's code. `verify` needs
        // more for its thread stacks.
        let limit = if command == "verify" { "-d 57344" } else { "-d 24576" };
        let output = run_with_ulimit(limit, &[command, "--no-mmap"], &path).expect_exit(0);
        let lines = output.out.replace(":\n", ":").lines().count();
        let expected = match command {
            "show" => segment.batch_ranges.len(),
            "verify" => 1,
            _ => 2,
        };
        assert_eq!(lines, expected, "{command}");
    }
}

#[test]
fn tail_prints_the_last_selected_messages_of_all_partitions_oldest_first() {
    let scratch = ScratchDir::new();
    // `Segment::new` derives timestamps from the base offset, so in time order the batches belong
    // to partition 0, then 1, then 0.
    for (id, base, count) in [(0, 0, 6), (1, 2, 2), (0, 6, 2)] {
        Segment::new(id, base, &[count]).write(&scratch, &format!("partitions/{id}"));
    }
    for (flags, expected) in [
        ("--tail 0", &[][..]),
        ("--tail 1", &[7]),
        ("--tail 5", &[5, 2, 3, 6, 7]),
        ("--tail 3 --partition 0", &[5, 6, 7]),
        ("--tail 3 --id 0 --id 1 --id 4 --id 6", &[1, 4, 6]),
        ("--tail 18446744073709551615", &[0, 1, 2, 3, 4, 5, 2, 3, 6, 7]),
    ] {
        let follow = format!("follow --json --limit {}", expected.len());
        for command in ["show --ndjson", "extract --format ndjson", &follow] {
            let offsets = run(&format!("{command} {flags}"), &scratch, 0).numbers("offset");
            assert_eq!(offsets, expected, "{command} {flags}");
        }
    }
    for refused in ["show --tail 1 --reverse", "follow --tail 1 --from 0", "stats --tail 1"] {
        assert!(run(refused, &scratch, 2).err.contains("--tail"));
    }
}

#[test]
fn grep_shows_the_matching_messages_with_an_excerpt_around_the_match() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    let wide = "語".repeat(1000);
    let payloads = [
        b"hay".to_vec(),
        b"a needle".to_vec(),
        [&[b'x'; 100_000][..], b"\x1b[2J\xff\n\"needle\\\0", &[b'y'; 100_000]].concat(),
        format!("{wide}.needle.{wide}").into_bytes(),
    ];
    segment.push_batch(0, &payloads);
    segment.write(&scratch, "partitions/0");
    let show = |flags: &str| run(&format!("show {flags}"), &scratch, 0);
    let line_ends = |output: RunOutput| -> Vec<String> {
        output.out.lines().map(|it| it.split_once(" payload ").expect(it).1.to_owned()).collect()
    };
    let x = "x".repeat(17);
    let y = "y".repeat(22);
    let wide = "語".repeat(7);
    let expected = [
        r#"8 match at 2 "a needle""#.to_owned(),
        format!(r#"200015 match at 100007 ..."{x}\u{{1b}}[2J\xff\n\"needle\\\0{y}"..."#),
        format!(r#"6008 match at 3001 ..."{wide}.needle.{wide}"..."#),
    ];
    for flags in ["--grep needle", "--grep NEEDLE -i --messages", "--grep needle --tail 3"] {
        assert_eq!(line_ends(show(flags)), expected, "{flags}");
    }
    let followed = try_run("follow --from start --limit 3 --grep needle", &scratch);
    assert_eq!(line_ends(followed.expect_exit(0)), expected);
    let long_match = format!(r#"200015 match at 0 "{}"..."#, "x".repeat(64));
    assert_eq!(line_ends(show("--grep x+")), [long_match]);
    let coloured = show("--grep needle --limit 1 --color always").out;
    assert!(coloured.contains("\x1b[1;32mneedle\x1b[0m"), "{coloured:?}");

    assert_eq!(line_ends(show("--grep ^a --payload hex")), ["8 61206e6565646c65"]);
    assert_eq!(line_ends(show("--grep ^a --payload none")), ["8"]);
    assert_eq!(show("--grep needle --json").json(), show("--json").json());
    let messages = |flags| show(&format!("--messages --ndjson {flags}")).json_lines();
    assert_eq!(messages("--grep needle"), messages("--offset 1.."));
}

#[test]
fn an_invalid_regular_expression_names_the_option_for_plain_text() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[]);
    segment.push_batch(0, &[br#"{"id":7}"#.to_vec(), br#"{"id":8}"#.to_vec(), b"a.c".to_vec()]);
    segment.write(&scratch, "partitions/0");
    for flags in [r#"--grep {"id":7"#, r#"--not-grep {"ID" -i"#] {
        let command = format!("show --messages {flags}");
        assert!(run(&command, &scratch, 2).err.contains("--fixed-strings"));
        let output = run(&format!("{command} --fixed-strings"), &scratch, 0);
        assert_eq!(output.out.lines().count(), 1, "{flags}");
    }
    assert_eq!(run("show -F --grep .", &scratch, 0).out.lines().count(), 1);
}
