//! Queries to the other nodes outside Raft: their status reports, and reads of their copies of
//! batches.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog::internal::SourceError;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::auth::Credentials;
use super::frame::{Connection, with_timeout};
use super::{IO_TIMEOUT, RECONNECT_AFTER_IDLE, RaftCall, Request, request, unexpected_message};
use crate::entry::{Addresses, Batch, LogId, PartitionIncarnation};
use crate::sync::lock;
use crate::tasks::boxed;
use crate::timing::ElectionTimeout;

const CONCURRENT_READS_MAX: usize = 2;
/// The round-trip time is the minimum of this many samples, so that a busy node is not mistaken for
/// a distant one.
const ROUND_TRIP_SAMPLES: usize = 8;

#[derive(Serialize, Deserialize)]
pub(crate) enum PeerQuery {
    /// Requests the node's report. The sender has applied the entries below this index.
    Report(u64),
    /// Requests committed batches, starting with the batch that holds this offset.
    Committed(PartitionIncarnation, u64),
    /// Requests the batch of the entry at this index, committed or not.
    Batch(u64, Batch),
    StoredRanges,
    /// Requests the range of offsets around this offset that an operator has accepted as
    /// permanently lost.
    AcceptedLoss(PartitionIncarnation, u64),
    /// Makes the node record that an operator has accepted these offsets as permanently lost.
    AdoptLoss(PartitionIncarnation, Range<u64>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum QueryResponse {
    Report(NodeReport, NodeReportDetails),
    Batches(Bytes),
    Deleted,
    Damaged,
    Behind,
    Failed(String),
    StoredRanges(Vec<StoredOffsetRange>),
    AcceptedLoss(Option<Range<u64>>),
}

/// The range of offsets that a node stores for one partition.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoredOffsetRange {
    pub(crate) partition: PartitionIncarnation,
    /// The committed start offset, as far as the node remembers it.
    pub(crate) committed_start: u64,
    pub(crate) stored: Range<u64>,
}

/// The status that a node reports to its peers.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// The highest feature level that the node's release supports.
    pub(crate) supported_level: u32,
    pub(crate) clock_us: u64,
    pub(crate) election_timeout_ms: u64,
    pub(crate) is_suspect: bool,
    /// Whether the node is ready, and knows of no reason why another node should lead instead.
    pub(crate) is_fit_to_lead: bool,
    /// The node's last log entry, if it is the leader.
    #[serde(with = "crate::codec")]
    pub(crate) last: Option<LogId>,
    /// The bytes of the entries that the node has applied and the requester has not. Only a leader
    /// reports them.
    pub(crate) ahead_bytes: u64,
}

/// The part of a report that describes the node's disk and its progress.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NodeReportDetails {
    /// The disk space that the node has available for new appends.
    pub(crate) spare_bytes: u64,
    /// Whether the node is so short of disk space that it stores a batch only if a commit depends
    /// on it.
    pub(crate) is_exhausted: bool,
    /// The address that the node advertises to clients.
    pub(crate) client: String,
    /// A measure of how far the node has caught up: the index of its next entry to apply and, while
    /// it receives a snapshot, the sum of its partitions' committed offsets.
    pub(crate) position: (u64, u64),
    pub(crate) missing_messages: u64,
    pub(crate) problem: Option<String>,
    pub(crate) applied: ApplyProgressReport,
}

/// How far a node has applied the log.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ApplyProgressReport {
    /// The node's apply progress counter. See
    /// [`Store::apply_progress_counter`](crate::store::Store::apply_progress_counter).
    pub(crate) steps: u64,
    /// The index of the last membership entry that the node has applied. The next field lists that
    /// entry's node ids.
    pub(crate) membership_index: u64,
    pub(crate) members: Vec<u64>,
}

/// The connections to the other members and their last reports, for one run of the node.
pub(crate) struct Peers {
    credentials: Credentials,
    election_timeout: ElectionTimeout,
    /// This node's cluster id and node id.
    own_cluster_and_node_id: Mutex<(u128, u64)>,
    nodes: Mutex<BTreeMap<u64, PeerState>>,
    read_permits: Semaphore,
}

#[derive(Default)]
struct PeerState {
    /// The peer address in the membership.
    address_in_membership: String,
    /// The address at which the peer was found after the recorded one stopped working.
    discovered_address: Option<String>,
    /// The details of the peer's last report, and this node's running total of appended bytes when
    /// it requested that report. The peer's reported free space may not reflect later appends.
    report_details_and_local_append_bytes: Option<(NodeReportDetails, u64)>,
    idle_connections: Vec<(Connection, Instant)>,
    last_report: Option<(NodeReport, Instant)>,
    round_trips: [Duration; ROUND_TRIP_SAMPLES],
    /// The highest `NodeReportDetails::position` that the peer has reported, and the time when
    /// it first did so.
    furthest_catch_up_position: Option<((u64, u64), Instant)>,
}

