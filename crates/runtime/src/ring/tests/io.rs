//! Tests of reads and writes that succeed, fail, are dropped, overflow the ring, or never complete.

use std::cell::Cell;
use std::fs;
use std::io::Write;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use corelog_io::BLOCK;

use super::{
    executor_with_registered_pool, executor_with_two_entry_ring, is_pending, pipe,
    run_on_new_executor, spawn_joinable, temp_dir, wait_until_reader_is_closed, with_timeout,
    yield_until_count,
};
use crate::Polling;
use crate::ring::{Buffer, Executor, File, Options, spawn, yield_until_io_polled};

/// Hands `fd` to this thread's executor.
pub(super) fn adopt(fd: impl Into<OwnedFd>) -> File {
    File::from_fd(fd.into(), 0).expect("this thread has an executor")
}

pub(super) fn open(path: &Path) -> OwnedFd {
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).custom_flags(libc::O_DIRECT);
    options.open(path).expect("O_DIRECT works here").into()
}

pub(super) fn filled_buffer(len: usize, with: u8) -> Rc<Buffer> {
    let mut buffer = Buffer::alloc(len);
    buffer.as_bytes_mut().fill(with);
    Rc::new(buffer)
}

/// Overwrites one block of `path` in an endless loop.
pub(super) async fn write_forever(path: PathBuf) {
    let file = adopt(open(&path));
    let block = filled_buffer(BLOCK, 1);
    loop {
        assert_eq!(file.write(&block, 0, 0, false).await.expect("it writes"), BLOCK);
    }
}

pub(super) async fn read(file: &File, at: u64, len: usize) -> Vec<u8> {
    let (count, buffer) = file.read_at(Buffer::alloc(len), at, len).await;
    buffer.as_bytes()[..count.expect("it reads")].to_vec()
}

pub(super) async fn assert_round_trip(file: &File) {
    for block in 0..8 {
        let written =
            file.write(&filled_buffer(BLOCK, block), 0, u64::from(block) * 4096, false).await;
        assert_eq!(written.expect("it writes"), BLOCK);
    }
    file.fdatasync().await.expect("it syncs");
    for block in 0..8 {
        assert_eq!(read(file, u64::from(block) * 4096, BLOCK).await, [block; BLOCK]);
    }
    // Write part of a buffer, then read across and at the end of the file.
    let two = filled_buffer(2 * BLOCK, 9);
    assert_eq!(file.write(&two, BLOCK, 0, false).await.expect("it writes"), BLOCK);
    let all = read(file, 0, 16 * BLOCK).await;
    assert_eq!((all.len(), all[0], all[BLOCK]), (8 * BLOCK, 9, 1));
    assert_eq!(read(file, 8 * 4096, BLOCK).await, [0; 0]);
}

#[test]
fn data_round_trips_through_registered_and_unregistered_memory() {
    for pool_bytes in [0, 32 * BLOCK, 64 * BLOCK] {
        let executor = executor_with_registered_pool(Options {
            buffer_pool_bytes: pool_bytes,
            ..Options::default()
        });
        let dir = temp_dir();
        executor.run(async {
            let file = adopt(open(&dir.path().join("a")));
            assert_round_trip(&file).await;
            file.close().expect("it closes");
        });
    }
}

#[test]
fn failed_operations_return_the_errno_and_the_read_buffer() {
    run_on_new_executor(async {
        let dir = temp_dir();
        let file = adopt(open(&dir.path().join("a")));
        assert_eq!(
            file.write(&filled_buffer(BLOCK, 1), 0, 0, false).await.expect("it writes"),
            BLOCK
        );
        let (result, buffer) = file.read_at(Buffer::alloc(BLOCK), 7, BLOCK).await;
        assert_eq!(result.expect_err("not aligned").raw_os_error(), Some(libc::EINVAL));
        assert_eq!(buffer.len(), BLOCK);
        let read_only = fs::File::open(dir.path().join("a")).expect("it opens");
        let file = adopt(read_only);
        let error = file.write(&filled_buffer(BLOCK, 1), 0, 0, false).await.expect_err("read only");
        assert_eq!(error.raw_os_error(), Some(libc::EBADF));
    });
}

#[test]
fn a_write_to_a_full_disk_returns_enospc() {
    run_on_new_executor(async {
        let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("it opens");
        let file = adopt(full);
        let error = file.write(&filled_buffer(BLOCK, 1), 0, 0, false).await.expect_err("full");
        assert_eq!(error.raw_os_error(), Some(libc::ENOSPC));
    });
}

