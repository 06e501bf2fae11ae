//! Tests of shard shutdown, including after panics and with leases that other threads still hold.

use std::sync::mpsc;
use std::thread;

use bytes::Bytes;
use corelog_io::{File, Open, Spawn};

use super::*;

#[test]
fn a_task_panic_is_reported_and_the_shard_keeps_running() {
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, "task_panic");
        let reports = Arc::new(Mutex::new(Vec::new()));
        let notes = Arc::clone(&reports);
        let options = RuntimeOptions {
            on_panic: Arc::new(move |shard, text| {
                notes.lock().expect("no panic").push((shard, text.to_owned()));
                panic!("a hook that panics is no reason to die either");
            }),
            ..options(runtime, &dir, 1)
        };
        let main = shard_main_from(|_, platform| async move {
            platform.spawn().spawn(async { panic!("task {}", 1) });
            platform.spawn().turn_to_io().await;
            platform.spawn().spawn(async { panic!("task {}", 2) });
            platform.spawn().yield_now().await;
        });
        let threads = ShardThreads::start(options, main).expect("the runtime starts");
        assert_eq!(threads.join(), [ShardExit::Clean]);
        let want = |n| (0, format!("task panicked: task {n}"));
        assert_eq!(*reports.lock().expect("no panic"), [want(1), want(2)]);
    });
}

#[test]
fn a_panic_in_the_main_future_ends_its_shard_with_its_io_drained() {
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, "main_panic");
        let file = dir.join("file");
        let main = shard_main_from(move |shard, platform| {
            let path = file.clone();
            async move {
                if shard == 1 {
                    let file = platform.disk().open(&path, CREATE).await.expect("create");
                    let write = file.write_at(pattern_buffer(platform.disk(), MIB, 1), 0);
                    let mut write = Box::pin(write);
                    assert!(is_pending(&mut write).await);
                    panic!("in the middle of a write");
                }
            }
        });
        let threads =
            ShardThreads::start(options(runtime, &dir, 2), main).expect("the runtime starts");
        let text = "task panicked: in the middle of a write".to_owned();
        assert_eq!(threads.join(), [ShardExit::Clean, ShardExit::MainPanicked(text)]);
        assert!(std::fs::read(dir.join("file")).expect("it is there") == pattern_bytes(MIB, 1));
    });
}

#[test]
fn bytes_lent_to_another_thread_stay_intact_and_are_returned() {
    run_on_shard("lend", move |platform, dir| {
        let (send, receive) = mpsc::channel::<Bytes>();
        let reader = thread::spawn(move || {
            for (round, bytes) in (0..200).zip(receive) {
                assert!(bytes == pattern_bytes(4 * BLOCK, round)[BLOCK..3 * BLOCK], "{round}");
            }
        });
        async move {
            let disk = platform.disk();
            let file = create_file(disk, &dir).await;
            for round in 0..200_u8 {
                // Lend alternately from a frozen buffer and from a read, which are the two sources
                // of polled data.
                let frozen = pattern_buffer(disk, 4 * BLOCK, round);
                file.write_at(frozen.clone(), 0).await.expect("write");
                let lent = if round % 2 == 0 {
                    disk.lend(&frozen, BLOCK..3 * BLOCK)
                } else {
                    disk.lend(&file.read_at(0, 4 * BLOCK).await.expect("read"), BLOCK..3 * BLOCK)
                };
                drop(frozen);
                send.send(lent).expect("the reader listens");
            }
            file.close().await.expect("close");
            drop(send);
            reader.join().expect("every byte was as it was written");
        }
    });
}

/// A lease holds all of the read budget. Another thread drops it without notifying the shard, and
/// the waiting read must still proceed.
#[test]
fn a_read_waits_until_a_lease_returns_its_memory() {
    run_on_shard("lease_wait", |platform, dir| async move {
        let disk = platform.disk();
        let file = create_file(disk, &dir).await;
        file.write_at(pattern_buffer(disk, 4 * MIB, 1), 0).await.expect("write");
        let lent = disk.lend(&file.read_at(0, 4 * MIB).await.expect("all of it"), 0..1);
        assert_eq!(disk.bytes_held().1, 4 * MIB, "nothing is left for another read");
        let mut read = Box::pin(file.read_at(0, 4 * MIB));
        assert!(is_pending(&mut read).await);
        let reader = thread::spawn(move || drop(lent));
        read.await.expect("after the lease has come back");
        reader.join().expect("it does not panic");
        assert_eq!(disk.reclaim(), 0);
        file.close().await.expect("close");
    });
}

thread_local! {
    static UNTIL_THREAD_ENDS: std::cell::Cell<Option<mpsc::Sender<()>>> = const { std::cell::Cell::new(None) };
}

#[test]
fn leases_outstanding_at_shutdown_stay_readable_and_are_freed_when_they_return() {
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, "leases_out");
        let out = Arc::new(Mutex::new(None));
        let taken = Arc::clone(&out);
        let path = dir.join("file");
        std::fs::write(&path, pattern_bytes(BLOCK, 9)).expect("write");
        let main = shard_main_from(move |_, platform| {
            let taken = Arc::clone(&taken);
            let path = path.clone();
            async move {
                let disk = platform.disk();
                let file = disk.open(&path, Open::default()).await.expect("open");
                let read = file.read_at(0, BLOCK).await.expect("read");
                file.close().await.expect("close");
                let lent =
                    [read, pattern_buffer(disk, BLOCK, 9)].map(|it| disk.lend(&it, 0..BLOCK));
                let (alive, ended) = mpsc::channel();
                UNTIL_THREAD_ENDS.set(Some(alive));
                *taken.lock().expect("no panic") = Some((lent, ended));
            }
        });
        let threads = ShardThreads::start(options(runtime, &dir, 1), main).expect("it starts");
        assert_eq!(threads.join(), [ShardExit::LeasesOut(2)]);
        let (lent, ended) = out.lock().expect("no panic").take().expect("it was lent");
        for bytes in lent {
            assert_eq!(ended.try_recv(), Err(mpsc::TryRecvError::Empty));
            assert!(bytes == pattern_bytes(BLOCK, 9), "readable after the executor is gone");
        }
        assert_eq!(ended.recv(), Err(mpsc::RecvError), "the thread has freed them and ended");
    });
}

/// After the engine is closed, its file system must be free to be unmounted.
#[test]
fn no_file_in_the_data_directory_stays_open_after_shutdown() {
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, "all_closed");
        let main = shard_main_from(|_, _| async {});
        let threads =
            ShardThreads::start(options(runtime, &dir, 2), main).expect("the runtime starts");
        assert_eq!(threads.join(), [ShardExit::Clean, ShardExit::Clean]);
        let entries = std::fs::read_dir("/proc/self/fd").expect("there is /proc");
        let links = entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        let open: Vec<_> = links.filter(|path| path.starts_with(&dir)).collect();
        assert!(open.is_empty(), "{open:?}");
    });
}

/// Makes thousands of round trips to a file thread. Each is a chance for glommio to park although
/// the result is ready. On a busy machine, only the periodic wake-up in `glommio/timers.rs` keeps
/// this test from hanging.
#[test]
fn no_wakeup_from_a_file_thread_is_lost() {
    for_each_runtime(|runtime| {
        let trips = if runtime == Runtime::Glommio { 20_000 } else { 2_000 };
        run_on_shard_with_runtime(runtime, "hops", move |platform, dir| async move {
            let file = create_file(platform.disk(), &dir).await;
            for _ in 0..trips {
                assert_eq!(file.len().await.expect("length"), 0);
            }
            file.close().await.expect("close");
        });
    });
}
