//! A take-over compares and joins the logs.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use corelog::error::{OpenError, TakeOverError};
use corelog::format::tier::Fork;
use corelog::tier::{Adjustment, Divergence, OnDivergence, restore, take_over};
use corelog::{Ack, BatchBuilder, Client, Message, Poll};

use super::gated::gated;
use super::{
    Q, add_topic, backed_up, bucket, copy, files, keep_local, misused, offline, online, reader,
    refused, take, through_bucket, tier, unmarked, upload,
};
use crate::support::{P, Place, append, check, until_current, until_status, with_client};

const PARTITION: &str = "streams/0/topics/0/partitions/0";

/// A backup whose original has uploaded up to offset 14.
fn behind() -> Place {
    let place = backed_up();
    offline(&place, "old", |client| {
        append(client, P, 6..14, 1);
        client.store_offset(P, reader(), 11, Ack::Durable).wait().unwrap();
    });
    upload(&place, "old");
    place
}

fn divergence(error: TakeOverError) -> (u64, u64, u64) {
    let TakeOverError::Diverged(all) = error else { panic!("{error}") };
    let [Divergence { partition: P, offset, local_end, bucket_end, .. }] = all[..] else {
        panic!("{all:?}")
    };
    (offset, local_end, bucket_end)
}

#[test]
fn a_backup_adopts_segments_trims_and_offsets_and_fences_the_running_owner() {
    let place = behind();
    online(&place, "old", |client| assert_eq!(client.trim_to(P, 4).wait().unwrap().start, 4));
    upload(&place, "old");
    online(&place, "old", |old| {
        let changes = take(&place, "backup").unwrap().changes;
        assert!(
            matches!(&changes[..], [(P, Adjustment::Extended(by))] if *by == (6..14)),
            "{changes:?}"
        );
        append(old, P, 14..20, 1);
        until_status(old, "fenced", |it| it.is_fenced);
    });
    online(&place, "backup", |client| {
        assert_eq!(client.log(P).bounds().wait().unwrap().start, 4);
        assert_eq!(client.offset(P, reader()).wait().unwrap(), Some(11));
        check(client, P, 4..14, 1);
        append(client, P, 14..19, 2);
    });
    let (_engine, client) = through_bucket(&place, "backup");
    check(&client, P, 4..14, 1);
    check(&client, P, 14..19, 2);
}

#[test]
fn an_older_partition_directory_catches_up() {
    let place = behind();
    fs::remove_dir_all(place.path("old").join(PARTITION)).unwrap();
    assert!(matches!(take(&place, "old").unwrap().changes[..], [(P, Adjustment::Unavailable(_))]));
    copy(&place, &format!("backup/{PARTITION}"), &format!("old/{PARTITION}"));
    take(&place, "old").unwrap();
    let (_engine, client) = through_bucket(&place, "old");
    check(&client, P, 0..14, 1);
    assert_eq!(client.offset(P, reader()).wait().unwrap(), Some(11));
}

#[test]
fn a_log_that_is_ahead_continues_although_the_bucket_ends_inside_its_segment() {
    let place = backed_up();
    upload(&place, "old");
    misused(&place, "backup", |client| append(client, P, 6..11, 2));
    assert!(take(&place, "backup").unwrap().changes.is_empty());
    let (_engine, client) = through_bucket(&place, "backup");
    check(&client, P, 0..6, 1);
    check(&client, P, 6..11, 2);
}

#[test]
fn diverged_logs_are_refused_and_both_ways_out_work() {
    let place = behind();
    misused(&place, "backup", |client| append(client, P, 6..10, 2));
    assert_eq!(divergence(refused(&place, "backup")), (6, 10, 14));
    restore(place.path("new"), &tier(&place)).unwrap();
    online(&place, "new", |client| {
        check(client, P, 0..14, 1);
        until_current(client);
    });

    let before = bucket(&place);
    let changes = keep_local(&place, "backup").changes;
    let [(P, Adjustment::Forked { offset: 6, kept })] = &changes[..] else { panic!("{changes:?}") };
    let (_engine, client) = through_bucket(&place, "backup");
    check(&client, P, 0..6, 1);
    check(&client, P, 6..10, 2);
    assert_eq!(client.offset(P, reader()).wait().unwrap(), None);
    let after = bucket(&place);
    assert!(after.contains_key(kept) && before.keys().all(|key| after.contains_key(key)));

    // The other history has no local segment, and can still return.
    assert_eq!(divergence(refused(&place, "new")), (6, 14, 10));
    keep_local(&place, "new");
    upload(&place, "new");
    online(&place, "new", |client| drop(check(client, P, 0..14, 1)));
}

