//! A store that repeats a failed conditional write or deletion once, a second later.
//!
//! Some stores allow one write per key per second. The probe needs several in a row.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corelog_io::store::{ObjectStore, Request, StoreErrorKind, Upload, Version};
use futures_timer::Delay;

const RETRY_AFTER: Duration = Duration::from_millis(1100);

#[derive(Debug)]
pub(super) struct Retrying(pub(super) Arc<dyn ObjectStore + Send + Sync>);

impl Retrying {
    fn retry<T: 'static>(
        &self,
        request: impl Fn(&dyn ObjectStore) -> Request<T> + 'static,
    ) -> Request<T> {
        let (first, store) = (request(&*self.0), Arc::clone(&self.0));
        Box::pin(async move {
            match first.await {
                Err(error) if error.kind == StoreErrorKind::Unavailable => {
                    Delay::new(RETRY_AFTER).await;
                    request(&*store).await
                }
                result => result,
            }
        })
    }
}

impl ObjectStore for Retrying {
    fn location(&self) -> &str {
        self.0.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.0.get(key)
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.0.get_range(key, range)
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.0.put(key, bytes)
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        let (key, expected) = (key.to_owned(), expected.cloned());
        self.retry(move |store| store.put_if(&key, bytes.clone(), expected.as_ref()))
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        self.0.upload(key)
    }

    fn delete(&self, key: &str) -> Request<()> {
        let key = key.to_owned();
        self.retry(move |store| store.delete(&key))
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.0.list(directory)
    }
}
