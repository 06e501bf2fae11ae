//! Parses time ranges from the command line: `A..B`, `A..`, `..B` or a single day.

use std::ops::Range;

use humantime::DurationError;

use crate::output::time::{self, PLAUSIBLE_TIMESTAMPS_US, UtcTimestamp};

const DAY_US: u64 = 86_400_000_000;

/// One end of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TimeBound {
    /// Microseconds since 1970.
    UnixMicros(u64),
    /// Microseconds before the program was started.
    MicrosAgo(u64),
    /// Midnight in UTC, this many days after the start of today.
    MidnightDaysFromToday(i64),
}

/// A time range from the command line. Its bounds may be relative to the current time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TimeRange {
    start: TimeBound,
    end: TimeBound,
    /// Warnings about bounds that are valid but probably not what the user meant.
    bound_warnings: Vec<String>,
}

impl TimeRange {
    /// Returns the range in microseconds. `now` is the current time.
    pub(crate) fn resolve_to_unix_micros(&self, now: u64) -> Range<u64> {
        let resolve = |moment| match moment {
            TimeBound::UnixMicros(us) => us,
            TimeBound::MicrosAgo(us) => now.saturating_sub(us),
            TimeBound::MidnightDaysFromToday(days) => {
                (now / DAY_US).saturating_add_signed(days) * DAY_US
            }
        };
        resolve(self.start)..resolve(self.end)
    }

    /// Returns warnings if the range probably does not select what the user meant.
    pub(crate) fn warnings(&self, now: u64) -> Vec<String> {
        let range = self.resolve_to_unix_micros(now);
        let empty = (range.start == range.end).then(|| {
            format!(
                "the range is empty, because its end {} is excluded; use a later end, or a date \
                 alone for a whole day",
                UtcTimestamp(range.end)
            )
        });
        self.bound_warnings
            .iter()
            .cloned()
            .chain(reversed_range_message(&range))
            .chain(empty)
            .collect()
    }
}

fn reversed_range_message(Range { start, end }: &Range<u64>) -> Option<String> {
    (start > end).then(|| {
        format!("the range start {} is after its end {}", UtcTimestamp(*start), UtcTimestamp(*end))
    })
}

pub(crate) fn parse(text: &str) -> Result<TimeRange, String> {
    let text = text.trim();
    let mut warnings = Vec::new();
    let Some((start, end)) = text.split_once("..") else {
        return match parse_bound(text, &mut warnings)? {
            TimeBound::UnixMicros(day)
                if !text.contains(':') && time::parse_timestamp_us(text).is_some() =>
            {
                Ok(TimeRange {
                    start: TimeBound::UnixMicros(day),
                    end: TimeBound::UnixMicros(day + DAY_US),
                    bound_warnings: warnings,
                })
            }
            start @ TimeBound::MidnightDaysFromToday(days) => Ok(TimeRange {
                start,
                end: TimeBound::MidnightDaysFromToday(days + 1),
                bound_warnings: warnings,
            }),
            _ => Err(format!("expected a time range, such as \"{text}..\" or \"..{text}\"")),
        };
    };
    let mut bound = |text: &str, open| match text.trim() {
        "" => Ok(TimeBound::UnixMicros(open)),
        text => parse_bound(text, &mut warnings),
    };
    let start = bound(start, 0)?;
    let end = bound(end, u64::MAX)?;
    if let (TimeBound::UnixMicros(start), TimeBound::UnixMicros(end)) = (start, end)
        && let Some(why) = reversed_range_message(&(start..end))
    {
        warnings.insert(0, why);
        return Err(warnings.join("; "));
    }
    Ok(TimeRange { start, end, bound_warnings: warnings })
}

