//! Hardware performance counters of this process, where the machine and the kernel allow them.
//!
//! Most virtual machines and containers do not, and then every reading is `None`.
#![expect(unsafe_code, reason = "perf_event_open has no safe wrapper here; crates/UNSAFE.md")]

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

const PERF_TYPE_HARDWARE: u32 = 0;
#[cfg(test)]
const PERF_TYPE_SOFTWARE: u32 = 1;
const PERF_COUNT_HW_CPU_CYCLES: u64 = 0;
const PERF_COUNT_HW_INSTRUCTIONS: u64 = 1;
#[cfg(test)]
const PERF_COUNT_SW_TASK_CLOCK: u64 = 1;

/// The flag that makes a counter include threads that are started later.
const PERF_ATTR_FLAG_INHERIT: u64 = 1 << 1;
/// Counts only user mode, because an unprivileged process may not count anything else.
const PERF_ATTR_FLAG_EXCLUDE_KERNEL: u64 = 1 << 5;
const PERF_ATTR_FLAG_EXCLUDE_HYPERVISOR: u64 = 1 << 6;
/// Makes a read also return the time enabled and the time running, which show how long the counter
/// was scheduled on the hardware.
const PERF_FORMAT_TIME_ENABLED_AND_RUNNING: u64 = 3;

/// `struct perf_event_attr` in its first version (PERF_ATTR_SIZE_VER0), which every kernel accepts.
#[repr(C)]
#[derive(Default)]
struct PerfEventAttr {
    kind: u32,
    size: u32,
    config: u64,
    sample_period: u64,
    sample_type: u64,
    read_format: u64,
    flags: u64,
    wakeup_events: u32,
    breakpoint_type: u32,
    breakpoint_address: u64,
}

/// The hardware counters. Each is `None` if it could not be opened.
#[derive(Debug)]
pub(super) struct HardwareCounters {
    instructions: Option<File>,
    cycles: Option<File>,
}

impl HardwareCounters {
    pub(super) fn open() -> HardwareCounters {
        HardwareCounters {
            instructions: open_perf_counter(PERF_TYPE_HARDWARE, PERF_COUNT_HW_INSTRUCTIONS),
            cycles: open_perf_counter(PERF_TYPE_HARDWARE, PERF_COUNT_HW_CPU_CYCLES),
        }
    }

    /// Returns the instructions executed in user mode so far.
    pub(super) fn instructions(&self) -> Option<u64> {
        read_perf_counter(self.instructions.as_ref()?)
    }

    /// Returns the cycles spent in user mode so far.
    pub(super) fn cycles(&self) -> Option<u64> {
        read_perf_counter(self.cycles.as_ref()?)
    }
}

/// Opens a counter for this thread and all threads that descend from it later.
fn open_perf_counter(kind: u32, config: u64) -> Option<File> {
    let attributes = PerfEventAttr {
        kind,
        size: size_of::<PerfEventAttr>() as u32,
        config,
        read_format: PERF_FORMAT_TIME_ENABLED_AND_RUNNING,
        flags: PERF_ATTR_FLAG_INHERIT
            | PERF_ATTR_FLAG_EXCLUDE_KERNEL
            | PERF_ATTR_FLAG_EXCLUDE_HYPERVISOR,
        ..PerfEventAttr::default()
    };
    let this_process = 0;
    let any_cpu = -1;
    let no_group = -1;
    let close_on_exec = 8_u64;
    // SAFETY: `attributes` is a complete perf_event_attr of the size that it declares, and outlives
    // the call; the kernel only reads it. The other arguments are integers.
    let fd = unsafe {
        libc::syscall(
            libc::SYS_perf_event_open,
            &raw const attributes,
            this_process,
            any_cpu,
            no_group,
            close_on_exec,
        )
    };
    let fd = i32::try_from(fd).ok().filter(|fd| *fd >= 0)?;
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    let file = File::from(unsafe { OwnedFd::from_raw_fd(fd) });
    debug_assert_eq!(file.as_raw_fd(), fd);
    Some(file)
}

/// Reads the count, scaled up if the counter was multiplexed with others.
fn read_perf_counter(mut counter: &File) -> Option<u64> {
    let mut bytes = [0; 24];
    counter.read_exact(&mut bytes).ok()?;
    let word = |at: usize| {
        let bytes: [u8; 8] = bytes[at * 8..][..8].try_into().expect("eight bytes");
        u64::from_le_bytes(bytes)
    };
    let count = word(0);
    let enabled = word(1);
    let running = word(2);
    (running > 0).then(|| (u128::from(count) * u128::from(enabled) / u128::from(running)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the task clock, a software counter that exists wherever perf events are permitted.
    #[test]
    fn a_counter_includes_threads_started_after_it_was_opened() {
        let Some(clock) = open_perf_counter(PERF_TYPE_SOFTWARE, PERF_COUNT_SW_TASK_CLOCK) else {
            // Perf events are not permitted here, so the hardware counters must report nothing.
            assert!(HardwareCounters::open().cycles().is_none());
            return;
        };
        let before = read_perf_counter(&clock).unwrap();
        let spin = || (0..20_000_000_u64).fold(0, |sum, n| std::hint::black_box(sum ^ n));
        std::thread::spawn(spin).join().unwrap();
        let after = read_perf_counter(&clock).unwrap();
        assert!(after - before > 1_000_000, "{before} to {after} ns");
    }

    #[test]
    fn perf_event_attr_has_the_size_of_version_0() {
        assert_eq!(size_of::<PerfEventAttr>(), 64);
    }
}
