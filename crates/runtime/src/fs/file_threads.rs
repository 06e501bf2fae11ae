//! The file threads: a pool that performs blocking file operations, so that shards never block.
//!
//! A few workers run the jobs in FIFO order. A job can hang for as long as its disk does, and the
//! files of other partitions must still be opened, synced and removed. One more thread therefore
//! acts as a monitor: if jobs are queued and none was taken for [`STALL_TIMEOUT`], it takes a job
//! itself and starts a new monitor. These extra threads exit once the hung jobs finish. Only when
//! [`THREADS_MAX`] jobs hang does everything wait, and operations that can safely be refused then
//! fail with a clear error.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Condvar, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use corelog_io::counted::Mutex;
use corelog_io::{IoError, IoOp, THREAD_LIMIT_REMEDY};

use super::fileops::panic_text;

/// If no job is taken from a non-empty queue for this long, the running jobs count as hung. Slow
/// disks take tens of milliseconds for an `fallocate` or a directory sync.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// The maximum number of threads in a pool, including the monitor.
pub const THREADS_MAX: usize = 64;
/// The maximum number of file systems, besides the data directory's, that get their own thread
/// pool.
const DEVICE_POOLS_MAX: usize = 32;
/// The most workers that each such pool keeps while no job hangs.
const WORKERS_PER_DEVICE_POOL_MAX: usize = 4;

type Job = Box<dyn FnOnce() + Send>;

/// A handle for submitting jobs to the file threads. Cheap to clone, and usable from any thread.
#[derive(Clone)]
pub(crate) struct FileThreadsHandle {
    pool: Arc<ThreadPool>,
}

/// Owns the threads. When it is dropped, they exit after finishing the queued jobs.
pub(crate) struct FileThreads {
    pool: Arc<ThreadPool>,
}

struct ThreadPool {
    /// The number of permanent workers, not counting the monitor.
    permanent_worker_count: usize,
    queue: Mutex<JobQueue>,
    /// Wakes an idle worker.
    wake_worker: Condvar,
    wake_stall_monitor: Condvar,
    /// Signalled when a thread exits.
    thread_exited: Condvar,
    /// The pools of other file systems, by `st_dev`.
    pools_by_device_id: Mutex<HashMap<u64, FileThreads>>,
}

struct JobQueue {
    jobs: VecDeque<Job>,
    /// When a job was last taken, or was added to an empty queue.
    last_progress: Instant,
    /// The number of workers that are waiting for jobs.
    idle_workers: usize,
    /// The number of live threads, including the monitor.
    thread_count: usize,
    /// Whether a thread is watching for the queue to stall because all workers hang.
    has_stall_monitor: bool,
    /// Whether the stall monitor has seen the queued jobs, and is waiting for [`STALL_TIMEOUT`].
    is_stall_timer_running: bool,
    is_shutting_down: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ThreadRole {
    Worker,
    StallMonitor,
}

impl FileThreads {
    /// Starts `worker_count` workers and the monitor.
    pub(crate) fn start(worker_count: usize) -> io::Result<(FileThreads, FileThreadsHandle)> {
        let queue = JobQueue {
            jobs: VecDeque::new(),
            last_progress: Instant::now(),
            idle_workers: 0,
            thread_count: 0,
            has_stall_monitor: true,
            is_stall_timer_running: false,
            is_shutting_down: false,
        };
        let [wake_worker, wake_monitor, thread_exited] = [(); 3].map(|()| Condvar::new());
        let pool = Arc::new(ThreadPool {
            permanent_worker_count: worker_count,
            queue: Mutex::new(queue),
            wake_worker,
            wake_stall_monitor: wake_monitor,
            thread_exited,
            pools_by_device_id: Mutex::default(),
        });
        let threads = FileThreads { pool: Arc::clone(&pool) };
        for _ in 0..worker_count {
            pool.spawn_thread(ThreadRole::Worker)?;
        }
        pool.spawn_thread(ThreadRole::StallMonitor)?;
        Ok((threads, FileThreadsHandle { pool }))
    }

