//! The top-level modules of storage, shard, engine and cluster import only from lower layers.
//!
//! A module may use itself and the modules before it in its crate's list. Files directly in `src/`
//! that are not listed form the base, below everything else. Test code and `lib.rs` are exempt.

use std::collections::HashMap;

use crate::finding::Finding;
use crate::source::{Source, Token, starts_with_pattern};

/// The source folder of each layered crate and its top-level modules, lowest first.
pub(crate) const LAYERED_CRATES: &[(&str, &[&str])] = &[
    (
        "crates/storage/src/",
        &[
            "segment",
            "tier",
            "resources",
            "dir",
            "journal",
            "appender",
            "consumers",
            "read",
            "recover",
            "partition",
        ],
    ),
    ("crates/shard/src/", &["transport", "worker", "api"]),
    (
        "crates/engine/src/",
        &[
            "topic",
            "data_dir",
            "groups",
            "jobs",
            "observe",
            "catalog",
            "limits",
            "machine",
            "lifecycle",
            "api",
            // The public modules, on top of everything that they expose.
            "internal",
            "backup",
            "calls",
            "consumers",
            "error",
            "format",
            "handles",
            "repair",
            "replication",
            "stats",
            "streams",
            "tier",
            "metrics",
        ],
    ),
    (
        "crates/cluster/src/",
        &[
            "net",
            "store",
            "disk_space",
            "shared_state",
            "replicate",
            "consumer_offsets",
            "retention",
            "engine_callbacks",
            "health",
            "peer_reports",
            "early_ack_canary",
            "monitor",
            "address_changes",
            "restore",
            "admin",
            "serve",
            "handle",
            "backup",
            "node",
            "admin_client",
            "fuzz",
        ],
    ),
];

/// Reports every use of a higher layer in the crate at `src`. Also reports modules in `order` that
/// do not exist, and module folders that `order` omits.
pub(crate) fn layering_violations(src: &str, order: &[&str], sources: &[Source]) -> Vec<Finding> {
    let files: Vec<_> = sources
        .iter()
        .filter(|source| !source.is_test())
        .filter_map(|source| Some((source.path.strip_prefix(src)?.strip_suffix(".rs")?, source)))
        .collect();
    let lib = files.iter().find(|(file, _)| *file == "lib");
    let exports = lib.map(|(_, lib)| modules_by_reexported_name(lib)).unwrap_or_default();
    // An unlisted module has the layer `None`, which sorts below every listed layer.
    let layer = |module: &str| order.iter().position(|listed| *listed == module);
    let mut findings = Vec::new();
    for module in order
        .iter()
        .filter(|module| files.iter().all(|(file, _)| top_level_module(file) != **module))
    {
        findings.push(Finding::new(file!(), 1, format!("{src}{module} does not exist")));
    }
    for (file, source) in files.iter().filter(|(file, _)| *file != "lib") {
        let own = top_level_module(file);
        if own != *file && layer(own).is_none() {
            findings.push(Finding::new(&source.path, 1, format!("add {own} to {}", file!())));
            continue;
        }
        let depth = file.trim_end_matches("/mod").split('/').count();
        let non_test_code = source.without_test_items();
        for name in names_used_from_crate_root(&non_test_code.tokens(), depth) {
            let used = exports.get(name.text).map_or(name.text, String::as_str);
            if layer(used) > layer(own) {
                let what = format!("{own} may not use {used}, which is a higher layer");
                findings.push(Finding::new(
                    &source.path,
                    source.line_number_at(name.byte_position),
                    what,
                ));
            }
        }
    }
    findings
}

fn top_level_module(file: &str) -> &str {
    file.split_once('/').map_or(file, |(folder, _)| folder)
}

/// Maps each name that `lib.rs` imports to the first segment of its path.
fn modules_by_reexported_name(lib: &Source) -> HashMap<String, String> {
    let mut exports = HashMap::new();
    for statement in lib.without_test_items().tokens().split(|token| token.text == ";") {
        let path = statement.iter().map(|token| token.text).skip_while(|text| *text != "use");
        let path: Vec<_> = path.skip_while(|t| ["use", "crate", "self", ":"].contains(t)).collect();
        for (i, name) in path.iter().enumerate() {
            if matches!(path.get(i + 1), None | Some(&("," | "}"))) {
                exports.insert((*name).to_owned(), path[0].to_owned());
            }
        }
    }
    exports
}

/// Returns `x` for every path `crate::x`, and for every path that reaches the crate root through
/// `depth` repetitions of `super::`. A group such as `crate::{x, y}` yields each of its entries.
fn names_used_from_crate_root<'a>(tokens: &[Token<'a>], depth: usize) -> Vec<Token<'a>> {
    let supers = vec!["super : :"; depth].join(" ");
    let mut names = Vec::new();
    for i in 0..tokens.len() {
        let path = match &tokens[i..] {
            rest if starts_with_pattern(rest, "crate : :") => &rest[3..],
            rest if starts_with_pattern(rest, &supers) => &rest[3 * depth..],
            _ => continue,
        };
        if !starts_with_pattern(path, "{") {
            names.extend(path.first());
            continue;
        }
        let mut nesting = 0;
        for pair in path.windows(2) {
            nesting += i32::from(pair[0].text == "{") - i32::from(pair[0].text == "}");
            match (nesting, pair[0].text) {
                (0, _) => break,
                (1, "{" | ",") => names.push(pair[1]),
                _ => {}
            }
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    fn reported_lines(file: &str, text: &str) -> Vec<usize> {
        let sources = [
            Source::new("src/lib.rs", "pub use high::a::{High, X as Y};\npub use low::Low;"),
            Source::new("src/low/other.rs", ""),
            Source::new("src/high/other.rs", ""),
            Source::new(&format!("src/{file}"), text),
        ];
        line_numbers(&layering_violations("src/", &["low", "high"], &sources))
    }

    #[test]
    fn using_an_item_from_a_higher_layer_is_reported() {
        for text in [
            "use crate::high::X;",
            "fn f() { crate::high::g() }",
            "use crate::{low::{a, b}, high::{c, d}, base};",
            "use crate::High;",
            "use crate::{Low, Y};",
            "use super::super::high::X;",
        ] {
            assert_eq!(reported_lines("low/a.rs", &format!("\n{text}")), [2], "{text}");
            assert!(reported_lines("high/a.rs", text).is_empty(), "{text}");
        }
        assert_eq!(reported_lines("low/mod.rs", "use super::high;"), [1]);
        assert_eq!(reported_lines("base.rs", "use crate::other_base;\nuse crate::low::X;"), [2]);
    }

    #[test]
    fn test_code_comments_and_nested_names_are_exempt_from_layering() {
        for text in [
            "#[cfg(test)]\nmod tests { use crate::high::X; }",
            "/// [`crate::high`]",
            "use crate::{low::{high, a}, base::high};",
            "use super::high;",
        ] {
            assert!(reported_lines("low/a.rs", text).is_empty(), "{text}");
        }
        assert!(reported_lines("low/tests.rs", "use crate::high::X;").is_empty());
    }

    #[test]
    fn a_module_missing_from_the_layer_list_or_listed_but_nonexistent_is_reported() {
        assert_eq!(reported_lines("unlisted/a.rs", ""), [1]);
        assert_eq!(layering_violations("src/", &["gone"], &[]).len(), 1);
    }
}
