//! `corelog` exports few items outside its module `internal`.

use crate::finding::Finding;
use crate::source::{Source, starts_with_pattern};

const ITEMS_MAX: usize = 60;
const SRC: &str = "crates/engine/src/";
const ITEM_KEYWORDS: &[&str] = &["const", "enum", "fn", "static", "struct", "trait", "type"];

/// Counts the items that `source` exports: the names of its `pub use` declarations, and its own public
/// items, but not their methods.
fn count_items(source: &Source) -> usize {
    let tokens = source.tokens();
    let items_at = |i: usize| {
        if starts_with_pattern(&tokens[i..], "pub use") {
            let names = tokens[i..].windows(2).take_while(|pair| pair[0].text != ";");
            let is_end = |text: &str| matches!(text, "," | "}" | ";");
            return names.filter(|pair| !is_end(pair[0].text) && is_end(pair[1].text)).count();
        }
        let rest = &source.text[tokens[i].byte_position..];
        let is_unindented = source.text[..tokens[i].byte_position].ends_with('\n');
        let starts_item = |keyword| rest.starts_with(&format!("pub {keyword} "));
        usize::from(is_unindented && ITEM_KEYWORDS.iter().any(starts_item))
    };
    (0..tokens.len()).map(items_at).sum()
}

/// Checks that the crate's root and its public modules, except `internal`, stay within the limit.
pub(crate) fn too_many_items(sources: &[Source]) -> Vec<Finding> {
    let file = |name: &str| sources.iter().find(|it| it.path.strip_prefix(SRC) == Some(name));
    let root = file("lib.rs").expect("the crate has a root");
    let names =
        root.text.lines().filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';'));
    let modules = names.filter(|name| *name != "internal").map(|name| {
        file(&format!("{name}.rs")).or(file(&format!("{name}/mod.rs"))).expect("it has a file")
    });
    let count: usize = modules.chain([root]).map(count_items).sum();
    let what =
        format!("{count} public items; move some to `internal`, to keep at most {ITEMS_MAX}");
    Vec::from_iter((count > ITEMS_MAX).then(|| Finding::new(&root.path, 1, what)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_beyond_the_limit_is_reported_unless_it_is_internal() {
        let check = |names: usize| {
            let root = "pub mod a;\npub mod internal;\npub use b::C;\n";
            let names = "X, ".repeat(names);
            let module = format!(
                "pub use b::{{{names}}};\npub struct D;\nimpl D {{\n    pub fn f() {{}}\n}}"
            );
            let files = [("lib", root), ("a", &module), ("internal", "pub use b::E;")];
            too_many_items(&files.map(|(name, text)| Source::new(&format!("{SRC}{name}.rs"), text)))
                .len()
        };
        assert_eq!([ITEMS_MAX - 2, ITEMS_MAX - 1].map(check), [0, 1]);
    }
}
