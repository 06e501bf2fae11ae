//! The threads of the file operations: everything about files that may block, kept off the shards.
//!
//! A few threads do the jobs in the order they came. A job can also hang for as long as a disk
//! does, and then files of other partitions must still be opened, synced and removed. So one more
//! thread, the lookout, watches: where jobs wait and none was taken for [`PATIENCE`], it takes one
//! itself, and the next lookout is started. What came in for those that hang ends when they do. Only
//! when [`THREADS_MAX`] hang does everything wait; then what may be refused is, with a clear error.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use corelog_io::{IoError, IoOp};

use super::fileops::panic_text;

/// So long no job was taken from a queue that has some: what is being done hangs. Slow disks take
/// tens of milliseconds for a `fallocate` or a directory's sync.
const STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// Threads at most, the lookout among them.
pub const THREADS_MAX: usize = 64;
/// Further file systems that get threads of their own, and the most that each keeps while none hangs.
const DEVICES_MAX: usize = 32;
const DEVICE_THREADS: usize = 4;

type Job = Box<dyn FnOnce() + Send>;

/// A handle to the threads; cheap to clone, usable from any thread.
#[derive(Clone)]
pub(crate) struct FileOps {
    pool: Arc<ThreadPool>,
}

/// The threads themselves. Dropped, they end when the jobs that were asked for are done.
pub(crate) struct FileThreads {
    pool: Arc<ThreadPool>,
}

struct ThreadPool {
    /// Threads that are always there, besides the lookout.
    worker_count: usize,
    queue: Mutex<JobQueue>,
    /// A worker is wanted.
    wake_worker: Condvar,
    /// The lookout is wanted.
    wake_monitor: Condvar,
    /// A thread has ended.
    thread_exited: Condvar,
    /// The pools of further file systems, by `st_dev`.
    device_pools: Mutex<HashMap<u64, FileThreads>>,
}

struct JobQueue {
    jobs: VecDeque<Job>,
    /// When a job was last taken, or came into an empty queue.
    last_progress: Instant,
    /// Workers that wait for jobs.
    idle_workers: usize,
    /// All that run.
    threads: usize,
    /// Somebody is the lookout.
    has_monitor: bool,
    /// The lookout's clock runs already.
    is_monitor_armed: bool,
    is_shutting_down: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ThreadRole {
    Worker,
    Monitor,
}

impl FileThreads {
    /// Starts `count` threads and the lookout.
    pub(crate) fn start(worker_count: usize) -> io::Result<(FileThreads, FileOps)> {
        let queue = JobQueue {
            jobs: VecDeque::new(),
            last_progress: Instant::now(),
            idle_workers: 0,
            threads: 0,
            has_monitor: true,
            is_monitor_armed: false,
            is_shutting_down: false,
        };
        let [wake_worker, wake_monitor, thread_exited] = [(); 3].map(|()| Condvar::new());
        let pool = Arc::new(ThreadPool {
            worker_count,
            queue: Mutex::new(queue),
            wake_worker,
            wake_monitor,
            thread_exited,
            device_pools: Mutex::default(),
        });
        let threads = FileThreads { pool: Arc::clone(&pool) };
        for _ in 0..worker_count {
            pool.spawn_thread(ThreadRole::Worker)?;
        }
        pool.spawn_thread(ThreadRole::Monitor)?;
        Ok((threads, FileOps { pool }))
    }

