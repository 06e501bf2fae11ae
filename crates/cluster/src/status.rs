//! What a node knows about the cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::entry::{Addresses, ClusterLevel};

/// A node's part in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Role {
    /// It is not a member, or has paused after an error.
    #[default]
    None,
    /// It gets the log, and does not vote yet.
    Learner,
    /// It gets the log, and votes.
    Follower,
    /// It takes the writes.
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

/// A node of the cluster, as the one that reports it sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// Its id, which is random and belongs to its data directory.
    pub id: u64,
    /// Where it is reached.
    pub addresses: Addresses,
    /// Its role.
    pub role: Role,
    /// Entries of the leader's log that it lacks. Only the leader knows this.
    pub lag: Option<u64>,
    /// True if it was expected to answer in the last seconds, and has not.
    pub is_silent: bool,
    /// Messages of its applied entries that it has yet to check or to copy. It is not serialized.
    #[serde(skip)]
    pub missing_messages: u64,
}

/// A node's state, up to a tenth of a second old.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// This node's id.
    pub id: u64,
    /// Its role.
    pub role: Role,
    /// The latest election that it knows of.
    pub term: u64,
    /// The index of the last entry that it has applied.
    pub applied: u64,
    /// Committed entries that it has yet to apply, as far as it knows.
    pub lag: u64,
    /// Snapshots that it has installed since it started.
    pub snapshots: u64,
    /// How often it has paused after an error.
    pub failures: u64,
    /// Why it cannot do its part now.
    pub problem: Option<String>,
    /// All nodes, by id.
    pub members: Vec<Member>,
    /// The cluster's level, or 0 if the node does not know it. It is not serialized.
    #[serde(skip)]
    pub level: u32,
    /// Bytes that the leader has applied and this node has not, as far as the leader's log reaches back.
    /// It is not serialized.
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

/// A sentence and a table.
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
            level if level < ClusterLevel::HIGHEST as u32 => writeln!(
                f,
                " Level {level}; run `corelog-broker cluster upgrade` once every node has this release."
            )?,
            level => writeln!(f, " Level {level}.")?,
        }
        let width = |of: fn(&Addresses) -> &String| {
            self.members.iter().map(|member| of(&member.addresses).len()).max().unwrap_or(0).max(6)
        };
        let (peers, clients) = (width(|it| &it.peer), width(|it| &it.client));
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
