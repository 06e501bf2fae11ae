//! The registry of the connections of all shards. Its lock is only held briefly, never across an
//! await.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use crate::sync::lock;
use crate::wire::response::ClientInfo;
use corelog::internal::{ClientId, GroupId, Member};

/// All open connections and their logins.
pub(crate) struct ClientRegistry {
    created_at: Instant,
    table: Mutex<ConnectionTable>,
}

#[derive(Default)]
struct ConnectionTable {
    connections_by_number: BTreeMap<u64, ConnectionEntry>,
    /// The connection on which each client id logged in most recently.
    latest_connection_by_client: HashMap<ClientId, u64>,
    next_connection_number: u64,
    /// The number of logins so far, from which each login gets its session number.
    last_session_number: u64,
}

struct ConnectionEntry {
    peer: SocketAddr,
    client: Option<ClientId>,
    /// The user's id. Valid only while `client` is set.
    user_id: u32,
    /// The session number. Valid only while `client` is set.
    session_number: u64,
    /// The groups that the connection has joined and not explicitly left. This includes groups from
    /// which it was removed without asking. A logout does not clear the set. To bound its size, a
    /// set with [`JOINED_GROUPS_MAX`] entries is treated as containing every group.
    joined_groups: BTreeSet<GroupId>,
    liveness: Arc<Liveness>,
}

/// The state that every request of a connection reads or writes, which is therefore kept outside
/// the lock.
#[derive(Default)]
struct Liveness {
    /// The time of the last request, in seconds since the registry was created.
    last_request_at_secs: AtomicU64,
    /// Whether the client was silent for so long that its group memberships were ended.
    has_timed_out: AtomicBool,
    /// Whether the client has since logged in on another connection.
    is_fenced_by_newer_login: AtomicBool,
}

/// A connection's entry in the registry. Dropping this removes the entry.
pub(crate) struct Registration {
    clients: Arc<ClientRegistry>,
    connection_number: u64,
    liveness: Arc<Liveness>,
}

/// The seconds of silence after which a group member is considered dead. Clients send a heartbeat
/// every five seconds.
const GROUP_MEMBER_TIMEOUT_SECS: u64 = 36;

const JOINED_GROUPS_MAX: usize = 256;

impl Default for ClientRegistry {
    fn default() -> Self {
        ClientRegistry { created_at: Instant::now(), table: Mutex::default() }
    }
}

impl ClientRegistry {
    /// Registers a connection. Returns `None` if `max` connections are already open.
    pub(crate) fn register(self: &Arc<Self>, peer: SocketAddr, max: usize) -> Option<Registration> {
        let mut table = self.lock();
        if table.connections_by_number.len() >= max {
            return None;
        }
        let number = table.next_connection_number;
        table.next_connection_number += 1;
        let liveness = Arc::new(Liveness::default());
        liveness.last_request_at_secs.store(self.elapsed_secs(), Ordering::Relaxed);
        let entry = ConnectionEntry {
            peer,
            client: None,
            user_id: 0,
            session_number: 0,
            joined_groups: BTreeSet::new(),
            liveness: Arc::clone(&liveness),
        };
        table.connections_by_number.insert(number, entry);
        Some(Registration { clients: Arc::clone(self), connection_number: number, liveness })
    }

