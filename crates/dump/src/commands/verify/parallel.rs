//! Processes many files in parallel, and delivers the results in the order of the files.

use std::sync::Mutex;
use std::sync::mpsc::sync_channel;
use std::thread;

use crate::failure::Failure;

/// The number of results per thread that may be buffered while an earlier item is unfinished.
const BUFFERED_RESULTS_PER_THREAD: usize = 8;
/// The stack size of a worker. Scanning a file needs no deep recursion.
const WORKER_STACK_BYTES: usize = 1 << 20;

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
    // A worker announces each item that it starts with the channel that will carry its result.
    let (announce, started) = sync_channel(jobs * BUFFERED_RESULTS_PER_THREAD);
    let queue = Mutex::new(items.iter());
    let start_next = || {
        let mut queue = queue.lock().ok()?;
        let item = queue.next()?;
        let (sender, receiver) = sync_channel(1);
        announce.send(receiver).ok().map(|()| (item, sender))
    };
    let run_worker = || {
        while let Some((item, result)) = start_next() {
            let _ = result.send(work(item));
        }
    };
    thread::scope(|scope| {
        for number in 0..jobs {
            let thread = thread::Builder::new()
                .stack_size(WORKER_STACK_BYTES)
                .spawn_scoped(scope, run_worker);
            // Without any worker, run on this thread. If only later workers fail to start, the work
            // merely takes longer.
            if thread.is_err() && number == 0 {
                return items.iter().try_for_each(|item| each(work(item)));
            }
        }
        // A thread that has panicked delivers no result, and the scope propagates its panic.
        // Dropping `started` stops the other workers.
        started.into_iter().take(items.len()).map_while(|it| it.recv().ok()).try_for_each(each)
    })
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
