//! The lifecycle of a shard thread on any executor: it creates the executor, runs the shard, and
//! shuts down only after all I/O has drained.

use std::future::Future;
use std::io;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::mpsc;
use std::sync::{Arc, Weak};

use super::affinity;
use super::clock::RealClock;
use super::io_workers::IoWorkers;
use super::placement::{self, CpuPlacement};
use super::ring_executor::RingExecutor;
use super::spawn::RealSpawn;
use super::threads::{RuntimeOptions, ShardExit, ShardMain, ShardProperties};
use crate::fs::disk::{RealDisk, ShardIo, ShardPhase};
use crate::fs::fast_open::FastOpenDir;
use crate::fs::file_system::FileSystem;
use crate::fs::file_threads::FileThreadsHandle;
use crate::fs::fileops::panic_text;
use crate::fs::handle::FileHandleFactory;
use crate::fs::known_dirs::KnownDirs;
use crate::fs::volume::Volumes;
use crate::fs::writer::WriteOptions;
use crate::glommio::executor::GlommioExecutor;
use crate::glommio::watchdog::Heartbeat;
use crate::io_thread_limits::IoThreadLimits;
use crate::memory::huge_pages::PoolPages;
use crate::memory::lease::Leases;
use crate::platform::RealPlatform;
use crate::runtime_selection::Runtime;
use crate::start_error::StartError;

/// The settings and resources that a shard thread needs to start.
#[derive(Clone)]
pub(crate) struct ShardSetup {
    pub(crate) shard_index: usize,
    pub(crate) placement: CpuPlacement,
    pub(crate) allowed_cpus: Vec<usize>,
    pub(crate) options: RuntimeOptions,
    pub(crate) io_thread_limits: IoThreadLimits,
    pub(crate) file_threads: FileThreadsHandle,
    /// The heartbeat that the watchdog monitors. Only glommio executors use it.
    pub(crate) heartbeat: Arc<Heartbeat>,
    pub(crate) uses_direct_io: bool,
    /// The file system of the data directory.
    pub(crate) data_file_system: FileSystem,
    /// A weak reference, because a thread that hangs during startup is abandoned and may never
    /// exit. A strong one would then keep the directory open forever.
    pub(crate) fast_open_dir: Weak<FastOpenDir>,
    /// The temporary file with which direct I/O support was probed. It is closed when startup ends,
    /// which an abandoned thread may outlive.
    pub(crate) direct_io_probe_file: Weak<OwnedFd>,
}

/// The executor of one runtime, owned by a shard's thread.
pub(crate) trait Executor: Sized {
    /// Creates the executor, after the io-wq workers have been configured. Updates
    /// `setup.placement` if the thread cannot be pinned as requested.
    fn create(setup: &mut ShardSetup) -> Result<Self, StartError>;

    /// Returns the type of memory pages that back the executor's buffer pool.
    fn buffer_pool_page_kind(&self) -> PoolPages;

    /// Returns the factory for this executor's file handles. Must be called only once.
    fn take_file_handle_factory(&mut self) -> FileHandleFactory;

    /// Runs `main` to completion. Other threads may wake spawned tasks, but must not wake `main`
    /// itself.
    fn run<T>(&self, main: impl Future<Output = T>) -> T;

    /// Shuts the executor down, after all I/O has completed. A last iteration of its event loop
    /// drops tasks that are still sleeping, and finishes closes that were not awaited. `tasks` is
    /// `None` if `run` was never called.
    fn shut_down(self, handle_factory: Option<FileHandleFactory>, tasks: Option<&RealSpawn>);

    /// Leaks the executor and all its memory, because the kernel may still write into that memory.
    fn leak(self);
}

/// A shard whose executor has been created but is not running yet.
struct PreparedShard<E> {
    setup: ShardSetup,
    executor: E,
}

/// The message that a shard thread sends before it waits for the start signal.
pub(crate) type StartupResult = Result<ShardProperties, StartError>;

/// The leases of a shard, once it has run. Only its thread can free their memory.
pub(crate) type RemainingLeases = Option<Rc<Leases>>;

/// The body of a shard thread.
pub(crate) fn run_shard(
    setup: ShardSetup,
    ready: &mpsc::Sender<StartupResult>,
    start: &mpsc::Receiver<()>,
    main: &ShardMain,
    leases: &mut RemainingLeases,
) -> ShardExit {
    match setup.options.runtime {
        Runtime::Glommio => {
            run_shard_on_executor::<GlommioExecutor>(setup, ready, start, main, leases)
        }
        Runtime::Ring | Runtime::Epoll => {
            run_shard_on_executor::<RingExecutor>(setup, ready, start, main, leases)
        }
    }
}

fn run_shard_on_executor<E: Executor>(
    setup: ShardSetup,
    ready: &mpsc::Sender<StartupResult>,
    start: &mpsc::Receiver<()>,
    main: &ShardMain,
    leases: &mut RemainingLeases,
) -> ShardExit {
    let prepared = catch_unwind(AssertUnwindSafe(|| prepare_shard::<E>(setup)));
    let mut shard = match prepared {
        Ok(Ok(shard)) => shard,
        Ok(Err(error)) => return report_start_failure(ready, error),
        Err(panic) => {
            let text = panic_text("starting the executor", &*panic);
            return report_start_failure(ready, StartError::Executor(io::Error::other(text)));
        }
    };
    let properties = ShardProperties {
        placement: shard.setup.placement,
        pages: shard.executor.buffer_pool_page_kind(),
    };
    let _ = ready.send(Ok(properties));
    if start.recv().is_err() {
        let handle_factory = shard.executor.take_file_handle_factory();
        shard.executor.shut_down(Some(handle_factory), None);
        return ShardExit::Clean;
    }
    let number = shard.setup.shard_index;
    let on_exit = Arc::clone(&shard.setup.options.on_shard_exit);
    let exit = run_and_shut_down(shard, main, leases);
    on_exit(number);
    exit
}