    /// Expires the clients that have been silent for too long at `now`. `release` ends a client's
    /// group memberships, and returns whether it had any. Clients that had any are marked as timed
    /// out and returned.
    ///
    /// As in [`Registration::log_out`], `release` is called with the table locked, at most once per
    /// client.
    pub(crate) fn expire_silent_clients(
        &self,
        now: u64,
        mut release: impl FnMut(ClientId) -> bool,
    ) -> Vec<ClientId> {
        let is_silent = |entry: &ConnectionEntry| {
            now.saturating_sub(entry.liveness.last_request_at_secs.load(Ordering::Relaxed))
                > GROUP_MEMBER_TIMEOUT_SECS
        };
        let all = self.lock();
        let silent = all.connections_by_number.iter().filter(|(_, entry)| is_silent(entry));
        let silent: Vec<u64> = silent.map(|(number, _)| *number).collect();
        drop(all);
        let mut stale = Vec::new();
        for number in silent {
            // Lock once per connection: there may be thousands, and other clients must be able to
            // connect and disconnect meanwhile.
            let table = self.lock();
            let entry = table.connections_by_number.get(&number).filter(|entry| is_silent(entry));
            let Some((entry, client)) = entry.and_then(|entry| Some((entry, entry.client?))) else {
                continue;
            };
            // Silence on an old connection does not count if the client has since logged in on
            // another one.
            if table.latest_connection_by_client.get(&client) == Some(&number) && release(client) {
                entry.liveness.has_timed_out.store(true, Ordering::Relaxed);
                stale.push(client);
            }
        }
        stale
    }

    /// The seconds since the registry was created.
    pub(crate) fn elapsed_secs(&self) -> u64 {
        self.created_at.elapsed().as_secs()
    }

    /// Returns all connections, oldest first.
    pub(crate) fn list_connections(&self) -> Vec<(ClientInfo, Option<ClientId>)> {
        self.lock()
            .connections_by_number
            .iter()
            .map(|(number, entry)| entry.describe(*number))
            .collect()
    }

    /// Finds a connection by the id that the protocol reports for it.
    pub(crate) fn find_by_connection_id(&self, id: u32) -> Option<(ClientInfo, Option<ClientId>)> {
        let table = self.lock();
        let mut all =
            table.connections_by_number.iter().map(|(number, entry)| entry.describe(*number));
        all.find(|(connected, _)| connected.id == id)
    }

    /// Whether the latest login of `client` belongs to `user` and has this session number.
    pub(crate) fn is_logged_in(&self, client: ClientId, user: u32, session: u64) -> bool {
        let table = self.lock();
        let entry = table
            .latest_connection_by_client
            .get(&client)
            .and_then(|number| table.connections_by_number.get(number));
        entry.is_some_and(|entry| (entry.user_id, entry.session_number) == (user, session))
    }

    /// The number of open connections.
    pub(crate) fn connection_count(&self) -> usize {
        self.lock().connections_by_number.len()
    }

    /// Locks the table. The lock is held only for a few look-ups or an in-memory group operation,
    /// never across an await. It must not be taken while holding a group's lock.
    fn lock(&self) -> MutexGuard<'_, ConnectionTable> {
        lock(&self.table)
    }
}

impl ConnectionEntry {
    fn set_joined(&mut self, group: GroupId, is_joined: bool) {
        if self.joined_groups.len() < JOINED_GROUPS_MAX {
            match is_joined {
                true => self.joined_groups.insert(group),
                false => self.joined_groups.remove(&group),
            };
        }
    }

    fn has_joined(&self, group: GroupId) -> bool {
        self.joined_groups.len() == JOINED_GROUPS_MAX || self.joined_groups.contains(&group)
    }

    fn describe(&self, number: u64) -> (ClientInfo, Option<ClientId>) {
        // The protocol's id is the low 32 bits of the connection number.
        let id = number as u32;
        (
            ClientInfo { id, user_id: self.client.map(|_| self.user_id), peer: self.peer },
            self.client,
        )
    }
}

impl Registration {
    /// The connection's id in the protocol.
    pub(crate) fn connection_id(&self) -> u32 {
        self.connection_number as u32
    }

    /// Records a request from the client. Returns false, once, if the client's group memberships
    /// were ended since its previous request because it was silent for too long.
    pub(crate) fn record_activity_and_check_alive(&self) -> bool {
        self.liveness.last_request_at_secs.store(self.clients.elapsed_secs(), Ordering::Relaxed);
        // Load before swapping: a swap would take the cache line away from other cores on every
        // request.
        !self.liveness.has_timed_out.load(Ordering::Relaxed)
            || !self.liveness.has_timed_out.swap(false, Ordering::Relaxed)
    }

