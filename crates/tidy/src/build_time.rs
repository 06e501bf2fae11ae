//! Everything in storage, shard and the engine is compiled by each embedder's build of `corelog`, so
//! these crates avoid the constructs that multiply its code.

use crate::finding::Finding;
use crate::source::{Source, Token, starts_with_pattern};

const CHECKED_CRATES: &[&str] = &["crates/storage/src/", "crates/shard/src/", "crates/engine/src/"];

const SORT_METHODS: &[&str] = &[
    "sort",
    "sort_by",
    "sort_by_key",
    "sort_by_cached_key",
    "sort_unstable",
    "sort_unstable_by",
    "sort_unstable_by_key",
];

/// Checks that sorts, boxed futures and tasks use the forms that are compiled once.
pub(crate) fn code_compiled_many_times(source: &Source) -> Vec<Finding> {
    if source.is_test()
        || source.path.ends_with("_tests.rs")
        || !CHECKED_CRATES.iter().any(|path| source.path.starts_with(path))
    {
        return vec![];
    }
    let non_test_code = source.without_test_items();
    let tokens = non_test_code.tokens();
    let finding_at = |i: usize| {
        let what = match &tokens[i..] {
            [dot, name, ..] if dot.text == "." && SORT_METHODS.contains(&name.text) => {
                "sort with corelog_io::sort"
            }
            [name, ..] if name.text == "spawn_unerased" => "spawn with Spawn::spawn",
            rest if is_awaited_box(rest) => "box the future with corelog_io::task::boxed",
            _ => return None,
        };
        Some(Finding::new(&source.path, source.line_number_at(tokens[i].byte_position), what))
    };
    (0..tokens.len()).filter_map(finding_at).collect()
}

/// Whether `tokens` start with `Box::pin(..).await`.
fn is_awaited_box(tokens: &[Token<'_>]) -> bool {
    if !starts_with_pattern(tokens, "Box : : pin (") {
        return false;
    }
    let mut depth = 0;
    let closing = tokens.iter().position(|token| {
        depth += i32::from(token.text == "(") - i32::from(token.text == ")");
        depth == 0 && token.text == ")"
    });
    closing.is_some_and(|closing| starts_with_pattern(&tokens[closing..], ") . await"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    #[test]
    fn standard_sorts_awaited_boxes_and_unerased_tasks_are_reported() {
        let text = "ids.sort_unstable();\nsort::ascending(&mut ids);\n\
            Box::pin(f(x)).await;\nboxed(f(x)).await;\nBox::pin(async { f(x).await });\n\
            spawn.spawn_unerased(task);";
        let check = |path| line_numbers(&code_compiled_many_times(&Source::new(path, text)));
        assert_eq!(check("crates/storage/src/a.rs"), [1, 3, 6]);
        assert!(check("crates/broker/src/a.rs").is_empty());
    }
}
