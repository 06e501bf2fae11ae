//! One Rust file as the rules see it: its text, and its code with comments and literals blanked.

/// A Rust source file. Byte positions in `code_without_comments_or_literals` and `text` are the
/// same.
pub(crate) struct Source {
    /// The path relative to the repository root, with `/` as the separator.
    pub(crate) path: String,
    /// The unmodified contents.
    pub(crate) text: String,
    /// The text with comments and the insides of string and char literals turned into spaces.
    pub(crate) code_without_comments_or_literals: String,
}

/// A word or a single punctuation mark of the code, and its byte position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token<'a> {
    pub(crate) text: &'a str,
    pub(crate) byte_position: usize,
}

impl Source {
    pub(crate) fn new(path: &str, text: &str) -> Source {
        let mut code = text.as_bytes().to_vec();
        let mut at = 0;
        while at < text.len() {
            let (kind, end) = next_span_kind_and_end(text, at);
            match kind {
                SpanKind::Code => {}
                SpanKind::Comment => replace_with_spaces(&mut code[at..end]),
                SpanKind::Literal => {
                    replace_with_spaces(&mut code[at..end]);
                    // Keep a quote at each end, so that a literal is not mistaken for white space.
                    (code[at], code[end - 1]) = (b'"', b'"');
                }
            }
            at = end;
        }
        Source {
            path: path.into(),
            text: text.into(),
            code_without_comments_or_literals: string_from_utf8(code),
        }
    }

    /// The line number of a byte position, from 1.
    pub(crate) fn line_number_at(&self, at: usize) -> usize {
        self.text.as_bytes()[..at].iter().filter(|byte| **byte == b'\n').count() + 1
    }

    pub(crate) fn tokens(&self) -> Vec<Token<'_>> {
        tokens(&self.code_without_comments_or_literals)
    }

    /// Whether the whole file is compiled only for tests, examples, fuzzing or benchmarks.
    pub(crate) fn is_test(&self) -> bool {
        let path = &self.path;
        ["/tests/", "/examples/", "/fuzz/"].iter().any(|part| path.contains(part))
            || path.ends_with("/tests.rs")
            || (path.starts_with("crates/") && path.contains("/benches/"))
    }

    /// The same file without the items that are compiled for tests only.
    pub(crate) fn without_test_items(&self) -> Source {
        let mut code = self.code_without_comments_or_literals.clone().into_bytes();
        let tokens = self.tokens();
        for start in 0..tokens.len() {
            if !is_cfg_test(&tokens[start..]) {
                continue;
            }
            // `mod tests { .. }` ends at its brace, `use x;` and `mod tests;` at the semicolon.
            let end =
                item_body_token_range(&tokens, start).map_or(tokens.len() - 1, |(_, end)| end);
            replace_with_spaces(&mut code[tokens[start].byte_position..=tokens[end].byte_position]);
        }
        Source {
            path: self.path.clone(),
            text: self.text.clone(),
            code_without_comments_or_literals: string_from_utf8(code),
        }
    }
}

