//! Catalog replication, and an engine that serves as the state machine of an external replicated
//! log.

use std::sync::mpsc;

use corelog::error::ChangeError;
use corelog::internal::{Planned, stamp};
use corelog::streams::Catalog;
use corelog::{Ack, Client, Engine, Poll, TopicConfig};

use crate::journal_support::*;
use crate::support::*;

fn plan_catalog_change<T>(
    client: &Client,
    change: impl FnOnce(&Catalog) -> T,
) -> (T, Option<Planned>) {
    let (proposer, proposals) = mpsc::channel();
    let reply = change(&client.catalog().proposing(move |it| proposer.send(it).unwrap()));
    (reply, proposals.recv().unwrap().plan())
}

/// Plans a change on the first of `nodes`, and applies it on all.
fn replicate_catalog_change<T>(nodes: &[&Client], change: impl FnOnce(&Catalog) -> T) {
    let index = nodes[0].catalog().applied().unwrap() + 1;
    let planned = plan_catalog_change(nodes[0], change).1.unwrap();
    for node in nodes {
        node.catalog().apply(index, planned.rows().to_vec()).wait().unwrap();
    }
}

fn open_node(name: &str) -> (Engine, Client) {
    open_engine(builder(&fresh_dir(name), 2))
}

#[test]
fn replicas_of_a_catalog_agree_on_every_kind_of_change() {
    let (_one, leader) = open_node("catalog_leader");
    let dir = fresh_dir("catalog_follower");
    let (engine, follower) = open_engine(builder(&dir, 1));
    create_topic(&leader, TopicConfig::default());
    let both = [&leader, &follower];
    both.iter().for_each(|node| node.catalog().import(leader.catalog().export()).wait().unwrap());
    // Restart the follower, so that any incarnation that it generated itself would be higher than
    // the leader's. The final comparison then detects a follower that does not use the leader's
    // incarnations.
    engine.close_blocking().unwrap();
    let (engine, follower) = open_engine(builder(&dir, 1));
    follower.catalog().import(follower.catalog().export()).wait().unwrap();
    let both = [&leader, &follower];
    let progress = follower.catalog().progress();
    replicate_catalog_change(&both, |catalog| catalog.add_partitions(0, 0, 2));
    assert_eq!(follower.catalog().progress(), progress + 2);
    replicate_catalog_change(&both, |catalog| catalog.create_group(0, 0, "g"));
    append_one(&follower, PARTITION, 0, 10, Ack::Written);
    follower
        .store_offset(PARTITION, corelog::consumers::ConsumerKey::group(0), 0, Ack::Appended)
        .wait()
        .unwrap();
    assert_eq!(follower.log(PARTITION).offsets().wait().unwrap().len(), 1);
    replicate_catalog_change(&both, |catalog| catalog.delete_group(0, 0, "g"));
    assert_eq!(follower.log(PARTITION).offsets().wait().unwrap(), []);
    replicate_catalog_change(&both, |catalog| catalog.purge_topic(0, 0));
    assert_eq!(append_one(&follower, PARTITION, 0, 10, Ack::Written).base_offset, 0);
    replicate_catalog_change(&both, |catalog| catalog.remove_partitions(0, 0, 1));
    replicate_catalog_change(&both, |catalog| catalog.rename_stream(0, "other"));
    assert!(
        partition_dir(&dir, nth_partition(1)).exists()
            && !partition_dir(&dir, nth_partition(2)).exists()
    );
    engine.close_blocking().unwrap();
    assert_eq!(catalog_format_version(&dir), 5);
    let (_engine, follower) = reopen_and_assert_clean_shutdown(&dir, 1);
    let catalog_state =
        |it: &Catalog| (it.applied(), it.streams(), it.topics(0), it.incarnations());
    assert_eq!(catalog_state(&follower.catalog()), catalog_state(&leader.catalog()));
    let backup = fresh_dir("catalog_backup");
    follower.backup(&backup).wait().unwrap();
    assert_eq!(catalog_format_version(&backup), 3);
}