    /// Ends the threads after the jobs that were asked for so far. Later ones fail.
    pub(crate) fn join(self) {
        self.pool.shut_down();
        let mut queue = self.pool.queue();
        while queue.threads > 0 {
            queue = self.pool.thread_exited.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        drop(queue);
        self.pool.device_pools().drain().for_each(|(_, threads)| threads.join());
    }
}

impl Drop for FileThreads {
    fn drop(&mut self) {
        self.pool.shut_down();
    }
}

impl ThreadPool {
    /// Nothing panics while it is held.
    fn queue(&self) -> MutexGuard<'_, JobQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn device_pools(&self) -> MutexGuard<'_, HashMap<u64, FileThreads>> {
        self.device_pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn shut_down(&self) {
        self.queue().is_shutting_down = true;
        self.wake_worker.notify_all();
        self.wake_monitor.notify_all();
    }

    /// Starts one more thread.
    fn spawn_thread(self: &Arc<Self>, role: ThreadRole) -> io::Result<()> {
        let number = {
            let mut queue = self.queue();
            queue.threads += 1;
            queue.threads
        };
        let pool = Arc::clone(self);
        let thread = thread::Builder::new().name(format!("corelog-file-{number}"));
        let begun = thread.spawn(move || pool.run_thread(role)).map(drop);
        if begun.is_err() {
            let mut queue = self.queue();
            queue.threads -= 1;
            queue.has_monitor &= role != ThreadRole::Monitor;
        }
        begun
    }

    fn run_thread(self: &Arc<Self>, mut role: ThreadRole) {
        loop {
            let job = match role {
                ThreadRole::Worker => self.next_job(),
                ThreadRole::Monitor => self.wait_for_stall(),
            };
            let Some(job) = job else { break };
            job();
            role = self.role_after_job();
        }
        self.queue().threads -= 1;
        self.thread_exited.notify_all();
    }

    /// What a thread that has done a job is now: who was the lookout may have a successor.
    fn role_after_job(&self) -> ThreadRole {
        let mut queue = self.queue();
        // Whatever waits comes first; with nothing waiting somebody has to look out again.
        if queue.has_monitor || !queue.jobs.is_empty() {
            return ThreadRole::Worker;
        }
        (queue.has_monitor, queue.is_monitor_armed) = (true, false);
        ThreadRole::Monitor
    }

    /// The next job, or `None` where this thread is not needed any more.
    fn next_job(&self) -> Option<Job> {
        let mut queue = self.queue();
        loop {
            if let Some(job) = queue.take() {
                self.arm_monitor(&queue);
                return Some(job);
            }
            if queue.is_shutting_down || queue.threads > self.worker_count + 1 {
                return None;
            }
            queue.idle_workers += 1;
            queue = self.wake_worker.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle_workers -= 1;
        }
    }

    /// Waits until jobs wait that nobody takes; the first of them, with the next lookout on its
    /// way, or `None` at the end.
    fn wait_for_stall(self: &Arc<Self>) -> Option<Job> {
        let mut queue = self.queue();
        loop {
            queue.is_monitor_armed = !queue.jobs.is_empty();
            if !queue.is_monitor_armed {
                if queue.is_shutting_down {
                    return None;
                }
                queue = self.wake_monitor.wait(queue).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let left = STALL_TIMEOUT.saturating_sub(queue.last_progress.elapsed());
            if left.is_zero() {
                break;
            }
            let waited = self.wake_monitor.wait_timeout(queue, left);
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let job = queue.take();
        queue.is_monitor_armed = false;
        queue.has_monitor = queue.threads < THREADS_MAX;
        if queue.has_monitor {
            drop(queue);
            // Without one, those that are there go on.
            let _ = self.spawn_thread(ThreadRole::Monitor);
        }
        job
    }

    /// Has the lookout look, where jobs wait and nobody is free.
    fn arm_monitor(&self, queue: &JobQueue) {
        if !queue.jobs.is_empty() && !queue.is_monitor_armed {
            self.wake_monitor.notify_one();
        }
    }
}

impl JobQueue {
    fn take(&mut self) -> Option<Job> {
        let job = self.jobs.pop_front()?;
        self.last_progress = Instant::now();
        Some(job)
    }

    /// As many jobs hang as can, and others wait for them.
    fn is_stuck(&self) -> bool {
        !self.has_monitor && !self.jobs.is_empty() && self.last_progress.elapsed() >= STALL_TIMEOUT
    }
}

impl FileOps {
    /// The threads for another file system, or these if no more can be started. Call it on a file thread:
    /// new threads inherit the caller's CPUs.
    pub(super) fn for_device(&self, device: u64) -> FileOps {
        let mut others = self.pool.device_pools();
        if !others.contains_key(&device)
            && others.len() < DEVICES_MAX
            && let Ok((threads, _)) = FileThreads::start(self.pool.worker_count.min(DEVICE_THREADS))
        {
            others.insert(device, threads);
        }
        FileOps {
            pool: Arc::clone(others.get(&device).map_or(&self.pool, |threads| &threads.pool)),
        }
    }

    /// Runs `job` on a file thread. A job that panics is an error here, and nothing there.
    /// The job runs even where the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (reply, receiver) = oneshot::channel();
        let job = move || {
            // Nobody waits any more where sending fails: the future was dropped.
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
            pool.arm_monitor(&queue);
        }
        Ok(())
    }

    /// Runs `job` on a file thread and flattens the two errors into one.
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

    /// As [`FileOps::run_io`] for what leaves everything as it was when it is not done: refused
    /// where it would wait for as many operations as can hang.
    pub(crate) async fn run_or_refuse<T: Send + 'static>(
        &self,
        op: IoOp,
        path: &Path,
        job: impl FnOnce(&Path) -> Result<T, IoError> + Send + 'static,
    ) -> Result<T, IoError> {
        if self.pool.queue().is_stuck() {
            let text =
                format!("{THREADS_MAX} file operations are hanging; retry when the disk responds");
            let busy = io::Error::new(io::ErrorKind::WouldBlock, text);
            return Err(IoError::new(op, path, busy));
        }
        self.run_io(op, path, job).await
    }
}

#[cfg(test)]
mod tests;
