//! How text is adapted to a terminal: colours, and shorter lines.

use std::ffi::OsString;
use std::fmt::{self, Display};
use std::io::IsTerminal;

use clap::ValueEnum;

/// When to use colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum ColourChoice {
    /// If standard output is a terminal and NO_COLOR is unset.
    #[default]
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

/// Whether to use colours and short lines, decided once.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Style {
    use_colour: bool,
    /// Whether lines omit the origin time, checksum and id. This is never set unless the output is
    /// a terminal.
    pub(crate) omits_detail_columns: bool,
}

/// The role of a piece of text, which determines its colour. Only basic ANSI colours are used,
/// which terminals adapt to their theme.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Colour {
    /// Errors and damage.
    Error,
    /// A title.
    Title,
    /// Names of fields.
    FieldName,
    /// Checksums.
    Checksum,
    /// Values that the server assigns, such as offsets and timestamps.
    ServerAssigned,
    /// Lengths and counts.
    Size,
    /// Payloads and user headers.
    UserData,
    /// The part of a payload that matches `--grep`.
    Match,
    /// Secondary information.
    Dim,
}

impl Style {
    /// The style for standard output, given `--color` and `--wide`.
    pub(crate) fn for_stdout(when: ColourChoice, is_wide: bool) -> Style {
        let is_terminal = std::io::stdout().is_terminal();
        let colours = Style::from_environment(when, is_terminal, |name| std::env::var_os(name));
        Style { omits_detail_columns: is_terminal && !is_wide, ..colours }
    }

    fn from_environment(
        when: ColourChoice,
        is_terminal: bool,
        env: impl Fn(&str) -> Option<OsString>,
    ) -> Style {
        let use_colour = match when {
            ColourChoice::Always => true,
            ColourChoice::Never => false,
            ColourChoice::Auto => {
                let is_dumb = env("TERM").is_some_and(|term| term == "dumb");
                let unwanted = env("NO_COLOR").is_some_and(|value| !value.is_empty());
                is_terminal && !unwanted && !is_dumb
            }
        };
        Style { use_colour, omits_detail_columns: false }
    }

    /// Wraps `value` so that it is displayed in `colour`, if colours are enabled.
    pub(crate) fn paint<T: Display>(self, colour: Colour, value: T) -> Painted<T> {
        Painted { ansi_code: self.use_colour.then_some(colour.ansi_code()), value }
    }
}

impl Colour {
    const fn ansi_code(self) -> &'static str {
        match self {
            Colour::Error => "1;31",
            Colour::Title => "1",
            Colour::FieldName => "36",
            Colour::Checksum => "35",
            Colour::ServerAssigned => "33",
            Colour::Size => "34",
            Colour::UserData => "32",
            Colour::Match => "1;32",
            Colour::Dim => "2",
        }
    }
}

/// A value that is displayed in a colour. Padding applies to the value, not to the escape codes.
pub(crate) struct Painted<T> {
    ansi_code: Option<&'static str>,
    value: T,
}

impl<T: Display> Display for Painted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(code) = self.ansi_code else { return self.value.fmt(f) };
        write!(f, "\x1b[{code}m")?;
        self.value.fmt(f)?;
        f.write_str("\x1b[0m")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_depend_on_the_flag_the_terminal_and_the_environment() {
        let on = |when, is_terminal, name: &'static str, value: &'static str| {
            Style::from_environment(when, is_terminal, |variable| {
                (variable == name).then(|| value.into())
            })
            .use_colour
        };
        assert!(on(ColourChoice::Auto, true, "TERM", "xterm"));
        assert!(on(ColourChoice::Auto, true, "NO_COLOR", ""), "empty counts as unset");
        assert!(!on(ColourChoice::Auto, false, "TERM", "xterm"));
        assert!(!on(ColourChoice::Auto, true, "TERM", "dumb"));
        assert!(!on(ColourChoice::Auto, true, "NO_COLOR", "1"));
        assert!(on(ColourChoice::Always, false, "NO_COLOR", "1"));
        assert!(!on(ColourChoice::Never, true, "TERM", "xterm"));
    }

    #[test]
    fn colour_escape_codes_do_not_count_towards_the_padding_width() {
        let plain = Style::default();
        let on = Style { use_colour: true, omits_detail_columns: false };
        assert_eq!(format!("{:>4}|", plain.paint(Colour::Error, 7)), "   7|");
        assert_eq!(format!("{:>4}|", on.paint(Colour::Error, 7)), "\x1b[1;31m   7\x1b[0m|");
    }
}
