//! Data directories that are missing, locked or unusable. Each error must name the directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use corelog::error::OpenError;
use corelog::internal::LockError;
use corelog::{Ack, TopicConfig};

use crate::support::*;

fn expect_open_error(dir: &Path) -> OpenError {
    let error = builder(dir, 1).open().map(drop).expect_err("it must be refused");
    let text = error.to_string();
    assert!(text.contains(&dir.display().to_string()), "the directory is named: {text}");
    error
}

#[test]
fn a_missing_directory_is_created_with_its_parents() {
    let dir = fresh_dir("missing").join("a/b/c");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    append_one(&client, PARTITION, 1, 1, Ack::Durable);
    engine.close_blocking().expect("nothing is wrong");
    reopen_and_assert_clean_shutdown(&dir, 1).0.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_new_data_directory_is_closed_to_other_users_and_an_existing_one_keeps_its_mode() {
    let dir = fresh_dir("private").join("data");
    let mode_after_open = || {
        builder(&dir, 1).open().unwrap().close_blocking().unwrap();
        fs::metadata(&dir).unwrap().permissions().mode() & 0o777
    };
    assert_eq!(mode_after_open() & 0o027, 0);
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(mode_after_open(), 0o755);
}

#[test]
fn a_data_directory_path_that_is_a_file_is_reported() {
    let dir = fresh_dir("a_file");
    fs::write(&dir, b"not a directory").expect("the target is writable");
    let text = expect_open_error(&dir).to_string();
    assert!(text.contains("Not a directory"), "{text}");
    let text = expect_open_error(&dir.join("below")).to_string();
    assert!(text.contains("Not a directory"), "{text}");
    fs::remove_file(&dir).expect("it is there");
}

#[test]
fn a_data_directory_can_be_opened_by_only_one_engine() {
    let one = fresh_dir("engine_one");
    let two = fresh_dir("engine_two");
    let (first, first_client) = open_with_topic(&one, 1, TopicConfig::default());
    let (second, second_client) = open_with_topic(&two, 1, TopicConfig::default());
    for client in [&first_client, &second_client] {
        append_each(client, PARTITION, 0..10, 1, Ack::Written);
    }
    let here = std::process::id();
    let error = expect_open_error(&one);
    assert!(
        matches!(&error, OpenError::Lock(LockError::Held { pid: Some(pid), .. }) if *pid == here),
        "{error}"
    );
    // The directory stays locked if the lock file is removed, and if it is opened through a
    // symbolic link.
    fs::remove_file(one.join("LOCK")).expect("it is there");
    assert!(matches!(expect_open_error(&one), OpenError::Lock(LockError::Held { .. })));
    let link = fresh_dir("engine_link");
    std::os::unix::fs::symlink(&one, &link).expect("the target is writable");
    assert!(matches!(expect_open_error(&link), OpenError::Lock(LockError::Held { .. })));
    fs::remove_file(&link).expect("it is there");
    first.close_blocking().expect("nothing is wrong");
    reopen_and_assert_clean_shutdown(&one, 1).0.close_blocking().expect("nothing is wrong");
    second.close_blocking().expect("nothing is wrong");
}

/// A failure after the shards have started stops them again, so the next attempt finds nothing
/// locked.
#[test]
fn a_directory_can_be_opened_after_a_failed_startup() {
    let dir = fresh_dir("failed_opening");
    fs::create_dir_all(dir.join("catalog.redb")).expect("the target is writable");
    let error = builder(&dir, 2).open().map(drop).expect_err("a directory is no catalog");
    assert!(matches!(error, OpenError::Catalog(_)), "{error}");
    assert!(error.to_string().contains("catalog.redb"), "{error}");
    fs::remove_dir(dir.join("catalog.redb")).expect("it is empty");
    fs::write(dir.join("clock"), [0xEE; 8192]).expect("it can be written");
    let error = builder(&dir, 2).open().map(drop).expect_err("this is no clock record");
    assert!(matches!(error, OpenError::Clock(_)), "{error}");
    fs::remove_file(dir.join("clock")).expect("it is there");
    let (engine, _client) = open_with_topic(&dir, 2, TopicConfig::default());
    engine.close_blocking().expect("nothing is wrong");
}
