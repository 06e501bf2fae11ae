//! The test harness: one node's store, with methods that perform each step of replication by hand.
//! A test batch is identified by its *tag*, the byte that fills its payload.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command as Program;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use std::{fs, io, task};

use bytes::Bytes;
use corelog::internal::format::admit;
use corelog::replication::Log;
use corelog::streams::Catalog;
use corelog::{BatchBuilder, Engine, Limits, Message, PartitionId, Poll, TopicConfig};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder};
use tempfile::TempDir;

use crate::entry::{Command, Entry, LeaderId, LogId, PartitionIncarnation, UnstampedBatch};
use crate::net::peers::Peers;
use crate::shared_state::{RunningNode, SharedNodeState};
use crate::store::engine_calls::offset_after_damage;
use crate::store::{Checkpoint, ReadOutcome, Store, open_wal};
use crate::timing::ElectionTimeout;
use crate::{Addresses, Credentials, DIRECTORY, Options, Record};

pub(super) const PARTITION_ID: PartitionId = PartitionId::new(0, 0, 0);
/// Payload lengths. Four `LARGE_PAYLOAD_BYTES` payloads fill a segment.
pub(super) const SMALL_PAYLOAD_BYTES: usize = 100;
pub(super) const LARGE_PAYLOAD_BYTES: usize = 300_000;

#[derive(Default)]
pub(super) struct InMemoryEmbedderState(pub(super) Mutex<Vec<u8>>);

impl Record for InMemoryEmbedderState {
    fn current(&self) -> Vec<u8> {
        self.0.lock().unwrap().clone()
    }

    fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        *self.0.lock().unwrap() = bytes.to_vec();
        Ok(())
    }
}

pub(super) struct TestNode {
    pub(super) store: Store,
    pub(super) embedder_state: Arc<InMemoryEmbedderState>,
    _engines: [Engine; 2],
    dir: TempDir,
}

/// A copy of a node's files at one moment.
pub(super) struct DiskImage(TempDir);

fn temp_dir() -> TempDir {
    // O_DIRECT needs a real file system.
    let parent = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tmp");
    fs::create_dir_all(parent).unwrap();
    tempfile::tempdir_in(parent).unwrap()
}

