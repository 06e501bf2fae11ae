//! Features that users of similar engines have requested: reads without side effects, defined
//! behaviour at limits, a cursor that crosses segments, reading files during writes, and progress
//! reports at startup.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, SystemTime};

use corelog::consumers::ConsumerKey;
use corelog::error::OpenError;
use corelog::internal::Scope;
use corelog::{Ack, Client, Poll, TopicConfig};
use corelog_format::{Expect, Step, scan};
use rustix::fs::{FlockOperation, flock};

use crate::support::*;

fn append_tagged_batch(client: &Client, tag: u64, len: usize) -> u64 {
    append_one(client, PARTITION, tag, len, Ack::Written).base_offset
}

fn segment_count(client: &Client) -> usize {
    client.figures(Scope::Partition(PARTITION)).wait().expect("it is served")[0].1.segments
}

/// An append returns its offset. A poll does not change the stored offset, so repeating the poll
/// returns the same bytes.
#[test]
fn polling_does_not_advance_the_stored_offset() {
    let dir = fresh_dir("peek");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    let me = ConsumerKey::numbered(1);
    let offsets: Vec<_> = (0..5).map(|tag| append_tagged_batch(&client, tag, 100)).collect();
    assert_eq!(offsets, [0, 1, 2, 3, 4]);
    let peek = || {
        let records = client.poll(PARTITION, Poll::next(me).max_messages(2)).wait();
        verified_batches(&records.expect("it is served"))
    };
    let stored = || client.offset(PARTITION, me).wait().expect("it is known");
    let first = peek();
    assert_eq!((peek(), stored()), (first.clone(), None));
    client.store_offset(PARTITION, me, 1, Ack::Durable).wait().expect("it is there");
    let second = peek();
    assert!(second != first);
    assert_eq!((peek(), stored()), (second, Some(1)));
    // The offset can also move back, because storing an offset deletes no messages.
    client.store_offset(PARTITION, me, 0, Ack::Durable).wait().expect("it may go back");
    assert_eq!(peek()[0], first[1]);
    engine.close_blocking().expect("nothing is wrong");
}

/// A full segment is followed by a new one, and the statistics count it. The log never wraps
/// around, so the first message stays until it is deleted.
#[test]
fn a_full_segment_is_followed_by_another_and_overwrites_nothing() {
    let dir = fresh_dir("full_segment");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    append_tagged_batch(&client, 0, 100);
    let first = polled(&client, PARTITION, Poll::first().max_messages(1));
    let first = verified_batches(&first);
    let mut tag = 1;
    for rolled in 1..4 {
        assert_eq!(segment_count(&client), rolled);
        while segment_count(&client) == rolled {
            append_tagged_batch(&client, tag, 60_000);
            tag += 1;
        }
    }
    assert!(tag > 3 * (1 << 20) / 60_400, "each is filled: {tag}");
    assert_eq!(read_all(&client, PARTITION).len() as u64, tag);
    let again = polled(&client, PARTITION, Poll::first().max_messages(1));
    assert_eq!(verified_batches(&again), first);
    engine.close_blocking().expect("nothing is wrong");
}

/// A cursor (an offset) follows the end of the log across more than five segment rolls during
/// appends. If its segment is deleted, it continues at the first remaining message. A poll is empty
/// only at `end_offset`.
#[test]
fn a_reader_polling_by_offset_continues_across_segment_rolls_and_deleted_segments() {
    const MESSAGES: u64 = 130;
    let dir = fresh_dir("cursor");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for tag in 0..MESSAGES {
                append_tagged_batch(&client, tag, 60_000);
            }
            done.store(true, Ordering::Relaxed);
        });
        let mut next = 0;
        while next < MESSAGES {
            let poll = Poll::offset(next).max_bytes(150_000).max_wait(Duration::from_secs(5));
            let records = polled(&client, PARTITION, poll);
            match records.is_empty() {
                true => assert!(records.end_offset() == next, "only the end has nothing"),
                false => assert_eq!(records.first_offset(), Some(next), "no gap or repeat"),
            }
            next = records.next_offset();
        }
        let end = polled(&client, PARTITION, Poll::offset(next));
        assert!(end.is_empty() && end.end_offset() == next);
    });
    assert!(done.into_inner() && segment_count(&client) > 6);

    let mut next = 10;
    let peek = |next| {
        let poll = Poll::offset(next).max_messages(1);
        polled(&client, PARTITION, poll)
    };
    assert_eq!(peek(next).first_offset(), Some(10));
    let trimmed = client.delete_segments(PARTITION, 3).wait().expect("nothing is wrong");
    assert_eq!(trimmed.segments, 3);
    let start = client.watermarks(PARTITION).wait().expect("it is open").start();
    assert!(start > next, "the cursor's segment was deleted");
    let mut seen = 0;
    while next < MESSAGES {
        let records = peek(next);
        assert_eq!(records.first_offset(), Some(next.max(start)));
        next = records.next_offset();
        seen += 1;
    }
    assert_eq!(seen, MESSAGES - start);
    engine.close_blocking().expect("nothing is wrong");
}

type MtimeAndContentsByPath = BTreeMap<PathBuf, (SystemTime, Vec<u8>)>;

