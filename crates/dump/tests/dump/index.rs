//! The reported state of an index, which never affects the verdict or exit code of `verify`.

use corelog_format::IndexEntry;

use crate::schema::assert_matches_schema;
use crate::support::{
    ScratchDir, Segment, iggy_fixture_log, iggy_fixture_partition, run, verify_single_segment,
};

/// Returns the index state that `verify` and `ls` report for a log of `log_batches` batches (at
/// most five) with this index file.
fn reported_index_state(log_batches: usize, index: Option<Vec<u8>>) -> String {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 2, 2, 2, 2]);
    segment
        .bytes
        .truncate(segment.batch_ranges.get(log_batches).map_or(segment.bytes.len(), |b| b.start));
    let path = segment.write(&scratch, "p");
    let index_path = path.with_extension("index");
    match index {
        Some(bytes) => std::fs::write(index_path, bytes),
        None => std::fs::remove_file(index_path),
    }
    .expect("changed");
    let report = verify_single_segment(&path, 0);
    assert_eq!(report["verdict"], "clean", "{report}");
    let state = report["index"].as_str().expect("a word");
    let state = if report["index_pending"] == true { "pending" } else { state }.to_string();
    let output = run("ls", &path, 0);
    assert!(output.out.contains(&format!(" {state} ")), "{state}: {output:?}");
    state
}

fn correct_index_entries() -> Vec<IndexEntry> {
    Segment::new(0, 0, &[2, 2, 2, 2, 2]).index
}

fn encode_entries(entries: &[IndexEntry]) -> Vec<u8> {
    entries.iter().flat_map(IndexEntry::encode).collect()
}

#[test]
fn a_correct_index_is_reported_as_ok() {
    let all = correct_index_entries();
    assert_eq!(reported_index_state(5, Some(encode_entries(&all))), "ok");
    // A sparse index is also fine: every entry must be correct, but not every batch needs an entry.
    assert_eq!(reported_index_state(5, Some(encode_entries(&[all[0], all[3]]))), "ok");
    assert_eq!(reported_index_state(5, Some(encode_entries(&all[4..]))), "ok");
    assert_eq!(reported_index_state(0, Some(Vec::new())), "ok");
}

#[test]
fn an_absent_or_outdated_index_is_reported_as_missing_pending_or_stale() {
    let all = correct_index_entries();
    assert_eq!(reported_index_state(5, None), "missing");
    assert_eq!(reported_index_state(0, None), "pending");
    assert_eq!(reported_index_state(5, Some(Vec::new())), "stale");
    for cut in [1, 23, 25, 119] {
        let truncated = encode_entries(&all)[..cut].to_vec();
        assert_eq!(reported_index_state(5, Some(truncated)), "stale", "{cut}");
    }
    for zeros in [24, 48, 1000] {
        let padded = [encode_entries(&all), vec![0; zeros]].concat();
        assert_eq!(reported_index_state(5, Some(padded)), "stale", "{zeros}");
    }
    // The index is ahead of a log that has lost its last batches.
    assert_eq!(reported_index_state(3, Some(encode_entries(&all))), "stale");
    assert_eq!(reported_index_state(0, Some(encode_entries(&all[1..]))), "stale");
}

#[test]
fn an_index_with_a_wrong_entry_is_reported_as_bad() {
    let all = correct_index_entries();
    let state_after = |change: &dyn Fn(&mut Vec<IndexEntry>)| {
        let mut entries = all.clone();
        change(&mut entries);
        reported_index_state(5, Some(encode_entries(&entries)))
    };
    assert_eq!(state_after(&|e| e[2].position += 1), "bad");
    assert_eq!(state_after(&|e| e[2].position -= 1), "bad");
    assert_eq!(state_after(&|e| e[2].base_offset += 1), "bad");
    assert_eq!(state_after(&|e| e[2].base_timestamp += 1), "bad");
    assert_eq!(state_after(&|e| e.swap(1, 2)), "bad");
    assert_eq!(state_after(&|e| e.insert(1, e[1])), "bad");
    // The entry's position is beyond the end of the log, but its offset is not.
    assert_eq!(state_after(&|e| e[4].position = 1 << 40), "bad");
    assert_eq!(state_after(&|e| e[0].position = u64::MAX), "bad");
}