    /// Finishes the jobs that were submitted so far, and joins the threads. Later submissions fail.
    pub(crate) fn join(self) {
        self.pool.shut_down();
        let mut queue = self.pool.queue();
        while queue.thread_count > 0 {
            queue = self.pool.thread_exited.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        drop(queue);
        self.pool.pools_by_device_id().drain().for_each(|(_, threads)| threads.join());
    }
}

impl Drop for FileThreads {
    fn drop(&mut self) {
        self.pool.shut_down();
    }
}

impl ThreadPool {
    /// Locks the queue. Poisoning is ignored, because no code panics while holding the lock.
    fn queue(&self) -> MutexGuard<'_, JobQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pools_by_device_id(&self) -> MutexGuard<'_, HashMap<u64, FileThreads>> {
        self.pools_by_device_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn shut_down(&self) {
        self.queue().is_shutting_down = true;
        self.wake_worker.notify_all();
        self.wake_stall_monitor.notify_all();
    }

    fn spawn_thread(self: &Arc<Self>, role: ThreadRole) -> io::Result<()> {
        let number = {
            let mut queue = self.queue();
            queue.thread_count += 1;
            queue.thread_count
        };
        let pool = Arc::clone(self);
        let thread = thread::Builder::new().name(format!("corelog-file-{number}"));
        let begun = thread.spawn(move || pool.run_thread(role)).map(drop);
        if begun.is_err() {
            let mut queue = self.queue();
            queue.thread_count -= 1;
            queue.has_stall_monitor &= role != ThreadRole::StallMonitor;
        }
        begun
    }

    fn run_thread(self: &Arc<Self>, mut role: ThreadRole) {
        loop {
            let job = match role {
                ThreadRole::Worker => self.next_job(),
                ThreadRole::StallMonitor => self.take_job_after_stall(),
            };
            let Some(job) = job else { break };
            job();
            role = self.role_after_job();
        }
        self.queue().thread_count -= 1;
        self.thread_exited.notify_all();
    }

    /// Returns the role of a thread that has just finished a job. If it was the monitor, another
    /// thread may have replaced it.
    fn role_after_job(&self) -> ThreadRole {
        let mut queue = self.queue();
        // Queued jobs take priority. If there are none and no monitor exists, this thread becomes
        // the monitor.
        if queue.has_stall_monitor || !queue.jobs.is_empty() {
            return ThreadRole::Worker;
        }
        (queue.has_stall_monitor, queue.is_stall_timer_running) = (true, false);
        ThreadRole::StallMonitor
    }

    /// Waits for the next job. Returns `None` if this thread is no longer needed.
    fn next_job(&self) -> Option<Job> {
        let mut queue = self.queue();
        loop {
            if let Some(job) = queue.pop_job() {
                self.start_stall_timer(&queue);
                return Some(job);
            }
            if queue.is_shutting_down || queue.thread_count > self.permanent_worker_count + 1 {
                return None;
            }
            queue.idle_workers += 1;
            queue = self.wake_worker.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle_workers -= 1;
        }
    }

    /// Waits until the queue stalls, then takes its first job and starts a replacement monitor.
    /// Returns `None` at shutdown.
    fn take_job_after_stall(self: &Arc<Self>) -> Option<Job> {
        let mut queue = self.queue();
        loop {
            queue.is_stall_timer_running = !queue.jobs.is_empty();
            if !queue.is_stall_timer_running {
                if queue.is_shutting_down {
                    return None;
                }
                queue = self.wake_stall_monitor.wait(queue).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let left = STALL_TIMEOUT.saturating_sub(queue.last_progress.elapsed());
            if left.is_zero() {
                break;
            }
            let waited = self.wake_stall_monitor.wait_timeout(queue, left);
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let job = queue.pop_job();
        queue.is_stall_timer_running = false;
        queue.has_stall_monitor = queue.thread_count < THREADS_MAX;
        if queue.has_stall_monitor {
            drop(queue);
            // If no thread can be started, the existing threads carry on without a monitor.
            let _ = self.spawn_thread(ThreadRole::StallMonitor);
        }
        job
    }

    /// Wakes the stall monitor if jobs are queued and it has not started its timeout yet.
    fn start_stall_timer(&self, queue: &JobQueue) {
        if !queue.jobs.is_empty() && !queue.is_stall_timer_running {
            self.wake_stall_monitor.notify_one();
        }
    }
}

impl JobQueue {
    fn pop_job(&mut self) -> Option<Job> {
        let job = self.jobs.pop_front()?;
        self.last_progress = Instant::now();
        Some(job)
    }

    /// Whether the queue has stalled and no further thread can be started.
    fn are_all_threads_hung(&self) -> bool {
        !self.has_stall_monitor
            && !self.jobs.is_empty()
            && self.last_progress.elapsed() >= STALL_TIMEOUT
    }
}

impl FileThreadsHandle {
    /// Returns the pool for another file system, or this pool if no more can be started. Call it on
    /// a file thread, because new threads inherit the caller's CPU affinity.
    pub(super) fn for_device(&self, device: u64) -> FileThreadsHandle {
        let mut others = self.pool.pools_by_device_id();
        if !others.contains_key(&device)
            && others.len() < DEVICE_POOLS_MAX
            && let Ok((threads, _)) = FileThreads::start(
                self.pool.permanent_worker_count.min(WORKERS_PER_DEVICE_POOL_MAX),
            )
        {
            others.insert(device, threads);
        }
        FileThreadsHandle {
            pool: Arc::clone(others.get(&device).map_or(&self.pool, |threads| &threads.pool)),
        }
    }

    /// Runs `job` on a file thread. A panic in the job is returned as an error and does not affect
    /// the thread. The job runs even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (reply, receiver) = oneshot::channel();
        let job = move || {
            // Sending fails only if the receiving future was dropped, so the result is not needed.
            let _ = reply.send(catch_unwind(AssertUnwindSafe(job)));
        };
        self.push(Box::new(job))?;
        match receiver.await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(panic)) => Err(io::Error::other(panic_text("file operation", &*panic))),
            Err(oneshot::RecvError) => {
                Err(io::Error::other("a file-operations thread exited unexpectedly"))
            }
        }
    }

