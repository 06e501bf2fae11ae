//! Builds the baseline that each case copies and damages: a small healthy node, and snapshots of
//! its earlier states.
//!
//! The partition to be damaged has five segments of three messages: two evicted, two published and
//! still local, and the active one. With the journal, the broker is killed while its last message
//! is only in the journal.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteCatalog, RemoteManifest};
use corelog_format::{JOURNAL_RING_AT, JournalHead, scan_journal};
use corelog_testkit::wait::until;

use super::ledger::AcknowledgedMessages;
use super::node::{
    BrokerProcess, EVICT_ALL_FLAGS, JOURNAL_FLAGS, NodeUnderTest, SEAL_IMMEDIATELY_FLAGS,
};
use super::requests::{TOPICS_PER_STREAM, TopicPartition};
use super::snapshot::{DirSnapshot, segment_base_offsets};
use crate::client::Client;

/// The partition whose files are damaged.
pub(crate) const PARTITION_TO_DAMAGE: TopicPartition = (0, 0);
/// A partition whose topic each trial deletes. The removal of its objects from the bucket shows
/// that the `--tier-delete-after` delay has passed.
pub(crate) const PARTITION_TO_DELETE: TopicPartition = (1, 0);
/// A partition whose topic is newer than the first snapshot.
const PARTITION_CREATED_AFTER_SNAPSHOT: TopicPartition = (2, 0);
/// Enough partitions for a shard to use its journal.
const PARTITIONS_TO_ACTIVATE_JOURNAL: u32 = 10;

/// The consumer offset that `PARTITION_TO_DAMAGE` has in the first snapshot.
pub(crate) const OLD_CONSUMER_OFFSET: u64 = 1;
pub(crate) const FINAL_CONSUMER_OFFSET: u64 = 4;

#[derive(Default)]
pub(crate) struct UndamagedNodeFixture {
    pub(crate) files: DirSnapshot,
    /// Snapshots of earlier states, oldest first.
    pub(crate) earlier_snapshots: Vec<DirSnapshot>,
    pub(crate) acknowledged: AcknowledgedMessages,
    /// Root's token, which logs in without the cost of a password hash.
    pub(crate) root_token: String,
    /// The token of a user who was created after the first snapshot.
    pub(crate) user_token: String,
}

impl UndamagedNodeFixture {
    pub(crate) fn build(node: &NodeUnderTest) -> UndamagedNodeFixture {
        let has_journal = node.broker_flags.contains(&JOURNAL_FLAGS);
        let late_partitions = if has_journal { PARTITIONS_TO_ACTIVATE_JOURNAL } else { 1 };
        let mut it = UndamagedNodeFixture::default();

        let broker =
            NodeUnderTest { sets_root_password_variable: true, ..node.clone() }.start(&[]).unwrap();
        let mut client = broker.log_in_as_root().unwrap();
        it.root_token = client.create_token();
        client.create_stream();
        client.create_topic("subject", 1);
        client.create_topic("spare", 1);
        it.append(
            &mut client,
            &[PARTITION_TO_DAMAGE, PARTITION_TO_DAMAGE, PARTITION_TO_DAMAGE, PARTITION_TO_DELETE],
        );
        client.store_offset(PARTITION_TO_DAMAGE, OLD_CONSUMER_OFFSET);
        stop_when_ready(broker);
        run_until_published(
            node,
            &[SEAL_IMMEDIATELY_FLAGS, EVICT_ALL_FLAGS],
            &[(PARTITION_TO_DAMAGE, 3), (PARTITION_TO_DELETE, 1)],
        );

        let (broker, mut client) = it.append_before_and_after_snapshot(node);
        it.user_token = broker.log_in_as_root().unwrap().create_user_and_token("alice");
        client.create_topic("late", late_partitions);
        it.append(&mut client, &[PARTITION_TO_DAMAGE, PARTITION_CREATED_AFTER_SNAPSHOT]);
        client.store_offset(PARTITION_TO_DAMAGE, FINAL_CONSUMER_OFFSET);
        stop_when_ready(broker);
        run_until_published(
            node,
            &[SEAL_IMMEDIATELY_FLAGS, EVICT_ALL_FLAGS],
            &[(PARTITION_TO_DAMAGE, 6), (PARTITION_CREATED_AFTER_SNAPSHOT, 1)],
        );

        for end in [9, 12] {
            let (broker, mut client) = it.append_before_and_after_snapshot(node);
            it.append(&mut client, &[PARTITION_TO_DAMAGE]);
            stop_when_ready(broker);
            run_until_published(node, &[SEAL_IMMEDIATELY_FLAGS], &[(PARTITION_TO_DAMAGE, end)]);
        }

        let (broker, mut client) = it.append_before_and_after_snapshot(node);
        if has_journal {
            broker.process.http().await_metric_value("corelog_journal_active", 1.0);
        }
        let late: Vec<TopicPartition> = (0..late_partitions)
            .map(|partition| (PARTITION_CREATED_AFTER_SNAPSHOT.0, partition))
            .collect();
        it.append(&mut client, &late);
        it.append(&mut client, &[PARTITION_TO_DAMAGE]);
        if has_journal {
            // Wait until the journal's head records all records as synced. Recovery would treat
            // damage to a later record as a torn write and not as corruption.
            until(
                "no record beyond the head",
                || journal_records_past_synced_position(node),
                |count| *count == 0,
            );
            drop(broker);
        } else {
            stop_when_ready(broker);
        }

        it.files = DirSnapshot::take(&node.root);
        assert_eq!(it.acknowledged.intact_messages_in(&it.files), it.acknowledged.all_ids());
        let local =
            it.acknowledged.intact_messages_in(&it.files.subtree("data/streams/0/topics/0"));
        let local_end = if has_journal { 13 } else { 15 };
        assert_eq!(local, (6..local_end).map(|offset| (PARTITION_TO_DAMAGE, offset)).collect());
        it
    }

