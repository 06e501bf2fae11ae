//! A backup shows all partitions at one instant.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use corelog::consumers::ConsumerKey;
use corelog::{Ack, Client, EngineBuilder, PartitionId};
use corelog_testkit::wait::until;

use crate::journal_support::journaled_builder;
use crate::support::*;

/// More partitions than a backup flushes at once.
const PARTITIONS: u32 = 100;
const GROUP: ConsumerKey = ConsumerKey::group(0);
type MakeBuilder = fn(&Path, usize) -> EngineBuilder;

const BUILDERS: [(&str, MakeBuilder); 2] = [("segments", builder), ("journal", journaled_builder)];

fn create_partitions(client: &Client) {
    create_topic(client, small_partitions(PARTITIONS));
    client.catalog().create_group(0, 0, "workers").wait().unwrap();
}

fn append(client: &Client, id: PartitionId, len: usize) {
    append_one(client, id, 0, len, Ack::Appended);
}

fn end_offset(client: &Client, id: PartitionId) -> u64 {
    client.watermarks(id).wait().unwrap().appended()
}

#[test]
fn a_backup_of_a_busy_worker_holds_no_commit_without_its_append() {
    const JOBS: u32 = 50_000;
    for (name, builder) in BUILDERS {
        let dir = fresh_dir(&format!("backup_worker_{name}"));
        let (_engine, client) = open_engine(builder(&dir.join("data"), 2));
        create_partitions(&client);
        let [results, audit, jobs] = [0, PARTITIONS - 2, PARTITIONS - 1].map(nth_partition);
        client.append(jobs, tagged_batch(0, JOBS, 1), Ack::Durable).wait().unwrap();
        let is_done = AtomicBool::new(false);
        let backup = thread::scope(|scope| {
            scope.spawn(|| {
                for job in (0..JOBS.into()).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    append(&client, results, 100);
                    append(&client, audit, 100);
                    client.store_offset(jobs, GROUP, job, Ack::Appended).wait().unwrap();
                }
            });
            until("the worker", || end_offset(&client, results), |end| *end > 1);
            let backup = client.backup(dir.join("backup")).wait();
            is_done.store(true, Ordering::Relaxed);
            backup.unwrap()
        });
        let (_restored, restored) = reopen_and_assert_clean_shutdown(&backup.path, 1);
        let [results, audit] = [results, audit].map(|id| read_all(&restored, id).len() as u64);
        let commits = restored.offset(jobs, GROUP).wait().unwrap().unwrap() + 1;
        let steps = [results, audit, commits];
        assert!(results >= audit && audit >= commits && commits + 1 >= results, "{steps:?}");
    }
}

#[test]
fn a_partition_that_is_flushed_late_is_backed_up_without_its_later_changes() {
    for (name, builder) in BUILDERS {
        let dir = fresh_dir(&format!("backup_late_{name}"));
        let (engine, client) = open_engine(builder(&dir.join("data"), 2));
        create_partitions(&client);
        // Open the deferred partitions now, because that needs both shards.
        (0..PARTITIONS).for_each(|it| assert_eq!(end_offset(&client, nth_partition(it)), 0));
        let mut on_first_shard = (0..PARTITIONS).map(nth_partition).filter(|it| it.owner(2) == 0);
        let early = on_first_shard.next().unwrap();
        // These are empty, or end inside or at the end of their first segment.
        let late = [0, 3, 4].map(|len| (on_first_shard.next_back().unwrap(), len));
        for (id, len) in late {
            (0..len).for_each(|_| append(&client, id, 300_000));
            client.flush(id, Ack::Durable).wait().unwrap();
        }
        // The backup waits for the second shard after it has flushed `early`.
        let release = block_shard(&engine, 1);
        append(&client, early, 100);
        let backup = client.backup(dir.join("backup"));
        until("the flush", || client.watermarks(early).wait().unwrap().durable(), |it| *it == 1);
        append(&client, early, 100);
        for (id, _) in late {
            (0..6).for_each(|_| append(&client, id, 300_000));
            client.store_offset(id, GROUP, 5, Ack::Durable).wait().unwrap();
            client.delete_before(id, 5).wait().unwrap();
        }
        drop(release);
        let (_restored, copy) = reopen_and_assert_clean_shutdown(&backup.wait().unwrap().path, 1);
        // Otherwise a timer has flushed `early`, and the backup began later.
        if end_offset(&copy, early) == 1 {
            for (id, len) in late {
                assert_eq!(end_offset(&copy, id), len);
                assert_eq!(copy.offset(id, GROUP).wait().unwrap(), None);
                append(&copy, id, 100);
                copy.flush(id, Ack::Durable).wait().unwrap();
                assert_eq!(read_all(&copy, id).len() as u64, len + 1);
            }
        }
    }
}
