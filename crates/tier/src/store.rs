//! A store's handle, and the threads that run its requests.
//!
//! Worker threads perform the requests. A separate supervisor thread admits them, times them and
//! sends their results. tokio neither replaces nor reports a worker that has panicked, so a timeout
//! that depended on the workers would never fire. If the supervisor itself panics, it drops its
//! runtime, which fails all present and future requests.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog_io::store::{
    ObjectStore, Request, StoreError, StoreErrorKind, Upload, Version, WHOLE_OBJECT_BYTES_MAX,
};
use object_store::Error;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::backend::{Backend, generic_error};
use crate::location::{Location, OpenError};
use crate::upload::PartUploader;
use crate::upload_window::UploadCongestionWindow;

/// The maximum number of requests in flight, each with a connection. Reads for polls have their own
/// limit, so they do not wait for uploads.
pub(crate) const READS_IN_FLIGHT_MAX: usize = 24;
pub(crate) const WRITES_IN_FLIGHT_MAX: usize = 24;
/// The maximum number of threads for TLS and request signing. There is one per CPU, and each hashes
/// about 1.5 GB/s.
const THREADS_MAX: usize = 8;
/// The base timeout of a request. Time for transferring its bytes is added to it.
const BASE_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The lowest speed at which a request does not time out, in bytes per second.
const TRANSFER_BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// The size that is assumed when computing the timeout of a request whose size is unknown: a page
/// of a listing, the read of a whole object, or the completion of a multipart upload.
pub(crate) const UNKNOWN_TRANSFER_BYTES_ESTIMATE: u64 = 4 << 20;
/// Uploads below this length bypass the [`UploadCongestionWindow`]. The window estimates the
/// bandwidth from the duration of uploads, and that of a small upload reflects only the latency.
const UPLOAD_THROTTLING_THRESHOLD_BYTES: usize = 64 << 10;
/// How long a request may wait for a connection. It also limits the wait for space in the upload
/// window, but that wait is extended for as long as other uploads keep succeeding.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(200);

/// The number of retries of a request to S3. It is small, because the engine also retries.
const DEFAULT_S3_RETRIES: usize = 2;
const CLI_TOOL_S3_RETRIES: usize = 50;

/// The kind of a request, and the number of bytes that it transfers.
pub(crate) enum RequestKindAndBytes {
    /// A read for a poll.
    ReadForPoll(u64),
    /// The upload of a segment, an index or one part of a multipart upload.
    Upload(usize),
    /// A listing, which may take any time while it keeps setting this flag.
    Listing(Arc<AtomicBool>),
    Other(u64),
}

impl RequestKindAndBytes {
    /// The time that the request may take in addition to the base timeout.
    fn transfer_time(&self) -> Duration {
        let bytes = match *self {
            RequestKindAndBytes::ReadForPoll(bytes) | RequestKindAndBytes::Other(bytes) => bytes,
            RequestKindAndBytes::Upload(bytes) => bytes as u64,
            RequestKindAndBytes::Listing(_) => UNKNOWN_TRANSFER_BYTES_ESTIMATE,
        };
        Duration::from_secs(bytes.min(WHOLE_OBJECT_BYTES_MAX) / TRANSFER_BYTES_PER_SECOND_MIN)
    }

    /// Waits for `work`. `limit` applies to the whole request, or to each page of a listing.
    async fn run_within<F: Future + Unpin>(
        &self,
        limit: Duration,
        mut work: F,
    ) -> Result<F::Output, Elapsed> {
        loop {
            match (timeout(limit, &mut work).await, self) {
                (Err(_), Self::Listing(progress)) if progress.swap(false, Ordering::Relaxed) => {}
                (outcome, _) => return outcome,
            }
        }
    }
}

/// An object store. Clones share its threads, which end with the last of them.
#[derive(Clone)]
pub struct Store {
    inner: Arc<StoreInner>,
}

struct StoreInner {
    supervisor: Arc<Supervisor>,
    supervisor_runtime: Handle,
    /// Dropping this sender stops the store's threads.
    _stop_runtime_on_drop: tokio::sync::oneshot::Sender<()>,
}