/// Adds every file and directory below `dir` to `files`, with its modification time and contents.
fn snapshot_files(dir: &Path, files: &mut MtimeAndContentsByPath) {
    let changed = |path: &Path| fs::metadata(path).and_then(|data| data.modified()).expect("time");
    files.insert(dir.to_owned(), (changed(dir), Vec::new()));
    for entry in fs::read_dir(dir).expect("it is there").flatten() {
        match entry.file_type().expect("it is known").is_dir() {
            true => snapshot_files(&entry.path(), files),
            false => {
                let bytes = fs::read(entry.path()).expect("it can be read");
                files.insert(entry.path(), (changed(&entry.path()), bytes));
            }
        }
    }
}

/// Returns the complete batches of partition `PARTITION`, read directly from its segment files.
fn read_batches_from_segment_files(dir: &Path) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for log in file_names(&partition_dir(dir, PARTITION), ".log") {
        let bytes = fs::read(partition_dir(dir, PARTITION).join(log)).expect("it can be read");
        let expect = Expect { next_offset: Some(found.len() as u64), ..Expect::default() };
        for step in scan(&bytes, 0, expect) {
            if let Step::Batch { batch, .. } = step {
                found.push(batch.bytes().to_vec());
            }
        }
    }
    found
}

/// Segment files are self-describing. A reader needs no lock, index or engine. It sees the durable
/// batches while the engine is writing, and it changes no file.
#[test]
fn reading_segment_files_directly_finds_durable_batches_and_changes_nothing() {
    let dir = fresh_dir("read_beside");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    for tag in 0..40 {
        append_tagged_batch(&client, tag, 60_000);
    }
    client.flush(PARTITION, Ack::Durable).wait().expect("the disk works");
    let served = read_all(&client, PARTITION);
    assert!(read_batches_from_segment_files(&dir) == served, "beside an engine that runs");
    // The direct read has not disturbed the engine.
    append_tagged_batch(&client, 40, 60_000);
    let stored = read_all(&client, PARTITION);
    engine.close_blocking().expect("nothing is wrong");

    for index in file_names(&partition_dir(&dir, PARTITION), ".index") {
        fs::remove_file(partition_dir(&dir, PARTITION).join(index)).expect("it is there");
    }
    let mut before = MtimeAndContentsByPath::new();
    let mut after = MtimeAndContentsByPath::new();
    snapshot_files(&dir, &mut before);
    assert!(read_batches_from_segment_files(&dir) == stored, "without an index");
    snapshot_files(&dir, &mut after);
    assert!(before == after);
    // The engine rebuilds the missing indexes.
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert!(read_all(&client, PARTITION) == stored);
    engine.close_blocking().expect("nothing is wrong");
}

/// Creates a cleanly closed data directory with three partitions. Also returns a file that holds
/// the lock on one segment, as a previous process does until it has fully exited.
fn dir_with_locked_segment(name: &str) -> (PathBuf, fs::File) {
    let dir = fresh_dir(name);
    let (engine, client) = open_with_topic(&dir, 1, default_partitions(3));
    append_tagged_batch(&client, 1, 100);
    engine.close_blocking().expect("nothing is wrong");
    let log = segment_path(&dir, PARTITION, 0);
    let held = fs::File::open(log).expect("it is there");
    flock(&held, FlockOperation::LockExclusive).expect("nobody has it");
    (dir, held)
}

/// A startup that waits for a segment's file lock repeatedly calls the `on_progress` callback,
/// which can cancel it. A later startup still succeeds.
#[test]
fn a_slow_startup_reports_progress_and_can_be_cancelled() {
    let (dir, held) = dir_with_locked_segment("progress");
    let (other, other_held) = dir_with_locked_segment("progress_cancelled");
    let calls = AtomicUsize::new(0);
    let locks = Mutex::new(Some([held, other_held]));
    let (report, reported) = mpsc::channel();
    let cancelled_dir = other.clone();
    // The startup to cancel runs inside the progress callback of another startup, which is also
    // waiting for a file lock. This proves that cancellation is prompt: if the inner startup waited
    // until its lock timeout, the outer one, which began earlier, would time out too.
    let listener = move |progress: corelog::internal::OpenProgress| {
        if calls.fetch_add(1, Ordering::Relaxed) == 1 {
            let cancelling = builder(&cancelled_dir, 1).on_progress(|_| ControlFlow::Break(()));
            report.send((progress, cancelling.open().map(drop))).expect("the test listens");
            drop(locks.lock().expect("no panic").take());
        }
        ControlFlow::Continue(())
    };
    let engine = builder(&dir, 1).on_progress(listener).open().expect("the lock went");
    let (progress, cancelled) = reported.try_recv().expect("it reported twice");
    assert!(matches!(cancelled, Err(OpenError::Cancelled)), "{cancelled:?}");
    assert_eq!((progress.done, progress.partitions), (0, 3), "the first partition blocks all");
    for engine in [engine, builder(&other, 1).open().expect("the lock went")] {
        assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
        assert_eq!(read_all(&engine.client(), PARTITION).len(), 1);
        engine.close_blocking().expect("nothing is wrong");
    }
}
