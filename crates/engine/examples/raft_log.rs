//! A Raft log for [openraft](https://docs.rs/openraft), on the handles.
//!
//! An entry's index is its offset in one topic. A second topic holds the vote and the id of the last
//! purged entry, in its newest message.
//!
//! ```sh
//! cargo run -p corelog --example raft_log -- target/raft
//! ```

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use corelog::error::TailError;
use corelog::{Engine, Record, Topic, TopicConfig};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf, VoteOf};
use openraft::{EmptyNode, EntryPayload, Membership, RaftLogReader};
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(pub(crate) Types: D = String, R = (), Node = EmptyNode);

type Entry = EntryOf<Types>;
type LeaderId = LeaderIdOf<Types>;
type LogId = LogIdOf<Types>;
type Vote = VoteOf<Types>;

/// The log of one Raft node.
#[derive(Clone)]
pub(crate) struct RaftLog {
    entries: Topic,
    states: Topic,
}

/// What a node stores besides its entries. With openraft's feature `serde`, this and [`Payload`] could
/// hold its own types.
#[derive(Default, Serialize, Deserialize)]
struct State {
    /// Term, node, and whether it is committed.
    vote: Option<(u64, u64, bool)>,
    /// Term, node and index.
    purged: Option<(u64, u64, u64)>,
}

#[derive(Serialize, Deserialize)]
enum Payload {
    Blank,
    Command(String),
    Members { voters: Vec<BTreeSet<u64>>, nodes: BTreeSet<u64> },
}

impl RaftLog {
    pub(crate) async fn open(engine: &Engine, name: &str) -> io::Result<RaftLog> {
        let entries = engine.topic_with(name, "entries", TopicConfig::default()).await?;
        let states = engine.topic_with(name, "states", TopicConfig::default()).await?;
        let log = RaftLog { entries, states };
        // A crash may have interrupted a purge.
        if let Some((_, _, index)) = log.state().await?.purged {
            log.delete_below(index + 1).await?;
        }
        Ok(log)
    }

    async fn state(&self) -> io::Result<State> {
        match self.states.read_last(1).into_stream().next().await {
            Some(record) => postcard::from_bytes(record?.payload()).map_err(io::Error::other),
            None => Ok(State::default()),
        }
    }

    async fn save_state(&self, state: State) -> io::Result<()> {
        let bytes = postcard::to_stdvec(&state).map_err(io::Error::other)?;
        let offset = self.states.append(bytes).await?;
        Ok(self.states.trim(offset).await?)
    }

    async fn delete_below(&self, index: u64) -> corelog::Result<()> {
        match index > self.entries.offsets().await?.end {
            true => self.entries.restart_at(index).await,
            false => self.entries.trim(index).await,
        }
    }
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let mut records = self.entries.read(range).into_stream();
        let mut entries = Vec::new();
        while let Some(record) = records.next().await {
            match record {
                // Entries may be missing at the end of the range.
                Err(error) if matches!(error.downcast_ref(), Some(TailError::Truncated { .. })) => {
                    break;
                }
                record => entries.push(decode(&record?)?),
            }
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote =
            |(term, node_id, committed)| Vote { leader_id: LeaderId { term, node_id }, committed };
        Ok(self.state().await?.vote.map(vote))
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last_purged_log_id = self.state().await?.purged.map(log_id);
        let last_log_id = match self.entries.read_last(1).into_stream().next().await {
            Some(record) => Some(decode(&record?)?.log_id),
            None => last_purged_log_id,
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = Some((vote.leader_id.term, vote.leader_id.node_id, vote.committed));
        self.save_state(State { vote, ..self.state().await? }).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry, IntoIter: Send> + Send,
    {
        let mut entries = entries.into_iter().peekable();
        if let Some(first) = entries.peek().map(|entry| entry.log_id.index) {
            let messages = entries.map(encode).collect::<io::Result<Vec<_>>>()?;
            // A log without entries may begin at any index.
            let stored = self.entries.offsets().await?;
            if stored.is_empty() && first > stored.end {
                self.entries.restart_at(first).await?;
            }
            self.entries.append_at(first, messages).await?;
        }
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let stored = self.entries.offsets().await?;
        let end = last.map_or(0, |last| last.index + 1);
        Ok(self.entries.truncate(end.clamp(stored.start, stored.end)).await?)
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        let purged = Some((last.leader_id.term, last.leader_id.node_id, last.index));
        self.save_state(State { purged, ..self.state().await? }).await?;
        Ok(self.delete_below(last.index + 1).await?)
    }
}

fn log_id((term, node_id, index): (u64, u64, u64)) -> LogId {
    LogId::new(LeaderId { term, node_id }, index)
}

fn encode(entry: Entry) -> io::Result<Vec<u8>> {
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(command) => Payload::Command(command),
        EntryPayload::Membership(members) => Payload::Members {
            voters: members.get_joint_config().clone(),
            nodes: members.nodes().map(|(id, _)| *id).collect(),
        },
    };
    let LeaderId { term, node_id } = entry.log_id.leader_id;
    postcard::to_stdvec(&(term, node_id, payload)).map_err(io::Error::other)
}

fn decode(record: &Record) -> io::Result<Entry> {
    let (term, node_id, payload) =
        postcard::from_bytes(record.payload()).map_err(io::Error::other)?;
    let payload = match payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Command(command) => EntryPayload::Normal(command),
        Payload::Members { voters, nodes } => {
            EntryPayload::Membership(Membership::new_with_defaults(voters, nodes))
        }
    };
    Ok(Entry { log_id: log_id((term, node_id, record.offset())), payload })
}

fn main() -> io::Result<()> {
    let dir = std::env::args_os().nth(1).ok_or_else(|| io::Error::other("usage: raft_log DIR"))?;
    let engine = Engine::open(dir).map_err(io::Error::other)?;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
        let mut log = RaftLog::open(&engine, "raft").await?;
        let last = log.get_log_state().await?.last_log_id;
        let (term, next) = last.map_or((1, 0), |last| (last.leader_id.term + 1, last.index + 1));
        let entry = |term, index| Entry {
            log_id: log_id((term, 1, index)),
            payload: EntryPayload::Normal(format!("command {index} of term {term}")),
        };
        log.append((next..next + 3).map(|index| entry(term, index)), IOFlushed::noop()).await?;
        // A new leader replaces the last two entries.
        log.truncate_after(Some(log_id((term, 1, next)))).await?;
        log.append([entry(term + 1, next + 1)], IOFlushed::noop()).await?;
        for entry in log.try_get_log_entries(..).await? {
            println!("{entry}");
        }
        Ok(())
    })
}
