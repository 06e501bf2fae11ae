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
use super::life::{self, Readiness, Seat};
use super::placement::{self, Pinning, Place};
use super::spawn::PanicHook;
use super::uring;
use crate::choice::Runtime;
use crate::fs::direct::{self, DirectIo, ProbeFallback, Probed};
use crate::fs::disk::MemoryLimits;
use crate::fs::file_threads::FileThreads;
use crate::fs::fileops::panic_text;
use crate::fs::near::Near;
use crate::fs::sync_method::SyncMethod;
use crate::glommio::watch::Watch;
use crate::memory::pages::PoolPages;
use crate::observer::IoObserver;
use crate::platform::RealPlatform;
use crate::polling::Polling;
use crate::start_error::StartError;

/// How long a shard thread with a CPU of its own may take to become ready before it is replaced; each
/// next one has twice as long, as it may be the machine that is slow (31 s together).
const START_PATIENCE: Duration = Duration::from_secs(1);
const START_PATIENCE_MAX: Duration = Duration::from_secs(10);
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
    pub lease_patience: Duration,
    /// What clocks show at least.
    pub floor_us: u64,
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
    pub on_end: Arc<dyn Fn(usize) + Send + Sync>,
}

/// What runs on a shard: called there once, with the shard's number. The shard ends when the future
/// does; it must have ended the shard's own use of files by then.
pub type ShardMain =
    Arc<dyn Fn(usize, RealPlatform) -> Pin<Box<dyn Future<Output = ()>>> + Send + Sync>;

/// How a shard came to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShardEnd {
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
    shards: Vec<JoinHandle<ShardEnd>>,
    /// Over glommio's executors, until they have ended.
    watch: Option<Watch>,
    files: FileThreads,
    facts: RuntimeFacts,
    /// The data directory's descriptor, which closes with the shards.
    _near: Option<Arc<Near>>,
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
    pub place: Place,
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
        probed: Probed,
    ) -> Result<ShardThreads, StartError> {
        let allowed = usable_cpus(options.cpus.as_deref()).map_err(StartError::Cpus)?;
        let (files, ops) =
            FileThreads::start(options.file_threads.max(1)).map_err(StartError::Thread)?;
        let watch = match options.runtime {
            Runtime::Glommio => Some(Watch::start().map_err(StartError::Thread)?),
            Runtime::Ring | Runtime::Epoll => None,
        };
        let of_process = affinity::allowed().map_err(StartError::Cpus)?;
        let chosen = options.cpus.is_some().then_some(&allowed[..]);
        let places = placement::places(options.shards, options.pinning, &of_process, chosen);
        let template = PathBuf::from(format!("/proc/self/fd/{}", probed.file.as_raw_fd()));
        let near = probed.direct.then(|| Near::of(&options.data_dir)).flatten().map(Arc::new);

        let seat = |(number, place)| Seat {
            number,
            place,
            allowed: allowed.clone(),
            options: options.clone(),
            ops: ops.clone(),
            heart: Arc::default(),
            direct: probed.direct,
            home: probed.home,
            near: near.as_ref().map(Arc::downgrade).unwrap_or_default(),
            template: template.clone(),
        };
        let seats: Vec<_> = places.into_iter().enumerate().map(seat).collect();
        // Each thread has a heart of its own, those included that are given up.
        let heart = || watch.as_ref().map(Watch::heart).unwrap_or_default();
        let launch = |seat: &Seat| Launched::new(Seat { heart: heart(), ..seat.clone() }, &main);
        let launched = seats.iter().map(launch).collect::<Result<Vec<_>, _>>()?;
        let patience = patience(seats.len(), allowed.len());
        let mut ready = Vec::with_capacity(seats.len());
        for (shard, seat) in launched.into_iter().zip(&seats) {
            ready.push(shard.ready_or_replaced(patience, || launch(seat))?);
        }
        let (mut shards, mut found) = (Vec::new(), Vec::new());
        for (shard, facts) in ready {
            found.push(facts);
            shards.push(shard.told_to_go()?);
        }
        let facts = RuntimeFacts { direct: probed.bypasses_cache, shards: found };
        Ok(ShardThreads { shards, watch, files, facts, _near: near })
    }

    /// What the start found out.
    pub fn facts(&self) -> &RuntimeFacts {
        &self.facts
    }

    /// Waits until every shard's main future has ended and the shard has drained. Never call it on
    /// a shard.
    pub fn join(self) -> Vec<ShardEnd> {
        let lost = |panic: Box<dyn std::any::Any + Send>| {
            ShardEnd::ExecutorLost(panic_text("shard thread", &*panic))
        };
        let ends = self.shards.into_iter().map(|shard| shard.join().unwrap_or_else(lost)).collect();
        drop(self.watch);
        self.files.join();
        ends
    }
}

