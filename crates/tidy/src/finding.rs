//! A rule violation and its location.

use std::fmt;

/// A violation of one rule.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The path relative to the repository root.
    pub(crate) path: String,
    /// The line number, from 1.
    pub(crate) line: usize,
    /// A description of the violation and how to fix it.
    pub(crate) message: String,
}

impl Finding {
    pub(crate) fn new(path: &str, line: usize, message: impl Into<String>) -> Finding {
        Finding { path: path.into(), line, message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.message)
    }
}

/// Panics if there are any findings, and lists them one per line.
pub(crate) fn assert_no_findings(findings: impl IntoIterator<Item = Finding>) {
    let lines: Vec<_> = findings.into_iter().map(|finding| finding.to_string()).collect();
    assert!(lines.is_empty(), "{} finding(s):\n{}", lines.len(), lines.join("\n"));
}

/// The line numbers of `findings`, for the rules' own tests.
pub(crate) fn line_numbers(findings: &[Finding]) -> Vec<usize> {
    findings.iter().map(|finding| finding.line).collect()
}