    fn push(&self, job: Job) -> io::Result<()> {
        let pool = &self.pool;
        let mut queue = pool.queue();
        if queue.is_shutting_down {
            return Err(io::Error::other("the file-operations threads have ended"));
        }
        if queue.jobs.is_empty() {
            queue.last_progress = Instant::now();
        }
        queue.jobs.push_back(job);
        if queue.idle_workers > 0 {
            pool.wake_worker.notify_one();
        } else {
            pool.start_stall_timer(&queue);
        }
        Ok(())
    }

    /// Runs `job` on a file thread. A failure to run the job is also returned as an [`IoError`].
    pub(crate) async fn run_io<T: Send + 'static>(
        &self,
        op: IoOp,
        path: &Path,
        job: impl FnOnce(&Path) -> Result<T, IoError> + Send + 'static,
    ) -> Result<T, IoError> {
        let owned = path.to_path_buf();
        match self.run(move || job(&owned)).await {
            Ok(result) => result,
            Err(lost) => Err(IoError::new(op, path, lost)),
        }
    }

    /// Like [`FileThreadsHandle::run_io`], but fails with `WouldBlock` if all threads hang. Use it
    /// only for operations that can be skipped without side effects.
    pub(crate) async fn run_unless_all_threads_hang<T: Send + 'static>(
        &self,
        op: IoOp,
        path: &Path,
        job: impl FnOnce(&Path) -> Result<T, IoError> + Send + 'static,
    ) -> Result<T, IoError> {
        let hung_threads = {
            let queue = self.pool.queue();
            queue.are_all_threads_hung().then_some(queue.thread_count)
        };
        if let Some(count) = hung_threads {
            let mut text =
                format!("{count} file operations are hanging; retry when the disk responds");
            if count < THREADS_MAX {
                text = format!("{text}, or {THREAD_LIMIT_REMEDY}");
            }
            let busy = io::Error::new(io::ErrorKind::WouldBlock, text);
            return Err(IoError::new(op, path, busy));
        }
        self.run_io(op, path, job).await
    }
}

#[cfg(test)]
mod tests;
