//! The other nodes outside consensus: what they report about themselves, and reads of their copies.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::repair::SourceError;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::auth::Credentials;
use super::frame::{Connection, within};
use super::{Call, PATIENCE, REDIAL_AFTER, Request, request, unexpected};
use crate::entry::{Addresses, Batch, Life, LogId};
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
    /// The accepted loss that covers this offset. Older releases close the connection.
    AcceptedLoss(Life, u64),
    /// Records that this loss was accepted. Older releases close the connection.
    AdoptLoss(Life, Range<u64>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Response {
    Report(Report, #[serde(with = "crate::codec::trailing")] Option<Details>),
    Batches(Bytes),
    Deleted,
    Damaged,
    Behind,
    Failed(String),
    Holdings(Vec<Holding>),
    AcceptedLoss(Option<Range<u64>>),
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

/// The part of a report that version 0.1.2 lacks.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Details {
    /// The disk space that it offers for new sends.
    pub(crate) spare_bytes: u64,
    /// It stores no committed batches, for lack of space.
    pub(crate) is_exhausted: bool,
    /// The address that it advertises to clients.
    pub(crate) client: String,
    #[serde(with = "crate::codec::trailing")]
    pub(crate) progress: Option<Progress>,
}

/// The part of a report that version 0.1.3 lacks too.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Its next entry to apply, and during a snapshot the sum of its committed offsets.
    pub(crate) position: (u64, u64),
    pub(crate) missing_messages: u64,
    pub(crate) problem: Option<String>,
    #[serde(with = "crate::codec::trailing")]
    pub(crate) applied: Option<Applied>,
}

/// The part of a report that version 0.1.4 lacks too.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// See [`Store::apply_steps`](crate::store::Store::apply_steps).
    pub(crate) steps: u64,
    /// The index of the last membership that it has applied, and the ids in it.
    pub(crate) membership_index: u64,
    pub(crate) members: Vec<u64>,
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
    /// The peer address in the membership.
    recorded: String,
    /// Where it was found since that was recorded.
    found: Option<String>,
    /// With the cost of the sends that were complete before them.
    details: Option<(Details, u64)>,
    idle: Vec<(Connection, Instant)>,
    report: Option<(Report, Instant)>,
    round_trips: [Duration; ROUND_TRIPS],
    /// The highest position that it has reported, and since when.
    advanced: Option<((u64, u64), Instant)>,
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
            let known = nodes.entry(*id).or_default();
            if known.recorded != **address {
                (known.recorded, known.found) = ((*address).clone(), None);
            }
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

    pub(crate) fn reports(&self) -> BTreeMap<u64, Report> {
        self.ids().into_iter().filter_map(|id| Some((id, self.report(id)?))).collect()
    }

    /// The address at which a node is dialled.
    pub(crate) fn address(&self, id: u64) -> Option<String> {
        self.with(id, |known| known.found.as_ref().unwrap_or(&known.recorded).clone())
    }

    /// The addresses of a reachable node. They are the `recorded` ones unless it is known to have others.
    pub(crate) fn seen(&self, id: u64, recorded: &Addresses) -> Option<Addresses> {
        self.report(id)?;
        self.with(id, |known| Addresses {
            peer: known.found.as_ref().unwrap_or(&recorded.peer).clone(),
            client: known.details.as_ref().map_or(&recorded.client, |(it, _)| &it.client).clone(),
        })
    }

    /// Seeks the unreachable nodes at `addresses`. True if one is found.
    pub(crate) async fn locate(&self, addresses: &[String]) -> bool {
        let probe = async |(id, address): (u64, &String)| {
            self.address(id).filter(|dialled| dialled != address && self.report(id).is_none())?;
            self.connect(id, address).await.ok()?;
            self.with(id, |known| known.found = Some(address.clone()))
        };
        let mut probes = Vec::new();
        for id in self.ids() {
            probes.extend(addresses.iter().map(|address| probe((id, address))));
        }
        join_all(probes).await.contains(&Some(()))
    }

    /// A node's last details, with the `completed` of that [refresh](Peers::refresh).
    pub(crate) fn details(&self, id: u64) -> Option<(Details, u64)> {
        self.with(id, |known| known.details.clone())?
    }

    pub(crate) fn is_full(&self, id: u64) -> bool {
        self.details(id).is_some_and(|(it, _)| it.spare_bytes == 0)
    }

    pub(crate) fn is_exhausted(&self, id: u64) -> bool {
        self.report(id).and(self.details(id)).is_some_and(|(it, _)| it.is_exhausted)
    }

    /// The progress of a reachable node, and when it last advanced.
    pub(crate) fn progress(&self, id: u64) -> Option<(Progress, Instant)> {
        let progress = self.report(id).and(self.details(id))?.0.progress?;
        Some((progress, self.with(id, |known| known.advanced)??.1))
    }

    /// Bounds a node's current time, unless its clock has jumped since its last report. The node may have
    /// read its clock at any moment of that round trip.
    pub(crate) fn clock_us(&self, id: u64) -> Option<Range<u64>> {
        let ((report, at), round_trip) =
            self.with(id, |known| Some((known.report?, known.round_trips[0])))??;
        let after = |time: Duration| report.clock_us.saturating_add(time.as_micros() as u64);
        Some(after(at.elapsed())..after(at.elapsed() + round_trip))
    }

    /// The round-trip time to the most distant node.
    pub(crate) fn round_trip(&self) -> Duration {
        let shortest = |known: &Known| known.round_trips.into_iter().min();
        lock(&self.nodes).values().filter_map(shortest).max().unwrap_or_default()
    }

    /// For how long after a request that it has acknowledged the node votes for no rival.
    pub(crate) fn lease(&self, id: u64) -> Duration {
        let Some(report) = self.with(id, |known| known.report) else { return self.timing.lease() };
        let theirs = report.map(|(it, _)| Timing(Duration::from_millis(it.election_timeout_ms)));
        theirs.unwrap_or(Timing::DEFAULT).min(self.timing).lease()
    }

    /// Asks a node for its report. This node has applied the entries below `applied`, and `completed` is the
    /// cost of its completed sends.
    pub(crate) async fn refresh(&self, id: u64, applied: u64, completed: u64) {
        if let Ok((Response::Report(report, details), time)) =
            self.query(id, &Query::Report(applied)).await
        {
            self.with(id, |known| {
                known.report = Some((report, Instant::now()));
                let position = details.as_ref().and_then(|it| Some(it.progress.as_ref()?.position));
                if position > known.advanced.map(|it| it.0) {
                    known.advanced = position.zip(Some(Instant::now()));
                }
                known.details = details.zip(Some(completed));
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
            refusals.push((
                id,
                match self.query(id, query).await.map(|(response, _)| response) {
                    Ok(Response::Batches(bytes)) => return Ok(bytes),
                    Ok(Response::Deleted) => SourceError::Deleted,
                    Ok(Response::Damaged) => SourceError::Damaged,
                    Ok(Response::Behind) => SourceError::Behind,
                    Ok(Response::Failed(why)) => unavailable(why),
                    Ok(_) => unavailable(unexpected().to_string()),
                    Err(error) => unavailable(error.to_string()),
                },
            ));
        }
        // A node that is down must not keep a repair from using what the others have. One that is up and
        // has failed to read must not pass for one without the batches.
        let is_committed = matches!(query, Query::Committed(..));
        let rank = |(id, why): &(u64, SourceError)| match why {
            SourceError::Unavailable(_) if is_committed && self.report(*id).is_some() => 0,
            SourceError::Behind if is_committed => 1,
            SourceError::Damaged | SourceError::Deleted => 2,
            SourceError::Unavailable(_) => 3,
            _ => 4,
        };
        Err(refusals.into_iter().min_by_key(rank).map_or(SourceError::Behind, |it| it.1))
    }

    /// The loss at `offset` that any node has accepted. It is `None` only if all of them could tell.
    pub(crate) async fn accepted_loss(
        &self,
        life: Life,
        offset: u64,
    ) -> Result<Option<Range<u64>>, SourceError> {
        let (_turn, mut ids, mut result) = (self.reads.acquire().await, self.ids(), Ok(None));
        ids.sort_by_cached_key(|id| self.report(*id).is_none());
        for id in ids {
            match self.query_loss(id, &Query::AcceptedLoss(life, offset)).await {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(why) => result = Err(SourceError::Unavailable(why)),
            }
        }
        result
    }

    /// The error names the node and the remedy.
    pub(crate) async fn query_loss(
        &self,
        id: u64,
        query: &Query,
    ) -> Result<Option<Range<u64>>, String> {
        // A silent node is named before the engine gives up on all of them.
        let timeout = self.report(id).map_or(Duration::from_secs(1), |_| PATIENCE);
        match within(timeout, self.query(id, query)).await {
            Ok((Response::AcceptedLoss(found), _)) => Ok(found),
            Ok((Response::Failed(why), _)) => Err(format!("node {id}: {why}")),
            Ok(_) => Err(format!("node {id} has not caught up; see its /ready")),
            Err(error) => Err(format!(
                "node {id} is down or runs an older release ({error}); start or upgrade it, or run \
                 `corelog-broker cluster remove {id}` if it is lost for good"
            )),
        }
    }

    /// Opens a connection for queries. Only the node `id` of this cluster accepts it.
    async fn connect(&self, id: u64, address: &str) -> io::Result<Connection> {
        let (cluster, from) = *lock(&self.own);
        let call = Request::Raft { cluster, target: id, call: Call::Queries };
        Ok(request(&self.credentials, from, address, &call, 2 * self.timing.silence()).await?.1)
    }

    /// Returns the response and its round-trip time.
    pub(crate) async fn query(&self, id: u64, query: &Query) -> io::Result<(Response, Duration)> {
        let timeout = 2 * self.timing.silence();
        loop {
            let idle = self.with(id, |known| {
                known.idle.retain(|(_, since)| since.elapsed() < *REDIAL_AFTER);
                known.idle.pop()
            });
            let (address, idle) = self
                .address(id)
                .zip(idle)
                .ok_or_else(|| io::Error::other("it is no longer a member"))?;
            let is_reused = idle.is_some();
            let mut connection = match idle {
                Some((connection, _)) => connection,
                None => self.connect(id, &address).await?,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Plausible;

    #[test]
    fn reports_that_a_stalled_node_reads_late_do_not_contradict_its_clock() {
        const HOUR_US: u64 = 3_600_000_000;
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, [b'x'; 16]).unwrap();
        let peers = Peers::new(Credentials::load(secret.path(), None).unwrap(), Timing::DEFAULT);
        for id in [1, 2] {
            let report = Report { clock_us: 5 * HOUR_US, ..Report::default() };
            let mut known = Known { report: Some((report, Instant::now())), ..Known::default() };
            known.round_trips[0] = Duration::from_micros(HOUR_US);
            lock(&peers.nodes).insert(id, known);
        }
        let clocks = [1, 2].map(|id| peers.clock_us(id).unwrap());
        let plausible = Plausible::new(clocks.into(), 3).unwrap();
        let agrees = |hours| plausible.correct(hours * HOUR_US) == hours * HOUR_US;
        assert_eq!([4, 6, 7].map(agrees), [false, true, false]);
    }
}
