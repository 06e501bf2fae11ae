//! A store's handle, and the threads that run its requests.

use std::fmt;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use corelog_io::store::{
    ObjectStore, Request, StoreError, StoreErrorKind, Upload, Version, WHOLE_OBJECT_BYTES_MAX,
};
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
    fn timeout(&self) -> Duration {
        let bytes = match *self {
            RequestKindAndBytes::ReadForPoll(bytes) | RequestKindAndBytes::Other(bytes) => bytes,
            RequestKindAndBytes::Upload(bytes) => bytes as u64,
            RequestKindAndBytes::Listing(_) => UNKNOWN_TRANSFER_BYTES_ESTIMATE,
        };
        BASE_REQUEST_TIMEOUT
            + Duration::from_secs(bytes.min(WHOLE_OBJECT_BYTES_MAX) / TRANSFER_BYTES_PER_SECOND_MIN)
    }

    /// Waits for `work`. `limit` applies to the whole request, or to each page of a listing.
    async fn run_within<F: Future>(
        &self,
        limit: Duration,
        mut work: Pin<&mut F>,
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
    backend: Arc<Backend>,
    runtime: Handle,
    read_permits: Arc<Semaphore>,
    write_permits: Arc<Semaphore>,
    upload_window: Arc<UploadCongestionWindow>,
    /// Dropping this sender stops the runtime's threads.
    _stop_runtime_on_drop: tokio::sync::oneshot::Sender<()>,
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
        let runtime = builder.build().map_err(failed)?;
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let handle = runtime.handle().clone();
        let run = move || {
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        };
        thread::Builder::new().name("corelog-tier".to_owned()).spawn(run).map_err(failed)?;
        let read_permits = Semaphore::new(READS_IN_FLIGHT_MAX).into();
        let write_permits = Semaphore::new(WRITES_IN_FLIGHT_MAX).into();
        let window = Arc::new(UploadCongestionWindow::new());
        Ok(Store {
            inner: Arc::new(StoreInner {
                backend,
                runtime: handle,
                read_permits,
                write_permits,
                upload_window: window,
                _stop_runtime_on_drop: stop,
            }),
        })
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
        F: Future<Output = Result<T, object_store::Error>> + Send,
    {
        let StoreInner { backend, runtime, read_permits, write_permits, .. } = &*self.inner;
        let permits = Arc::clone(if matches!(transfer, RequestKindAndBytes::ReadForPoll(_)) {
            read_permits
        } else {
            write_permits
        });
        let window = Arc::clone(&self.inner.upload_window);
        let (done, result) = oneshot::channel();
        let backend = Arc::clone(backend);
        let key = key.to_owned();
        runtime.spawn(async move {
            let failed = |error| backend.store_error(verb, &key, &error);
            let timeout_error = || Err(failed(generic_error("timed out")));
            let slot = match transfer {
                RequestKindAndBytes::Upload(bytes @ UPLOAD_THROTTLING_THRESHOLD_BYTES..) => {
                    let Some(slot) = window.reserve(bytes, QUEUE_TIMEOUT).await else {
                        return drop(done.send(timeout_error()));
                    };
                    Some(slot)
                }
                _ => None,
            };
            let Ok(_permit) = timeout(QUEUE_TIMEOUT, permits.acquire()).await else {
                return drop(done.send(timeout_error()));
            };
            let mut work = pin!(work(Arc::clone(&backend), key.clone()));
            let outcome = transfer.run_within(transfer.timeout(), work.as_mut()).await;
            if let Some(slot) = slot {
                slot.finish_and_resize_window(matches!(outcome, Ok(Ok(_))));
            }
            let has_timed_out = outcome.is_err();
            let _ = done
                .send(outcome.map_or_else(|_| timeout_error(), |outcome| outcome.map_err(failed)));
            // A write to a local directory cannot be cancelled, and dropping `work` would release
            // its file lock while the write continues. So wait for it even after the timeout was
            // reported.
            if has_timed_out && backend.is_local_directory() {
                let _ = work.await;
            }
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
        &self.inner.backend.location_name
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
    use std::sync::{Condvar, Mutex};
    use std::task::Poll;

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
        assert!(listing.run_within(Duration::ZERO, pin!(slow)).await.is_ok());
        assert!(listing.run_within(Duration::ZERO, pin!(pending::<()>())).await.is_err());
    }

    #[test]
    fn uploads_run_on_several_threads_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path().to_str().unwrap()).unwrap();
        let running = Arc::new((Mutex::new(0), Condvar::new()));
        let start = |_| {
            let running = Arc::clone(&running);
            // Block this thread, as hashing does, until all requests have started.
            store.spawn_request(
                "write",
                "key",
                RequestKindAndBytes::Upload(0),
                async move |_, _| {
                    let mut count = running.0.lock().unwrap();
                    let changed = &running.1;
                    *count += 1;
                    changed.notify_all();
                    Ok(*changed
                        .wait_timeout_while(count, BASE_REQUEST_TIMEOUT / 3, |it| {
                            *it < worker_thread_count()
                        })
                        .unwrap()
                        .0)
                },
            )
        };
        for request in (0..worker_thread_count()).map(start).collect::<Vec<_>>() {
            assert_eq!(futures_lite::future::block_on(request).unwrap(), worker_thread_count());
        }
    }
}
