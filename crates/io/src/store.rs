//! The object store interface of tiered storage. The real implementations are in `corelog-tier`.

use std::fmt::Debug;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;

/// The maximum size of an object that is read without a range.
pub const WHOLE_OBJECT_BYTES_MAX: u64 = 256 << 20;

/// The future of a request in flight. The request starts at the call, continues if the future is
/// dropped, and ends in bounded time.
pub type Request<T> = Pin<Box<dyn Future<Output = Result<T, StoreError>>>>;

/// Objects under one prefix. Keys are relative to it. No method blocks.
///
/// A write that returned `Ok` is durable, and every later read or listing sees it. After an error it
/// may have taken effect, or may still do so.
pub trait ObjectStore: Debug + 'static {
    /// The store's location, for use in messages. It contains no secret.
    fn location(&self) -> &str;

    /// Reads a whole object, of at most [`WHOLE_OBJECT_BYTES_MAX`], and its version.
    fn get(&self, key: &str) -> Request<(Bytes, Version)>;

    /// Reads a non-empty range. The result is shorter, or empty, only if the object ends first.
    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes>;

    /// Writes an object atomically, replacing any other.
    fn put(&self, key: &str, bytes: Bytes) -> Request<()>;

    /// Writes an object if the stored version is `expected`. `None` requires that the object does
    /// not exist. Otherwise fails with [`StoreErrorKind::Conflict`].
    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version>;

    /// Begins to write an object in parts.
    fn upload(&self, key: &str) -> Request<Box<dyn Upload>>;

    /// Deletes an object. Succeeds if it does not exist.
    fn delete(&self, key: &str) -> Request<()>;

    /// Lists the keys that begin with `directory` and a slash, with their objects' sizes, in no
    /// particular order.
    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>>;

    /// Removes the leftovers of interrupted writes, such as incomplete multipart uploads. The
    /// caller must have become the store's owner with `generation`. Uploads of earlier owners can
    /// then no longer be published, so removing them is safe. By default it does nothing.
    fn remove_unfinished(&self, generation: u64) -> Request<()> {
        let _ = generation;
        Box::pin(std::future::ready(Ok(())))
    }
}

/// An object that is written in parts. Dropping it before [`Upload::finish`] aborts it.
pub trait Upload {
    /// Sends the next part. Several may be in flight. All but the last have the same length.
    fn part(&mut self, bytes: Bytes) -> Request<()>;

    /// Makes the object visible, after every part has succeeded.
    fn finish(self: Box<Self>) -> Request<()>;
}

/// Identifies the content of an object, such as an ETag. Equal bytes may have equal versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version(pub String);

/// How a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// The object, or possibly the bucket, does not exist.
    NotFound,
    /// A precondition failed, or another write was in progress. Repeating a conditional write that
    /// succeeded also fails in this way.
    Conflict,
    /// Anything else: the network, credentials, the server.
    Unavailable,
}

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StoreError {
    /// How it failed.
    pub kind: StoreErrorKind,
    /// The operation, the object and the cause. It holds no secret.
    pub message: String,
}

impl StoreError {
    /// An error of `kind`.
    pub fn new(kind: StoreErrorKind, message: impl Into<String>) -> Self {
        StoreError { kind, message: message.into() }
    }
}

/// Turns [`StoreErrorKind::NotFound`] into `None`.
///
/// # Errors
/// Any other error in `result`.
pub fn found<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(error) if error.kind == StoreErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
