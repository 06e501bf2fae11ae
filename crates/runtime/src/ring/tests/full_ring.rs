//! Tests of a full ring: operations wait in the overflow queue without blocking wake-ups or each
//! other.

use std::cell::Cell;
use std::fs;
use std::io::Write;
use std::os::fd::AsFd;
use std::rc::Rc;

use super::io::adopt;
use super::{
    executor, executor_with_two_entry_ring, park_until_woken, pipe, wait_until_reader_is_closed,
    with_timeout, yield_until_count,
};
use crate::ring::{
    Buffer, local_state, spawn, wait_until_readable, yield_now, yield_until_io_polled,
};

/// Whether all descriptors of the pipe's read end are closed.
fn is_reader_closed(mut writer: &fs::File) -> bool {
    writer.write(&[1]).is_err_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

#[test]
fn a_remote_wakeup_arrives_when_the_first_iteration_fills_the_ring() {
    // The ring has only 2 entries, and only the eventfd can wake the loop.
    executor_with_two_entry_ring(0).run(with_timeout(async {
        let (reader, _writer) = pipe();
        let waits =
            [(); 2].map(|()| Box::pin(wait_until_readable(reader.as_fd()).expect("it waits")));
        park_until_woken().await;
        drop(waits);
    }));
}

#[test]
fn entries_that_overflow_the_submission_queue_are_submitted_before_the_loop_sleeps() {
    executor_with_two_entry_ring(0).run(async {
        let (silent, _writer) = pipe();
        let (ready, mut writer) = pipe();
        writer.write_all(&[1]).expect("it takes a byte");
        // Far more waits than the submission queue holds. None of these ever completes.
        let waits: Vec<_> =
            (0..20).map(|_| wait_until_readable(silent.as_fd()).expect("it waits")).collect();
        with_timeout(wait_until_readable(ready.as_fd()).expect("it waits")).await;
        drop(waits);
    });
}

#[test]
fn pending_readiness_waits_do_not_block_io_and_can_be_cancelled() {
    // This ring allows 56 file operations in flight, far fewer than the readiness waits below.
    let executor = executor_with_two_entry_ring(0);
    executor.run(with_timeout(async {
        let (silent, writer) = pipe();
        let mut waits: Vec<_> =
            (0..140).map(|_| wait_until_readable(silent.as_fd()).expect("it waits")).collect();
        drop(silent);
        yield_until_io_polled().await;
        let zeros = adopt(fs::File::open("/dev/zero").expect("it opens"));
        for _ in 0..100 {
            let (count, _) = zeros.read_at(Buffer::alloc(4096), 0, 4096).await;
            assert_eq!(count.expect("it reads"), 4096);
        }
        // The new waits reuse the operation keys of the cancelled ones. A cancellation must not hit
        // the new wait that has the same key.
        let (ready, mut ready_writer) = pipe();
        for _ in 0..10 {
            waits.truncate(70);
            waits.extend((0..70).map(|_| wait_until_readable(ready.as_fd()).expect("it waits")));
            yield_until_io_polled().await;
        }
        assert!(!is_reader_closed(&writer), "70 of them wait");
        let left = waits.split_off(70);
        let ended = Rc::new(Cell::new(0));
        for wait in left {
            let ended = Rc::clone(&ended);
            spawn(async move {
                wait.await;
                ended.set(ended.get() + 1);
            });
        }
        for _ in 0..10 {
            yield_until_io_polled().await;
        }
        assert_eq!(ended.get(), 0, "nothing was written");
        ready_writer.write_all(&[1]).expect("it takes a byte");
        yield_until_count(&ended, 70).await;
    }));
}

#[test]
fn dropped_readiness_waits_beyond_the_ring_capacity_close_their_descriptors() {
    executor_with_two_entry_ring(0).run(with_timeout(async {
        let (silent, writer) = pipe();
        let waits: Vec<_> =
            (0..140).map(|_| wait_until_readable(silent.as_fd()).expect("it waits")).collect();
        drop(silent);
        yield_until_io_polled().await;
        drop(waits);
        while !is_reader_closed(&writer) {
            yield_now().await;
        }
    }));
}

#[test]
fn waiting_for_in_flight_io_to_complete_ignores_pending_readiness_waits() {
    let executor = executor();
    let (reader, writer) = pipe();
    executor.run(async {
        spawn(async move { wait_until_readable(reader.as_fd()).expect("it waits").await });
        yield_until_io_polled().await;
    });
    // The test hangs if this waits for the pipe.
    local_state::expect_current()
        .run_until_io_completes(std::time::Duration::from_secs(100 * 365 * 86_400));
    drop(executor);
    wait_until_reader_is_closed(&writer);
}
