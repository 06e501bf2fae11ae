//! Tests of task ordering, shutdown and panics.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::task::Poll;

use super::{executor, run_on_new_executor, yield_until_count};
use crate::ring::{
    Executor, Options, loop_iterations, spawn, with_cross_thread_wake_priority, yield_now,
    yield_until_io_polled,
};

#[test]
fn tasks_run_in_spawn_order_and_never_inside_spawn() {
    let seen = Rc::new(RefCell::new(Vec::new()));
    run_on_new_executor(async {
        for number in 0..100 {
            let theirs = Rc::clone(&seen);
            spawn(async move { theirs.borrow_mut().push(number) });
        }
        assert!(seen.borrow().is_empty(), "one ran inside its spawner");
        while seen.borrow().len() < 100 {
            yield_now().await;
        }
    });
    assert!(seen.borrow().iter().copied().eq(0..100), "{seen:?}");
}

#[test]
fn a_yielding_task_moves_to_the_back_of_the_queue() {
    let seen = Rc::new(RefCell::new(String::new()));
    let ended = Rc::new(Cell::new(0));
    run_on_new_executor(async {
        for name in ["a", "b", "c"] {
            let seen = Rc::clone(&seen);
            let ended = Rc::clone(&ended);
            spawn(async move {
                for _ in 0..3 {
                    seen.borrow_mut().push_str(name);
                    yield_now().await;
                }
                ended.set(ended.get() + 1);
            });
        }
        yield_until_count(&ended, 3).await;
    });
    assert_eq!(*seen.borrow(), "abcabcabc");
}

#[test]
fn a_task_woken_with_cross_thread_priority_runs_before_tasks_that_were_already_ready() {
    let ran = Rc::new(Cell::new(0));
    let positions = Rc::new(RefCell::new(Vec::new()));
    run_on_new_executor(async {
        let [prioritised, ordinary] = [(); 2].map(|()| {
            let (wake, woken) = oneshot::channel::<()>();
            let ran = Rc::clone(&ran);
            let positions = Rc::clone(&positions);
            spawn(async move {
                ran.set(ran.get() + 1);
                woken.await.unwrap();
                positions.borrow_mut().push(ran.replace(ran.get() + 1));
            });
            wake
        });
        yield_until_count(&ran, 2).await;
        ran.set(0);
        for ran in std::iter::repeat_n(Rc::clone(&ran), 10) {
            spawn(async move { ran.set(ran.get() + 1) });
        }
        with_cross_thread_wake_priority(|| prioritised.send(()).unwrap());
        ordinary.send(()).unwrap();
        yield_until_count(&ran, 12).await;
    });
    assert!(matches!(positions.borrow()[..], [0 | 1, 11]), "{positions:?}");
}

#[test]
fn a_self_waking_task_does_not_starve_the_event_loop() {
    let count = Rc::new(Cell::new(0));
    run_on_new_executor(async {
        let busy = Rc::clone(&count);
        spawn(poll_fn(move |cx| {
            busy.set(busy.get() + 1);
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        for _ in 0..10 {
            yield_until_io_polled().await;
        }
    });
    assert!(count.get() >= 9, "it ran {} times in ten iterations", count.get());
}

#[test]
fn a_task_that_yields_for_io_resumes_in_a_later_event_loop_iteration() {
    run_on_new_executor(async {
        let before = loop_iterations();
        assert_eq!(loop_iterations(), before, "the loop does not advance during a poll");
        yield_until_io_polled().await;
        let after = loop_iterations();
        assert!(after > before);
        yield_until_io_polled().await;
        assert!(loop_iterations() > after);
    });
}

#[test]
fn panics_in_tasks_and_destructors_do_not_affect_other_tasks() {
    struct PanicsOnDrop;
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("from a destructor, on purpose");
        }
    }
    let ended = Rc::new(Cell::new(0));
    let executor = executor();
    executor.run(async {
        spawn(async { panic!("from a task, on purpose") });
        spawn(async { std::panic::panic_any(PanicsOnDrop) });
        spawn(async {
            let _guard = PanicsOnDrop;
            yield_now().await;
        });
        let guard = PanicsOnDrop;
        // This task is dropped with the executor.
        spawn(async move {
            let _guard = guard;
            pending::<()>().await;
        });
        let theirs = Rc::clone(&ended);
        spawn(async move { theirs.set(1) });
        yield_until_count(&ended, 1).await;
    });
    drop(executor);
    // The thread can still create a new executor.
    run_on_new_executor(async {});
}

#[test]
fn a_main_future_panic_propagates_and_leaves_the_executor_usable() {
    let executor = executor();
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        executor.run(async {
            yield_now().await;
            panic!("from main, on purpose");
        })
    }));
    assert!(panicked.is_err());
    executor.run(yield_now());
}

#[test]
fn dropping_the_executor_also_drops_tasks_spawned_by_destructors() {
    struct SpawnsOnDrop(Rc<Cell<usize>>);
    impl Drop for SpawnsOnDrop {
        fn drop(&mut self) {
            self.0.set(self.0.get() + 1);
            let count = Rc::clone(&self.0);
            // Each nested task is dropped inside `spawn`, which runs this destructor again.
            if count.get() < 10 {
                let next = SpawnsOnDrop(count);
                spawn(async move { drop(next) });
            }
        }
    }
    let count = Rc::new(Cell::new(0));
    let executor = executor();
    executor.run(async {
        let task = SpawnsOnDrop(Rc::clone(&count));
        spawn(async move {
            pending::<()>().await;
            drop(task);
        });
        yield_now().await;
    });
    assert_eq!(count.get(), 0);
    drop(executor);
    assert_eq!((count.get(), Rc::strong_count(&count)), (10, 1));
}

#[test]
fn unfinished_tasks_continue_when_the_executor_is_run_again() {
    let count = Rc::new(Cell::new(0));
    let executor = executor();
    let theirs = Rc::clone(&count);
    executor.run(async {
        spawn(async move {
            loop {
                theirs.set(theirs.get() + 1);
                yield_now().await;
            }
        });
    });
    let first = count.get();
    assert!(first >= 1, "what is ready when the main future ends runs once more");
    executor.run(yield_until_count(&count, first + 5));
}

#[test]
fn a_thread_has_one_executor_at_a_time() {
    let first = executor();
    let error = Executor::new(Options::default()).map(|_| ()).expect_err("two on a thread");
    assert!(error.to_string().contains("already"), "{error}");
    drop(first);
    drop(executor());
}
