//! Generates the ImHex pattern: one struct per record type, with the fields defined in `layout`.

use std::fmt::Write;

use corelog_format::HeaderKind;
use corelog_format::layout::{Field, batch_header, frame_header};

/// Returns the text of the complete pattern.
pub(crate) fn generate_imhex_pattern() -> String {
    let mut text = String::from(include_str!("head.hexpat"));
    write_struct(&mut text, "BatchHeader", &batch_header::FIELDS);
    write_struct(&mut text, "FrameHeader", &frame_header::FIELDS);
    text.push_str("enum Kind : u8 {\n");
    for kind in HeaderKind::ALL {
        writeln!(text, "    {:?} = {},", kind, kind.code()).expect("writing to a String");
    }
    text.push_str("};\n\n");
    text.push_str(include_str!("body.hexpat"));
    text
}

/// Appends the struct definition of one record type to `text`.
fn write_struct(text: &mut String, name: &str, fields: &[Field]) {
    writeln!(text, "struct {name} {{").expect("writing to a String");
    for Field { at, size, name, kind, meaning } in fields {
        let (kind, array) = match *kind {
            "bytes" => ("u8", format!("[{size}]")),
            number => (number, String::new()),
        };
        let note = meaning.replace('"', "'");
        writeln!(text, "    {kind} {name}{array} [[comment(\"{note}\")]]; // {at}")
            .expect("writing to a String");
    }
    text.push_str("};\n\n");
}
