//! Loom models of the runtime's lock-free stacks, which hold returned leases and tasks that other
//! threads woke.
//!
//! The runtime's dependencies do not compile with `--cfg loom`. `scripts/loom.sh` therefore
//! extracts its modules `lease` and `remote_wake`, and this file stands in for what they import.
#![allow(dead_code, unused_unsafe, reason = "the models use parts of the modules, with safe mocks")]

use std::sync::Arc;

use loom::cell::Cell;
use loom::sync::Notify;
use loom::thread;

include!(env!("CORELOG_LOOM_MODULES"));

loom::lazy_static! {
    static ref EVENT: Notify = Notify::new();
    static ref LINKS: [remote_wake::NextTaskLink; 2] = Default::default();
    /// Non-atomic memory whose ownership passes through a stack. Loom reports any unsynchronised
    /// access.
    static ref MEMORY: [Cell<bool>; 2] = Default::default();
}

mod buffer {
    /// A mock of the runtime's buffer. Dropping its last clone marks the memory as reused.
    #[derive(Clone, Default)]
    pub(super) struct RealBytes(pub(super) std::rc::Rc<[u8; 2]>);

    impl RealBytes {
        pub(super) fn charged_bytes(&self) -> usize {
            0
        }
    }

    impl AsRef<[u8]> for RealBytes {
        fn as_ref(&self) -> &[u8] {
            &*self.0
        }
    }

    impl Drop for RealBytes {
        fn drop(&mut self) {
            if std::rc::Rc::strong_count(&self.0) == 1 && !std::thread::panicking() {
                super::MEMORY[0].set(true);
            }
        }
    }
}

mod tasks {
    use std::num::NonZero;
    use std::ptr::NonNull;

    /// A mock of a woken task, identified by its index.
    pub(super) struct ReadyTask(pub(super) usize);

    impl ReadyTask {
        pub(super) fn into_raw(self) -> NonNull<()> {
            NonNull::without_provenance(NonZero::<usize>::MIN.saturating_add(self.0))
        }

        pub(super) fn from_raw(raw: NonNull<()>) -> ReadyTask {
            ReadyTask(raw.addr().get() - 1)
        }

        pub(super) fn metadata(&self) -> &super::remote_wake::NextTaskLink {
            &super::LINKS[self.0]
        }
    }
}

mod io {
    pub(super) fn write<F>(_event: F, bytes: &[u8]) -> usize {
        super::EVENT.notify();
        bytes.len()
    }
}

fn run_loom_model(run: fn()) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(2);
    model.check(move || {
        // Initialise these here. Lazy initialisation on another thread would add synchronisation
        // that could hide a race.
        let _ = (&*EVENT, &*LINKS, &*MEMORY);
        run();
    });
}

#[test]
fn a_buffer_is_reused_only_after_all_its_leases_are_dropped() {
    run_loom_model(|| {
        let leases = lease::Leases::new(2, 2);
        let buffer = buffer::RealBytes::default();
        let readers = [0..1, 1..2].map(|range| {
            let view = leases.lend(&buffer, range);
            thread::spawn(move || {
                assert!(!MEMORY[0].get(), "reused while it is lent");
                drop(view);
            })
        });
        drop(buffer);
        while !MEMORY[0].get() {
            thread::yield_now();
            leases.reclaim_returned();
        }
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
}

#[test]
fn woken_tasks_reach_an_executor_that_falls_asleep() {
    run_loom_model(|| {
        let event = std::fs::File::open("/dev/null").unwrap().into();
        let remote = Arc::new(remote_wake::RemoteWakeQueue::new(event));
        let wakers = [0, 1].map(|task| {
            let remote = Arc::clone(&remote);
            thread::spawn(move || {
                MEMORY[task].set(true);
                remote.push(tasks::ReadyTask(task));
            })
        });
        let mut ran = 0;
        while ran < wakers.len() {
            remote.prepare_to_sleep();
            if remote.is_empty() {
                EVENT.wait();
            }
            remote.mark_awake();
            remote.take_all(|task| {
                assert!(MEMORY[task.0].replace(false), "a task ran twice");
                ran += 1;
            });
        }
        wakers.into_iter().for_each(|waker| waker.join().unwrap());
    });
}
