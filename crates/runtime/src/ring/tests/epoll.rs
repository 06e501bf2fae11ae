//! Tests of the executor without io_uring.

use std::cell::Cell;
use std::fs;
use std::os::fd::AsFd;
use std::rc::Rc;

use corelog_io::BLOCK;
use corelog_testkit::wait::until;

use super::io::{adopt, assert_round_trip, filled_buffer, open, read};
use super::{is_pending, park_until_woken, temp_dir, with_timeout, yield_until_count};
use crate::io_thread_limits::EPOLL_POOL_THREADS_MAX;
use crate::ring::{Executor, Options, loop_iterations, spawn, wait_until_readable};

fn executor() -> Executor {
    let io_thread_cpus = Some(rustix::thread::sched_getaffinity(None).unwrap());
    Executor::new(Options { epoll_io_thread_cpus: io_thread_cpus, ..Options::default() }).unwrap()
}

fn run_on_epoll_executor(main: impl Future<Output = ()>) {
    executor().run(with_timeout(main));
}

#[test]
fn file_operations_return_the_kernels_results_and_errors() {
    let dir = temp_dir();
    run_on_epoll_executor(async {
        assert_round_trip(&adopt(open(&dir.path().join("a")))).await;
        let full = adopt(fs::File::create("/dev/full").unwrap());
        let error = full.write(&filled_buffer(BLOCK, 1), 0, 0, false).await.unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ENOSPC));
        assert_eq!(full.fdatasync().await.unwrap_err().raw_os_error(), Some(libc::EINVAL));
    });
}

#[test]
fn io_threads_are_bounded_and_exit_when_idle_or_at_shutdown() {
    // Threads inherit seccomp filters, so the number of filters distinguishes this test's threads
    // from those of other tests.
    let threads = || {
        let filters = |task: std::path::PathBuf| {
            let status = fs::read_to_string(task.join("status")).unwrap_or_default();
            status.lines().find(|line| line.starts_with("Seccomp_filters")).map(str::to_owned)
        };
        let own = filters("/proc/thread-self".into());
        let tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
        tasks.filter(|task| filters(task.path()) == own).count() - 1
    };
    let dir = temp_dir();
    let burst = || {
        let executor = executor();
        let file = executor.run(async { adopt(open(&dir.path().join("a"))) });
        executor.run(with_timeout(async {
            let blocks: Vec<_> =
                (0..1_000).map(|number| filled_buffer(BLOCK, number as u8)).collect();
            let mut writes: Vec<_> = blocks
                .iter()
                .zip(0..)
                .map(|(it, at)| Box::pin(file.write(it, 0, at * 4096, false)))
                .collect();
            for write in &mut writes {
                assert!(is_pending(write).await);
            }
            for write in writes {
                assert_eq!(write.await.unwrap(), BLOCK);
            }
            assert!((2..=EPOLL_POOL_THREADS_MAX).contains(&threads()), "{} threads", threads());
        }));
        let trickle = || {
            let write = async { file.write(&filled_buffer(BLOCK, 0), 0, 0, false).await };
            assert_eq!(executor.run(with_timeout(write)).unwrap(), BLOCK);
            threads()
        };
        until("one thread is left for a light load", trickle, |threads| *threads <= 1);
        executor.run(with_timeout(async {
            for number in 0..1_000 {
                assert_eq!(read(&file, number * 4096, BLOCK).await, [number as u8; BLOCK]);
            }
        }));
        drop((file, executor));
        until("the last thread ends", threads, |threads| *threads == 0);
    };
    use corelog_testkit::without_io_uring;
    without_io_uring(libc::EPERM, || without_io_uring(libc::EPERM, burst));
}

#[test]
fn no_completion_wakeup_is_lost() {
    run_on_epoll_executor(async {
        let null = adopt(fs::File::create("/dev/null").unwrap());
        let block = filled_buffer(BLOCK, 1);
        for _ in 0..20_000 {
            assert_eq!(null.write(&block, 0, 0, false).await.unwrap(), BLOCK);
        }
    });
}

#[test]
fn each_readiness_wait_completes_separately_and_leaves_the_loop_idle() {
    run_on_epoll_executor(async {
        let ended = Rc::new(Cell::new(0));
        let pipes: Vec<_> = (0..12).map(|_| rustix::pipe::pipe().unwrap()).collect();
        for (number, (reader, _)) in pipes.iter().enumerate() {
            let wait = wait_until_readable(reader.as_fd()).unwrap();
            let ended = Rc::clone(&ended);
            spawn(async move {
                wait.await;
                ended.set(ended.get() | 1 << number);
            });
        }
        wait_until_readable(tempfile::tempfile().unwrap().as_fd()).unwrap().await;
        let mut expected = 0;
        for number in (0..12).map(|step| step * 5 % 12) {
            rustix::io::write(&pipes[number].1, b"x").unwrap();
            expected |= 1 << number;
            yield_until_count(&ended, expected).await;
            assert_eq!(ended.get(), expected);
        }
        let before = loop_iterations();
        park_until_woken().await;
        assert!(loop_iterations() - before < 10, "the loop spins");
    });
}
