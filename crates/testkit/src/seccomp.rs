//! Denies io_uring, as the default seccomp profiles of container engines do.

use std::panic::resume_unwind;
use std::thread;

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// Runs `work` on a thread whose io_uring system calls fail with `errno`. The threads and processes that
/// it starts inherit the filter. Needs no privileges.
pub fn without_io_uring<T: Send>(errno: i32, work: impl FnOnce() -> T + Send) -> T {
    let calls = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];
    let filter = SeccompFilter::new(
        calls.map(|call| (call, Vec::new())).into(),
        SeccompAction::Allow,
        SeccompAction::Errno(errno.cast_unsigned()),
        std::env::consts::ARCH.try_into().expect("a supported architecture"),
    );
    let program = filter.and_then(BpfProgram::try_from).expect("a valid filter");
    let filtered = || {
        seccompiler::apply_filter(&program).expect("the kernel supports seccomp");
        work()
    };
    thread::scope(|scope| scope.spawn(filtered).join()).unwrap_or_else(|panic| resume_unwind(panic))
}