/// The state that the supervision of all requests shares.
struct Supervisor {
    backend: Arc<Backend>,
    workers: Handle,
    read_permits: Semaphore,
    write_permits: Semaphore,
    upload_window: UploadCongestionWindow,
    base_timeout: Duration,
}

impl Supervisor {
    /// Runs `work` on a worker once the limits allow it, and calls `reply` in bounded time.
    async fn run<T: Send + 'static>(
        &self,
        transfer: RequestKindAndBytes,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
        reply: impl FnOnce(Result<T, Error>),
    ) {
        let timeout_error = || Err(generic_error("timed out"));
        let slot = match transfer {
            RequestKindAndBytes::Upload(bytes @ UPLOAD_THROTTLING_THRESHOLD_BYTES..) => {
                let Some(slot) = self.upload_window.reserve(bytes, QUEUE_TIMEOUT).await else {
                    self.discard(work);
                    return reply(timeout_error());
                };
                Some(slot)
            }
            _ => None,
        };
        let permits = match transfer {
            RequestKindAndBytes::ReadForPoll(_) => &self.read_permits,
            _ => &self.write_permits,
        };
        let Ok(_permit) = timeout(QUEUE_TIMEOUT, permits.acquire()).await else {
            self.discard(work);
            return reply(timeout_error());
        };
        let mut work = self.workers.spawn(work);
        let limit = self.base_timeout + transfer.transfer_time();
        let outcome = transfer.run_within(limit, &mut work).await;
        if let Some(slot) = slot {
            slot.finish_and_resize_window(matches!(outcome, Ok(Ok(Ok(_)))));
        }
        if let Ok(joined) = outcome {
            return reply(joined.map_err(generic_error).flatten());
        }
        reply(timeout_error());
        // A write to a local directory cannot be cancelled, and aborting `work` would release its
        // file lock while the write continues.
        if !self.backend.is_local_directory() {
            work.abort();
        }
        // Keep the permit, so that work which never ends cannot accumulate.
        let _ = work.await;
    }

    /// Drops work that has not started. It can own a file, and closing one on a hung mount must not
    /// block the thread that times all requests.
    fn discard(&self, work: impl Send + 'static) {
        self.workers.spawn_blocking(move || drop(work));
    }
}

