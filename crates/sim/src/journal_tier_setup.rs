//! Starts a single shard with its journal and its tiering, as the engine does.

use std::cell::Cell;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_format::tier::{Owner, RemoteCatalog, RemotePartition};
use corelog_format::{FileKind, JOURNAL_BYTES_MIN, JOURNAL_RING_AT, parse_file_name};
use corelog_io::sim::{Event, Sim, SimPlatform};
use corelog_io::{Clock, Disk, IoOp, Platform, Spawn};
use corelog_shard::{Client, ClientLimits, CopyOut, PartitionId, Shard, ShardLimits, Shards};
use corelog_storage::{Bucket, JournalConfig, Location, SharedLimits, TierError};

pub(crate) const PARTITION_ID: PartitionId = PartitionId::new(0, 0, 0);

pub(crate) fn location(dir: &str, incarnation: u64) -> Location {
    Location { root: "/".into(), dir: dir.into(), partition_id: 0, incarnation }
}

/// Returns the first offset of the segment at `path`, if that is one in `dir`.
pub(crate) fn segment_offset_in(dir: &str, path: &Path) -> Option<u64> {
    let (segment, kind) = parse_file_name(path.strip_prefix(dir).ok()?.to_str()?)?;
    (kind == FileKind::Log).then_some(segment)
}

/// Starts one shard, after `configure` has seen it.
pub(crate) fn start_shard(
    sim: &Sim,
    limits: SharedLimits,
    configure: impl FnOnce(&Shard<SimPlatform, CopyOut>),
) -> (Shards, Client) {
    let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
    let endpoint = endpoints.into_iter().next().expect("one shard has one endpoint");
    let shard = Shard::new(endpoint, sim.platform().clone(), CopyOut, limits);
    configure(&shard);
    sim.platform().spawn().spawn(shard.run());
    let client = shards.client(&ClientLimits::default());
    (shards, client)
}

/// Claims the bucket for one partition in the background. `store_owner` persists the owner record.
pub(crate) fn claim_bucket(
    sim: &Sim,
    mut bucket: Bucket,
    incarnation: u64,
    store_owner: impl Fn(Owner) + 'static,
) {
    let clock = sim.platform().clock().clone();
    sim.platform().spawn().spawn(async move {
        let partition = RemotePartition { stream: 0, topic: 0, partition: 0, incarnation };
        let catalog = RemoteCatalog { partitions: vec![partition], ..RemoteCatalog::default() };
        let remember = |owner: &Owner| {
            store_owner(*owner);
            Ok(())
        };
        while let Err(TierError::Store(_)) =
            bucket.publish(catalog.clone(), |_| false, remember).await
        {
            clock.sleep(Duration::from_millis(20)).await;
        }
    });
}

/// Reads the previous process's journal and passes its batches to the shard for replay.
pub(crate) async fn load_journal_for_replay(
    path: PathBuf,
    exists: &Cell<bool>,
    shards: &Shards,
) -> Result<(), Box<dyn Error>> {
    if !exists.get() {
        return Ok(shards.restore_journal(0, Vec::new()).await?);
    }
    let read = shards.read_journal(0, path).await?;
    if read.is_absent || read.loss.is_some() || read.damaged_batches > 0 {
        return Err("the journal is damaged".into());
    }
    Ok(shards.restore_journal(0, read.replays.into_iter().collect()).await?)
}

/// Waits until the replayed batches are in the segments, then starts a new journal.
pub(crate) async fn replace_journal(
    sim: &Sim,
    path: PathBuf,
    exists: &Cell<bool>,
    shards: &Shards,
) -> Result<(), Box<dyn Error>> {
    let disk = sim.disk();
    let clock = sim.clock();
    while shards.totals(0).await?.journal.is_some_and(|stats| stats.replays > 0) {
        clock.sleep(Duration::from_millis(20)).await;
    }
    exists.set(false);
    if disk.exists(&path) {
        disk.remove(&path).await?;
    }
    let mut config = JournalConfig::new(path, JOURNAL_BYTES_MIN, sim.steps());
    config.direct_partitions = 0;
    shards.create_journal(0, config).await?;
    exists.set(true);
    Ok(shards.start_journal(0).await?)
}

/// Where a node's journaled batches are stored, as inferred from its disk operations.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum BacklogState {
    #[default]
    Empty,
    Journaled,
    /// Written to the segment, which is not synced yet.
    Draining,
}

impl BacklogState {
    pub(crate) fn after_disk_event(
        self,
        event: &Event,
        journal: &Path,
        is_log: bool,
    ) -> BacklogState {
        let is_ring = || event.at >= Some(JOURNAL_RING_AT) && event.path == journal;
        match (self, event.op) {
            (BacklogState::Empty, IoOp::Write) if is_ring() => BacklogState::Journaled,
            (BacklogState::Journaled, IoOp::Write) if is_log => BacklogState::Draining,
            (BacklogState::Draining, IoOp::Sync) if is_log => BacklogState::Empty,
            _ => self,
        }
    }
}
