//! Processes many files in parallel, and delivers the results in the order of the files.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use crate::failure::Failure;

/// The number of results per thread that may be buffered while an earlier item is unfinished.
const BUFFERED_RESULTS_PER_THREAD: usize = 8;
/// The stack size of a worker. Scanning a file needs no deep recursion.
const WORKER_STACK_BYTES: usize = 1 << 20;

struct QueueState<R> {
    /// The index of the first item that no thread has started.
    next_item_index: usize,
    /// The index of the first item whose result has not been delivered.
    delivered_result_count: usize,
    results_by_item_index: BTreeMap<usize, R>,
    /// No further items are started, because delivery has ended or a thread has panicked.
    is_stopped: bool,
}

struct Queue<R> {
    state: Mutex<QueueState<R>>,
    changed: Condvar,
}

impl<R> Queue<R> {
    fn lock(&self) -> MutexGuard<'_, QueueState<R>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, state: MutexGuard<'a, QueueState<R>>) -> MutexGuard<'a, QueueState<R>> {
        self.changed.wait(state).unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that stops the queue if its thread panics, and wakes the other threads.
struct StopQueueOnPanic<'a, R>(&'a Queue<R>);

impl<R> Drop for StopQueueOnPanic<'_, R> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        // After a panic, the result of this thread's current item will never arrive.
        state.is_stopped |= thread::panicking();
        drop(state);
        self.0.changed.notify_all();
    }
}

/// Runs `work` on each item on `jobs` threads, and passes the results to `each` on the calling
/// thread, in the order of the items. Items are started in order, and only a bounded number of
/// results is buffered. After the first error from `each`, the items in progress are finished and
/// no others are started.
pub(crate) fn parallel_map_ordered<T: Sync, R: Send>(
    jobs: usize,
    items: &[T],
    work: impl Fn(&T) -> R + Sync,
    mut each: impl FnMut(R) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let jobs = jobs.clamp(1, items.len().max(1));
    if jobs == 1 {
        return items.iter().try_for_each(|item| each(work(item)));
    }
    let state = QueueState {
        next_item_index: 0,
        delivered_result_count: 0,
        results_by_item_index: BTreeMap::new(),
        is_stopped: false,
    };
    let queue = Queue { state: Mutex::new(state), changed: Condvar::new() };
    thread::scope(|scope| {
        for number in 0..jobs {
            let run_worker = || {
                let _guard = StopQueueOnPanic(&queue);
                run_worker(&queue, items, jobs * BUFFERED_RESULTS_PER_THREAD, &work);
            };
            let thread = thread::Builder::new()
                .stack_size(WORKER_STACK_BYTES)
                .spawn_scoped(scope, run_worker);
            // Without any worker, run on this thread. If only later workers fail to start, the work
            // merely takes longer.
            if thread.is_err() && number == 0 {
                return items.iter().try_for_each(|item| each(work(item)));
            }
        }
        let result = deliver_results(&queue, items.len(), &mut each);
        queue.lock().is_stopped = true;
        queue.changed.notify_all();
        result
    })
}

fn run_worker<T, R>(queue: &Queue<R>, items: &[T], max_buffered: usize, work: impl Fn(&T) -> R) {
    let mut state = queue.lock();
    while !state.is_stopped && state.next_item_index < items.len() {
        if state.next_item_index >= state.delivered_result_count + max_buffered {
            state = queue.wait(state);
            continue;
        }
        let at = state.next_item_index;
        state.next_item_index += 1;
        drop(state);
        let result = work(&items[at]);
        state = queue.lock();
        state.results_by_item_index.insert(at, result);
        queue.changed.notify_all();
    }
}

fn deliver_results<R>(
    queue: &Queue<R>,
    count: usize,
    each: &mut impl FnMut(R) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for at in 0..count {
        let mut state = queue.lock();
        let result = loop {
            if let Some(result) = state.results_by_item_index.remove(&at) {
                break result;
            }
            // A thread that panicked will never deliver its result. The scope propagates the panic.
            if state.is_stopped {
                return Ok(());
            }
            state = queue.wait(state);
        };
        state.delivered_result_count = at + 1;
        drop(state);
        queue.changed.notify_all();
        each(result)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn results_are_delivered_in_order_regardless_of_completion_order() {
        let items: Vec<usize> = (0..500).collect();
        for jobs in [1, 2, 7, 1000] {
            let mut seen = Vec::new();
            let slow = |item: &usize| {
                if item.is_multiple_of(11) {
                    thread::yield_now();
                }
                item * 2
            };
            let all = parallel_map_ordered(jobs, &items, slow, |result| {
                seen.push(result);
                Ok(())
            });
            assert!(all.is_ok());
            assert!(seen.iter().copied().eq((0..500).map(|item| item * 2)), "{jobs} jobs");
        }
        let none =
            parallel_map_ordered(4, &[] as &[u8], |item| *item, |_| panic!("there is nothing"));
        assert!(none.is_ok());
    }

    #[test]
    fn an_error_stops_further_items_from_starting() {
        let items: Vec<usize> = (0..10_000).collect();
        let started = AtomicUsize::new(0);
        let work = |item: &usize| {
            started.fetch_add(1, Ordering::Relaxed);
            *item
        };
        let result = parallel_map_ordered(4, &items, work, |item| match item {
            10 => Err(Failure::unusable_path(Path::new("x"), "enough")),
            _ => Ok(()),
        });
        assert!(result.is_err());
        assert!(started.load(Ordering::Relaxed) <= 11 + 4 * BUFFERED_RESULTS_PER_THREAD + 4);
    }

    #[test]
    fn a_worker_panic_is_propagated_without_a_hang() {
        let items: Vec<usize> = (0..100).collect();
        let panicked = std::panic::catch_unwind(|| {
            let work = |item: &usize| assert!(*item != 20, "this one");
            parallel_map_ordered(3, &items, work, |()| Ok(()))
        });
        assert!(panicked.is_err());
    }
}
