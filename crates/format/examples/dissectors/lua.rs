//! Generates the Wireshark dissector: field tables from `layout`, between a fixed prologue and a
//! fixed body.

use std::fmt::Write;

use corelog_format::HeaderKind;
use corelog_format::layout::{Field, batch_header, frame_header};

/// Returns the complete Lua script.
pub(crate) fn generate_wireshark_dissector() -> String {
    let mut script = String::from(include_str!("head.lua"));
    write_field_table(&mut script, "BATCH", "batch", &batch_header::FIELDS, batch_header::LEN);
    write_field_table(&mut script, "FRAME", "message", &frame_header::FIELDS, frame_header::LEN);
    script.push_str("\nlocal KINDS = {\n");
    for kind in HeaderKind::ALL {
        writeln!(script, "  [{}] = \"{}\",", kind.code(), kind.name())
            .expect("writing to a String");
    }
    script.push_str("}\n\n");
    script.push_str(include_str!("body.lua"));
    script
}

/// Appends a Lua table with the offset, size, name and Wireshark type of each field of a record.
fn write_field_table(script: &mut String, name: &str, prefix: &str, fields: &[Field], len: usize) {
    writeln!(script, "\nlocal {name}_LEN = {len}\nlocal {name} = {{").expect("writing to a String");
    for Field { at, size, name, kind, meaning } in fields {
        let make = match (*kind, name.ends_with("checksum")) {
            // Checksums are shown in hexadecimal.
            ("u64", true) => "ProtoField.uint64(ID, TITLE, base.HEX, nil, nil, NOTE)",
            ("u64", false) => "ProtoField.uint64(ID, TITLE, base.DEC, nil, nil, NOTE)",
            ("u32", _) => "ProtoField.uint32(ID, TITLE, base.DEC, nil, nil, NOTE)",
            _ => "ProtoField.bytes(ID, TITLE, base.NONE, NOTE)",
        };
        let note = meaning.replace('`', "'");
        let make = make
            .replace("ID", &format!("\"corelog.{prefix}.{name}\""))
            .replace("TITLE", &format!("\"{name}\""))
            .replace("NOTE", &format!("\"{note}\""));
        let read = match *kind {
            "u64" | "u32" => "add_le",
            _ => "add",
        };
        writeln!(script, "  {{ at = {at}, size = {size}, name = \"{name}\", add = \"{read}\",")
            .and_then(|()| writeln!(script, "    field = {make} }},"))
            .expect("writing to a String");
    }
    script.push_str("}\n");
}
