//! Locks that shards share come from `corelog_io::counted`, so that the tests which count them on
//! the paths of appends and polls see a new one.

use crate::finding::Finding;
use crate::source::Source;

const CHECKED_CRATES: &[&str] = &["storage", "shard", "runtime", "engine", "broker"];

/// The files that may use other locks, below `crates/`. An entry may also be a folder.
const PATHS_ALLOWED_UNCOUNTED_LOCKS: &[&str] = &[
    // Each lock belongs to one shard, partition, client or thread.
    "storage/src/scratch.rs",
    "shard/src/transport/",
    "runtime/src/executor/starting_shard.rs",
    "runtime/src/glommio/watchdog.rs",
    "runtime/src/ring/io_threads.rs",
    "engine/src/api/overflow_queue.rs",
    "engine/src/catalog/model_lock.rs",
    "engine/src/groups/fast_path.rs",
    "engine/src/jobs/",
    "broker/src/scrape/traffic.rs",
    // Startup, catalog changes, logins, scrapes and background work.
    "engine/src/api/changes_in_flight.rs",
    "engine/src/api/engine_control.rs",
    "engine/src/api/hand_over/",
    "engine/src/api/scrubber.rs",
    "engine/src/api/shard_main.rs",
    "engine/src/data_dir/durable.rs",
    "engine/src/lifecycle/",
    "broker/src/clients.rs",
    "broker/src/credentials/authenticator.rs",
    "broker/src/scrape/disks.rs",
    "broker/src/scrape/histogram.rs",
    "broker/src/scrape/http.rs",
    "broker/src/users/store.rs",
    // Failures.
    "engine/src/observe/panics.rs",
    "broker/src/health/append_failures.rs",
    "broker/src/health/mod.rs",
    "broker/src/shared_state.rs",
    // The first use of a consumer's name on a shard.
    "broker/src/health/consumer_names.rs",
    // One in 64 requests of a connection whose partition is on another shard.
    "broker/src/net/migration.rs",
    // Declares no lock.
    "broker/src/sync.rs",
];

/// Checks that `Mutex` and `RwLock` name only the counted types.
pub(crate) fn uncounted_locks(source: &Source) -> Vec<Finding> {
    let Some(path) = source.path.strip_prefix("crates/") else { return vec![] };
    if source.is_test()
        || path.split_once("/src/").is_none_or(|(name, _)| !CHECKED_CRATES.contains(&name))
        || PATHS_ALLOWED_UNCOUNTED_LOCKS.iter().any(|allowed| path.starts_with(allowed))
    {
        return vec![];
    }
    let non_test_code = source.without_test_items();
    let tokens = non_test_code.tokens();
    let mut findings = Vec::new();
    for statement in tokens.split(|token| token.text == ";") {
        let has = |word| statement.iter().any(|token| token.text == word);
        for (at, token) in statement.iter().enumerate() {
            let is_path = at >= 2 && statement[at - 2..at].iter().all(|it| it.text == ":");
            let is_imported = statement[..at].iter().any(|it| it.text == "use")
                && !statement[..at].iter().any(|it| it.text == "fn");
            if matches!(token.text, "Mutex" | "RwLock")
                && (is_path || is_imported)
                && !has("counted")
            {
                let what = "use corelog_io::counted, or see PATHS_ALLOWED_UNCOUNTED_LOCKS";
                let line = source.line_number_at(token.byte_position);
                findings.push(Finding::new(&source.path, line, what));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    #[test]
    fn a_lock_that_is_not_counted_is_reported() {
        let text = "use std::sync::{Arc, Mutex};\nuse corelog_io::counted::RwLock;\n\
            struct A(RwLock<u8>);\nstruct B(parking_lot::RwLock<u8>);\n\
            #[cfg(test)]\nmod tests { use std::sync::Mutex; }\n";
        let check = |path| line_numbers(&uncounted_locks(&Source::new(path, text)));
        assert_eq!(check("crates/storage/src/a.rs"), [1, 4]);
        assert!(check("crates/engine/src/lifecycle/a.rs").is_empty());
        assert!(check("crates/engine/tests/real/a.rs").is_empty());
    }
}
