//! Parses and formats sizes in bytes, with decimal (K, M, G, T) or binary (KiB or Ki, and so on)
//! units.

use std::str::FromStr;

use bytesize::ByteSize;
use corelog_cli::units::in_exact_binary_unit;
use corelog_format::{JOURNAL_BYTES_MAX, JOURNAL_BYTES_MIN};

/// A number of bytes as a user writes it: `4096`, `64KiB`, `2G`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Size(pub(crate) u64);

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        let is_number = text.starts_with(|c: char| c.is_ascii_digit());
        let Some(ByteSize(bytes)) = text.parse().ok().filter(|_| is_number) else {
            return Err(format!("`{text}` is not a size; {SIZE_SYNTAX_HINT}"));
        };
        // `ByteSize` saturates on overflow.
        if bytes == u64::MAX && text.trim_end_matches(['b', 'B']).parse() != Ok(u64::MAX) {
            return Err(format!("`{text}` is more than {} bytes", u64::MAX));
        }
        Ok(Size(bytes))
    }
}

impl Size {
    /// Parses `text` as fio does, with K, M and G as powers of 1024. Returns `None` if the text has
    /// no such unit.
    pub(crate) fn parse_like_fio(text: &str) -> Option<Size> {
        let text = text.strip_suffix(['b', 'B']).unwrap_or(text);
        let is_decimal = text.ends_with(['k', 'K', 'm', 'M', 'g', 'G']);
        format!("{text}iB").parse().ok().filter(|_| is_decimal)
    }
}

/// Parses the size of a journal.
pub fn journal_bytes(text: &str) -> Result<usize, String> {
    let is_fit = |size: &Size| (JOURNAL_BYTES_MIN..=JOURNAL_BYTES_MAX).contains(&size.0);
    let size = [Some(text.parse()?), Size::parse_like_fio(text)].into_iter().flatten().find(is_fit);
    size.map(|size| size.0 as usize).ok_or_else(|| "expected a size from 256KiB to 4GiB".to_owned())
}

const SIZE_SYNTAX_HINT: &str =
    "use a value such as 4096, 64KiB (powers of 1024) or 2G (powers of 1000)";

/// Formats a block size in the largest binary unit that divides it, such as `4 KiB`.
pub(crate) fn format_block_size(bytes: u64) -> String {
    let (count, unit) = in_exact_binary_unit(bytes).unwrap_or((bytes, "B"));
    format!("{count} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_decimal_and_binary_units() {
        for (text, bytes) in [
            ("0", 0),
            ("1", 1),
            ("512B", 512),
            ("1K", 1000),
            ("1kB", 1000),
            ("3M", 3_000_000),
            ("2G", 2_000_000_000),
            ("1T", 1_000_000_000_000),
            ("1.5G", 1_500_000_000),
            ("1 G", 1_000_000_000),
            ("18446744073709551615B", u64::MAX),
            ("1Ki", 1024),
            ("64KiB", 65_536),
            ("256mib", 268_435_456),
            ("4GiB", 4_294_967_296),
            ("1TiB", 1 << 40),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
        }
    }

    #[test]
    fn malformed_and_overflowing_sizes_are_rejected() {
        for text in [
            "",
            "G",
            "-1",
            "+1",
            "18446744073709551616B",
            "0x10",
            "1KKiB",
            "1Q",
            "18446744073709551616",
            "99999999999G",
        ] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
    }

    #[test]
    fn block_sizes_are_formatted_exactly() {
        assert_eq!(format_block_size(4096), "4 KiB");
        assert_eq!(format_block_size(1 << 20), "1 MiB");
        assert_eq!(format_block_size(1_500), "1500 B");
    }
}
