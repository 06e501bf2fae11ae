//! The scrubber, and repair from another engine's log.

use std::fs::{self};
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog::internal::ScrubStatus;
use corelog::repair::{ScrubOptions, Scrubber, find_losses};
use corelog::streams::Catalog;
use corelog::{Ack, Client, Poll};
use corelog_storage::{RepairSource, SourceError};
use corelog_testkit::wait::until;

use crate::support::*;

fn append_and_read_back(client: &Client) -> Vec<Vec<u8>> {
    append_each(client, PARTITION, 0..30, 300_000, Ack::Written);
    read_all(client, PARTITION)
}

#[track_caller]
fn wait_for_scrub_status(
    client: &Client,
    is_reached: impl Fn(&ScrubStatus) -> bool,
) -> ScrubStatus {
    until("the scrubber's progress", || client.stats().wait().unwrap().scrub.unwrap(), is_reached)
}

#[test]
fn two_logs_repair_each_other_and_fail_where_both_are_damaged() {
    let dirs = ["repair-a", "repair-b"].map(fresh_dir);
    let engines = dirs.each_ref().map(|dir| open_with_topic(dir, 1, small_segments_config()));
    let stored = append_and_read_back(&engines[0].1);
    for batch in &stored {
        engines[1].1.log(PARTITION).append_stamped(batch.clone(), Ack::Written).wait().unwrap();
    }
    drop(engines);
    let path = |copy: usize, segment| segment_path(&dirs[copy], PARTITION, segment);
    let sound = fs::read(path(0, 0)).unwrap();
    for (copy, segment, at) in [(0, 0, 1_000), (1, 0, 400_000), (0, 8, 1_000), (1, 8, 1_000)] {
        overwrite(&path(copy, segment), at, b"damage");
    }
    let engines = dirs.each_ref().map(|dir| reopen_and_assert_clean_shutdown(dir, 1));
    for (copy, (_, client)) in engines.iter().enumerate() {
        let other = Arc::new(engines[1 - copy].1.log(PARTITION));
        client.log(PARTITION).set_repair_source(Some(other)).wait().unwrap();
    }
    for (copy, (_, client)) in engines.iter().enumerate() {
        let report = Scrubber::start(client, ScrubOptions::default()).unwrap().scrub_now().unwrap();
        assert_eq!(report.damaged - report.repaired, 1);
        assert!(fs::read(path(copy, 0)).unwrap() == sound);
        let error = client.poll(PARTITION, Poll::offset(8)).wait().unwrap_err();
        assert!(error.to_string().contains("damaged"), "{error}");
    }
}

#[test]
fn a_due_scrub_starts_by_itself_and_resumes_after_a_restart() {
    let dir = fresh_dir("scrub-resumes");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let bytes = append_and_read_back(&client).concat().len() as u64;
    assert_eq!(client.stats().wait().unwrap().scrub, None);
    let mut options = ScrubOptions::default();
    (options.every, options.bytes_per_second) = (Some(Duration::from_millis(1)), 1 << 20);
    let scrubber = Scrubber::start(&client, options).unwrap();
    assert!(Scrubber::start(&client, options).is_err());
    let before = wait_for_scrub_status(&client, |status| status.total.bytes > 0).total.bytes;
    drop((scrubber, engine));

    let (_engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    let scrubber = Scrubber::start(&client, ScrubOptions::default()).unwrap();
    let after = wait_for_scrub_status(&client, |status| status.completed_us > 0).total.bytes;
    assert!(after > 0 && before + after <= bytes, "{before} and {after} of {bytes}");
    assert_eq!(scrubber.scrub_now().unwrap().bytes, bytes);
}

#[test]
fn a_requested_scrub_neither_has_nor_waits_for_the_rate_of_a_scheduled_one() {
    let dir = fresh_dir("scrub-on-request");
    let (_engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let bytes = append_and_read_back(&client).concat().len() as u64;
    let mut options = ScrubOptions::default();
    options.every = Some(Duration::ZERO);
    options.bytes_per_second = 1;
    let scrubber = Scrubber::start(&client, options).unwrap();
    until("a scheduled pass", || scrubber.bytes_read_in_pass(), |bytes| *bytes > 0);
    assert_eq!(scrubber.scrub_now().unwrap().bytes, bytes);
}

/// A repair source that signals each read, and blocks it until the catalog differs from
/// `initial_catalog_bytes`.
struct BlockingRepairSource {
    read_started: mpsc::Sender<()>,
    catalog: Catalog,
    initial_catalog_bytes: Vec<u8>,
}

impl RepairSource for BlockingRepairSource {
    fn read(&self, _: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
        let _ = self.read_started.send(());
        until("the deletion", || self.catalog.export(), |it| *it != self.initial_catalog_bytes);
        Box::pin(std::future::ready(Err(SourceError::Unavailable("deleted".to_owned()))))
    }
}

#[test]
fn scrubs_and_loss_scans_report_no_damage_for_a_topic_deleted_or_purged_meanwhile() {
    for (purges, scrubs) in [(true, false), (true, true), (false, false), (false, true)] {
        let dir = fresh_dir(&format!("check-deleted-{purges}-{scrubs}"));
        let (_engine, client) = open_with_topic(&dir, 1, small_segments_config());
        append_one(&client, PARTITION, 0, 300_000, Ack::Durable);
        overwrite(&segment_path(&dir, PARTITION, 0), 1_000, b"damage");
        let (reads, read) = mpsc::channel();
        let catalog = client.catalog();
        let before = catalog.export();
        let source = BlockingRepairSource {
            read_started: reads,
            catalog: client.catalog(),
            initial_catalog_bytes: before,
        };
        client.log(PARTITION).set_repair_source(Some(Arc::new(source))).wait().unwrap();
        let deletion = thread::spawn(move || {
            read.recv().unwrap();
            if purges { catalog.purge_topic(0, 0) } else { catalog.delete_topic(0, 0) }
                .wait()
                .unwrap();
        });
        if scrubs {
            let scrubber = Scrubber::start(&client, ScrubOptions::default()).unwrap();
            let report = scrubber.scrub_now().unwrap();
            assert_eq!((report.damaged, report.unchecked), (0, 0));
        } else {
            assert_eq!(find_losses(&client, true).unwrap(), []);
        }
        deletion.join().unwrap();
    }
}
