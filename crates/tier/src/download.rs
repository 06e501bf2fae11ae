//! Reads from S3 that continue on a new connection when their connection stalls.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::{Either, select};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetResult, ObjectStore};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::backend::generic_error;
use crate::buffers::BufferPool;

/// The time without data after which a connection is suspected to be dead. It doubles each time
/// that a read resumes.
const INITIAL_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time without data after which a read fails.
const STALL_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// The maximum number of hedged (duplicate) requests in flight. Each has its own connection.
const HEDGED_REQUESTS_MAX: usize = 8;

pub(crate) struct Downloader {
    pub(crate) pooled_client: AmazonS3,
    /// A client that never reuses connections, for retries. When one pooled connection is dead, the
    /// other idle ones often are too.
    unpooled_client: AmazonS3,
    hedged_request_permits: Semaphore,
    buffers: BufferPool,
}

impl Downloader {
    pub(crate) fn new(pooled: AmazonS3, unpooled: AmazonS3) -> Self {
        let hedges = Semaphore::new(HEDGED_REQUESTS_MAX);
        Downloader {
            pooled_client: pooled,
            unpooled_client: unpooled,
            hedged_request_permits: hedges,
            buffers: BufferPool::default(),
        }
    }

    /// Waits for the response headers. A slow request is hedged with a second one but not
    /// cancelled, because the server may only be slow.
    pub(crate) async fn start_hedged_get(
        &self,
        path: &Path,
        range: Option<Range<u64>>,
    ) -> Result<GetResult, Error> {
        let options = GetOptions::new().with_range(range);
        let first = self.pooled_client.get_opts(path, options.clone());
        let second = pin!(async {
            sleep(INITIAL_STALL_TIMEOUT).await;
            let _permit = self.hedged_request_permits.acquire().await;
            self.unpooled_client.get_opts(path, options).await
        });
        let either = async {
            match select(first, second).await {
                Either::Left((result, _))
                | Either::Right((result @ (Ok(_) | Err(Error::NotFound { .. })), _)) => result,
                Either::Right((Err(_), first)) => first.await,
            }
        };
        timeout(STALL_TIMEOUT_MAX, either).await.map_err(|_| stall_error())?
    }

    /// Reads the body of `object`.
    pub(crate) async fn read_body(&self, path: &Path, object: GetResult) -> Result<Bytes, Error> {
        let range = object.range.clone();
        let e_tag = object.meta.e_tag.clone();
        let len = (range.end - range.start) as usize;
        let mut buffer = self.buffers.take(len);
        let mut body = object.into_stream();
        let mut stall = INITIAL_STALL_TIMEOUT;
        loop {
            match timeout(stall, body.try_next()).await {
                Ok(Ok(Some(chunk))) if buffer.len() + chunk.len() <= len => {
                    buffer.extend_from_slice(&chunk);
                }
                Ok(Ok(None)) | Err(_) if buffer.len() == len => {
                    return Ok(self.buffers.wrap_in_bytes(buffer));
                }
                // Fail, because the caller would take a short result to mean that the object is
                // truncated.
                Ok(Ok(_)) => {
                    return Err(generic_error("the server sent another length than it announced"));
                }
                Ok(Err(error)) => return Err(error),
                Err(_) if stall >= STALL_TIMEOUT_MAX => return Err(stall_error()),
                Err(_) => {
                    drop(body);
                    let rest = range.start + buffer.len() as u64..range.end;
                    let rest = self
                        .unpooled_client
                        .get_opts(path, GetOptions::new().with_range(Some(rest)));
                    let rest =
                        timeout(STALL_TIMEOUT_MAX, rest).await.map_err(|_| stall_error())??;
                    if rest.meta.e_tag != e_tag {
                        return Err(generic_error("it was replaced while it was read"));
                    }
                    (body, stall) = (rest.into_stream(), STALL_TIMEOUT_MAX.min(2 * stall));
                }
            }
        }
    }
}

fn stall_error() -> Error {
    generic_error(format!("timed out: no data for {STALL_TIMEOUT_MAX:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_stall_timeouts_fit_into_the_default_timeout_of_a_poll() {
        assert!(2 * INITIAL_STALL_TIMEOUT < Duration::from_secs(10));
    }
}