    /// The directory of a partition's objects, relative to the node.
    pub(crate) fn bucket_prefix(&self, log: TopicPartition) -> PathBuf {
        let catalog = &self.files.0[Path::new("bucket/catalog")].bytes;
        let key = corelog_format::tier::manifest_key(incarnations_by_partition(catalog)[&log]);
        Path::new("bucket").join(key).parent().unwrap().to_owned()
    }

    /// Maps the old ids of partitions to their new ones. If the bucket's catalog is damaged, `tier
    /// take-over` and `tier restore` may put partitions into a newly created stream.
    pub(crate) fn old_to_new_partition_ids(
        &self,
        node: &NodeUnderTest,
    ) -> BTreeMap<TopicPartition, TopicPartition> {
        let before = incarnations_by_partition(&self.files.0[Path::new("bucket/catalog")].bytes);
        let now = incarnations_by_partition(&fs::read(node.bucket_dir().join("catalog")).unwrap());
        let moved = now.range((TOPICS_PER_STREAM, 0)..).filter_map(|(to, incarnation)| {
            Some((*before.iter().find(|(_, it)| *it == incarnation)?.0, *to))
        });
        moved.collect()
    }

    /// Appends two messages to `PARTITION_TO_DAMAGE`, with a snapshot and a restart between them.
    fn append_before_and_after_snapshot(
        &mut self,
        node: &NodeUnderTest,
    ) -> (BrokerProcess, Client) {
        stop_when_ready(self.start_and_append(node).0);
        if node.broker_flags.contains(&JOURNAL_FLAGS) {
            // A clean stop removes the journal, so kill a broker to leave one in the snapshot.
            let broker = node.start(&[]).unwrap();
            broker.process.http().await_metric_value("corelog_journal_active", 1.0);
        }
        self.earlier_snapshots.push(DirSnapshot::take(&node.root));
        self.start_and_append(node)
    }

    fn start_and_append(&mut self, node: &NodeUnderTest) -> (BrokerProcess, Client) {
        let broker = node.start(&[]).unwrap();
        broker.await_ready();
        let mut client = broker.log_in(&[&self.root_token]).unwrap();
        self.append(&mut client, &[PARTITION_TO_DAMAGE]);
        (broker, client)
    }

    fn append(&mut self, client: &mut Client, logs: &[TopicPartition]) {
        for log in logs {
            self.acknowledged.send_and_record(client, *log).unwrap();
        }
    }
}

fn stop_when_ready(broker: BrokerProcess) {
    broker.await_ready();
    broker.stop().unwrap();
}

/// The number of journal records beyond the position that the head records as synced.
fn journal_records_past_synced_position(node: &NodeUnderTest) -> usize {
    let file = fs::read(node.data_dir.join("journal/0.journal")).unwrap();
    let (slots, ring) = file.split_at(JOURNAL_RING_AT as usize);
    let (first, second) = slots.split_at(slots.len() / 2);
    let (head, _) = JournalHead::pick(first, second).unwrap().unwrap();
    let records = scan_journal(&head, ring, &[]).records;
    records.iter().filter(|record| record.position >= head.synced).count()
}

fn incarnations_by_partition(catalog: &[u8]) -> BTreeMap<TopicPartition, u64> {
    let partitions = RemoteCatalog::decode(catalog).unwrap_or_default().partitions.into_iter();
    partitions
        .map(|it| ((it.stream * TOPICS_PER_STREAM + it.topic, it.partition), it.incarnation))
        .collect()
}

/// The offset up to which the node has published a log.
pub(crate) fn published_end_offset(node: &NodeUnderTest, log: TopicPartition) -> Option<u64> {
    let incarnation =
        *incarnations_by_partition(&fs::read(node.bucket_dir().join("catalog")).ok()?).get(&log)?;
    let manifest = fs::read(node.partition_dir(log).join(MANIFEST_COPY_FILE)).ok()?;
    Some(RemoteManifest::decode(&manifest, incarnation).ok()?.end())
}

/// Runs the broker until each partition is published up to its offset in `ends`. With
/// [`EVICT_ALL_FLAGS`], also waits until the published segments are evicted.
pub(crate) fn run_until_published(
    node: &NodeUnderTest,
    flags: &[&str],
    ends: &[(TopicPartition, u64)],
) {
    let broker = node.start(flags).unwrap();
    for &(log, end) in ends {
        until("published", || published_end_offset(node, log), |published| *published == Some(end));
        if flags.contains(&EVICT_ALL_FLAGS) {
            until(
                "evicted",
                || segment_base_offsets(&node.partition_dir(log)),
                |local| *local == [end],
            );
        }
    }
    stop_when_ready(broker);
}
