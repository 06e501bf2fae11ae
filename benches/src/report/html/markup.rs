//! Helpers that format values as HTML and SVG text. All untrusted text goes through [`escape`].

use std::fmt::Write;

use corelog_cli::units::HumanBytes;
use serde_json::Value;

use crate::units;
pub(super) use crate::units::format_number;

/// Escapes text for use between tags and in quoted attributes.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            // Control characters are not allowed in HTML documents.
            c if c.is_control() && !"\t\n".contains(c) => escaped.push('\u{fffd}'),
            c => escaped.push(c),
        }
    }
    escaped
}

/// Formats a value and its unit as escaped text with non-breaking spaces. Returns a dash if there
/// is no value.
pub(super) fn quantity_html(value: Option<f64>, unit: &str) -> String {
    escape(&units::format_quantity(value.unwrap_or(f64::NAN), unit)).replace(' ', "\u{a0}")
}

/// Returns the finite number at the JSON pointer `path`, if there is one.
pub(super) fn number_at_json_pointer(value: &Value, path: &str) -> Option<f64> {
    value.pointer(path)?.as_f64().filter(|number| number.is_finite())
}

/// Returns the unescaped string at the JSON pointer `path`, or an empty string if there is none.
pub(super) fn string_at_json_pointer<'a>(value: &'a Value, path: &str) -> &'a str {
    value.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

/// Formats a JSON value as escaped, readable text. A JSON null is shown as `null_text`.
pub(super) fn format_value(value: &Value, null_text: &str) -> String {
    match value {
        Value::Null => format!("<span class=\"unknown\">{null_text}</span>"),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Number(number) => number
            .as_f64()
            .filter(|_| !number.is_u64() && !number.is_i64())
            .map_or_else(|| escape(&number.to_string()), format_number),
        Value::String(text) => escape(text),
        Value::Array(all) if all.is_empty() => "none".to_owned(),
        Value::Array(all) => {
            all.iter().map(|value| format_value(value, null_text)).collect::<Vec<_>>().join(", ")
        }
        Value::Object(_) => escape(&value.to_string()),
    }
}

/// Renders a JSON object as a table with one row per leaf value. The keys of nested objects are
/// joined with dots. A JSON null is shown as `null_text`.
pub(super) fn key_value_table(value: &Value, null_text: &str) -> String {
    let mut rows = String::new();
    write_key_value_rows(&mut rows, "", value, null_text);
    format!("<table class=\"facts\"><tbody>{rows}</tbody></table>\n")
}

fn write_key_value_rows(rows: &mut String, prefix: &str, value: &Value, null_text: &str) {
    for (key, value) in value.as_object().into_iter().flatten() {
        let name = if prefix.is_empty() { key.clone() } else { format!("{prefix}.{key}") };
        if value.is_object() {
            write_key_value_rows(rows, &name, value, null_text);
            continue;
        }
        // An array of arrays is a curve, which is shown in a chart instead.
        if value[0].is_array() {
            continue;
        }
        let time = value.as_f64().filter(|_| name.contains("_us") && key != "count");
        let shown = time
            .map(units::format_time)
            .or_else(|| format_large_bytes(key, value))
            .unwrap_or_else(|| format_value(value, null_text));
        let _ = write!(rows, "<tr><th>{}</th><td>{shown}</td></tr>", escape(&name));
    }
}

/// Formats a large byte count with a readable unit. Returns None for any other value.
fn format_large_bytes(key: &str, value: &Value) -> Option<String> {
    let bytes = value.as_u64().filter(|bytes| *bytes >= 10_000)?;
    key.ends_with("bytes").then(|| format!("{} ({bytes})", HumanBytes(bytes)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn untrusted_keys_and_values_are_escaped() {
        let bad = "<script src='x'>&\"\u{1b}[31m";
        assert_eq!(escape(bad), "&lt;script src=&#39;x&#39;&gt;&amp;&quot;\u{fffd}[31m");
        let table = key_value_table(
            &json!({ bad: bad, "a": { "b": [bad, 1], "curve": [[1, 2]] } }),
            "unknown",
        );
        assert!(!table.contains("<script") && table.contains("<th>a.b</th>"), "{table}");
        assert!(!table.contains("curve"), "{table}");
    }

    #[test]
    fn numbers_and_json_values_are_formatted_readably() {
        for (value, text) in [
            (0.0, "0"),
            (0.1234, "0.123"),
            (1.005, "1.00"),
            (2.0, "2"),
            (42.25, "42.2"),
            (999.6, "1,000"),
            (1_234_567.0, "1,234,567"),
            (-1234.5, "-1,234"),
            (f64::NAN, "\u{2013}"),
        ] {
            assert_eq!(format_number(value), text, "{value}");
        }
        assert_eq!(quantity_html(None, "us"), "\u{2013}");
        assert_eq!(format_value(&json!(null), "not set"), "<span class=\"unknown\">not set</span>");
        assert_eq!(format_value(&json!([]), ""), "none");
        assert_eq!(format_value(&json!([1, "a<b"]), ""), "1, a&lt;b");
        assert!(
            key_value_table(&json!({"free_bytes": 20_000_000}), "").contains("20.0 MB (20000000)")
        );
        assert!(key_value_table(&json!({"a": {"b": null}}), "not set").contains(">not set<"));
    }
}
