//! Helpers that read and parse small procfs and sysfs files.

use std::fs;
use std::path::Path;

pub(crate) use corelog::internal::Quota as Limit;
use serde_json::{Value, json};

/// Reads a small kernel file, without trailing whitespace. Returns `None` if the file is absent,
/// unreadable or empty.
pub(super) fn read_trimmed(path: impl AsRef<Path>) -> Option<String> {
    let text = fs::read_to_string(path).ok()?.trim_end().to_owned();
    (!text.is_empty()).then_some(text)
}

/// Reads a small kernel file that contains a number.
pub(super) fn read_number(path: impl AsRef<Path>) -> Option<u64> {
    read_trimmed(path)?.parse().ok()
}

/// Returns the value from the first line of the form `name: value`.
pub(super) fn field_value(text: &str, name: &str) -> Option<String> {
    text.lines().find_map(|line| {
        let (key, value) = line.split_once(':')?;
        (key.trim() == name).then(|| value.trim().to_owned())
    })
}

/// Converts a text such as `123 kB` to bytes. The kernel's "kB" means KiB.
pub(super) fn parse_kib_as_bytes(text: &str) -> Option<u64> {
    text.strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the bracketed word in a list of kernel options such as `always [madvise] never`.
pub(super) fn parse_bracketed_option(text: &str) -> Option<String> {
    let (_, rest) = text.split_once('[')?;
    Some(rest.split_once(']')?.0.to_owned())
}

/// Converts a limit to JSON: a number, or `"max"`.
pub(super) fn limit_json<T: Into<Value>>(limit: Limit<T>) -> Value {
    match limit {
        Limit::At(at) => at.into(),
        Limit::Max => json!("max"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_sizes_and_fields_are_parsed_from_kernel_files() {
        assert_eq!(parse_bracketed_option("always [madvise] never").as_deref(), Some("madvise"));
        assert_eq!(parse_bracketed_option("none"), None);
        assert_eq!(parse_kib_as_bytes("24684096 kB"), Some(25_276_514_304));
        assert_eq!(field_value("a : 1\nmodel name\t: X Y\n", "model name").as_deref(), Some("X Y"));
        assert_eq!(field_value("model names: X", "model name"), None);
        assert_eq!(read_trimmed("/no/such/file"), None);
    }

    #[test]
    fn the_minimum_of_two_limits_is_the_stricter_one() {
        assert_eq!(Limit::At(3).min(Limit::At(2)), Limit::At(2));
        assert_eq!(Limit::Max.min(Limit::At(2)), Limit::At(2));
        assert_eq!(Limit::<u64>::Max.min(Limit::Max), Limit::Max);
        assert!(Limit::At(2).is_below(3) && !Limit::At(3).is_below(3));
        assert!(!Limit::Max.is_below(u64::MAX));
    }
}
