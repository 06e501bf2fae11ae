//! Tests of I/O futures that are dropped early: the operation continues, its buffer stays alive,
//! and the shard waits for it.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use corelog_io::{File, Spawn};

use super::*;

/// Polls `future` once to start its operation, and then drops it.
fn poll_once_and_drop<T>(future: impl Future<Output = T>) {
    let polled = pin!(future).poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(polled, Poll::Pending), "it cannot be done yet");
}

#[test]
fn a_write_completes_after_its_future_is_dropped() {
    run_on_shard("dropped_write", |platform, dir| async move {
        let disk = platform.disk();
        let path = dir.join("file");
        let file = disk.open(&path, CREATE).await.expect("create");
        for block in 0..16 {
            let bytes = pattern_buffer(disk, 64 * BLOCK, block as u8);
            poll_once_and_drop(file.write_at(bytes, block * 64 * BLOCK as u64));
        }
        // Closing waits for the writes, although their futures were dropped.
        file.close().await.expect("close");
        assert_eq!(disk.bytes_held().0, 0, "every buffer came back");
        let written = std::fs::read(&path).expect("it is there");
        for (block, bytes) in written.chunks(64 * BLOCK).enumerate() {
            assert!(bytes == pattern_bytes(64 * BLOCK, block as u8), "block {block}");
        }
        assert_eq!(written.len(), 16 * 64 * BLOCK);
    });
}

/// The kernel fills the buffers of abandoned reads while the shard shuts down. Freeing them too
/// early corrupts the heap. Reads of 16 and 64 KiB expose such corruption within a few rounds.
#[test]
fn abandoned_reads_complete_before_the_executor_is_dropped() {
    for round in 0..5 {
        run_on_shard(&format!("dropped_reads_{round}"), |platform, dir| async move {
            let disk = platform.disk();
            let file = create_file(disk, &dir).await;
            file.write_at(pattern_buffer(disk, MIB, 1), 0).await.expect("write");
            for at in 0..64 {
                let len = if at % 2 == 0 { 4 * BLOCK } else { 16 * BLOCK };
                poll_once_and_drop(file.read_at(at * 4 * BLOCK as u64, len));
            }
            // The file is dropped with the reads in flight, and the main future ends here.
        });
    }
}

/// Starts more writes than glommio's rings hold, just before the main future ends. The shard must
/// not exit while some of them have not even been submitted.
#[test]
fn a_shard_exits_only_after_its_writes_complete() {
    for_each_runtime(|runtime| {
        const BLOCK_COUNT: usize = 400;
        let dir = run_on_shard_with_runtime(runtime, "last_writes", |platform, dir| async move {
            let disk = platform.disk();
            let file = create_file(disk, &dir).await;
            for block in 0..BLOCK_COUNT {
                poll_once_and_drop(
                    file.write_at(pattern_buffer(disk, BLOCK, block as u8), (block * BLOCK) as u64),
                );
            }
        });
        let written = std::fs::read(dir.join("file")).expect("it is there");
        assert_eq!(written.len(), BLOCK_COUNT * BLOCK);
        for (block, bytes) in written.chunks(BLOCK).enumerate() {
            assert!(bytes == pattern_bytes(BLOCK, block as u8), "block {block}");
        }
    });
}

#[test]
fn a_dropped_read_stops_waiting_for_the_read_budget() {
    run_on_shard("dropped_wait", |platform, dir| async move {
        let disk = platform.disk();
        let file = create_file(disk, &dir).await;
        file.write_at(pattern_buffer(disk, 2 * MIB, 1), 0).await.expect("write");
        let half = file.read_at(0, 2 * MIB).await.expect("half of the budget");
        {
            let mut whole = pin!(file.read_at(0, 4 * MIB));
            let mut cx = Context::from_waker(Waker::noop());
            assert!(whole.as_mut().poll(&mut cx).is_pending(), "it waits for all of it");
            let mut small = pin!(file.read_at(0, BLOCK));
            assert!(small.as_mut().poll(&mut cx).is_pending(), "queued after the large read");
        }
        file.read_at(0, BLOCK).await.expect("nobody waits any more");
        drop(half);
        file.close().await.expect("close");
    });
}

/// A task keeps reading while the shard shuts down. It gets an error, and does not prevent the
/// shutdown.
#[test]
fn new_operations_are_refused_during_shutdown() {
    for_each_runtime(|runtime| {
        let refused = Arc::new(Mutex::new(None));
        let last_error = Arc::clone(&refused);
        run_on_shard_with_runtime(runtime, "ending", move |platform, dir| {
            let last_error = Arc::clone(&last_error);
            async move {
                let disk = platform.disk().clone();
                let file = create_file(&disk, &dir).await;
                file.write_at(pattern_buffer(&disk, BLOCK, 1), 0).await.expect("write");
                // A lease keeps the shard running for a while after the main future has ended.
                let lent = disk.lend(&pattern_buffer(&disk, BLOCK, 2), 0..BLOCK);
                platform.spawn().spawn(async move {
                    let error = loop {
                        if let Err(error) = file.read_at(0, BLOCK).await {
                            break error;
                        }
                    };
                    *last_error.lock().expect("no panic") = Some(error.to_string());
                    drop(lent);
                });
            }
        });
        let text = refused.lock().expect("no panic").take().expect("the task was answered");
        assert!(text.contains("the shard is shutting down"), "{text}");
    });
}
