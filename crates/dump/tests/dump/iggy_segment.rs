//! Tests on an intact segment that an Iggy server wrote.

use corelog_format::segment_file_name;
use serde_json::json;

use crate::support::{iggy_fixture_partition, run, verify_single_segment};

#[test]
fn a_segment_written_by_iggy_verifies_as_clean() {
    let report = verify_single_segment(&iggy_fixture_partition(), 0);
    let expected = json!({
        "path": iggy_fixture_partition().join(segment_file_name(0)),
        "verdict": "clean", "batches": 20, "messages": 1548, "first_offset": 0,
        "last_offset": 1547, "bytes": 705_197, "zero_tail": 0, "index": "ok",
        "findings": [], "faults": [], "level": "full",
        "not_checked": [{
            "what": "partition_id", "detail": "partition id: not given by the path"
        }]
    });
    assert_eq!(report, expected);
}

#[test]
fn ls_reports_the_offsets_and_counts_of_a_segment_written_by_iggy() {
    let output = run("ls --wide", &iggy_fixture_partition(), 0);
    let line = output.out.lines().nth(1).expect("a line below the title");
    let words: Vec<&str> = line.split_whitespace().collect();
    assert_eq!(words[..2], ["0", "1547"]);
    assert_eq!(words[2..4], ["2026-11-29T20:22:24.844316Z", "2026-11-29T20:22:26.106923Z"]);
    assert_eq!(words[4..10], ["705197", "20", "1548", "ok", "-", "active"]);
    assert!(words[10].ends_with("00000000000000000000.log") && output.err.is_empty(), "{output:?}");
}

/// With any combination of flags, there is one line per batch or message (Kafka PR 4396).
#[test]
fn show_prints_every_batch_or_message_with_any_flags() {
    let partition = iggy_fixture_partition();
    for (flags, lines) in [
        ("", 20),
        ("--ndjson", 20),
        ("--messages", 1548),
        ("--messages --ndjson", 1548),
        ("--no-mmap --messages", 1548),
        ("--limit 7", 7),
        ("--messages --limit 1002", 1002),
        ("--limit 0", 0),
    ] {
        let output = run(&format!("show {flags}"), &partition, 0);
        assert_eq!(output.out.lines().count(), lines, "{flags:?}");
        assert!(output.err.is_empty(), "{output:?}");
    }
}
