//! Who is connected, on all shards: a table that is looked at, and never waited for.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::wire::response::ClientInfo;
use corelog::consumers::{ClientId, GroupId, Member};

/// The connections, and the logins on them.
pub(crate) struct ClientRegistry {
    created_at: Instant,
    table: Mutex<ConnectionTable>,
    /// Logins so far; the number of each is its session's.
    session_count: AtomicU64,
}

#[derive(Default)]
struct ConnectionTable {
    connections: BTreeMap<u64, ConnectionEntry>,
    /// The connection on which a client id has logged in last.
    latest_connection: HashMap<ClientId, u64>,
    next_number: u64,
}

struct ConnectionEntry {
    peer: SocketAddr,
    client: Option<ClientId>,
    /// Meaningful while there is a `client`.
    user: u32,
    /// Likewise.
    session: u64,
    /// The groups that it joined and has not asked to leave: it is a member, or was evicted. This outlives a
    /// login. Once it has [`JOINED_MAX`] entries, it stands for every group.
    joined_groups: BTreeSet<GroupId>,
    liveness: Arc<Liveness>,
}

/// What every request of a connection looks at or writes, so outside of the lock.
#[derive(Default)]
struct Liveness {
    /// When it was heard of last: seconds since the table began.
    last_active_secs: AtomicU64,
    /// Silent for so long that its memberships have ended.
    is_stale: AtomicBool,
    /// Its client has logged in on another connection since.
    is_fenced: AtomicBool,
}

/// A connection's place in the table, given up when this is dropped.
pub(crate) struct Registration {
    clients: Arc<ClientRegistry>,
    number: u64,
    liveness: Arc<Liveness>,
}

/// Silence after which a member of a group counts as gone, seconds. Clients are heard of every five
/// seconds, whatever they do.
const MEMBER_TIMEOUT_SECS: u64 = 36;

const JOINED_GROUPS_MAX: usize = 256;

impl Default for ClientRegistry {
    fn default() -> Self {
        let (table, session_count) = (Mutex::default(), AtomicU64::new(0));
        ClientRegistry { created_at: Instant::now(), table, session_count }
    }
}

impl ClientRegistry {
    /// Takes a connection in, where fewer than `max` are there.
    pub(crate) fn register(self: &Arc<Self>, peer: SocketAddr, max: usize) -> Option<Registration> {
        let mut table = self.lock();
        if table.connections.len() >= max {
            return None;
        }
        let number = table.next_number;
        table.next_number += 1;
        let liveness = Arc::new(Liveness::default());
        liveness.last_active_secs.store(self.now(), Ordering::Relaxed);
        let entry = ConnectionEntry {
            peer,
            client: None,
            user: 0,
            session: 0,
            joined_groups: BTreeSet::new(),
            liveness: Arc::clone(&liveness),
        };
        table.connections.insert(number, entry);
        Some(Registration { clients: Arc::clone(self), number, liveness })
    }

    /// Lets go of whoever has been silent for too long at `now`: `release` ends what a client is
    /// bound to, and says whether that was anything; who was is marked as stale and answered here.
    ///
    /// `release` is called with the table held, as by [`Seat::log_out`], once for a client at most.
    pub(crate) fn expire_silent_clients(
        &self,
        now: u64,
        mut release: impl FnMut(ClientId) -> bool,
    ) -> Vec<ClientId> {
        let is_silent = |entry: &ConnectionEntry| {
            now.saturating_sub(entry.liveness.last_active_secs.load(Ordering::Relaxed))
                > MEMBER_TIMEOUT_SECS
        };
        let all = self.lock();
        let silent = all.connections.iter().filter(|(_, entry)| is_silent(entry));
        let silent: Vec<u64> = silent.map(|(number, _)| *number).collect();
        drop(all);
        let mut stale = Vec::new();
        for number in silent {
            // One by one: there may be thousands, and others come and go meanwhile.
            let table = self.lock();
            let entry = table.connections.get(&number).filter(|entry| is_silent(entry));
            let Some((entry, client)) = entry.and_then(|entry| Some((entry, entry.client?))) else {
                continue;
            };
            // A client that has logged in elsewhere since is not silent because it is here.
            if table.latest_connection.get(&client) == Some(&number) && release(client) {
                entry.liveness.is_stale.store(true, Ordering::Relaxed);
                stale.push(client);
            }
        }
        stale
    }

    /// Seconds since the table began.
    pub(crate) fn now(&self) -> u64 {
        self.created_at.elapsed().as_secs()
    }

