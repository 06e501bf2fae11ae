//! One shard thread, whichever executor it has: made, run, and left only when it has drained.

use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::mpsc;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::affinity;
use super::clock::RealClock;
use super::placement::{self, CpuPlacement};
use super::ring_executor::RingExecutor;
use super::spawn::RealSpawn;
use super::threads::{RuntimeOptions, ShardExit, ShardFacts, ShardMain};
use crate::choice::Runtime;
use crate::fs::disk::{RealDisk, ShardIo, ShardPhase};
use crate::fs::fast_open::FastOpenDir;
use crate::fs::file_system::FileSystem;
use crate::fs::file_threads::FileOps;
use crate::fs::fileops::panic_text;
use crate::fs::handle::HandleFactory;
use crate::fs::volume::Volumes;
use crate::fs::writer::WriteOptions;
use crate::glommio::executor::GlommioExecutor;
use crate::glommio::watchdog::Heartbeat;
use crate::memory::pages::PoolPages;
use crate::platform::RealPlatform;
use crate::start_error::StartError;

/// What a shard thread needs to begin.
#[derive(Clone)]
pub(crate) struct ShardSetup {
    pub(crate) shard_index: usize,
    pub(crate) placement: CpuPlacement,
    pub(crate) allowed_cpus: Vec<usize>,
    pub(crate) options: RuntimeOptions,
    pub(crate) file_ops: FileOps,
    /// Of glommio's executors; nobody looks at another's.
    pub(crate) heartbeat: Arc<Heartbeat>,
    pub(crate) is_direct: bool,
    /// The file system of the data directory.
    pub(crate) data_file_system: FileSystem,
    /// Weak, because a thread that is given up at startup may never end.
    pub(crate) fast_open_dir: Weak<FastOpenDir>,
    /// The probe file, by a path that leads to a descriptor the starter keeps open.
    pub(crate) template_path: PathBuf,
}

/// A runtime's executor, on its thread.
pub(crate) trait Executor: Sized {
    /// Makes one; io-wq workers have their place by now. Changes the seat's place where the executor
    /// cannot have it.
    fn create(setup: &mut ShardSetup) -> Result<Self, StartError>;

    /// On what pages its pool lies.
    fn pages(&self) -> PoolPages;

    /// What makes its files. Asked for once.
    fn take_handle_factory(&mut self) -> HandleFactory;

    /// Runs `main` to its end. No other thread wakes `main` itself, only tasks.
    fn run<T>(&self, main: impl Future<Output = T>) -> T;

    /// Ends it, when all I/O has: the last turn of its loop, for what only sleeps still, which is
    /// dropped, and for closes that nobody awaited. `tasks` is missing where `run` was never called.
    fn shut_down(self, handle_factory: Option<HandleFactory>, tasks: Option<&RealSpawn>);

    /// Leaks it and all its memory: the kernel may still write into it.
    fn leak(self);
}

/// A shard thread that is ready to go.
struct PreparedShard<E> {
    setup: ShardSetup,
    executor: E,
}

/// What a shard thread says before it waits to be told to go on.
pub(crate) type Readiness = Result<ShardFacts, StartError>;

/// The life of a shard thread.
pub(crate) fn run_shard(
    setup: ShardSetup,
    ready: &mpsc::Sender<Readiness>,
    start: &mpsc::Receiver<()>,
    main: &ShardMain,
) -> ShardExit {
    match setup.options.runtime {
        Runtime::Glommio => run_on::<GlommioExecutor>(setup, ready, start, main),
        Runtime::Ring | Runtime::Epoll => run_on::<RingExecutor>(setup, ready, start, main),
    }
}

fn run_on<E: Executor>(
    setup: ShardSetup,
    ready: &mpsc::Sender<Readiness>,
    start: &mpsc::Receiver<()>,
    main: &ShardMain,
) -> ShardExit {
    let prepared = catch_unwind(AssertUnwindSafe(|| prepare::<E>(setup)));
    let mut shard = match prepared {
        Ok(Ok(shard)) => shard,
        Ok(Err(error)) => return report_start_failure(ready, error),
        Err(panic) => {
            let text = panic_text("starting the executor", &*panic);
            return report_start_failure(ready, StartError::Executor(io::Error::other(text)));
        }
    };
    let facts = ShardFacts { placement: shard.setup.placement, pages: shard.executor.pages() };
    let _ = ready.send(Ok(facts));
    if start.recv().is_err() {
        let handle_factory = shard.executor.take_handle_factory();
        shard.executor.shut_down(Some(handle_factory), None);
        return ShardExit::Clean;
    }
    let (number, on_end) =
        (shard.setup.shard_index, Arc::clone(&shard.setup.options.on_shard_exit));
    let end = run_until_drained(shard, main);
    on_end(number);
    end
}

