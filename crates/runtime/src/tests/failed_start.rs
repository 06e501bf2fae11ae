//! Tests that a failed start frees its memory.
#![allow(unsafe_code, reason = "a global allocator is unsafe by its trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::os::fd::OwnedFd;
use std::sync::Weak;

use super::*;
use crate::executor::lifecycle::{Executor, ShardSetup};
use crate::executor::placement::CpuPlacement;
use crate::fs::file_threads::FileThreads;
use crate::glommio::executor::GlommioExecutor;
use crate::glommio::watchdog::Watchdog;

thread_local! {
    /// The bytes of block-aligned memory that this thread has allocated, and has freed.
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
    static FREED: Cell<usize> = const { Cell::new(0) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: each call is forwarded unchanged, and the counters need no allocation.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() == BLOCK {
            ALLOCATED.set(ALLOCATED.get() + layout.size());
        }
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        if layout.align() == BLOCK {
            FREED.set(FREED.get() + layout.size());
        }
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(start, layout) }
    }
}

#[test]
fn a_glommio_executor_that_cannot_open_the_probe_file_frees_its_pool() {
    let dir = fresh_dir(Runtime::Glommio, "failed_start");
    let probed = direct_io_probe::probe(&dir, DirectIo::Required, |_, _| None).unwrap();
    let (_threads, file_threads) = FileThreads::start(1).unwrap();
    let watchdog = Watchdog::start().unwrap();
    let unwritable = Arc::new(OwnedFd::from(std::fs::File::open(&dir).unwrap()));
    let already_closed = Weak::new();
    for direct_io_probe_file in [Arc::downgrade(&unwritable), already_closed] {
        let mut setup = ShardSetup {
            io_thread_limits: crate::io_thread_limits::IoThreadLimits::DEFAULT,
            shard_index: 0,
            placement: CpuPlacement::Unpinned,
            allowed_cpus: Vec::new(),
            options: options(Runtime::Glommio, &dir, 1),
            file_threads: file_threads.clone(),
            heartbeat: watchdog.add_heartbeat(),
            uses_direct_io: true,
            data_file_system: probed.file_system,
            fast_open_dir: Weak::new(),
            direct_io_probe_file,
        };
        let create = move || {
            assert!(GlommioExecutor::create(&mut setup).is_err());
            (ALLOCATED.get(), FREED.get())
        };
        let (allocated, freed) = std::thread::spawn(create).join().unwrap();
        assert!(allocated >= MIB, "the pool was not counted");
        assert_eq!(freed, allocated);
    }
}
