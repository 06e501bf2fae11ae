//! Determines what a backup of a node must hold. It only reads, so the node may be running.

use std::path::Path;

use corelog::Client;
use corelog::backup::Expected;

use super::checkpoint::{Checkpoint, NAMES};
use super::forks::may_be_stale;
use super::identity::Identity;
use crate::DIRECTORY;

/// What a node's process knows beyond its files. The default describes a stopped node.
#[derive(Default)]
pub(crate) struct Live {
    pub(crate) is_behind: bool,
    /// It waits for a peer to confirm its history.
    pub(crate) is_waiting: bool,
    /// `None` unless it replicates, which it does only after it has proven its history. Entries can complete
    /// an interrupted snapshot, which the files show only after the next checkpoint.
    pub(crate) is_receiving: Option<bool>,
}

pub(crate) fn expected(data: &Path, client: &Client, live: &Live) -> Expected {
    let (dir, &Live { is_behind, is_waiting, is_receiving }) = (data.join(DIRECTORY), live);
    let identity = Identity::load(&dir);
    let copies = NAMES.iter().filter_map(|name| Checkpoint::read(&dir.join(name)).ok()?);
    let checkpoint = copies.max_by_key(Checkpoint::index);
    let index = checkpoint.as_ref().and_then(Checkpoint::index);
    let problem = match identity {
        // A single broker's data is complete while it waits for `init`.
        Some(it) if it.cluster.is_none() => {
            client.catalog().streams().is_empty().then_some("is empty and in no cluster")
        }
        Some(it) if it.is_suspect || it.checkpointed > index => Some("may have lost entries"),
        Some(it) if checkpoint.is_none() || is_receiving.unwrap_or(it.staging_until > index) => {
            Some("has not received its whole snapshot")
        }
        _ if is_receiving.is_none() && (is_waiting || may_be_stale(data, &client.catalog())) => {
            Some("may hold messages of an abandoned history")
        }
        _ => is_behind.then_some("has not caught up with a leader"),
    };
    let mut expected = Expected::default();
    expected.warning = problem
        .map(|it| format!("this node {it}, so back up another node, or this one once it is ready"));
    if let Some(Checkpoint { lives, starts, .. }) = checkpoint {
        expected
            .committed
            .extend(lives.iter().map(|(life, end, _)| (life.incarnation(), 0..end.offset)));
        for (life, start) in starts.into_iter().flatten() {
            expected.committed.entry(life.incarnation()).or_default().start = start;
        }
    }
    expected
}
