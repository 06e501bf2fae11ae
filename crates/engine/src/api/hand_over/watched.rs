//! A store that records how far transfers have come, and the last failure.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use corelog_io::store::{ObjectStore, Request, StoreError, StoreErrorKind, Upload, Version};

/// Verifying and repairing a segment takes fewer reads of it. Further ones are no progress.
const READS_MAX: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Activity {
    /// Bytes of segments that the store has accepted. Repeated attempts count once.
    pub(super) bytes: u64,
    /// A request has had another result than an outage.
    pub(super) has_responded: bool,
    pub(super) last_error: Option<StoreError>,
    /// The most bytes of one attempt, by incarnation and first offset.
    segments: HashMap<String, u64>,
    /// Bytes of segments that were read.
    pub(super) read_bytes: u64,
    /// Those of each segment, and its known length.
    reads: HashMap<String, (u64, u64)>,
}

/// The incarnation and first offset in the key of a log.
fn segment_of(key: &str) -> Option<String> {
    Some(key.strip_suffix(".log")?.split('-').next()?.to_owned())
}

#[derive(Debug, Clone)]
pub(super) struct Watched {
    store: Arc<dyn ObjectStore + Send + Sync>,
    activity: Arc<Mutex<Activity>>,
}

impl Watched {
    pub(super) fn new(store: Arc<dyn ObjectStore + Send + Sync>) -> Watched {
        Watched { store, activity: Arc::default() }
    }

    pub(super) fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn watch<T: 'static>(&self, request: Request<T>) -> Request<T> {
        let watched = self.clone();
        Box::pin(async move {
            let result = request.await;
            match &result {
                Err(error) if error.kind == StoreErrorKind::Unavailable => {
                    watched.activity().last_error = Some(error.clone());
                }
                _ => watched.activity().has_responded = true,
            }
            result
        })
    }

    /// Watches a write of the object `key` up to byte `end`.
    fn watch_write(&self, key: &str, end: u64, request: Request<()>) -> Request<()> {
        let (watched, request) = (self.clone(), self.watch(request));
        let Some(segment) = segment_of(key) else { return request };
        Box::pin(async move {
            request.await?;
            let Activity { bytes, segments, .. } = &mut *watched.activity();
            let most = segments.entry(segment).or_default();
            *bytes += end.saturating_sub(*most);
            *most = end.max(*most);
            Ok(())
        })
    }
}

impl ObjectStore for Watched {
    fn location(&self) -> &str {
        self.store.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.watch(self.store.get(key))
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        let (watched, end) = (self.clone(), range.end);
        let request = self.watch(self.store.get_range(key, range));
        let Some(segment) = segment_of(key) else { return request };
        Box::pin(async move {
            let bytes = request.await?;
            let Activity { read_bytes, reads, .. } = &mut *watched.activity();
            let (read, len) = reads.entry(segment).or_default();
            *len = end.max(*len);
            if *read < READS_MAX * *len {
                *read += bytes.len() as u64;
                *read_bytes += bytes.len() as u64;
            }
            Ok(bytes)
        })
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.watch_write(key, bytes.len() as u64, self.store.put(key, bytes))
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        self.watch(self.store.put_if(key, bytes, expected))
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        let (begun, watched, key) =
            (self.watch(self.store.upload(key)), self.clone(), key.to_owned());
        Box::pin(async move {
            Ok(Box::new(WatchedUpload { upload: begun.await?, watched, key, end: 0 })
                as Box<dyn Upload>)
        })
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.watch(self.store.delete(key))
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.watch(self.store.list(directory))
    }
}

struct WatchedUpload {
    upload: Box<dyn Upload>,
    watched: Watched,
    key: String,
    end: u64,
}

impl Upload for WatchedUpload {
    fn part(&mut self, bytes: Bytes) -> Request<()> {
        self.end += bytes.len() as u64;
        self.watched.watch_write(&self.key, self.end, self.upload.part(bytes))
    }

    fn finish(self: Box<Self>) -> Request<()> {
        self.watched.watch(self.upload.finish())
    }
}
