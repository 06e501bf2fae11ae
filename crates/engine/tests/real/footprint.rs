//! Buffer pools start small, and their resident memory grows with the load. This does not apply to
//! the glommio runtime. Each test runs in its own process.

mod disk_space;

use std::fs;
use std::path::Path;

use corelog::machine::Runtime;
use corelog::{Ack, Engine, Limits, TopicConfig};
use corelog_testkit::wait::until;

use crate::support::*;

/// Returns the resident anonymous memory in MiB, which excludes the test binary.
fn resident_mib() -> usize {
    process_status_kib("RssAnon:") >> 10
}

/// Returns the bytes registered with all io_uring rings of the process, or 0 if the locked-memory
/// limit prevents registration.
fn io_uring_buffer_bytes() -> usize {
    // Take the maximum of several samples, because some kernels leave a ring's registered buffers
    // out of `/proc/self/fdinfo` while the ring is busy.
    (0..20).map(|_| sample_io_uring_buffer_bytes()).max().unwrap()
}

fn sample_io_uring_buffer_bytes() -> usize {
    let files = fs::read_dir("/proc/self/fdinfo").unwrap().flatten();
    let text: String = files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect();
    let len = |line: &str| line.split_once(": 0x")?.1.split_once('/')?.1.parse::<usize>().ok();
    text.lines().filter_map(len).sum()
}

/// Checks the memory of a lightly used engine, then makes its pool grow by writes and by reads.
fn assert_pool_starts_small_and_grows(dir: &Path, shards: usize) {
    for runtime in [Runtime::Ring, Runtime::Epoll] {
        let before = resident_mib();
        let limits = Limits { file_threads: 1, ..Limits::default() };
        let builder = Engine::builder(dir.join(runtime.to_string())).runtime(runtime);
        // Use huge pages only on x86-64. Where base pages are larger, a single huge page exceeds
        // the bound that is asserted below.
        let builder =
            builder.shards(shards).limits(limits).huge_pages(cfg!(target_arch = "x86_64"));
        let (engine, client) = open_and_create_topic(builder.clone(), TopicConfig::default());
        let send =
            |tag, len| send_batch(&client, PARTITION, tagged_batch(tag, 1, len), Ack::Written);
        let mut sent: Vec<_> = (0..100).map(|tag| send(tag, 100)).collect();
        let grown = resident_mib().saturating_sub(before);
        assert!(grown <= 8 + 8 * shards, "{runtime}: {grown} MiB");
        let at_first = io_uring_buffer_bytes();
        sent.extend((0..24).map(|tag| send(tag, 100_000 << (tag % 6))));
        until(&format!("{runtime}: growth by writes"), io_uring_buffer_bytes, |now| {
            *now >= 2 * at_first
        });
        engine.close_blocking().unwrap();
        let engine = builder.open().unwrap();
        assert_same_batches(
            PARTITION,
            &sent,
            &poll_to_end(&engine.client(), PARTITION, 0, 4 << 20),
        );
        let has_grown = |now: &usize| at_first == 0 || *now > at_first;
        until(&format!("{runtime}: growth by reads"), io_uring_buffer_bytes, has_grown);
        engine.close_blocking().unwrap();
    }
}

#[test]
fn buffer_pools_start_small_and_grow_under_load() {
    let Some(dir) = rerun_in_child(&[]) else {
        return;
    };
    assert_pool_starts_small_and_grows(&dir, 1);
}

#[test]
fn prefault_makes_buffer_pools_resident_at_startup() {
    let Some(dir) = rerun_in_child(&[]) else {
        return;
    };
    for runtime in [Runtime::Ring, Runtime::Epoll] {
        let before = resident_mib();
        let limits = Limits { registered_bytes: 32 << 20, ..Limits::default() };
        let builder = Engine::builder(&dir).runtime(runtime).shards(1).limits(limits);
        let engine = builder.prefault(true).open().unwrap();
        assert!(resident_mib() >= before + 30, "{runtime}");
        engine.close_blocking().unwrap();
    }
}

#[test]
fn buffer_pools_grow_despite_a_low_memlock_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
    let Some(dir) = rerun_in_child(&[]) else { return };
    let mut sets = capabilities(None).unwrap();
    sets.effective.remove(CapabilitySet::IPC_LOCK);
    set_capabilities(None, sets).unwrap();
    let limit = getrlimit(Resource::Memlock);
    let current = Some(limit.current.unwrap_or(u64::MAX).min(8 << 20));
    setrlimit(Resource::Memlock, Rlimit { current, ..limit }).unwrap();
    assert_pool_starts_small_and_grows(&dir, 5);
}
