//! How text is adapted to a terminal: colours, and shorter lines.

use std::ffi::OsString;
use std::fmt::{self, Display};
use std::io::IsTerminal;

use clap::ValueEnum;

/// When to use colours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum When {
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
    on: bool,
    /// Batches and messages omit their origin time, checksum and id. A script always gets them.
    pub(crate) is_brief: bool,
}

/// What a colour says. Terminals map these sixteen to what their users can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Colour {
    /// Wrong.
    Bad,
    /// A title.
    Title,
    /// Names of fields.
    Name,
    /// Checksums.
    Sum,
    /// Numbers that a server stamps.
    Stamped,
    /// Lengths and counts.
    Size,
    /// Bytes of messages.
    Data,
    /// What matters less.
    Dim,
}

impl Style {
    /// The style for standard output, given `--color` and `--wide`.
    pub(crate) fn decide(when: When, is_wide: bool) -> Style {
        let is_terminal = std::io::stdout().is_terminal();
        let colours = Style::of(when, is_terminal, |name| std::env::var_os(name));
        Style { is_brief: is_terminal && !is_wide, ..colours }
    }

    fn of(when: When, is_terminal: bool, env: impl Fn(&str) -> Option<OsString>) -> Style {
        let on = match when {
            When::Always => true,
            When::Never => false,
            When::Auto => {
                let is_dumb = env("TERM").is_some_and(|term| term == "dumb");
                let unwanted = env("NO_COLOR").is_some_and(|value| !value.is_empty());
                is_terminal && !unwanted && !is_dumb
            }
        };
        Style { on, is_brief: false }
    }

    /// `what` in a colour.
    pub(crate) fn paint<T: Display>(self, colour: Colour, what: T) -> Painted<T> {
        Painted { code: self.on.then_some(colour.code()), what }
    }
}

impl Colour {
    const fn code(self) -> &'static str {
        match self {
            Colour::Bad => "1;31",
            Colour::Title => "1",
            Colour::Name => "36",
            Colour::Sum => "35",
            Colour::Stamped => "33",
            Colour::Size => "34",
            Colour::Data => "32",
            Colour::Dim => "2",
        }
    }
}

/// Something with its colour, padded like the thing itself.
pub(crate) struct Painted<T> {
    code: Option<&'static str>,
    what: T,
}

impl<T: Display> Display for Painted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(code) = self.code else { return self.what.fmt(f) };
        write!(f, "\x1b[{code}m")?;
        self.what.fmt(f)?;
        f.write_str("\x1b[0m")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_for_terminals_that_have_them_and_users_who_want_them() {
        let on = |when, is_terminal, name: &'static str, value: &'static str| {
            Style::of(when, is_terminal, |asked| (asked == name).then(|| value.into())).on
        };
        assert!(on(When::Auto, true, "TERM", "xterm"));
        assert!(on(When::Auto, true, "NO_COLOR", ""), "empty is as not set");
        assert!(!on(When::Auto, false, "TERM", "xterm"));
        assert!(!on(When::Auto, true, "TERM", "dumb"));
        assert!(!on(When::Auto, true, "NO_COLOR", "1"));
        assert!(on(When::Always, false, "NO_COLOR", "1"));
        assert!(!on(When::Never, true, "TERM", "xterm"));
    }

    #[test]
    fn painted_text_keeps_its_width() {
        let (plain, on) = (Style::default(), Style { on: true, is_brief: false });
        assert_eq!(format!("{:>4}|", plain.paint(Colour::Bad, 7)), "   7|");
        assert_eq!(format!("{:>4}|", on.paint(Colour::Bad, 7)), "\x1b[1;31m   7\x1b[0m|");
    }
}
