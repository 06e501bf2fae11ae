//! Parses ranges and durations on the command line.

use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use crate::size::Size;

/// A half-open range `A..B`, or a single value `A`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RangeArg<T>(pub(crate) Range<T>);

impl FromStr for RangeArg<u32> {
    type Err = String;

    fn from_str(text: &str) -> Result<RangeArg<u32>, String> {
        let number = |text: &str| {
            text.parse::<u32>().map_err(|_| {
                format!("`{text}` is not a number; use a value such as 10 or a range such as 1..10")
            })
        };
        parse_range(text, number, |value| value.checked_add(1))
    }
}

impl FromStr for RangeArg<u64> {
    type Err = String;

    fn from_str(text: &str) -> Result<RangeArg<u64>, String> {
        let size = |text: &str| text.parse::<Size>().map(|size| size.0);
        parse_range(text, size, |value| value.checked_add(1))
    }
}

fn parse_range<T: PartialOrd + Copy>(
    text: &str,
    parse_bound: impl Fn(&str) -> Result<T, String>,
    successor: impl Fn(T) -> Option<T>,
) -> Result<RangeArg<T>, String> {
    let range = match text.split_once("..") {
        Some((start, end)) => parse_bound(start)?..parse_bound(end)?,
        None => {
            let start = parse_bound(text)?;
            start..successor(start).ok_or("too large")?
        }
    };
    if range.start < range.end {
        return Ok(RangeArg(range));
    }
    Err(format!("the range {text} is empty: A..B includes A and excludes B"))
}

/// A duration such as `250ms`, `10s`, `2m`, `1h` or `30us`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DurationArg(pub(crate) Duration);

impl FromStr for DurationArg {
    type Err = String;

    fn from_str(text: &str) -> Result<DurationArg, String> {
        // The bound keeps deadline arithmetic from overflowing.
        let is_bounded = |time: &Duration| u64::try_from(time.as_micros()).is_ok();
        let time = humantime::parse_duration(text).ok().filter(is_bounded);
        time.map(DurationArg)
            .ok_or_else(|| "expected a duration such as 250ms, 10s, 2m or 1h".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_half_open_and_one_value_is_a_range() {
        assert_eq!("7".parse(), Ok(RangeArg(7_u32..8)));
        assert_eq!("1..10".parse(), Ok(RangeArg(1_u32..10)));
        assert_eq!("64..4KiB".parse(), Ok(RangeArg(64_u64..4096)));
        assert_eq!("1K".parse(), Ok(RangeArg(1000_u64..1001)));
        for text in ["", "..", "1..", "..2", "2..2", "3..2", "x", "1..x", "1...2"] {
            assert!(text.parse::<RangeArg<u32>>().is_err(), "{text}");
            assert!(text.parse::<RangeArg<u64>>().is_err(), "{text}");
        }
        assert!("4294967295".parse::<RangeArg<u32>>().is_err());
        assert!("18446744073709551615".parse::<RangeArg<u64>>().is_err());
    }

    #[test]
    fn durations_parse_and_require_a_unit() {
        let time = |text: &str| text.parse::<DurationArg>().map(|time| time.0.as_micros());
        assert_eq!(
            ["30us", "250ms", "10s", "2m", "2min", "1h", "0s"].map(|text| time(text).unwrap()),
            [30, 250_000, 10_000_000, 120_000_000, 120_000_000, 3_600_000_000, 0]
        );
        assert_eq!((time("1.5s"), time("1d")), (Ok(1_500_000), Ok(86_400_000_000)));
        for text in ["", "5", "s", "-1s", "18446744073709551615s", "18446744073709551615h"] {
            assert!(time(text).is_err(), "{text}");
        }
    }
}
