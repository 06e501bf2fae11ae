//! Checks that the committed Wireshark dissector and ImHex pattern match the field tables that they
//! are generated from.

#[path = "../../../format/examples/dissectors/hexpat.rs"]
mod hexpat;
#[path = "../../../format/examples/dissectors/lua.rs"]
mod lua;

use corelog_format::layout::{Field, batch_header, frame_header};

const COMMITTED_LUA_DISSECTOR: &str = include_str!("../../../../scripts/dissectors/corelog.lua");
const COMMITTED_IMHEX_PATTERN: &str = include_str!("../../../../scripts/dissectors/corelog.hexpat");

#[test]
fn the_committed_dissectors_match_the_generator_output() {
    let make = "run scripts/dissectors.sh";
    assert!(
        COMMITTED_LUA_DISSECTOR == lua::generate_wireshark_dissector(),
        "corelog.lua is out of date: {make}"
    );
    assert!(
        COMMITTED_IMHEX_PATTERN == hexpat::generate_imhex_pattern(),
        "corelog.hexpat is out of date: {make}"
    );
}

/// Returns the name, offset and size of each field of a struct in the ImHex pattern, computed from
/// its types.
fn imhex_field_offsets_and_sizes(name: &str) -> Vec<(String, usize, usize)> {
    let begin = format!("struct {name} {{\n");
    let text = COMMITTED_IMHEX_PATTERN.split(&begin).nth(1).expect("the struct");
    let mut fields = Vec::new();
    let mut at = 0;
    for line in text.split("};").next().expect("its end").lines() {
        let mut words = line.split_whitespace();
        let kind = words.next().expect("a type");
        let name = words.next().expect("a name");
        let width = match kind {
            "u8" => 1,
            "u32" => 4,
            "u64" => 8,
            "u128" => 16,
            other => panic!("no width of {other}"),
        };
        let (name, count) = match name.split_once('[') {
            Some((name, count)) => (name, count.trim_end_matches(']').parse().expect("a count")),
            None => (name, 1),
        };
        fields.push((name.to_string(), at, width * count));
        at += width * count;
    }
    fields
}

#[test]
fn the_imhex_pattern_matches_the_field_tables() {
    let table = |fields: &[Field]| -> Vec<(String, usize, usize)> {
        fields.iter().map(|f| (f.name.to_string(), f.at, f.size)).collect()
    };
    assert_eq!(imhex_field_offsets_and_sizes("BatchHeader"), table(&batch_header::FIELDS));
    assert_eq!(imhex_field_offsets_and_sizes("FrameHeader"), table(&frame_header::FIELDS));
}
