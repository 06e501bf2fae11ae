//! Checks the repository against its architecture rules: `cargo test -p corelog-tidy`.
//!
//! Each rule is a pure function of a path and a text, with a unit test that feeds it a bad example.
//! The tests below apply the rules to the tree. To change a rule, edit the list at the top of its
//! module. This package depends on none of our crates, so it runs even when they do not compile.
#![cfg(test)]

mod build_time;
mod cargo_manifest;
mod file_hygiene;
mod finding;
mod io_isolation;
mod known_failures;
mod layers;
mod markdown;
mod public_items;
mod repository;
mod shared_locks;
mod source;
mod stored_names;
mod test_conventions;
mod unsafe_list;

use finding::{Finding, assert_no_findings};
use repository::{REPOSITORY, exists};
use source::Source;

fn check_every_source(rule: impl Fn(&Source) -> Vec<Finding>) {
    assert_no_findings(REPOSITORY.sources.iter().flat_map(rule));
}

fn document_text(path: &str) -> &'static str {
    REPOSITORY.document(path).unwrap_or_else(|| panic!("{path} is missing"))
}

#[test]
fn repository_sources_and_documents_are_loaded() {
    let has = |path: &str| REPOSITORY.sources.iter().any(|source| source.path == path);
    assert!(has("crates/tidy/src/lib.rs") && has("crates/io/src/disk.rs"));
    assert!(REPOSITORY.document("crates/format/Cargo.toml").is_some());
    assert!(REPOSITORY.document(".ci/run").is_some() && REPOSITORY.document("README.md").is_some());
}

#[test]
fn manifests_declare_only_allowed_dependencies() {
    let manifests = REPOSITORY.documents_with_path_suffix("Cargo.toml");
    assert_no_findings(
        manifests.flat_map(|file| cargo_manifest::forbidden_dependencies(&file.path, &file.text)),
    );
}

#[test]
fn linux_only_dependencies_are_declared_only_for_linux() {
    let manifests = REPOSITORY.documents_with_path_suffix("Cargo.toml");
    assert_no_findings(
        manifests.flat_map(|file| {
            cargo_manifest::unconditional_linux_dependencies(&file.path, &file.text)
        }),
    );
}

#[test]
fn workspace_crates_inherit_the_workspace_lints() {
    let manifests = REPOSITORY.documents_with_path_suffix("Cargo.toml");
    assert_no_findings(
        manifests.flat_map(|file| cargo_manifest::missing_workspace_lints(&file.path, &file.text)),
    );
}

#[test]
fn modules_import_only_from_lower_layers() {
    assert_no_findings(
        layers::LAYERED_CRATES
            .iter()
            .flat_map(|(src, order)| layers::layering_violations(src, order, &REPOSITORY.sources)),
    );
}

#[test]
fn the_engine_exports_few_items() {
    assert_no_findings(public_items::too_many_items(&REPOSITORY.sources));
}

#[test]
fn storage_and_shard_make_no_direct_os_calls() {
    check_every_source(io_isolation::direct_os_calls);
}

#[test]
fn locks_that_shards_share_are_counted() {
    check_every_source(shared_locks::uncounted_locks);
}

#[test]
fn code_that_every_embedder_compiles_is_not_multiplied() {
    check_every_source(build_time::code_compiled_many_times);
}

#[test]
fn only_designated_modules_modify_partition_files() {
    check_every_source(io_isolation::dir_changes_outside_allowed_modules);
    check_every_source(io_isolation::changes_without_proof);
    check_every_source(io_isolation::forbidden_io_in_recovery_phases);
}

#[test]
fn only_allowlisted_storage_modules_query_file_lengths() {
    check_every_source(io_isolation::disallowed_file_length_reads);
}

#[test]
fn only_the_format_spells_the_names_of_a_data_directory() {
    let names = stored_names::defined_names(&REPOSITORY.sources);
    assert!(names.contains(&"catalog.redb"), "{names:?}");
    check_every_source(|source| stored_names::spelled_names(source, &names));
}

#[test]
fn unsafe_code_is_documented() {
    assert_no_findings(unsafe_list::mismatches_with_documented_list(
        &REPOSITORY.sources,
        document_text("crates/UNSAFE.md"),
    ));
}

#[test]
fn crates_that_need_no_unsafe_code_forbid_it() {
    check_every_source(unsafe_list::missing_forbid_attribute);
}

#[test]
fn source_files_start_with_a_module_doc_comment() {
    check_every_source(file_hygiene::missing_module_doc_comment);
}

#[test]
fn no_test_is_ignored() {
    check_every_source(file_hygiene::ignored_tests);
}

#[test]
fn tests_sleep_only_in_listed_files() {
    assert_no_findings(test_conventions::unexpected_sleeps(
        &REPOSITORY.sources,
        test_conventions::ALLOWED_SLEEP_COUNTS_BY_FILE,
    ));
}

#[test]
fn tests_start_the_broker_only_through_the_launcher() {
    check_every_source(test_conventions::broker_starts_outside_launcher);
}

#[test]
fn no_file_contains_a_machine_specific_path_or_a_package_registry_host() {
    check_every_source(|source| file_hygiene::machine_paths_and_hosts(&source.path, &source.text));
    assert_no_findings(
        REPOSITORY
            .documents
            .iter()
            .flat_map(|file| file_hygiene::machine_paths_and_hosts(&file.path, &file.text)),
    );
}

#[test]
fn markdown_links_resolve() {
    let texts = |path: &str| REPOSITORY.document(path).map(String::from);
    let pages = REPOSITORY.documents_with_path_suffix(".md");
    assert_no_findings(
        pages.flat_map(|file| markdown::broken_links(&file.path, &file.text, &exists, &texts)),
    );
}

#[test]
fn the_index_of_scripts_is_complete() {
    let (_, index) = document_text("docs/contributing.md").split_once("\n## Scripts\n").unwrap();
    let mut listed = markdown::code_spans(index);
    listed.retain(|name| name.ends_with(".sh"));
    listed.sort();
    let scripts = REPOSITORY.documents_with_path_suffix(".sh");
    let names = scripts.filter_map(|file| file.path.strip_prefix("scripts/"));
    let mut present = Vec::from_iter(names.filter(|name| !name.contains('/')));
    present.sort_unstable();
    assert_eq!(listed, present);
}

#[test]
fn every_test_listed_on_the_known_failures_page_exists() {
    assert_no_findings(known_failures::missing_tests(
        document_text(known_failures::KNOWN_FAILURES_PAGE),
        &REPOSITORY.sources,
    ));
}
