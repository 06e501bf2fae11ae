//! The startup probe of io_uring. It returns a clear error before glommio can panic or exit the
//! process.

use std::fs;
use std::io;

use io_uring::{IoUring, Probe, opcode};
use rustix::process::{Resource, getrlimit};

use crate::memory::memlock::{is_out_of_memory, retry_until_refunded};
use crate::runtime_selection::Runtime;

/// The minimum RLIMIT_MEMLOCK that glommio requires at startup, regardless of how much memory it
/// then locks. Where rings are charged to that limit, it is enough for a few shards.
const MEMLOCK_MIN: u64 = 512 * 1024;

/// The io_uring operations that the default runtime requires, by opcode and kernel name. Opening
/// fails if one is missing, because glommio 0.9 would exit the process.
pub const URING_OPERATIONS: [(u8, &str); 23] = [
    (opcode::Nop::CODE, "NOP"),
    (opcode::Readv::CODE, "READV"),
    (opcode::Writev::CODE, "WRITEV"),
    (opcode::Fsync::CODE, "FSYNC"),
    (opcode::ReadFixed::CODE, "READ_FIXED"),
    (opcode::WriteFixed::CODE, "WRITE_FIXED"),
    (opcode::PollAdd::CODE, "POLL_ADD"),
    (opcode::PollRemove::CODE, "POLL_REMOVE"),
    (opcode::SendMsg::CODE, "SENDMSG"),
    (opcode::RecvMsg::CODE, "RECVMSG"),
    (opcode::Timeout::CODE, "TIMEOUT"),
    (opcode::TimeoutRemove::CODE, "TIMEOUT_REMOVE"),
    (opcode::Accept::CODE, "ACCEPT"),
    (opcode::LinkTimeout::CODE, "LINK_TIMEOUT"),
    (opcode::Connect::CODE, "CONNECT"),
    (opcode::Fallocate::CODE, "FALLOCATE"),
    (opcode::OpenAt::CODE, "OPENAT"),
    (opcode::Close::CODE, "CLOSE"),
    (opcode::Statx::CODE, "STATX"),
    (opcode::Read::CODE, "READ"),
    (opcode::Write::CODE, "WRITE"),
    (opcode::Send::CODE, "SEND"),
    (opcode::Recv::CODE, "RECV"),
];

/// The io_uring operations that the ring runtime requires.
const RING_RUNTIME_REQUIRED_OPCODES: [(u8, &str); 7] = [
    (opcode::Read::CODE, "READ"),
    (opcode::Write::CODE, "WRITE"),
    (opcode::ReadFixed::CODE, "READ_FIXED"),
    (opcode::WriteFixed::CODE, "WRITE_FIXED"),
    (opcode::Fsync::CODE, "FSYNC"),
    (opcode::PollAdd::CODE, "POLL_ADD"),
    (opcode::AsyncCancel::CODE, "ASYNC_CANCEL"),
];

const EPOLL_HINT: &str = "or select the epoll runtime (--runtime epoll), which needs no io_uring";

/// The reason why io_uring cannot be used on this machine.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UringError {
    /// The kernel refused to create a ring.
    #[error("io_uring cannot be used ({source}): {}; {EPOLL_HINT}", advice_for_setup_error(.source, .facts))]
    Refused {
        /// The operating system's error.
        source: io::Error,
        /// The relevant system settings at the time.
        facts: Facts,
    },
    /// The kernel lacks operations or features that the chosen runtime needs.
    #[error(
        "the kernel's io_uring lacks {}: the runtime {runtime} needs Linux {} or newer; {EPOLL_HINT}",
        .operations.join(", "), min_linux_version(*.runtime)
    )]
    Missing {
        /// The runtime.
        runtime: Runtime,
        /// The missing io_uring operations and features.
        operations: Vec<&'static str>,
    },
    /// RLIMIT_MEMLOCK is too low.
    #[error(
        "RLIMIT_MEMLOCK is {limit} bytes, at least {MEMLOCK_MIN} are needed: raise it \
         (`ulimit -l`, systemd LimitMEMLOCK=, docker --ulimit memlock=)"
    )]
    Memlock {
        /// The limit, in bytes.
        limit: u64,
    },
}

