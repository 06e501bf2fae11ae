//! Tests of the runtimes on real files under the target directory, with O_DIRECT and without mocks.

mod dropped_futures;
mod failed_start;
mod files;
mod foreign_thread_wakes;
mod handles;
mod platform_contract;
mod readiness_waits;
mod shutdown;
mod start;
mod timers;

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Context;
use std::time::Duration;

use corelog_io::{BLOCK, Buf, Disk, IoOp, Open, Platform};
use corelog_testkit::per_process_dir;

use super::executor::threads::{RuntimeOptions, ShardExit, ShardMain, ShardThreads};
use super::fs::direct_io_probe::{self, DirectIo};
use super::fs::disk::{MemoryLimits, RealDisk};
use super::memory::buffer::RealBytes;
use super::platform::RealPlatform;
use super::runtime_selection::Runtime;
use crate::RealFile;
use crate::observer::IoObserver;

const MIB: usize = 1 << 20;
const CREATE: Open =
    Open { write: true, create_new: true, dsync: false, lock: false, short: false };

/// Serialises tests in which two threads race. On two cores, running them concurrently takes twice
/// as long as running them one after another.
pub(super) fn lock_out_other_race_tests() -> MutexGuard<'static, ()> {
    static RACE_TEST_LOCK: Mutex<()> = Mutex::new(());
    RACE_TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `test` on each runtime. io_uring is denied while it runs on epoll.
fn for_each_runtime(test: impl Fn(Runtime) + Sync) {
    for runtime in Runtime::ALL {
        println!("on {runtime}:");
        test(runtime);
    }
    println!("on epoll:");
    corelog_testkit::without_io_uring(libc::EPERM, || test(Runtime::Epoll));
}

/// Creates an empty directory for one test, on the file system of the target directory.
fn fresh_dir(runtime: Runtime, name: &str) -> PathBuf {
    let base = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tmp/runtime");
    let dir = per_process_dir::process_dir(&base).join(format!("{name}.{runtime}"));
    std::fs::create_dir(&dir).expect("no other test has this name");
    dir.canonicalize().expect("it was just made")
}

/// Creates a temporary directory on the file system of the target directory.
pub(super) fn temp_dir() -> tempfile::TempDir {
    let base = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tmp");
    std::fs::create_dir_all(&base).expect("it is writable");
    // Canonicalised, because the engine's paths contain no `..` either.
    tempfile::tempdir_in(base.canonicalize().expect("it is there")).expect("a directory")
}

/// Creates the file `file` in `dir`.
async fn create_file(disk: &RealDisk, dir: &Path) -> RealFile {
    disk.open(&dir.join("file"), CREATE).await.expect("create")
}

/// Counts the operations in flight, so that the task that checks for hangs runs as it does in an engine.
#[derive(Default)]
struct InFlightOpCounter(Cell<usize>);

impl IoObserver for InFlightOpCounter {
    fn begin(&self, _: IoOp, _: &Rc<Path>, _: Option<u64>) -> usize {
        self.0.replace(self.0.get() + 1)
    }

    fn end(&self, _: usize, _: bool) {
        self.0.set(self.0.get() - 1);
    }

    fn check_interval(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn report_hangs(&self) -> bool {
        self.0.get() > 0
    }
}

/// Returns options with small limits, because several executors run at once in a test binary.
fn options(runtime: Runtime, dir: &Path, shards: usize) -> RuntimeOptions {
    RuntimeOptions {
        runtime,
        data_dir: dir.to_owned(),
        shards,
        cpus: None,
        pinning: crate::Pinning::Never,
        polling: super::Polling::default(),
        sync_method: None,
        direct_io: DirectIo::Required,
        probe_fallback: |_, _| None,
        pool_bytes: MIB,
        huge_pages: true,
        prefault: false,
        memory: MemoryLimits {
            write_bytes: 4 * MIB,
            read_bytes: 4 * MIB,
            lease_slots: 64,
            lease_bytes: 4 * MIB,
        },
        file_threads: 1,
        clock_floor_us: 0,
        previous_run_us: None,
        io_observer: Arc::new(|_| Rc::new(InFlightOpCounter::default())),
        on_clock_jump: Arc::new(|_| ()),
        before_poll: || (),
        on_panic: Arc::new(|shard, text| panic!("shard {shard}: {text}")),
        on_shard_exit: Arc::new(|_| ()),
    }
}

/// Wraps a test's closure as a shard's main function.
fn shard_main_from<F>(test: impl Fn(usize, RealPlatform) -> F + Send + Sync + 'static) -> ShardMain
where
    F: Future<Output = ()> + 'static,
{
    Arc::new(move |shard, platform| Box::pin(test(shard, platform)))
}

/// Runs `test` on one shard of each runtime, in a fresh directory, and asserts that the shard exits
/// cleanly.
fn run_on_shard<F>(name: &str, test: impl Fn(RealPlatform, PathBuf) -> F + Send + Sync + 'static)
where
    F: Future<Output = ()> + 'static,
{
    let test = Arc::new(test);
    for_each_runtime(|runtime| {
        let test = Arc::clone(&test);
        run_on_shard_with_runtime(runtime, name, move |platform, dir| test(platform, dir));
    });
}

/// Like `run_on_shard`, for one runtime. Returns the test's directory.
fn run_on_shard_with_runtime<F>(
    runtime: Runtime,
    name: &str,
    test: impl Fn(RealPlatform, PathBuf) -> F + Send + Sync + 'static,
) -> PathBuf
where
    F: Future<Output = ()> + 'static,
{
    let dir = fresh_dir(runtime, name);
    let of_test = dir.clone();
    let main = shard_main_from(move |_, platform| test(platform, of_test.clone()));
    let threads = ShardThreads::start(options(runtime, &dir, 1), main).expect("the shard starts");
    assert_eq!(threads.join(), [ShardExit::Clean]);
    dir
}

/// Like `run_on_shard`, with buffered I/O.
fn run_on_buffered_shard<F>(name: &str, test: fn(RealPlatform, PathBuf) -> F)
where
    F: Future<Output = ()> + 'static,
{
    for_each_runtime(|runtime| {
        let dir = fresh_dir(runtime, name);
        let probed = direct_io_probe::probe_buffered(&dir, |_, _| None).expect("it is writable");
        let options = options(runtime, &dir, 1);
        let main = shard_main_from(move |_, platform| test(platform, dir.clone()));
        let threads = ShardThreads::start_with_probe_result(options, usize::MAX, main, probed);
        assert_eq!(threads.expect("the runtime starts").join(), [ShardExit::Clean]);
    });
}

/// Polls `future` once, and returns whether it is still pending.
pub(super) async fn is_pending(future: &mut (impl Future + Unpin)) -> bool {
    let poll = |cx: &mut Context<'_>| Pin::new(&mut *future).poll(cx).is_pending().into();
    poll_fn(poll).await
}

/// Returns a frozen buffer of `len` bytes whose values depend on their position and on `seed`.
fn pattern_buffer(disk: &RealDisk, len: usize, seed: u8) -> RealBytes {
    let mut buf = disk.alloc(len).expect("the budget has room");
    fill_pattern(buf.as_mut(), seed);
    buf.freeze(len)
}

fn fill_pattern(bytes: &mut [u8], seed: u8) {
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = seed ^ (at % 251) as u8 ^ (at / BLOCK) as u8;
    }
}

fn pattern_bytes(len: usize, seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fill_pattern(&mut bytes, seed);
    bytes
}
