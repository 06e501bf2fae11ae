//! Holds the requests of handles that found a limit reached, and sends them in call order.
//!
//! A future cannot do that by itself: its caller may wait for a later request first, or drop it. So a
//! thread sends them, which exists only while the queue is not empty. A request is sent even if its
//! future is dropped, as it would be below the limit. The futures that callers hold are theirs to bound;
//! the other requests are bounded here, by blocking further calls.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, thread};

use corelog_shard::{PartitionId, ShardThread};

use crate::limits::BUSY_RETRY_DELAY;

/// A call blocks while the queued requests whose futures were dropped take this much memory.
const DETACHED_BYTES_MAX: usize = 16 << 20;
/// The approximate memory of a queued request, without its messages.
const REQUEST_BYTES: usize = 512;
/// Closing stops waiting for the queue when no request could be sent for this long.
const CLOSE_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The waiting requests for one shard, or for the catalog.
#[derive(Default)]
pub(crate) struct OverflowQueue {
    /// Whether the thread is running. It changes only while `state` is locked.
    is_sending: AtomicBool,
    state: Mutex<State>,
    request_sent: Condvar,
}

#[derive(Default)]
struct State {
    /// The first request stays here while it is being sent.
    requests: VecDeque<Request>,
    /// Requests are numbered from 0, so this is also the number of the first one.
    sent_count: u64,
    request_counts_by_partition: HashMap<PartitionId, usize>,
    detached_bytes: usize,
}

struct Request {
    partition: PartitionId,
    send: Option<Box<dyn FnOnce() + Send>>,
    bytes: usize,
    is_detached: bool,
}

/// Marks its request as detached when dropped, if that is still queued.
struct Ticket {
    queue: Arc<OverflowQueue>,
    number: u64,
}

impl OverflowQueue {
    /// Whether every earlier request has been sent.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_sending.load(Ordering::Acquire)
    }

    /// Whether every earlier request for `partition` has been sent.
    fn is_idle_for(&self, partition: PartitionId) -> bool {
        self.is_idle() || !self.state().request_counts_by_partition.contains_key(&partition)
    }

    /// Sends a request after the earlier ones for `partition`. `attempt` returns `None` at a limit,
    /// and is then repeated.
    pub(crate) fn submit<C: Send + 'static>(
        self: &Arc<Self>,
        partition: PartitionId,
        attempt: impl Fn() -> Option<C> + Send + 'static,
    ) -> impl Future<Output = io::Result<C>> + Send + 'static {
        let sent = self.is_idle_for(partition).then(&attempt).flatten().ok_or_else(|| {
            self.push(partition, 0, move || {
                loop {
                    match attempt() {
                        Some(call) => return call,
                        None => thread::sleep(BUSY_RETRY_DELAY),
                    }
                }
            })
        });
        async move {
            match sent {
                Ok(call) => Ok(call),
                Err(queued) => queued?.await,
            }
        }
    }

    /// Runs `send`, which blocks until there is capacity, after the earlier ones. The future returns
    /// its result.
    pub(crate) fn push<C: Send + 'static>(
        self: &Arc<Self>,
        partition: PartitionId,
        batch_bytes: usize,
        send: impl FnOnce() -> C + Send + 'static,
    ) -> io::Result<impl Future<Output = io::Result<C>> + Send + 'static> {
        let (done, sent) = oneshot::channel();
        let ticket = self.insert(Request {
            partition,
            send: Some(Box::new(move || drop(done.send(send())))),
            bytes: REQUEST_BYTES + batch_bytes,
            is_detached: false,
        })?;
        Ok(async move {
            let _ticket = ticket;
            sent.await.map_err(|_| io::Error::other("sending a request has panicked"))
        })
    }

    /// Blocks until the requests that are queued now have been sent, or the shard stalls.
    pub(crate) fn wait_until_sent(&self) {
        let mut state = self.state();
        let end = state.sent_count + state.requests.len() as u64;
        while state.sent_count < end {
            let waited = self.request_sent.wait_timeout(state, CLOSE_STALL_TIMEOUT);
            match waited.unwrap_or_else(PoisonError::into_inner) {
                (_, wait) if wait.timed_out() => return,
                (next, _) => state = next,
            }
        }
    }

    fn insert(self: &Arc<Self>, request: Request) -> io::Result<Ticket> {
        let mut state = self.state();
        while state.detached_bytes >= DETACHED_BYTES_MAX {
            if ShardThread::is_current() {
                let why = "too many requests were made without waiting for their results";
                return Err(io::Error::new(io::ErrorKind::WouldBlock, why));
            }
            state = self.request_sent.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        if self.is_idle() {
            let queue = Arc::clone(self);
            thread::Builder::new()
                .name("corelog-send".to_owned())
                .spawn(move || queue.run())
                .map_err(corelog_io::explain_spawn_error)?;
            self.is_sending.store(true, Ordering::Release);
        }
        let number = state.sent_count + state.requests.len() as u64;
        *state.request_counts_by_partition.entry(request.partition).or_default() += 1;
        state.requests.push_back(request);
        Ok(Ticket { queue: Arc::clone(self), number })
    }

    fn run(&self) {
        let mut state = self.state();
        while let Some(send) = state.requests.front_mut().and_then(|first| first.send.take()) {
            drop(state);
            // A caller's waker may panic, which must not strand the later requests.
            let _ = catch_unwind(AssertUnwindSafe(send));
            state = self.state();
            state.remove_first();
            self.request_sent.notify_all();
        }
        self.is_sending.store(false, Ordering::Release);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn remove_first(&mut self) {
        let Some(sent) = self.requests.pop_front() else { return };
        self.sent_count += 1;
        if sent.is_detached {
            self.detached_bytes -= sent.bytes;
        }
        if let Some(count @ 2..) = self.request_counts_by_partition.remove(&sent.partition) {
            self.request_counts_by_partition.insert(sent.partition, count - 1);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let state = &mut *self.queue.state();
        let index = self.number.checked_sub(state.sent_count);
        if let Some(request) = index.and_then(|index| state.requests.get_mut(index as usize)) {
            request.is_detached = true;
            state.detached_bytes += request.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use corelog_testkit::wait::until;

    use super::*;

    #[test]
    fn detached_requests_are_sent_in_order_and_their_memory_is_bounded() {
        let queue = Arc::new(OverflowQueue::default());
        let id = PartitionId::new(0, 0, 0);
        let (release, released) = mpsc::channel::<()>();
        let (record, recorded) = mpsc::channel();
        drop(queue.push(id, 0, move || released.recv()));
        let producer = Arc::clone(&queue);
        let producer = thread::spawn(move || {
            for number in 0..1000 {
                let record = record.clone();
                let queue = Arc::clone(&producer);
                let send = move || record.send((number, queue.state().detached_bytes));
                drop(producer.push(id, 1 << 20, send));
            }
        });
        let detached = || queue.state().detached_bytes;
        until("the queue is full", detached, |bytes| *bytes >= DETACHED_BYTES_MAX);
        assert!(!queue.is_idle_for(id) && queue.is_idle_for(PartitionId::new(0, 1, 0)));
        drop(release);
        producer.join().unwrap();
        queue.wait_until_sent();
        let (numbers, bytes): (Vec<u32>, Vec<usize>) = recorded.iter().unzip();
        assert_eq!(numbers, Vec::from_iter(0..1000));
        assert!(bytes.iter().all(|bytes| *bytes < DETACHED_BYTES_MAX + (2 << 20)));
        assert!(detached() == 0 && queue.is_idle_for(id));
    }
}
