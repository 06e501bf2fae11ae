//! The `fdatasync` after a write, shared by the writes to one file.
//!
//! The kernel reports a lost write to only one sync, which may have been issued for a different
//! write. A file therefore has only one such sync in flight at a time, and a failed sync fails
//! every write that overlapped with it in time.

use std::cell::Cell;
use std::io;

use super::inflight::InFlightCounter;

#[derive(Default)]
pub(super) struct SyncCoalescer {
    in_flight: InFlightCounter,
    /// The number of the last sync that began. Syncs are numbered from 1.
    last_started_sync_number: Cell<u64>,
    last_completed_sync_number: Cell<u64>,
    /// The number of the last sync that failed, and its `errno`.
    last_failed_sync_and_errno: Cell<(u64, i32)>,
}

impl SyncCoalescer {
    /// Performs `write`, then waits for a sync that began after the write completed. Calls `sync`
    /// unless another write has begun such a sync.
    pub(super) async fn write_then_sync(
        &self,
        write: impl Future<Output = io::Result<()>>,
        sync: impl AsyncFn() -> io::Result<()>,
    ) -> io::Result<()> {
        let completed_before = self.last_completed_sync_number.get();
        write.await?;
        let begun_before = self.last_started_sync_number.get();
        let is_synced = || self.last_completed_sync_number.get() > begun_before;
        self.in_flight.wait_until(|| is_synced() || self.in_flight.count() == 0).await;
        if !is_synced() {
            let _guard = self.in_flight.begin();
            let number = self.last_started_sync_number.get() + 1;
            self.last_started_sync_number.set(number);
            if let Err(error) = sync().await {
                self.last_failed_sync_and_errno
                    .set((number, error.raw_os_error().unwrap_or(libc::EIO)));
            }
            self.last_completed_sync_number.set(number);
        }
        match self.last_failed_sync_and_errno.get() {
            (number, errno) if number > completed_before => {
                Err(io::Error::from_raw_os_error(errno))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{poll_fn, ready};
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn writes_share_a_sync_whose_failure_fails_all_writes_in_flight() {
        for errno in [None, Some(libc::ENOSPC)] {
            let shared = SyncCoalescer::default();
            let syncs = Cell::new(0);
            let outcome = Cell::new(None);
            let sync = async || {
                syncs.set(syncs.get() + 1);
                poll_fn(|_| outcome.take().map_or(Poll::Pending, Poll::Ready)).await
            };
            let mut writes =
                [(); 4].map(|()| Box::pin(shared.write_then_sync(ready(Ok(())), &sync)));
            let mut poll = |write: usize| {
                let polled = writes[write].as_mut().poll(&mut Context::from_waker(Waker::noop()));
                polled.map(|result| result.err().and_then(|error| error.raw_os_error()))
            };
            assert!((0..3).all(|write| poll(write).is_pending()));
            outcome.set(Some(errno.map(io::Error::from_raw_os_error).map_or(Ok(()), Err)));
            assert_eq!((poll(0), syncs.get()), (Poll::Ready(errno), 1));

            assert!(poll(1).is_pending() && poll(2).is_pending(), "the first sync began too early");
            outcome.set(Some(Ok(())));
            assert_eq!(poll(1), Poll::Ready(errno));
            assert!(poll(3).is_pending());
            assert_eq!((poll(2), syncs.get()), (Poll::Ready(errno), 3));

            outcome.set(Some(Ok(())));
            assert_eq!(poll(3), Poll::Ready(None), "it began after the failure");
        }
    }
}
