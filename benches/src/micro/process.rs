//! The resource usage of this process (memory, file descriptors and CPU time), and its descriptor
//! limit.

use std::fs;
use std::io;
use std::time::Duration;

use procfs::process::Process;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::ClockId;

use super::Failed;
use super::cpu;

/// Returns the resident memory of this process in bytes.
pub fn resident_bytes() -> Result<u64, Failed> {
    Ok(Process::myself()?.status()?.vmrss.ok_or("the kernel reports no VmRSS")? << 10)
}

/// Returns the peak resident memory of this process in bytes.
pub fn peak_resident_bytes() -> Result<u64, Failed> {
    Ok(Process::myself()?.status()?.vmhwm.ok_or("the kernel reports no VmHWM")? << 10)
}

/// Returns the number of open file descriptors, excluding the one used to count them.
pub fn open_descriptors() -> io::Result<usize> {
    Ok(fs::read_dir("/proc/self/fd")?.count() - 1)
}

/// Returns the CPU time of all threads of this process, including time in the kernel.
pub fn cpu_time() -> Duration {
    cpu::read_clock(ClockId::ProcessCPUTime)
}

/// Sets the soft limit on open files to `descriptors`, capped at the hard limit.
pub fn limit_descriptors(descriptors: u64) -> Result<(), Failed> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = Some(descriptors.min(maximum.unwrap_or(u64::MAX)));
    setrlimit(Resource::Nofile, Rlimit { current, maximum })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use corelog_testkit::process::isolate_test_and_check_is_child;

    use super::*;

    #[test]
    fn opening_a_file_and_allocating_memory_increase_the_reported_usage() {
        // Other tests in this process would close files and free memory meanwhile.
        if !isolate_test_and_check_is_child(
            "micro::process::tests::opening_a_file_and_allocating_memory_increase_the_reported_usage",
        ) {
            return;
        }
        let before = open_descriptors().unwrap();
        let file = fs::File::open("/proc/self/status").unwrap();
        assert_eq!(open_descriptors().unwrap(), before + 1);
        drop(file);
        let before = resident_bytes().unwrap();
        let memory = std::hint::black_box(vec![7_u8; 16 << 20]);
        assert!(resident_bytes().unwrap() >= before + (8 << 20));
        drop(memory);
    }
}
