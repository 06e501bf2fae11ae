//! Publishes the table of users to all shards, and stores changes on a thread of its own.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;

use arc_swap::ArcSwap;
use corelog_cluster::{Cluster, Record, WriteError};
use futures_lite::future::block_on;

use super::file;
use super::principal::Principal;
use super::table::{UserChange, UserChangeError, UserEdit, UserTable};
use super::user::User;
use crate::root_user::ROOT_ID;
use crate::sync::lock;
use crate::{credentials, private_file};

/// The capacity of the queue of changes. Further changes get a retryable refusal.
const CHANGE_QUEUE_CAPACITY: usize = 256;

/// The limit on one user's changes in flight, so that a flood of changes cannot delay logins or
/// that user's revocation.
const IN_FLIGHT_CHANGES_PER_USER_MAX: usize = 4;

type ChangeResult = Result<Arc<User>, UserChangeError>;

/// The users of a broker. Reading takes no lock.
pub(crate) struct UserStore {
    shared_table: Arc<SharedUserTable>,
    change_queue: SyncSender<(Principal, UserChange, oneshot::Sender<ChangeResult>)>,
    in_flight_changes_by_user: Mutex<HashMap<u32, usize>>,
}

/// A guard that counts one in-flight change of a user.
pub(crate) struct InFlightChangeGuard<'a>(&'a UserStore, u32);

impl Drop for InFlightChangeGuard<'_> {
    fn drop(&mut self) {
        let mut counts = lock(&self.0.in_flight_changes_by_user);
        if let Some(count @ 2..) = counts.remove(&self.1) {
            counts.insert(self.1, count - 1);
        }
    }
}

/// The current table of users. It is aligned, because every request reads it and it must share no
/// cache line with frequently written data.
#[repr(align(128))]
struct SharedUserTable {
    table: ArcSwap<UserTable>,
    /// Incremented after each replacement of `table`.
    table_version: AtomicU64,
    /// The data directory. `None` once the [`DataDirWriteGuard`] is dropped.
    data_dir: Mutex<Option<PathBuf>>,
    /// The cluster, if any. Changes are then proposed to it, and take effect through
    /// [`Record::replace`].
    cluster: Mutex<Option<Cluster>>,
}

/// The right to write to the data directory. Dropping it waits for the write in progress, so it must be
/// dropped before the engine unlocks the directory.
pub(crate) struct DataDirWriteGuard(Arc<SharedUserTable>);

impl Drop for DataDirWriteGuard {
    fn drop(&mut self) {
        *lock(&self.0.data_dir) = None;
        *lock(&self.0.cluster) = None;
    }
}

impl UserStore {
    /// Starts the thread that stores changes. It ends when the `UserStore` is dropped.
    pub(crate) fn start(
        data: &Path,
        table: UserTable,
    ) -> io::Result<(UserStore, DataDirWriteGuard)> {
        let table = ArcSwap::from_pointee(table);
        let generation = AtomicU64::new(0);
        let data = Mutex::new(Some(data.to_owned()));
        let cluster = Mutex::default();
        let published =
            Arc::new(SharedUserTable { table, table_version: generation, data_dir: data, cluster });
        let (changes, waiting) = sync_channel(CHANGE_QUEUE_CAPACITY);
        let users = UserStore {
            shared_table: Arc::clone(&published),
            change_queue: changes,
            in_flight_changes_by_user: Mutex::default(),
        };
        let writer = DataDirWriteGuard(Arc::clone(&published));
        thread::Builder::new().name("broker-users".to_owned()).spawn(move || {
            for (author, change, outcome) in waiting {
                let _ = outcome.send(published.commit(&author, change));
            }
        })?;
        Ok((users, writer))
    }

    /// Returns the users as the [`Record`] that a cluster replicates.
    pub(crate) fn replicated_record(&self) -> Arc<dyn Record> {
        Arc::<SharedUserTable>::clone(&self.shared_table)
    }

    /// From now on, changes are made through `cluster`.
    pub(crate) fn enable_replication(&self, cluster: Cluster) {
        *lock(&self.shared_table.cluster) = Some(cluster);
    }

    pub(crate) fn table(&self) -> Arc<UserTable> {
        self.shared_table.table.load_full()
    }

    /// Returns a counter that increases whenever the table changes. A table that is read afterwards
    /// is at least that new.
    pub(super) fn table_version(&self) -> u64 {
        self.shared_table.table_version.load(Ordering::Acquire)
    }