impl UringError {
    /// Returns the cause and its remedy if the system's settings or the kernel rule out io_uring.
    /// Returns `None` for other failures, such as a shortage of a resource.
    pub(crate) fn unavailability_reason(&self) -> Option<String> {
        match self {
            UringError::Refused { source, facts } => matches!(
                source.raw_os_error(),
                Some(libc::EPERM | libc::EACCES | libc::ENOSYS | libc::EINVAL | libc::EOPNOTSUPP)
            )
            .then(|| advice_for_setup_error(source, facts)),
            UringError::Missing { runtime, .. } => Some(format!(
                "the kernel is too old: use Linux {} or newer",
                min_linux_version(*runtime)
            )),
            UringError::Memlock { .. } => Some(self.to_string()),
        }
    }
}

/// The system settings that restrict io_uring.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Facts {
    /// `kernel.io_uring_disabled`: 0 allowed, 1 for a group only, 2 disabled for all. `None` if the
    /// kernel has no such setting.
    pub disabled: Option<u8>,
    /// RLIMIT_MEMLOCK in bytes, or `None` if unlimited.
    pub memlock: Option<u64>,
    /// RLIMIT_NOFILE, or `None` if unlimited.
    pub files: Option<u64>,
}

impl Facts {
    fn read_system_settings() -> Facts {
        let knob = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok();
        Facts {
            disabled: knob.and_then(|text| text.trim().parse().ok()),
            memlock: getrlimit(Resource::Memlock).current,
            files: getrlimit(Resource::Nofile).current,
        }
    }
}

/// Checks that a ring can be created, and that it supports everything `runtime` needs.
pub(crate) fn check_io_uring_support(runtime: Runtime) -> Result<(), UringError> {
    let required: &[_] = match runtime {
        Runtime::Glommio => &URING_OPERATIONS,
        Runtime::Ring => &RING_RUNTIME_REQUIRED_OPCODES,
        Runtime::Epoll => return Ok(()),
    };
    let facts = Facts::read_system_settings();
    let is_too_low = |limit: &u64| runtime == Runtime::Glommio && *limit < MEMLOCK_MIN;
    if let Some(limit) = facts.memlock.filter(is_too_low) {
        return Err(UringError::Memlock { limit });
    }
    let mut probe = Probe::new();
    let ring = retry_until_refunded(|| IoUring::new(2))
        .and_then(|ring| ring.submitter().register_probe(&mut probe).map(|()| ring))
        // Submit as well, so that all three io_uring system calls (setup, register and enter) are
        // tested. A seccomp filter may deny any one of them.
        .and_then(|ring| ring.submit().map(|_| ring))
        .map_err(|source| UringError::Refused { source, facts })?;
    let lacking = required.iter().filter(|(code, _)| !probe.is_supported(*code));
    let mut operations: Vec<_> = lacking.map(|(_, name)| *name).collect();
    // Multishot poll has no feature flag. Resource tagging, which has one, arrived in the same
    // kernel release.
    if runtime == Runtime::Ring && !ring.params().is_feature_resource_tagging() {
        operations.push("multishot POLL_ADD");
    }
    if operations.is_empty() { Ok(()) } else { Err(UringError::Missing { runtime, operations }) }
}

/// Fails if RLIMIT_MEMLOCK is very low and the kernel charges rings to it.
///
/// It requests a ring that is larger than the limit, so the answer does not depend on what the
/// user's other processes have locked at the moment.
pub(crate) fn check_room_for_rings() -> Result<(), UringError> {
    const COMPLETION_ENTRY_BYTES: u64 = 16;
    let is_refused = |limit: u64| {
        let entries = (limit / COMPLETION_ENTRY_BYTES) as u32 + 2;
        let ring: io::Result<IoUring> = IoUring::builder().setup_cqsize(entries).build(2);
        ring.is_err_and(|error| is_out_of_memory(&error))
    };
    match getrlimit(Resource::Memlock).current {
        Some(limit) if limit < MEMLOCK_MIN && is_refused(limit) => {
            Err(UringError::Memlock { limit })
        }
        _ => Ok(()),
    }
}

