//! Checks for missing file headers, ignored tests, machine-specific paths and package registry
//! hosts.

use crate::finding::Finding;
use crate::source::{Source, starts_with_pattern};

/// Reports a source file that does not start with `//!`. A fuzz target may start with
/// `#![no_main]`.
pub(crate) fn missing_module_doc_comment(source: &Source) -> Vec<Finding> {
    let Source { path, text, .. } = source;
    let mut findings = Vec::new();
    let is_fuzz_target = path.contains("/fuzz/") && text.starts_with("#![no_main]");
    if !is_fuzz_target && !text.starts_with("//! ") {
        findings.push(Finding::new(
            path,
            1,
            "start the file with a `//!` line that states its purpose",
        ));
    }
    findings
}

/// Reports tests that are disabled with `#[ignore]`.
pub(crate) fn ignored_tests(source: &Source) -> Vec<Finding> {
    let tokens = source.tokens();
    let ignored = (0..tokens.len()).filter(|i| starts_with_pattern(&tokens[*i..], "# [ ignore"));
    let what = "ignored test; fix it or remove it";
    ignored
        .map(|i| Finding::new(&source.path, source.line_number_at(tokens[i].byte_position), what))
        .collect()
}

/// Machine-specific folders, which no file in the repository may mention. The strings here and in
/// `REGISTRY_HOSTS` are split so that the check does not report this file.
const MACHINE_SPECIFIC_PATHS: &[&str] = &[
    concat!("/wo", "rk/"),
    concat!("/fa", "rm/"),
    concat!("/ho", "me/"),
    concat!("/ro", "ot/"),
    concat!("/tm", "p/"),
];
const REGISTRY_HOSTS: &[&str] = &[
    concat!("crates", ".io/"),
    concat!("index.", "crates"),
    concat!("static.", "crates"),
    concat!("pypi", ".org"),
    concat!("registry.", "npm"),
    concat!("deb.", "debian"),
];

/// Reports machine-specific paths and registry hosts.
pub(crate) fn machine_paths_and_hosts(path: &str, text: &str) -> Vec<Finding> {
    // A relative path may contain a folder called `tmp` or `work`, so a match counts only at the
    // start of a path.
    let inner = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '}' | ')' | '>');
    let mut findings = Vec::new();
    for (i, line) in text.lines().enumerate() {
        for pattern in MACHINE_SPECIFIC_PATHS {
            let outer = |(at, _): &(usize, &str)| !line[..*at].ends_with(inner);
            if line.match_indices(pattern).any(|found| outer(&found)) {
                findings.push(Finding::new(
                    path,
                    i + 1,
                    format!("{pattern} is a machine-specific path"),
                ));
            }
        }
        for host in REGISTRY_HOSTS.iter().filter(|host| line.contains(**host)) {
            findings.push(Finding::new(path, i + 1, format!("{host} is a registry host")));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    #[test]
    fn a_missing_module_doc_comment_is_reported() {
        let check =
            |path, text: &str| line_numbers(&missing_module_doc_comment(&Source::new(path, text)));
        assert!(check("a.rs", "//! x\n").is_empty());
        assert!(check("crates/a/fuzz/fuzz_targets/x.rs", "#![no_main]\n").is_empty());
        for text in ["", "// a\n", "//!\n", "#![no_main]\n", "\n//! a\n"] {
            assert_eq!(check("a.rs", text), [1], "{text}");
        }
    }

    #[test]
    fn an_ignored_test_is_reported() {
        let text = "// #[ignore]\n#[ignore]\n#[ignore = \"x\"]\n";
        assert_eq!(line_numbers(&ignored_tests(&Source::new("a.rs", text))), [2, 3]);
    }

    #[test]
    fn machine_paths_and_registry_hosts_are_reported() {
        for pattern in MACHINE_SPECIFIC_PATHS.iter().chain(REGISTRY_HOSTS) {
            assert_eq!(
                line_numbers(&machine_paths_and_hosts("a.md", &format!("a\nsee \"{pattern}x\"\n"))),
                [2],
                "{pattern}"
            );
        }
        assert!(machine_paths_and_hosts("a.md", "target/tmp/x ${dir}/tmp/x\n").is_empty());
    }
}