#[test]
fn operations_beyond_the_ring_capacity_all_complete() {
    // The ring has 2 submission entries and 64 completion entries, 8 of them reserved, so at most
    // 56 operations are in flight.
    for pool in [0, 1 << 20] {
        let dir = temp_dir();
        let executor = executor_with_two_entry_ring(pool);
        executor.run(async {
            let file = Rc::new(adopt(open(&dir.path().join("a"))));
            let write = |block: u64| {
                let file = Rc::clone(&file);
                spawn_joinable(async move {
                    let written = file
                        .write(&filled_buffer(BLOCK, block as u8), 0, block * 4096, false)
                        .await;
                    assert_eq!(written.expect("it writes"), BLOCK);
                })
            };
            for ended in (0..1_000).map(write).collect::<Vec<_>>() {
                ended.await.expect("no panic");
            }
            for block in 0..1_000_u64 {
                assert_eq!(read(&file, block * 4096, BLOCK).await, [block as u8; BLOCK]);
            }
        });
    }
}

#[test]
fn a_dropped_read_keeps_its_buffer_until_the_kernel_is_done() {
    let executor = executor_with_registered_pool(Options {
        submission_queue_entries: 2,
        buffer_pool_bytes: 16 * BLOCK,
        ..Options::default()
    });
    executor.run(with_timeout(async {
        let (reader, mut writer) = pipe();
        let reader = Rc::new(adopt(reader));
        let mut reads: Vec<_> = (0..16)
            .map(|_| {
                let reader = Rc::clone(&reader);
                Box::pin(async move { reader.read_at(Buffer::alloc(BLOCK), u64::MAX, BLOCK).await })
            })
            .collect();
        for read in &mut reads {
            assert!(is_pending(read).await);
        }
        // Submit the reads, including those that did not fit into the submission queue.
        yield_until_io_polled().await;
        drop(reads);
        drop(reader);
        // The dropped reads still hold all of the pool, so these buffers must come from the heap.
        let mut others: Vec<_> = (0..16).map(|_| Buffer::alloc(BLOCK)).collect();
        assert!(others.iter().all(|buffer| buffer.memory().registered_buffer_index().is_none()));
        others.iter_mut().for_each(|buffer| buffer.as_bytes_mut().fill(7));
        writer.write_all(&[1; 16 * BLOCK]).expect("it takes that much");
        loop {
            yield_until_io_polled().await;
            let free: Vec<_> = (0..16).map(|_| Buffer::alloc(BLOCK)).collect();
            if free.iter().all(|buffer| buffer.memory().registered_buffer_index().is_some()) {
                break;
            }
        }
        assert!(others.iter().all(|buffer| buffer.as_bytes() == [7; BLOCK]));
        wait_until_reader_is_closed(&writer);
    }));
}

#[test]
fn a_pending_read_is_cancelled_when_the_executor_is_dropped() {
    let executor = executor_with_two_entry_ring(1 << 20);
    let writer = executor.run(async {
        let (reader, writer) = pipe();
        let reader = Rc::new(adopt(reader));
        // These are more reads than the ring holds, so some wait in its overflow queue.
        for _ in 0..100 {
            let reader = Rc::clone(&reader);
            spawn(async move {
                let (result, _) = reader.read_at(Buffer::alloc(BLOCK), u64::MAX, BLOCK).await;
                panic!("it has ended with {result:?}");
            });
        }
        yield_until_io_polled().await;
        writer
    });
    drop(executor);
    // A read that was not cancelled would be leaked, and its file with it.
    wait_until_reader_is_closed(&writer);
}

#[test]
fn a_write_completes_after_its_future_is_dropped() {
    let dir = temp_dir();
    let path = dir.path().join("a");
    run_on_new_executor(async {
        let file = adopt(open(&path));
        let bytes = filled_buffer(1 << 20, 5);
        let mut write = Box::pin(file.write(&bytes, 0, 0, false));
        assert!(is_pending(&mut write).await);
        drop(write);
        assert_eq!(Rc::strong_count(&bytes), 2, "the operation holds the bytes");
        drop(bytes);
    });
    assert!(fs::read(&path).expect("it reads") == vec![5; 1 << 20]);
}

