//! The conformance suite that every [`Platform`], simulated or real, must pass.
//!
//! A platform's tests call [`suite`] with an empty directory. It panics at the first case that
//! fails, and names that case. The traits' documentation is the contract, and the cases are
//! examples of it. Durability across a power cut is not tested here: see [`sim`](crate::sim) for
//! the model, and the crash harness for real file systems.

mod bytes;
mod names;
mod platform;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use crate::task::{Panic, boxed, caught};
use crate::{BLOCK, Buf, Clock, Disk, File, IoError, Open, Platform, Spawn};

type FileOf<P> = <<P as Platform>::Disk as Disk>::File;
type BufOf<P> = <<P as Platform>::Disk as Disk>::Buf;
type BytesOf<P> = <<P as Platform>::Disk as Disk>::Bytes;

/// How long a case waits for an expected event before it fails.
const TIMEOUT: Duration = Duration::from_secs(10);

const READ: Open =
    Open { write: false, create_new: false, dsync: false, lock: false, short: false };
const WRITE: Open = Open { write: true, ..READ };
const CREATE: Open = Open { create_new: true, ..READ };

/// Creates a symbolic link, given its target and then its own path. Both are paths on the
/// platform's disk.
pub type MakeLink<'a> = &'a dyn Fn(&Path, &Path) -> io::Result<()>;

/// Runs every case on `platform`, each in its own subdirectory of `root`. `root` must be empty, and
/// the disk's paths must be operating system paths.
///
/// # Panics
/// At the first case that fails, with its name.
pub async fn suite<P: Platform>(platform: &P, root: &Path) {
    suite_with_links(platform, root, &|target, link| std::os::unix::fs::symlink(target, link))
        .await;
}

/// Like [`suite`], for a disk with its own path namespace. `make_link` creates a symbolic link on
/// that disk.
///
/// # Panics
/// As [`suite`].
pub async fn suite_with_links<P: Platform>(platform: &P, root: &Path, make_link: MakeLink<'_>) {
    macro_rules! run {
        ($($part:ident: $($case:ident),+ $(,)?);+ $(;)?) => {
            $($({
                let name = concat!(stringify!($part), "-", stringify!($case));
                run_case(platform, root, name, $part::$case).await;
            })+)+
        };
    }
    run! {
        bytes: a_new_file_is_empty, reads_stop_at_the_end_of_the_file, reads_stop_exactly_at_an_unaligned_end,
            reads_return_the_written_data, a_write_past_the_end_leaves_zeros,
            a_read_during_a_write_sees_old_or_new_bytes, concurrent_writes_and_reads_all_succeed,
            large_transfers_are_complete, allocate_reserves_and_reads_as_zeros,
            set_len_truncates_and_extends_with_zeros, dsync_writes_are_visible_to_other_handles, sync_succeeds_with_and_without_changes,
            a_lock_is_exclusive_until_its_handle_is_closed, a_dropped_handle_releases_its_lock,
            operations_complete_before_the_lock_is_released;
        names: open_reports_not_found_and_already_exists, create_dir_is_idempotent_and_not_recursive,
            only_empty_directories_are_removed,
            list_returns_names_and_file_types, rename_replaces_a_file, rename_moves_a_directory,
            a_removed_file_stays_readable, sync_dir_requires_an_existing_directory;
        platform: buffers_are_aligned_and_do_not_overlap, freeze_keeps_exactly_the_requested_length,
            sleep_lasts_at_least_the_requested_time, the_timestamp_bound_never_decreases, spawned_tasks_run_detached,
            a_panic_ends_only_its_own_task, yielding_lets_tasks_and_io_run;
    }
    let links = async |case: TestContext<P>| names::links_are_not_followed(case, make_link).await;
    run_case(platform, root, "names-links_are_not_followed", links).await;
}

async fn run_case<P: Platform>(
    platform: &P,
    root: &Path,
    name: &'static str,
    body: impl AsyncFnOnce(TestContext<P>),
) {
    let case = TestContext { platform: platform.clone(), dir: root.join(name) };
    case.disk().create_dir(&case.dir).await.expect("the directory of a case");
    let message = |panic: Panic| crate::sim::panic_message(&*panic);
    if let Err(message) = caught(boxed(body(case)), message).await {
        panic!("contract case {name}: {message}");
    }
}

/// The platform and directory of one test case, with common helpers.
struct TestContext<P> {
    platform: P,
    dir: PathBuf,
}

impl<P: Platform> TestContext<P> {
    fn disk(&self) -> &P::Disk {
        self.platform.disk()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    async fn create(&self, name: &str) -> FileOf<P> {
        self.disk().open(&self.path(name), CREATE).await.expect("create a file")
    }

    async fn open(&self, name: &str, how: Open) -> FileOf<P> {
        self.disk().open(&self.path(name), how).await.expect("open a file")
    }

    /// Creates a file of `blocks` blocks filled with `fill`.
    async fn create_filled(&self, name: &str, blocks: usize, fill: u8) -> FileOf<P> {
        let file = self.create(name).await;
        file.write_at(self.filled_bytes(blocks, fill), 0).await.expect("write a file");
        file
    }

    fn alloc_buffer(&self, blocks: usize) -> BufOf<P> {
        self.disk().alloc(blocks * BLOCK).expect("the suite needs 4 MiB of buffers")
    }

    fn filled_bytes(&self, blocks: usize, fill: u8) -> BytesOf<P> {
        let mut buf = self.alloc_buffer(blocks);
        buf.as_mut().fill(fill);
        buf.freeze(blocks * BLOCK)
    }

    /// Waits until `done` returns true. Panics after [`TIMEOUT`].
    async fn wait_until(&self, what: &str, mut done: impl FnMut() -> bool) {
        let millis = TIMEOUT.as_millis();
        for _ in 0..millis {
            if done() {
                return;
            }
            self.platform.clock().sleep(Duration::from_millis(1)).await;
        }
        panic!("{what}: not within {millis} ms");
    }

    /// Runs each future concurrently in its own task, and returns the outputs in order of
    /// completion.
    async fn run_concurrently<T: 'static>(
        &self,
        futures: Vec<impl Future<Output = T> + 'static>,
    ) -> Vec<T> {
        let count = futures.len();
        let outputs = Rc::new(RefCell::new(Vec::new()));
        for future in futures {
            let outputs = Rc::clone(&outputs);
            self.platform.spawn().spawn(async move {
                let output = future.await;
                outputs.borrow_mut().push(output);
            });
        }
        self.wait_until("tasks of a case", || outputs.borrow().len() == count).await;
        outputs.take()
    }
}

/// Asserts that `result` is an error of `kind` for `path`, and that its message names the path.
#[track_caller]
fn assert_error<T>(result: Result<T, IoError>, path: &Path, kind: io::ErrorKind) {
    let Err(error) = result else { panic!("Ok for {}, not {kind:?}", path.display()) };
    assert_eq!(error.source.kind(), kind, "{error}");
    assert_eq!(error.path, path, "{error}");
    assert!(error.to_string().contains(&path.display().to_string()), "{error}");
}
