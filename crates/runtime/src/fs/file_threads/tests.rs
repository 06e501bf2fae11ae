//! Tests of hung jobs, and of the extra threads that run the jobs queued after them.

use std::sync::mpsc;

use corelog_testkit::wait::{WAIT_TIMEOUT, until};

use super::*;

/// Submits a job that signals `job_started`, and then hangs until the sender of `end` is dropped.
fn submit_hanging_job(
    ops: &FileThreadsHandle,
    job_started: &mpsc::Sender<()>,
    end: &Arc<Mutex<mpsc::Receiver<()>>>,
) {
    let begun = job_started.clone();
    let end = Arc::clone(end);
    let job = move || {
        begun.send(()).expect("the test waits for it");
        // One job blocks on the receiver, and all others block on the lock.
        let _ = end.lock().unwrap_or_else(PoisonError::into_inner).recv();
    };
    ops.push(Box::new(job)).expect("the threads run");
}

/// Submits an empty job, and returns a receiver that is signalled when the job has run.
fn submit_empty_job(ops: &FileThreadsHandle) -> mpsc::Receiver<()> {
    let (done, receiver) = mpsc::channel();
    let job = move || {
        let _ = done.send(());
    };
    ops.push(Box::new(job)).expect("the threads run");
    receiver
}

fn thread_count(ops: &FileThreadsHandle) -> usize {
    ops.pool.queue().thread_count
}

#[test]
fn hung_jobs_do_not_block_others_and_extra_threads_exit_afterwards() {
    let (pool, ops) = FileThreads::start(2).expect("threads can be started");
    let (begun, began) = mpsc::channel();
    let (release, end) = mpsc::channel();
    let end = Arc::new(Mutex::new(end));
    for _ in 0..5 {
        submit_hanging_job(&ops, &begun, &end);
    }
    let receiver = submit_empty_job(&ops);
    receiver.recv_timeout(WAIT_TIMEOUT).expect("hung jobs do not block this one");
    for _ in 0..5 {
        began.recv_timeout(WAIT_TIMEOUT).expect("each has a thread");
    }
    assert!((6..=8).contains(&thread_count(&ops)), "{} threads", thread_count(&ops));
    drop(release);
    until("the additional threads end", || thread_count(&ops), |threads| *threads == 3);
    for _ in 0..100 {
        submit_empty_job(&ops).recv_timeout(WAIT_TIMEOUT).expect("the remaining threads run jobs");
    }
    until("short jobs keep no more threads", || thread_count(&ops), |threads| *threads == 3);
    pool.join();
    assert_eq!(thread_count(&ops), 0);
    assert!(ops.push(Box::new(|| ())).is_err(), "a stopped pool refuses jobs");
}

/// At the thread limit, an open is refused with a clear error. Other jobs wait, and eventually run.
#[test]
fn when_all_threads_hang_opens_are_refused_and_queued_jobs_survive() {
    let (pool, ops) = FileThreads::start(THREADS_MAX - 1).expect("threads can be started");
    let (begun, began) = mpsc::channel();
    let (release, end) = mpsc::channel();
    let end = Arc::new(Mutex::new(end));
    for _ in 0..THREADS_MAX {
        submit_hanging_job(&ops, &begun, &end);
    }
    for _ in 0..THREADS_MAX {
        began.recv_timeout(WAIT_TIMEOUT).expect("each has a thread");
    }
    let open = || {
        let path = Path::new("/0.log");
        ops.run_unless_all_threads_hang(IoOp::Open, path, |_| Ok(()))
    };
    // The queue is still empty, so this open is accepted and waits.
    let first = std::pin::pin!(open());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(first.poll(&mut context).is_pending());
    let receivers: Vec<_> = (0..10).map(|_| submit_empty_job(&ops)).collect();
    until("the queue is stuck", || ops.pool.queue().are_all_threads_hung(), |is_stuck| *is_stuck);
    assert_eq!(thread_count(&ops), THREADS_MAX);
    let std::task::Poll::Ready(Err(error)) = std::pin::pin!(open()).poll(&mut context) else {
        panic!("the open was queued after 64 hung jobs");
    };
    assert_eq!(error.source.kind(), io::ErrorKind::WouldBlock);
    assert!(error.to_string().contains("64 file operations are hanging"), "{error}");
    drop(release);
    for receiver in receivers {
        receiver.recv_timeout(WAIT_TIMEOUT).expect("queued jobs run once the hung jobs end");
    }
    pool.join();
}

/// Jobs wait for longer than [`STALL_TIMEOUT`], but the queue keeps moving.
#[test]
fn many_short_jobs_start_no_extra_threads() {
    let (pool, ops) = FileThreads::start(1).expect("threads can be started");
    let began = Instant::now();
    let receivers: Vec<_> = (0..400)
        .map(|_| {
            let (done, receiver) = mpsc::channel();
            let job = move || {
                let _ =
                    done.send((thread::current().name() == Some("corelog-file-1"), Instant::now()));
                thread::sleep(Duration::from_millis(1));
            };
            ops.push(Box::new(job)).expect("the threads run");
            receiver
        })
        .collect();
    let starts: Vec<_> = receivers
        .iter()
        .map(|receiver| receiver.recv_timeout(WAIT_TIMEOUT).expect("all are done"))
        .collect();
    // Another thread may take a job only if the machine has stalled the worker for `STALL_TIMEOUT`.
    if let Some(other) = starts.iter().position(|(by_the_worker, _)| !by_the_worker) {
        let last_progress = other.checked_sub(2).map_or(began, |earlier| starts[earlier].1);
        assert!(
            starts[other].1 - last_progress >= STALL_TIMEOUT,
            "another thread took job {other}"
        );
    }
    pool.join();
}