/// The CPUs this process may use, and of these the wished ones.
pub fn usable_cpus(wish: Option<&[usize]>) -> io::Result<Vec<usize>> {
    let mut allowed = affinity::allowed()?;
    allowed.retain(|cpu| wish.is_none_or(|wish| wish.contains(cpu)));
    Ok(allowed)
}

/// How long the first thread of a shard may take where `shards` of them start on `cpus` CPUs: they
/// share these, so that all of them are ready late rather than some of them soon.
fn patience(shards: usize, cpus: usize) -> Duration {
    let on_each = u32::try_from(shards.div_ceil(cpus.max(1))).unwrap_or(u32::MAX);
    START_PATIENCE.saturating_mul(on_each).min(START_PATIENCE_MAX)
}

/// A shard thread on its way: it says when it is ready, and runs on only when told so.
struct Launched {
    shard: usize,
    ready: mpsc::Receiver<Readiness>,
    go: mpsc::Sender<()>,
    thread: JoinHandle<ShardEnd>,
}

impl Launched {
    fn new(seat: Seat, main: &ShardMain) -> Result<Launched, StartError> {
        let ((say, ready), (go, start)) = (mpsc::channel(), mpsc::channel());
        let shard = seat.number;
        let name = format!("corelog-{shard}");
        let main = Arc::clone(main);
        let body = move || life::run_shard(seat, &say, &start, &main);
        let thread = thread::Builder::new().name(name).spawn(body).map_err(StartError::Thread)?;
        Ok(Launched { shard, ready, go, thread })
    }

    /// Waits until the shard is ready. Before Linux 6.0, glommio may never run its first task
    /// (`glommio/interrupt.rs`), so a late thread is replaced. It ends by itself if it ever becomes ready.
    fn ready_or_replaced(
        mut self,
        mut patience: Duration,
        again: impl Fn() -> Result<Launched, StartError>,
    ) -> Result<(Launched, ShardFacts), StartError> {
        let began = Instant::now();
        for attempt in 1..=START_ATTEMPTS {
            match self.ready.recv_timeout(patience) {
                Ok(readiness) => return readiness.map(|facts| (self, facts)),
                Err(mpsc::RecvTimeoutError::Disconnected) => return Err(self.lost()),
                Err(mpsc::RecvTimeoutError::Timeout) if attempt < START_ATTEMPTS => {
                    self = again()?;
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
            }
            patience *= 2;
        }
        Err(StartError::NotReady { shard: self.shard, waited: began.elapsed() })
    }

    fn told_to_go(self) -> Result<JoinHandle<ShardEnd>, StartError> {
        match self.go.send(()) {
            Ok(()) => Ok(self.thread),
            Err(_) => Err(self.lost()),
        }
    }

    /// Why the thread has ended without a word.
    fn lost(self) -> StartError {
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

    fn launched(
        body: impl FnOnce(mpsc::Sender<Readiness>) -> ShardEnd + Send + 'static,
    ) -> Launched {
        let ((say, ready), (go, _)) = (mpsc::channel(), mpsc::channel());
        Launched { shard: 7, ready, go, thread: thread::spawn(move || body(say)) }
    }

    fn no_other() -> Result<Launched, StartError> {
        panic!("it is not replaced")
    }

    #[test]
    fn a_thread_that_ends_without_a_word_is_told_with_the_cause() {
        let panics = launched(|_say| panic!("for want of luck"));
        let error = panics.ready_or_replaced(Duration::MAX, no_other).map(drop).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("shard 7") && text.contains("for want of luck"), "{text}");
        let ends = launched(|_say| ShardEnd::ExecutorLost("no memory".to_owned()));
        let text = ends.told_to_go().map(drop).unwrap_err().to_string();
        assert!(text.contains("shard 7") && text.contains("no memory"), "{text}");
    }

    #[test]
    fn one_that_is_never_ready_is_replaced_a_few_times_and_then_told_as_slow() {
        let never = || {
            launched(|say| {
                // The channel stays open, like that of a thread that hangs.
                std::mem::forget(say);
                ShardEnd::Clean
            })
        };
        let replaced = std::cell::Cell::new(1);
        let again = || {
            replaced.set(replaced.get() + 1);
            Ok(never())
        };
        let patience = Duration::from_millis(1);
        let error = never().ready_or_replaced(patience, again).map(drop).unwrap_err();
        assert_eq!(replaced.get(), START_ATTEMPTS);
        let text = error.to_string();
        assert!(text.contains("shard 7") && text.contains("fewer shards"), "{text}");
    }

    #[test]
    fn many_shards_on_few_cpus_have_more_time() {
        assert_eq!(patience(2, 2), START_PATIENCE);
        assert_eq!(patience(7, 2), 4 * START_PATIENCE);
        assert_eq!(patience(1000, 2), START_PATIENCE_MAX);
        assert_eq!(patience(1, 64), START_PATIENCE);
    }
}