    /// Records that `client` has logged in on this connection, and returns the session number. Any
    /// other connection with the same client id is fenced from now on.
    pub(crate) fn log_in(&self, client: ClientId, user: u32) -> u64 {
        let mut table = self.clients.lock();
        let before = table.latest_connection_by_client.insert(client, self.connection_number);
        let mut inherited = BTreeSet::new();
        if let Some(entry) = before.and_then(|number| table.connections_by_number.get(&number)) {
            entry.liveness.is_fenced_by_newer_login.store(true, Ordering::Release);
            inherited.clone_from(&entry.joined_groups);
        }
        self.liveness.is_fenced_by_newer_login.store(false, Ordering::Release);
        table.last_session_number += 1;
        let session = table.last_session_number;
        if let Some(entry) = table.connections_by_number.get_mut(&self.connection_number) {
            (entry.client, entry.user_id, entry.session_number) = (Some(client), user, session);
            inherited.into_iter().for_each(|group| entry.set_joined(group, true));
        }
        session
    }

    /// Whether another connection has since logged in with the same client id. This is checked on
    /// every request, so it takes no lock.
    pub(crate) fn is_fenced(&self) -> bool {
        self.liveness.is_fenced_by_newer_login.load(Ordering::Acquire)
    }

    /// Records a logout. Unless the client is logged in on another connection, `release` is called
    /// to end its group memberships.
    ///
    /// `release` runs with the table locked. A concurrent login of the same client on another shard
    /// therefore either comes first and prevents the release, or comes afterwards and keeps the
    /// groups that it joins.
    pub(crate) fn log_out(&self, release: impl FnOnce(ClientId)) {
        let mut table = self.clients.lock();
        let entry = table.connections_by_number.get_mut(&self.connection_number);
        let Some(client) = entry.and_then(|entry| entry.client.take()) else { return };
        if table.latest_connection_by_client.get(&client) == Some(&self.connection_number) {
            table.latest_connection_by_client.remove(&client);
            release(client);
        }
    }

    /// Runs `act` unless this connection is fenced. The table stays locked, so no login can fence
    /// it while `act` runs.
    pub(crate) fn run_unless_fenced<T>(&self, act: impl FnOnce() -> T) -> Option<T> {
        let _table = self.clients.lock();
        (!self.is_fenced()).then(act)
    }

    /// Records that this connection has joined `group`, or has left it by its own request.
    pub(crate) fn set_joined(&self, group: GroupId, is_joined: bool) {
        if let Some(entry) =
            self.clients.lock().connections_by_number.get_mut(&self.connection_number)
        {
            entry.set_joined(group, is_joined);
        }
    }

