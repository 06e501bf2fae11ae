//! Wakes an executor that has not run any task yet.
//!
//! glommio can park before its first task (see `timers`). No waker or timer exists at that point, and its
//! eventfd is private, so only a signal ends the wait. SIGURG is ignored by default, and programs that
//! handle it must tolerate spurious ones.
#![allow(unsafe_code, reason = "rustix has no stable call that signals one thread")]

use std::sync::{Arc, LazyLock};
use std::task::{Wake, Waker};

use rustix::process::{Pid, getpid};

/// An ignored signal interrupts nothing. The handler calls the previous one, if any.
static HAS_HANDLER: LazyLock<bool> =
    LazyLock::new(|| signal_hook::flag::register(libc::SIGURG, Arc::default()).is_ok());

struct Interrupt(Pid);

/// A waker that interrupts the wait of the calling thread, unless that blocks SIGURG.
pub(super) fn this_thread() -> Waker {
    Arc::new(Interrupt(rustix::thread::gettid())).into()
}

impl Wake for Interrupt {
    fn wake(self: Arc<Self>) {
        if *HAS_HANDLER {
            let (process, thread) = (getpid().as_raw_pid(), self.0.as_raw_pid());
            // SAFETY: the call takes no pointers, and reaches only threads of this process.
            unsafe { libc::syscall(libc::SYS_tgkill, process, thread, libc::SIGURG) };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;
    use std::time::Duration;

    use rustix::event::{Timespec, poll};

    use super::*;

    #[test]
    fn a_wake_interrupts_the_wait_of_its_thread() {
        let (sender, receiver) = channel();
        let waiter = thread::spawn(move || {
            sender.send(this_thread()).unwrap();
            poll(&mut [], Some(&Timespec { tv_sec: 20, tv_nsec: 0 }))
        });
        let waker = receiver.recv().unwrap();
        while !waiter.is_finished() {
            waker.wake_by_ref();
            thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(waiter.join().unwrap(), Err(rustix::io::Errno::INTR));
    }
}