#[test]
fn a_file_stays_open_until_its_last_operation_completes() {
    let dir = temp_dir();
    run_on_new_executor(async {
        let fd = open(&dir.path().join("a"));
        let number = fd.as_raw_fd();
        let file = adopt(fd);
        assert_eq!(file.as_fd().as_raw_fd(), number);
        let bytes = filled_buffer(BLOCK, 1);
        let mut write = Box::pin(file.write(&bytes, 0, 0, false));
        assert!(is_pending(&mut write).await);
        drop(write);
        file.close().expect("the write closes it");
        let path = format!("/proc/self/fd/{number}");
        let target = fs::read_link(&path).expect("open as long as the write");
        while Rc::strong_count(&bytes) > 1 {
            yield_until_io_polled().await;
        }
        assert_ne!(fs::read_link(&path).ok(), Some(target), "it is open still");
    });
}

#[test]
fn the_pool_is_registered_in_chunks_up_to_its_share_of_locked_memory() {
    const MIB: usize = 1 << 20;
    // Only a process that RLIMIT_MEMLOCK does not restrict is sure to be able to register more than
    // one chunk.
    let chunks =
        if crate::memory::memlock::lockable_bytes_per_shard(0, 1) == usize::MAX { 3 } else { 1 };
    let lockable_bytes = usize::from(chunks) * 2 * MIB;
    let dir = temp_dir();
    executor_with_registered_pool(Options {
        buffer_pool_bytes: 16 * MIB,
        memlock_bytes_max: lockable_bytes,
        ..Options::default()
    })
    .run(async {
        let file = adopt(open(&dir.path().join("a")));
        let mut held = Vec::new();
        for number in 0..10 {
            let buffer = filled_buffer(MIB, number);
            assert_eq!(
                buffer.memory().registered_buffer_index(),
                Some(u16::from(number / 2)).filter(|index| *index < chunks)
            );
            assert_eq!(file.write(&buffer, 0, 0, false).await.expect("it writes"), MIB);
            assert!(read(&file, 0, MIB).await == buffer.as_bytes());
            held.push(buffer);
        }
        held.clear();
        assert_eq!(
            Buffer::alloc(3 * MIB).memory().registered_buffer_index(),
            None,
            "it spans two chunks"
        );
    });
}

#[test]
fn files_and_buffers_may_safely_outlive_their_executor() {
    let dir = temp_dir();
    let executor = executor_with_two_entry_ring(1 << 20);
    let (file, bytes) =
        executor.run(async { (adopt(open(&dir.path().join("a"))), filled_buffer(BLOCK, 3)) });
    drop(executor);
    assert_eq!(bytes.as_bytes(), [3; BLOCK]);
    run_on_new_executor(async {
        // The file belongs to the dropped executor, not to this new one.
        let error = file.write(&bytes, 0, 0, false).await.expect_err("its executor is gone");
        assert!(error.to_string().contains("ended"), "{error}");
    });
    assert!(File::from_fd(open(&dir.path().join("b")), 0).is_err(), "no executor on this thread");
}

#[test]
fn a_write_needs_one_syscall_or_up_to_two_with_hybrid_polling() {
    let dir = temp_dir();
    for (hybrid, most) in [(false, 110), (true, 210)] {
        let options =
            Options { polling: Polling { hybrid, ..Polling::default() }, ..Options::default() };
        let executor = Executor::new(options).expect("a ring");
        let path = dir.path().join("a");
        let file = executor.run(async { adopt(open(&path)) });
        let before = executor.io_uring_enter_count();
        executor.run(async {
            let bytes = filled_buffer(BLOCK, 1);
            for _ in 0..100 {
                assert_eq!(file.write(&bytes, 0, 0, false).await.expect("it writes"), BLOCK);
            }
        });
        let calls = executor.io_uring_enter_count() - before;
        assert!((100..=most).contains(&calls), "{calls} calls for a hundred writes");
        file.close().expect("it closes");
    }
}

#[test]
fn io_makes_progress_while_another_task_is_always_ready() {
    let dir = temp_dir();
    run_on_new_executor(async {
        let ended = Rc::new(Cell::new(0));
        let file = open(&dir.path().join("a"));
        let theirs = Rc::clone(&ended);
        spawn(async move {
            let file = adopt(file);
            let bytes = filled_buffer(BLOCK, 1);
            for _ in 0..100 {
                assert_eq!(file.write(&bytes, 0, 0, false).await.expect("it writes"), BLOCK);
                theirs.set(theirs.get() + 1);
            }
        });
        yield_until_count(&ended, 100).await;
    });
}
