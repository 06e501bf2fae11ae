//! JSON output through serde, with adapters that stream large values instead of copying them.

use std::fmt::{self, Display};
use std::io::{self, Write};
use std::path::Path;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

/// The version of the JSON formats.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SchemaVersion(#[schemars(extend("const" = SCHEMA_VERSION.0))] u8);

pub(crate) const SCHEMA_VERSION: SchemaVersion = SchemaVersion(1);

/// The writer that receives output.
pub(crate) type DynWriter<'w> = &'w mut dyn Write;

/// Writes one value. I/O errors keep their kind, so a closed pipe is still recognised.
pub(crate) fn write(out: &mut (impl Write + ?Sized), value: &impl Serialize) -> io::Result<()> {
    Ok(value.serialize(&mut serde_json::Serializer::with_formatter(out, TerminalSafeFormatter))?)
}

/// Compact JSON that also escapes DEL and the C1 controls, which terminals interpret.
struct TerminalSafeFormatter;

impl serde_json::ser::Formatter for TerminalSafeFormatter {
    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        out: &mut W,
        text: &str,
    ) -> io::Result<()> {
        let mut done = 0;
        // Every C1 control begins with 0xC2 in UTF-8. Unlike `any`, a fold is vectorised.
        if text.bytes().fold(false, |found, byte| found | (byte == 0xC2) | (byte == 0x7F)) {
            for (at, control) in text.char_indices().filter(|(_, c)| c.is_control()) {
                write!(out, "{}\\u{:04x}", &text[done..at], u32::from(control))?;
                done = at + control.len_utf8();
            }
        }
        out.write_all(&text.as_bytes()[done..])
    }

    fn write_byte_array<W: ?Sized + Write>(&mut self, out: &mut W, bytes: &[u8]) -> io::Result<()> {
        write!(out, "\"{}\"", Base64(bytes))
    }
}

/// A document with lists, `{"schema":1,"name":[..]}`, written item by item. The default stands for
/// output that is not a JSON document, and adds nothing to the items.
#[derive(Debug, Default)]
pub(crate) struct ListWriter {
    separator: Option<&'static str>,
}

impl ListWriter {
    /// Opens the document and its list `name`, if `is_json`.
    pub(crate) fn begin(out: DynWriter<'_>, is_json: bool, name: &str) -> io::Result<ListWriter> {
        if is_json {
            write!(out, "{{\"schema\":{},\"{name}\":[", SCHEMA_VERSION.0)?;
        }
        Ok(ListWriter { separator: is_json.then_some("\n") })
    }

    /// Opens a document that has the members of `head`, and then the list `name`.
    pub(crate) fn begin_after(
        out: DynWriter<'_>,
        head: &impl Serialize,
        name: &str,
    ) -> io::Result<ListWriter> {
        let mut object = Vec::new();
        write(&mut object, head)?;
        out.write_all(object.strip_suffix(b"}").expect("the head is an object"))?;
        write!(out, ",\"{name}\":[")?;
        Ok(ListWriter { separator: Some("\n") })
    }

    /// Writes the separator that precedes an item.
    pub(crate) fn write_item_separator(&mut self, out: DynWriter<'_>) -> io::Result<()> {
        let Some(separator) = &mut self.separator else { return Ok(()) };
        out.write_all(std::mem::replace(separator, ",\n").as_bytes())
    }

    /// Writes an item of an open document.
    pub(crate) fn write_item(
        &mut self,
        out: &mut impl Write,
        item: &impl Serialize,
    ) -> io::Result<()> {
        self.write_item_separator(out)?;
        write(out, item)
    }

    /// Writes `report` as an item or, if there is no document, as text.
    pub(crate) fn write_report(
        &mut self,
        out: &mut impl Write,
        report: &(impl Serialize + Display),
    ) -> io::Result<()> {
        if self.separator.is_some() {
            self.write_item(out, report)
        } else {
            write!(out, "{report}")
        }
    }

    /// Closes the current list of an open document, and writes the list `name`.
    pub(crate) fn write_next_list(
        &mut self,
        out: &mut impl Write,
        name: &str,
        items: impl IntoIterator<Item: Serialize>,
    ) -> io::Result<()> {
        self.separator = Some("\n");
        write!(out, "\n],\"{name}\":[")?;
        items.into_iter().try_for_each(|item| self.write_item(out, &item))
    }

    /// Closes the document, if there is one.
    pub(crate) fn end(self, out: DynWriter<'_>) -> io::Result<()> {
        self.separator.map_or(Ok(()), |_| writeln!(out, "\n]}}"))
    }