#[test]
fn a_proposed_catalog_change_takes_effect_only_when_applied_and_only_once() {
    let (_engine, client) = open_node("catalog_proposals");
    let catalog = client.catalog();
    catalog.import(catalog.export()).wait().unwrap();
    let (reply, first) = plan_catalog_change(&client, |catalog| catalog.create_stream("first"));
    let (lost, late) = plan_catalog_change(&client, |catalog| catalog.create_stream("late"));
    let first = first.unwrap();
    let late = late.unwrap();
    assert_eq!(catalog.streams(), []);
    for _ in 0..2 {
        catalog.apply(7, first.rows().to_vec()).wait().unwrap();
    }
    assert!(matches!(catalog.apply(8, late.rows().to_vec()).wait(), Err(ChangeError::Outdated)));
    assert!(matches!(catalog.apply(8, vec![3]).wait(), Err(ChangeError::Catalog(_))));
    first.finish(Ok(()));
    drop(late);
    assert_eq!((vec![reply.wait().unwrap()], Some(7)), (catalog.streams(), catalog.applied()));
    assert!(matches!(lost.wait(), Err(ChangeError::Closed)));
    let (taken, none) = plan_catalog_change(&client, |catalog| catalog.create_stream("first"));
    assert!(none.is_none() && matches!(taken.wait(), Err(ChangeError::NameTaken { .. })));
}

#[test]
fn a_catalog_import_keeps_partition_data_even_if_stream_names_were_swapped() {
    let (_one, leader) = open_node("import_leader");
    let (_other, follower) = open_node("import_follower");
    let catalog = leader.catalog();
    for name in ["a", "b"] {
        catalog.create_stream(name).wait().unwrap();
        catalog.create_topic(name, "t", TopicConfig::default()).wait().unwrap();
    }
    follower.catalog().import(catalog.export()).wait().unwrap();
    let ids = [PARTITION, corelog::PartitionId::new(1, 0, 0)];
    for id in ids {
        append_one(&follower, id, 0, 10, Ack::Written);
    }
    for (stream, name) in [(0, "c"), (1, "a"), (0, "b")] {
        catalog.rename_stream(stream, name).wait().unwrap();
    }
    catalog.purge_stream(1).wait().unwrap();
    follower.catalog().import(catalog.export()).wait().unwrap();
    assert_eq!(follower.catalog().streams(), catalog.streams());
    assert_eq!(ids.map(|id| follower.log(id).bounds().wait().unwrap().end), [1, 0]);
}

#[test]
fn only_consumer_visible_batches_are_journaled_so_a_replay_cannot_undo_a_truncation() {
    let dir = fresh_dir("state_machine_journal").join("data");
    let (_engine, client) = open_with_partitions(journaled_builder(&dir, 1).state_machine(true), 1);
    let stamped = |tag, offset| {
        let mut bytes = tagged_batch(tag, 1, 100).to_vec();
        stamp(&mut bytes, PARTITION, offset, 1 + offset).unwrap();
        bytes
    };
    let log = client.log(PARTITION);
    log.set_visible(2).wait().unwrap();
    assert!(log.append_stamped(stamped(0, 1), Ack::Durable).wait().is_err());
    for offset in 0..4 {
        log.append_stamped(stamped(0, offset), Ack::Durable).wait().unwrap();
    }
    assert_eq!(sum_journal_statistic(&client, |stats| stats.batches), 2);
    log.truncate_to(2).wait().unwrap();
    log.set_visible(3).wait().unwrap();
    log.append_stamped(stamped(1, 2), Ack::Durable).wait().unwrap();
    assert_eq!(sum_journal_statistic(&client, |stats| stats.batches), 3);
    let (_engine, client) = open_engine(
        journaled_builder(&copy_as_crash_image(&client, &dir, "crashed"), 1).state_machine(true),
    );
    let records = client.log(PARTITION).read_batches(Poll::first()).wait().unwrap();
    let found: Vec<_> = records.batches().map(|batch| batch.unwrap().bytes().to_vec()).collect();
    assert!(found == [stamped(0, 0), stamped(0, 1), stamped(1, 2)]);
}

#[test]
fn in_state_machine_mode_enforce_fsync_does_not_sync_appends() {
    let dir = fresh_dir("state_machine_acks");
    let (_engine, client) = open_engine(builder(&dir, 1).state_machine(true).sync_interval(None));
    let flush_after = std::time::Duration::from_secs(60);
    create_topic(
        &client,
        TopicConfig { enforce_fsync: true, flush_after, ..TopicConfig::default() },
    );
    let mut bytes = tagged_batch(0, 1, 100).to_vec();
    stamp(&mut bytes, PARTITION, 0, 1).unwrap();
    client.log(PARTITION).append_stamped(bytes, Ack::Appended).wait().unwrap();
    assert_eq!(client.log(PARTITION).set_visible(1).wait().unwrap().visible, 1);
    assert_eq!(client.watermarks(PARTITION).wait().unwrap().durable(), 0);
}
