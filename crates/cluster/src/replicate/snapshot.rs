//! Transfers a snapshot: the checkpoint, then the batches that the receiver lacks, a few MiB at a time.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use corelog::format::{BATCH_BYTES_MAX, BatchHeader};
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use serde::{Deserialize, Serialize};

use crate::codec::Coded;
use crate::entry::{Level, Life, Types, Vote};
use crate::events;
use crate::net::frame::Connection;
use crate::net::unexpected;
use crate::shared::Running;
use crate::store::{Checkpoint, Fetched, Store};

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
    /// The committed start, where the receiver wants offsets below it.
    Start(Life, u64),
    /// No reachable node has a sound copy of these offsets.
    Gap(Life, Range<u64>),
}

/// The offset from which each life is wanted, or the vote of a later leader.
///
/// A full node of an older release appends a request to leave out batches, which is ignored.
pub(crate) type Wanted = Result<Vec<u64>, Coded<Vote>>;

pub(crate) async fn send(
    Connection { mut reader, mut writer }: Connection,
    store: &Store,
    vote: Vote,
    snapshot: &Checkpoint,
    level: Level,
) -> io::Result<SnapshotResponse<Types>> {
    writer.send(&(Coded(vote), snapshot), &[], PATIENCE).await?;
    if level >= Level::Two {
        writer.send(&snapshot.starts, &[], PATIENCE).await?;
    }
    let wanted: Wanted = reader.receive(PATIENCE).await?;
    let wanted = match wanted {
        Ok(wanted) if wanted.len() == snapshot.lives.len() => wanted,
        Ok(_) => return Err(unexpected()),
        Err(Coded(later)) => return Ok(SnapshotResponse::new(later)),
    };
    for ((life, end, _), mut next) in snapshot.lives.iter().zip(wanted) {
        let end = end.offset;
        while next < end {
            next = match store.read_committed(*life, next, CHUNK_BYTES).await? {
                Fetched::Batches(mut batches) => {
                    batches.retain(|(header, _)| header.base_offset < end);
                    let bodies: Vec<&[u8]> = batches.iter().map(|(_, body)| &body[..]).collect();
                    let lens = bodies.iter().map(|body| body.len() as u32).collect();
                    writer.send(&Sent::Batches(*life, lens), &bodies, PATIENCE).await?;
                    batches
                        .last()
                        .and_then(|(header, _)| header.end_offset())
                        .ok_or_else(unexpected)?
                }
                Fetched::Deleted(start) if level == Level::One => start,
                Fetched::Missing(_) if level == Level::One => {
                    return Err(io::Error::other(format!(
                        "no node has a sound copy of {} at offset {next}; run `corelog-broker cluster upgrade` to copy the rest",
                        life.id()
                    )));
                }
                Fetched::Deleted(start) => {
                    writer.send(&Sent::Start(*life, start.min(end)), &[], PATIENCE).await?;
                    start
                }
                Fetched::Missing(resume) => {
                    writer.send(&Sent::Gap(*life, next..resume.min(end)), &[], PATIENCE).await?;
                    resume.max(next + 1)
                }
            };
        }
    }
    writer.send(&Sent::End, &[], PATIENCE).await?;
    reader.receive(PATIENCE).await.map(|Coded(vote)| SnapshotResponse::new(vote))
}

/// At `level` 1 the sender states no starts, and has deleted whatever it leaves out.
pub(crate) async fn receive(
    Connection { mut reader, mut writer }: Connection,
    node: &Running,
    level: Level,
) -> io::Result<()> {
    let Running { raft, store, .. } = node;
    let (Coded(vote), mut snapshot): (Coded<Vote>, Checkpoint) = reader.receive(PATIENCE).await?;
    if level >= Level::Two {
        snapshot.starts = reader.receive(PATIENCE).await?;
    }
    // From here on, no earlier leader can append entries that contradict what is staged.
    let greeting =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    if let Err(AppendError::HigherVote(later)) =
        raft.append_entries(greeting).await.map_err(io::Error::other)?
    {
        return writer.send(&Wanted::Err(Coded(later)), &[], PATIENCE).await;
    }
    node.shared.events.snapshot_started(snapshot.lives.len());
    let (wanted, space) = (store.begin_staging(&snapshot).await?, &node.shared.space);
    writer.send(&Wanted::Ok(wanted), &[], PATIENCE).await?;
    let mut bytes = 0;
    let infer_start = |life: Life, next: u64| {
        if level == Level::One && next > store.with_track(life, |track| track.committed) {
            store.stage_start(life, next);
        }
    };
    loop {
        let (life, lens) = match reader.receive(PATIENCE).await? {
            Sent::Batches(life, lens) => (life, lens),
            Sent::Start(life, start) => {
                store.stage_start(life, start);
                continue;
            }
            Sent::Gap(life, offsets) => {
                events::snapshot_gap(life.id(), offsets);
                continue;
            }
            Sent::End => break,
        };
        let chunk: u64 = lens.iter().map(|len| u64::from(*len)).sum();
        if chunk > BATCH_BYTES_MAX + CHUNK_BYTES as u64 {
            return Err(unexpected());
        }
        let mut batches = Vec::with_capacity(lens.len());
        for len in lens {
            batches.push(reader.batch(len).await?);
        }
        let first = batches.first().and_then(|batch| BatchHeader::parse(batch).ok());
        let first = first.ok_or_else(unexpected)?.base_offset;
        let mut needed = chunk;
        if space.capacity().is_exhausted() {
            store.stage_deletions(&snapshot).await?;
            needed = store.bytes_to_stage(life, &batches).await?;
        }
        space.receive(needed).await?;
        infer_start(life, first);
        store.stage(life, batches).await?;
        if (bytes + chunk) / SETTLE_BYTES > bytes / SETTLE_BYTES {
            store.settle_staged().await?;
        }
        bytes += chunk;
    }
    snapshot.lives.iter().for_each(|(life, end, _)| infer_start(*life, end.offset));
    store.finish_staging(&snapshot).await?;
    let response = raft.install_full_snapshot(vote, Arc::new(snapshot).into_snapshot()).await;
    let response = response.map_err(io::Error::other)?;
    node.shared.events.snapshot_received(bytes);
    writer.send(&Coded(response.vote), &[], PATIENCE).await
}
