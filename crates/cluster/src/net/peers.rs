//! The other nodes outside consensus: what they report about themselves, and reads of their copies.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::repair::SourceError;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::auth::Credentials;
use super::frame::Connection;
use super::{Call, REDIAL_AFTER, Request, request, unexpected};
use crate::entry::{Batch, LeaderId, Life, LogId};
use crate::sync::lock;
use crate::timing::Timing;

const READS_AT_ONCE: usize = 2;
/// The shortest of this many round trips counts, so that a busy node does not pass for a distant one.
const ROUND_TRIPS: usize = 8;

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    /// The sender has applied the entries below this index.
    Report(u64),
    /// Committed batches, from the one that holds this offset.
    Committed(Life, u64),
    /// The batch of the entry at this index, committed or not.
    Batch(u64, Batch),
    Holdings,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Response {
    Report(Report),
    Batches(Bytes),
    Deleted,
    Damaged,
    Behind,
    Failed(String),
    Holdings(Vec<Holding>),
}

/// What a node has of one partition.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub(crate) life: Life,
    /// The committed start, as far as the node remembers it.
    pub(crate) trimmed: u64,
    pub(crate) stored: Range<u64>,
}

/// What a node reports about itself.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The highest level of its release.
    pub(crate) supported: u32,
    pub(crate) clock_us: u64,
    pub(crate) election_timeout_ms: u64,
    pub(crate) is_suspect: bool,
    /// It knows no reason why another node should lead instead.
    pub(crate) is_fit: bool,
    /// If it leads, its last entry.
    #[serde(with = "crate::codec")]
    pub(crate) last: Option<LogId>,
    /// Bytes of the entries that it has applied and the sender has not.
    pub(crate) ahead_bytes: u64,
}

/// It lasts for one run of the node.
pub(crate) struct Peers {
    credentials: Credentials,
    timing: Timing,
    /// This node's cluster and id.
    own: Mutex<(u128, u64)>,
    nodes: Mutex<BTreeMap<u64, Known>>,
    reads: Semaphore,
}

#[derive(Default)]
struct Known {
    address: String,
    idle: Vec<(Connection, Instant)>,
    report: Option<(Report, Instant)>,
    round_trips: [Duration; ROUND_TRIPS],
    /// The term and the send time of the latest append that it has acknowledged.
    acknowledged: Option<(LeaderId, Instant)>,
}

impl Peers {
    pub(crate) fn new(credentials: Credentials, timing: Timing) -> Peers {
        let (own, nodes) = Default::default();
        Peers { credentials, timing, own, nodes, reads: Semaphore::new(READS_AT_ONCE) }
    }

    /// Sets this node's cluster and id, and the addresses of all `members`.
    pub(crate) fn update(&self, own: (u128, u64), members: &BTreeMap<u64, &String>) {
        *lock(&self.own) = own;
        let mut nodes = lock(&self.nodes);
        nodes.retain(|id, _| members.contains_key(id));
        for (id, address) in members.iter().filter(|(id, _)| **id != own.1) {
            nodes.entry(*id).or_default().address.clone_from(address);
        }
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        lock(&self.nodes).keys().copied().collect()
    }

    fn with<T>(&self, id: u64, access: impl FnOnce(&mut Known) -> T) -> Option<T> {
        lock(&self.nodes).get_mut(&id).map(access)
    }

    /// The report of a node that is reachable. Nodes of level 1 give none.
    pub(crate) fn report(&self, id: u64) -> Option<Report> {
        let (report, at) = self.with(id, |known| known.report)??;
        (at.elapsed() < self.timing.silence()).then_some(report)
    }

    /// What a node's clock shows now, unless it has jumped since its last report.
    pub(crate) fn clock_us(&self, id: u64) -> Option<u64> {
        let (report, at) = self.with(id, |known| known.report)??;
        Some(report.clock_us.saturating_add(at.elapsed().as_micros() as u64))
    }

    /// The round-trip time to the most distant node.
    pub(crate) fn round_trip(&self) -> Duration {
        let nodes = lock(&self.nodes);
        nodes
            .values()
            .filter_map(|known| known.round_trips.into_iter().min())
            .max()
            .unwrap_or_default()
    }