impl Peers {
    pub(crate) fn new(credentials: Credentials, timing: ElectionTimeout) -> Peers {
        Peers {
            credentials,
            election_timeout: timing,
            own_cluster_and_node_id: Mutex::default(),
            nodes: Mutex::default(),
            read_permits: Semaphore::new(CONCURRENT_READS_MAX),
        }
    }

    /// Sets this node's cluster id and node id, and the addresses of all `members`.
    pub(crate) fn set_members(&self, own: (u128, u64), members: &BTreeMap<u64, &String>) {
        *lock(&self.own_cluster_and_node_id) = own;
        let mut nodes = lock(&self.nodes);
        nodes.retain(|id, _| members.contains_key(id));
        for (id, address) in members.iter().filter(|(id, _)| **id != own.1) {
            let peer_state = nodes.entry(*id).or_default();
            if peer_state.address_in_membership != **address {
                (peer_state.address_in_membership, peer_state.discovered_address) =
                    ((*address).clone(), None);
            }
        }
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        lock(&self.nodes).keys().copied().collect()
    }

    fn with_peer<T>(&self, id: u64, access: impl FnOnce(&mut PeerState) -> T) -> Option<T> {
        lock(&self.nodes).get_mut(&id).map(access)
    }

    /// Returns the last report of a reachable node.
    pub(crate) fn recent_report(&self, id: u64) -> Option<NodeReport> {
        let (report, at) = self.with_peer(id, |peer_state| peer_state.last_report)??;
        (at.elapsed() < self.election_timeout.unreachable_timeout()).then_some(report)
    }

    pub(crate) fn recent_reports(&self) -> BTreeMap<u64, NodeReport> {
        self.ids().into_iter().filter_map(|id| Some((id, self.recent_report(id)?))).collect()
    }

    /// The address at which a node is dialled.
    pub(crate) fn address(&self, id: u64) -> Option<String> {
        self.with_peer(id, |peer_state| {
            peer_state
                .discovered_address
                .as_ref()
                .unwrap_or(&peer_state.address_in_membership)
                .clone()
        })
    }

    /// Returns the addresses of a reachable node. They are the `recorded` ones unless the node is
    /// known to have others.
    pub(crate) fn observed_addresses(&self, id: u64, recorded: &Addresses) -> Option<Addresses> {
        self.recent_report(id)?;
        self.with_peer(id, |peer_state| Addresses {
            peer: peer_state.discovered_address.as_ref().unwrap_or(&recorded.peer).clone(),
            client: peer_state
                .report_details_and_local_append_bytes
                .as_ref()
                .map_or(&recorded.client, |(it, _)| &it.client)
                .clone(),
        })
    }

    /// Tries to connect to each unreachable peer at each of `addresses`, and remembers an address
    /// that works. Returns true if any peer is found.
    pub(crate) async fn try_rediscover_unreachable_peers(&self, addresses: &[String]) -> bool {
        let probe = async |(id, address): (u64, &String)| {
            self.address(id)
                .filter(|dialled| dialled != address && self.recent_report(id).is_none())?;
            self.connect(id, address).await.ok()?;
            self.with_peer(id, |peer_state| peer_state.discovered_address = Some(address.clone()))
        };
        let mut probes = Vec::new();
        for id in self.ids() {
            probes.extend(addresses.iter().map(|address| probe((id, address))));
        }
        join_all(probes).await.contains(&Some(()))
    }

    /// Returns the details of a peer's last report, and this node's running total of appended bytes
    /// when it [requested](Peers::refresh_report) that report.
    pub(crate) fn report_details_and_local_append_bytes(
        &self,
        id: u64,
    ) -> Option<(NodeReportDetails, u64)> {
        self.with_peer(id, |peer_state| peer_state.report_details_and_local_append_bytes.clone())?
    }

    pub(crate) fn is_disk_nearly_full(&self, id: u64) -> bool {
        self.report_details_and_local_append_bytes(id).is_some_and(|(it, _)| it.spare_bytes == 0)
    }

    pub(crate) fn is_disk_exhausted(&self, id: u64) -> bool {
        self.recent_report(id)
            .and(self.report_details_and_local_append_bytes(id))
            .is_some_and(|(it, _)| it.is_exhausted)
    }

