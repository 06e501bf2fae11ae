//! Transfers a snapshot: the checkpoint, then the batches that the receiver lacks, a few MiB at a time.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use corelog::internal::format::{BATCH_BYTES_MAX, BatchHeader};
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use serde::{Deserialize, Serialize};

use crate::codec::ViaCodec;
use crate::entry::{FeatureLevel, PartitionIncarnation, Types, Vote};
use crate::events;
use crate::net::frame::Connection;
use crate::net::unexpected_message;
use crate::shared_state::RunningNode;
use crate::store::{Checkpoint, ReadOutcome, Store};

/// The timeout is long because each side may have to wait for its disk or its object store.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(20);
const CHUNK_BYTES: usize = 4 << 20;
/// The receiver syncs after this many bytes, so a restart loses at most this much progress.
const SYNC_INTERVAL_BYTES: u64 = 256 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) enum SnapshotMessage {
    /// Batches with these lengths follow the message.
    Batches(PartitionIncarnation, Vec<u32>),
    End,
    /// The partition's committed start offset. It is sent if the receiver has requested offsets
    /// below it.
    Start(PartitionIncarnation, u64),
    /// No reachable node has an intact copy of these offsets.
    Gap(PartitionIncarnation, Range<u64>),
}

/// The receiver's response to a checkpoint: the offset from which it needs each partition, or the
/// vote of a later leader.
pub(crate) type ResumeOffsets = Result<Vec<u64>, ViaCodec<Vote>>;

pub(crate) async fn send(
    Connection { mut reader, mut writer }: Connection,
    store: &Store,
    vote: Vote,
    snapshot: &Checkpoint,
    level: FeatureLevel,
) -> io::Result<SnapshotResponse<Types>> {
    writer.send(&(ViaCodec(vote), snapshot), &[], TRANSFER_TIMEOUT).await?;
    if level >= FeatureLevel::Two {
        writer.send(&snapshot.starts, &[], TRANSFER_TIMEOUT).await?;
    }
    if level >= FeatureLevel::Three {
        writer.send(&snapshot.has_level_three, &[], TRANSFER_TIMEOUT).await?;
    }
    let resume_offsets: ResumeOffsets = reader.receive(TRANSFER_TIMEOUT).await?;
    let resume_offsets = match resume_offsets {
        Ok(resume_offsets) if resume_offsets.len() == snapshot.partitions.len() => resume_offsets,
        Ok(_) => return Err(unexpected_message()),
        Err(ViaCodec(later)) => return Ok(SnapshotResponse::new(later)),
    };
    for ((partition, end, _), mut next) in snapshot.partitions.iter().zip(resume_offsets) {
        let end = end.offset;
        while next < end {
            next = match store.read_committed_from_any_node(*partition, next, CHUNK_BYTES).await? {
                ReadOutcome::Batches(mut batches) => {
                    batches.retain(|(header, _)| header.base_offset < end);
                    let bodies: Vec<&[u8]> = batches.iter().map(|(_, body)| &body[..]).collect();
                    let lens = bodies.iter().map(|body| body.len() as u32).collect();
                    writer
                        .send(
                            &SnapshotMessage::Batches(*partition, lens),
                            &bodies,
                            TRANSFER_TIMEOUT,
                        )
                        .await?;
                    batches
                        .last()
                        .and_then(|(header, _)| header.end_offset())
                        .ok_or_else(unexpected_message)?
                }
                ReadOutcome::DeletedBelow(start) if level == FeatureLevel::One => start,
                ReadOutcome::MissingUpTo(_) if level == FeatureLevel::One => {
                    return Err(io::Error::other(format!(
                        "no node has a sound copy of {} at offset {next}; run `corelog-broker cluster upgrade` to copy the rest",
                        partition.id()
                    )));
                }
                ReadOutcome::DeletedBelow(start) => {
                    writer
                        .send(
                            &SnapshotMessage::Start(*partition, start.min(end)),
                            &[],
                            TRANSFER_TIMEOUT,
                        )
                        .await?;
                    start
                }
                ReadOutcome::MissingUpTo(resume) => {
                    writer
                        .send(
                            &SnapshotMessage::Gap(*partition, next..resume.min(end)),
                            &[],
                            TRANSFER_TIMEOUT,
                        )
                        .await?;
                    resume.max(next + 1)
                }
            };
        }
    }
    writer.send(&SnapshotMessage::End, &[], TRANSFER_TIMEOUT).await?;
    reader.receive(TRANSFER_TIMEOUT).await.map(|ViaCodec(vote)| SnapshotResponse::new(vote))
}

