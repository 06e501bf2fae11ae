//! Builds the baseline that each case copies and damages: a small healthy node, and snapshots of
//! its earlier states.
//!
//! The partition to be damaged has five segments of three messages: two evicted, two published and
//! still local, and the active one. With the journal, the broker is killed while its last message
//! is only in the journal.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteCatalog, RemoteManifest};
use corelog_format::{JOURNAL_RING_AT, JournalHead, scan_journal};
use corelog_testkit::wait::until;

use super::ledger::Ledger;
use super::node::{Broker, EVICT, JOURNAL, Node, SEAL};
use super::requests::{Log, TOPICS_PER_STREAM};
use super::snapshot::{Snapshot, segments};
use crate::client::Client;

/// The partition whose files are damaged.
pub(crate) const SUBJECT: Log = (0, 0);
/// A partition whose topic each trial deletes. The removal of its objects from the bucket shows
/// that the `--tier-delete-after` delay has passed.
pub(crate) const SPARE: Log = (1, 0);
/// A partition whose topic is newer than the first snapshot.
const LATE: Log = (2, 0);
/// Enough partitions for a shard to use its journal.
const JOURNAL_PARTITIONS: u32 = 10;

/// The consumer offset that `TARGET_PARTITION` has in the first snapshot.
pub(crate) const OLD_OFFSET: u64 = 1;
pub(crate) const OFFSET: u64 = 4;

#[derive(Default)]
pub(crate) struct Specimen {
    pub(crate) files: Snapshot,
    /// Snapshots of earlier states, oldest first.
    pub(crate) history: Vec<Snapshot>,
    pub(crate) ledger: Ledger,
    /// Root's token, which logs in without the cost of a password hash.
    pub(crate) root_token: String,
    /// The token of a user who was created after the first snapshot.
    pub(crate) user_token: String,
}

impl Specimen {
    pub(crate) fn build(node: &Node) -> Specimen {
        let has_journal = node.flags.contains(&JOURNAL);
        let late_partitions = if has_journal { JOURNAL_PARTITIONS } else { 1 };
        let mut it = Specimen::default();

        let broker = Node { sets_password: true, ..node.clone() }.start(&[]).unwrap();
        let mut client = broker.root().unwrap();
        it.root_token = client.create_token();
        client.create_stream();
        client.create_topic("subject", 1);
        client.create_topic("spare", 1);
        it.append(&mut client, &[SUBJECT, SUBJECT, SUBJECT, SPARE]);
        client.store_offset(SUBJECT, OLD_OFFSET);
        stop(broker);
        publish(node, &[SEAL, EVICT], &[(SUBJECT, 3), (SPARE, 1)]);

        let (broker, mut client) = it.begin_segment(node);
        it.user_token = broker.root().unwrap().create_user("alice");
        client.create_topic("late", late_partitions);
        it.append(&mut client, &[SUBJECT, LATE]);
        client.store_offset(SUBJECT, OFFSET);
        stop(broker);
        publish(node, &[SEAL, EVICT], &[(SUBJECT, 6), (LATE, 1)]);

        for end in [9, 12] {
            let (broker, mut client) = it.begin_segment(node);
            it.append(&mut client, &[SUBJECT]);
            stop(broker);
            publish(node, &[SEAL], &[(SUBJECT, end)]);
        }

        let (broker, mut client) = it.begin_segment(node);
        if has_journal {
            broker.process.http().await_value("corelog_journal_active", 1.0);
        }
        let late: Vec<Log> = (0..late_partitions).map(|partition| (LATE.0, partition)).collect();
        // Poll first to create the directories, which would otherwise slow the sends down.
        late.iter().for_each(|log| assert!(client.poll(*log, 0).is_ok()));
        // A shard uses its journal once enough partitions are written within the same wall-clock
        // second, and keeps using it until the end of the next second. So repeat the sends until
        // they all fall within one second.
        let second = || UNIX_EPOCH.elapsed().unwrap().as_secs();
        let send = || {
            let began = second();
            it.append(&mut client, &late);
            second() - began
        };
        until("sent within one second of the clock", send, |passed| !has_journal || *passed == 0);
        it.append(&mut client, &[SUBJECT]);
        if has_journal {
            // Wait until the journal's head records all records as synced. Recovery would treat
            // damage to a later record as a torn write and not as corruption.
            until("no record beyond the head", || uncovered_records(node), |count| *count == 0);
            drop(broker);
        } else {
            stop(broker);
        }

        it.files = Snapshot::take(&node.root);
        assert_eq!(it.ledger.messages_in(&it.files), it.ledger.all());
        let local = it.ledger.messages_in(&it.files.subtree("data/streams/0/topics/0"));
        let local_end = if has_journal { 14 } else { 15 };
        assert_eq!(local, (6..local_end).map(|offset| (SUBJECT, offset)).collect());
        it
    }

