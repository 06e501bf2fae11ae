//! Formats numbers and times for all reports, so that a value looks the same in each of them.

use corelog_cli::units::three_significant_digits;

/// Formats a number with thousands separators and, unless it is whole, at least three significant
/// digits.
pub(crate) fn format_number(value: f64) -> String {
    if !value.is_finite() {
        return "\u{2013}".to_owned();
    }
    let plain =
        if value.fract() == 0.0 { format!("{value:.0}") } else { three_significant_digits(value) };
    let (whole, rest) = plain.split_once('.').map_or((&plain[..], None), |(a, b)| (a, Some(b)));
    let (sign, digits) = whole.strip_prefix('-').map_or(("", whole), |digits| ("-", digits));
    let mut grouped = sign.to_owned();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    match rest {
        Some(rest) => format!("{grouped}.{rest}"),
        None => grouped,
    }
}

/// Returns a formatted value and its unit. A time is converted to the unit that suits its size.
pub(crate) fn number_and_unit(value: f64, unit: &str) -> (String, &str) {
    let (value, unit) = match unit {
        "ms" => return number_and_unit(value * 1e3, "us"),
        "us" if value.abs() >= 999_500.0 => (value / 1e6, "s"),
        "us" if value.abs() >= 999.5 => (value / 1e3, "ms"),
        "/s" => (value, "operations/s"),
        _ => (value, unit),
    };
    (format_number(value), unit)
}

/// Formats a value with its unit, such as `1,800 MB/s`, or as a dash if the value is not finite.
pub(crate) fn format_quantity(value: f64, unit: &str) -> String {
    let (number, unit) = number_and_unit(value, unit);
    if value.is_finite() { format!("{number} {unit}") } else { number }
}

/// Like `format_quantity`, for a table cell: operations per second become `1,800/s`.
pub(crate) fn format_short_quantity(value: f64, unit: &str) -> String {
    format_quantity(value, unit).replace(" operations/s", "/s")
}

/// Formats microseconds, for example 4563 as `4.56 ms`.
pub(crate) fn format_time(us: f64) -> String {
    format_quantity(us, "us")
}

/// Formats a fraction as a percentage.
pub(crate) fn format_percent(fraction: f64) -> String {
    format_quantity(fraction * 100.0, "%")
}
