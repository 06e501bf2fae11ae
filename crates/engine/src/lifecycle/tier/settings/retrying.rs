//! A store that repeats failed requests.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_io::store::{ObjectStore, Request, StoreErrorKind, Upload, Version, found};
use futures_timer::Delay;

/// Some stores allow one write per key per second. The probe needs several in a row.
const WRITE_AGAIN_AFTER: Duration = Duration::from_millis(1100);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A store that has never responded may have a wrong URL or wrong keys, so that is reported sooner.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    /// For a caller that retries by itself.
    WritesOnce,
    /// Each request, until it has failed for this long.
    For(Duration),
}

#[derive(Debug, Clone)]
pub(super) struct Retrying {
    store: Arc<dyn ObjectStore + Send + Sync>,
    rule: Retry,
    has_responded: Arc<AtomicBool>,
}

impl Retrying {
    pub(super) fn new(store: Arc<dyn ObjectStore + Send + Sync>, rule: Retry) -> Self {
        Retrying { store, rule, has_responded: Arc::default() }
    }

    /// The pause before the next attempt, if there is one.
    fn pause(&self, repeats: u32, failing_for: Duration) -> Option<Duration> {
        let timeout = match self.rule {
            Retry::WritesOnce => return (repeats == 0).then_some(WRITE_AGAIN_AFTER),
            Retry::For(timeout) if self.has_responded.load(Ordering::Relaxed) => timeout,
            Retry::For(timeout) => timeout.min(FIRST_RESPONSE_TIMEOUT),
        };
        (failing_for < timeout).then(|| failing_for.clamp(PAUSE_MIN, PAUSE_MAX))
    }

    fn retry<T: 'static>(
        &self,
        key: &str,
        request: impl Fn(&dyn ObjectStore, &str) -> Request<T> + 'static,
    ) -> Request<T> {
        let (first, this, key) = (request(&*self.store, key), self.clone(), key.to_owned());
        Box::pin(async move {
            let (mut result, since, mut repeats) = (first.await, Instant::now(), 0);
            while result.as_ref().is_err_and(|error| error.kind == StoreErrorKind::Unavailable) {
                let Some(pause) = this.pause(repeats, since.elapsed()) else { return result };
                Delay::new(pause).await;
                (result, repeats) = (request(&*this.store, &key).await, repeats + 1);
            }
            this.has_responded.store(true, Ordering::Relaxed);
            result
        })
    }

    fn read<T: 'static>(
        &self,
        key: &str,
        request: impl Fn(&dyn ObjectStore, &str) -> Request<T> + 'static,
    ) -> Request<T> {
        match self.rule {
            Retry::WritesOnce => request(&*self.store, key),
            Retry::For(_) => self.retry(key, request),
        }
    }
}

impl ObjectStore for Retrying {
    fn location(&self) -> &str {
        self.store.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.read(key, |store, key| store.get(key))
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.read(key, move |store, key| store.get_range(key, range.clone()))
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.retry(key, move |store, key| store.put(key, bytes.clone()))
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        let (sent, expected) = (bytes.clone(), expected.cloned());
        let written =
            self.retry(key, move |store, key| store.put_if(key, sent.clone(), expected.as_ref()));
        if self.rule == Retry::WritesOnce {
            return written;
        }
        let (this, key) = (self.clone(), key.to_owned());
        Box::pin(async move {
            match written.await {
                // A write whose response was lost conflicts with its own repetition.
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
        self.read(directory, |store, directory| store.list(directory))
    }
}