    /// The directory of a partition's objects, relative to the node.
    pub(crate) fn bucket_prefix(&self, log: Log) -> PathBuf {
        let catalog = &self.files.0[Path::new("bucket/catalog")].bytes;
        let key = corelog_format::tier::manifest_key(incarnations(catalog)[&log]);
        Path::new("bucket").join(key).parent().unwrap().to_owned()
    }

    /// Maps the old ids of partitions to their new ones. If the bucket's catalog is damaged, `tier
    /// take-over` and `tier restore` may put partitions into a newly created stream.
    pub(crate) fn moved_logs(&self, node: &Node) -> BTreeMap<Log, Log> {
        let before = incarnations(&self.files.0[Path::new("bucket/catalog")].bytes);
        let now = incarnations(&fs::read(node.bucket().join("catalog")).unwrap());
        let moved = now.range((TOPICS_PER_STREAM, 0)..).filter_map(|(to, incarnation)| {
            Some((*before.iter().find(|(_, it)| *it == incarnation)?.0, *to))
        });
        moved.collect()
    }

    /// Appends two messages to `TARGET_PARTITION`, with a snapshot and a restart between them.
    fn begin_segment(&mut self, node: &Node) -> (Broker, Client) {
        stop(self.start_and_append(node).0);
        self.history.push(Snapshot::take(&node.root));
        self.start_and_append(node)
    }

    fn start_and_append(&mut self, node: &Node) -> (Broker, Client) {
        let broker = node.start(&[]).unwrap();
        broker.await_ready();
        let mut client = broker.log_in(&[&self.root_token]).unwrap();
        self.append(&mut client, &[SUBJECT]);
        (broker, client)
    }

    fn append(&mut self, client: &mut Client, logs: &[Log]) {
        for log in logs {
            self.ledger.append(client, *log).unwrap();
        }
    }
}

fn stop(broker: Broker) {
    broker.await_ready();
    broker.stop().unwrap();
}

/// The number of journal records beyond the position that the head records as synced.
fn uncovered_records(node: &Node) -> usize {
    let file = fs::read(node.data.join("journal/0.journal")).unwrap();
    let (slots, ring) = file.split_at(JOURNAL_RING_AT as usize);
    let (first, second) = slots.split_at(slots.len() / 2);
    let (head, _) = JournalHead::pick(first, second).unwrap().unwrap();
    let records = scan_journal(&head, ring, &[]).records;
    records.iter().filter(|record| record.position >= head.synced).count()
}

fn incarnations(catalog: &[u8]) -> BTreeMap<Log, u64> {
    let partitions = RemoteCatalog::decode(catalog).unwrap_or_default().partitions.into_iter();
    partitions
        .map(|it| ((it.stream * TOPICS_PER_STREAM + it.topic, it.partition), it.incarnation))
        .collect()
}

/// The offset up to which the node has published a log.
pub(crate) fn published_end(node: &Node, log: Log) -> Option<u64> {
    let incarnation = *incarnations(&fs::read(node.bucket().join("catalog")).ok()?).get(&log)?;
    let manifest = fs::read(node.partition(log).join(MANIFEST_COPY_FILE)).ok()?;
    Some(RemoteManifest::decode(&manifest, incarnation).ok()?.end())
}

/// Runs the broker until each partition is published up to its offset in `ends`. With
/// [`EVICT_ALL_FLAGS`], also waits until the published segments are evicted.
pub(crate) fn publish(node: &Node, flags: &[&str], ends: &[(Log, u64)]) {
    let broker = node.start(flags).unwrap();
    for &(log, end) in ends {
        until("published", || published_end(node, log), |published| *published == Some(end));
        if flags.contains(&EVICT) {
            until("evicted", || segments(&node.partition(log)), |local| *local == [end]);
        }
    }
    stop(broker);
}
