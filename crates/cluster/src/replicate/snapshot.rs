//! Transfers a snapshot: the checkpoint, then the batches that the receiver lacks, a few MiB at a time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use corelog::format::BATCH_BYTES_MAX;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse};
use serde::{Deserialize, Serialize};

use crate::entry::{Life, Types, Vote};
use crate::net::frame::Connection;
use crate::net::unexpected;
use crate::shared::Running;
use crate::store::{Checkpoint, Store};

/// Each side may have to wait for its disk or its object store.
const PATIENCE: Duration = Duration::from_secs(20);
const CHUNK_BYTES: usize = 4 << 20;
/// A receiver that restarts loses at most this much progress.
const SETTLE_BYTES: u64 = 256 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) enum Sent {
    /// The batches of these lengths follow.
    Batches(Life, Vec<u32>),
    End,
}

/// The offset from which each life is wanted, or the vote of a later leader.
pub(crate) type Wanted = Result<Vec<u64>, Vote>;

pub(crate) async fn send(
    Connection { mut reader, mut writer }: Connection,
    store: &Store,
    vote: Vote,
    snapshot: &Checkpoint,
) -> io::Result<SnapshotResponse<Types>> {
    writer.send(&(vote, snapshot), &[], PATIENCE).await?;
    let wanted = match reader.receive::<Wanted>(PATIENCE).await? {
        Ok(wanted) if wanted.len() == snapshot.lives.len() => wanted,
        Ok(_) => return Err(unexpected()),
        Err(later) => return Ok(SnapshotResponse::new(later)),
    };
    for ((life, end, _), mut next) in snapshot.lives.iter().zip(wanted) {
        while next < end.offset
            && let Some(records) = store.read(*life, next, CHUNK_BYTES).await?
        {
            // A copy, because a slow receiver must not hold the engine's buffers.
            let copy = records.to_owned();
            drop(records);
            let mut batches =
                copy.batches().collect::<Result<Vec<_>, _>>().map_err(io::Error::other)?;
            batches.retain(|batch| batch.header().base_offset < end.offset);
            if batches.is_empty() {
                // Retention has deleted the rest.
                break;
            }
            let bodies: Vec<&[u8]> = batches.iter().map(|batch| batch.bytes()).collect();
            let lens = bodies.iter().map(|body| body.len() as u32).collect();
            writer.send(&Sent::Batches(*life, lens), &bodies, PATIENCE).await?;
            next = copy.next_offset();
        }
    }
    writer.send(&Sent::End, &[], PATIENCE).await?;
    reader.receive(PATIENCE).await
}

pub(crate) async fn receive(
    Connection { mut reader, mut writer }: Connection,
    node: &Running,
) -> io::Result<()> {
    let Running { raft, store, .. } = node;
    let (vote, snapshot): (Vote, Checkpoint) = reader.receive(PATIENCE).await?;
    // From here on, no earlier leader can append entries that contradict what is staged.
    let greeting =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    if let AppendEntriesResponse::HigherVote(later) =
        raft.append_entries(greeting).await.map_err(io::Error::other)?
    {
        return writer.send(&Wanted::Err(later), &[], PATIENCE).await;
    }
    node.shared.events.snapshot_started(snapshot.lives.len());
    writer.send(&Wanted::Ok(store.begin_staging(&snapshot).await?), &[], PATIENCE).await?;
    let mut bytes = 0;
    while let Sent::Batches(life, lens) = reader.receive(PATIENCE).await? {
        let chunk: u64 = lens.iter().map(|len| u64::from(*len)).sum();
        if chunk > BATCH_BYTES_MAX + CHUNK_BYTES as u64 {
            return Err(unexpected());
        }
        let mut batches = Vec::with_capacity(lens.len());
        for len in lens {
            batches.push(reader.batch(len).await?);
        }
        store.stage(life, batches).await?;
        if (bytes + chunk) / SETTLE_BYTES > bytes / SETTLE_BYTES {
            store.settle_staged().await?;
        }
        bytes += chunk;
    }
    store.finish_staging(&snapshot).await?;
    let response = raft.install_full_snapshot(vote, Arc::new(snapshot).into_snapshot()).await;
    let response = response.map_err(io::Error::other)?;
    node.shared.events.snapshot_received(bytes);
    writer.send(&response, &[], PATIENCE).await
}