#[test]
fn batches_that_only_the_journal_has_are_compared() {
    let send = |client: &Client, text: &str| {
        let batch = BatchBuilder::build([Message::new(text.as_bytes())]).unwrap();
        client.append_blocking(P, batch, Ack::Durable).unwrap();
    };
    let place = backed_up();
    for name in ["backup", "old"] {
        let builder = place.builder(name).journal(true).journal_bytes(1 << 20).journal_above(0);
        let (_engine, client) = unmarked(&place, name, || with_client(builder));
        send(&client, name);
        copy(&place, name, &format!("killed-{name}"));
        send(&client, "later");
    }
    upload(&place, "old");
    assert_eq!(divergence(refused(&place, "killed-backup")), (6, 7, 8));
    take(&place, "killed-old").unwrap();
    let (_engine, client) = through_bucket(&place, "killed-old");
    for (offset, text) in [(6, "old"), (7, "later")] {
        let records = client.poll_blocking(P, Poll::offset(offset)).unwrap();
        assert_eq!(records.iter().next().unwrap().unwrap().payload(), text.as_bytes());
    }
}

#[test]
fn without_an_overlap_later_messages_are_refused_and_earlier_ones_are_set_aside() {
    let place = behind();
    online(&place, "old", |client| assert_eq!(client.trim_to(P, 12).wait().unwrap().start, 12));
    upload(&place, "old");
    copy(&place, "backup", "used");
    misused(&place, "used", |client| append(client, P, 6..7, 2));
    assert_eq!(divergence(refused(&place, "used")), (6, 7, 14));
    let segment = files(&place.path("backup").join(PARTITION).join(format!("{:020}.log", 4)));
    let changes = take(&place, "backup").unwrap().changes;
    let (P, Adjustment::SetAside(kept)) = &changes[0] else { panic!("{changes:?}") };
    check(&through_bucket(&place, "backup").1, P, 12..14, 1);
    assert!(files(kept).values().eq(segment.values()));
}

#[test]
fn only_a_disproved_fork_is_removed() {
    let place = behind();
    let forks = [Fork { offset: 5, epoch: u64::MAX }, Fork { offset: 5, epoch: 1 }];
    let paths = forks.map(|fork| place.path("backup").join(PARTITION).join(fork.file_name()));
    paths.iter().for_each(|path| fs::write(path, "").unwrap());
    take(&place, "backup").unwrap();
    assert_eq!(paths.map(|path| path.exists()), [false, true]);
}

#[test]
fn a_take_over_that_crashes_at_any_write_can_be_repeated() {
    let place = behind();
    offline(&place, "old", |client| {
        add_topic(client, "returns");
        append(client, Q, 0..2, 1);
    });
    upload(&place, "old");
    misused(&place, "backup", |client| append(client, P, 6..7, 2));
    for writes in 0.. {
        let left = AtomicI64::new(writes);
        let tier = gated(&place, move |key, is_write| {
            if is_write && !key.starts_with("probe") && left.fetch_sub(1, Ordering::Relaxed) == 0 {
                resume_unwind(Box::new(()));
            }
            Ok(Duration::ZERO)
        });
        let attempt = || take_over(place.path("backup"), &tier, OnDivergence::KeepLocal);
        if let Ok(result) = catch_unwind(AssertUnwindSafe(attempt)) {
            assert!(result.is_ok() && writes > 3, "{writes}: {result:?}");
            break;
        }
        assert!(matches!(
            place.builder("backup").open(),
            Err(OpenError::IncompleteTakeOver { .. })
        ));
    }
    assert!(take(&place, "backup").unwrap().changes.is_empty());
    let (_engine, client) = through_bucket(&place, "backup");
    check(&client, P, 0..6, 1);
    check(&client, P, 6..7, 2);
    check(&client, Q, 0..2, 1);
}
