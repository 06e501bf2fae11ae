//! Helpers that read and parse small procfs and sysfs files.

use std::fs;
use std::path::Path;

pub(crate) use corelog::internal::Quota as Limit;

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

/// Returns the bracketed word in a list of kernel options such as `always [madvise] never`.
pub(super) fn parse_bracketed_option(text: &str) -> Option<String> {
    let (_, rest) = text.split_once('[')?;
    Some(rest.split_once(']')?.0.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_parsed_from_kernel_files() {
        assert_eq!(parse_bracketed_option("always [madvise] never").as_deref(), Some("madvise"));
        assert_eq!(parse_bracketed_option("none"), None);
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