/// The indices of the first and last token of the next item's body. For an item without a body,
/// both are its semicolon. Braces inside parentheses or brackets are not part of the body.
fn item_body_token_range(tokens: &[Token<'_>], from: usize) -> Option<(usize, usize)> {
    let mut nested = 0i32;
    let mut braces = 0i32;
    let mut begin = None;
    for (i, token) in tokens.iter().enumerate().skip(from) {
        match token.text {
            "(" | "[" if begin.is_none() => nested += 1,
            ")" | "]" if begin.is_none() => nested -= 1,
            ";" if begin.is_none() && nested == 0 => return Some((i, i)),
            "{" if nested == 0 => {
                begin = begin.or(Some(i));
                braces += 1;
            }
            "}" if nested == 0 => {
                braces -= 1;
                if braces == 0 {
                    return begin.map(|begin| (begin, i));
                }
            }
            _ => {}
        }
    }
    None
}

/// Whether the tokens begin with the space-separated words of `pattern`.
pub(crate) fn starts_with_pattern(tokens: &[Token<'_>], pattern: &str) -> bool {
    let mut tokens = tokens.iter();
    pattern.split(' ').all(|word| tokens.next().is_some_and(|token| token.text == word))
}

fn is_cfg_test(tokens: &[Token<'_>]) -> bool {
    starts_with_pattern(tokens, "# [ cfg ( test )")
        || starts_with_pattern(tokens, "# [ cfg ( all ( test")
}

fn tokens(code: &str) -> Vec<Token<'_>> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(first) = code[at..].chars().next() {
        let len = if is_identifier_char(first) {
            code[at..].find(|c| !is_identifier_char(c)).unwrap_or(code.len() - at)
        } else {
            first.len_utf8()
        };
        if !first.is_whitespace() {
            found.push(Token { text: &code[at..at + len], byte_position: at });
        }
        at += len;
    }
    found
}

enum SpanKind {
    Code,
    Comment,
    Literal,
}

/// Returns the kind and the end position of the code, comment or literal that begins at `at`.
fn next_span_kind_and_end(text: &str, at: usize) -> (SpanKind, usize) {
    let rest = &text[at..];
    if rest.starts_with("//") {
        (SpanKind::Comment, at + rest.find('\n').unwrap_or(rest.len()))
    } else if rest.starts_with("/*") {
        (SpanKind::Comment, at + block_comment_len(rest))
    } else if let Some(len) = literal_len(rest, text[..at].ends_with(is_identifier_char)) {
        (SpanKind::Literal, at + len)
    } else {
        (SpanKind::Code, at + rest.chars().next().map_or(1, char::len_utf8))
    }
}

fn is_identifier_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The length of the literal at the start of `rest`, including any prefix (`b`, `c`, `r`, `br`,
/// `cr`). Letters inside a word are not a prefix. An unterminated literal extends to the end of the
/// text.
fn literal_len(rest: &str, in_word: bool) -> Option<usize> {
    let prefix = match rest.find(|c| !matches!(c, 'b' | 'c' | 'r')) {
        Some(len @ 1..=2) if !in_word => len,
        _ => 0,
    };
    let (prefix, quoted) = rest.split_at(prefix);
    let len = if prefix.contains('r') {
        let inside = quoted.trim_start_matches('#').strip_prefix('"')?;
        let open = quoted.len() - inside.len();
        let close = format!("\"{}", "#".repeat(open - 1));
        inside.find(&close).map(|len| open + len + close.len())
    } else if quoted.starts_with('"') {
        quoted_len(quoted, '"')
    } else if is_char_literal(quoted) {
        quoted_len(quoted, '\'')
    } else {
        return None;
    };
    Some(len.map_or(rest.len(), |len| prefix.len() + len))
}

/// Whether `quoted` starts with a char literal (`'a'`, `'\n'`) rather than a lifetime (`'a`).
fn is_char_literal(quoted: &str) -> bool {
    let mut chars = quoted.chars();
    match (chars.next(), chars.next()) {
        (Some('\''), Some('\\')) => true,
        (Some('\''), Some(_)) => chars.next() == Some('\''),
        _ => false,
    }
}

/// The length of a literal that is delimited by `quote`, including both quotes.
fn quoted_len(quoted: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    for (i, c) in quoted.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            c if c == quote => return Some(i + 1),
            _ => {}
        }
    }
    None
}

/// The length of a block comment, which may be nested. An unterminated comment extends to the end
/// of the text.
fn block_comment_len(rest: &str) -> usize {
    let mut depth = 0;
    let mut at = 0;
    while at < rest.len() {
        let here = &rest.as_bytes()[at..];
        if here.starts_with(b"/*") {
            (depth, at) = (depth + 1, at + 2);
        } else if here.starts_with(b"*/") {
            (depth, at) = (depth - 1, at + 2);
            if depth == 0 {
                return at;
            }
        } else {
            at += 1;
        }
    }
    rest.len()
}

fn replace_with_spaces(bytes: &mut [u8]) {
    bytes.iter_mut().filter(|byte| **byte != b'\n').for_each(|byte| *byte = b' ');
}

fn string_from_utf8(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).expect("whole characters are blanked")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strip_comments_and_literals(text: &str) -> String {
        Source::new("x.rs", text).code_without_comments_or_literals
    }

    #[test]
    fn comments_and_literal_contents_are_replaced_with_spaces() {
        assert_eq!(strip_comments_and_literals("a // fn\nb"), "a      \nb");
        assert_eq!(strip_comments_and_literals("a /* x /* y */ z */ b"), "a                   b");
        assert_eq!(strip_comments_and_literals(r#"f("}\"{", '{')"#), r#"f("    ", " ")"#);
        assert_eq!(
            strip_comments_and_literals(r##"f(r#"}"{"#, br"\")"##),
            r##"f("      ", "   ")"##
        );
        assert_eq!(
            strip_comments_and_literals("f(b'{', b\"{\", '\\'', 'ä')"),
            "f(\"  \", \"  \", \"  \", \"  \")"
        );
    }

    #[test]
    fn lifetimes_and_identifiers_are_not_mistaken_for_the_start_of_a_literal() {
        for text in
            ["fn f<'a>(x: &'a str) -> &'a str { x }", "r#type + 1", "var + barb", "'a: loop {}"]
        {
            assert_eq!(strip_comments_and_literals(text), text);
        }
        assert_eq!(
            strip_comments_and_literals(r#"attr"x""#),
            r#"attr" ""#,
            "a prefix begins a word"
        );
    }

    #[test]
    fn test_only_items_are_removed() {
        let text =
            "use a;\n#[cfg(test)]\nmod tests { fn x() { y } }\nuse b;\n#[cfg(test)] mod t;\nz";
        let non_test_code = Source::new("x.rs", text).without_test_items();
        let words: Vec<_> = non_test_code.tokens().iter().map(|token| token.text).collect();
        assert_eq!(words, ["use", "a", ";", "use", "b", ";", "z"]);
    }

    #[test]
    fn byte_positions_map_to_line_numbers() {
        let source = Source::new("x.rs", "a\nb\n\nc");
        let lines: Vec<_> = source
            .tokens()
            .iter()
            .map(|token| source.line_number_at(token.byte_position))
            .collect();
        assert_eq!(lines, [1, 2, 4]);
    }
}