fn report_start_failure(ready: &mpsc::Sender<StartupResult>, error: StartError) -> ShardExit {
    let text = error.to_string();
    let _ = ready.send(Err(error));
    ShardExit::ExecutorLost(text)
}

/// Configures the io-wq workers and then creates the executor, whose ring inherits their limit and
/// affinity.
fn prepare_shard<E: Executor>(mut setup: ShardSetup) -> Result<PreparedShard<E>, StartError> {
    if setup.options.cpus.is_some() {
        // Restrict unpinned shards to the selected CPUs too. This fails only if none of those CPUs
        // is available any more.
        let _ = rustix::thread::sched_setaffinity(None, &affinity::cpu_set_of(&setup.allowed_cpus));
    }
    // A seccomp filter may kill the process on any use of io_uring, so epoll must skip this.
    let _workers = match setup.options.runtime {
        Runtime::Epoll => None,
        Runtime::Ring | Runtime::Glommio => Some(start_io_workers(&setup)?),
    };
    let executor = E::create(&mut setup)?;
    Ok(PreparedShard { setup, executor })
}

fn start_io_workers(setup: &ShardSetup) -> Result<IoWorkers, StartError> {
    let limits = setup.io_thread_limits;
    let cpus = placement::io_worker_cpus(setup.placement, &setup.allowed_cpus);
    let mut workers = IoWorkers::configure(limits, &cpus).map_err(StartError::Executor)?;
    workers.start_first().map_err(StartError::Thread)?;
    Ok(workers)
}

/// Runs `main` to completion, then shuts down in the only safe order: wait for all I/O to complete
/// and files to close; run the event loop once more for closes that were not
/// awaited; and only then drop the executor.
fn run_and_shut_down<E: Executor>(
    shard: PreparedShard<E>,
    main: &ShardMain,
    leases: &mut RemainingLeases,
) -> ShardExit {
    let PreparedShard { setup, mut executor } = shard;
    let runtime = setup.options.runtime;
    let handle_factory = executor.take_file_handle_factory();
    let options = &setup.options;
    let number = setup.shard_index;
    let main = Arc::clone(main);
    let observer = (options.io_observer)(number);
    let open_mode = (setup.uses_direct_io, setup.fast_open_dir.upgrade());
    let cpus = affinity::cpu_set_of(&setup.allowed_cpus);
    let writes = WriteOptions::new(
        runtime,
        options.sync_method,
        setup.uses_direct_io,
        setup.data_file_system.kind,
        cpus,
        setup.io_thread_limits,
    );
    let known_dirs = KnownDirs::containing(&options.data_dir);
    let volumes =
        Volumes::new(known_dirs, setup.data_file_system.device, setup.file_threads, writes);
    let io = Rc::new(ShardIo::new(
        runtime,
        volumes,
        handle_factory,
        open_mode,
        options.memory,
        observer,
    ));
    let spawn = RealSpawn::new(
        runtime,
        setup.shard_index,
        Arc::clone(&options.on_panic),
        options.before_poll,
    );
    let on_jump = Arc::clone(&options.on_clock_jump);
    let platform = RealPlatform {
        disk: RealDisk::new(Rc::clone(&io)),
        clock: RealClock::new(runtime, options.clock_floor_us, options.previous_run_us, on_jump),
        spawn: spawn.clone(),
        uses_hybrid_polling: options.polling.hybrid,
    };
    let run_result = catch_unwind(AssertUnwindSafe(|| {
        executor.run(async {
            // `main` runs as a separate task, because other threads wake it, and that is not
            // allowed for the future that is passed to `run`. Calling `main` inside the task also
            // catches a panic that it raises before it returns its future.
            let ended = runtime.spawn_with_result(async move {
                main(number, platform).await;
                Ok(())
            });
            let ended = ended.await;
            io.phase.set(ShardPhase::FinishingInFlightIo);
            io.in_flight.wait_idle().await;
            io.phase.set(ShardPhase::Stopped);
            io.monitor.stop_hang_checks();
            ended.map_err(|panic| panic.to_string())
        })
    }));
    let ended = match run_result {
        Ok(ended) => ended,
        Err(panic) => {
            std::mem::forget(io);
            executor.leak();
            return ShardExit::ExecutorLost(panic_text("executor", &*panic));
        }
    };
    let leases = leases.insert(Rc::clone(&io.leases));
    let (handle_factory, _) = (io.handle_factory.take(), io.fast_open_dir.take());
    drop(io);
    executor.shut_down(handle_factory, Some(&spawn));
    leases.reclaim_returned();
    let leases_outstanding = leases.outstanding_count();
    match ended {
        Err(panic) => ShardExit::MainPanicked(panic),
        Ok(()) if leases_outstanding > 0 => ShardExit::LeasesOut(leases_outstanding),
        Ok(()) => ShardExit::Clean,
    }
}