    /// The progress of a reachable node, and when it last advanced.
    pub(crate) fn catch_up_progress(&self, id: u64) -> Option<(NodeReportDetails, Instant)> {
        let progress =
            self.recent_report(id).and(self.report_details_and_local_append_bytes(id))?.0;
        Some((progress, self.with_peer(id, |peer_state| peer_state.furthest_catch_up_position)??.1))
    }

    /// Returns bounds on a node's current time, assuming that its clock has not jumped since its
    /// last report. The node may have read its clock at any moment of that round trip.
    pub(crate) fn estimated_clock_range_us(&self, id: u64) -> Option<Range<u64>> {
        let ((report, at), round_trip) = self.with_peer(id, |peer_state| {
            Some((peer_state.last_report?, peer_state.round_trips[0]))
        })??;
        let after = |time: Duration| report.clock_us.saturating_add(time.as_micros() as u64);
        Some(after(at.elapsed())..after(at.elapsed() + round_trip))
    }

    /// The round-trip time to the most distant node.
    pub(crate) fn farthest_peer_round_trip(&self) -> Duration {
        let shortest = |peer_state: &PeerState| peer_state.round_trips.into_iter().min();
        lock(&self.nodes).values().filter_map(shortest).max().unwrap_or_default()
    }

    /// Returns the leader lease that an acknowledgement from the node `id` grants. The node votes
    /// for no other candidate during that time.
    pub(crate) fn leader_lease_granted_by(&self, id: u64) -> Duration {
        let Some(report) = self.with_peer(id, |peer_state| peer_state.last_report) else {
            return self.election_timeout.leader_lease_duration();
        };
        let theirs =
            report.map(|(it, _)| ElectionTimeout(Duration::from_millis(it.election_timeout_ms)));
        theirs
            .unwrap_or(ElectionTimeout::DEFAULT)
            .min(self.election_timeout)
            .leader_lease_duration()
    }

    /// Requests a new report from the peer `id`. This node has applied the entries below `applied`,
    /// and `completed` is the running total of the disk bytes of its completed appends.
    pub(crate) async fn refresh_report(&self, id: u64, applied: u64, completed: u64) {
        if let Ok((QueryResponse::Report(report, details), time)) =
            boxed(self.query(id, &PeerQuery::Report(applied))).await
        {
            self.with_peer(id, |peer_state| {
                peer_state.last_report = Some((report, Instant::now()));
                let position = Some(details.position);
                if position > peer_state.furthest_catch_up_position.map(|it| it.0) {
                    peer_state.furthest_catch_up_position = position.zip(Some(Instant::now()));
                }
                peer_state.report_details_and_local_append_bytes = Some((details, completed));
                peer_state.round_trips.rotate_right(1);
                peer_state.round_trips[0] = time;
            });
        }
    }

    pub(crate) async fn query_stored_offset_ranges(
        &self,
        id: u64,
    ) -> io::Result<Vec<StoredOffsetRange>> {
        match boxed(self.query(id, &PeerQuery::StoredRanges)).await?.0 {
            QueryResponse::StoredRanges(ranges) => Ok(ranges),
            _ => Err(unexpected_message()),
        }
    }

    /// Queries the peers in turn, and returns the batches of the first peer that has them. They are
    /// not verified.
    pub(crate) async fn fetch_batches(&self, query: &PeerQuery) -> Result<Bytes, SourceError> {
        if crate::canary::is_enabled("no-repair") {
            return Err(SourceError::Damaged);
        }
        let _permit = self.read_permits.acquire().await;
        let mut ids = self.ids();
        let mut refusals = Vec::new();
        ids.sort_by_cached_key(|id| self.recent_report(*id).is_none());
        for id in ids {
            let unavailable = |why: String| SourceError::Unavailable(format!("node {id}: {why}"));
            refusals.push((
                id,
                match boxed(self.query(id, query)).await.map(|(response, _)| response) {
                    Ok(QueryResponse::Batches(bytes)) => return Ok(bytes),
                    Ok(QueryResponse::Deleted) => SourceError::Deleted,
                    Ok(QueryResponse::Damaged) => SourceError::Damaged,
                    Ok(QueryResponse::Behind) => SourceError::Behind,
                    Ok(QueryResponse::Failed(why)) => unavailable(why),
                    Ok(_) => unavailable(unexpected_message().to_string()),
                    Err(error) => unavailable(error.to_string()),
                },
            ));
        }
        // Every peer has failed, so return the error with the lowest rank. For committed batches, a
        // read error or lag on a reachable peer ranks first: that peer may still supply them, so
        // they must not be reported as lost. A peer that is down ranks after `Damaged` and
        // `Deleted`, so that it does not keep a repair from continuing with the other peers'
        // copies.
        let is_committed = matches!(query, PeerQuery::Committed(..));
        let rank = |(id, why): &(u64, SourceError)| match why {
            SourceError::Unavailable(_) if is_committed && self.recent_report(*id).is_some() => 0,
            SourceError::Behind if is_committed => 1,
            SourceError::Damaged | SourceError::Deleted => 2,
            SourceError::Unavailable(_) => 3,
            _ => 4,
        };
        Err(refusals.into_iter().min_by_key(rank).map_or(SourceError::Behind, |it| it.1))
    }

