//! A node's view of the cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::entry::{Addresses, FeatureLevel};

/// A node's role in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Role {
    /// The node is not a member, or has paused after an error.
    #[default]
    None,
    /// The node replicates the log, but does not vote yet.
    Learner,
    /// The node replicates the log and votes.
    Follower,
    /// The node accepts the writes.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::None => "none",
            Role::Learner => "learner",
            Role::Follower => "follower",
            Role::Leader => "leader",
        })
    }
}

/// A member of the cluster, as seen by the reporting node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The member's id, which is random and stored in its data directory.
    pub id: u64,
    /// The member's peer and client addresses.
    pub addresses: Addresses,
    /// The member's role.
    pub role: Role,
    /// The number of entries in the leader's log that the member lacks. Only the leader knows this.
    pub lag: Option<u64>,
    /// Whether the member was expected to respond in the last few seconds, and has not.
    pub is_silent: bool,
    /// The number of messages of applied entries that the member still has to verify or copy from
    /// its peers. It is not serialised.
    #[serde(skip)]
    pub missing_messages: u64,
}

/// A node's state, up to a tenth of a second old.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// This node's id.
    pub id: u64,
    /// This node's role.
    pub role: Role,
    /// The latest Raft term that this node knows of.
    pub term: u64,
    /// The index of the last entry that this node has applied.
    pub applied: u64,
    /// The number of entries that this node knows to be committed and has not applied yet.
    pub lag: u64,
    /// The number of snapshots that this node has installed since it started.
    pub snapshots: u64,
    /// The number of times that this node has paused after an error.
    pub failures: u64,
    /// The reasons why this node is not ready, if there are any.
    pub problem: Option<String>,
    /// All nodes, by id.
    pub members: Vec<Member>,
    /// The cluster's level (its feature and format version), or 0 if the node does not know it. It
    /// is not serialised.
    #[serde(skip)]
    pub level: u32,
    /// The bytes of the entries that the leader has applied and this node has not. Entries that the
    /// leader has purged from its log are not counted. It is not serialised.
    #[serde(skip)]
    pub lag_bytes: u64,
}

impl Status {
    /// The leader, if it is known and has been heard from.
    pub fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.role == Role::Leader && !member.is_silent)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role != Role::Learner)
    }
}

/// Formats the status as a summary line and a table of the members.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Status { id, term, applied, .. } = self;
        write!(f, "Reported by node {id} in term {term}, at entry {applied}")?;
        match &self.problem {
            Some(problem) => write!(f, ": {problem}.")?,
            None => write!(f, ".")?,
        }
        for Member { id, missing_messages: count, .. } in &self.members {
            if *count > 0 {
                write!(f, " Node {id} has {count} messages left to copy.")?;
            }
        }
        match self.level {
            0 => writeln!(f)?,
            level if level < FeatureLevel::HIGHEST as u32 => writeln!(
                f,
                " Level {level}; run `corelog-broker cluster upgrade` once every node has this release."
            )?,
            level => writeln!(f, " Level {level}.")?,
        }
        let width = |of: fn(&Addresses) -> &String| {
            self.members.iter().map(|member| of(&member.addresses).len()).max().unwrap_or(0).max(6)
        };
        let peers = width(|it| &it.peer);
        let clients = width(|it| &it.client);
        write!(f, "{:12}  {:peers$}  {:clients$}  {:8}  LAG", "ID", "PEER", "CLIENT", "ROLE")?;
        for Member { id, addresses: Addresses { peer, client }, role, lag, is_silent, .. } in
            &self.members
        {
            let lag = match lag {
                _ if *is_silent => "unreachable".to_owned(),
                Some(lag) => lag.to_string(),
                None => "unknown".to_owned(),
            };
            write!(f, "\n{id:<12}  {peer:peers$}  {client:clients$}  {role:8}  {lag}")?;
        }
        Ok(())
    }
}
