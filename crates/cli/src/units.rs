//! Formats numbers, sizes and durations for people.

use std::fmt;

/// Displays a number of bytes as `17 B`, `705 kB` or `1.07 GB`, in powers of 1,000.
#[derive(Debug, Clone, Copy)]
pub struct HumanBytes(pub u64);

impl fmt::Display for HumanBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let larger = ["kB", "MB", "GB", "TB", "PB", "EB"].map(|name| (1000, name));
        f.pad(&in_suitable_unit(self.0, "B", &larger))
    }
}

/// Displays a number of microseconds as `17 us`, `2.50 ms` or `1.20 h`.
#[derive(Debug, Clone, Copy)]
pub struct HumanDuration(pub u64);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let larger = [(1000, "ms"), (1000, "s"), (60, "min"), (60, "h"), (24, "d")];
        f.pad(&in_suitable_unit(self.0, "us", &larger))
    }
}

/// Formats `count` in the smallest unit in which it is less than one of the next unit, after
/// rounding. Each of the `larger` units is a multiple of the one before it.
fn in_suitable_unit(count: u64, base_unit: &str, larger: &[(u32, &str)]) -> String {
    let mut value = count as f64;
    let mut number = count.to_string();
    let mut unit = base_unit;
    for &(factor, name) in larger {
        if number.parse().is_ok_and(|shown: f64| shown < factor.into()) {
            break;
        }
        // What was rounded up to a whole unit must not be shown as less than one.
        value = (value / f64::from(factor)).max(1.0);
        (number, unit) = (three_significant_digits(value), name);
    }
    format!("{number} {unit}")
}

/// Formats `value` with three significant digits, or with all digits of a longer whole part. It
/// has at most nine decimals.
pub fn three_significant_digits(value: f64) -> String {
    // Rounding can add a digit, as from 9.996 to 10.0, so the rounded value's exponent decides.
    let rounded = format!("{value:.2e}");
    let exponent = rounded.split_once('e').and_then(|(_, exponent)| exponent.parse().ok());
    let decimals = (2 - exponent.filter(|_| value != 0.0).unwrap_or(2)).clamp(0, 9) as usize;
    format!("{value:.decimals$}")
}

/// Returns `bytes` in the largest binary unit that divides it, such as `(4, "KiB")`.
pub fn in_exact_binary_unit(bytes: u64) -> Option<(u64, &'static str)> {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let unit = units.into_iter().find(|(size, _)| bytes > 0 && bytes.is_multiple_of(*size));
    unit.map(|(size, name)| (bytes / size, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_that_rounds_up_to_the_next_unit_is_shown_in_it() {
        for (bytes, text) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.00 kB"),
            (9_996, "10.0 kB"),
            (99_960, "100 kB"),
            (999_499, "999 kB"),
            (999_600, "1.00 MB"),
            (999_600_000, "1.00 GB"),
            (1 << 30, "1.07 GB"),
            (999_600_000_000_000_000, "1.00 EB"),
            (u64::MAX, "18.4 EB"),
        ] {
            assert_eq!(HumanBytes(bytes).to_string(), text);
        }
    }

    #[test]
    fn rounding_up_to_a_power_of_ten_adds_no_digit() {
        let texts = [0.0, 0.099_96, -0.999_6, 9.996, 99.96, 1234.4].map(three_significant_digits);
        assert_eq!(texts, ["0", "0.100", "-1.00", "10.0", "100", "1234"]);
    }

    #[test]
    fn a_duration_that_rounds_up_to_the_next_unit_is_shown_in_it() {
        for (micros, text) in [
            (0, "0 us"),
            (1_500, "1.50 ms"),
            (999_600, "1.00 s"),
            (59_940_000, "59.9 s"),
            (59_960_000, "1.00 min"),
            (90_000_000, "1.50 min"),
            (3_598_000_000, "1.00 h"),
            (86_230_000_000, "1.00 d"),
            (172_800_000_000, "2.00 d"),
        ] {
            assert_eq!(HumanDuration(micros).to_string(), text);
        }
    }
}
