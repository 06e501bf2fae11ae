//! Tests of polls that are served inline from memory, without a task.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::sim::{Sim, SimPlatform};
use corelog_io::{Clock, Platform};
use corelog_shard::{ClientLimits, CopyOut, ShardContext, ShardLimits, Shards};
use corelog_storage::{Ack, ConsumerKey, From, PollQuery};

use crate::common::*;

const CONSUMER: ConsumerKey = ConsumerKey::numbered(1);

/// Runs `test` on a shard with the messages 0 to 9 in memory.
fn run_with_shard_context(test: impl AsyncFnOnce(ShardContext<SimPlatform, CopyOut>)) {
    let sim = Sim::new(1);
    sim.run(async {
        let (_shards, mut endpoints) = Shards::new(1, &ShardLimits::default());
        let shard = shard(endpoints.remove(0), &sim);
        shard.open_all(vec![(id(0), location_of(id(0)), config())]).await;
        let context = shard.context(&ClientLimits::default());
        context.append(id(0), batch(0..10), Ack::Written).await.unwrap();
        test(context).await;
    });
}

fn auto_commit_query(from: From) -> PollQuery {
    PollQuery { commit: Some(CONSUMER), ..PollQuery::new(from, 2, usize::MAX) }
}

#[test]
fn a_poll_from_memory_completes_and_commits_its_offset_inline() {
    run_with_shard_context(async |context| {
        for expected in [[0, 1], [2, 3]] {
            let result = now_or_never(context.poll(id(0), auto_commit_query(From::Next(CONSUMER))));
            assert_eq!(message_numbers(&result.expect("no task is needed").unwrap()), expected);
        }
    });
}

#[test]
fn a_consumers_poll_does_not_overtake_its_earlier_long_poll_that_commits_an_offset() {
    run_with_shard_context(async |context| {
        let next = auto_commit_query(From::Next(CONSUMER));
        context.store_offset(id(0), CONSUMER, 9, Ack::Durable).await.unwrap();
        let waiting = context.poll(id(0), PollQuery { max_wait: Duration::from_secs(9), ..next });
        context.platform().clock().sleep(Duration::from_secs(1)).await;
        let _appended = context.append(id(0), batch(10..20), Ack::Appended);
        let mut later = context.poll(id(0), next);
        assert!(now_or_never(&mut later).is_none());
        assert!(
            now_or_never(context.poll(id(0), query_from(10))).is_some(),
            "a poll without a consumer offset may overtake"
        );
        drop((waiting.await.unwrap(), later.await.unwrap()));
        assert_eq!(
            message_numbers(&now_or_never(context.poll(id(0), next)).unwrap().unwrap()),
            [14, 15]
        );
    });
}

#[test]
fn a_poll_for_part_of_a_long_batch_is_not_served_inline() {
    run_with_shard_context(async |context| {
        context.append(id(0), batch(10..2010), Ack::Written).await.unwrap();
        for (offset, count, is_inline) in [(10, 2000, true), (11, 1999, false), (0, 11, false)] {
            let query = PollQuery::new(From::Offset(offset), count, usize::MAX);
            assert_eq!(
                now_or_never(context.poll(id(0), query)).is_some(),
                is_inline,
                "{count} at {offset}"
            );
        }
    });
}

#[test]
fn a_polling_loop_yields_to_other_tasks_and_then_continues_inline() {
    run_with_shard_context(async |context| {
        let has_run = Rc::new(Cell::new(false));
        let flag = Rc::clone(&has_run);
        context.spawn(async move { flag.set(true) });
        for _ in 0..1000 {
            drop(context.poll(id(0), query_from(0)).await.unwrap());
            context.look();
        }
        assert!(has_run.get());
        assert!(now_or_never(context.poll(id(0), query_from(0))).is_some());
    });
}