fn report_start_failure(ready: &mpsc::Sender<Readiness>, error: StartError) -> ShardExit {
    let text = error.to_string();
    let _ = ready.send(Err(error));
    ShardExit::ExecutorLost(text)
}

/// The io-wq workers, then the executor: its ring inherits their number and affinity.
fn prepare<E: Executor>(mut setup: ShardSetup) -> Result<PreparedShard<E>, StartError> {
    if setup.options.cpus.is_some() {
        // Unpinned shards stay on the selected CPUs too. This fails only if all of them are gone.
        let _ = rustix::thread::sched_setaffinity(None, &affinity::cpu_set_of(&setup.allowed_cpus));
    }
    // A seccomp filter may punish any use of io_uring by killing the process.
    if setup.options.runtime != Runtime::Epoll {
        let workers = placement::worker_cpus(setup.placement, &setup.allowed_cpus);
        // A kernel that refuses (before 5.14) leaves the workers where they were: slower, not wrong.
        let _ = affinity::prepare_workers(&workers);
    }
    let executor = E::create(&mut setup)?;
    Ok(PreparedShard { setup, executor })
}

/// Runs `main` to its end, then leaves the executor in the one order that is safe: all I/O has
/// ended, files are closed, leases are back, one more turn of the loop for closes that nobody
/// awaited, and only then is the executor dropped.
fn run_until_drained<E: Executor>(shard: PreparedShard<E>, main: &ShardMain) -> ShardExit {
    let PreparedShard { setup, mut executor } = shard;
    let (runtime, handle_factory) = (setup.options.runtime, executor.take_handle_factory());
    let (options, number, main) = (&setup.options, setup.shard_index, Arc::clone(main));
    let observer = (options.io_observer)(number);
    let open_mode = (setup.is_direct, setup.fast_open_dir.upgrade());
    let cpus = affinity::cpu_set_of(&setup.allowed_cpus);
    let writes = WriteOptions::new(
        runtime,
        options.sync_method,
        setup.is_direct,
        setup.data_file_system.kind,
        cpus,
    );
    let volumes = Volumes::new(setup.data_file_system.device, setup.file_ops, writes);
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
    let platform = RealPlatform::new(
        RealDisk::new(Rc::clone(&io)),
        RealClock::new(
            runtime,
            options.clock_floor_us,
            options.previous_run_us,
            Arc::clone(&options.on_clock_jump),
        ),
        spawn.clone(),
        options.polling.hybrid,
    );
    let run_result = catch_unwind(AssertUnwindSafe(|| {
        executor.run(async {
            // Not awaited right here: `run` holds a handle to this block, and `main` is woken by
            // other threads. It may panic before it answers a future: hence the block around it.
            let ended = runtime.spawn_with_result(async move {
                main(number, platform).await;
                Ok(())
            });
            let ended = ended.await;
            io.phase.set(ShardPhase::Draining);
            io.in_flight.wait_idle().await;
            wait_for_leases(&io, options.lease_timeout).await;
            io.phase.set(ShardPhase::Stopped);
            io.monitor.stop();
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
    let leases_outstanding = io.leases.outstanding();
    let (handle_factory, _) = (io.handle_factory.take(), io.fast_open_dir.take());
    drop(io);
    executor.shut_down(handle_factory, Some(&spawn));
    match ended {
        Err(panic) => ShardExit::MainPanicked(panic),
        Ok(()) if leases_outstanding > 0 => ShardExit::LeasesOut(leases_outstanding),
        Ok(()) => ShardExit::Clean,
    }
}

async fn wait_for_leases(io: &ShardIo, timeout: Duration) {
    let until = Instant::now() + timeout;
    io.leases.reclaim();
    while io.leases.outstanding() > 0 && Instant::now() < until {
        io.runtime.sleep(Duration::from_millis(1)).await;
        io.leases.reclaim();
    }
}
