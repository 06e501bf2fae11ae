//! The set of shard threads. Either all of them start or none does, and they are joined once all
//! have drained.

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
use super::lifecycle::{self, ShardSetup, StartupResult};
use super::placement::{self, CpuPlacement, Pinning};
use super::spawn::PanicHook;
use super::uring;
use crate::fs::direct_io_probe::{self, DirectIo, DirectIoProbeResult, ProbeFallback};
use crate::fs::disk::MemoryLimits;
use crate::fs::fast_open::FastOpenDir;
use crate::fs::file_threads::FileThreads;
use crate::fs::fileops::panic_text;
use crate::fs::sync_method::SyncMethod;
use crate::glommio::watchdog::Watchdog;
use crate::memory::huge_pages::PoolPages;
use crate::observer::IoObserver;
use crate::platform::RealPlatform;
use crate::polling::Polling;
use crate::runtime_selection::Runtime;
use crate::start_error::StartError;

/// How long a shard thread with its own CPU may take to become ready before it is replaced. Each
/// replacement gets twice as long, in case the machine is just slow (31 s in total).
const START_TIMEOUT: Duration = Duration::from_secs(1);
const START_TIMEOUT_MAX: Duration = Duration::from_secs(10);
const START_ATTEMPTS: u32 = 5;

/// The settings for running an engine's shards.
#[derive(Clone)]
pub struct RuntimeOptions {
    /// The runtime on which the shards run.
    pub runtime: Runtime,
    /// An existing directory on the file system that will hold the data.
    pub data_dir: PathBuf,
    /// The number of shards to start, at least one.
    pub shards: usize,
    /// The CPUs to use. CPUs outside the process's affinity are ignored. `None` selects all CPUs in
    /// the affinity.
    pub cpus: Option<Vec<usize>>,
    /// Whether every shard gets a CPU of its own.
    pub pinning: Pinning,
    /// Whether a shard polls before it sleeps.
    pub polling: Polling,
    /// The method for durable writes. With `None`, each shard measures the methods and chooses the
    /// fastest.
    pub sync_method: Option<SyncMethod>,
    /// What to do if the file system refuses O_DIRECT.
    pub direct_io: DirectIo,
    /// Selects an existing file for the O_DIRECT probe if the data directory cannot be written.
    pub probe_fallback: ProbeFallback,
    /// The size to which a shard's buffer pool may grow, a power of two.
    pub pool_bytes: usize,
    /// Whether to back the buffer pools with huge pages, if the application's global allocator has
    /// not done so already.
    pub huge_pages: bool,
    /// Whether to make the buffer pools resident at startup.
    pub prefault: bool,
    /// A shard's limits on buffers and leases.
    pub memory: MemoryLimits,
    /// The total number of file threads, which all shards share. At least one.
    pub file_threads: usize,
    /// How long a shard waits at shutdown for outstanding leases before it leaks their memory.
    pub lease_timeout: Duration,
    /// The earliest wall time that a shard's clock reports.
    pub clock_floor_us: u64,
    /// A wall time from the previous run, if there was one.
    pub previous_run_us: Option<u64>,
    /// Creates the observer of the shard with this number, on its thread.
    pub io_observer: Arc<dyn Fn(usize) -> Rc<dyn IoObserver> + Send + Sync>,
    /// Called with the size of each jump of the wall clock, in milliseconds.
    pub on_clock_jump: Arc<dyn Fn(i64) + Send + Sync>,
    /// Called before each poll of a task, so that a busy shard notices work from other threads.
    pub before_poll: fn(),
    /// Called for every panic in a task.
    pub on_panic: PanicHook,
    /// Called on a shard's thread with the shard's number when the shard has ended, whatever the
    /// cause.
    pub on_shard_exit: Arc<dyn Fn(usize) + Send + Sync>,
}

/// A shard's main function. It is called once on the shard's thread, with the shard's number. The
/// shard ends when the returned future completes, so the future must have finished using its files
/// by then.
pub type ShardMain =
    Arc<dyn Fn(usize, RealPlatform) -> Pin<Box<dyn Future<Output = ()>>> + Send + Sync>;

