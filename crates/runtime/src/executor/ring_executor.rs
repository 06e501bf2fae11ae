//! Runs a shard on Corelog's own executor, which is in the `ring` module.

use std::future::Future;
use std::mem;

use super::affinity;
use super::lifecycle::{Executor, ShardSetup};
use super::placement::CpuPlacement;
use super::spawn::RealSpawn;
use crate::fs::handle::FileHandleFactory;
use crate::memory::huge_pages::{PoolPages, SmallBecause};
use crate::memory::memlock;
use crate::ring;
use crate::runtime_selection::Runtime;
use crate::start_error::StartError;

/// A shard's executor on the ring or epoll runtime.
pub(crate) struct RingExecutor {
    executor: ring::Executor,
}

impl Executor for RingExecutor {
    fn create(setup: &mut ShardSetup) -> Result<RingExecutor, StartError> {
        if let CpuPlacement::Pinned(cpu) = setup.placement
            && affinity::pin_to(cpu).is_err()
        {
            // The CPU may have gone offline. The shard then runs unpinned.
            setup.placement = CpuPlacement::Unpinned;
        }
        let options = ring::Options {
            buffer_pool_bytes: setup.options.pool_bytes,
            memlock_bytes_max: memlock::lockable_bytes_per_shard(
                setup.options.pool_bytes,
                setup.options.shards,
            ),
            huge_pages: setup.options.huge_pages,
            prefault: setup.options.prefault,
            polling: setup.options.polling,
            epoll_io_thread_cpus: (setup.options.runtime == Runtime::Epoll)
                .then(|| affinity::cpu_set_of(&setup.allowed_cpus)),
            epoll_pool_threads_max: setup.io_thread_limits.epoll_pool_threads,
            ..ring::Options::default()
        };
        let executor = ring::Executor::new(options).map_err(StartError::Executor)?;
        Ok(RingExecutor { executor })
    }

    fn buffer_pool_page_kind(&self) -> PoolPages {
        match self.executor.pool_registration_error() {
            Some(_) => PoolPages::Small(SmallBecause::NotRegistered),
            None => self.executor.buffer_pool_page_kind(),
        }
    }

    fn take_file_handle_factory(&mut self) -> FileHandleFactory {
        FileHandleFactory::Ring
    }

    fn run<T>(&self, main: impl Future<Output = T>) -> T {
        self.executor.run(main)
    }

    fn shut_down(self, _handle_factory: Option<FileHandleFactory>, tasks: Option<&RealSpawn>) {
        if let Some(tasks) = tasks {
            tasks.shut_down();
        }
        // This also drops the executor's tasks, whatever they are waiting for.
        drop(self.executor);
    }

    fn leak(self) {
        mem::forget(self.executor);
    }
}