    /// All that are connected, oldest first.
    pub(crate) fn all(&self) -> Vec<(ClientInfo, Option<ClientId>)> {
        self.lock().connections.iter().map(|(number, entry)| entry.describe(*number)).collect()
    }

    /// The connection with this id, as clients know them.
    pub(crate) fn find(&self, id: u32) -> Option<(ClientInfo, Option<ClientId>)> {
        let table = self.lock();
        let mut all = table.connections.iter().map(|(number, entry)| entry.describe(*number));
        all.find(|(connected, _)| connected.id == id)
    }

    /// True if the latest login of `client` is that of `user`, with this session number.
    pub(crate) fn is_logged_in(&self, client: ClientId, user: u32, session: u64) -> bool {
        let table = self.lock();
        let entry =
            table.latest_connection.get(&client).and_then(|number| table.connections.get(number));
        entry.is_some_and(|entry| (entry.user, entry.session) == (user, session))
    }

    /// How many there are.
    pub(crate) fn count(&self) -> usize {
        self.lock().connections.len()
    }

    /// Held for a few look-ups at a time and for what a group does in memory, never across an await.
    /// Nobody asks for it who holds a group's lock.
    fn lock(&self) -> MutexGuard<'_, ConnectionTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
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
        // Clients know the low half of the number.
        let id = number as u32;
        (ClientInfo { id, user: self.client.map(|_| self.user), peer: self.peer }, self.client)
    }
}

impl Registration {
    /// The connection, as clients know it.
    pub(crate) fn id(&self) -> u32 {
        self.number as u32
    }

    /// Notes that the client is there. False where it was away for so long that it counts as gone.
    pub(crate) fn record_activity(&self) -> bool {
        self.liveness.last_active_secs.store(self.clients.now(), Ordering::Relaxed);
        // A look first: the exchange would take the line from other cores at every request.
        !self.liveness.is_stale.load(Ordering::Relaxed)
            || !self.liveness.is_stale.swap(false, Ordering::Relaxed)
    }

    /// Notes that `client` has logged in here, and answers the session's number. Another
    /// connection with the same client id is fenced from now on.
    pub(crate) fn log_in(&self, client: ClientId, user: u32) -> u64 {
        let mut table = self.clients.lock();
        let before = table.latest_connection.insert(client, self.number);
        let mut inherited = BTreeSet::new();
        if let Some(entry) = before.and_then(|number| table.connections.get(&number)) {
            entry.liveness.is_fenced.store(true, Ordering::Release);
            inherited.clone_from(&entry.joined_groups);
        }
        self.liveness.is_fenced.store(false, Ordering::Release);
        let session = self.clients.session_count.fetch_add(1, Ordering::Relaxed) + 1;
        if let Some(entry) = table.connections.get_mut(&self.number) {
            (entry.client, entry.user, entry.session) = (Some(client), user, session);
            inherited.into_iter().for_each(|group| entry.set_joined(group, true));
        }
        session
    }

    /// True where another connection has logged in with the client id of this one since. Asked at
    /// every request, so it takes no lock.
    pub(crate) fn is_fenced(&self) -> bool {
        self.liveness.is_fenced.load(Ordering::Acquire)
    }

    /// Notes that nobody is logged in here any more. Where the client is not logged in anywhere else
    /// either, `release` ends what it is bound to.
    ///
    /// `release` is called with the table held: a login of the same client on another shard comes
    /// before it, and is found, or behind it, so that what it joins stays.
    pub(crate) fn log_out(&self, release: impl FnOnce(ClientId)) {
        let mut table = self.clients.lock();
        let entry = table.connections.get_mut(&self.number);
        let Some(client) = entry.and_then(|entry| entry.client.take()) else { return };
        if table.latest_connection.get(&client) == Some(&self.number) {
            table.latest_connection.remove(&client);
            release(client);
        }
    }

    /// Does something as the client of this connection, unless another connection has logged in with
    /// its id: none does so before it is done.
    pub(crate) fn unless_fenced<T>(&self, act: impl FnOnce() -> T) -> Option<T> {
        let _table = self.clients.lock();
        (!self.is_fenced()).then(act)
    }

    /// Records that this connection has joined `group`, or has left it by its own request.
    pub(crate) fn set_joined(&self, group: GroupId, is_joined: bool) {
        if let Some(entry) = self.clients.lock().connections.get_mut(&self.number) {
            entry.set_joined(group, is_joined);
        }
    }