impl Store {
    /// Sets up the store at `url`, a [`Location`]. It makes no request.
    ///
    /// S3 keys come from `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`. The role of
    /// the instance, container or pod is used only with `credentials=role` in the URL, and the keys are
    /// then ignored. `AWS_CA_BUNDLE` names a PEM file of additional CA certificates. Other `AWS_*`
    /// variables that `object_store` knows apply too, such as `AWS_REGION` and `AWS_ENDPOINT_URL`.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(url: &str) -> Result<Store, OpenError> {
        Store::open_with(url, environment_variables())
    }

    /// As [`Store::open`], for a tool that does not retry by itself. A request to S3 is repeated for about 20 s while
    /// the server is unreachable or overloaded.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_retrying(url: &str) -> Result<Store, OpenError> {
        Store::start(url, environment_variables(), CLI_TOOL_S3_RETRIES)
    }

    /// As [`Store::open`], with `variables` in place of the environment.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open_with(
        url: &str,
        variables: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Result<Store, OpenError> {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        Store::start(url, variables, DEFAULT_S3_RETRIES)
    }

    fn start(
        url: &str,
        variables: impl Iterator<Item = (String, String)>,
        retries: usize,
    ) -> Result<Store, OpenError> {
        let backend = Arc::new(Backend::new(&url.parse::<Location>()?, variables, retries)?);
        let failed = |error: std::io::Error| OpenError::Client(error.to_string());
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(worker_thread_count());
        // Allow two blocking threads per request. A request to a local directory may block a thread
        // while it waits for a file lock, and the lock's holder needs another thread to finish its
        // write.
        builder
            .enable_all()
            .max_blocking_threads(2 * (READS_IN_FLIGHT_MAX + WRITES_IN_FLIGHT_MAX))
            .thread_name("corelog-tier");
        let workers = builder.build().map_err(failed)?;
        let supervisor = Arc::new(Supervisor {
            backend,
            workers: workers.handle().clone(),
            read_permits: Semaphore::new(READS_IN_FLIGHT_MAX),
            write_permits: Semaphore::new(WRITES_IN_FLIGHT_MAX),
            upload_window: UploadCongestionWindow::new(),
            base_timeout: BASE_REQUEST_TIMEOUT,
        });
        let runtime = Builder::new_current_thread().enable_time().build().map_err(failed)?;
        let supervisor_runtime = runtime.handle().clone();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let run = move || {
            // The block makes a panic drop this runtime first, because dropping `workers` can block.
            {
                let runtime = runtime;
                let _ = runtime.block_on(stopped);
            }
            workers.shutdown_background();
        };
        thread::Builder::new().name("corelog-tier".to_owned()).spawn(run).map_err(failed)?;
        let inner = StoreInner { supervisor, supervisor_runtime, _stop_runtime_on_drop: stop };
        Ok(Store { inner: Arc::new(inner) })
    }

    /// Starts `work` on the store's threads. `verb` and `key` describe it in an error.
    pub(crate) fn spawn_request<T, F>(
        &self,
        verb: &'static str,
        key: &str,
        transfer: RequestKindAndBytes,
        work: impl FnOnce(Arc<Backend>, String) -> F + Send + 'static,
    ) -> Request<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let supervisor = Arc::clone(&self.inner.supervisor);
        let (done, result) = oneshot::channel();
        let key = key.to_owned();
        self.inner.supervisor_runtime.spawn(async move {
            let backend = Arc::clone(&supervisor.backend);
            let work_key = key.clone();
            let work = async move { work(backend, work_key).await };
            let failed = |error| supervisor.backend.store_error(verb, &key, &error);
            let reply = |outcome: Result<T, Error>| drop(done.send(outcome.map_err(failed)));
            supervisor.run(transfer, work, reply).await;
        });
        let store = self.clone();
        Box::pin(async move {
            let lost = |_| {
                let why = format!("a request to {} was interrupted", store.location());
                Err(StoreError::new(StoreErrorKind::Unavailable, why))
            };
            result.await.unwrap_or_else(lost)
        })
    }
}

fn environment_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn worker_thread_count() -> usize {
    thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX)
}

impl ObjectStore for Store {
    fn location(&self) -> &str {
        &self.inner.supervisor.backend.location_name
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.spawn_request(
            "read",
            key,
            RequestKindAndBytes::Other(UNKNOWN_TRANSFER_BYTES_ESTIMATE),
            async |backend, key| backend.get(&key).await,
        )
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        let transfer = RequestKindAndBytes::ReadForPoll(range.end.saturating_sub(range.start));
        self.spawn_request("fetch", key, transfer, async |backend, key| {
            backend.get_range_clamped_to_object(&key, range).await
        })
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        let transfer = RequestKindAndBytes::Upload(bytes.len());
        self.spawn_request("write", key, transfer, async |backend, key| {
            backend.put(&key, bytes).await
        })
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        let expected = expected.cloned();
        let transfer = RequestKindAndBytes::Other(bytes.len() as u64);
        self.spawn_request("write", key, transfer, async |backend, key| {
            backend.put_if_version_matches(&key, bytes, expected).await
        })
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        let begun = self.spawn_request(
            "write",
            key,
            RequestKindAndBytes::Other(0),
            async |backend, key| backend.start_multipart_upload(&key).await,
        );
        let store = self.clone();
        let key = key.to_owned();
        Box::pin(async move {
            Ok(Box::new(PartUploader::new(store, key, begun.await?)) as Box<dyn Upload>)
        })
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.spawn_request("delete", key, RequestKindAndBytes::Other(0), async |backend, key| {
            backend.delete(&key).await
        })
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        let progress = Arc::default();
        let listing = RequestKindAndBytes::Listing(Arc::clone(&progress));
        self.spawn_request("list", directory, listing, async |backend, key| {
            backend.list_keys_and_sizes(&key, progress).await
        })
    }

