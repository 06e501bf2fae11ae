//! crates/UNSAFE.md lists exactly the files that contain unsafe code.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::source::{Source, starts_with_pattern};

/// The crates that must forbid unsafe code at their root, so that no module can opt in.
const CRATES_FORBIDDING_UNSAFE: &[&str] = &["format", "storage", "shard", "engine"];

/// The line of a file's first unsafe code, or of an attribute that allows it.
pub(crate) fn first_unsafe_line(source: &Source) -> Option<usize> {
    let tokens = source.tokens();
    let found = tokens.iter().enumerate().find(|(i, token)| {
        let allow_patterns = ["allow ( unsafe_code", "expect ( unsafe_code"];
        token.text == "unsafe"
            || allow_patterns.iter().any(|pattern| starts_with_pattern(&tokens[*i..], pattern))
    });
    found.map(|(_, token)| source.line_number_at(token.byte_position))
}

/// The files named in the first column of the tables of crates/UNSAFE.md.
pub(crate) fn listed_files(document: &str) -> BTreeSet<String> {
    let rows = document.lines().filter_map(|line| line.strip_prefix('|'));
    let cells = rows.filter_map(|row| row.split('|').next());
    cells.flat_map(crate::markdown::code_spans).filter(|path| path.ends_with(".rs")).collect()
}

/// Checks that the document lists exactly the files that contain unsafe code.
pub(crate) fn mismatches_with_documented_list(sources: &[Source], document: &str) -> Vec<Finding> {
    let listed = listed_files(document);
    let mut findings = Vec::new();
    let mut seen = BTreeSet::new();
    for source in sources {
        let Some(line) = first_unsafe_line(source) else { continue };
        seen.insert(source.path.clone());
        if !listed.contains(&source.path) {
            findings.push(Finding::new(
                &source.path,
                line,
                "unsafe code needs a row in crates/UNSAFE.md",
            ));
        }
    }
    let stale_rows = listed.difference(&seen);
    findings.extend(stale_rows.map(|path| {
        Finding::new("crates/UNSAFE.md", 1, format!("{path} has no unsafe code; remove its row"))
    }));
    findings
}

/// Checks that the root of each crate in [`CRATES_FORBIDDING_UNSAFE`] has
/// `#![forbid(unsafe_code)]`. A crate without code is exempt.
pub(crate) fn missing_forbid_attribute(source: &Source) -> Vec<Finding> {
    let is_root = CRATES_FORBIDDING_UNSAFE
        .iter()
        .any(|name| source.path == format!("crates/{name}/src/lib.rs"));
    let tokens = source.tokens();
    let forbids = (0..tokens.len())
        .any(|i| starts_with_pattern(&tokens[i..], "# ! [ forbid ( unsafe_code )"));
    if !is_root || tokens.is_empty() || forbids {
        return vec![];
    }
    vec![Finding::new(&source.path, 1, "no `#![forbid(unsafe_code)]`")]
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_UNSAFE_DOC: &str =
        "# Unsafe\n\n| file | contract |\n| --- | --- |\n| `a.rs` | `b.rs` helps |\n";

    fn reported_paths(files: &[(&str, &str)]) -> Vec<String> {
        let sources: Vec<_> = files.iter().map(|(path, text)| Source::new(path, text)).collect();
        mismatches_with_documented_list(&sources, SAMPLE_UNSAFE_DOC)
            .into_iter()
            .map(|finding| finding.path)
            .collect()
    }

    #[test]
    fn nothing_is_reported_if_exactly_the_files_with_unsafe_code_are_listed() {
        assert!(
            reported_paths(&[("a.rs", "unsafe { f() }"), ("c.rs", "// unsafe\n\"unsafe\"")])
                .is_empty()
        );
        assert!(
            reported_paths(&[("a.rs", "unsafe impl X {}"), ("c.rs", "#![deny(unsafe_code)]")])
                .is_empty()
        );
    }

    #[test]
    fn unsafe_code_in_a_file_missing_from_the_documented_list_is_reported() {
        for text in
            ["unsafe fn f() {}", "#[expect(unsafe_code)]", "#![allow(unsafe_code, reason = \"x\")]"]
        {
            assert_eq!(
                reported_paths(&[("a.rs", "unsafe {}"), ("b.rs", text)]),
                ["b.rs"],
                "{text}"
            );
        }
    }

    #[test]
    fn a_listed_file_without_unsafe_code_is_reported() {
        assert_eq!(reported_paths(&[("a.rs", "fn f() {}")]), ["crates/UNSAFE.md"]);
    }

    #[test]
    fn a_safe_crate_without_forbid_unsafe_code_is_reported() {
        let check = |path, text| missing_forbid_attribute(&Source::new(path, text)).len();
        assert_eq!(check("crates/shard/src/lib.rs", "//! a\n#![forbid(unsafe_code)]\nmod a;"), 0);
        assert_eq!(
            check("crates/shard/src/lib.rs", "//! a\n// #![forbid(unsafe_code)]\nmod a;"),
            1
        );
        assert_eq!(check("crates/shard/src/lib.rs", "//! (being written)"), 0);
        assert_eq!(check("crates/runtime/src/lib.rs", "mod a;"), 0);
    }
}
