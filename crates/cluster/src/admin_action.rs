//! The operator's commands, and their progress.

use serde::{Deserialize, Serialize};

use crate::Status;

/// A command to a cluster. A node is named by its id or its peer address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action {
    /// Reports the cluster's status and changes nothing.
    Status,
    /// Bootstraps a single-node cluster from the node and its data. It has no effect on a node that
    /// is already a member.
    Init,
    /// Turns a member whose cluster has permanently lost its majority into a new single-node
    /// cluster. It keeps every entry that it holds, committed or not.
    ForceInit,
    /// Adds the empty node at this peer address, and waits until it has caught up and is a voter.
    /// If the node is already a member, this records its current addresses.
    Add(String),
    /// Removes a node.
    Remove(String),
    /// Replaces the first node with the node at the second address, in one change of the voters.
    Replace(String, String),
    /// Raises the cluster's level (its feature and format version) to the highest one, if every
    /// member supports it. Older releases then refuse to open the members' directories.
    Upgrade,
    /// Changes the [`Record`](crate::Record), the replicated state of the embedding application.
    /// These bytes are passed to [`Record::amend`](crate::Record::amend), whose result becomes the
    /// new state.
    Amend(Vec<u8>),
}

/// The outcome of one attempt to carry out a command.
#[derive(Serialize, Deserialize)]
pub(crate) enum AdminAttemptOutcome {
    Done(Status),
    /// The client must repeat the command at this address.
    Redirect(String),
    /// The command is making progress. The client repeats it without a time limit.
    Progress(String),
    /// The command cannot proceed at the moment. The client repeats it for a limited time.
    Blocked(String),
    /// The node is not in any cluster.
    Outside(Status),
}
