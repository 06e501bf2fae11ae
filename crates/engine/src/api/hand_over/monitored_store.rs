//! An object store wrapper that records the progress of transfers, and the last failure.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use corelog_format::names;
use corelog_io::store::{ObjectStore, Request, StoreError, StoreErrorKind, Upload, Version};

/// Reads of a segment count as progress only up to this multiple of its length, so that endless
/// retries still time out. Verifying and repairing a segment needs fewer reads.
const READS_PER_SEGMENT_COUNTED_AS_PROGRESS_MAX: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct StoreActivity {
    /// Bytes of segments that the store has accepted. Repeated attempts count once.
    pub(super) uploaded_bytes: u64,
    /// Whether any request has had a result other than `Unavailable`.
    pub(super) has_responded: bool,
    pub(super) last_error: Option<StoreError>,
    /// For each segment, by incarnation and first offset: the most bytes that one upload attempt
    /// has written.
    uploaded_bytes_by_segment: HashMap<String, u64>,
    /// Bytes of segments that were read.
    pub(super) downloaded_bytes: u64,
    /// For each segment: the number of bytes read, and its length as far as known.
    downloaded_bytes_and_len_by_segment: HashMap<String, (u64, u64)>,
}

/// Returns the part of a log object's key that identifies its segment: the incarnation and first
/// offset.
fn segment_id_from_key(key: &str) -> Option<String> {
    Some(key.strip_suffix(names::LOG_SUFFIX)?.split('-').next()?.to_owned())
}

#[derive(Debug, Clone)]
pub(super) struct MonitoredStore {
    store: Arc<dyn ObjectStore + Send + Sync>,
    activity: Arc<Mutex<StoreActivity>>,
}

impl MonitoredStore {
    pub(super) fn new(store: Arc<dyn ObjectStore + Send + Sync>) -> MonitoredStore {
        MonitoredStore { store, activity: Arc::default() }
    }

    pub(super) fn activity(&self) -> MutexGuard<'_, StoreActivity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_outcome_of<T: 'static>(&self, request: Request<T>) -> Request<T> {
        let monitored = self.clone();
        Box::pin(async move {
            let result = request.await;
            match &result {
                Err(error) if error.kind == StoreErrorKind::Unavailable => {
                    monitored.activity().last_error = Some(error.clone());
                }
                _ => monitored.activity().has_responded = true,
            }
            result
        })
    }

    /// Wraps a write that extends the object `key` to byte `end`, and records its progress.
    fn monitor_write(&self, key: &str, end: u64, request: Request<()>) -> Request<()> {
        let monitored = self.clone();
        let request = self.record_outcome_of(request);
        let Some(segment) = segment_id_from_key(key) else { return request };
        Box::pin(async move {
            request.await?;
            let StoreActivity { uploaded_bytes, uploaded_bytes_by_segment: uploads, .. } =
                &mut *monitored.activity();
            let max_end = uploads.entry(segment).or_default();
            *uploaded_bytes += end.saturating_sub(*max_end);
            *max_end = end.max(*max_end);
            Ok(())
        })
    }
}

impl ObjectStore for MonitoredStore {
    fn location(&self) -> &str {
        self.store.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.record_outcome_of(self.store.get(key))
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        let monitored = self.clone();
        let end = range.end;
        let request = self.record_outcome_of(self.store.get_range(key, range));
        let Some(segment) = segment_id_from_key(key) else { return request };
        Box::pin(async move {
            let bytes = request.await?;
            let StoreActivity {
                downloaded_bytes: read_bytes,
                downloaded_bytes_and_len_by_segment: reads,
                ..
            } = &mut *monitored.activity();
            let (read, len) = reads.entry(segment).or_default();
            *len = end.max(*len);
            if *read < READS_PER_SEGMENT_COUNTED_AS_PROGRESS_MAX * *len {
                *read += bytes.len() as u64;
                *read_bytes += bytes.len() as u64;
            }
            Ok(bytes)
        })
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.monitor_write(key, bytes.len() as u64, self.store.put(key, bytes))
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        self.record_outcome_of(self.store.put_if(key, bytes, expected))
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        let begun = self.record_outcome_of(self.store.upload(key));
        let monitored = self.clone();
        let key = key.to_owned();
        Box::pin(async move {
            Ok(Box::new(MonitoredUpload {
                upload: begun.await?,
                store: monitored,
                key,
                submitted_bytes: 0,
            }) as Box<dyn Upload>)
        })
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.record_outcome_of(self.store.delete(key))
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.record_outcome_of(self.store.list(directory))
    }
}

struct MonitoredUpload {
    upload: Box<dyn Upload>,
    store: MonitoredStore,
    key: String,
    submitted_bytes: u64,
}

impl Upload for MonitoredUpload {
    fn part(&mut self, bytes: Bytes) -> Request<()> {
        self.submitted_bytes += bytes.len() as u64;
        self.store.monitor_write(&self.key, self.submitted_bytes, self.upload.part(bytes))
    }

    fn finish(self: Box<Self>) -> Request<()> {
        self.store.record_outcome_of(self.upload.finish())
    }
}
