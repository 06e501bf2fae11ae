//! Relative links in Markdown point to files and headings that exist.

use std::collections::BTreeSet;

use crate::finding::Finding;

/// The lines outside of code fences, with their numbers from 1.
fn numbered_prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    text.lines().enumerate().filter_map(move |(i, line)| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        (!fenced && !fence).then_some((i + 1, line))
    })
}

/// The level and text of a heading, or `None` if the line is not a heading.
fn heading_level_and_text(line: &str) -> Option<(usize, &str)> {
    let words = line.trim_start_matches('#');
    let depth = line.len() - words.len();
    (depth > 0).then(|| words.strip_prefix(' ')).flatten().map(|words| (depth, words.trim()))
}

/// The code spans in a line or table cell: `` `a`, `b` `` gives a and b.
pub(crate) fn code_spans(cell: &str) -> Vec<String> {
    cell.split('`').skip(1).step_by(2).map(String::from).collect()
}

/// Checks that every relative link resolves. `exists` tests a path relative to the repository root.
/// `document` returns another document's text, for links to its headings.
pub(crate) fn broken_links(
    path: &str,
    text: &str,
    exists: &dyn Fn(&str) -> bool,
    document: &dyn Fn(&str) -> Option<String>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (line, target) in
        numbered_prose_lines(text).flat_map(|(i, line)| link_targets(line).map(move |t| (i, t)))
    {
        if target.contains("://") || target.starts_with("mailto:") {
            continue;
        }
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let file =
            if file.is_empty() { Some(path.into()) } else { resolve_relative_link(path, file) };
        let Some(file) = file.filter(|file| file == path || exists(file)) else {
            findings.push(Finding::new(path, line, format!("broken link: {target}")));
            continue;
        };
        let other = if file == path { Some(text.into()) } else { document(&file) };
        if !anchor.is_empty() && !other.is_some_and(|other| anchors(&other).contains(anchor)) {
            findings.push(Finding::new(path, line, format!("no such heading: {target}")));
        }
    }
    findings
}

/// The link targets in a line, ignoring code spans.
fn link_targets(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').step_by(2).flat_map(|prose| {
        prose.split("](").skip(1).filter_map(|rest| rest.split(')').next()).map(str::trim)
    })
}

/// Resolves `target`, a link in the document `path`, to a path from the repository root. Returns
/// `None` if it leaves the repository.
fn resolve_relative_link(path: &str, target: &str) -> Option<String> {
    let mut parts: Vec<&str> = path.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// The anchors of a document's headings, generated as GitHub does.
fn anchors(text: &str) -> BTreeSet<String> {
    let keep = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let anchor = |words: &str| -> String {
        words.to_lowercase().chars().filter(keep).collect::<String>().replace(' ', "-")
    };
    numbered_prose_lines(text)
        .filter_map(|(_, line)| heading_level_and_text(line))
        .map(|(_, words)| anchor(words))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_links_and_missing_headings_are_reported() {
        let exists = |path: &str| ["docs/b.md", "README.md"].contains(&path);
        let document =
            |path: &str| (path == "docs/b.md").then(|| "# B\n## The end, again\n".into());
        let check = |text| broken_links("docs/a.md", text, &exists, &document).len();
        assert_eq!(check("# A\n[b](b.md) [r](../README.md) [w](https://x.y/z) `[c](c.md)`"), 0);
        assert_eq!(check("# A\n[b](b.md#the-end-again) [a](#a)\n```\n[c](c.md)\n```"), 0);
        assert_eq!(check("# A\n[c](c.md)\n[up](../../x)"), 2);
        assert_eq!(check("# A\n[b](b.md#the-start) [a](#b)"), 2);
    }
}
