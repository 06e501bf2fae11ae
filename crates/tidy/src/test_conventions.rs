//! Tests wait with `corelog_testkit::wait` and start the broker through one launcher.

use crate::finding::Finding;
use crate::source::{Source, Token, starts_with_pattern};

/// The test files that may pause in real time, each with its number of pauses and the reason.
pub(crate) const ALLOWED_SLEEP_COUNTS_BY_FILE: &[(&str, usize, &str)] = &[
    ("crates/testkit/src/wait.rs", 1, "the pause between two observations"),
    // These test timers or idle time.
    ("crates/runtime/src/glommio/interrupt.rs", 1, "the executor must be parked on a timer"),
    ("crates/runtime/src/ring/tests/mod.rs", 1, "the time limit of an async test"),
    ("crates/runtime/src/ring/tests/timers.rs", 11, "tests of timers"),
    ("crates/runtime/src/tests/timers.rs", 4, "tests of timers"),
    ("crates/engine/tests/real/busy_shard.rs", 1, "a due timer shows a turn of the executor"),
    ("crates/engine/tests/system/idle.rs", 1, "counts what happens in an idle interval"),
    ("crates/tier/tests/tier/procedures/outages.rs", 1, "a grace period passes with no engine"),
    ("crates/broker/interop/tests/scene/mod.rs", 5, "measures pauses that the SDK's timers set"),
    ("crates/broker/interop/tests/upgrade.rs", 2, "a paced client, and a node's downtime"),
    // These simulate a slow client, device or link.
    ("benches/src/phases/tests.rs", 1, "a log that stalls"),
    (
        "crates/broker/tests/broker/journal.rs",
        1,
        "a paced client, whose rate the journal reacts to",
    ),
    ("crates/broker/tests/broker/memory.rs", 1, "a client that trickles a frame"),
    ("crates/broker/tests/system/full_disk.rs", 1, "a paced client: a burst bypasses the journal"),
    ("crates/broker/tests/system/cluster/links.rs", 1, "the delay and bandwidth of a link"),
    ("crates/crash/tests/system/hostile/running.rs", 1, "a write that is held for a while"),
    ("crates/runtime/src/fs/file_threads/tests.rs", 1, "jobs that take a little time"),
    ("crates/engine/tests/real/statistics.rs", 1, "a caller below the sampling rate"),
    ("crates/tier/tests/tier/procedures/fault_injection.rs", 1, "a slow object store"),
    // No assertion in these depends on the length of the pause.
    ("crates/broker/tests/broker/tier.rs", 2, "selects the step that a kill interrupts"),
    ("crates/broker/tests/system/matrix/trial.rs", 1, "a damaged node runs for many grace periods"),
    ("crates/engine/tests/bounds.rs", 1, "samples the number of descriptors"),
];

/// Calls that pause in real time, as token patterns. A timeout of less than a second is a pause too.
const SLEEP_CALL_PATTERNS: &[&str] = &[
    "sleep (",
    "sleep_until (",
    "park_timeout (",
    "Timer : : new (",
    "Delay : : new (",
    "recv_timeout ( Duration : : from_millis",
    "recv_timeout ( Duration : : from_micros",
];

/// The tests of these crates run on the simulator, where only `thread::sleep` takes real time.
const CRATES_TESTED_IN_VIRTUAL_TIME: &[&str] =
    &["crates/io/", "crates/shard/", "crates/sim/", "crates/storage/"];

/// The only file that may name the broker's executable.
const BROKER_LAUNCHER_PATH: &str = "crates/broker/tests/support/launch.rs";

/// Checks that each test file contains exactly as many pauses as `allowed` lists for it.
pub(crate) fn unexpected_sleeps(
    sources: &[Source],
    allowed: &[(&str, usize, &str)],
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources.iter().filter(|source| allowed.iter().all(|it| it.0 != source.path)) {
        let what = format!("a test sleeps; use corelog_testkit::wait::until, or see {}", file!());
        findings.extend(
            lines_with_test_sleeps(source)
                .iter()
                .map(|line| Finding::new(&source.path, *line, &what)),
        );
    }
    for (path, count, _) in allowed {
        let source = sources.iter().find(|source| source.path == *path);
        let lines = source.map(lines_with_test_sleeps).unwrap_or_default();
        if lines.len() != *count {
            let what = format!("{} allows {count} sleep(s), found on lines {lines:?}", file!());
            findings.push(Finding::new(path, 1, what));
        }
    }
    findings
}

