//! Compares the names of a data directory with the tree in `docs/format.md`, in both directions.

use std::fs;
use std::path::Path;

use corelog_format::JournalTear;
use corelog_format::names::{self, DataDirEntry, Entry, Sibling};

/// Replaces each `{placeholder}` with an example.
fn example_of(pattern: &str) -> String {
    let mut parts = pattern.split(['{', '}']);
    let mut name = parts.next().unwrap().to_owned();
    while let (Some(placeholder), Some(text)) = (parts.next(), parts.next()) {
        name += match placeholder {
            "credentials" => "users",
            "file" => "manifest",
            "marker" => "consumer_offsets.partial",
            "copy" => "00000000000000000007.altered",
            "next offset" => "00000000000000000009",
            _ if placeholder.ends_with("offset") => "00000000000000000007",
            "last generation" => "00000000000000000007",
            _ => "7",
        };
        name += text;
    }
    name
}

/// An example of each path in the documented tree, and of its parents.
fn documented_paths() -> Vec<String> {
    let document = fs::read_to_string("../../docs/format.md").unwrap();
    let (_, section) = document.split_once("\n## Files\n").unwrap();
    let lines = section.lines().skip_while(|line| *line != "```text").skip(1);
    let mut paths = Vec::new();
    let mut parents = Vec::new();
    for line in lines.take_while(|line| *line != "```") {
        parents.truncate((line.len() - line.trim_start().len()) / 4);
        let parent: String = parents.last().cloned().unwrap_or_default();
        let patterns = line.trim_start().split("  ").next().unwrap().split(", ");
        let examples = Vec::from_iter(patterns.map(|it| parent.clone() + &example_of(it)));
        parents.extend(examples.last().cloned());
        let ancestors = examples.iter().flat_map(|path| Path::new(path).ancestors());
        paths.extend(ancestors.map(|it| it.to_str().unwrap().trim_end_matches('/').to_owned()));
    }
    paths.retain(|path| !path.is_empty());
    paths
}

/// The lines of the module `names`.
fn source_lines() -> Vec<String> {
    let files = fs::read_dir("src/names").unwrap();
    let text = String::from_iter(files.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()));
    text.lines().map(str::to_owned).collect()
}

#[test]
fn every_documented_path_is_classified() {
    let mut paths = documented_paths();
    assert!(paths.len() > 80, "{paths:?}");
    paths.retain(|path| Entry::classify(Path::new(path)).is_none());
    assert!(paths.is_empty(), "corelog_format::names does not know {paths:?}");
}

#[test]
fn every_name_in_the_code_is_documented() {
    let paths = documented_paths();
    let lines = source_lines();
    let constants =
        lines.iter().filter_map(|it| it.split_once(": &str = \"")?.1.strip_suffix("\";"));
    let mut names = Vec::from_iter(constants);
    assert!(names.len() > 60, "{names:?}");
    // The inspector writes this marker beside its exports, and never into a data directory.
    names.retain(|name| *name != names::EXPORT_SUFFIX);
    let is_documented = |name: &str| {
        let mut documented = paths.iter().map(|path| path.rsplit('/').next().unwrap());
        documented.any(|it| it == name || name.starts_with('.') && it.contains(name))
    };
    names.retain(|name| !is_documented(name));
    assert!(names.is_empty(), "docs/format.md does not list {names:?}");
}

