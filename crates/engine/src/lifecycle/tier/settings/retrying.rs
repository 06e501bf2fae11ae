//! A store that repeats failed requests.

use std::cell::Cell;
use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_format::tier::CATALOG_KEY;
use corelog_io::store::{ObjectStore, Request, StoreError, StoreErrorKind, Upload, Version, found};
use corelog_io::task::boxed;
use futures_lite::future::or;
use futures_timer::Delay;

use super::Tier;

/// The delay before a write is retried. Some stores allow only one write per key per second, and
/// `probe_store`, which tests a store before it is used, writes one key several times in a row.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(1100);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryPolicy {
    /// Retry each write once, and never a read. For a caller that has its own retry loop.
    OneRetryPerWrite,
    /// Retry every request until it has been failing for this long.
    AllRequestsUntilTimeout(Duration),
}

#[derive(Debug, Clone)]
pub(super) struct RetryingStore {
    store: Arc<dyn ObjectStore + Send + Sync>,
    policy: RetryPolicy,
    first_response_timeout: Duration,
    has_store_ever_responded: Arc<AtomicBool>,
}

impl RetryingStore {
    pub(super) fn new(tier: &Tier, policy: RetryPolicy) -> Self {
        let store = Arc::clone(&tier.store);
        let first_response_timeout = tier.first_response_timeout;
        RetryingStore {
            store,
            policy,
            first_response_timeout,
            has_store_ever_responded: Arc::default(),
        }
    }

    /// Returns the delay before the next attempt, or `None` to give up.
    fn retry_delay(&self, retries_so_far: u32, failing_for: Duration) -> Option<Duration> {
        let RetryPolicy::AllRequestsUntilTimeout(timeout) = self.policy else {
            return (retries_so_far == 0).then_some(WRITE_RETRY_DELAY);
        };
        (failing_for < timeout).then(|| failing_for.clamp(BACKOFF_MIN, BACKOFF_MAX))
    }

    /// Completes if the store misses the timeout for its first response. Otherwise it never
    /// completes.
    async fn wait_for_first_response_timeout(&self) {
        let is_awaited = || {
            self.policy != RetryPolicy::OneRetryPerWrite
                && !self.has_store_ever_responded.load(Ordering::Relaxed)
        };
        // The first request may be a long download over a slow link, so a one-byte read also probes
        // the store.
        let probe = async {
            Delay::new(self.first_response_timeout / 2).await;
            if is_awaited() && found(self.store.get_range(CATALOG_KEY, 0..1).await).is_ok() {
                self.has_store_ever_responded.store(true, Ordering::Relaxed);
            }
            pending::<()>().await;
        };
        if is_awaited() {
            or(probe, Delay::new(self.first_response_timeout)).await;
        }
        if !is_awaited() {
            pending::<()>().await;
        }
    }

    fn retry<T: 'static>(
        &self,
        key: &str,
        request: impl Fn(&dyn ObjectStore, &str) -> Request<T> + 'static,
    ) -> Request<T> {
        let first = request(&*self.store, key);
        let this = self.clone();
        let key = key.to_owned();
        Box::pin(async move {
            let last_error = Cell::new(None);
            let attempts = async {
                let since = Instant::now();
                let mut result = first.await;
                let mut repeats = 0;
                while result.as_ref().is_err_and(|error| error.kind == StoreErrorKind::Unavailable)
                {
                    let Some(pause) = this.retry_delay(repeats, since.elapsed()) else {
                        return result;
                    };
                    last_error.set(result.err());
                    Delay::new(pause).await;
                    (result, repeats) = (request(&*this.store, &key).await, repeats + 1);
                }
                this.has_store_ever_responded.store(true, Ordering::Relaxed);
                result
            };
            let timeout = async {
                boxed(this.wait_for_first_response_timeout()).await;
                let location = this.location();
                let waited = this.first_response_timeout;
                let why = format!("{location} did not respond within {waited:?}");
                Err(last_error.take().unwrap_or(StoreError::new(StoreErrorKind::Unavailable, why)))
            };
            or(attempts, timeout).await
        })
    }

    fn retry_read<T: 'static>(
        &self,
        key: &str,
        request: impl Fn(&dyn ObjectStore, &str) -> Request<T> + 'static,
    ) -> Request<T> {
        match self.policy {
            RetryPolicy::OneRetryPerWrite => request(&*self.store, key),
            RetryPolicy::AllRequestsUntilTimeout(_) => self.retry(key, request),
        }
    }
}

impl ObjectStore for RetryingStore {
    fn location(&self) -> &str {
        self.store.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.retry_read(key, |store, key| store.get(key))
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.retry_read(key, move |store, key| store.get_range(key, range.clone()))
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.retry(key, move |store, key| store.put(key, bytes.clone()))
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        let sent = bytes.clone();
        let expected = expected.cloned();
        let written =
            self.retry(key, move |store, key| store.put_if(key, sent.clone(), expected.as_ref()));
        if self.policy == RetryPolicy::OneRetryPerWrite {
            return written;
        }
        let this = self.clone();
        let key = key.to_owned();
        Box::pin(async move {
            match written.await {
                // If the response to a successful write was lost, its retry fails with a conflict.
                // Check whether our bytes are stored.
                Err(error) if error.kind == StoreErrorKind::Conflict => {
                    let stored =
                        found(this.get(&key).await)?.filter(|(stored, _)| *stored == bytes);
                    stored.map(|(_, version)| version).ok_or(error)
                }
                result => result,
            }
        })
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        self.store.upload(key)
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.retry(key, |store, key| store.delete(key))
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.retry_read(directory, |store, directory| store.list(directory))
    }
}
