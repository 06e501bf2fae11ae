//! Every test that known-failures.md names as `file.rs::function` exists.

use crate::finding::Finding;
use crate::markdown;
use crate::source::{Source, starts_with_pattern};

pub(crate) const KNOWN_FAILURES_PAGE: &str = "crates/storage/tests/known-failures.md";

/// The folder that test paths are relative to, unless they start at the repository root.
const DEFAULT_TEST_DIR: &str = "crates/storage/tests/storage/";

/// Reports each named test that is not in `sources`, and a page that names none.
pub(crate) fn missing_tests(text: &str, sources: &[Source]) -> Vec<Finding> {
    let spans = (1..).zip(text.lines()).flat_map(|(line, content)| {
        markdown::code_spans(content).into_iter().map(move |span| (line, span))
    });
    let named: Vec<_> = spans.filter(|(_, span)| span.contains(".rs::")).collect();
    if named.is_empty() {
        return vec![Finding::new(KNOWN_FAILURES_PAGE, 1, "the page names no test")];
    }
    let missing = named.iter().filter(|(_, test)| !test_exists(test, sources));
    missing
        .map(|(line, test)| {
            Finding::new(KNOWN_FAILURES_PAGE, *line, format!("no such test: {test}"))
        })
        .collect()
}

/// Whether `file::function` is a test.
fn test_exists(test: &str, sources: &[Source]) -> bool {
    let Some((file, function)) = test.split_once("::") else { return false };
    let starts_at_root = ["crates/", "benches/"].iter().any(|top| file.starts_with(top));
    let path = match starts_at_root {
        true => file.to_owned(),
        false => format!("{DEFAULT_TEST_DIR}{file}"),
    };
    let Some(source) = sources.iter().find(|source| source.path == path) else { return false };
    let tokens = source.tokens();
    (0..tokens.len()).any(|i| {
        starts_with_pattern(&tokens[i..], "# [ test ]")
            && tokens[i + 4..].iter().position(|token| token.text == "fn").is_some_and(|fn_index| {
                // Other attributes may come between `#[test]` and `fn`, but another item may not.
                let between = &tokens[i + 4..i + 4 + fn_index];
                between.iter().all(|token| !["{", "}", ";"].contains(&token.text))
                    && tokens.get(i + 5 + fn_index).is_some_and(|name| name.text == function)
            })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    #[test]
    fn a_known_failures_entry_that_names_no_existing_test_is_reported() {
        let sources = [
            Source::new(
                &format!("{DEFAULT_TEST_DIR}a.rs"),
                "fn helper() {} #[test] fn one() { two() }",
            ),
            Source::new("crates/x/b.rs", "#[test] #[should_panic] fn two() {} fn three() {}"),
        ];
        let check = |text: &str| line_numbers(&missing_tests(text, &sources));
        assert!(check("| `a.rs::one`; `crates/x/b.rs::two` |").is_empty());
        for wrong in
            ["a.rs::gone", "a.rs::helper", "a.rs::two", "b.rs::two", "crates/x/b.rs::three"]
        {
            assert_eq!(check(&format!("# T\n| `{wrong}` |")), [2], "{wrong}");
        }
        assert_eq!(check("# T\n"), [1]);
    }
}
