//! Checks the repository against its architecture rules: `cargo test -p corelog-tidy`.
//!
//! Each rule is a pure function of a path and a text, with a unit test that feeds it a bad example.
//! The tests below apply the rules to the tree. To change a rule, edit the list at the top of its
//! module. This package depends on none of our crates, so it runs even when they do not compile.
#![cfg(test)]

mod failures;
mod finding;
mod hygiene;
mod isolation;
mod layers;
mod manifest;
mod markdown;
mod source;
mod tree;
mod unsafe_list;
mod waiting;

use finding::{Finding, none};
use source::Source;
use tree::{TREE, exists};

fn every_source(rule: impl Fn(&Source) -> Vec<Finding>) {
    none(TREE.sources.iter().flat_map(rule));
}

fn document(path: &str) -> &'static str {
    TREE.document(path).unwrap_or_else(|| panic!("{path} is missing"))
}

#[test]
fn the_tree_is_loaded() {
    let has = |path: &str| TREE.sources.iter().any(|source| source.path == path);
    assert!(has("crates/tidy/src/lib.rs") && has("crates/io/src/disk.rs"));
    assert!(TREE.document("crates/format/Cargo.toml").is_some());
    assert!(TREE.document(".ci/run").is_some() && TREE.document("README.md").is_some());
}

#[test]
fn manifests_declare_only_allowed_dependencies() {
    let manifests = TREE.with_extension("Cargo.toml");
    none(manifests.flat_map(|file| manifest::dependencies(&file.path, &file.text)));
}

#[test]
fn members_inherit_the_workspace_lints() {
    let manifests = TREE.with_extension("Cargo.toml");
    none(manifests.flat_map(|file| manifest::lints(&file.path, &file.text)));
}

#[test]
fn folders_import_one_way() {
    none(layers::CRATES.iter().flat_map(|(src, order)| layers::check(src, order, &TREE.sources)));
}

#[test]
fn storage_and_shard_do_no_direct_io() {
    every_source(isolation::direct_io);
}

#[test]
fn only_their_owners_change_a_partitions_files() {
    every_source(isolation::name_changes);
    every_source(isolation::recovery_phases);
}

#[test]
fn the_length_of_a_file_is_asked_for_in_few_places() {
    every_source(isolation::file_lengths);
}

#[test]
fn unsafe_code_is_documented() {
    none(unsafe_list::list_matches(&TREE.sources, document("docs/unsafe.md")));
}

#[test]
fn crates_that_need_no_unsafe_code_forbid_it() {
    every_source(unsafe_list::forbidden);
}

#[test]
fn source_files_have_a_header() {
    every_source(hygiene::shape);
}

#[test]
fn no_test_is_ignored() {
    every_source(hygiene::ignored_tests);
}

#[test]
fn tests_sleep_only_where_it_is_listed() {
    none(waiting::sleeps(&TREE.sources, waiting::SLEEPS));
}

#[test]
fn tests_start_the_broker_in_one_way() {
    every_source(waiting::broker_starts);
}

#[test]
fn no_file_names_a_machine_path_or_a_registry_host() {
    every_source(|source| hygiene::places(&source.path, &source.text));
    none(TREE.documents.iter().flat_map(|file| hygiene::places(&file.path, &file.text)));
}

#[test]
fn markdown_links_resolve() {
    let texts = |path: &str| TREE.document(path).map(String::from);
    let pages = TREE.with_extension(".md");
    none(pages.flat_map(|file| markdown::links(&file.path, &file.text, &exists, &texts)));
}

#[test]
fn tests_named_for_known_failures_exist() {
    none(failures::missing_tests(document(failures::PAGE), &TREE.sources));
}
