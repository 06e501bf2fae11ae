//! Denies system calls, as the default seccomp profiles of container engines do with io_uring.

use std::panic::resume_unwind;
use std::thread;

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// Runs `work` on a thread whose io_uring system calls fail with `errno`. The threads and processes that
/// it starts inherit the filter. Needs no privileges.
pub fn without_io_uring<T: Send>(errno: i32, work: impl FnOnce() -> T + Send) -> T {
    let calls = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];
    let filtered = || {
        deny_on_this_thread(&calls, errno);
        work()
    };
    thread::scope(|scope| scope.spawn(filtered).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// Makes the system `calls` fail with `errno` on this thread, and on those that it starts from now on.
pub fn deny_on_this_thread(calls: &[libc::c_long], errno: i32) {
    let filter = SeccompFilter::new(
        calls.iter().map(|call| (*call, Vec::new())).collect(),
        SeccompAction::Allow,
        SeccompAction::Errno(errno.cast_unsigned()),
        std::env::consts::ARCH.try_into().expect("a supported architecture"),
    );
    let program = filter.and_then(BpfProgram::try_from).expect("a valid filter");
    seccompiler::apply_filter(&program).expect("the kernel supports seccomp");
}
