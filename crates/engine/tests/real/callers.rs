//! Using the engine from a tokio program, from a plain thread and from code on a shard.

use std::sync::mpsc;

use corelog::error::{AppendError, PollError};
use corelog::internal::{ControlError, OffsetError, RunError, Unavailable};
use corelog::{Ack, Poll, TopicConfig};
use corelog_testkit::wait::{WAIT_TIMEOUT, until};
use futures_lite::future::{block_on, poll_once};

use crate::support::*;

#[tokio::test]
async fn the_engine_can_be_used_from_tokio() {
    let dir = fresh_dir("tokio");
    let open = tokio::task::spawn_blocking(move || builder(&dir, 2).open());
    let engine = open.await.expect("it does not panic").expect("a fresh directory opens");
    let client = engine.client();
    client.catalog().create_stream("s").await.expect("the stream is new");
    let config = TopicConfig::default();
    client.catalog().create_topic("s", "t", config).await.expect("the topic is new");
    let mut sent = Vec::new();
    for tag in 0..20 {
        let bytes = tagged_batch(tag, 2, 500);
        let task = tokio::spawn(client.append(PARTITION, bytes.clone(), Ack::Durable));
        let appended = task.await.expect("it does not panic").expect("it fits");
        sent.push(SentBatch { bytes, acknowledgement: appended });
    }
    client.flush(PARTITION, Ack::Durable).await.expect("the disk works");
    assert_eq!(client.watermarks(PARTITION).await.expect("it is open").durable(), 40);
    let records = client.poll(PARTITION, Poll::first()).await.expect("nothing is damaged");
    assert_same_batches(PARTITION, &sent, &verified_batches(&records));
    let kept = records.to_owned();
    drop(records);
    let stats = client.stats().await.expect("the engine is open");
    assert_eq!(stats.shards.len(), 2);
    assert_eq!(stats.shards.iter().map(|shard| shard.partitions.len()).sum::<usize>(), 1);
    engine.close().await.expect("nothing is wrong");
    assert_same_batches(PARTITION, &sent, &verified_batches(&kept));
}