    /// Returns the range around `offset` that any peer has accepted as lost. It is `Ok(None)` only
    /// if every peer has confirmed that it knows of none.
    pub(crate) async fn find_offsets_accepted_as_lost(
        &self,
        partition: PartitionIncarnation,
        offset: u64,
    ) -> Result<Option<Range<u64>>, SourceError> {
        let _permit = self.read_permits.acquire().await;
        let mut ids = self.ids();
        let mut result = Ok(None);
        ids.sort_by_cached_key(|id| self.recent_report(*id).is_none());
        for id in ids {
            match self.query_lost_offsets(id, &PeerQuery::AcceptedLoss(partition, offset)).await {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(why) => result = Err(SourceError::Unavailable(why)),
            }
        }
        result
    }

    /// Sends a query about offsets that an operator has accepted as lost. An error message names
    /// the node and the remedy.
    pub(crate) async fn query_lost_offsets(
        &self,
        id: u64,
        query: &PeerQuery,
    ) -> Result<Option<Range<u64>>, String> {
        // Use a short timeout for an unresponsive node, so that the error names it before the
        // engine's own timeout expires.
        let timeout = self.recent_report(id).map_or(Duration::from_secs(1), |_| IO_TIMEOUT);
        match with_timeout(timeout, self.query(id, query)).await {
            Ok((QueryResponse::AcceptedLoss(found), _)) => Ok(found),
            Ok((QueryResponse::Failed(why), _)) => Err(format!("node {id}: {why}")),
            Ok(_) => Err(format!("node {id} has not caught up; see its /ready")),
            Err(error) => Err(format!(
                "node {id} is down ({error}); start it, or run \
                 `corelog-broker cluster remove {id}` if it is lost for good"
            )),
        }
    }

    /// Opens a connection for queries. Only the node `id` of this cluster accepts it.
    async fn connect(&self, id: u64, address: &str) -> io::Result<Connection> {
        let (cluster, from) = *lock(&self.own_cluster_and_node_id);
        let call = Request::Raft { cluster, target: id, call: RaftCall::Queries };
        Ok(boxed(request(
            &self.credentials,
            from,
            address,
            &call,
            2 * self.election_timeout.unreachable_timeout(),
        ))
        .await?
        .1)
    }

    /// Returns the response and its round-trip time.
    pub(crate) async fn query(
        &self,
        id: u64,
        query: &PeerQuery,
    ) -> io::Result<(QueryResponse, Duration)> {
        let timeout = 2 * self.election_timeout.unreachable_timeout();
        loop {
            let idle = self.with_peer(id, |peer_state| {
                peer_state
                    .idle_connections
                    .retain(|(_, since)| since.elapsed() < *RECONNECT_AFTER_IDLE);
                peer_state.idle_connections.pop()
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
                    self.with_peer(id, |peer_state| {
                        peer_state.idle_connections.push((connection, Instant::now()))
                    });
                    return Ok((response, sent.elapsed()));
                }
                // The idle connection may be dead because the peer has restarted, so try another.
                Err(error) if is_reused && error.kind() != io::ErrorKind::TimedOut => {}
                Err(error) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::MajorityClockBounds;

    #[test]
    fn clock_reports_that_are_read_late_do_not_mark_the_local_clock_as_wrong() {
        const HOUR_US: u64 = 3_600_000_000;
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, [b'x'; 16]).unwrap();
        let peers =
            Peers::new(Credentials::load(secret.path(), None).unwrap(), ElectionTimeout::DEFAULT);
        for id in [1, 2] {
            let report = NodeReport { clock_us: 5 * HOUR_US, ..NodeReport::default() };
            let mut peer_state =
                PeerState { last_report: Some((report, Instant::now())), ..PeerState::default() };
            peer_state.round_trips[0] = Duration::from_micros(HOUR_US);
            lock(&peers.nodes).insert(id, peer_state);
        }
        let clocks = [1, 2].map(|id| peers.estimated_clock_range_us(id).unwrap());
        let bounds = MajorityClockBounds::new(clocks.into(), 3).unwrap();
        let agrees = |hours| bounds.clamp_time(hours * HOUR_US) == hours * HOUR_US;
        assert_eq!([4, 6, 7].map(agrees), [false, true, false]);
    }
}