    /// Closes an open document with the member `summary`.
    pub(crate) fn end_with_summary(
        self,
        out: DynWriter<'_>,
        summary: &impl Serialize,
    ) -> io::Result<()> {
        write!(out, "\n],\"summary\":")?;
        write(out, summary)?;
        writeln!(out, "}}")
    }
}

/// Writes one value and a newline.
pub(crate) fn write_line(
    out: &mut (impl Write + ?Sized),
    value: &impl Serialize,
) -> io::Result<()> {
    write(out, value)?;
    out.write_all(b"\n")
}

/// A checksum or a number that is too wide for JSON readers, as a decimal string.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(inline)]
pub(crate) struct Decimal<T>(#[schemars(with = "String", pattern("^-?[0-9]+$"))] pub(crate) T);

impl<T: Display> Serialize for Decimal<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// Displays a unit variant under its name in JSON.
pub(crate) struct JsonName<T>(pub(crate) T);

impl<T: Serialize> Display for JsonName<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.serialize(f)
    }
}

/// Serialises a path, with U+FFFD for bytes that are not UTF-8.
pub(crate) fn lossy_path<S: Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&path.to_string_lossy())
}

pub(crate) fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Serialises the items of the iterator that the closure returns, one at a time.
pub(crate) struct LazyJsonArray<F>(pub(crate) F);

impl<F: Fn() -> I, I: Iterator<Item: Serialize>> Serialize for LazyJsonArray<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0())
    }
}

/// Bytes as lower-case hex.
#[derive(JsonSchema)]
pub(crate) struct Hex<'a>(
    #[schemars(with = "String", pattern("^([0-9a-f][0-9a-f])*$"))] pub(crate) &'a [u8],
);

impl Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        for chunk in self.0.chunks(128) {
            let mut pairs = [0u8; 256];
            for (pair, byte) in pairs.chunks_exact_mut(2).zip(chunk) {
                pair[0] = DIGITS[usize::from(byte >> 4)];
                pair[1] = DIGITS[usize::from(byte & 15)];
            }
            f.write_str(str::from_utf8(&pairs[..chunk.len() * 2]).map_err(|_| fmt::Error)?)?;
        }
        Ok(())
    }
}

impl Serialize for Hex<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Bytes as base64, with padding. In JSON it needs [`write()`], which does not search it for characters to escape.
#[derive(JsonSchema)]
#[schemars(description = "Bytes as base64, with padding.")]
pub(crate) struct Base64<'a>(#[schemars(with = "String")] pub(crate) &'a [u8]);

impl Display for Base64<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Base64Display::new(self.0, &STANDARD).fmt(f)
    }
}

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// Serialises a float as a JSON number if it is finite, and otherwise as `"NaN"`, `"Infinity"` or
/// `"-Infinity"`. It also serves for `f32` values, which convert to `f64` without loss.
pub(crate) struct JsonFloat(pub(crate) f64);

impl Serialize for JsonFloat {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            value if value.is_nan() => serializer.serialize_str("NaN"),
            f64::INFINITY => serializer.serialize_str("Infinity"),
            f64::NEG_INFINITY => serializer.serialize_str("-Infinity"),
            value => serializer.serialize_f64(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn to_json(value: impl Serialize) -> String {
        let mut out = Vec::new();
        write(&mut out, &value).expect("writing to a Vec cannot fail");
        String::from_utf8(out).expect("JSON is UTF-8")
    }

    #[test]
    fn objects_keep_their_key_order_and_nest() {
        let list = json!(["x\"\n", Hex(&[0, 0xAB])]);
        assert_eq!(
            to_json(json!({"z": 1, "b": null, "c": list, "d": Decimal(u128::MAX)})),
            r#"{"z":1,"b":null,"c":["x\"\n","00ab"],"d":"340282366920938463463374607431768211455"}"#
        );
        assert_eq!(to_json(LazyJsonArray(|| 1..4)), "[1,2,3]");
    }

    #[test]
    fn non_finite_floats_are_written_as_strings() {
        assert_eq!(to_json(JsonFloat(f64::NAN)), "\"NaN\"");
        assert_eq!(to_json(JsonFloat(f64::INFINITY)), "\"Infinity\"");
        assert_eq!(to_json(JsonFloat(f64::NEG_INFINITY)), "\"-Infinity\"");
        assert_eq!(to_json(JsonFloat(-0.0)), "-0.0");
        assert_eq!(to_json(JsonFloat(f64::from(0.1_f32))), "0.10000000149011612");
    }

    #[test]
    fn hex_encoding_is_correct_for_input_longer_than_its_internal_buffer() {
        let bytes: Vec<u8> = (0..=255).chain(0..=3).collect();
        let expected: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(to_json(Hex(&bytes)), format!("\"{expected}\""));
    }
}
