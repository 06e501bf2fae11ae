//! Storage and shard reach the operating system only through `corelog-io`.

use crate::finding::Finding;
use crate::source::{Source, starts_with_pattern};

/// Where storage may read a file's length: any number of times in a listed folder, and once in a
/// listed file. Files are preallocated, so their length is not the end of their data.
const PATHS_ALLOWED_TO_READ_FILE_LENGTH: &[&str] = &[
    "recover/",             // determines the logical end of the data, which is not known yet
    "consumers/file.rs",    // bounds the read of a table that has its own length and checksum
    "dir/quarantine.rs",    // compares a quarantined copy, which is not preallocated
    "journal/recovered.rs", // bounds the read of the journal, whose records show where it ends
    "partition/sealed.rs",  // the size of a sealed segment, for retention
    "resources/scheduler/file.rs", // only forwards the call for the other listed modules
    "dir/segment.rs",       // an existing file may be reused for a new segment if it is empty
    "segment/index/load.rs", // bounds the read of an index, which is only a hint
    "dir/manifest_copy.rs", // bounds the read of a record that has its own checksum
];

/// Calls that the simulator cannot intercept, as token patterns.
const DIRECT_OS_CALLS: &[&str] = &[
    "std : : fs",
    "std : : net",
    "std : : process",
    "thread : : sleep",
    "thread : : spawn",
    "Instant : : now",
    "SystemTime : : now",
];

/// Checks that storage and shard use none of [`DIRECT_OS_CALLS`] outside their tests.
pub(crate) fn direct_os_calls(source: &Source) -> Vec<Finding> {
    let checked_crates = ["crates/storage/src/", "crates/shard/src/"];
    if source.is_test() || !checked_crates.iter().any(|path| source.path.starts_with(path)) {
        return vec![];
    }
    let non_test_code = source.without_test_items();
    let tokens = non_test_code.tokens();
    let mut findings = Vec::new();
    for (i, token) in tokens.iter().enumerate() {
        for pattern in
            DIRECT_OS_CALLS.iter().filter(|pattern| starts_with_pattern(&tokens[i..], pattern))
        {
            let what =
                format!("{} bypasses corelog-io and the simulator", { pattern.replace(' ', "") });
            findings.push(Finding::new(
                &source.path,
                source.line_number_at(token.byte_position),
                what,
            ));
        }
    }
    findings
}

/// Checks that only the modules that own a partition's directory or a journal's file create,
/// rename, remove or sync directory entries.
pub(crate) fn dir_changes_outside_allowed_modules(source: &Source) -> Vec<Finding> {
    let file = source.path.strip_prefix("crates/storage/src/");
    if source.is_test()
        || file.is_none_or(|file| file.starts_with("dir/") || file == "journal/file.rs")
    {
        return vec![];
    }
    let calls = [
        "sync_dir",
        "create_dir",
        "remove_dir",
        "create_new : true",
        "disk . rename",
        "disk . remove",
        "disk ( ) . rename",
        "disk ( ) . remove",
    ];
    let non_test_code = source.without_test_items();
    let tokens = non_test_code.tokens();
    let changes = (0..tokens.len())
        .filter(|i| calls.iter().any(|call| starts_with_pattern(&tokens[*i..], call)));
    let what = "only PartitionDir may create, rename, remove or sync a name";
    changes
        .map(|i| Finding::new(&source.path, source.line_number_at(tokens[i].byte_position), what))
        .collect()
}

/// The files of the engine, the cluster and the broker that may change files without proof.
const PATHS_ALLOWED_TO_CHANGE_UNPROVEN_DIRS: &[&str] = &[
    "crates/engine/src/lifecycle/backup", // writes only to a backup's destination
    "crates/broker/src/private_dir.rs",   // creates the data directory itself
    "crates/broker/src/health/append_failures.rs", // opens files as a probe, and writes nothing
];

/// Checks that the data directory is changed only through `corelog::internal::proven`, which refuses a
/// directory that is not the one that was opened.
pub(crate) fn changes_without_proof(source: &Source) -> Vec<Finding> {
    let is_below = |paths: &[&str]| paths.iter().any(|path| source.path.starts_with(path));
    if source.is_test()
        || source.path.ends_with("_tests.rs")
        || !is_below(&["crates/engine/src/", "crates/cluster/src/", "crates/broker/src/"])
        || is_below(PATHS_ALLOWED_TO_CHANGE_UNPROVEN_DIRS)
    {
        return vec![];
    }
    let functions = "write copy rename hard_link symlink create_dir create_dir_all remove_file remove_dir remove_dir_all";
    let others = [
        "File : : create",
        "File : : create_new",
        "DirBuilder",
        ". write ( true )",
        ". append ( true )",
    ];
    let calls = functions.split(' ').map(|name| format!("fs : : {name}"));
    let calls = Vec::from_iter(calls.chain(others.map(str::to_owned)));
    let non_test_code = source.without_test_items();
    let tokens = non_test_code.tokens();
    let changes = (0..tokens.len())
        .filter(|i| calls.iter().any(|call| starts_with_pattern(&tokens[*i..], call)));
    let what = "change files through corelog::internal::proven or durable";
    changes
        .map(|i| Finding::new(&source.path, source.line_number_at(tokens[i].byte_position), what))
        .collect()
}

