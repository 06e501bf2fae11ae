//! The configuration file: a flat TOML table of option keys. Unknown keys are rejected.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use toml::{Spanned, Value};

use super::ConfigError;
use super::options::{self, OPTIONS};

/// The maximum file size in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An option that the file sets.
pub(super) struct FileEntry {
    /// The option's index in the option table.
    pub(super) option_index: usize,
    pub(super) line: usize,
    pub(super) value_text: String,
}

/// Reads all values of the file at `path`.
///
/// # Errors
/// The file is unreadable, is not valid TOML, or has an unknown key or a value of the wrong type.
pub(super) fn read(path: &Path) -> Result<Vec<FileEntry>, ConfigError> {
    let failed = |line, why| ConfigError::File { path: path.to_owned(), line, why };
    let mut bytes = Vec::new();
    let file =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    file.map_err(|error| failed(None, error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(failed(None, format!("the file is larger than {FILE_BYTES_MAX} bytes")));
    }
    if matches!(bytes[..], [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]) {
        return Err(failed(None, "the file is UTF-16; save it as UTF-8".to_owned()));
    }
    let text = str::from_utf8(&bytes).map_err(|error| {
        let line = line_number_at(&bytes, error.valid_up_to());
        failed(Some(line), "invalid UTF-8; save the file as UTF-8".to_owned())
    })?;
    parse(text.trim_start_matches('\u{feff}')).map_err(|(line, why)| failed(Some(line), why))
}

fn line_number_at(text: &[u8], position: usize) -> usize {
    text.iter().take(position).filter(|byte| **byte == b'\n').count() + 1
}

fn parse(text: &str) -> Result<Vec<FileEntry>, (usize, String)> {
    let line_at = |at| line_number_at(text.as_bytes(), at);
    let table = toml::from_str::<BTreeMap<Spanned<String>, Value>>(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        (line_at(at), error.message().to_owned())
    })?;
    let mut pairs = Vec::from_iter(&table);
    // Sort by position, so that the first mistake in the file is reported.
    pairs.sort_unstable_by_key(|(key, _)| key.span().start);
    let mut entries: Vec<FileEntry> = Vec::new();
    for (key, value) in pairs {
        let line = line_at(key.span().start);
        let key = key.get_ref();
        let option = options::option_index_of(&canonical_key(key))
            .ok_or_else(|| (line, unknown_key_message(key, value)))?;
        if let Some(first) = entries.iter().find(|entry| entry.option_index == option) {
            return Err((line, format!("{key}: already set on line {}", first.line)));
        }
        let text = match (value, &*OPTIONS[option].value_name) {
            (Value::Boolean(flag), "BOOL") => Ok(flag.to_string()),
            (Value::Array(items), "LIST") => items
                .iter()
                .map(scalar_to_text)
                .collect::<Result<Vec<_>, _>>()
                .map(|it| it.join(",")),
            _ => scalar_to_text(value),
        };
        entries.push(FileEntry {
            option_index: option,
            line,
            value_text: text.map_err(|why| (line, format!("{key}: {why}")))?,
        });
    }
    Ok(entries)
}

/// Converts a TOML string or whole number to the text that a flag would take.
fn scalar_to_text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) if number.fract() == 0.0 => Ok(number.to_string()),
        _ => Err(format!("expected a string or an integer, found {}", value.type_str())),
    }
}

/// Normalises a key, which may be written with dashes like its flag, and in any case.
fn canonical_key(key: &str) -> String {
    key.to_ascii_lowercase().replace('-', "_")
}

fn unknown_key_message(key: &str, value: &Value) -> String {
    let name = canonical_key(key);
    let advice = match name.strip_prefix("corelog_").unwrap_or(&name) {
        "root_password" | "password" => {
            "set the password with the CORELOG_ROOT_PASSWORD variable, or name a file with root_password_file".to_owned()
        }
        _ if value.is_table() => {
            "the file has no sections; write flat keys such as engine_cache_bytes".to_owned()
        }
        name => match closest_key(name) { Some(known) => format!("did you mean {known:?}?"), None => "see corelog-broker --help".to_owned(), },
    };
    format!("unknown key {key:?}: {advice}")
}

/// Returns the option key that is most similar to `name`, if any is similar enough.
fn closest_key(name: &str) -> Option<&'static str> {
    let scores = OPTIONS.iter().map(|option| {
        let short = option.key.trim_start_matches("engine_");
        (strsim::jaro(name, &option.key).max(strsim::jaro(name, short)), &*option.key)
    });
    scores.filter(|(score, _)| *score > 0.8).max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, key)| key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error_line_and_message(text: &str) -> (usize, String) {
        parse(text).err().expect("the file is invalid")
    }

    #[test]
    fn values_are_parsed_with_their_line_numbers() {
        let text =
            "# a broker\nlisten = \"127.0.0.1:1\"\n\nshards = 0x2\nframe_bytes = \"1 MiB\"\n";
        let entries = parse(text).unwrap();
        let parsed = entries.iter().map(|entry| {
            (&*OPTIONS[entry.option_index].key, entry.line, entry.value_text.as_str())
        });
        let expected =
            [("listen", 2, "127.0.0.1:1"), ("shards", 4, "2"), ("frame_bytes", 5, "1 MiB")];
        assert_eq!(parsed.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_invalid_entry_is_reported_with_its_key_and_line() {
        let (line, why) = parse_error_line_and_message("shards = 1\n\nzeta = 1\nlisen = \"x\"\n");
        assert_eq!((line, why.contains("\"zeta\"")), (3, true), "{why}");
        let (line, why) = parse_error_line_and_message("\nroot_password = \"secret\"\n");
        assert_eq!(line, 2);
        assert!(why.contains("CORELOG_ROOT_PASSWORD") && !why.contains("secret"), "{why}");
        assert_eq!(parse_error_line_and_message("[engine]\nshards = 1\n").0, 1);
        assert_eq!(parse_error_line_and_message("shards = 1\nshards = 2\n").0, 2);
        assert_eq!(parse_error_line_and_message("shards = 1\nlisten = \n").0, 2);
        assert!(parse_error_line_and_message("shards = [1]").1.contains("array"));
        assert!(parse_error_line_and_message("shards = true").1.contains("boolean"));
        assert!(parse_error_line_and_message("shards = 1.5").1.contains("float"));
    }
}