/// Receives and installs a snapshot. At feature level 1 the sender transmits no start offsets, and
/// any batch that it omits has been deleted.
pub(crate) async fn receive(
    Connection { mut reader, mut writer }: Connection,
    node: &RunningNode,
    level: FeatureLevel,
) -> io::Result<()> {
    let RunningNode { raft, store, .. } = node;
    let (ViaCodec(vote), mut snapshot): (ViaCodec<Vote>, Checkpoint) =
        reader.receive(TRANSFER_TIMEOUT).await?;
    if level >= FeatureLevel::Two {
        snapshot.starts = reader.receive(TRANSFER_TIMEOUT).await?;
    }
    if level >= FeatureLevel::Three {
        snapshot.has_level_three = reader.receive(TRANSFER_TIMEOUT).await?;
    }
    // Pass an empty append with the sender's vote to the local openraft, so that it recognises the
    // sender as leader. After that, no earlier leader can append entries that conflict with the
    // snapshot's batches, which are written to the partitions as they arrive.
    let empty_append =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    if let Err(AppendError::HigherVote(later)) =
        raft.append_entries(empty_append).await.map_err(io::Error::other)?
    {
        return writer.send(&ResumeOffsets::Err(ViaCodec(later)), &[], TRANSFER_TIMEOUT).await;
    }
    node.shared.events.log_snapshot_catch_up_started(snapshot.partitions.len());
    let resume_offsets = store.begin_staging(&snapshot).await?;
    let space = &node.shared.disk_space;
    writer.send(&ResumeOffsets::Ok(resume_offsets), &[], TRANSFER_TIMEOUT).await?;
    let mut bytes = 0;
    let infer_start = |partition: PartitionIncarnation, next: u64| {
        if level == FeatureLevel::One
            && next
                > store.with_partition_state(partition, |progress| progress.committed_end_offset)
        {
            store.record_sender_start_offset(partition, next);
        }
    };
    loop {
        let (partition, lens) = match reader.receive(TRANSFER_TIMEOUT).await? {
            SnapshotMessage::Batches(partition, lens) => (partition, lens),
            SnapshotMessage::Start(partition, start) => {
                store.record_sender_start_offset(partition, start);
                continue;
            }
            SnapshotMessage::Gap(partition, offsets) => {
                events::log_offsets_missing_from_snapshot(partition.id(), offsets);
                continue;
            }
            SnapshotMessage::End => break,
        };
        let chunk: u64 = lens.iter().map(|len| u64::from(*len)).sum();
        if chunk > BATCH_BYTES_MAX + CHUNK_BYTES as u64 {
            return Err(unexpected_message());
        }
        let mut batches = Vec::with_capacity(lens.len());
        for len in lens {
            batches.push(reader.read_batch(len).await?);
        }
        let first = batches.first().and_then(|batch| BatchHeader::parse(batch).ok());
        let first = first.ok_or_else(unexpected_message)?.base_offset;
        let mut needed = chunk;
        if space.remaining().is_exhausted() {
            store.delete_below_snapshot_start_offsets(&snapshot).await?;
            needed = store.disk_bytes_needed_for_snapshot_batches(partition, &batches).await?;
        }
        space.wait_and_reserve_space(needed).await?;
        infer_start(partition, first);
        store.stage_batches(partition, batches).await?;
        if (bytes + chunk) / SYNC_INTERVAL_BYTES > bytes / SYNC_INTERVAL_BYTES {
            store.sync_staged_batches().await?;
        }
        bytes += chunk;
    }
    snapshot.partitions.iter().for_each(|(partition, end, _)| infer_start(*partition, end.offset));
    store.finish_staging(&snapshot).await?;
    let response = raft.install_full_snapshot(vote, Arc::new(snapshot).into_snapshot()).await;
    let response = response.map_err(io::Error::other)?;
    node.shared.events.log_snapshot_received(bytes);
    writer.send(&ViaCodec(response.vote), &[], TRANSFER_TIMEOUT).await
}
