//! Breaks text into lines of a fixed width, without dropping any of it.

/// What to do with a word that is longer than a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LongWords {
    /// Let it exceed the width, so that a path can be copied.
    Keep,
    /// Continue it on the next line.
    Split,
}

/// Returns the first line of `text` at `width` characters, and the rest if there is any. The line
/// preferably ends with a clause, which keeps a number with its unit.
pub fn split_line(text: &str, width: usize, long_words: LongWords) -> (&str, Option<&str>) {
    let position = |column| text.char_indices().nth(column).map(|(at, _)| at);
    let (Some(middle), Some(limit)) = (position(width / 2), position(width)) else {
        return (text, None);
    };
    let spaces = || text.match_indices(' ').map(|(at, _)| at).filter(|at| *at > 0);
    let fitting = || spaces().take_while(|at| *at <= limit);
    let after = |marks: &[char]| {
        fitting().filter(|at| *at >= middle && text[..*at].ends_with(marks)).last()
    };
    let space = after(&[';']).or_else(|| after(&[',', ':', '.'])).or_else(|| fitting().last());
    match space.or_else(|| spaces().next().filter(|_| long_words == LongWords::Keep)) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None if long_words == LongWords::Keep => (text, None),
        None => (&text[..limit], Some(&text[limit..])),
    }
}

/// Splits `text` into lines of at most `width` characters.
pub fn wrap_lines(text: &str, width: usize) -> impl Iterator<Item = &str> {
    let split = move |text| split_line(text, width, LongWords::Split);
    std::iter::successors(Some(split(text)), move |(_, rest)| rest.map(split)).map(|(line, _)| line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_ends_with_a_clause_unless_that_leaves_half_of_it_empty() {
        for (text, lines) in [
            ("exactly twelve", &["exactly", "twelve"][..]),
            ("fits exactly", &["fits exactly"]),
            ("took 1 s; a, 2 kB", &["took 1 s;", "a, 2 kB"]),
            ("took 1 s, 22 kB", &["took 1 s,", "22 kB"]),
            ("a; then 1 ms more", &["a; then 1 ms", "more"]),
            ("ééééééééééééé", &["éééééééééééé", "é"]),
        ] {
            assert_eq!(wrap_lines(text, 12).collect::<Vec<_>>(), lines);
        }
    }

    #[test]
    fn a_long_word_can_be_kept_whole() {
        assert_eq!(split_line("/long/path b", 4, LongWords::Keep), ("/long/path", Some("b")));
        assert_eq!(split_line("/long/path", 4, LongWords::Keep), ("/long/path", None));
    }
}