    fn remove_unfinished(&self, generation: u64) -> Request<()> {
        let progress = Arc::default();
        let listing = RequestKindAndBytes::Listing(Arc::clone(&progress));
        self.spawn_request("clean", "", listing, async move |backend, _| {
            backend.remove_unfinished_writes(generation, progress).await
        })
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.location()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::sync::Barrier;
    use std::task::{Context, Poll, Wake, Waker};

    use corelog_testkit::wait::WAIT_TIMEOUT;

    use super::*;

    #[tokio::test]
    async fn a_listing_times_out_only_if_no_page_arrives() {
        let progress = Arc::<AtomicBool>::default();
        let listing = RequestKindAndBytes::Listing(Arc::clone(&progress));
        let mut pages = 0;
        // Only the timeout wakes this future, so it outlasts several of them.
        let slow = poll_fn(|_| {
            progress.store(true, Ordering::Relaxed);
            pages += 1;
            if pages == 10 { Poll::Ready(()) } else { Poll::Pending }
        });
        assert!(listing.run_within(Duration::ZERO, slow).await.is_ok());
        assert!(listing.run_within(Duration::ZERO, pending::<()>()).await.is_err());
    }

    fn directory_store() -> (tempfile::TempDir, Store) {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path().to_str().unwrap()).unwrap();
        (directory, store)
    }

    async fn outcome_of<T>(request: Request<T>) -> Result<T, StoreError> {
        timeout(WAIT_TIMEOUT, request).await.expect("the request ends")
    }

    async fn assert_fails_with(request: Request<()>, cause: &str) {
        let error = outcome_of(request).await.unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::Unavailable);
        assert!(error.message.contains(cause), "{error}");
    }

    #[tokio::test]
    async fn uploads_run_on_several_threads_at_once() {
        let (_directory, store) = directory_store();
        let all_started = Arc::new(Barrier::new(worker_thread_count()));
        let start = |_| {
            let all_started = Arc::clone(&all_started);
            // Block this thread, as hashing does, until all requests have started.
            let work = async move |_, _| Ok(all_started.wait().is_leader());
            store.spawn_request("write", "key", RequestKindAndBytes::Upload(0), work)
        };
        for request in (0..worker_thread_count()).map(start).collect::<Vec<_>>() {
            outcome_of(request).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_request_that_panics_reports_the_panic_and_leaves_the_store_usable() {
        let (_directory, store) = directory_store();
        let work = async |_, _| panic!("on purpose");
        let request = store.spawn_request("read", "key", RequestKindAndBytes::Other(0), work);
        assert_fails_with(request, "on purpose").await;
        outcome_of(store.delete("key")).await.unwrap();
    }

    /// A debug build of tokio aborts when a worker panics, so blocked workers stand for lost ones.
    #[tokio::test]
    async fn a_request_times_out_although_no_worker_runs() {
        let (_directory, mut store) = directory_store();
        let inner = Arc::get_mut(&mut store.inner).unwrap();
        let supervisor = Arc::get_mut(&mut inner.supervisor).unwrap();
        supervisor.base_timeout = Duration::from_millis(1);
        let barrier = Arc::new(Barrier::new(worker_thread_count() + 1));
        for barrier in std::iter::repeat_n(Arc::clone(&barrier), worker_thread_count()) {
            supervisor.workers.spawn(async move { (barrier.wait(), barrier.wait()) });
        }
        barrier.wait();
        assert_fails_with(store.delete("key"), "timed out").await;
        barrier.wait();
    }

    #[tokio::test]
    async fn a_panic_of_the_supervisor_fails_present_and_future_requests() {
        struct PanickingWaker;
        impl Wake for PanickingWaker {
            fn wake(self: Arc<Self>) {
                panic!("outside of any task, on purpose");
            }
        }
        let (_directory, store) = directory_store();
        let work = |_, _| pending();
        let request = store.spawn_request("read", "key", RequestKindAndBytes::Other(0), work);
        store.inner.supervisor_runtime.spawn(async {
            let mut timer = Box::pin(timeout(Duration::from_millis(1), pending::<()>()));
            let waker = Waker::from(Arc::new(PanickingWaker));
            assert!(timer.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            pending::<()>().await;
        });
        assert_fails_with(request, "interrupted").await;
        assert_fails_with(store.delete("key"), "interrupted").await;
    }
}
