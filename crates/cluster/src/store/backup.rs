//! Determines what a backup of a node must hold. It only reads, so the node may be running.

use std::io;
use std::path::Path;

use corelog::Client;
use corelog::internal::Expected;
use openraft::EntryPayload;

use super::checkpoint::Checkpoint;
use super::history_forks::may_have_stale_partition_dir;
use super::identity::Identity;
use super::replay::WalReplay;
use super::wal_files;
use crate::DIRECTORY;
use crate::entry::{Command, StartOffsets};

/// The state of a node's process that its files do not show. The default describes a stopped node.
#[derive(Default)]
pub(crate) struct NodeCatchUpState {
    pub(crate) is_lagging: bool,
    /// Whether startup is waiting for a peer to confirm that the local partitions match the
    /// cluster's.
    pub(crate) needs_peer_to_verify_partitions: bool,
    /// Whether a snapshot transfer is still incomplete. This is more accurate than the node's
    /// files: normal replication can supply the rest of an interrupted snapshot, which the files
    /// show only after the next checkpoint.
    ///
    /// It is `None` unless the node is replicating. `Some` therefore also implies that the
    /// partitions have passed the startup check against the Raft log.
    pub(crate) is_receiving_snapshot: Option<bool>,
}

pub(crate) fn backup_requirements(
    data: &Path,
    client: &Client,
    process: &NodeCatchUpState,
) -> Expected {
    let dir = data.join(DIRECTORY);
    let &NodeCatchUpState {
        is_lagging,
        needs_peer_to_verify_partitions: is_waiting_for_peer,
        is_receiving_snapshot,
    } = process;
    let identity = Identity::load(&dir);
    let copies = Checkpoint::read_copies(&dir).into_iter().filter_map(|copy| copy.ok()?);
    let checkpoint = copies.max_by_key(Checkpoint::last_log_index);
    let index = checkpoint.as_ref().and_then(Checkpoint::last_log_index);
    // The engine of a running node knows the starts. It does not store them, so those of a stopped
    // node are only in its checkpoint and its entries.
    let later_starts = match (is_receiving_snapshot, &checkpoint) {
        (None, Some(_)) => starts_in_entries(&dir, index.map_or(0, |index| index + 1)),
        _ => Ok(StartOffsets::new()),
    };
    let problem = match identity {
        // The node is in no cluster. If it has data, it is a standalone broker that waits for
        // `cluster init`, and its data is complete.
        Some(it) if it.cluster.is_none() => {
            client.catalog().streams().is_empty().then_some("is empty and in no cluster")
        }
        Some(it) if it.is_suspect || it.checkpointed > index => Some("may have lost entries"),
        Some(it)
            if checkpoint.is_none()
                || is_receiving_snapshot.unwrap_or(it.staging_until > index) =>
        {
            Some("has not received its whole snapshot")
        }
        _ if is_receiving_snapshot.is_none()
            && (is_waiting_for_peer || may_have_stale_partition_dir(data, &client.catalog())) =>
        {
            Some("may hold messages of an abandoned history")
        }
        _ if later_starts.is_err() => Some("has an entry log that cannot be read"),
        _ => is_lagging.then_some("has not caught up with a leader"),
    };
    let mut expected = Expected::default();
    expected.warning = problem
        .map(|it| format!("this node {it}, so back up another node, or this one once it is ready"));
    if let Some(Checkpoint { partitions, starts, .. }) = checkpoint {
        expected.committed.extend(
            partitions.iter().map(|(partition, end, _)| (partition.incarnation(), 0..end.offset)),
        );
        for (partition, start) in starts.into_iter().chain(later_starts).flatten() {
            let committed = expected.committed.entry(partition.incarnation()).or_default();
            committed.start = committed.start.max(start);
        }
    }
    expected
}

/// Returns the start offsets that the entries from the index `first` on set. A stopped node cannot
/// tell which of them are committed. All count, as in `force-init`: a leader has decided each.
fn starts_in_entries(dir: &Path, first: u64) -> io::Result<StartOffsets> {
    let mut replay = WalReplay::new(first);
    let mut starts = StartOffsets::new();
    wal_files::read_records(dir, |item| replay.process(item))?;
    for slot in replay.state.entries_by_index.into_values() {
        match slot.entry.payload {
            EntryPayload::Normal(Command::Starts(more) | Command::Upgrade(more)) => {
                starts.extend(more)
            }
            EntryPayload::Normal(Command::Trim(partition, start)) => {
                starts.push((partition, start))
            }
            _ => {}
        }
    }
    Ok(starts)
}