fn copy_dir(from: &Path, to: &Path) {
    assert!(Program::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

fn options(dir: &Path) -> Options {
    let secret = dir.join("secret");
    fs::write(&secret, [b'x'; 16]).unwrap();
    Options::new(dir, Addresses::default(), Credentials::load(&secret, None).unwrap())
}

/// Returns the command that appends a batch of `count` equal messages.
pub(super) fn send_command(
    partition: PartitionIncarnation,
    payload: &[u8],
    count: usize,
) -> Command {
    let bytes = BatchBuilder::build((0..count).map(|_| Message::new(payload))).unwrap();
    let validation_proof = admit(&bytes).unwrap();
    Command::Send(Box::new(UnstampedBatch { partition, validation_proof, bytes }))
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

impl DiskImage {
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Applies `change` to the first file under `dir` that has a payload filled with `tag`.
    /// `change` gets the payload's position.
    pub(super) fn damage_tagged_payload(
        &self,
        dir: &str,
        tag: u8,
        change: impl FnOnce(&mut Vec<u8>, usize),
    ) {
        let dir = self.path(dir).join("streams/0/topics/0/partitions/0");
        for path in fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.is_file())
        {
            let mut bytes = fs::read(&path).unwrap();
            if let Some(chunk) = bytes.chunks(32).position(|chunk| chunk == [tag; 32]) {
                change(&mut bytes, 32 * chunk);
                return fs::write(path, bytes).unwrap();
            }
        }
        panic!("no payload has the tag {tag}");
    }

    pub(super) fn flip_bit_in_payload(self, dir: &str, tag: u8) -> DiskImage {
        self.damage_tagged_payload(dir, tag, |bytes, at| bytes[at] ^= 0x80);
        self
    }

    /// Opens a node as after a crash, with the cluster's directory from this image and all other
    /// files from `engine`.
    pub(super) async fn try_open_with(&self, engine: &DiskImage) -> io::Result<TestNode> {
        let dir = temp_dir();
        copy_dir(engine.0.path(), dir.path());
        fs::remove_dir_all(dir.path().join(DIRECTORY)).unwrap();
        copy_dir(&self.path(DIRECTORY), &dir.path().join(DIRECTORY));
        TestNode::open(dir).await
    }

    /// Like [`DiskImage::try_open_with`], for a startup that must succeed.
    pub(super) async fn open_with(&self, engine: &DiskImage) -> TestNode {
        self.try_open_with(engine).await.unwrap()
    }

    pub(super) async fn open(&self) -> TestNode {
        self.open_with(self).await
    }

    /// Starts a node, aborts the startup after polling it `steps` times, and returns the resulting
    /// files. Returns `None` if the startup finishes earlier.
    pub(super) async fn interrupt_startup(&self, mut steps: usize) -> Option<DiskImage> {
        let mut dir = temp_dir();
        copy_dir(self.0.path(), dir.path());
        dir.disable_cleanup(true);
        let path = dir.path().to_owned();
        let mut start = Box::pin(TestNode::open(dir));
        let step = |context: &mut task::Context<'_>| {
            let Some(left) = steps.checked_sub(1) else { return task::Poll::Ready(true) };
            steps = left;
            start.as_mut().poll(context).map(|opened| opened.map(|_| false).unwrap())
        };
        let is_interrupted = std::future::poll_fn(step).await;
        drop(start);
        let image = temp_dir();
        fs::rename(path, image.path()).unwrap();
        is_interrupted.then_some(DiskImage(image))
    }
}

impl TestNode {
    pub(super) async fn empty() -> TestNode {
        TestNode::open(temp_dir()).await.unwrap()
    }

    /// Creates a single-node cluster with the topic `shop/orders`. Its first entry has the index 1.
    pub(super) async fn bootstrapped() -> TestNode {
        let node = TestNode::empty().await;
        let catalog = &node.store.catalog;
        let config = TopicConfig {
            segment_bytes: 1 << 20,
            flush_after: Duration::from_secs(60),
            ..TopicConfig::default()
        };
        catalog.create_stream("shop").await.unwrap();
        catalog.create_topic("shop", "orders", config).await.unwrap();
        node.store.bootstrap(Addresses::default()).await.unwrap();
        node.restarted().await
    }

    pub(super) async fn leader_and_follower() -> (TestNode, TestNode) {
        let leader = TestNode::bootstrapped().await;
        let follower = leader.new_follower().await;
        (leader, follower)
    }

    /// Opens a copy of this node's files, as after a crash.
    pub(super) async fn restarted(&self) -> TestNode {
        self.disk_image().open().await
    }

    pub(super) fn log(&self) -> Log {
        self.store.engine_client.log(PARTITION_ID)
    }

    /// Bootstraps a new cluster from a backup of this node.
    pub(super) async fn bootstrapped_from_backup(&self) -> TestNode {
        let dir = temp_dir();
        self.store.engine_client.backup(dir.path()).await.unwrap();
        let node = TestNode::open(dir).await.unwrap();
        node.store.bootstrap(Addresses::default()).await.unwrap();
        node.restarted().await
    }

    /// Creates another node, which has installed this node's checkpoint.
    pub(super) async fn new_follower(&self) -> TestNode {
        let mut node = TestNode::empty().await;
        node.store.save_hard_state(|hard_state| hard_state.cluster = Some(1)).await.unwrap();
        node.install_snapshot_from(self).await;
        node
    }

    async fn open(dir: TempDir) -> io::Result<TestNode> {
        let limits = Limits { registered_bytes: 64 << 10, ..Limits::default() };
        let builder =
            Engine::builder(dir.path()).shards(1).pin(false).huge_pages(false).limits(limits);
        // Disable periodic syncs, so that an image's contents do not depend on how long the test
        // has run.
        let builder = builder.sync_interval(None);
        let engine = builder.state_machine(true).open().unwrap();
        let options = options(dir.path());
        let cluster = dir.path().join(DIRECTORY);
        let record =
            InMemoryEmbedderState(fs::read(dir.path().join("record")).unwrap_or_default().into());
        let wal = open_wal(&cluster, &options)?;
        let record = Arc::new(record);
        let peers = Peers::new(options.credentials, ElectionTimeout::DEFAULT);
        let store =
            Store::open(engine.client(), wal.client(), &cluster, record.clone(), peers, false)
                .await?;
        Ok(TestNode { store, embedder_state: record, _engines: [engine, wal], dir })
    }

    /// Starts openraft on the store, with elections disabled.
    pub(super) async fn start_raft(&self) -> RunningNode {
        let store = self.store.clone();
        let proposals = tokio::sync::mpsc::channel(1).0;
        let shared = Arc::new(SharedNodeState::new(
            options(self.dir.path()),
            store.engine_client.clone(),
            proposals,
        ));
        crate::node::start_raft(shared, store).await.unwrap()
    }

    pub(super) fn disk_image(&self) -> DiskImage {
        let image = temp_dir();
        corelog_testkit::copy_consistent_snapshot(self.dir.path(), image.path());
        fs::write(image.path().join("record"), self.embedder_state.current()).unwrap();
        DiskImage(image)
    }

    pub(super) fn partition(&self) -> PartitionIncarnation {
        PartitionIncarnation::new(
            PARTITION_ID,
            self.store.catalog.incarnation(PARTITION_ID).unwrap(),
        )
    }

    pub(super) fn next_index(&self) -> u64 {
        self.store.state().last_log_id().map_or(0, |last| last.index + 1)
    }

    /// Appends `commands` as the leader of `term`, and waits until they are flushed.
    pub(super) async fn propose(&mut self, term: u64, commands: impl IntoIterator<Item = Command>) {
        let entry = |(index, command)| Entry {
            log_id: log_id(term, index),
            payload: EntryPayload::Normal(command),
        };
        let entries: Vec<_> = (self.next_index()..).zip(commands).map(entry).collect();
        self.store.blocking_append(entries).await.unwrap();
    }

    /// Proposes one batch for each tag and length. Each batch has one message, whose payload is
    /// filled with the tag byte.
    pub(super) async fn propose_batches(&mut self, term: u64, batches: &[(u8, usize)]) {
        let partition = self.partition();
        let send = |&(tag, len): &(u8, usize)| send_command(partition, &vec![tag; len], 1);
        self.propose(term, batches.iter().map(send)).await;
    }

    /// Commits the start offset `start`, and waits until the segments below it are deleted.
    pub(super) async fn trim(&mut self, term: u64, start: u64) {
        self.propose(term, [Command::Trim(self.partition(), start)]).await;
        self.apply_all_entries().await;
        self.store.engine_client.trim_to(PARTITION_ID, start).await.unwrap();
    }

    /// Returns the tag (the byte that fills the payload) of the message at each visible offset, or
    /// 0 where the message is damaged or missing.
    pub(super) async fn payload_tags_by_offset(&self) -> Vec<u8> {
        let mut tags = Vec::new();
        for offset in 0..self.log().bounds().await.unwrap().visible {
            let poll = Poll::offset(offset).max_messages(1);
            tags.push(match self.store.engine_client.poll(PARTITION_ID, poll).await {
                Ok(records) => records.iter().next().unwrap().unwrap().payload()[0],
                Err(error) => offset_after_damage(&error).map(|_| 0).unwrap(),
            });
        }
        tags
    }

    /// Proposes and applies a change of the catalog.
    pub(super) async fn change_catalog<T>(
        &mut self,
        term: u64,
        change: impl FnOnce(&Catalog) -> T,
    ) {
        let (proposer, proposals) = mpsc::channel();
        let _response = change(&self.store.catalog.proposing(move |it| proposer.send(it).unwrap()));
        let rows = Bytes::copy_from_slice(proposals.recv().unwrap().plan().unwrap().rows());
        self.propose(term, [Command::Catalog(rows)]).await;
        self.apply_all_entries().await;
    }

    /// Replicates the entries at `indexes` from `leader`, which has to read their batches from
    /// disk.
    pub(super) async fn replicate_from(&mut self, leader: &TestNode, mut indexes: Range<u64>) {
        leader.store.evict_cached_batches(u64::MAX);
        while !indexes.is_empty() {
            let entries = leader
                .store
                .clone()
                .limited_get_log_entries(indexes.start, indexes.end)
                .await
                .unwrap();
            assert!(!entries.is_empty());
            indexes.start += entries.len() as u64;
            self.store.blocking_append(entries).await.unwrap();
        }
    }

    pub(super) async fn apply_all_entries(&mut self) {
        self.apply_below(u64::MAX).await;
    }

    pub(super) async fn apply_and_checkpoint(&mut self) {
        self.apply_all_entries().await;
        self.checkpoint_and_purge_log().await;
    }

    pub(super) async fn apply_and_read_tags(&mut self) -> Vec<u8> {
        self.apply_all_entries().await;
        self.payload_tags_by_offset().await
    }

    pub(super) async fn apply_and_read_visible_tags(&mut self) -> Vec<u8> {
        self.apply_all_entries().await;
        self.visible_payload_tags().await
    }

    pub(super) async fn apply_below(&mut self, end: u64) {
        let first = self.store.state().next_to_apply();
        let entries = self.store.try_get_log_entries(first..end).await.unwrap();
        self.store
            .apply(futures_util::stream::iter(entries.into_iter().map(|it| Ok((it, None)))))
            .await
            .unwrap();
    }

    pub(super) async fn checkpoint_and_purge_log(&mut self) {
        let snapshot = self.store.get_snapshot_builder().await.build_snapshot().await.unwrap();
        self.store.purge(snapshot.meta.last_log_id.unwrap()).await.unwrap();
    }

    /// Stages up to `max_batches` batches of the checkpoint of `leader`. Returns the checkpoint and
    /// the number of batches sent.
    pub(super) async fn stage_snapshot_and_count_batches(
        &self,
        leader: &TestNode,
        max_batches: usize,
    ) -> (Arc<Checkpoint>, usize) {
        let snapshot = leader.store.state().checkpoint.clone().unwrap();
        let mut sent = 0;
        let wanted = self.store.begin_staging(&snapshot).await.unwrap();
        for ((partition, end, _), mut next) in snapshot.partitions.iter().zip(wanted) {
            while next < end.offset && sent < max_batches {
                next = match leader
                    .store
                    .read_committed_from_any_node(*partition, next, 1)
                    .await
                    .unwrap()
                {
                    ReadOutcome::Batches(batches) => {
                        self.store
                            .stage_batches(*partition, vec![batches[0].1.clone()])
                            .await
                            .unwrap();
                        sent += 1;
                        batches[0].0.end_offset().unwrap()
                    }
                    ReadOutcome::DeletedBelow(start) => {
                        self.store.record_sender_start_offset(*partition, start);
                        start
                    }
                    ReadOutcome::MissingUpTo(resume) => resume,
                };
            }
        }
        (snapshot, sent)
    }

    /// Transfers and installs the checkpoint of `leader`. Returns the number of batches sent.
    pub(super) async fn install_snapshot_from(&mut self, leader: &TestNode) -> usize {
        let (snapshot, sent) = self.stage_snapshot_and_count_batches(leader, usize::MAX).await;
        self.store.finish_staging(&snapshot).await.unwrap();
        self.store.install_snapshot(&snapshot.meta, Arc::clone(&snapshot)).await.unwrap();
        self.store.purge(snapshot.meta.last_log_id.unwrap()).await.unwrap();
        sent
    }

    /// Returns the tag (the byte that fills the payload) of each message that is visible to
    /// consumers.
    pub(super) async fn visible_payload_tags(&self) -> Vec<u8> {
        let records = self
            .store
            .engine_client
            .poll(PARTITION_ID, Poll::first().max_bytes(usize::MAX))
            .await
            .unwrap();
        assert_eq!(records.lag(), 0);
        records.iter().map(|record| record.unwrap().payload()[0]).collect()
    }

    /// Returns the partition's batches, including those that are not visible yet.
    pub(super) async fn stored_batches(&self) -> Vec<Vec<u8>> {
        let records = self.log().read_batches(Poll::first().max_bytes(usize::MAX)).await.unwrap();
        records.batches().map(|batch| batch.unwrap().bytes().to_vec()).collect()
    }
}