    /// The node has accepted `leader` in a request that was `sent` then.
    pub(crate) fn acknowledge(&self, id: u64, leader: LeaderId, sent: Instant) {
        self.with(id, |known| known.acknowledged = known.acknowledged.max(Some((leader, sent))));
    }

    /// Until when the node votes for no rival of `leader`.
    pub(crate) fn lease(&self, id: u64, leader: LeaderId) -> Option<Instant> {
        let (acknowledged, report) = self.with(id, |known| (known.acknowledged, known.report))?;
        let (_, sent) = acknowledged.filter(|(accepted, _)| *accepted == leader)?;
        let theirs = report.map(|(it, _)| Timing(Duration::from_millis(it.election_timeout_ms)));
        Some(sent + theirs.unwrap_or(Timing::DEFAULT).min(self.timing).lease())
    }

    /// Asks a node for its report. This node has applied the entries below `applied`.
    pub(crate) async fn refresh(&self, id: u64, applied: u64) {
        if let Ok((Response::Report(report), time)) = self.query(id, &Query::Report(applied)).await
        {
            self.with(id, |known| {
                known.report = Some((report, Instant::now()));
                known.round_trips.rotate_right(1);
                known.round_trips[0] = time;
            });
        }
    }

    pub(crate) async fn holdings(&self, id: u64) -> io::Result<Vec<Holding>> {
        match self.query(id, &Query::Holdings).await?.0 {
            Response::Holdings(holdings) => Ok(holdings),
            _ => Err(unexpected()),
        }
    }

    /// The batches of the first node that has them. They are not verified.
    pub(crate) async fn read(&self, query: &Query) -> Result<Bytes, SourceError> {
        if crate::canary::is("no-repair") {
            return Err(SourceError::Damaged);
        }
        let (_turn, mut ids, mut refusals) = (self.reads.acquire().await, self.ids(), Vec::new());
        ids.sort_by_cached_key(|id| self.report(*id).is_none());
        for id in ids {
            let unavailable = |why: String| SourceError::Unavailable(format!("node {id}: {why}"));
            refusals.push(match self.query(id, query).await.map(|(response, _)| response) {
                Ok(Response::Batches(bytes)) => return Ok(bytes),
                Ok(Response::Deleted) => SourceError::Deleted,
                Ok(Response::Damaged) => SourceError::Damaged,
                Ok(Response::Behind) => SourceError::Behind,
                Ok(Response::Failed(why)) => unavailable(why),
                Ok(_) => unavailable(unexpected().to_string()),
                Err(error) => unavailable(error.to_string()),
            });
        }
        // A node that is down must not keep a repair from using what the others have.
        let rank = |why: &SourceError| match why {
            SourceError::Behind if matches!(query, Query::Committed(..)) => 0,
            SourceError::Damaged | SourceError::Deleted => 1,
            SourceError::Unavailable(_) => 2,
            _ => 3,
        };
        Err(refusals.into_iter().min_by_key(rank).unwrap_or(SourceError::Behind))
    }

    /// Returns the response and its round-trip time.
    async fn query(&self, id: u64, query: &Query) -> io::Result<(Response, Duration)> {
        let timeout = 2 * self.timing.silence();
        loop {
            let known = self.with(id, |known| {
                known.idle.retain(|(_, since)| since.elapsed() < REDIAL_AFTER);
                (known.address.clone(), known.idle.pop())
            });
            let (address, idle) =
                known.ok_or_else(|| io::Error::other("it is no longer a member"))?;
            let (is_reused, (cluster, from)) = (idle.is_some(), *lock(&self.own));
            let mut connection = match idle {
                Some((connection, _)) => connection,
                None => {
                    let call = Request::Raft { cluster, target: id, call: Call::Queries };
                    request(&self.credentials, from, &address, &call, timeout).await?.1
                }
            };
            let sent = Instant::now();
            let exchange = async {
                connection.writer.send(query, &[], timeout).await?;
                connection.reader.receive(timeout).await
            };
            match exchange.await {
                Ok(response) => {
                    self.with(id, |known| known.idle.push((connection, Instant::now())));
                    return Ok((response, sent.elapsed()));
                }
                // The node may have restarted.
                Err(error) if is_reused && error.kind() != io::ErrorKind::TimedOut => {}
                Err(error) => return Err(error),
            }
        }
    }
}
