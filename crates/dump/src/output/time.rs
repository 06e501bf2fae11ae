//! Converts between microseconds since the Unix epoch and RFC 3339 text in UTC.

use std::fmt;
use std::ops::Range;
use std::sync::LazyLock;

use jiff::SignedDuration;
use jiff::civil::Date;
use regex::Regex;

/// Prints as `2026-11-29T21:55:44.844316Z`. Years beyond 9999 print with all their digits: a u64 of
/// microseconds reaches the year 586,524, and a damaged header may hold any value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UtcTimestamp(pub(crate) u64);

/// Timestamps that a real clock may have produced: from 1973 to 5138. The range spans a factor of
/// 1,000, so a number is plausible in at most one of s, ms, us and ns.
pub(crate) const PLAUSIBLE_TIMESTAMPS_US: Range<u64> = 100_000_000_000_000..100_000_000_000_000_000;

const US_PER_SECOND: u64 = 1_000_000;
const SECONDS_PER_DAY: u64 = 86_400;
/// The number of days in 400 Gregorian years, after which the calendar repeats.
const DAYS_PER_400_YEARS: u64 = 146_097;
const EPOCH: Date = jiff::civil::date(1970, 1, 1);

impl fmt::Display for UtcTimestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0 / US_PER_SECOND;
        let (year, month, day) = year_month_day(seconds / SECONDS_PER_DAY);
        let of_day = seconds % SECONDS_PER_DAY;
        let hour = of_day / 3600;
        let minute = of_day / 60 % 60;
        let second = of_day % 60;
        let us = self.0 % US_PER_SECOND;
        let text =
            format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{us:06}Z");
        f.pad(&text)
    }
}

/// Returns the year, month and day for a number of days since 1970-01-01. jiff stops at the year
/// 9999, so whole 400-year cycles are added separately.
fn year_month_day(days_since_epoch: u64) -> (u64, u64, u64) {
    let date =
        EPOCH + SignedDuration::from_hours(24 * (days_since_epoch % DAYS_PER_400_YEARS) as i64);
    (
        days_since_epoch / DAYS_PER_400_YEARS * 400 + date.year() as u64,
        date.month() as u64,
        date.day() as u64,
    )
}

/// RFC 3339 with optional time, seconds and zone. jiff's timestamp parser needs a zone and clamps
/// second 60 to 59, so jiff parses only the date.
static RFC_3339: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x) ^(?<date>[0-9]{4}-[0-9]{2}-[0-9]{2})
        (?: (?:[Tt_]|\x20+) (?<h>[01]?[0-9]|2[0-3]) : (?<m>[0-5][0-9])
            (?: : (?<s>[0-5][0-9]|60) (?: [.,] (?<fraction>[0-9]+) )? )?
            \x20*
            (?: [Zz] | UTC | utc | GMT
              | (?<sign>[+-]) (?<zone_h>[01][0-9]|2[0-3]) (?: :? (?<zone_m>[0-5][0-9]) )? )?
        )?$";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Parses `2026-11-29T20:22:24.844316Z`, the same with an offset such as `+01:00`, or a date alone,
/// into microseconds. The default zone is UTC. Digits finer than a microsecond are dropped. Times
/// before 1970 are rejected.
pub(crate) fn parse_timestamp_us(text: &str) -> Option<u64> {
    let parts = RFC_3339.captures(text)?;
    let part = |name| parts.name(name).map_or("0", |part| part.as_str());
    let number = |name| part(name).parse::<i64>().ok();
    let date = part("date").parse::<Date>().ok().filter(|date| *date >= EPOCH)?;
    let zone = number("zone_h")? * 60 + number("zone_m")?;
    let east = if part("sign") == "-" { -zone } else { zone };
    let minutes = number("h")? * 60 + number("m")? - east;
    let seconds = date.duration_since(EPOCH).as_secs() + minutes * 60 + number("s")?;
    let fraction: u64 = format!("{:0<6.6}", part("fraction")).parse().ok()?;
    Some(u64::try_from(seconds).ok()? * US_PER_SECOND + fraction)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_timestamps_and_rfc_3339_variants_are_parsed_and_invalid_ones_rejected() {
        for us in [0, 951_782_399_999_999, 951_782_400_000_000, 1_795_982_544_844_316] {
            assert_eq!(parse_timestamp_us(&UtcTimestamp(us).to_string()), Some(us));
        }
        for day in 0..2 * DAYS_PER_400_YEARS {
            let us = day * SECONDS_PER_DAY * US_PER_SECOND;
            assert_eq!(parse_timestamp_us(&UtcTimestamp(us).to_string()[..10]), Some(us));
        }
        let noon = 43_200 * US_PER_SECOND;
        for (text, us) in [
            ("1970-01-01", 0),
            ("1970-01-01T12:00:00Z", noon),
            ("1970-01-01 12:00:00.0000009z", noon),
            ("1970-01-01t12:00:00.25Z", noon + 250_000),
            ("1970-01-01T11:59:60Z", noon),
            ("1970-01-01 12:00", noon),
            ("1970-01-01 13:00:00 +0100", noon),
            ("1970-01-01T13:30:00+01:30", noon),
            ("1970-01-01T04:00:00-08:00", noon),
        ] {
            assert_eq!(parse_timestamp_us(text), Some(us), "{text}");
        }
        for bad in [
            "",
            "1970",
            "1970-1-1",
            "1969-12-31",
            "1970-01-01T00:00:00+00:01",
            "2026-02-29",
            "2026-13-01",
            "2026-00-10",
            "2026-01-01T",
            "2026-01-01T24:00:00Z",
            "2026-01-01T10",
            "2026-01-01 10:00:00 CET",
            "2026-01-01T10:00:00.Z",
            "2026-01-01T10:00:00+1",
            "2026-01-01T10:00:00Zx",
            "é026-01-01",
        ] {
            assert_eq!(parse_timestamp_us(bad), None, "{bad}");
        }
    }

    #[test]
    fn known_timestamps_are_formatted_correctly() {
        assert_eq!(UtcTimestamp(0).to_string(), "1970-01-01T00:00:00.000000Z");
        assert_eq!(UtcTimestamp(951_782_399_999_999).to_string(), "2000-02-28T23:59:59.999999Z");
        assert_eq!(UtcTimestamp(951_782_400_000_000).to_string(), "2000-02-29T00:00:00.000000Z");
        assert_eq!(UtcTimestamp(1_700_000_000_000_001).to_string(), "2023-11-14T22:13:20.000001Z");
        assert_eq!(UtcTimestamp(4_107_542_400_000_000).to_string(), "2100-03-01T00:00:00.000000Z");
        assert_eq!(UtcTimestamp(u64::MAX).to_string(), "586524-01-19T08:01:49.551615Z");
    }
}