/// Returns the oldest Linux version that supports `runtime`.
fn min_linux_version(runtime: Runtime) -> &'static str {
    if runtime == Runtime::Glommio { "5.8" } else { "5.13" }
}

fn advice_for_setup_error(source: &io::Error, facts: &Facts) -> String {
    match (source.raw_os_error(), facts.disabled) {
        (Some(libc::EPERM), Some(value @ 1..)) => format!(
            "the sysctl kernel.io_uring_disabled is {value}: set it to 0 (or 1 and add this user \
             to kernel.io_uring_group)"
        ),
        (Some(libc::EPERM | libc::EACCES), _) => {
            "a security policy forbids it, usually a container's seccomp profile: allow \
             io_uring_setup, io_uring_enter and io_uring_register there"
                .to_owned()
        }
        (Some(libc::ENOSYS), _) => {
            "the kernel was built without io_uring, is older than 5.8, or a seccomp profile hides \
             it: allow io_uring_setup, io_uring_enter and io_uring_register there"
                .to_owned()
        }
        (Some(libc::ENOMEM), _) => format!(
            "locked memory is exhausted; RLIMIT_MEMLOCK is {}: raise it (`ulimit -l`, systemd \
             LimitMEMLOCK=, docker --ulimit memlock=)",
            format_limit(facts.memlock)
        ),
        (Some(libc::EMFILE), _) => format!(
            "out of file descriptors; RLIMIT_NOFILE is {}: raise it (`ulimit -n`, systemd \
             LimitNOFILE=)",
            format_limit(facts.files)
        ),
        (Some(libc::EINVAL), _) => "the kernel is too old: use Linux 5.13 or newer".to_owned(),
        _ => "see io_uring_setup(2)".to_owned(),
    }
}

fn format_limit(value: Option<u64>) -> String {
    value.map_or_else(|| "unlimited".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_io_uring_setup_error_names_the_system_limit_its_value_and_how_to_fix_it() {
        let facts = Facts { disabled: Some(2), memlock: Some(65_536), files: Some(64) };
        let cases: [(i32, &[&str]); 5] = [
            (libc::EPERM, &["kernel.io_uring_disabled is 2", "set it to 0"]),
            (libc::ENOSYS, &["seccomp", "5.8"]),
            (libc::ENOMEM, &["RLIMIT_MEMLOCK is 65536", "raise it"]),
            (libc::EMFILE, &["RLIMIT_NOFILE is 64", "raise it"]),
            (libc::EIO, &["io_uring_setup(2)"]),
        ];
        for (errno, wanted) in cases {
            let source = io::Error::from_raw_os_error(errno);
            let text = UringError::Refused { source, facts: facts.clone() }.to_string();
            for want in wanted {
                assert!(text.contains(want), "{errno}: {text}");
            }
        }
        let allowed = Facts { disabled: Some(0), ..facts };
        let source = io::Error::from_raw_os_error(libc::EPERM);
        let text = UringError::Refused { source, facts: allowed }.to_string();
        assert!(text.contains("seccomp profile"), "{text}");
    }

    #[test]
    fn a_missing_operation_error_names_the_operations_and_the_runtime() {
        let operations = vec!["READ_FIXED", "multishot POLL_ADD"];
        let text = UringError::Missing { runtime: Runtime::Ring, operations }.to_string();
        let want = "lacks READ_FIXED, multishot POLL_ADD: the runtime ring needs Linux 5.13";
        assert!(text.contains(want), "{text}");
    }

    #[test]
    fn the_required_operations_contain_no_duplicates() {
        let mut codes: Vec<u8> = URING_OPERATIONS.iter().map(|(code, _)| *code).collect();
        codes.sort_unstable();
        codes.dedup();
        assert_eq!(codes.len(), URING_OPERATIONS.len());
    }

    #[test]
    fn the_io_uring_probe_passes_on_the_test_machine() {
        for runtime in Runtime::ALL {
            check_io_uring_support(runtime).expect("the tests need io_uring");
        }
    }
}
