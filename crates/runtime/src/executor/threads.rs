//! The shard threads together: started all or none, joined when all have drained.

use std::future::Future;
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::affinity;
use super::lifecycle::{self, Readiness, ShardSetup};
use super::placement::{self, CpuPlacement, Pinning};
use super::spawn::PanicHook;
use super::uring;
use crate::choice::Runtime;
use crate::fs::direct::{self, DirectIo, DirectIoProbe, ProbeFallback};
use crate::fs::disk::MemoryLimits;
use crate::fs::fast_open::FastOpenDir;
use crate::fs::file_threads::FileThreads;
use crate::fs::fileops::panic_text;
use crate::fs::sync_method::SyncMethod;
use crate::glommio::watchdog::Watchdog;
use crate::memory::pages::PoolPages;
use crate::observer::IoObserver;
use crate::platform::RealPlatform;
use crate::polling::Polling;
use crate::start_error::StartError;

/// How long a shard thread with a CPU of its own may take to become ready before it is replaced; each
/// next one has twice as long, as it may be the machine that is slow (31 s together).
const START_TIMEOUT: Duration = Duration::from_secs(1);
const START_TIMEOUT_MAX: Duration = Duration::from_secs(10);
const START_ATTEMPTS: u32 = 5;

/// How the shards of an engine are to run.
#[derive(Clone)]
pub struct RuntimeOptions {
    /// What they run on.
    pub runtime: Runtime,
    /// An existing directory on the file system that will hold the data.
    pub data_dir: PathBuf,
    /// Shards to start, at least one.
    pub shards: usize,
    /// The CPUs to use; those that the process may not use do not count. None: all that it may.
    pub cpus: Option<Vec<usize>>,
    /// Whether every shard gets a CPU of its own.
    pub pinning: Pinning,
    /// Whether a shard polls before it sleeps.
    pub polling: Polling,
    /// `None` chooses by measurement.
    pub sync_method: Option<SyncMethod>,
    /// What to do where O_DIRECT is refused.
    pub direct_io: DirectIo,
    /// Selects the file with which to probe a directory that cannot be written.
    pub probe_fallback: ProbeFallback,
    /// The size to which a shard's buffer pool may grow, a power of two.
    pub io_memory: usize,
    /// Put the pools on 2 MiB pages where the host's allocator did not.
    pub huge_pages: bool,
    /// Make the pools resident at startup.
    pub prefault: bool,
    /// A shard's limits on buffers and leases.
    pub memory: MemoryLimits,
    /// File-operations threads for all shards together, at least one.
    pub file_threads: usize,
    /// How long a shard that ends waits for leases before it leaks their memory.
    pub lease_timeout: Duration,
    /// What clocks show at least.
    pub clock_floor_us: u64,
    /// A wall time from the previous run, if there was one.
    pub previous_run_us: Option<u64>,
    /// Creates the observer of the shard with this number, on its thread.
    pub io_observer: Arc<dyn Fn(usize) -> Rc<dyn IoObserver> + Send + Sync>,
    /// Called with the size of each jump of the wall clock, in milliseconds.
    pub on_clock_jump: Arc<dyn Fn(i64) + Send + Sync>,
    /// Called before each poll of a task, so that a busy shard notices work from other threads.
    pub before_poll: fn(),
    /// Told of every panic in a task.
    pub on_panic: PanicHook,
    /// Told the number of every shard that has ended, however it did, on its thread.
    pub on_shard_exit: Arc<dyn Fn(usize) + Send + Sync>,
}

/// What runs on a shard: called there once, with the shard's number. The shard ends when the future
/// does; it must have ended the shard's own use of files by then.
pub type ShardMain =
    Arc<dyn Fn(usize, RealPlatform) -> Pin<Box<dyn Future<Output = ()>>> + Send + Sync>;

/// How a shard came to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShardExit {
    /// All I/O drained, all leases back, all memory freed.
    Clean,
    /// All I/O drained; the memory of so many leases was leaked, as somebody still reads it.
    LeasesOut(usize),
    /// The shard's main future panicked; then as above.
    MainPanicked(String),
    /// The executor itself panicked. It and all its memory are leaked: the kernel may still write
    /// into it.
    ExecutorLost(String),
}

/// Running shards.
pub struct ShardThreads {
    shards: Vec<JoinHandle<ShardExit>>,
    /// Over glommio's executors, until they have ended.
    watchdog: Option<Watchdog>,
    file_threads: FileThreads,
    facts: RuntimeFacts,
    /// The data directory's descriptor, which closes with the shards.
    _fast_open_dir: Option<Arc<FastOpenDir>>,
}

/// What the start found out; for statistics and the doctor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeFacts {
    /// Reads and writes bypass the page cache.
    pub direct: bool,
    /// What differs by shard.
    pub shards: Vec<ShardFacts>,
}

