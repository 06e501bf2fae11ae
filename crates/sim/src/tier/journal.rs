//! A node's journal: replayed and replaced at each start, as the engine does.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corelog_format::{JOURNAL_BYTES_MIN, JOURNAL_RING_AT, journal_file_name};
use corelog_io::sim::Event;
use corelog_io::{Clock, Disk, IoOp};
use corelog_shard::Shards;
use corelog_storage::JournalConfig;

use super::ledger::Ledger;
use super::world::World;

fn path(ledger: &Ledger) -> PathBuf {
    Path::new("/").join(journal_file_name(ledger.number as u32))
}

/// Gives the shard the batches of the last run's journal.
pub(super) async fn restore(ledger: &Ledger, shards: &Shards) -> Result<(), Box<dyn Error>> {
    if !ledger.has_journal.get() {
        return Ok(shards.restore_journal(0, Vec::new()).await?);
    }
    let read = shards.read_journal(0, path(ledger)).await?;
    if read.is_absent || read.loss.is_some() || read.damaged_batches > 0 {
        return Err("the journal is damaged".into());
    }
    Ok(shards.restore_journal(0, read.replays.into_iter().collect()).await?)
}

/// Waits until those batches are in the segments, and starts a new journal.
pub(super) async fn replace(
    world: &World,
    ledger: &Ledger,
    shards: &Shards,
) -> Result<(), Box<dyn Error>> {
    let (disk, clock, path) = (world.sim.disk(), world.sim.clock(), path(ledger));
    while shards.totals(0).await?.journal.is_some_and(|stats| stats.replays > 0) {
        clock.sleep(Duration::from_millis(20)).await;
    }
    ledger.has_journal.set(false);
    if disk.exists(&path) {
        disk.remove(&path).await?;
    }
    let mut config = JournalConfig::new(path, JOURNAL_BYTES_MIN, world.sim.steps());
    config.direct_partitions = 0;
    shards.create_journal(0, config).await?;
    ledger.has_journal.set(true);
    Ok(shards.start_journal(0).await?)
}

/// Where a node's journaled batches are, according to its disk operations.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Backlog {
    #[default]
    Empty,
    Journaled,
    /// Written to the segment, which is not synced yet.
    Draining,
}

impl Backlog {
    pub(super) fn after(self, ledger: &Ledger, event: &Event) -> Backlog {
        let is_log = ledger.segment_at(&event.path).is_some();
        let is_ring = || event.at >= Some(JOURNAL_RING_AT) && event.path == path(ledger);
        match (self, event.op) {
            (Backlog::Empty, IoOp::Write) if is_ring() => Backlog::Journaled,
            (Backlog::Journaled, IoOp::Write) if is_log => Backlog::Draining,
            (Backlog::Draining, IoOp::Sync) if is_log => Backlog::Empty,
            _ => self,
        }
    }
}
