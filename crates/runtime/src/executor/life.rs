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
use super::placement::{self, Place};
use super::ring_executor::Ring;
use super::spawn::RealSpawn;
use super::threads::{RuntimeOptions, ShardEnd, ShardFacts, ShardMain};
use crate::choice::Runtime;
use crate::fs::disk::{Phase, RealDisk, ShardIo};
use crate::fs::file_system::FileSystem;
use crate::fs::file_threads::FileOps;
use crate::fs::fileops::panic_text;
use crate::fs::handle::Adopter;
use crate::fs::near::Near;
use crate::fs::volume::Volumes;
use crate::fs::writer::WriteOptions;
use crate::glommio::executor::Glommio;
use crate::glommio::watch::Heart;
use crate::memory::pages::PoolPages;
use crate::platform::RealPlatform;
use crate::start_error::StartError;

/// What a shard thread needs to begin.
#[derive(Clone)]
pub(crate) struct Seat {
    pub(crate) number: usize,
    pub(crate) place: Place,
    pub(crate) allowed: Vec<usize>,
    pub(crate) options: RuntimeOptions,
    pub(crate) ops: FileOps,
    /// Of glommio's executors; nobody looks at another's.
    pub(crate) heart: Arc<Heart>,
    pub(crate) direct: bool,
    /// The file system of the data directory.
    pub(crate) home: FileSystem,
    /// Weak, because a thread that is given up at startup may never end.
    pub(crate) near: Weak<Near>,
    /// The probe file, by a path that leads to a descriptor the starter keeps open.
    pub(crate) template: PathBuf,
}

/// A runtime's executor, on its thread.
pub(crate) trait Executor: Sized {
    /// Makes one; io-wq workers have their place by now. Changes the seat's place where the executor
    /// cannot have it.
    fn make(seat: &mut Seat) -> Result<Self, StartError>;

    /// On what pages its pool lies.
    fn pages(&self) -> PoolPages;

    /// What makes its files. Asked for once.
    fn adopter(&mut self) -> Adopter;

    /// Runs `main` to its end. No other thread wakes `main` itself, only tasks.
    fn run<T>(&self, main: impl Future<Output = T>) -> T;

    /// Ends it, when all I/O has: the last turn of its loop, for what only sleeps still, which is
    /// dropped, and for closes that nobody awaited. `tasks` is missing where `run` was never called.
    fn leave(self, adopter: Option<Adopter>, tasks: Option<&RealSpawn>);

    /// Leaks it and all its memory: the kernel may still write into it.
    fn lose(self);
}

/// A shard thread that is ready to go.
struct Ready<E> {
    seat: Seat,
    executor: E,
}

/// What a shard thread says before it waits to be told to go on.
pub(crate) type Readiness = Result<ShardFacts, StartError>;

/// The life of a shard thread.
pub(crate) fn run_shard(
    seat: Seat,
    ready: &mpsc::Sender<Readiness>,
    start: &mpsc::Receiver<()>,
    main: &ShardMain,
) -> ShardEnd {
    match seat.options.runtime {
        Runtime::Glommio => run_on::<Glommio>(seat, ready, start, main),
        Runtime::Ring | Runtime::Epoll => run_on::<Ring>(seat, ready, start, main),
    }
}

fn run_on<E: Executor>(
    seat: Seat,
    ready: &mpsc::Sender<Readiness>,
    start: &mpsc::Receiver<()>,
    main: &ShardMain,
) -> ShardEnd {
    let prepared = catch_unwind(AssertUnwindSafe(|| prepare::<E>(seat)));
    let mut shard = match prepared {
        Ok(Ok(shard)) => shard,
        Ok(Err(error)) => return not_started(ready, error),
        Err(panic) => {
            let text = panic_text("starting the executor", &*panic);
            return not_started(ready, StartError::Executor(io::Error::other(text)));
        }
    };
    let facts = ShardFacts { place: shard.seat.place, pages: shard.executor.pages() };
    let _ = ready.send(Ok(facts));
    if start.recv().is_err() {
        let adopter = shard.executor.adopter();
        shard.executor.leave(Some(adopter), None);
        return ShardEnd::Clean;
    }
    let (number, on_end) = (shard.seat.number, Arc::clone(&shard.seat.options.on_end));
    let end = serve(shard, main);
    on_end(number);
    end
}

