//! A backup is an independent copy, and every batch in it is verified.

use std::fs::{self};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corelog::internal::BackupError;
use corelog::{Ack, Client, Engine, Poll};

use crate::support::*;

/// Opens a log of 11 messages, whose segments begin at the offsets 0, 4 and 8.
fn open_three_segments(data: &Path) -> (Engine, Client) {
    let (engine, client) = open_with_topic(data, 1, small_segments_config());
    append_each(&client, PARTITION, 0..11, 300_000, Ack::Durable);
    (engine, client)
}

#[test]
fn a_backup_on_the_same_file_system_shares_no_file() {
    let dir = fresh_dir("backup_copied");
    let (_engine, client) = open_three_segments(&dir.join("data"));
    let report = client.backup(dir.join("backup")).wait().unwrap();
    assert_eq!(fs::metadata(segment_path(&report.path, PARTITION, 0)).unwrap().nlink(), 1);
    assert!(report.linked_bytes == 0 && report.copied_bytes > 3_300_000, "{report:?}");
}

#[test]
fn a_backup_names_flipped_bits_keeps_the_rest_and_fails() {
    let dir = fresh_dir("backup_flipped");
    let data = dir.join("data");
    let backup = dir.join("backup");
    let (_engine, client) = open_three_segments(&data);
    for segment in [0, 8] {
        overwrite(&segment_path(&data, PARTITION, segment), 450_000, &[b'.' ^ 1]);
    }
    let error = client.backup(&backup).wait().unwrap_err();
    let BackupError::Incomplete { shortfall, marker } = error else { panic!("{error}") };
    assert_eq!(shortfall.missing, [(PARTITION, 1..2), (PARTITION, 9..10)]);
    fs::remove_file(marker).unwrap();
    let partial = builder(&backup, 1).open().unwrap();
    for offset in [0, 2, 3, 4, 7, 8, 10] {
        let records = polled(&partial.client(), PARTITION, Poll::offset(offset));
        assert_eq!(records.first_offset(), Some(offset));
    }
}
