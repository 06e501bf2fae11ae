//! Parses option values, and formats them as they are written in the configuration file.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use corelog::machine::{DirectIo, Runtime};
use corelog::{Ack, Pinning};
use corelog_tier::Location;

/// A type that an option's value can have.
pub(super) trait OptionValue: Sized {
    /// # Errors
    /// A message that says what is wrong with `text` and what is expected.
    fn parse(text: &str) -> Result<Self, String>;

    /// Formats the value for the configuration file. Returns `None` if it is expressed by omitting
    /// the key.
    fn to_toml(&self) -> Option<String>;
}

/// A size in bytes.
pub(super) struct SizeInBytes(pub(super) usize);
/// A value that is parsed with [`FromStr`] and formatted with [`Display`].
pub(super) struct ViaFromStr<T>(pub(super) T);
/// A limit for which `usize::MAX` means unlimited.
pub(super) struct OptionalLimit(pub(super) usize);

fn quoted_toml_string(text: impl Display) -> Option<String> {
    let mut out = String::from("\"");
    for char in text.to_string().chars() {
        match char {
            '"' | '\\' => out.extend(['\\', char]),
            char if char.is_control() => out.push_str(&format!("\\u{:04x}", u32::from(char))),
            char => out.push(char),
        }
    }
    out.push('"');
    Some(out)
}

impl OptionValue for PathBuf {
    fn parse(text: &str) -> Result<PathBuf, String> {
        if text.is_empty() { Err("the path is empty".to_owned()) } else { Ok(text.into()) }
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(self.display())
    }
}

impl OptionValue for Location {
    fn parse(text: &str) -> Result<Location, String> {
        text.parse().map_err(|error: corelog_tier::OpenError| error.to_string())
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(self)
    }
}

impl OptionValue for SocketAddr {
    fn parse(text: &str) -> Result<SocketAddr, String> {
        super::address::parse(text)
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(self)
    }
}

/// An advertised address, which is resolved by the host that connects to it.
impl OptionValue for String {
    fn parse(text: &str) -> Result<String, String> {
        super::address::parse_advertised(text)
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(self)
    }
}

impl OptionValue for usize {
    fn parse(text: &str) -> Result<usize, String> {
        text.replace('_', "")
            .parse()
            .map_err(|_| format!("{text:?}: expected a non-negative integer"))
    }