/// What the start found out about one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardFacts {
    /// Where it runs.
    pub placement: CpuPlacement,
    /// What its buffers lie on.
    pub pages: PoolPages,
}

impl ShardThreads {
    /// Starts the shards and the file threads. Nothing of `main` runs unless all could start.
    pub fn start(options: RuntimeOptions, main: ShardMain) -> Result<ShardThreads, StartError> {
        uring::check(options.runtime)?;
        let probed = direct::probe(&options.data_dir, options.direct_io, options.probe_fallback)?;
        Self::start_with(options, main, probed)
    }

    /// [`ShardThreads::start`] with what a probe has found.
    pub(crate) fn start_with(
        options: RuntimeOptions,
        main: ShardMain,
        probed: DirectIoProbe,
    ) -> Result<ShardThreads, StartError> {
        let allowed = usable_cpus(options.cpus.as_deref()).map_err(StartError::Cpus)?;
        let (file_threads, ops) =
            FileThreads::start(options.file_threads.max(1)).map_err(StartError::Thread)?;
        let watchdog = match options.runtime {
            Runtime::Glommio => Some(Watchdog::start().map_err(StartError::Thread)?),
            Runtime::Ring | Runtime::Epoll => None,
        };
        let process_cpus = affinity::allowed_cpus().map_err(StartError::Cpus)?;
        let chosen = options.cpus.is_some().then_some(&allowed[..]);
        let places = placement::assign_cpus(options.shards, options.pinning, &process_cpus, chosen);
        let template = PathBuf::from(format!("/proc/self/fd/{}", probed.file.as_raw_fd()));
        let fast_open_dir =
            probed.direct.then(|| FastOpenDir::try_new(&options.data_dir)).flatten().map(Arc::new);

        let setup = |(shard_index, placement)| ShardSetup {
            shard_index,
            placement,
            allowed_cpus: allowed.clone(),
            options: options.clone(),
            file_ops: ops.clone(),
            heartbeat: Arc::default(),
            is_direct: probed.direct,
            data_file_system: probed.file_system,
            fast_open_dir: fast_open_dir.as_ref().map(Arc::downgrade).unwrap_or_default(),
            template_path: template.clone(),
        };
        let setups: Vec<_> = places.into_iter().enumerate().map(setup).collect();
        // Each thread has a heart of its own, those included that are given up.
        let heartbeat = || watchdog.as_ref().map(Watchdog::add_heartbeat).unwrap_or_default();
        let launch = |setup: &ShardSetup| {
            StartingShard::new(ShardSetup { heartbeat: heartbeat(), ..setup.clone() }, &main)
        };
        let launched = setups.iter().map(launch).collect::<Result<Vec<_>, _>>()?;
        let patience = start_timeout(setups.len(), allowed.len());
        let mut ready = Vec::with_capacity(setups.len());
        for (shard, setup) in launched.into_iter().zip(&setups) {
            ready.push(shard.wait_ready_or_replace(patience, || launch(setup))?);
        }
        let (mut shards, mut found) = (Vec::new(), Vec::new());
        for (shard, facts) in ready {
            found.push(facts);
            shards.push(shard.signal_start()?);
        }
        let facts = RuntimeFacts { direct: probed.bypasses_cache, shards: found };
        Ok(ShardThreads { shards, watchdog, file_threads, facts, _fast_open_dir: fast_open_dir })
    }

    /// What the start found out.
    pub fn facts(&self) -> &RuntimeFacts {
        &self.facts
    }

    /// Waits until every shard's main future has ended and the shard has drained. Never call it on
    /// a shard.
    pub fn join(self) -> Vec<ShardExit> {
        let lost = |panic: Box<dyn std::any::Any + Send>| {
            ShardExit::ExecutorLost(panic_text("shard thread", &*panic))
        };
        let ends = self.shards.into_iter().map(|shard| shard.join().unwrap_or_else(lost)).collect();
        drop(self.watchdog);
        self.file_threads.join();
        ends
    }
}

/// The CPUs this process may use, and of these the wished ones.
pub fn usable_cpus(requested: Option<&[usize]>) -> io::Result<Vec<usize>> {
    let mut allowed = affinity::allowed_cpus()?;
    allowed.retain(|cpu| requested.is_none_or(|requested| requested.contains(cpu)));
    Ok(allowed)
}

/// How long the first thread of a shard may take where `shards` of them start on `cpus` CPUs: they
/// share these, so that all of them are ready late rather than some of them soon.
fn start_timeout(shards: usize, cpus: usize) -> Duration {
    let shards_per_cpu = u32::try_from(shards.div_ceil(cpus.max(1))).unwrap_or(u32::MAX);
    START_TIMEOUT.saturating_mul(shards_per_cpu).min(START_TIMEOUT_MAX)
}