    /// Runs `act` unless this connection, or the one on which `who` is logged in, is a member of the group or
    /// was evicted from it. Nobody joins a group meanwhile.
    pub(crate) fn unless_group_member<T>(
        &self,
        who: Member,
        act: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let table = self.clients.lock();
        let is_outsider =
            |number| table.connections.get(number).is_some_and(|it| !it.has_joined(who.group));
        (is_outsider(&self.number) && is_outsider(table.latest_connection.get(&who.client)?))
            .then(act)?
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // Whoever has a login to end has ended it before.
        self.log_out(|_| ());
        self.clients.lock().connections.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> SocketAddr {
        "127.0.0.1:4000".parse().unwrap()
    }

    fn register(clients: &Arc<ClientRegistry>) -> Registration {
        clients.register(peer(), 2).expect("there is room")
    }

    /// Whose memberships end by a logout.
    fn released_by_logout(registration: &Registration) -> Option<ClientId> {
        let mut gone = None;
        registration.log_out(|client| gone = Some(client));
        gone
    }

    #[test]
    fn the_latest_login_of_a_client_fences_its_other_connections() {
        let clients = Arc::new(ClientRegistry::default());
        let (one, other) = (register(&clients), register(&clients));
        let me = ClientId(7);
        assert_eq!(one.log_in(me, 0), 1);
        assert!(!one.is_fenced());
        assert_eq!(other.log_in(me, 0), 2);
        assert!(one.is_fenced() && !other.is_fenced());
        assert_eq!(released_by_logout(&one), None, "the client is still there, elsewhere");
        assert_eq!(one.unless_fenced(|| 7), None);
        assert_eq!(other.unless_fenced(|| 7), Some(7));
        assert_eq!(released_by_logout(&other), Some(me));
        assert_eq!(released_by_logout(&other), None, "once");
        assert!(one.is_fenced(), "also when the other one has gone");
        one.log_in(me, 0);
        assert!(!one.is_fenced());
        one.log_in(me, 0);
        assert!(!one.is_fenced(), "nobody fences itself");
    }

    #[test]
    fn a_silent_group_member_is_reported_as_stale_once() {
        let clients = Arc::new(ClientRegistry::default());
        let (member, other) = (register(&clients), register(&clients));
        member.log_in(ClientId(1), 0);
        other.log_in(ClientId(2), 0);
        let is_member = |client| client == ClientId(1);
        let now = clients.now();
        assert_eq!(clients.expire_silent_clients(now + MEMBER_TIMEOUT_SECS, is_member), []);
        assert!(member.record_activity());
        assert_eq!(
            clients.expire_silent_clients(now + MEMBER_TIMEOUT_SECS + 2, is_member),
            [ClientId(1)]
        );
        assert!(!member.record_activity() && member.record_activity());
        assert!(other.record_activity(), "who is in no group may be silent");
    }

    /// An old connection that hangs says nothing about the client, which is at work elsewhere.
    #[test]
    fn silence_on_a_superseded_connection_does_not_expire_the_client() {
        let clients = Arc::new(ClientRegistry::default());
        let (old, new) = (register(&clients), register(&clients));
        old.log_in(ClientId(1), 0);
        new.log_in(ClientId(1), 0);
        let late = clients.now() + MEMBER_TIMEOUT_SECS + 2;
        new.liveness.last_active_secs.store(late, Ordering::Relaxed);
        assert_eq!(clients.expire_silent_clients(late, |_| true), []);
    }

    /// A client that goes on one shard while it comes on another one: its new membership is never
    /// ended by its old connection.
    #[test]
    fn a_login_that_races_with_a_logout_keeps_its_membership() {
        for _ in 0..2000 {
            let clients = Arc::new(ClientRegistry::default());
            let (old, new) = (register(&clients), register(&clients));
            let me = ClientId(1);
            old.log_in(me, 0);
            let is_member = AtomicBool::new(true);
            std::thread::scope(|scope| {
                scope.spawn(|| old.log_out(|_| is_member.store(false, Ordering::SeqCst)));
                scope.spawn(|| {
                    new.log_in(me, 0);
                    new.unless_fenced(|| is_member.store(true, Ordering::SeqCst)).unwrap();
                });
            });
            assert!(is_member.load(Ordering::SeqCst));
        }
    }

    #[test]
    fn a_closed_connection_is_no_longer_listed() {
        let clients = Arc::new(ClientRegistry::default());
        let (one, other) = (register(&clients), register(&clients));
        other.log_in(ClientId(3), 5);
        let listed: Vec<_> = clients.all().iter().map(|(c, _)| (c.id, c.user)).collect();
        assert_eq!(listed, [(0, None), (1, Some(5))]);
        assert!(clients.register(peer(), 2).is_none(), "two are enough");
        drop(one);
        assert_eq!(clients.count(), 1);
        assert!(clients.find(0).is_none() && clients.find(1).is_some());
    }
}