/// The lines on which the test code of `source` pauses.
fn lines_with_test_sleeps(source: &Source) -> Vec<usize> {
    let first_word = |pattern: &&'static str| pattern.split(' ').next().unwrap_or(pattern);
    if !SLEEP_CALL_PATTERNS
        .iter()
        .map(first_word)
        .any(|word| source.code_without_comments_or_literals.contains(word))
    {
        return vec![];
    }
    let path = &source.path;
    let is_all_test = path.contains("/tests/")
        || path.ends_with("/tests.rs")
        || path.starts_with("crates/testkit/");
    let tokens = source.tokens();
    let non_test_code = source.without_test_items();
    let is_test = |token: &Token<'_>| {
        is_all_test
            || non_test_code.code_without_comments_or_literals.as_bytes()[token.byte_position]
                == b' '
    };
    let is_simulated = CRATES_TESTED_IN_VIRTUAL_TIME.iter().any(|folder| path.starts_with(folder));
    let is_pause = |i: &usize| {
        let rest = &tokens[*i..];
        if is_simulated {
            return starts_with_pattern(rest, "thread : : sleep") || imports_sleep(rest);
        }
        let is_definition = *i > 0 && tokens[i - 1].text == "fn";
        !is_definition
            && SLEEP_CALL_PATTERNS.iter().any(|pattern| starts_with_pattern(rest, pattern))
    };
    let found = (0..tokens.len()).filter(is_pause).map(|i| tokens[i]).filter(is_test);
    found.map(|token| source.line_number_at(token.byte_position)).collect()
}

/// Whether the tokens begin with `thread::{..}` and that group has `sleep`.
fn imports_sleep(tokens: &[Token<'_>]) -> bool {
    let mut group = tokens.iter().take_while(|token| token.text != "}");
    starts_with_pattern(tokens, "thread : : {") && group.any(|token| token.text == "sleep")
}

/// Checks that only [`BROKER_LAUNCHER_PATH`] names the broker's executable, and only once.
pub(crate) fn broker_starts_outside_launcher(source: &Source) -> Vec<Finding> {
    // The string is split so that this file does not match it.
    let uses = source.text.match_indices(concat!("CARGO_BIN_EXE_", "corelog-broker"));
    let what = format!("start the broker through {BROKER_LAUNCHER_PATH}");
    let others = uses.skip(usize::from(source.path == BROKER_LAUNCHER_PATH));
    others.map(|(at, _)| Finding::new(&source.path, source.line_number_at(at), &what)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::line_numbers;

    fn reported_lines(path: &str, text: &str) -> Vec<usize> {
        line_numbers(&unexpected_sleeps(&[Source::new(path, text)], &[]))
    }

    #[test]
    fn a_real_time_sleep_in_test_code_is_reported() {
        for pause in [
            "std::thread::sleep(d);",
            "sleep(d);",
            "tokio::time::sleep(d).await;",
            "platform.clock().sleep(d).await;",
            "Timer::new(d).await;",
            "done.recv_timeout(Duration::from_millis(5));",
        ] {
            let text = format!("fn f() {{ {pause} }}\n#[cfg(test)]\nmod tests {{ {pause} }}");
            for path in ["crates/a/tests/b.rs", "crates/a/src/tests.rs", "crates/testkit/src/a.rs"]
            {
                assert_eq!(reported_lines(path, &text), [1, 3], "{pause} in {path}");
            }
            assert_eq!(reported_lines("crates/a/src/b.rs", &text), [3], "{pause}");
        }
        let harmless = "// sleep(d)\nfn sleep(d: D) { f(\"sleep(1)\"); done.recv_timeout(LIMIT); }";
        assert!(reported_lines("crates/a/tests/b.rs", harmless).is_empty());
    }

    #[test]
    fn sleeping_in_virtual_time_is_allowed() {
        let text = "sim.clock().sleep(d).await; sleep(&sim, d).await;\nthread::sleep(d);\n\
            use std::thread::{self, sleep};";
        assert_eq!(reported_lines("crates/storage/tests/a.rs", text), [2, 3]);
    }

    #[test]
    fn a_file_with_more_or_fewer_sleeps_than_its_allowlist_entry_is_reported() {
        let sources = [Source::new("a/tests/b.rs", "sleep(d); sleep(d);")];
        let findings =
            |path, count| unexpected_sleeps(&sources, &[(path, count, "a reason")]).len();
        assert_eq!([1, 2, 3].map(|count| findings("a/tests/b.rs", count)), [1, 0, 1]);
        assert_eq!(findings("a/tests/gone.rs", 1), 3);
    }

    #[test]
    fn starting_the_broker_outside_the_launcher_is_reported() {
        let text = concat!("env!(\"CARGO_BIN_EXE_", "corelog-broker\")\n").repeat(2);
        assert_eq!(
            line_numbers(&broker_starts_outside_launcher(&Source::new(
                BROKER_LAUNCHER_PATH,
                &text
            ))),
            [2]
        );
        assert_eq!(
            line_numbers(&broker_starts_outside_launcher(&Source::new(
                "crates/broker/tests/a.rs",
                &text
            ))),
            [1, 2]
        );
    }
}