#[test]
fn the_engine_can_be_used_from_plain_threads() {
    let dir = fresh_dir("threads");
    let (engine, client) = open_with_topic(&dir, 2, default_partitions(4));
    std::thread::scope(|scope| {
        for partition in 0..4 {
            let client = client.clone();
            scope.spawn(move || {
                let id = nth_partition(partition);
                let append = |tag| send_batch(&client, id, tagged_batch(tag, 3, 200), Ack::Written);
                let sent: Vec<_> = (0..100).map(append).collect();
                assert_same_batches(id, &sent, &poll_to_end(&client, id, 0, 10_000));
            });
        }
    });
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn code_on_a_shard_can_use_its_own_and_other_shards_partitions() {
    let dir = fresh_dir("on_shard");
    let (engine, client) = open_with_topic(&dir, 2, default_partitions(2));
    let run = engine.run_on_shard(1, |shard| async move {
        assert_eq!(shard.index(), 1);
        let mut owned = 0;
        for partition in 0..2 {
            let id = nth_partition(partition);
            owned += u32::from(shard.owns(id));
            for tag in 0..10 {
                shard.append(id, tagged_batch(tag, 1, 100), Ack::Written).await.expect("it fits");
            }
            shard.flush(id, Ack::Durable).await.expect("the disk works");
            assert_eq!(shard.watermarks(id).await.expect("it is open").durable(), 10);
            let records = shard.poll(id, Poll::first()).await.expect("nothing is damaged");
            assert_eq!(records.messages(), 10);
        }
        owned
    });
    assert_eq!(block_on(run).expect("it runs to its end"), 1, "one of two partitions is its own");
    for partition in 0..2 {
        let id = nth_partition(partition);
        assert_eq!(read_all(&client, id).len(), 10);
    }
    engine.close_blocking().expect("nothing is wrong");
}

/// A blocking call on a shard's thread returns an error instead of deadlocking, and has no effect.
#[test]
fn blocking_calls_on_a_shard_are_refused() {
    let dir = fresh_dir("blocking_on_shard");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    let inside = client.clone();
    let other = fresh_dir("blocking_on_shard_other");
    let run = engine.run_on_shard(0, move |_| async move {
        let sent = inside.producer(PARTITION).send(tagged_batch(1, 1, 10), Ack::Written).wait();
        assert!(matches!(sent, Err(AppendError::OnShard)));
        let flush = inside.flush(PARTITION, Ack::Written).wait();
        assert!(matches!(flush, Err(AppendError::OnShard)), "{flush:?}");
        let poll = inside.poll(PARTITION, Poll::first()).wait();
        assert!(matches!(poll, Err(PollError::OnShard)), "{poll:?}");
        let marks = inside.watermarks(PARTITION).wait();
        assert!(matches!(marks, Err(PollError::OnShard)), "{marks:?}");
        let create = inside.catalog().create_stream("inside").wait();
        assert!(matches!(create, Err(corelog::error::ChangeError::OnShard)), "{create:?}");
        let scope = corelog::internal::Scope::Partition(PARTITION);
        for error in [inside.stats().wait().err(), inside.figures(scope).wait().err()] {
            assert!(matches!(error, Some(ControlError::Unavailable(Unavailable::OnShard))));
        }
        let reopened = inside.reopen_partition(PARTITION).wait();
        assert!(reopened.is_err_and(|error| error.to_string().contains("shard's own thread")));
        let stored = inside.offset(PARTITION, corelog::consumers::ConsumerKey::group(1)).wait();
        assert!(
            matches!(stored, Err(OffsetError::Unavailable(Unavailable::OnShard))),
            "{stored:?}"
        );
        let opened = builder(&other, 1).open().map(drop);
        assert!(matches!(opened, Err(corelog::error::OpenError::OnShard)), "{opened:?}");
    });
    block_on(run).expect("it runs to its end");
    assert_eq!(client.watermarks(PARTITION).wait().expect("it is open").appended(), 0);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_panic_in_a_user_task_does_not_stop_the_shard() {
    let dir = fresh_dir("panic_on_shard");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    let at_once = engine.run_on_shard(0, |_| -> std::future::Ready<()> { panic!("at once") });
    assert!(matches!(block_on(at_once), Err(RunError::Panicked)));
    let later = engine.run_on_shard(0, |shard| async move {
        shard.yield_now().await;
        panic!("later");
    });
    assert!(matches!(block_on(later), Err::<(), _>(RunError::Panicked)));
    // A spawned task panics while it holds polled records.
    client.append(PARTITION, tagged_batch(1, 5, 1000), Ack::Written).wait().expect("it fits");
    let spawner = engine.run_on_shard(0, |shard| async move {
        let inside = shard.clone();
        shard.spawn(async move {
            let _held = inside.poll(PARTITION, Poll::first()).await.expect("nothing is damaged");
            panic!("with records");
        });
    });
    block_on(spawner).expect("it runs to its end");
    let stats = || client.stats().wait().expect("the shard lives");
    let stats = until("the task panics", stats, |stats| stats.panics > 0);
    assert!(stats.panic.as_ref().is_some_and(|text| text.contains("with records")), "{stats:?}");
    assert_eq!(read_all(&client, PARTITION).len(), 1);
    assert!(matches!(
        block_on(engine.run_on_shard(9, |_| async {})),
        Err(RunError::NoSuchShard { index: 9, shards: 1 })
    ));
    engine.close_blocking().expect("nothing is wrong");
}

/// Closing the engine drops an unfinished user task on its shard, and the task's caller gets
/// `Closed`.
#[test]
fn closing_the_engine_drops_unfinished_user_tasks() {
    let dir = fresh_dir("endless_code");
    let (engine, _client) = open_with_topic(&dir, 1, TopicConfig::default());
    let (started, has_started) = mpsc::channel();
    let run = engine.run_on_shard(0, move |_| async move {
        let note = DropNotifier(started.clone());
        started.send("started").expect("the test waits");
        std::future::pending::<()>().await;
        drop(note);
    });
    assert_eq!(has_started.recv(), Ok("started"));
    engine.close_blocking().expect("nothing is wrong");
    assert_eq!(has_started.recv_timeout(WAIT_TIMEOUT), Ok("dropped"));
    assert!(matches!(block_on(run), Err(RunError::Closed)));
}

struct DropNotifier(mpsc::Sender<&'static str>);

impl Drop for DropNotifier {
    fn drop(&mut self) {
        let _ = self.0.send("dropped");
    }
}

/// Dropping an append's future, before or after its first poll, loses only the acknowledgement.
#[test]
fn dropping_append_futures_leaves_no_gap_or_duplicate_in_the_log() {
    let dir = fresh_dir("dropped_append");
    let (engine, client) = open_with_topic(&dir, 1, TopicConfig::default());
    for tag in 0..50 {
        let mut call = client.append(PARTITION, tagged_batch(tag, 1, 5000), Ack::Durable);
        if tag % 2 == 0 {
            block_on(poll_once(&mut call));
        }
        drop(call);
    }
    let last = append_one(&client, PARTITION, 99, 10, Ack::Durable);
    let stored = read_all(&client, PARTITION);
    assert_eq!(stored.len() as u64, last.base_offset + 1, "all in a row, none twice");
    engine.close_blocking().expect("nothing is wrong");
}