    /// Counts a change against its author's limit. Hold the guard from before any password is
    /// hashed until the change is made.
    pub(crate) fn reserve_in_flight_change(
        &self,
        author: u32,
    ) -> Result<InFlightChangeGuard<'_>, UserChangeError> {
        let mut counts = lock(&self.in_flight_changes_by_user);
        let count = Some(counts.entry(author).or_default())
            .filter(|count| **count < IN_FLIGHT_CHANGES_PER_USER_MAX);
        *count.ok_or(UserChangeError::Busy)? += 1;
        Ok(InFlightChangeGuard(self, author))
    }

    /// Applies a change. On success it is durable and in effect on all shards.
    pub(crate) async fn apply_change(&self, author: Principal, change: UserChange) -> ChangeResult {
        let (sender, outcome) = oneshot::channel();
        self.change_queue.try_send((author, change, sender)).map_err(|_| UserChangeError::Busy)?;
        outcome.await.unwrap_or(Err(UserChangeError::Busy))
    }
}

impl SharedUserTable {
    fn commit(&self, author: &Principal, change: UserChange) -> ChangeResult {
        let cluster =
            lock(&self.cluster).clone().map(|cluster| (cluster.record_version(), cluster));
        let is_root_password =
            matches!(change, UserChange::Edit(ROOT_ID, UserEdit::Password { .. }));
        let before = self.table.load_full();
        // Refuse the change if the permissions of the requesting user changed while it was queued.
        // Otherwise a queued change could restore permissions that were just revoked. The client
        // retries the change, which is then checked against the new permissions.
        if !author.has_same_access_in(&before) {
            return Err(UserChangeError::Busy);
        }
        let (table, user) = before.apply(change)?;
        let bytes = file::encode(&table);
        // The one-byte margin allows a user to be deactivated even if the file is full, because
        // `false` is a byte longer than `true`.
        if bytes.len() > file::BYTES_MAX && bytes.len() > file::encode(&before).len() + 1 {
            return Err(UserChangeError::TableFull);
        }
        if let Some((version, cluster)) = cluster {
            return match block_on(
                cluster.replace_record(version, encode_replicated_state(&table, &bytes)),
            ) {
                Ok(()) => Ok(user),
                Err(WriteError::Unknown) => Err(UserChangeError::OutcomeUnknown),
                Err(_) => Err(UserChangeError::Busy),
            };
        }
        let data = lock(&self.data_dir);
        let data = data.as_ref().ok_or(UserChangeError::Busy)?;
        // The superseded root password is recorded first, so that no crash can bring it back.
        private_file::replace(data, file::NAME, &bytes)?;
        if is_root_password {
            credentials::store_root_password_hash(data, &user.password)?;
        }
        self.publish(table);
        Ok(user)
    }

    fn publish(&self, table: UserTable) {
        self.table.store(Arc::new(table));
        self.table_version.fetch_add(1, Ordering::Release);
    }
}

/// Encodes the replicated state: a line with the root user's password hash, followed by the
/// contents of the users `file`.
fn encode_replicated_state(table: &UserTable, file: &[u8]) -> Vec<u8> {
    let hash = table.get(ROOT_ID).map_or("", |root| &root.password);
    [hash.as_bytes(), b"\n", file].concat()
}

/// Returns the root user's password hash, the contents of the users file, and the table of both.
fn decode_replicated_state(state: &[u8]) -> io::Result<(&str, &str, UserTable)> {
    let text = str::from_utf8(state).ok().and_then(|text| text.split_once('\n'));
    let (hash, users) = text.ok_or(io::ErrorKind::InvalidData)?;
    let table = file::decode(users.as_bytes()).map_err(io::Error::other)?;
    Ok((hash, users, table.with_root_password(hash.to_owned())))
}

impl Record for SharedUserTable {
    fn current(&self) -> Vec<u8> {
        let table = self.table.load();
        encode_replicated_state(&table, &file::encode(&table))
    }

    /// Returns `state` with the root user's password hash replaced by `hash`.
    fn amend(&self, state: &[u8], hash: &[u8]) -> io::Result<Vec<u8>> {
        let new_hash = str::from_utf8(hash).ok().filter(|_| credentials::is_well_formed(hash));
        let new_hash = new_hash.ok_or(io::ErrorKind::InvalidData)?.trim_ascii().to_owned();
        let (old_hash, _, table) = decode_replicated_state(state)?;
        let edit = UserEdit::Password { expected_old_hash: old_hash.to_owned(), new_hash };
        let (table, _) = table.apply(UserChange::Edit(ROOT_ID, edit)).map_err(io::Error::other)?;
        Ok(encode_replicated_state(&table, &file::encode(&table)))
    }

    fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        if bytes == self.current() {
            return Ok(());
        }
        let (hash, users, table) = decode_replicated_state(bytes)?;
        let data = lock(&self.data_dir);
        let data = data.as_ref().ok_or_else(|| io::Error::other("the broker is stopping"))?;
        private_file::replace(data, file::NAME, users.as_bytes())?;
        credentials::store_root_password_hash(data, hash)?;
        self.publish(table.with_deactivation_counts_from(&self.table.load()));
        Ok(())
    }
}