#[test]
fn every_kind_of_entry_is_documented() {
    let entries = documented_paths().into_iter().filter_map(|it| Entry::classify(Path::new(&it)));
    // For example, `PartitionDir(Segment(7))` shows `Entry::PartitionDir` and
    // `PartitionDirEntry::Segment`.
    let mut documented = Vec::new();
    for entry in entries.map(|entry| format!("{entry:?}")) {
        let mut words = entry.split(['(', ')']);
        let outer = words.next().unwrap();
        documented.push(format!("Entry::{outer}"));
        documented.extend(words.next().map(|inner| format!("{outer}Entry::{inner}")));
    }
    let mut variants = Vec::new();
    let mut current = None;
    for line in &source_lines() {
        if let Some(name) = line.strip_prefix("pub enum ").and_then(|it| it.strip_suffix("Entry {"))
        {
            current = Some(name.to_owned());
        } else if line == "}" {
            current = None;
        } else if let (Some(name), false) = (&current, line.contains("///")) {
            let variant = line.trim().split(['(', ',']).next().unwrap();
            variants.push(format!("{name}Entry::{variant}"));
        }
    }
    assert!(variants.len() > 70, "{variants:?}");
    variants.retain(|it| {
        !it.ends_with("::Unknown") && !it.ends_with("::Reserved") && !documented.contains(it)
    });
    assert!(variants.is_empty(), "docs/format.md has no example of {variants:?}");
}

#[test]
fn the_functions_spell_documented_names() {
    let text = |path: std::path::PathBuf| path.into_os_string().into_string().unwrap();
    let partition = names::partition_dir(7, 7, 7);
    let sibling = |kind: Sibling| text(kind.paths(Path::new(&partition), 7).next().unwrap());
    let catalog = Path::new(names::CATALOG_FILE);
    let quarantined = [
        names::accepted_tail_name(9, 7),
        names::truncated_tail_stem(7, 7) + ".7",
        names::unproven_batches_name(7, 7, 7),
        names::kept_segment_name(7, 7),
        names::stale_batches_name(7, 7, 7),
        names::unreplayed_batches_name(7, 7, 7, None),
        names::unreplayed_batches_name(7, 7, 7, Some(JournalTear { offset: 9, salt: 7 })),
    ];
    let others = [
        text(names::temporary_path(catalog)),
        text(names::catalog_reserve_path(catalog)),
        text(names::old_copy_paths(catalog).nth(6).unwrap()),
        names::replacement_name(names::USERS_FILE),
        names::damaged_copy_name(names::USERS_FILE),
        names::replaced_copy_name(names::USERS_FILE),
        format!("trash/{}", names::trash_entry_name(7, 7, 7, 7)),
        format!("cluster/forks/{}", names::fork_marker_name(7, 7, 7)),
        format!("cluster/shortened/{}", names::shortened_marker_name(7, 7)),
        format!("journal/quarantine/{}", names::quarantined_journal_name(7, 7)),
        text(names::staging_path(Path::new(&partition))),
        sibling(Sibling::Kept),
        sibling(Sibling::Deleted),
        sibling(Sibling::Successor),
    ];
    let documented = documented_paths();
    for path in quarantined.map(|it| format!("{partition}/quarantine/{it}")).iter().chain(&others) {
        assert!(documented.contains(path), "{path}");
    }
}

#[test]
fn similar_and_misplaced_names_are_not_classified() {
    let partition = names::partition_dir(1, 2, 3);
    let in_partition = [
        "LOCK",
        "7.log",
        "manifest/manifest",
        "x.fork",
        "offsets/others",
        "quarantine/manifest",
        "quarantine/7.altered",
        "quarantine/notes.1",
    ];
    let others = [
        "",
        "manifest",
        "catalog.redb.old-",
        "notes.new",
        "streams/01",
        "streams/+1",
        "streams/1/partitions",
        "streams/1/topics/2/manifest",
        "trash/1-2-3",
        "journal/01.journal",
        "journal/quarantine/1.journal",
        "cluster/forks/1-2",
        "cluster/log/manifest",
    ];
    let paths = in_partition.map(|name| format!("{partition}/{name}"));
    for path in paths.iter().map(String::as_str).chain(others) {
        assert_eq!(Entry::classify(Path::new(path)), None, "{path}");
    }
    for name in ["catalog.next", "tier-owner.unconfirmed", "MOVE-INCOMPLETE"] {
        assert_eq!(DataDirEntry::classify(name), DataDirEntry::Reserved);
    }
}
