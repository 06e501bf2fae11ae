//! The part of a payload around a match of `--grep`, as escaped text of bounded length.

use std::fmt::{self, Display};
use std::ops::Range;

use crate::output::style::{Colour, Style};

/// The most bytes that are shown on each side of the match.
const CONTEXT_BYTES_MAX: usize = 24;
/// The most bytes that are shown of the match itself.
const MATCH_BYTES_MAX: usize = 64;

/// Displays the match and its context in quotes, with `...` outside the quotes where the payload
/// continues.
pub(crate) struct Excerpt<'a> {
    pub(crate) payload: &'a [u8],
    pub(crate) matched: Range<usize>,
    pub(crate) style: Style,
}

impl Display for Excerpt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Excerpt { payload, matched: Range { start, end }, style } = *self;
        let is_boundary = |at: &usize| payload.get(*at).is_none_or(|byte| byte & 0xC0 != 0x80);
        // A cut moves by up to three bytes towards the match, so that it splits no character.
        let cut_before = |at: usize| (at..=start).take(4).find(is_boundary).unwrap_or(at);
        let cut_after = |from: usize, at: usize| {
            let at = at.min(payload.len());
            (from..=at).rev().take(4).find(is_boundary).unwrap_or(at)
        };
        let from = start.checked_sub(CONTEXT_BYTES_MAX).map_or(0, cut_before);
        let (end, to) = if end - start > MATCH_BYTES_MAX {
            let cut = cut_after(start, start + MATCH_BYTES_MAX);
            (cut, cut)
        } else {
            (end, cut_after(end, end + CONTEXT_BYTES_MAX))
        };
        let part = |colour, range: Range<usize>| style.paint(colour, Escaped(&payload[range]));
        let ellipsis = |continues| if continues { "..." } else { "" };
        write!(
            f,
            "{}\"{}{}{}\"{}",
            ellipsis(from > 0),
            part(Colour::UserData, from..start),
            part(Colour::Match, start..end),
            part(Colour::UserData, end..to),
            ellipsis(to < payload.len()),
        )
    }
}

/// Escapes quotes and unprintable characters, and writes bytes that are not UTF-8 as `\xNN`.
struct Escaped<'a>(&'a [u8]);

impl Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.utf8_chunks().try_for_each(|chunk| {
            // `str::escape_debug` keeps combining marks, but needlessly escapes an apostrophe.
            let parts =
                Vec::from_iter(chunk.valid().split('\'').map(|it| it.escape_debug().to_string()));
            write!(f, "{}{}", parts.join("'"), chunk.invalid().escape_ascii())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combining_marks_stay_text() {
        assert_eq!(
            Escaped("it's नमस्ते \"\u{202e}".as_bytes()).to_string(),
            r#"it's नमस्ते \"\u{202e}"#
        );
    }

    #[test]
    fn any_match_in_any_payload_gives_a_short_line_without_control_characters() {
        let all_bytes = Vec::from_iter(0..=255);
        for payload in [&all_bytes[100..], &all_bytes[..130], "a😀é語".repeat(12).as_bytes()] {
            for start in 0..=payload.len() {
                for end in start..=payload.len() {
                    let style = Style::default();
                    let text = Excerpt { payload, matched: start..end, style }.to_string();
                    let limit = "\\u{1b}".len() * (2 * CONTEXT_BYTES_MAX + MATCH_BYTES_MAX) + 8;
                    assert!(text.len() <= limit && !text.contains(char::is_control), "{text}");
                    let matched = &payload[start..end];
                    let is_shown = text.contains(&Escaped(matched).to_string());
                    assert!(is_shown || matched.len() > MATCH_BYTES_MAX, "{start}..{end}: {text}");
                }
            }
        }
    }
}
