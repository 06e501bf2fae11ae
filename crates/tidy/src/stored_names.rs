//! Only `corelog-format` spells the names of a data directory.

use crate::finding::Finding;
use crate::source::{Source, Token};

/// The folder whose string constants are the names.
const NAMES_MODULE: &str = "crates/format/src/names/";

/// The product's code, apart from the format. The harnesses spell names themselves, so that they
/// check the format independently.
const CHECKED_FOLDERS: &[&str] = &[
    "benches/src/",
    "crates/broker/src/",
    "crates/cluster/src/",
    "crates/dump/src/",
    "crates/engine/src/",
    "crates/shard/src/",
    "crates/storage/src/",
];

/// Files in which the same words mean something else.
const EXEMPT_FILES: &[&str] = &[
    "benches/src/machine/cpu.rs",             // paths in sysfs
    "benches/src/work_dir/abandoned_dirs.rs", // the benchmark's own directories
];

/// The methods whose argument is a name.
const PATH_METHODS: &[&str] = &["ends_with", "join", "path", "with_file_name"];

/// Returns the names, and the suffixes with their leading dot, that the format defines.
pub(crate) fn defined_names(sources: &[Source]) -> Vec<&str> {
    let module = sources.iter().filter(|source| source.path.starts_with(NAMES_MODULE));
    let lines = module.flat_map(|source| source.text.lines());
    lines.filter_map(|line| line.split_once(": &str = \"")?.1.strip_suffix("\";")).collect()
}

/// Checks that no string literal of the product spells one of `names`. A name that is an ordinary
/// word, such as `journal`, counts only where it is used as a path.
pub(crate) fn spelled_names(source: &Source, names: &[&str]) -> Vec<Finding> {
    let path = source.path.as_str();
    let is_checked = CHECKED_FOLDERS.iter().any(|folder| path.starts_with(folder));
    if !is_checked
        || source.is_test()
        || path.ends_with("_tests.rs")
        || EXEMPT_FILES.contains(&path)
    {
        return vec![];
    }
    let product = source.without_test_items();
    let tokens = product.tokens();
    let quotes = Vec::from_iter((0..tokens.len()).filter(|i| tokens[*i].text == "\""));
    let mut findings = Vec::new();
    for &[open, close] in quotes.as_chunks::<2>().0 {
        let literal = &source.text[tokens[open].byte_position + 1..tokens[close].byte_position];
        // Messages may mention files, and a leading slash begins a system path or a JSON pointer.
        if literal.contains(' ') || literal.starts_with('/') {
            continue;
        }
        let method = called_method(&tokens[..open]);
        let is_path = literal.contains('/') || method.is_some_and(|it| PATH_METHODS.contains(&it));
        let is_spelled = |name: &&&str| match name.strip_prefix('.') {
            Some(extension) if method == Some("with_extension") => literal == extension,
            Some(_) => literal.ends_with(**name) || name.ends_with('-') && literal.contains(**name),
            None => {
                let is_word = name.chars().all(|it| it.is_ascii_lowercase() || it == '_');
                (is_path || !is_word) && literal.split('/').any(|part| part == **name)
            }
        };
        if let Some(name) = names.iter().find(is_spelled) {
            let line = source.line_number_at(tokens[open].byte_position);
            findings.push(Finding::new(
                path,
                line,
                format!("take `{name}` from corelog_format::names"),
            ));
        }
    }
    findings
}

/// The function whose argument list is opened by the last of `before`.
fn called_method<'a>(before: &[Token<'a>]) -> Option<&'a str> {
    match before {
        [.., method, parenthesis] if parenthesis.text == "(" => Some(method.text),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    #[test]
    fn a_name_of_the_data_directory_outside_the_format_is_reported() {
        let module = "pub const A: &str = \"catalog.redb\";\nconst B: &str = \"journal\";\n\
                      const C: &str = \".log\";\n";
        let sources = [Source::new("crates/format/src/names/a.rs", module)];
        let names = defined_names(&sources);
        let text = r#"const A: &str = "catalog.redb";
            fn f() { dir.join("journal"); }
            fn f() { format!("journal/{shard}"); }
            fn f() { format!("{offset}.log"); }
            fn f() { path.with_extension("log"); }
            fn f() { json!({"journal": '/', "log": "catalog.redb is damaged"}); } // "catalog.redb"
            #[cfg(test)]
            mod tests { const A: &str = "catalog.redb"; }"#;
        let check = |path| line_numbers(&spelled_names(&Source::new(path, text), &names));
        assert_eq!(check("crates/engine/src/a.rs"), [1, 2, 3, 4, 5]);
        assert!(check("crates/engine/tests/a.rs").is_empty());
        assert!(check("crates/format/src/a.rs").is_empty());
    }
}
