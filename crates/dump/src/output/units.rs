//! Human-readable formatting of sizes, counts and durations.

use std::fmt;

/// Displays a number of bytes as `17 B`, `705 kB` or `1.07 GB`: three significant digits and powers
/// of 1,000.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HumanBytes(pub(crate) u64);

impl fmt::Display for HumanBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self.0 {
            bytes @ 0..1000 => format!("{bytes} B"),
            bytes => {
                format_scaled(bytes as f64 / 1000.0, &["kB", "MB", "GB", "TB", "PB", "EB"], 1000.0)
            }
        };
        f.pad(&text)
    }
}

/// A number and its noun, as `1 batch` or `2 batches`.
pub(crate) struct PluralizedCount(pub(crate) u64, pub(crate) &'static str);

impl fmt::Display for PluralizedCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PluralizedCount(1, noun) => write!(f, "1 {noun}"),
            PluralizedCount(count, noun) if noun.ends_with("ch") => write!(f, "{count} {noun}es"),
            PluralizedCount(count, noun) => write!(f, "{count} {noun}s"),
        }
    }
}

/// A span of time in microseconds, as `17 us`, `2.50 ms`, `1.20 h`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HumanDuration(pub(crate) u64);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MICROS_PER_SECOND: f64 = 1_000_000.0;
        let us = self.0 as f64;
        let text = match self.0 {
            us @ 0..1000 => format!("{us} us"),
            1000..60_000_000 => format_scaled(us / 1000.0, &["ms", "s"], 1000.0),
            60_000_000..3_600_000_000 => {
                format_three_significant_digits(us / MICROS_PER_SECOND / 60.0, "min")
            }
            3_600_000_000..86_400_000_000 => {
                format_three_significant_digits(us / MICROS_PER_SECOND / 3600.0, "h")
            }
            _ => format_three_significant_digits(us / MICROS_PER_SECOND / 86_400.0, "d"),
        };
        f.pad(&text)
    }
}

fn format_scaled(mut value: f64, units: &[&str], factor: f64) -> String {
    let mut unit = 0;
    // Switch to the next unit slightly early, because 999.95 would be rounded up to 1000.
    while value >= factor - 0.05 && unit + 1 < units.len() {
        value /= factor;
        unit += 1;
    }
    format_three_significant_digits(value, units[unit])
}

/// Formats `value` with three significant digits, followed by `unit`.
fn format_three_significant_digits(value: f64, unit: &str) -> String {
    match value {
        v if v < 9.995 => format!("{v:.2} {unit}"),
        v if v < 99.95 => format!("{v:.1} {unit}"),
        v => format!("{v:.0} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_have_three_significant_digits() {
        let bytes = [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.00 kB"),
            (9_996, "10.0 kB"),
            (705_197, "705 kB"),
            (999_960, "1.00 MB"),
            (1 << 30, "1.07 GB"),
            (u64::MAX, "18.4 EB"),
        ];
        for (value, text) in bytes {
            assert_eq!(HumanBytes(value).to_string(), text);
        }
        let spans = [
            (0, "0 us"),
            (1_500, "1.50 ms"),
            (59_999_999, "60.0 s"),
            (90_000_000, "1.50 min"),
            (3_600_000_000, "1.00 h"),
            (172_800_000_000, "2.00 d"),
        ];
        for (value, text) in spans {
            assert_eq!(HumanDuration(value).to_string(), text);
        }
    }
}
