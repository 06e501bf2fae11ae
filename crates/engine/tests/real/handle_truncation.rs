//! A truncation deletes exactly a suffix, in restarts, journal replays and backups too.

use std::fs;
use std::path::Path;

use corelog::backup::BackupOptions;
use corelog::error::AppendError;
use corelog::internal::ControlError;
use corelog::internal::storage::{AppendError as Refusal, LogError};
use corelog::{Engine, EngineBuilder, Pending, Topic};

use crate::journal_support::{copy_as_crash_image, journaled_builder};
use crate::support::*;

fn open(builder: EngineBuilder) -> (Engine, Topic) {
    let engine = builder.open().unwrap();
    let log = engine.topic_with("raft", "log", small_segments_config()).wait().unwrap();
    (engine, log)
}

/// Returns each message's offset and the first byte of its payload, as in "3a 4b".
fn contents(log: &Topic) -> String {
    let describe = |it: corelog::Record| format!("{}{}", it.offset(), it.payload()[0] as char);
    Vec::from_iter(log.read(..).map(|record| describe(record.unwrap()))).join(" ")
}

fn contents_after_open(dir: &Path) -> String {
    let (_engine, log) = open(builder(dir, 1));
    contents(&log)
}

fn log_error(request: Pending<()>) -> String {
    let error = request.wait().unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(ControlError::Log(_))), "{error}");
    error.to_string()
}

#[test]
fn a_truncation_is_exact_at_every_offset_and_survives_a_restart() {
    let dir = fresh_dir("truncate_exact");
    let (engine, log) = open(builder(&dir, 1));
    for batch in [["a", "b", "c"], ["d", "e", "f"], ["g", "h", "i"]] {
        log.append_all(batch).wait().unwrap();
    }
    log.trim(1).wait().unwrap();
    for end in (1..=9).rev() {
        log.truncate(end).wait().unwrap();
        let kept = Vec::from_iter((1..end).map(|it| format!("{it}{}", (b'a' + it as u8) as char)));
        assert_eq!((contents(&log), log.offsets().wait().unwrap()), (kept.join(" "), 1..end));
    }
    assert_eq!(log.append_all(["x", "y"]).wait().unwrap(), 1..3);
    log.truncate(2).wait().unwrap();
    drop(engine);
    assert_eq!(contents_after_open(&dir), "1x");
}

#[test]
fn a_replay_does_not_revive_truncated_messages() {
    let dir = fresh_dir("truncate_replay");
    let (engine, log) = open(journaled_builder(&dir, 1));
    // An older batch that is not drained keeps all later ones in the journal.
    engine.topic("raft", "other").unwrap().append("older").wait().unwrap();
    ["a", "b", "c", "d"].into_iter().for_each(|it| _ = log.append(it).wait().unwrap());
    log.truncate(1).wait().unwrap();
    let truncated = copy_as_crash_image(&engine.client(), &dir, "truncate_replay_cut");
    let restored = copy_as_crash_image(&engine.client(), &dir, "truncate_replay_restored");
    log.append("x").wait().unwrap();
    let appended = copy_as_crash_image(&engine.client(), &dir, "truncate_replay_appended");
    let unmarked = copy_as_crash_image(&engine.client(), &dir, "truncate_replay_unmarked");
    fs::write(partition_dir(&unmarked, PARTITION).join("manifest"), [0xEE; 8192]).unwrap();
    // The manifest of a later backup is restored beside the journal of the original.
    log.truncate(1).wait().unwrap();
    let backup = fresh_dir("truncate_replay_backup");
    engine.backup(&backup).wait().unwrap();
    let manifests = [&backup, &restored].map(|dir| partition_dir(dir, PARTITION).join("manifest"));
    fs::copy(&manifests[0], &manifests[1]).unwrap();
    assert_eq!([&truncated, &restored].map(|it| contents_after_open(it)), ["0a"; 2]);
    assert_eq!([&appended, &unmarked].map(|it| contents_after_open(it)), ["0a 1x"; 2]);
}

#[test]
fn a_backup_that_links_to_the_segments_keeps_the_truncated_messages() {
    let dir = fresh_dir("truncate_linked");
    let backup = fresh_dir("truncate_linked_backup");
    let (engine, log) = open(builder(&dir, 1));
    for letters in [b"ab", b"cd", b"ef", b"gh"] {
        log.append_all(letters.map(|it| vec![it; 300_000])).wait().unwrap();
    }
    engine.client().backup_with(&backup, BackupOptions::default().link(true)).wait().unwrap();
    log.truncate(3).wait().unwrap();
    log.append("x").wait().unwrap();
    assert_eq!(contents(&log), "0a 1b 2c 3x");
    assert_eq!(contents_after_open(&backup), "0a 1b 2c 3d 4e 5f 6g 7h");
}