    /// Runs `act` unless this connection, or the connection on which the client of `member` is
    /// logged in, has joined the group and not explicitly left it. No client can join a group while
    /// `act` runs.
    pub(crate) fn run_unless_group_member<T>(
        &self,
        member: Member,
        act: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let table = self.clients.lock();
        let is_outsider = |number| {
            table.connections_by_number.get(number).is_some_and(|it| !it.has_joined(member.group))
        };
        (is_outsider(&self.connection_number)
            && is_outsider(table.latest_connection_by_client.get(&member.client)?))
        .then(act)?
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // The session has already logged out and ended its memberships, so there is nothing to
        // release.
        self.log_out(|_| ());
        self.clients.lock().connections_by_number.remove(&self.connection_number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> SocketAddr {
        "127.0.0.1:4000".parse().unwrap()
    }

    fn register(clients: &Arc<ClientRegistry>) -> Registration {
        clients.register(peer(), 2).expect("below the connection limit")
    }

    /// Logs out, and returns the client whose memberships were released, if any.
    fn log_out_and_get_released_client(registration: &Registration) -> Option<ClientId> {
        let mut released = None;
        registration.log_out(|client| released = Some(client));
        released
    }

    #[test]
    fn the_latest_login_of_a_client_fences_its_other_connections() {
        let clients = Arc::new(ClientRegistry::default());
        let one = register(&clients);
        let other = register(&clients);
        let me = ClientId(7);
        assert_eq!(one.log_in(me, 0), 1);
        assert!(!one.is_fenced());
        assert_eq!(other.log_in(me, 0), 2);
        assert!(one.is_fenced() && !other.is_fenced());
        assert_eq!(log_out_and_get_released_client(&one), None, "logged in on another connection");
        assert_eq!(one.run_unless_fenced(|| 7), None);
        assert_eq!(other.run_unless_fenced(|| 7), Some(7));
        assert_eq!(log_out_and_get_released_client(&other), Some(me));
        assert_eq!(log_out_and_get_released_client(&other), None, "once");
        assert!(one.is_fenced(), "also when the other one has gone");
        one.log_in(me, 0);
        assert!(!one.is_fenced());
        one.log_in(me, 0);
        assert!(!one.is_fenced(), "nobody fences itself");
    }

    #[test]
    fn a_silent_group_members_timeout_is_reported_only_on_its_next_request() {
        let clients = Arc::new(ClientRegistry::default());
        let member = register(&clients);
        let other = register(&clients);
        member.log_in(ClientId(1), 0);
        other.log_in(ClientId(2), 0);
        let is_member = |client| client == ClientId(1);
        let now = clients.elapsed_secs();
        assert_eq!(clients.expire_silent_clients(now + GROUP_MEMBER_TIMEOUT_SECS, is_member), []);
        assert!(member.record_activity_and_check_alive());
        assert_eq!(
            clients.expire_silent_clients(now + GROUP_MEMBER_TIMEOUT_SECS + 2, is_member),
            [ClientId(1)]
        );
        assert!(
            !member.record_activity_and_check_alive() && member.record_activity_and_check_alive()
        );
        assert!(other.record_activity_and_check_alive(), "a client without groups never times out");
    }

    /// The client is still active on its new connection, so the hung one must be ignored.
    #[test]
    fn silence_on_a_superseded_connection_does_not_expire_the_client() {
        let clients = Arc::new(ClientRegistry::default());
        let old = register(&clients);
        let new = register(&clients);
        old.log_in(ClientId(1), 0);
        new.log_in(ClientId(1), 0);
        let late = clients.elapsed_secs() + GROUP_MEMBER_TIMEOUT_SECS + 2;
        new.liveness.last_request_at_secs.store(late, Ordering::Relaxed);
        assert_eq!(clients.expire_silent_clients(late, |_| true), []);
    }

    /// A client logs out on one shard while it logs in on another. The old connection must never
    /// end the new membership.
    #[test]
    fn a_logout_does_not_end_the_group_membership_of_a_concurrent_login_of_the_same_client() {
        for _ in 0..2000 {
            let clients = Arc::new(ClientRegistry::default());
            let old = register(&clients);
            let new = register(&clients);
            let me = ClientId(1);
            old.log_in(me, 0);
            let is_member = AtomicBool::new(true);
            std::thread::scope(|scope| {
                scope.spawn(|| old.log_out(|_| is_member.store(false, Ordering::SeqCst)));
                scope.spawn(|| {
                    new.log_in(me, 0);
                    new.run_unless_fenced(|| is_member.store(true, Ordering::SeqCst)).unwrap();
                });
            });
            assert!(is_member.load(Ordering::SeqCst));
        }
    }

    #[test]
    fn a_closed_connection_is_no_longer_listed() {
        let clients = Arc::new(ClientRegistry::default());
        let one = register(&clients);
        let other = register(&clients);
        other.log_in(ClientId(3), 5);
        let listed: Vec<_> =
            clients.list_connections().iter().map(|(c, _)| (c.id, c.user_id)).collect();
        assert_eq!(listed, [(0, None), (1, Some(5))]);
        assert!(clients.register(peer(), 2).is_none(), "the limit is reached");
        drop(one);
        assert_eq!(clients.connection_count(), 1);
        assert!(
            clients.find_by_connection_id(0).is_none()
                && clients.find_by_connection_id(1).is_some()
        );
    }
}
