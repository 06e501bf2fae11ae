//! The operator's commands, and their progress.

use serde::{Deserialize, Serialize};

use crate::Status;

/// A command to a cluster. A node is named by its id or its peer address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action {
    /// Changes nothing.
    Status,
    /// Makes the node, with its data, a cluster of one. A member stays as it is.
    Init,
    /// Makes a member that has lost its majority for good a new cluster of one, with every entry that it
    /// holds, committed or not.
    ForceInit,
    /// Adds the empty node at this peer address, and waits until it has caught up and votes. For a member,
    /// it records its present addresses.
    Add(String),
    /// Removes a node.
    Remove(String),
    /// Adds the node at the second address and removes the first one, in one change of the voters.
    Replace(String, String),
    /// Raises the cluster to the highest level, if every member supports it. Older releases then refuse
    /// the members' directories.
    Upgrade,
    /// Replaces the embedder's record with what [`Record::amend`](crate::Record::amend) makes of these bytes.
    Amend(Vec<u8>),
}

/// How far an attempt has come.
#[derive(Serialize, Deserialize)]
pub(crate) enum AttemptOutcome {
    Done(Status),
    /// Repeat it at this address.
    Redirect(String),
    /// Repeat it: this may take any time.
    Progress(String),
    /// Repeat it, but not for long.
    Blocked(String),
    /// The node is in no cluster.
    Outside(Status),
}
