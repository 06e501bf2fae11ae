//! The start of a trimmed log reaches the bucket, and every copy that is made from it.

use std::ops::Range;

use corelog::internal::restore_read_only;
use corelog::tier::restore;
use corelog::{Client, Poll};

use super::{
    copy_path, fixture_with_backup, run_with_bucket, run_without_bucket, tier_with_users_file,
    try_take_over, upload_all, upload_and_restore,
};
use crate::support::{PARTITION, append, assert_messages, back_up_from_tier};

#[track_caller]
fn assert_log_is(client: &Client, offsets: Range<u64>) {
    let first = client.poll(PARTITION, Poll::first()).wait().unwrap().first_offset();
    assert_eq!(first, Some(offsets.start));
    assert_messages(client, PARTITION, offsets, 1);
}

#[test]
fn a_trim_inside_an_evicted_or_a_local_segment_holds_in_restores_and_backups() {
    for start in [2, 5] {
        let fixture = fixture_with_backup();
        let tier = tier_with_users_file(&fixture);
        run_with_bucket(&fixture, "old", |client| {
            client.delete_before(PARTITION, start).wait().unwrap();
            back_up_from_tier(client, fixture.path("copy"), Some(&tier)).wait().unwrap();
        });
        run_without_bucket(&fixture, "copy", |client| assert_log_is(client, start..6));
        upload_all(&fixture, "old");
        restore_read_only(fixture.path("drill"), &tier).unwrap();
        run_with_bucket(&fixture, "drill", |client| assert_log_is(client, start..6));
        for name in ["new", "newer"] {
            let restored = restore(fixture.path(name), &tier).unwrap();
            assert_eq!(restored.partitions[0].1.as_ref().unwrap().start, start);
            run_with_bucket(&fixture, name, |client| assert_log_is(client, start..6));
        }
    }
}

#[test]
fn a_backup_that_takes_over_adopts_the_later_trim_and_leaves_it_in_the_bucket() {
    let fixture = fixture_with_backup();
    run_with_bucket(&fixture, "old", |client| {
        _ = client.delete_before(PARTITION, 2).wait().unwrap()
    });
    upload_all(&fixture, "old");
    try_take_over(&fixture, "backup").unwrap();
    run_without_bucket(&fixture, "backup", |client| {
        assert_eq!(client.watermarks(PARTITION).wait().unwrap().start(), 2)
    });
    restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    run_with_bucket(&fixture, "new", |client| assert_log_is(client, 2..6));
}

#[test]
fn a_take_over_withdraws_the_trim_of_an_outdated_directory() {
    // The start is inside an evicted segment, or inside the local one.
    for start in [2, 5] {
        let fixture = fixture_with_backup();
        copy_path(&fixture, "old", "copy");
        run_with_bucket(&fixture, "old", |client| append(client, PARTITION, 6..10, 1));
        upload_all(&fixture, "old");
        run_without_bucket(&fixture, "copy", |client| {
            _ = client.delete_before(PARTITION, start).wait().unwrap()
        });
        try_take_over(&fixture, "copy").unwrap();
        run_with_bucket(&fixture, "copy", |client| assert_log_is(client, 0..10));
        assert_log_is(&upload_and_restore(&fixture, "copy").1, 0..10);
    }
}

#[test]
fn a_restored_backup_refuses_a_trim_until_it_has_taken_over() {
    let fixture = fixture_with_backup();
    run_with_bucket(&fixture, "backup", |client| {
        let error = client.delete_before(PARTITION, 5).wait().unwrap_err();
        assert!(error.to_string().contains("take-over"), "{error}");
        assert_log_is(client, 0..6);
    });
}

#[test]
fn a_trim_beyond_the_uploaded_messages_hides_none_that_a_restored_log_appends() {
    let fixture = fixture_with_backup();
    run_with_bucket(&fixture, "old", |client| {
        _ = client.delete_before(PARTITION, 5).wait().unwrap()
    });
    let restored = restore(fixture.path("new"), &tier_with_users_file(&fixture)).unwrap();
    assert_eq!(restored.partitions[0].1.as_ref().unwrap().end, 4);
    run_with_bucket(&fixture, "new", |client| {
        append(client, PARTITION, 4..6, 2);
        assert_messages(client, PARTITION, 4..6, 2);
    });
}