/// Checks that recovery's survey phase never writes, and that its planning phase does no I/O.
pub(crate) fn forbidden_io_in_recovery_phases(source: &Source) -> Vec<Finding> {
    let forbidden: &[&str] = match source.path.strip_prefix("crates/storage/src/recover/") {
        Some(file) if file.starts_with("plan/") => &["async", "Platform"],
        Some(file) if file.starts_with("survey/") => &[
            "write_at",
            "set_len",
            "allocate",
            "sync",
            "create",
            "recreate",
            "touch",
            "create_marker_file",
            "write_atomically",
            "rename",
            "remove",
            "commit_manifest",
            "advance_durable_mark",
            "rewrite_manifest",
            "StepExecutor",
            "PartitionDir",
        ],
        _ => return vec![],
    };
    let non_test_code = source.without_test_items();
    let found = non_test_code.tokens().into_iter().filter(|token| forbidden.contains(&token.text));
    found
        .map(|token| {
            Finding::new(
                &source.path,
                source.line_number_at(token.byte_position),
                "this belongs to recovery's executor",
            )
        })
        .collect()
}

/// Checks that storage reads file lengths only in [`PATHS_ALLOWED_TO_READ_FILE_LENGTH`].
pub(crate) fn disallowed_file_length_reads(source: &Source) -> Vec<Finding> {
    let path = source.path.as_str();
    let Some(file) = path.strip_prefix("crates/storage/src/") else { return vec![] };
    let in_folder = |reader: &&str| reader.ends_with('/') && file.starts_with(reader);
    if source.is_test() || PATHS_ALLOWED_TO_READ_FILE_LENGTH.iter().any(in_folder) {
        return vec![];
    }
    let allowed = usize::from(PATHS_ALLOWED_TO_READ_FILE_LENGTH.contains(&file));
    let non_test_code = source.without_test_items();
    let tokens = non_test_code.tokens();
    let length_reads = tokens.iter().enumerate().filter(|(i, token)| {
        starts_with_pattern(&tokens[*i..], ". len ( ) . await") || token.text == "metadata"
    });
    let what = "a file's length is not the end of its data; see PATHS_ALLOWED_TO_READ_FILE_LENGTH";
    length_reads
        .skip(allowed)
        .map(|(_, token)| Finding::new(path, source.line_number_at(token.byte_position), what))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    #[test]
    fn a_direct_os_call_in_storage_or_shard_is_reported() {
        let text = "use std::fs;\nfn f() { std::time::Instant::now(); }\n\
            #[cfg(test)]\nmod tests { use std::fs; }\n";
        let check = |path| line_numbers(&direct_os_calls(&Source::new(path, text)));
        assert_eq!(check("crates/storage/src/a.rs"), [1, 2]);
        assert_eq!(check("crates/shard/src/a/b.rs"), [1, 2]);
        assert!(check("crates/engine/src/a.rs").is_empty());
        assert!(check("crates/storage/tests/storage/a.rs").is_empty());
    }

    #[test]
    fn file_system_changes_in_modules_that_may_not_make_them_are_reported() {
        let text = "async fn f() {\ndisk.remove(p).await;\nx.disk().sync_dir(p).await;\ndir.sync().await; }";
        let source = |file| Source::new(&format!("crates/storage/src/{file}"), text);
        assert_eq!(
            line_numbers(&dir_changes_outside_allowed_modules(&source("partition/a.rs"))),
            [2, 3]
        );
        assert!(dir_changes_outside_allowed_modules(&source("dir/a.rs")).is_empty());
        assert_eq!(
            line_numbers(&forbidden_io_in_recovery_phases(&source("recover/plan/a.rs"))),
            [1]
        );
        assert_eq!(
            line_numbers(&forbidden_io_in_recovery_phases(&source("recover/survey/a.rs"))),
            [2, 4]
        );
        assert!(forbidden_io_in_recovery_phases(&source("recover/execute/a.rs")).is_empty());
    }

    #[test]
    fn a_change_without_proof_is_reported() {
        let text =
            "fs::rename(a, b);\nproven::rename(a, b);\nfs::read(a);\nFile::options().write(true);";
        let check = |path| line_numbers(&changes_without_proof(&Source::new(path, text)));
        assert_eq!(check("crates/cluster/src/a.rs"), [1, 4]);
        assert!(check("crates/engine/src/lifecycle/backup.rs").is_empty());
    }

    #[test]
    fn reading_a_files_length_outside_the_allowlisted_modules_is_reported() {
        let length_read = "async fn end(f: &F) { f\n.len()\n.await }\n";
        let check = |path: &str, text: &str| {
            disallowed_file_length_reads(&Source::new(&format!("crates/storage/{path}"), text))
                .len()
        };
        assert_eq!(check("src/recover/scan.rs", &length_read.repeat(3)), 0);
        assert_eq!(check("src/dir/segment.rs", length_read), 0);
        assert_eq!(check("src/dir/segment.rs", &length_read.repeat(3)), 2);
        assert_eq!(check("src/appender.rs", length_read), 1);
        assert_eq!(check("src/read.rs", "fn f() { x.metadata()?.len() }"), 1);
        assert_eq!(check("tests/a.rs", length_read), 0);
        assert_eq!(check("src/read.rs", "fn f() { vec.len() }"), 0);
    }
}