fn not_started(ready: &mpsc::Sender<Readiness>, error: StartError) -> ShardEnd {
    let text = error.to_string();
    let _ = ready.send(Err(error));
    ShardEnd::ExecutorLost(text)
}

/// The io-wq workers, then the executor: its ring inherits their number and affinity.
fn prepare<E: Executor>(mut seat: Seat) -> Result<Ready<E>, StartError> {
    if seat.options.cpus.is_some() {
        // Unpinned shards stay on the selected CPUs too. This fails only if all of them are gone.
        let _ = rustix::thread::sched_setaffinity(None, &affinity::set_of(&seat.allowed));
    }
    // A seccomp filter may punish any use of io_uring by killing the process.
    if seat.options.runtime != Runtime::Epoll {
        let workers = placement::worker_cpus(seat.place, &seat.allowed);
        // A kernel that refuses (before 5.14) leaves the workers where they were: slower, not wrong.
        let _ = affinity::prepare_workers(&workers);
    }
    let executor = E::make(&mut seat)?;
    Ok(Ready { seat, executor })
}

/// Runs `main` to its end, then leaves the executor in the one order that is safe: all I/O has
/// ended, files are closed, leases are back, one more turn of the loop for closes that nobody
/// awaited, and only then is the executor dropped.
fn serve<E: Executor>(shard: Ready<E>, main: &ShardMain) -> ShardEnd {
    let Ready { seat, mut executor } = shard;
    let (runtime, adopter) = (seat.options.runtime, executor.adopter());
    let (options, number, main) = (&seat.options, seat.number, Arc::clone(main));
    let observer = (options.io_observer)(number);
    let place = (seat.direct, seat.near.upgrade());
    let cpus = affinity::set_of(&seat.allowed);
    let writes = WriteOptions::new(runtime, options.sync_method, seat.direct, seat.home.kind, cpus);
    let volumes = Volumes::new(seat.home.device, seat.ops, writes);
    let io = Rc::new(ShardIo::new(runtime, volumes, adopter, place, options.memory, observer));
    let spawn =
        RealSpawn::new(runtime, seat.number, Arc::clone(&options.on_panic), options.before_poll);
    let platform = RealPlatform::new(
        RealDisk::new(Rc::clone(&io)),
        RealClock::new(
            runtime,
            options.floor_us,
            options.previous_run_us,
            Arc::clone(&options.on_clock_jump),
        ),
        spawn.clone(),
        options.polling.anticipate,
    );
    let turned = catch_unwind(AssertUnwindSafe(|| {
        executor.run(async {
            // Not awaited right here: `run` holds a handle to this block, and `main` is woken by
            // other threads. It may panic before it answers a future: hence the block around it.
            let ended = runtime.spawned(async move {
                main(number, platform).await;
                Ok(())
            });
            let ended = ended.await;
            io.phase.set(Phase::Ending);
            io.flights.idle().await;
            wait_for_leases(&io, options.lease_patience).await;
            io.phase.set(Phase::Left);
            io.monitor.stop();
            ended.map_err(|panic| panic.to_string())
        })
    }));
    let ended = match turned {
        Ok(ended) => ended,
        Err(panic) => {
            std::mem::forget(io);
            executor.lose();
            return ShardEnd::ExecutorLost(panic_text("executor", &*panic));
        }
    };
    let out = io.leases.out();
    let (adopter, _) = (io.adopter.take(), io.near.take());
    drop(io);
    executor.leave(adopter, Some(&spawn));
    match ended {
        Err(panic) => ShardEnd::MainPanicked(panic),
        Ok(()) if out > 0 => ShardEnd::LeasesOut(out),
        Ok(()) => ShardEnd::Clean,
    }
}

async fn wait_for_leases(io: &ShardIo, patience: Duration) {
    let until = Instant::now() + patience;
    io.leases.reclaim();
    while io.leases.out() > 0 && Instant::now() < until {
        io.runtime.sleep(Duration::from_millis(1)).await;
        io.leases.reclaim();
    }
}
