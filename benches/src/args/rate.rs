//! The value of `--rate`: bytes, bits or messages per second.

use std::str::FromStr;

use crate::run::Rate;
use crate::size::Size;

const RATE_SYNTAX_HINT: &str = "use a value such as 200MB/s, 1Gbit/s or 50000msg/s";

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        let text = text.trim();
        let per_second = strip_any_suffix(text, &["/s", "/sec", "/second", "ps"]);
        let amount = per_second.unwrap_or(text);
        if amount.contains('/') {
            return Err(format!("the rate must be per second; {RATE_SYNTAX_HINT}"));
        }
        if per_second.is_some() {
            reject_ambiguous_unit(text, amount)?;
        }
        let count = |count: &str| match count.parse() {
            Ok(Size(count)) => Ok(count),
            Err(_) => Err(format!("not a rate; {RATE_SYNTAX_HINT}")),
        };
        let rate = if let Some(messages) =
            strip_any_suffix(amount, &["msg", "msgs", "message", "messages"])
        {
            Rate::MessagesPerSecond(count(messages)?)
        } else if let Some(bits) = strip_any_suffix(amount, &["bit", "bits"]) {
            Rate::BytesPerSecond(count(bits)?.div_ceil(8))
        } else {
            Rate::BytesPerSecond(count(
                strip_any_suffix(amount, &["byte", "bytes"]).unwrap_or(amount),
            )?)
        };
        match rate {
            Rate::BytesPerSecond(0) | Rate::MessagesPerSecond(0) => {
                Err("the rate must be greater than 0".to_owned())
            }
            rate => Ok(rate),
        }
    }
}

/// Refuses an `amount` per second whose unit has two common meanings.
fn reject_ambiguous_unit(text: &str, amount: &str) -> Result<(), String> {
    if amount.parse::<Size>().is_err() {
        return Ok(());
    }
    if amount.ends_with(|c: char| c.is_ascii_digit() || c == 'k' || c == 'K') {
        return Err(format!("this could be bytes or messages; write {amount}B/s or {amount}msg/s"));
    }
    // `100mb/s` is taken as a lower-case `100MB/s`, but `100Mb/s` and `100mbps` often mean bits.
    if let Some(count) = amount.strip_suffix('b')
        && (count.contains(char::is_uppercase) || !text.contains('/'))
    {
        return Err(format!("this could be bytes or bits; write {count}B/s or {count}bit/s"));
    }
    Ok(())
}

/// Removes one of `suffixes` from `text`, ignoring case, along with any spaces before it.
fn strip_any_suffix<'a>(text: &'a str, suffixes: &[&str]) -> Option<&'a str> {
    suffixes.iter().find_map(|suffix| {
        let (rest, end) = text.split_at_checked(text.len().checked_sub(suffix.len())?)?;
        end.eq_ignore_ascii_case(suffix).then(|| rest.trim_end())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_parse_as_bytes_or_messages_per_second() {
        for text in [
            "200M",
            "200Mb",
            "200M/s",
            "200MB/s",
            "200 mb/s",
            "0.2GB/sec",
            "200MBps",
            "200 Mbytes/s",
            "1.6Gbit/s",
        ] {
            assert_eq!(text.parse(), Ok(Rate::BytesPerSecond(200_000_000)), "{text}");
        }
        for text in ["50Kmsg", "50000msg/s", "50k msgs/s", "50000 Messages/second"] {
            assert_eq!(text.parse(), Ok(Rate::MessagesPerSecond(50_000)), "{text}");
        }
        for text in ["", "0", "0msg", "0B/s", "fast", "msg", "/s", "1/s", "-1MB/s", "1\u{20ac}s"] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
    }
}
