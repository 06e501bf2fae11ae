//! The set of shard threads. Either all of them start or none does, and they are joined once all
//! have drained.

use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use super::affinity;
use super::lifecycle::ShardSetup;
use super::placement::{self, CpuPlacement, Pinning};
use super::spawn::PanicHook;
use super::starting_shard::{self, RunningShard, StartingShard};
use super::uring;
use crate::fs::direct_io_probe::{self, DirectIo, DirectIoProbeResult, ProbeFallback};
use crate::fs::disk::MemoryLimits;
use crate::fs::fast_open::FastOpenDir;
use crate::fs::file_threads::FileThreads;
use crate::fs::fileops::panic_text;
use crate::fs::sync_method::SyncMethod;
use crate::glommio::watchdog::Watchdog;
use crate::io_thread_limits::IoThreadLimits;
use crate::memory::huge_pages::PoolPages;
use crate::observer::IoObserver;
use crate::platform::RealPlatform;
use crate::polling::Polling;
use crate::runtime_selection::Runtime;
use crate::start_error::StartError;

/// The settings for running an engine's shards.
#[derive(Clone)]
pub struct RuntimeOptions {
    /// The runtime on which the shards run.
    pub runtime: Runtime,
    /// An existing directory on the file system that will hold the data.
    pub data_dir: PathBuf,
    /// The number of shards to start, at least one.
    pub shards: usize,
    /// The CPUs to use. Those that are not [usable](crate::usable_cpus) are ignored. `None` selects
    /// the calling thread's affinity.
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

impl RuntimeOptions {
    /// The number of I/O threads per shard, if [`ShardThreads::start_within`] `threads_max` makes
    /// it lower than usual.
    pub fn reduced_io_threads_per_shard(&self, threads_max: usize) -> Option<usize> {
        let total = self.io_thread_limits(threads_max).total(self.runtime);
        (total < IoThreadLimits::DEFAULT.total(self.runtime)).then_some(total)
    }

    fn io_thread_limits(&self, threads_max: usize) -> IoThreadLimits {
        IoThreadLimits::fit(threads_max, self.runtime, self.shards, self.file_threads)
    }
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
    /// All I/O was drained, but this many leases were still held. The shard's thread stays, to free
    /// their memory when they return.
    LeasesOut(usize),
    /// The shard's main future panicked with this message. Its I/O was still drained.
    MainPanicked(String),
    /// The executor itself panicked. It is leaked with all its memory, because the kernel may still
    /// write into that memory.
    ExecutorLost(String),
}

/// The threads of the running shards, and their helper threads.
pub struct ShardThreads {
    shards: Vec<RunningShard>,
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
    ///
    /// It waits for a slow thread without a time limit. If a shard fails to start, the threads of
    /// the others have ended when this returns.
    pub fn start(options: RuntimeOptions, main: ShardMain) -> Result<ShardThreads, StartError> {
        Self::start_within(options, usize::MAX, main)
    }

    /// Like [`ShardThreads::start`], for a runtime that should stay within `threads_max` threads.
    /// It starts those that the shards cannot do without in any case.
    pub fn start_within(
        options: RuntimeOptions,
        threads_max: usize,
        main: ShardMain,
    ) -> Result<ShardThreads, StartError> {
        uring::check_io_uring_support(options.runtime)?;
        let probed =
            direct_io_probe::probe(&options.data_dir, options.direct_io, options.probe_fallback)?;
        Self::start_with_probe_result(options, threads_max, main, probed)
    }

    /// Like [`ShardThreads::start_within`], with the result of an earlier O_DIRECT probe.
    pub(crate) fn start_with_probe_result(
        options: RuntimeOptions,
        threads_max: usize,
        main: ShardMain,
        probed: DirectIoProbeResult,
    ) -> Result<ShardThreads, StartError> {
        let allowed = affinity::usable_cpus(options.cpus.as_deref()).map_err(StartError::Cpus)?;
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
        let probe_file = Arc::new(probed.file);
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
            io_thread_limits: options.io_thread_limits(threads_max),
            file_threads: ops.clone(),
            heartbeat: Arc::default(),
            uses_direct_io: probed.accepts_o_direct,
            data_file_system: probed.file_system,
            fast_open_dir: fast_open_dir.as_ref().map(Arc::downgrade).unwrap_or_default(),
            direct_io_probe_file: Arc::downgrade(&probe_file),
        };
        let setups: Vec<_> = placements.into_iter().enumerate().map(setup).collect();
        // Create a new heartbeat for each launch, so that a replacement thread does not share one
        // with the hung thread that it replaces.
        let heartbeat = || watchdog.as_ref().map(Watchdog::add_heartbeat).unwrap_or_default();
        let launch = |setup: &ShardSetup| {
            StartingShard::new(ShardSetup { heartbeat: heartbeat(), ..setup.clone() }, &main)
        };
        let launched: Vec<_> = setups.iter().map(launch).collect();
        let outcomes = launched
            .into_iter()
            .zip(&setups)
            .map(|(shard, setup)| shard?.wait_until_ready_or_relaunch(|| launch(setup)));
        let ready = starting_shard::all_or_cancel(outcomes)?;
        let mut shards = Vec::new();
        let mut shard_properties = Vec::new();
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
