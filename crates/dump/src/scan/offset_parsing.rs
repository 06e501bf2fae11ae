//! Parses offsets, byte positions and half-open ranges (`A..B`, `A..`, `..B` or one offset) from
//! the command line.

use std::ops::Range;

/// Parses a decimal number, or a hexadecimal number after `0x`. Underscores may group the digits.
pub(crate) fn parse_number(text: &str) -> Option<u128> {
    let digits = text.trim().replace('_', "").to_ascii_lowercase();
    match digits.strip_prefix("0x") {
        Some(hex) => u128::from_str_radix(hex, 16).ok(),
        None => digits.parse().ok(),
    }
}

fn parse_u64(text: &str, what: &str) -> Result<u64, String> {
    let number = parse_number(text).and_then(|number| u64::try_from(number).ok());
    number
        .ok_or_else(|| format!("{text:?} is not {what}; use a 64-bit number such as 256 or 0x100"))
}

pub(crate) fn parse_offset(text: &str) -> Result<u64, String> {
    parse_u64(text, "an offset")
}

/// Parses a byte position, with or without the `@` that `show` prints before it.
pub(crate) fn parse_position(text: &str) -> Result<u64, String> {
    parse_u64(text.strip_prefix('@').unwrap_or(text), "a byte position")
}

/// Parses a half-open range of offsets. An open end becomes `u64::MAX`, which excludes nothing
/// because no message has that offset.
pub(crate) fn parse_offset_range(text: &str) -> Result<Range<u64>, String> {
    match text.split_once("..") {
        None => {
            let one = parse_offset(text)?;
            Ok(one..one.saturating_add(1))
        }
        Some((start, end)) => check_order(parse_bound(start, 0)?..parse_bound(end, u64::MAX)?),
    }
}

/// Parses one bound of a range. Returns `default` if the bound is omitted.
fn parse_bound(text: &str, default: u64) -> Result<u64, String> {
    if text.trim().is_empty() { Ok(default) } else { parse_offset(text) }
}

fn check_order(range: Range<u64>) -> Result<Range<u64>, String> {
    if range.start > range.end {
        return Err(format!("the range start {} is after its end {}", range.start, range.end));
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_ranges_are_parsed_and_invalid_ones_rejected() {
        assert_eq!(parse_offset_range("3..7"), Ok(3..7));
        assert_eq!(parse_offset_range("3.."), Ok(3..u64::MAX));
        assert_eq!(parse_offset_range("..7"), Ok(0..7));
        assert_eq!(parse_offset_range(".."), Ok(0..u64::MAX));
        assert_eq!(parse_offset_range("7"), Ok(7..8));
        assert_eq!(parse_offset_range("7..7"), Ok(7..7));
        for bad in ["", "x", "-1", "7..3", "1..2..3", "1.5", "0xg..", "18446744073709551616"] {
            assert!(parse_offset_range(bad).is_err(), "{bad}");
        }
    }
}