    fn to_toml(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl OptionValue for bool {
    fn parse(text: &str) -> Result<bool, String> {
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Ok(true),
            "false" | "no" | "off" | "0" => Ok(false),
            _ => Err(format!("{text:?}: expected true or false")),
        }
    }

    fn to_toml(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl OptionValue for OptionalLimit {
    fn parse(text: &str) -> Result<OptionalLimit, String> {
        usize::parse(text).map(OptionalLimit)
    }

    fn to_toml(&self) -> Option<String> {
        (self.0 != usize::MAX).then(|| self.0.to_string())
    }
}

impl<T: OptionValue> OptionValue for Option<T> {
    fn parse(text: &str) -> Result<Option<T>, String> {
        T::parse(text).map(Some)
    }

    fn to_toml(&self) -> Option<String> {
        self.as_ref().and_then(T::to_toml)
    }
}

impl OptionValue for SizeInBytes {
    fn parse(text: &str) -> Result<SizeInBytes, String> {
        let wrong =
            || format!("{text:?}: expected a size such as 64MiB, 500kB or a number of bytes");
        let size = ByteSize::from_str(&text.replace('_', "")).map_err(|_| wrong())?;
        usize::try_from(size.as_u64()).map(SizeInBytes).map_err(|_| wrong())
    }

    fn to_toml(&self) -> Option<String> {
        match corelog_cli::units::in_exact_binary_unit(self.0 as u64) {
            Some((count, unit)) => quoted_toml_string(format_args!("{count}{unit}")),
            None => Some(self.0.to_string()),
        }
    }
}

impl OptionValue for Duration {
    fn parse(text: &str) -> Result<Duration, String> {
        // Try the original case first, because `M` means months and `m` means minutes.
        let time = humantime::parse_duration(text)
            .or_else(|_| humantime::parse_duration(&text.to_ascii_lowercase()));
        time.map_err(|_| match text.parse::<u64>() {
            Ok(number) => format!("{text:?}: the unit is missing; write {number}s or {number}ms"),
            Err(_) => format!("{text:?}: expected a duration such as 500ms, 30s or 5min"),
        })
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(humantime::format_duration(*self))
    }
}

impl<T: FromStr<Err: Display> + Display> OptionValue for ViaFromStr<T> {
    fn parse(text: &str) -> Result<ViaFromStr<T>, String> {
        text.to_ascii_lowercase()
            .parse()
            .map(ViaFromStr)
            .map_err(|error| format!("{text:?}: {error}"))
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(&self.0)
    }
}

impl OptionValue for Runtime {
    fn parse(text: &str) -> Result<Runtime, String> {
        ViaFromStr::parse(text).map(|ViaFromStr(runtime)| runtime)
    }

    fn to_toml(&self) -> Option<String> {
        ViaFromStr(*self).to_toml()
    }
}

impl OptionValue for DirectIo {
    fn parse(text: &str) -> Result<DirectIo, String> {
        match text.to_ascii_lowercase().as_str() {
            "required" => Ok(DirectIo::Required),
            "preferred" => Ok(DirectIo::Preferred),
            _ => Err(format!("{text:?}: expected one of required, preferred")),
        }
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(match self {
            DirectIo::Preferred => "preferred",
            _ => "required",
        })
    }
}

impl OptionValue for Ack {
    fn parse(text: &str) -> Result<Ack, String> {
        match text.to_ascii_lowercase().as_str() {
            "appended" => Ok(Ack::Appended),
            "written" => Ok(Ack::Written),
            "durable" => Ok(Ack::Durable),
            _ => Err(format!("{text:?}: expected one of appended, written, durable")),
        }
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(match self {
            Ack::Appended => "appended",
            Ack::Written => "written",
            Ack::Durable => "durable",
        })
    }
}

impl OptionValue for Pinning {
    fn parse(text: &str) -> Result<Pinning, String> {
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Pinning::Auto),
            "always" => Ok(Pinning::Always),
            "never" => Ok(Pinning::Never),
            _ => Err(format!("{text:?}: expected one of auto, always, never")),
        }
    }

    fn to_toml(&self) -> Option<String> {
        quoted_toml_string(match self {
            Pinning::Always => "always",
            Pinning::Never => "never",
            _ => "auto",
        })
    }
}

/// CPUs by number: `0,2-5`, `[0, 1]` or `0 1`.
impl OptionValue for Vec<usize> {
    fn parse(text: &str) -> Result<Vec<usize>, String> {
        /// An upper bound on CPU numbers that no machine reaches.
        const CPU_COUNT_MAX: usize = 1 << 16;
        let wrong = || format!("{text:?}: expected a CPU list such as 0,2-5");
        let list = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let list = list.split('-').map(str::trim).collect::<Vec<_>>().join("-");
        let mut is_listed = vec![false; CPU_COUNT_MAX];
        for part in list.split(',').flat_map(|part| part.trim().split(' ')) {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let number =
                |text: &str| text.trim().parse::<usize>().ok().filter(|cpu| *cpu < CPU_COUNT_MAX);
            let (first, last) = number(first).zip(number(last)).ok_or_else(wrong)?;
            if first > last {
                return Err(wrong());
            }
            is_listed[first..=last].fill(true);
        }
        Ok((0..CPU_COUNT_MAX).filter(|cpu| is_listed[*cpu]).collect())
    }

    fn to_toml(&self) -> Option<String> {
        let all: Vec<String> = self.iter().map(usize::to_string).collect();
        quoted_toml_string(all.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_values_are_parsed_and_formatted() {
        let size = |text| SizeInBytes::parse(text).map(|size| size.to_toml().unwrap());
        assert_eq!(size("64MiB").unwrap(), "\"64MiB\"");
        assert_eq!(size("1 GiB").unwrap(), "\"1GiB\"");
        assert_eq!(size("500 kB").unwrap(), "500000");
        assert_eq!(size("0").unwrap(), "0");
        assert!(size("many").is_err() && size("-1").is_err());
        let time = |text| Duration::parse(text).map(|time| time.to_toml().unwrap());
        assert_eq!(time("90s").unwrap(), "\"1m 30s\"");
        assert!(time("30").is_err(), "a time has a unit");
        assert_eq!(Vec::parse("4,0-2,1").unwrap(), [0, 1, 2, 4]);
        for wrong in ["", "a", "3-1", "1,", "0-9999999"] {
            assert!(Vec::parse(wrong).is_err(), "{wrong}");
        }
        assert_eq!(PathBuf::from("a\"b\\c\n").to_toml().unwrap(), r#""a\"b\\c\u000a""#);
        assert!(SocketAddr::parse("localhost").unwrap_err().contains("127.0.0.1:8090"));
        assert_eq!(Option::<usize>::parse("3").unwrap(), Some(3));
        assert_eq!((None::<usize>.to_toml(), OptionalLimit(usize::MAX).to_toml()), (None, None));
    }
}