/// A shard thread on its way: it says when it is ready, and runs on only when told so.
struct StartingShard {
    shard: usize,
    ready: mpsc::Receiver<Readiness>,
    start_signal: mpsc::Sender<()>,
    thread: JoinHandle<ShardExit>,
}

impl StartingShard {
    fn new(setup: ShardSetup, main: &ShardMain) -> Result<StartingShard, StartError> {
        let ((ready_sender, ready), (start_signal, start)) = (mpsc::channel(), mpsc::channel());
        let shard = setup.shard_index;
        let name = format!("corelog-{shard}");
        let main = Arc::clone(main);
        let body = move || lifecycle::run_shard(setup, &ready_sender, &start, &main);
        let thread = thread::Builder::new().name(name).spawn(body).map_err(StartError::Thread)?;
        Ok(StartingShard { shard, ready, start_signal, thread })
    }

    /// Waits until the shard is ready. Before Linux 6.0, glommio may never run its first task
    /// (`glommio/interrupt.rs`), so a late thread is replaced. It ends by itself if it ever becomes ready.
    fn wait_ready_or_replace(
        mut self,
        mut timeout: Duration,
        launch_replacement: impl Fn() -> Result<StartingShard, StartError>,
    ) -> Result<(StartingShard, ShardFacts), StartError> {
        let began = Instant::now();
        for attempt in 1..=START_ATTEMPTS {
            match self.ready.recv_timeout(timeout) {
                Ok(readiness) => return readiness.map(|facts| (self, facts)),
                Err(mpsc::RecvTimeoutError::Disconnected) => return Err(self.into_exit_error()),
                Err(mpsc::RecvTimeoutError::Timeout) if attempt < START_ATTEMPTS => {
                    self = launch_replacement()?;
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
            }
            timeout *= 2;
        }
        Err(StartError::NotReady { shard: self.shard, waited: began.elapsed() })
    }

    fn signal_start(self) -> Result<JoinHandle<ShardExit>, StartError> {
        match self.start_signal.send(()) {
            Ok(()) => Ok(self.thread),
            Err(_) => Err(self.into_exit_error()),
        }
    }

    /// Why the thread has ended without a word.
    fn into_exit_error(self) -> StartError {
        let why = match self.thread.join() {
            Ok(end) => format!("{end:?}"),
            Err(panic) => panic_text("it", &*panic),
        };
        StartError::Lost { shard: self.shard, why }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starting_shard(
        body: impl FnOnce(mpsc::Sender<Readiness>) -> ShardExit + Send + 'static,
    ) -> StartingShard {
        let ((ready_sender, ready), (start_signal, _)) = (mpsc::channel(), mpsc::channel());
        StartingShard {
            shard: 7,
            ready,
            start_signal,
            thread: thread::spawn(move || body(ready_sender)),
        }
    }

    fn no_replacement() -> Result<StartingShard, StartError> {
        panic!("it is not replaced")
    }

    #[test]
    fn a_thread_that_exits_during_startup_is_reported_with_the_cause() {
        let panics = starting_shard(|_ready_sender| panic!("for want of luck"));
        let error =
            panics.wait_ready_or_replace(Duration::MAX, no_replacement).map(drop).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("shard 7") && text.contains("for want of luck"), "{text}");
        let ends = starting_shard(|_ready_sender| ShardExit::ExecutorLost("no memory".to_owned()));
        let text = ends.signal_start().map(drop).unwrap_err().to_string();
        assert!(text.contains("shard 7") && text.contains("no memory"), "{text}");
    }

    #[test]
    fn a_thread_that_never_becomes_ready_is_replaced_then_reported() {
        let never = || {
            starting_shard(|ready_sender| {
                // The channel stays open, like that of a thread that hangs.
                std::mem::forget(ready_sender);
                ShardExit::Clean
            })
        };
        let replaced = std::cell::Cell::new(1);
        let launch_replacement = || {
            replaced.set(replaced.get() + 1);
            Ok(never())
        };
        let timeout = Duration::from_millis(1);
        let error =
            never().wait_ready_or_replace(timeout, launch_replacement).map(drop).unwrap_err();
        assert_eq!(replaced.get(), START_ATTEMPTS);
        let text = error.to_string();
        assert!(text.contains("shard 7") && text.contains("fewer shards"), "{text}");
    }

    #[test]
    fn the_start_timeout_grows_with_the_shards_per_cpu() {
        assert_eq!(start_timeout(2, 2), START_TIMEOUT);
        assert_eq!(start_timeout(7, 2), 4 * START_TIMEOUT);
        assert_eq!(start_timeout(1000, 2), START_TIMEOUT_MAX);
        assert_eq!(start_timeout(1, 64), START_TIMEOUT);
    }
}