#[test]
fn a_zeroed_entry_in_the_middle_makes_the_index_bad() {
    let all = correct_index_entries();
    let zero = IndexEntry { base_offset: 0, base_timestamp: 0, position: 0 };
    assert_eq!(reported_index_state(5, Some(encode_entries(&[all[0], zero, all[2]]))), "bad");
    // An index of only zeros was never filled in.
    assert_eq!(reported_index_state(5, Some(encode_entries(&[zero]))), "stale");
}

#[test]
fn a_truncated_index_is_reported_as_stale_and_a_bit_flipped_one_as_bad() {
    let scratch = ScratchDir::new();
    let path = scratch.write_file("00000000000000000000.log", &iggy_fixture_log());
    let index =
        std::fs::read(iggy_fixture_partition().join("00000000000000000000.index")).expect("read");
    let check = |bytes: &[u8]| {
        scratch.write_file("00000000000000000000.index", bytes);
        verify_single_segment(&path, 0)["index"].clone()
    };
    assert_eq!(check(&index), "ok");
    assert_eq!(check(&index[..40]), "stale");
    let mut wrong = index.clone();
    wrong[24 + 16] ^= 1;
    assert_eq!(check(&wrong), "bad");
}

/// Entries that point into damage cannot be checked, but the other entries can.
#[test]
fn the_index_of_a_damaged_log_is_checked_outside_the_damage() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 2, 2, 2, 2]);
    segment.bytes[segment.batch_ranges[2].start + 300] ^= 1;
    assert_eq!(verify_single_segment(&segment.write(&scratch, "p"), 1)["index"], "ok");
    segment.index[3].base_offset += 1;
    assert_eq!(verify_single_segment(&segment.write(&scratch, "p"), 1)["index"], "bad");
    // An entry that points into a torn tail means that the index is ahead of the readable data.
    let mut segment = Segment::new(0, 0, &[2, 2, 2]);
    segment.bytes.truncate(segment.bytes.len() - 1);
    assert_eq!(verify_single_segment(&segment.write(&scratch, "p"), 1)["index"], "stale");
}

/// The entries are printed even if `index check` would reject them.
#[test]
fn index_show_prints_the_entries_as_stored() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 3]);
    segment.index[1].base_offset += 7;
    let path = segment.write(&scratch, "p");
    let index = path.with_extension("index");
    let torn = [encode_entries(&segment.index), vec![1; 5]].concat();
    std::fs::write(&index, torn).expect("written");
    let output = run("index show", &path, 0);
    let lines: Vec<&str> = output.out.lines().collect();
    let [first, second] = lines[..] else { panic!("{output:?}") };
    assert!(first.starts_with("@0 offset 0 time 20"), "{first}");
    assert!(
        second.starts_with(&format!("@{} offset 9 time 20", segment.batch_ranges[1].start)),
        "{output:?}"
    );
    assert!(output.err.contains("incomplete entry of 5 bytes"), "{output:?}");
    let lines = run("index show --ndjson", &path, 0).json_lines();
    for (line, entry) in lines.iter().zip(&segment.index) {
        assert_matches_schema(line, "index-entry");
        assert_eq!(line["base_offset"], entry.base_offset);
        assert_eq!(line["base_timestamp"], entry.base_timestamp);
        assert_eq!(line["position"], entry.position);
    }
    assert_eq!(lines.len(), 2);
    std::fs::remove_file(&index).expect("removed");
    let output = run("index show", &path, 0);
    assert!(output.out.is_empty() && output.err.contains(".index: missing"), "{output:?}");
}