/// How a shard ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShardExit {
    /// All I/O was drained, all leases were returned, and all memory was freed.
    Clean,
    /// All I/O was drained, but this many leases were still held, so their memory was leaked.
    LeasesOut(usize),
    /// The shard's main future panicked with this message. Its I/O was still drained.
    MainPanicked(String),
    /// The executor itself panicked. It is leaked with all its memory, because the kernel may still
    /// write into that memory.
    ExecutorLost(String),
}

/// The threads of the running shards, and their helper threads.
pub struct ShardThreads {
    shards: Vec<JoinHandle<ShardExit>>,
    /// Monitors the glommio executors until they have ended. `None` on other runtimes.
    watchdog: Option<Watchdog>,
    file_threads: FileThreads,
    properties: RuntimeProperties,
    /// Keeps the data directory's descriptor open until the shards have ended.
    _fast_open_dir: Option<Arc<FastOpenDir>>,
}

/// Properties detected at startup, for statistics and diagnostics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeProperties {
    /// Whether reads and writes bypass the page cache.
    pub direct: bool,
    /// The properties of each shard, by shard number.
    pub shards: Vec<ShardProperties>,
}

/// The properties of one shard, detected at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardProperties {
    /// Whether the shard is pinned, and to which CPU.
    pub placement: CpuPlacement,
    /// The type of memory pages that back the shard's buffer pool.
    pub pages: PoolPages,
}

impl ShardThreads {
    /// Starts the shards and the file threads. `main` runs only if all of them could start.
    pub fn start(options: RuntimeOptions, main: ShardMain) -> Result<ShardThreads, StartError> {
        uring::check_io_uring_support(options.runtime)?;
        let probed =
            direct_io_probe::probe(&options.data_dir, options.direct_io, options.probe_fallback)?;
        Self::start_with_probe_result(options, main, probed)
    }

    /// Like [`ShardThreads::start`], with the result of an earlier O_DIRECT probe.
    pub(crate) fn start_with_probe_result(
        options: RuntimeOptions,
        main: ShardMain,
        probed: DirectIoProbeResult,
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
        let placements =
            placement::assign_cpus(options.shards, options.pinning, &process_cpus, chosen);
        let template = PathBuf::from(format!("/proc/self/fd/{}", probed.file.as_raw_fd()));
        let fast_open_dir = probed
            .accepts_o_direct
            .then(|| FastOpenDir::try_new(&options.data_dir))
            .flatten()
            .map(Arc::new);

        let setup = |(shard_index, placement)| ShardSetup {
            shard_index,
            placement,
            allowed_cpus: allowed.clone(),
            options: options.clone(),
            file_threads: ops.clone(),
            heartbeat: Arc::default(),
            uses_direct_io: probed.accepts_o_direct,
            data_file_system: probed.file_system,
            fast_open_dir: fast_open_dir.as_ref().map(Arc::downgrade).unwrap_or_default(),
            direct_io_probe_path: template.clone(),
        };
        let setups: Vec<_> = placements.into_iter().enumerate().map(setup).collect();
        // Create a new heartbeat for each launch, so that a replacement thread does not share one
        // with the hung thread that it replaces.
        let heartbeat = || watchdog.as_ref().map(Watchdog::add_heartbeat).unwrap_or_default();
        let launch = |setup: &ShardSetup| {
            StartingShard::new(ShardSetup { heartbeat: heartbeat(), ..setup.clone() }, &main)
        };
        let launched = setups.iter().map(launch).collect::<Result<Vec<_>, _>>()?;
        let timeout = start_timeout(setups.len(), allowed.len());
        let mut ready = Vec::with_capacity(setups.len());
        for (shard, setup) in launched.into_iter().zip(&setups) {
            ready.push(shard.wait_until_ready_or_relaunch(timeout, || launch(setup))?);
        }
        let (mut shards, mut shard_properties) = (Vec::new(), Vec::new());
        for (shard, facts) in ready {
            shard_properties.push(facts);
            shards.push(shard.signal_start()?);
        }
        let facts =
            RuntimeProperties { direct: probed.bypasses_page_cache, shards: shard_properties };
        Ok(ShardThreads {
            shards,
            watchdog,
            file_threads,
            properties: facts,
            _fast_open_dir: fast_open_dir,
        })
    }

