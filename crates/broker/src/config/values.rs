//! Parses option values in the spellings that users write, and formats them canonically.

use std::time::Duration;

use bytesize::ByteSize;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use corelog_tier::Location;

use super::address;
use super::options::OptionSpec;

/// Returns the canonical spelling of a value of `option`, or `None` if `text` unsets it.
///
/// # Errors
/// A message that says what is wrong with `text` and what is expected.
pub(super) fn canonical(option: &OptionSpec, text: &str) -> Result<Option<String>, String> {
    if option.unset_keyword.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(text)) {
        return Ok(None);
    }
    let expected = |what: &str| format!("{text:?}: expected {what}");
    Ok(Some(match option.value_name.as_str() {
        "DIR" | "FILE" => text.to_owned(),
        "URL" => text.parse::<Location>().map_err(|error| error.to_string())?.to_string(),
        "ADDRESS" => address::parse(text)?.to_string(),
        "HOST:PORT" => address::parse_advertised(text)?,
        "SIZE" => size_text(size(text)?),
        "TIME" => time_text(time(text)?),
        "LIST" => cpu_list(text).ok_or_else(|| expected("a CPU list such as 0,2-5"))?,
        "N" => {
            let number = text.replace('_', "").parse::<usize>();
            number.map_err(|_| expected("a non-negative integer"))?.to_string()
        }
        "BOOL" => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => "true".to_owned(),
            "false" | "no" | "off" | "0" => "false".to_owned(),
            _ => return Err(expected("true or false")),
        },
        _ => {
            let names = Vec::from_iter(option.words.iter().map(|it| it.get_name())).join(", ");
            let word = option.words.iter().find(|it| it.matches(text, true));
            word.ok_or_else(|| expected(&format!("one of {names}")))?.get_name().to_owned()
        }
    }))
}

/// Formats a canonical value for the configuration file.
pub(super) fn to_toml(option: &OptionSpec, text: &str) -> String {
    let is_bare = text.parse::<usize>().is_ok() || text.parse::<bool>().is_ok();
    match option.value_name.as_str() {
        "N" | "SIZE" | "BOOL" if is_bare => text.to_owned(),
        _ => format!("\"{}\"", crate::log::escape_as_json(text)),
    }
}

/// A parser for the values of a type from another crate, each given with its name.
pub(super) fn one_of<T: Copy + Send + Sync>(
    words: &'static [(&'static str, T)],
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(words.iter().map(|(name, _)| *name))
        .map(move |chosen| words.iter().find(|(name, _)| *name == chosen).expect("it is listed").1)
}

/// Parses a size, and returns it in bytes.
pub(crate) fn size(text: &str) -> Result<usize, String> {
    let size = text.replace('_', "").parse::<ByteSize>().ok();
    size.and_then(|size| usize::try_from(size.as_u64()).ok()).ok_or_else(|| {
        format!("{text:?}: expected a size such as 64MiB, 500kB or a number of bytes")
    })
}

fn size_text(bytes: usize) -> String {
    let exact = corelog_cli::units::in_exact_binary_unit(bytes as u64);
    exact.map_or_else(|| bytes.to_string(), |(count, unit)| format!("{count}{unit}"))
}

pub(crate) fn time(text: &str) -> Result<Duration, String> {
    // Try the original case first, because `M` means months and `m` means minutes.
    let time = humantime::parse_duration(text)
        .or_else(|_| humantime::parse_duration(&text.to_ascii_lowercase()));
    time.map_err(|_| match text.parse::<u64>() {
        Ok(number) => format!("{text:?}: the unit is missing; write {number}s or {number}ms"),
        Err(_) => format!("{text:?}: expected a duration such as 500ms, 30s or 5min"),
    })
}

pub(crate) fn time_text(time: Duration) -> String {
    humantime::format_duration(time).to_string()
}

/// Expands CPUs by number, such as `0,2-5`, `[0, 1]` or `0 1`, to a sorted list with commas.
fn cpu_list(text: &str) -> Option<String> {
    /// An upper bound on CPU numbers that no machine reaches.
    const CPU_COUNT_MAX: usize = 1 << 16;
    let list = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let list = list.split('-').map(str::trim).collect::<Vec<_>>().join("-");
    let mut is_listed = vec![false; CPU_COUNT_MAX];
    for part in list.split(',').flat_map(|part| part.trim().split(' ')) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first.trim().parse::<usize>().ok()?..=last.trim().parse().ok()?;
        is_listed.get_mut(range).filter(|cpus| !cpus.is_empty())?.fill(true);
    }
    let cpus = (0..CPU_COUNT_MAX).filter(|cpu| is_listed[*cpu]);
    Some(Vec::from_iter(cpus.map(|cpu| cpu.to_string())).join(","))
}

#[cfg(test)]
mod tests {
    use super::super::options::{OPTIONS, option_index_of};
    use super::*;

    #[test]
    fn option_values_are_parsed_and_formatted() {
        let toml = |key, text| {
            let option = &OPTIONS[option_index_of(key).unwrap()];
            let value = canonical(option, text)?.unwrap();
            assert_eq!(canonical(option, &value), Ok(Some(value.clone())));
            Ok::<_, String>(to_toml(option, &value))
        };
        for (key, text, expected) in [
            ("frame_bytes", "64MiB", "\"64MiB\""),
            ("frame_bytes", "1 GiB", "\"1GiB\""),
            ("frame_bytes", "500 kB", "500000"),
            ("frame_bytes", "0", "0"),
            ("idle_timeout", "90s", "\"1m 30s\""),
            ("cpus", "4,0-2,1", "\"0,1,2,4\""),
            ("data", "a\"b\\c\n", r#""a\"b\\c\u000a""#),
            ("shards", "3", "3"),
            ("open_lazily", "No", "false"),
            ("metrics", "127.0.0.1:1", "\"127.0.0.1:1\""),
            ("log_format", "JSON", "\"json\""),
        ] {
            assert_eq!(toml(key, text).unwrap(), expected, "{key} = {text}");
        }
        for (key, wrong_values) in [
            ("frame_bytes", &["many", "-1"][..]),
            ("idle_timeout", &["30"]),
            ("cpus", &["", "a", "3-1", "2-1", "1,", "0-9999999"]),
            ("log_format", &["xml"]),
        ] {
            assert!(wrong_values.iter().all(|text| toml(key, text).is_err()), "{key}");
        }
        assert!(toml("listen", "localhost").unwrap_err().contains("127.0.0.1:8090"));
    }
}
