//! Creates and runs a glommio executor, and shuts it down in the only safe order.

use std::future::Future;
use std::io;
use std::mem;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_io::Spawn;
use glommio::io::{DmaFile, OpenOptions};
use glommio::{CpuSet, LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};

use super::buffers::{self, BufferPoolGuard};
use super::error::os_error;
use super::interrupt::IoUringWaitInterrupter;
use super::timers::Timers;
use super::watchdog::Heartbeat;
use crate::executor::lifecycle::{Executor, ShardSetup};
use crate::executor::placement::CpuPlacement;
use crate::executor::spawn::RealSpawn;
use crate::fs::handle::FileHandleFactory;
use crate::memory::huge_pages::PoolPages;
use crate::memory::memlock::{is_out_of_memory, retry_until_refunded};
use crate::start_error::StartError;

/// How long a task queue may run before the executor processes I/O. glommio's default is 100 ms,
/// and a read waits for two such periods if a task is busy.
const PREEMPT_INTERVAL: Duration = Duration::from_micros(200);

/// A shard's glommio executor. The fields must be dropped in this order.
pub(crate) struct GlommioExecutor {
    /// The file that all handles are duplicated from. `None` once the handle factory has taken it.
    file_handle_template: Option<DmaFile>,
    pool: BufferPoolGuard,
    executor: LocalExecutor,
    timers: Rc<Timers>,
    pool_pages: PoolPages,
    heartbeat: Arc<Heartbeat>,
}

impl Executor for GlommioExecutor {
    /// Builds the executor, prepares its buffer pool before any I/O, and opens the template file
    /// from which all file handles are duplicated. That open makes glommio probe the device.
    fn create(setup: &mut ShardSetup) -> Result<GlommioExecutor, StartError> {
        let executor = match cpu_placement(setup).and_then(|it| build_executor(setup, &it)) {
            Err(error) if !is_out_of_memory(&error) => {
                // The CPU topology files may be missing in a container. The shard then runs
                // unpinned.
                setup.placement = CpuPlacement::Unpinned;
                build_executor(setup, &Placement::Unbound)
            }
            result => result,
        };
        let executor = executor.map_err(StartError::Executor)?;
        let options = &setup.options;
        let heartbeat = Arc::clone(&setup.heartbeat);
        let interrupter = IoUringWaitInterrupter::for_this_thread();
        heartbeat.set_waker(&Arc::clone(&interrupter).into());
        heartbeat.begin_startup_wait(&interrupter);
        let started = executor.run(async {
            // Preparing the pool may take arbitrarily long, but cannot hang.
            heartbeat.end_startup_wait();
            let (pool, pages) = buffers::prepare_buffer_pool(
                options.pool_bytes,
                options.huge_pages,
                options.prefault,
            );
            heartbeat.begin_startup_wait(&interrupter);
            let timers = Timers::start(Arc::clone(&heartbeat))?;
            Ok((pool, pages, timers, open_file_handle_template(setup).await))
        });
        let (pool, pool_pages, timers, template) = started.map_err(|error| {
            heartbeat.clear_waker();
            StartError::Executor(error)
        })?;
        let file_handle_template = None;
        let created =
            GlommioExecutor { file_handle_template, pool, executor, timers, pool_pages, heartbeat };
        match template {
            Ok(file) => Ok(GlommioExecutor { file_handle_template: Some(file), ..created }),
            Err(error) => {
                // Dropping the executor would leak the timers' reads, and with them the pool.
                created.shut_down(None, None);
                Err(StartError::Executor(error))
            }
        }
    }

    fn buffer_pool_page_kind(&self) -> PoolPages {
        self.pool_pages
    }

    fn take_file_handle_factory(&mut self) -> FileHandleFactory {
        FileHandleFactory::Glommio(
            self.file_handle_template.take().expect("the template is taken only once"),
        )
    }

    fn run<T>(&self, main: impl Future<Output = T>) -> T {
        self.executor.run(main)
    }

    /// Drops the executor before the timers, whose descriptors its rings read from.
    ///
    /// Sleeping tasks are woken and dropped first. glommio leaks a task that is still waiting when
    /// its executor is dropped, along with everything it holds: a buffer keeps the whole pool
    /// alive, and a partition keeps the shard alive.
    fn shut_down(self, handle_factory: Option<FileHandleFactory>, tasks: Option<&RealSpawn>) {
        let GlommioExecutor { pool, executor, timers, heartbeat, .. } = self;
        executor.run(async {
            if let Some(tasks) = tasks {
                tasks.shut_down();
                timers.wake_all();
                tasks.yield_now().await;
            }
            close_file_handle_template(handle_factory).await;
            timers.stop().await;
        });
        heartbeat.clear_waker();
        drop(pool);
        drop(executor);
    }

    fn leak(self) {
        self.heartbeat.leak_waker();
        mem::forget(self);
    }
}

fn cpu_placement(setup: &ShardSetup) -> io::Result<Placement> {
    Ok(match setup.placement {
        CpuPlacement::Pinned(cpu) => Placement::Fixed(cpu),
        // glommio never spins on an unbound executor, so bind it to the whole set of allowed CPUs.
        CpuPlacement::Unpinned if !setup.options.polling.spin.is_zero() => {
            let online = CpuSet::online().map_err(os_error)?;
            Placement::Fenced(online.filter(|location| setup.allowed_cpus.contains(&location.cpu)))
        }
        CpuPlacement::Unpinned => Placement::Unbound,
    })
}

fn build_executor(setup: &ShardSetup, placement: &Placement) -> io::Result<LocalExecutor> {
    retry_until_refunded(|| {
        LocalExecutorBuilder::new(placement.clone())
            .name("corelog")
            .io_memory(setup.options.pool_bytes)
            .preempt_timer(PREEMPT_INTERVAL)
            .spin_before_park(setup.options.polling.spin)
            .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
            .make()
            .map_err(os_error)
    })
}

async fn open_file_handle_template(setup: &ShardSetup) -> io::Result<DmaFile> {
    // Hold the descriptor during the open, so that its number cannot refer to another file.
    let probe_file = setup.direct_io_probe_file.upgrade().ok_or(io::ErrorKind::NotFound)?;
    let path = format!("/proc/self/fd/{}", probe_file.as_raw_fd());
    OpenOptions::new().read(true).write(true).dma_open(path).await.map_err(os_error::<()>)
}

/// Closes the template file explicitly. Dropping it would leave the close to the executor, which
/// may exit first. The file would then stay open until the process ends, and its file system could
/// not be unmounted.
async fn close_file_handle_template(handle_factory: Option<FileHandleFactory>) {
    if let Some(FileHandleFactory::Glommio(template)) = handle_factory {
        // The file is unlinked and holds no data, so an error does not matter.
        let _ = template.close().await;
    }
}