fn parse_bound(text: &str, warnings: &mut Vec<String>) -> Result<TimeBound, String> {
    if let Some(us) = time::parse_timestamp_us(text) {
        return Ok(TimeBound::UnixMicros(us));
    }
    match text.to_ascii_lowercase().as_str() {
        "now" => return Ok(TimeBound::MicrosAgo(0)),
        "today" => return Ok(TimeBound::MidnightDaysFromToday(0)),
        "yesterday" => return Ok(TimeBound::MidnightDaysFromToday(-1)),
        _ => {}
    }
    let relative = text.strip_prefix("now").unwrap_or(text).trim_start().strip_prefix('-');
    if let Some(span) = relative.or_else(|| text.strip_suffix("ago")) {
        return parse_duration_us(span)
            .map(TimeBound::MicrosAgo)
            .map_err(|why| format!("{text:?} {why}"));
    }
    if let Ok(us) = text.parse() {
        warnings.extend(implausible_timestamp_warning(us));
        return Ok(TimeBound::UnixMicros(us));
    }
    // `@` marks seconds, as in date(1).
    let since_1970 = text.strip_prefix('@').map_or_else(|| text.to_owned(), |s| format!("{s}s"));
    match parse_duration_us(&since_1970) {
        Ok(us) if us == 0 || PLAUSIBLE_TIMESTAMPS_US.contains(&us) => Ok(TimeBound::UnixMicros(us)),
        Ok(us) if us < PLAUSIBLE_TIMESTAMPS_US.start && !text.starts_with('@') => Err(format!(
            "{text:?} after 1970 is {}; check the unit, or write -{text} for a time before now",
            UtcTimestamp(us)
        )),
        Ok(us) => Err(format!("{text:?} after 1970 is {}; check the unit", UtcTimestamp(us))),
        Err(_) => Err(format!(
            "{text:?} is not a time; use 2026-11-29, 2026-11-29T20:22:24Z, -1h30m, now, today, or a \
             Unix time with a unit (s, ms, us or ns)"
        )),
    }
}

/// Parses a duration such as `90s`, `1h30m` or `1.5 hours` into microseconds.
fn parse_duration_us(text: &str) -> Result<u64, &'static str> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("is ambiguous; write m for minutes, or months");
    }
    match humantime::parse_duration(&text.trim().to_lowercase().replace(['µ', 'μ'], "u")) {
        Ok(span) => Ok(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)),
        Err(DurationError::NumberOverflow) if !text.contains('.') => Ok(u64::MAX),
        Err(DurationError::UnknownUnit { .. }) => {
            Err("has a missing or unknown unit; use us, ms, s, m, h, d or w")
        }
        Err(_) => Err("is not a time span; use a form such as -90s or -1h30m"),
    }
}

/// The warning for a bare number that is implausible as microseconds.
fn implausible_timestamp_warning(number: u64) -> Option<String> {
    if number == 0 || number == u64::MAX || PLAUSIBLE_TIMESTAMPS_US.contains(&number) {
        return None;
    }
    let readings = [
        ("seconds", "s", number.saturating_mul(1_000_000)),
        ("milliseconds", "ms", number.saturating_mul(1000)),
        ("nanoseconds", "ns", number / 1000),
    ];
    let advice = match readings.into_iter().find(|(.., us)| PLAUSIBLE_TIMESTAMPS_US.contains(us)) {
        Some((name, unit, us)) => {
            format!("it looks like {name}, so write {number}{unit} for {}", UtcTimestamp(us))
        }
        None => "write a date as 2026-11-29 and a time before now as -90s".to_owned(),
    };
    Some(format!("{number} is read as microseconds, which is {}; {advice}", UtcTimestamp(number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn today_and_yesterday_begin_at_midnight_utc() {
        for now in [9 * DAY_US, 10 * DAY_US - 1] {
            let at = |text| parse(text).unwrap().resolve_to_unix_micros(now);
            assert_eq!(at("Today"), 9 * DAY_US..10 * DAY_US);
            assert_eq!(at("yesterday"), 8 * DAY_US..9 * DAY_US);
            assert_eq!(at("yesterday..today"), at("yesterday"));
            assert_eq!(at("today..now"), 9 * DAY_US..now);
        }
    }

    #[test]
    fn absolute_and_relative_time_ranges_are_parsed() {
        let at = |text| parse(text).map(|range| range.resolve_to_unix_micros(10_000_000_000));
        assert_eq!(at("1970-01-01T00:00:01Z.."), Ok(1_000_000..u64::MAX));
        assert_eq!(at("..1970-01-01T01:00:01.5+01:00"), Ok(0..1_500_000));
        assert_eq!(at("-1h..-90s"), Ok(6_400_000_000..9_910_000_000));
        assert_eq!(at("-1h30m .. now"), Ok(4_600_000_000..10_000_000_000));
        assert_eq!(at("17..now"), Ok(17..10_000_000_000));
        assert_eq!(at("-9d.."), Ok(0..u64::MAX));
        assert_eq!(at("1970-01-02..1970-01-03"), Ok(DAY_US..2 * DAY_US));
        assert_eq!(at("1970-01-02"), Ok(DAY_US..2 * DAY_US));
        for bad in ["", "17", "-1..", "-1x..", "-h..", "soon..", "20..10", "-1h..x"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