#[test]
fn a_log_restarts_empty_at_a_higher_offset() {
    let dir = fresh_dir("truncate_restart");
    let (engine, log) = open(journaled_builder(&dir, 1));
    log.append_all(["a", "b"]).wait().unwrap();
    assert!(log_error(log.restart_at(1)).contains("at least the log's end, 2"));
    assert!(log_error(log.restart_at(u64::MAX)).contains("below 2^63"));
    for offset in [2, 2, 1000] {
        log.restart_at(offset).wait().unwrap();
        assert_eq!(log.offsets().wait().unwrap(), offset..offset);
    }
    assert_eq!(log.append("x").wait().unwrap(), 1000);
    let image = copy_as_crash_image(&engine.client(), &dir, "truncate_restart_image");
    assert_eq!(contents_after_open(&image), "1000x");
}

#[test]
fn an_append_at_from_before_a_truncation_fails_until_its_writer_has_looked_again() {
    let (engine, log) = open(builder(&fresh_dir("truncate_fence"), 1));
    let stale = engine.topic("raft", "log").unwrap();
    stale.append_at(0, ["a", "b", "c"]).wait().unwrap();
    let truncated = log.truncate(1);
    let appended = log.append_at(1, ["x", "y"]);
    for offset in [1, 3] {
        let error = stale.append_at(offset, ["d"]).wait().unwrap_err();
        let is_fenced = matches!(
            error.downcast_ref(),
            Some(AppendError::Storage(Refusal::Truncated { end: 1 }))
        );
        assert!(is_fenced, "{error}");
    }
    truncated.wait().unwrap();
    appended.wait().unwrap();
    stale.append_at(stale.offsets().wait().unwrap().end, ["z"]).wait().unwrap();
    assert_eq!(contents(&log), "0a 1x 2y 3z");
}

#[test]
fn a_refused_truncation_changes_nothing_and_fails_the_appends_after_it() {
    let (_engine, log) = open(builder(&fresh_dir("truncate_refused"), 1));
    log.append_all(["a", "b", "c"]).wait().unwrap();
    log.trim(1).wait().unwrap();
    for offset in [0, 4] {
        let truncated = log.truncate(offset);
        let appended = log.append("x");
        let message = log_error(truncated);
        assert!(
            message.contains("raft/log") && message.contains("from 1 to the end, 3"),
            "{message}"
        );
        assert!(appended.wait().unwrap_err().to_string().contains("truncation before this append"));
    }
    log.append("d").wait().unwrap();
    assert_eq!(contents(&log), "1b 2c 3d");
}

#[test]
fn a_restart_that_a_failed_partition_refuses_fails_the_appends_after_it() {
    let dir = fresh_dir("truncate_failed_partition");
    let engine = builder(&dir, 1).open().unwrap();
    fs::write(dir.join("streams"), "").unwrap();
    engine.topic("raft", "log").unwrap_err();
    let log = engine.get_topic("raft", "log").wait().unwrap().unwrap();
    let restarted = log.restart_at(5);
    engine.client().watermarks(PARTITION).wait().unwrap_err();

    fs::remove_file(dir.join("streams")).unwrap();
    engine.topic("raft", "log").unwrap();
    let error = log.append("fifth").wait().unwrap_err();
    assert!(error.to_string().contains("truncation before this append"), "{error}");
    restarted.wait().unwrap_err();
    assert_eq!(log.append("first").wait().unwrap(), 0);
}

#[test]
fn a_log_with_another_copy_refuses_a_truncation() {
    let (_replica, replicated) = open(builder(&fresh_dir("truncate_replica"), 1).replica(true));
    let (engine, mirrored) = open(builder(&fresh_dir("truncate_mirrored"), 1));
    let log = engine.client().log(PARTITION);
    log.set_repair_source(Some(std::sync::Arc::new(log.clone()))).wait().unwrap();
    for topic in [replicated, mirrored] {
        for request in [topic.truncate(0), topic.restart_at(5)] {
            assert!(log_error(request).contains(&LogError::HasCopies.to_string()));
        }
    }
    log.set_repair_source(None).wait().unwrap();
}

#[test]
fn a_consumer_beyond_a_truncation_moves_back_durably() {
    let dir = fresh_dir("truncate_consumer");
    let (engine, log) = open(builder(&dir, 1));
    log.append_all(["a", "b", "c", "d"]).wait().unwrap();
    for (name, offset) in [("slow", 0), ("fast", 3)] {
        log.consumer(name).wait().unwrap().commit(offset).wait().unwrap();
    }
    log.truncate(2).wait().unwrap();
    log.append_all(["x", "y", "z"]).wait().unwrap();
    let image = copy_as_crash_image(&engine.client(), &dir, "truncate_consumer_image");
    let (_engine, log) = open(builder(&image, 1));
    let position = |name| log.consumer(name).wait().unwrap().position().wait().unwrap();
    assert_eq!(["slow", "fast"].map(position), [1, 2]);
}
