//! What users of the engine see when an executor dies, because a task spawned directly on it panics
//! or a system call fails.

use std::path::Path;
use std::time::Duration;

use corelog::error::{AppendError, PollError};
use corelog::internal::{CloseError, RunError};
use corelog::machine::Runtime;
use corelog::{Ack, BatchBuilder, Client, EngineBuilder, Message, PartitionId, Poll, Records};
use futures_lite::future::block_on;
use glommio::TaskQueueHandle;

use crate::support::*;

const PARTITIONS: [PartitionId; 2] = [PartitionId::new(0, 0, 0), PartitionId::new(0, 0, 1)];

const EPOLL_WAIT_SYSCALLS: &[libc::c_long] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_epoll_wait,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
];

fn builder(runtime: Runtime, dir: &Path) -> EngineBuilder {
    crate::support::builder(dir, 2).runtime(runtime)
}

fn tagged_batch(tag: u64) -> Vec<u8> {
    BatchBuilder::build([Message::new(&[tag as u8; 20_000])]).expect("it fits")
}

fn append_with_written_ack(client: &Client, id: PartitionId, tag: u64) {
    client.append(id, tagged_batch(tag), Ack::Written).wait().expect("it fits");
}

/// Returns the first byte of each payload in a partition.
fn first_byte_of_each_stored_payload(client: &Client, id: PartitionId) -> Vec<u8> {
    let records = polled(client, id, Poll::first());
    first_byte_of_each_payload(&records)
}

fn first_byte_of_each_payload(records: &Records) -> Vec<u8> {
    for batch in records.batches() {
        batch.expect("a header").verify().expect("it is whole");
    }
    records.iter().map(|record| record.expect("it is whole").payload()[0]).collect()
}

async fn panicking_task() {
    panic!("past the engine")
}

/// Makes the executor of this thread die in its next event-loop iteration.
fn kill_executor(runtime: Runtime) {
    match runtime {
        Runtime::Glommio => {
            let queued = glommio::spawn_local_into(panicking_task(), TaskQueueHandle::default());
            queued.expect("the default queue is there").detach();
        }
        Runtime::Ring => {
            corelog_testkit::deny_on_this_thread(&[libc::SYS_io_uring_enter], libc::EBADF)
        }
        _ => corelog_testkit::deny_on_this_thread(EPOLL_WAIT_SYSCALLS, libc::EBADF),
    }
}

/// Every request that waits for the dead shard fails with `Closed`, and its leased buffers stay
/// readable. The other shard keeps serving and closes cleanly. Every append acknowledged as written
/// is on disk. The dead executor's resources are leaked, including its segment locks, because the
/// kernel may still be writing to those files.
#[test]
fn a_dying_executor_does_not_affect_other_shards() {
    assert_executor_death_is_isolated(Runtime::Glommio);
    assert_executor_death_is_isolated(Runtime::Ring);
    corelog_testkit::without_io_uring(libc::EPERM, || {
        assert_executor_death_is_isolated(Runtime::Epoll)
    });
}

fn assert_executor_death_is_isolated(runtime: Runtime) {
    let dir = fresh_dir(&format!("executor_lost_{runtime}"));
    let data = dir.join("data");
    let (engine, client) = open_and_create_topic(builder(runtime, &data), default_partitions(2));
    for id in PARTITIONS {
        (0..10).for_each(|tag| append_with_written_ack(&client, id, tag));
    }
    let [lost, alive] = PARTITIONS;
    let held = polled(&client, lost, Poll::first());
    let at_the_end = || Poll::offset(1_000).max_wait(Duration::from_secs(3_600));
    let waiting = client.poll(lost, at_the_end());
    let dying_shard = lost.owner(2);
    assert_ne!(alive.owner(2), dying_shard);
    let (poll_started, has_started) = std::sync::mpsc::channel();
    let of_other_shard = engine.run_on_shard(alive.owner(2), move |shard| async move {
        let waiting = shard.poll(lost, at_the_end());
        poll_started.send(()).expect("the test listens");
        waiting.await
    });
    has_started.recv().expect("it has begun");
    let ran = engine.run_on_shard(dying_shard, move |shard| async move {
        // Writes are in flight when the executor dies.
        let _calls: Vec<_> =
            (10..30).map(|tag| shard.append(lost, tagged_batch(tag), Ack::Durable)).collect();
        shard.yield_now().await;
        kill_executor(runtime);
        std::future::pending::<()>().await;
    });
    let ran = block_on(ran);
    assert!(matches!(ran, Err(RunError::Closed)), "{ran:?}");
    let waited = block_on(of_other_shard).expect("its shard lives");
    assert!(matches!(waited, Err(PollError::Closed)), "{waited:?}");
    let waited = waiting.wait();
    assert!(matches!(waited, Err(PollError::Closed)), "{waited:?}");
    let late = client.append(lost, tagged_batch(99), Ack::Written).wait();
    assert!(matches!(late, Err(AppendError::Closed)), "{late:?}");
    append_with_written_ack(&client, alive, 10);
    assert_eq!(first_byte_of_each_stored_payload(&client, alive), (0..11).collect::<Vec<_>>());
    assert_eq!(first_byte_of_each_payload(&held), (0..10).collect::<Vec<_>>());
    match engine.close_blocking() {
        Err(CloseError::Incomplete { partitions, shards }) => {
            assert!(partitions.is_empty(), "the other one's are in order: {partitions:?}");
            assert!(shards.iter().all(|(shard, _)| *shard == dying_shard), "{shards:?}");
            let text = shards.iter().map(|(_, why)| why.as_str()).collect::<String>();
            let why = match runtime {
                Runtime::Glommio => "past the engine",
                Runtime::Ring => "io_uring_enter failed",
                _ => "epoll_wait failed",
            };
            assert!(text.contains(why), "{text}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(first_byte_of_each_payload(&held), (0..10).collect::<Vec<_>>(), "for ever");

    // Open a copy, because the dead executor still holds the locks of the original.
    copy_dir(&data, &dir.join("copy"));
    let (engine, client) = open_engine(builder(runtime, &dir.join("copy")));
    let found = first_byte_of_each_stored_payload(&client, lost);
    assert!(found.len() >= 10, "{found:?}");
    assert_eq!(found, (0..found.len() as u8).collect::<Vec<_>>());
    assert_eq!(first_byte_of_each_stored_payload(&client, alive), (0..11).collect::<Vec<_>>());
    engine.close_blocking().expect("nothing is wrong");
}
