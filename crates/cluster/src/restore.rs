//! Restores the replicated files that the engine needs to open: the catalog and the partitions'
//! directories.
//!
//! The leader's catalog may include changes that this node's Raft log lacks. The node then assumes
//! that it has lost entries, and does not vote until it has caught up.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use corelog::internal::OfflineReplica;
use futures_util::FutureExt;
use futures_util::future::select_ok;
use openraft::async_runtime::WatchReceiver;

use crate::net::{IO_TIMEOUT, Reply, Request, request, unexpected_message};
use crate::shared_state::RunningNode;
use crate::store::{StoredClusterMetadata, mark_partition_data_lost};
use crate::tasks::boxed;
use crate::{DIRECTORY, Options, events};

/// A node waits this many election timeouts for a leader.
const LEADER_WAIT_IN_ELECTION_TIMEOUTS: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Replaces a member's lost, damaged or outdated catalog with the leader's, and recreates its lost
/// partitions, which are then repaired from the peers. Call it before opening the engine. It
/// blocks. It does nothing if the data directory is intact, cannot be read, or belongs to a
/// cluster's only member.
///
/// # Errors
/// The catalog must be fetched and no leader has responded for 20 election timeouts, or a write has
/// failed.
pub fn restore(options: &Options) -> io::Result<()> {
    // Errors that cause an early return here are reported later, when the engine and the node are
    // opened.
    let replica = crate::is_member(&options.data).then(|| OfflineReplica::open(&options.data));
    let Some(Ok(mut replica)) = replica else { return Ok(()) };
    let dir = options.data.join(DIRECTORY);
    let Some(mut history) = StoredClusterMetadata::load_from_checkpoint(&dir) else {
        return Ok(());
    };
    let is_usable = replica.applied() >= history.catalog_applied_index;
    let needs_catalog = !is_usable || replica.has_newer_directory();
    if !needs_catalog && replica.lost_partitions().is_empty() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(history.update_from_raft_log(&dir, options))?;
    if history.members.keys().all(|id| *id == history.node_id) {
        return Ok(());
    }
    if needs_catalog {
        events::log_waiting_for_catalog();
        let export = match runtime.block_on(fetch_catalog(options, &history)) {
            // No leader has responded, but the local catalog is usable. The only sign that it is
            // outdated is a partition directory that it does not list, which may be a stray one.
            // Start with the local catalog, because an election may need this node's vote.
            Err(_) if is_usable => return Ok(()),
            export => export?,
        };
        let rows: Vec<&[u8]> = history.catalog_rows.iter().map(|rows| &rows[..]).collect();
        replica.replace_catalog(&export, &rows).map_err(io::Error::other)?;
        events::log_state_file_repaired("the catalog");
    }
    for (id, incarnation) in replica.lost_partitions() {
        mark_partition_data_lost(&dir, incarnation)?;
        if replica.recreate(id).is_ok() {
            events::log_state_file_repaired(&format!("the directory of {id}"));
        }
    }
    Ok(())
}

/// Records that the operator has accepted the loss of a partition's directory, so that the node
/// treats its messages as missing.
///
/// # Errors
/// The record cannot be written.
pub fn expect_empty_partition(data: &Path, incarnation: u64) -> io::Result<()> {
    mark_partition_data_lost(&data.join(DIRECTORY), incarnation)
}

/// Requests the leader's catalog at every member's recorded address. That includes the address
/// recorded for this node, because the leader may have moved to it.
async fn fetch_catalog(options: &Options, history: &StoredClusterMetadata) -> io::Result<Vec<u8>> {
    let began = Instant::now();
    let wanted = Request::Catalog { cluster: history.cluster_id };
    let request_catalog = async |address| match boxed(request(
        &options.credentials,
        history.node_id,
        address,
        &wanted,
        IO_TIMEOUT,
    ))
    .await?
    {
        (Reply::Catalog(export), _) => Ok(export),
        _ => Err(unexpected_message()),
    };
    while began.elapsed() < LEADER_WAIT_IN_ELECTION_TIMEOUTS * options.election_timeout {
        let requests = history.members.values().map(|it| request_catalog(&it.peer).boxed_local());
        if let Ok((export, _)) = select_ok(requests).await {
            return Ok(export);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(io::Error::other(
        "its catalog is lost, damaged or outdated, and no leader has sent a copy; start it again when a \
         node of this release leads, or start it on an empty directory and replace it in the cluster",
    ))
}

/// Responds to [`Request::Catalog`].
pub(crate) async fn export_catalog(node: &RunningNode, cluster: u128) -> Reply {
    let leads = node.shared.is_serving_as_leader()
        && node.store.state().hard_state.cluster == Some(cluster);
    // Wait until all committed entries are applied, because a follower may have applied one before
    // the leader.
    let committed = node.raft.metrics().borrow_watched().cluster_committed.map(|it| it.index);
    let wait = node.raft.wait(Some(IO_TIMEOUT));
    match leads && wait.applied_index_at_least(committed, "export").await.is_ok() {
        true => Reply::Catalog(node.store.catalog.export()),
        false => Reply::Refused("the node does not lead this cluster".to_owned()),
    }
}