    /// Returns the properties detected at startup.
    pub fn facts(&self) -> &RuntimeProperties {
        &self.properties
    }

    /// Waits until every shard's main future has ended and the shard has drained. Never call it on
    /// a shard.
    pub fn join(self) -> Vec<ShardExit> {
        let lost = |panic: Box<dyn std::any::Any + Send>| {
            ShardExit::ExecutorLost(panic_text("shard thread", &*panic))
        };
        let exits =
            self.shards.into_iter().map(|shard| shard.join().unwrap_or_else(lost)).collect();
        drop(self.watchdog);
        self.file_threads.join();
        exits
    }
}

/// Returns the CPUs that this process may use, restricted to `requested` if that is given.
pub fn usable_cpus(requested: Option<&[usize]>) -> io::Result<Vec<usize>> {
    let mut allowed = affinity::allowed_cpus()?;
    allowed.retain(|cpu| requested.is_none_or(|requested| requested.contains(cpu)));
    Ok(allowed)
}

/// Returns the timeout for the first attempt to start a shard, when `shards` threads start on
/// `cpus` CPUs. Threads that share a CPU slow each other down, so all of them become ready late.
fn start_timeout(shards: usize, cpus: usize) -> Duration {
    let shards_per_cpu = u32::try_from(shards.div_ceil(cpus.max(1))).unwrap_or(u32::MAX);
    START_TIMEOUT.saturating_mul(shards_per_cpu).min(START_TIMEOUT_MAX)
}

/// A shard thread that is starting. It reports when it is ready, and then waits for the start
/// signal.
struct StartingShard {
    shard: usize,
    ready: mpsc::Receiver<StartupResult>,
    start_signal_sender: mpsc::Sender<()>,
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
        Ok(StartingShard { shard, ready, start_signal_sender: start_signal, thread })
    }

    /// Waits until the shard's thread is ready. If that takes longer than `timeout`, it launches a
    /// replacement thread, because before Linux 6.0 glommio may never run its first task (see
    /// `glommio/interrupt.rs`). The abandoned thread exits by itself if it ever becomes ready.
    fn wait_until_ready_or_relaunch(
        mut self,
        mut timeout: Duration,
        launch_replacement: impl Fn() -> Result<StartingShard, StartError>,
    ) -> Result<(StartingShard, ShardProperties), StartError> {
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
        match self.start_signal_sender.send(()) {
            Ok(()) => Ok(self.thread),
            Err(_) => Err(self.into_exit_error()),
        }
    }

    /// Joins a thread that exited without reporting its readiness, and returns the cause as an
    /// error.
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
        body: impl FnOnce(mpsc::Sender<StartupResult>) -> ShardExit + Send + 'static,
    ) -> StartingShard {
        let ((ready_sender, ready), (start_signal, _)) = (mpsc::channel(), mpsc::channel());
        StartingShard {
            shard: 7,
            ready,
            start_signal_sender: start_signal,
            thread: thread::spawn(move || body(ready_sender)),
        }
    }

    fn panic_if_thread_is_replaced() -> Result<StartingShard, StartError> {
        panic!("it is not replaced")
    }

    #[test]
    fn a_thread_that_exits_during_startup_is_reported_with_the_cause() {
        let panics = starting_shard(|_ready_sender| panic!("for want of luck"));
        let error = panics
            .wait_until_ready_or_relaunch(Duration::MAX, panic_if_thread_is_replaced)
            .map(drop)
            .unwrap_err();
        let text = error.to_string();
        assert!(text.contains("shard 7") && text.contains("for want of luck"), "{text}");
        let exits = starting_shard(|_ready_sender| ShardExit::ExecutorLost("no memory".to_owned()));
        let text = exits.signal_start().map(drop).unwrap_err().to_string();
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
        let error = never()
            .wait_until_ready_or_relaunch(timeout, launch_replacement)
            .map(drop)
            .unwrap_err();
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
