//! Tests that wake-ups from other threads are never lost, whatever the event loop is doing.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Poll, Waker};
use std::thread;
use std::time::Duration;

use corelog_testkit::sample_or_full_size;
use corelog_testkit::wait::until;

use super::{executor, run_on_new_executor, yield_until_count};
use crate::Polling;
use crate::ring::{Executor, Options, spawn, yield_now};
use crate::tests::lock_out_other_race_tests;

/// A counter that one thread increments and another waits on.
#[derive(Default)]
struct AwaitableCounter {
    count: AtomicU64,
    waker: Mutex<Option<Waker>>,
}

impl AwaitableCounter {
    fn increment(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        let waker = self.waker.lock().expect("no panic").take();
        waker.into_iter().for_each(Waker::wake);
    }

    async fn wait_for_count(&self, wanted: u64) {
        poll_fn(|cx| {
            *self.waker.lock().expect("no panic") = Some(cx.waker().clone());
            if self.count.load(Ordering::SeqCst) >= wanted {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

/// Spawns a thread with its own executor that plays ping-pong for `rounds` rounds: it waits for
/// `theirs`, then increments `mine`. Once in `pause_every_rounds` rounds it spins for a random time
/// before replying. The first flag of `mode` runs the exchange in a task instead of the main
/// future. The second adds a background task that writes continuously, which makes the loop poll
/// for completions.
fn spawn_ping_pong_thread(
    rounds: u64,
    pause_every_rounds: u64,
    spin: Option<Duration>,
    (mine, theirs): (Arc<AwaitableCounter>, Arc<AwaitableCounter>),
    mode: (bool, bool),
) -> thread::JoinHandle<()> {
    thread::spawn(move || {
        let (in_task, writes) = mode;
        let polling = Polling { spin: spin.unwrap_or_default(), hybrid: true };
        let options = Options { polling, ..Options::default() };
        let executor = Executor::new(options).expect("a ring");
        let play = async move {
            let mut rng = fastrand::Rng::with_seed(rounds ^ pause_every_rounds);
            for round in 1..=rounds {
                theirs.wait_for_count(round).await;
                if round.is_multiple_of(pause_every_rounds) {
                    (0..rng.u32(..2048)).for_each(|_| std::hint::spin_loop());
                }
                mine.increment();
            }
        };
        let dir = super::temp_dir();
        executor.run(async {
            if writes {
                spawn(super::io::write_forever(dir.path().join("beside")));
            }
            match in_task {
                false => play.await,
                true => {
                    // Wait for the task on a counter, without yielding or a timer. The event loop
                    // can then go to sleep, so a lost wake-up would hang the test.
                    let ended = Arc::new(AwaitableCounter::default());
                    let theirs = Arc::clone(&ended);
                    spawn(async move {
                        play.await;
                        theirs.increment();
                    });
                    ended.wait_for_count(1).await;
                }
            }
        });
    })
}

#[test]
fn no_wakeup_is_lost_between_two_executors() {
    let _cores = lock_out_other_race_tests();
    let spin = Some(Duration::from_micros(20));
    // The cases cover tasks and main futures, with and without background writes and spinning.
    let cases = [
        (5_000, None, (true, false)),
        (5_000, None, (false, false)),
        (5_000, None, (true, true)),
        (15_000, spin, (true, false)),
    ];
    for (rounds, spin, mode) in cases {
        let rounds = rounds * sample_or_full_size(1, 14);
        let a = Arc::new(AwaitableCounter::default());
        let b = Arc::new(AwaitableCounter::default());
        let one = spawn_ping_pong_thread(rounds, 3, spin, (Arc::clone(&a), Arc::clone(&b)), mode);
        let two = spawn_ping_pong_thread(rounds, 7, spin, (Arc::clone(&b), Arc::clone(&a)), mode);
        b.increment();
        for goal in (0..=rounds).step_by(1_000) {
            until("the next rounds", || b.count.load(Ordering::SeqCst), |round| *round > goal);
        }
        one.join().expect("the first player ends");
        two.join().expect("the second player ends");
        assert_eq!(a.count.load(Ordering::SeqCst), rounds);
    }
}

#[test]
fn a_million_remote_wakeups_of_many_tasks_all_arrive() {
    const TASKS: usize = 64;
    const WAKEUPS_PER_TASK: u64 = 16_384;
    let signals: Vec<Arc<AwaitableCounter>> = (0..TASKS).map(|_| Arc::default()).collect();
    let theirs = signals.clone();
    let senders: Vec<_> = (0..2)
        .map(|sender| {
            let signals = theirs.clone();
            thread::spawn(move || {
                for round in 0..WAKEUPS_PER_TASK / 2 {
                    signals.iter().for_each(|signal| signal.increment());
                    if round.is_multiple_of(64) && sender == 0 {
                        thread::yield_now();
                    }
                }
            })
        })
        .collect();
    run_on_new_executor(async {
        let ended = Arc::new(AwaitableCounter::default());
        for signal in &signals {
            let signal = Arc::clone(signal);
            let ended = Arc::clone(&ended);
            spawn(async move {
                for wanted in 1..=WAKEUPS_PER_TASK {
                    signal.wait_for_count(wanted).await;
                }
                ended.increment();
            });
        }
        ended.wait_for_count(TASKS as u64).await;
    });
    senders.into_iter().for_each(|sender| sender.join().expect("it sends"));
}

#[test]
fn remotely_woken_tasks_run_in_wakeup_order() {
    let signals: Vec<Arc<AwaitableCounter>> = (0..100).map(|_| Arc::default()).collect();
    let seen = Rc::new(RefCell::new(Vec::new()));
    run_on_new_executor(async {
        for (number, signal) in signals.iter().enumerate() {
            let signal = Arc::clone(signal);
            let seen = Rc::clone(&seen);
            spawn(async move {
                signal.wait_for_count(1).await;
                seen.borrow_mut().push(number);
            });
        }
        while signals.iter().any(|signal| signal.waker.lock().expect("no panic").is_none()) {
            yield_now().await;
        }
        // The event loop is blocked meanwhile, so it finds all wake-ups at once.
        let raise = || signals.iter().rev().for_each(|signal| signal.increment());
        thread::scope(|scope| scope.spawn(raise).join()).expect("it raises");
        while seen.borrow().len() < signals.len() {
            yield_now().await;
        }
    });
    assert!(seen.borrow().iter().copied().eq((0..100).rev()), "{seen:?}");
}

#[test]
fn a_remotely_woken_task_does_not_wait_for_all_local_tasks() {
    let signal = Arc::new(AwaitableCounter::default());
    let seen = Rc::new(Cell::new(None));
    let theirs = Arc::clone(&signal);
    let count = Rc::new(Cell::new(0));
    run_on_new_executor(async {
        let observed = Rc::clone(&seen);
        let before = Rc::clone(&count);
        spawn(async move {
            theirs.wait_for_count(1).await;
            observed.set(Some(before.get()));
        });
        yield_now().await;
        for _ in 0..1_000 {
            let count = Rc::clone(&count);
            spawn(async move { count.set(count.get() + 1) });
        }
        thread::scope(|scope| scope.spawn(|| signal.increment()).join()).expect("it raises");
        yield_until_count(&count, 1_000).await;
    });
    let before = seen.get().expect("it ran");
    assert!(before < 40, "{before} tasks of this thread ran before it");
}

#[test]
fn a_busy_event_loop_receives_remote_wakeups() {
    let signal = Arc::new(AwaitableCounter::default());
    let (echo, echoed) = mpsc::channel();
    let theirs = Arc::clone(&signal);
    let sender = thread::spawn(move || {
        for _ in 0..1_000 {
            theirs.increment();
            echoed.recv().expect("the task answers");
        }
    });
    run_on_new_executor(async {
        let ended = Rc::new(Cell::new(0));
        let theirs = Rc::clone(&ended);
        spawn(async move {
            for round in 1..=1_000 {
                signal.wait_for_count(round).await;
                echo.send(()).expect("the sender waits");
            }
            theirs.set(1);
        });
        // This keeps yielding, so the run queue is never empty.
        yield_until_count(&ended, 1).await;
    });
    sender.join().expect("it sends");
}

#[test]
fn wakers_may_outlive_their_tasks_and_their_executor() {
    let (give, wakers) = mpsc::channel::<Waker>();
    let executor = executor();
    executor.run(async {
        for number in 0..100 {
            let give = give.clone();
            spawn(poll_fn(move |cx| {
                give.send(cx.waker().clone()).expect("the receiver exists");
                if number % 2 == 0 { Poll::Ready(()) } else { Poll::Pending }
            }));
        }
        yield_now().await;
        yield_now().await;
    });
    drop(executor);
    drop(give);
    let thread = thread::spawn(move || wakers.into_iter().map(|waker| waker.wake_by_ref()).count());
    // Each task has been polled once by now, and has sent its waker.
    assert!(thread.join().expect("no panic") >= 100);
}

#[test]
fn a_task_is_dropped_on_its_own_thread_despite_remote_wakers() {
    struct AssertsThreadOnDrop(thread::ThreadId, Rc<Cell<usize>>);
    impl Drop for AssertsThreadOnDrop {
        fn drop(&mut self) {
            assert_eq!(thread::current().id(), self.0, "dropped on another thread");
            self.1.set(self.1.get() + 1);
        }
    }
    let dropped = Rc::new(Cell::new(0));
    run_on_new_executor(async {
        let (give, wakers) = mpsc::channel::<Waker>();
        let thread = thread::spawn(move || wakers.into_iter().for_each(drop));
        for _ in 0..1_000 {
            let check = AssertsThreadOnDrop(thread::current().id(), Rc::clone(&dropped));
            let give = give.clone();
            spawn(async move {
                let _check = check;
                poll_fn(|cx| {
                    give.send(cx.waker().clone()).expect("the thread lives");
                    Poll::<()>::Pending
                })
                .await;
            });
        }
        drop(give);
        yield_now().await;
        drop(thread);
    });
    assert_eq!(dropped.get(), 1_000);
}

#[test]
fn remote_wakeups_during_shutdown_do_not_leak_tasks() {
    for _ in 0..50 {
        let stop = Arc::new(AtomicBool::new(false));
        let signals: Vec<Arc<AwaitableCounter>> = (0..9).map(|_| Arc::default()).collect();
        let theirs = signals.clone();
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                theirs.iter().for_each(|signal| signal.increment());
            }
        });
        let held = Rc::new(());
        let executor = executor();
        executor.run(async {
            for signal in &signals[1..] {
                let signal = Arc::clone(signal);
                let held = Rc::clone(&held);
                spawn(async move {
                    for wanted in 0.. {
                        signal.wait_for_count(wanted).await;
                    }
                    drop(held);
                });
            }
            // The tasks have run, and the thread is waking them.
            yield_now().await;
            signals[0].wait_for_count(signals[0].count.load(Ordering::SeqCst) + 100).await;
        });
        drop(executor);
        assert_eq!(Rc::strong_count(&held), 1, "a task was not dropped");
        stop.store(true, Ordering::Relaxed);
        thread.join().expect("no panic");
    }
}
