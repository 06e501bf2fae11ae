//! The catalog's tables in redb. The file I/O is synchronous, so only the catalog's thread may use
//! them.
//!
//! Every change is one transaction, which is durable on return. A new file is renamed into place
//! only when it is complete, so a crash during the first open leaves no partial catalog.
//!
//! After an error the file is no longer trusted. A failed write or sync leaves the file and the
//! page cache in an unknown state, and a later successful sync proves nothing. Before the next
//! change, all rows are therefore written from memory to a new file, which replaces the old file.

use std::cell::{Cell, RefCell};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use corelog_format::catalog::{
    self as schema, TopicKey, VERSION_JOURNALED, VERSION_LATEST, VERSION_MIN, VERSION_UNJOURNALED,
    meta,
};
use corelog_format::names;
use corelog_io::{IoError, IoOp, replaced_error};
use corelog_runtime::Identity;
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{
    Builder, Database, Durability, Key, ReadOnlyTable, ReadableDatabase, ReadableTable,
    StorageBackend, TableDefinition, TableError, Value, WriteTransaction,
};

use super::record::{GroupRecord, PartitionRecord, StreamRecord, TopicRecord};
use super::row::Row;
use super::{BucketOwnerClaim, CatalogError, EndedIncarnation, disk_reserve, row_key};
use crate::data_dir::{durable, proven};
use crate::groups::GroupId;
use crate::observe::EventLogger;

/// The size of the database's page cache.
const CACHE_BYTES: usize = 16 << 20;

const META: TableDefinition<'_, &str, u64> = definition(schema::META);
const STREAMS: TableDefinition<'_, u32, &[u8]> = definition(schema::STREAMS);
const TOPICS: TableDefinition<'_, u32, &[u8]> = definition(schema::TOPICS);
const PARTITIONS: TableDefinition<'_, u64, &[u8]> = definition(schema::PARTITIONS);
const GROUPS: TableDefinition<'_, u64, &[u8]> = definition(schema::GROUPS);
const DIRECTORY_TOMBSTONES: TableDefinition<'_, (u64, u64), ()> =
    definition(schema::DIRECTORY_TOMBSTONES);
const PENDING_DIRECTORIES: TableDefinition<'_, u64, ()> = definition(schema::PENDING_DIRECTORIES);
const BUCKET_TOMBSTONES: TableDefinition<'_, u64, ()> = definition(schema::BUCKET_TOMBSTONES);
const DELETION_GRACE_PERIOD_STARTS: TableDefinition<'_, u64, u64> =
    definition(schema::DELETION_GRACE_PERIOD_STARTS);

const fn definition<K: Key + 'static, V: Value + 'static>(
    table: schema::Table<K, V>,
) -> TableDefinition<'static, K, V> {
    TableDefinition::new(table.name)
}

/// The catalog file.
#[derive(Debug)]
pub(crate) struct CatalogStore {
    /// `None` after a failed change, until the file has been rewritten.
    database: RefCell<Option<Database>>,
    /// Whether `database` is an in-memory copy, because the file was read-only. A change must then
    /// rewrite the file.
    is_memory_copy: Cell<bool>,
    path: PathBuf,
    /// The file that was last opened or written at `path`.
    identity: Cell<Option<Identity>>,
    events: EventLogger,
}

impl CatalogStore {
    /// Opens the catalog at `path`, creating an empty catalog if the file does not exist.
    pub(super) fn open(
        path: &Path,
        now_us: u64,
        events: EventLogger,
    ) -> Result<CatalogStore, CatalogError> {
        // Do not follow symbolic links: a dangling link must not cause an empty catalog to be
        // created.
        match fs::symlink_metadata(path) {
            Ok(meta) if meta.is_file() => {}
            Ok(_) => return Err(damaged_error(path, "it is not a regular file")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                create(path, &empty_catalog_rows(now_us))?;
            }
            Err(error) => return Err(IoError::new(IoOp::Open, path, error).into()),
        }
        let is_memory_copy = Cell::new(false);
        let database = open(path).or_else(|error| match error {
            CatalogError::Io(error) if error.is_read_only() => {
                is_memory_copy.set(true);
                open_memory_copy(path)
            }
            CatalogError::Io(error) if error.is_full() => {
                disk_reserve::release_space_if_disk_full(path);
                open(path)
            }
            error => Err(error),
        })?;
        let store = CatalogStore {
            database: RefCell::new(None),
            is_memory_copy,
            path: path.to_owned(),
            identity: Cell::new(Identity::at(path).ok().flatten()),
            events,
        };
        store.check_version(&database)?;
        store.database.replace(Some(database));
        disk_reserve::reserve_disk_space(path);
        Ok(store)
    }

    fn check_version(&self, database: &Database) -> Result<(), CatalogError> {
        let read = database.begin_read().map_err(|e| self.convert_error(e))?;
        let meta = read.open_table(META).map_err(|e| self.convert_error(e))?;
        let version =
            meta.get(meta::VERSION).map_err(|e| self.convert_error(e))?.map(|v| v.value());
        match version {
            Some(VERSION_MIN..=VERSION_LATEST) => Ok(()),
            Some(found) if found > VERSION_LATEST => Err(CatalogError::Newer {
                what: "catalog",
                found: u32::try_from(found).unwrap_or(u32::MAX),
                known: VERSION_LATEST as u32,
            }),
            Some(found @ 1..VERSION_MIN) => Err(CatalogError::Older { found: found as u32 }),
            found => Err(self.damaged_error(format!("its version is {found:?}"))),
        }
    }

    /// Returns all rows, in the order that [`super::model::CatalogModel::load`] requires.
    pub(super) fn rows(&self) -> Result<Vec<Row>, CatalogError> {
        let database = self.database.borrow();
        let database = database.as_ref().expect("rows are read before anything is changed");
        let read = database.begin_read().map_err(|e| self.convert_error(e))?;
        let mut rows = Vec::new();
        let meta = read.open_table(META).map_err(|e| self.convert_error(e))?;
        let optional = |key| match meta.get(key) {
            Ok(found) => Ok(found.map(|value| value.value())),
            Err(error) => Err(self.convert_error(error)),
        };
        let number =
            |key| optional(key)?.ok_or_else(|| self.damaged_error(format!("it has no {key}")));
        let first = number(meta::FIRST_INCARNATION)?;
        let next = number(meta::NEXT_INCARNATION)?;
        if first > next {
            return Err(
                self.damaged_error(format!("its next incarnation, {next}, is before {first}"))
            );
        }
        rows.extend([Row::FirstIncarnation(first), Row::NextIncarnation(next)]);

        rows.extend(optional(meta::CREATED_BELOW)?.map(Row::DirectoriesCreatedBelowIncarnation));
        let version = number(meta::VERSION)?;
        if version > VERSION_MIN {
            self.read_table(read.open_table(DIRECTORY_TOMBSTONES), &mut rows, |key, ()| {
                let id = row_key::unpack_partition(key.0);
                Ok(Row::DirectoryTombstone(EndedIncarnation { id, incarnation: key.1 }))
            })?;
        }
        if version > VERSION_JOURNALED {
            rows.push(Row::AppliedLogIndex(number(meta::APPLIED_INDEX)?));
        }
        if version > VERSION_UNJOURNALED {
            if let Some(count) = optional(meta::JOURNAL_COUNT)? {
                let too_many = |_| self.damaged_error("it has too many journals".into());
                rows.push(Row::JournalFileCount(u16::try_from(count).map_err(too_many)?.into()));
            }
            self.read_table(read.open_table(PENDING_DIRECTORIES), &mut rows, |key, ()| {
                Ok(Row::DirectoryCreationPending(key))
            })?;
        }
        if optional(meta::BUCKET_CLAIM[0])?.is_some() {
            let [owner, sequence, generation, fenced] = meta::BUCKET_CLAIM.map(number);
            rows.push(Row::BucketClaim(BucketOwnerClaim {
                owner_id: owner?,
                published_sequence: sequence?,
                generation: generation?,
                is_fenced: fenced? != 0,
            }));
        }
        match read.open_table(BUCKET_TOMBSTONES) {
            Err(TableError::TableDoesNotExist(_)) => {}
            table => self.read_table(table, &mut rows, |key, ()| Ok(Row::BucketTombstone(key)))?,
        }
        match read.open_table(DELETION_GRACE_PERIOD_STARTS) {
            Err(TableError::TableDoesNotExist(_)) => {}
            table => self.read_table(table, &mut rows, |key, us| {
                Ok(Row::DeletionGracePeriodStart(key, us))
            })?,
        }
        self.read_table(read.open_table(STREAMS), &mut rows, |id, bytes| {
            Ok(Row::Stream { id, record: Some(StreamRecord::decode(bytes)?) })
        })?;
        self.read_table(read.open_table(TOPICS), &mut rows, |key, bytes| {
            let TopicKey { stream, topic: id } = TopicKey::unpack(key);
            Ok(Row::Topic { stream, id, record: Some(TopicRecord::decode(bytes)?) })
        })?;
        self.read_table(read.open_table(PARTITIONS), &mut rows, |key, bytes| {
            let id = row_key::unpack_partition(key);
            Ok(Row::Partition { id, record: Some(PartitionRecord::decode(bytes)?) })
        })?;
        self.read_table(read.open_table(GROUPS), &mut rows, |key, bytes| {
            let GroupId { stream, topic, group: id } = row_key::unpack_group(key);
            Ok(Row::Group { stream, topic, id, record: Some(GroupRecord::decode(bytes)?) })
        })?;
        Ok(rows)
    }

    /// Adds a row to `rows` for each entry of `table`, in the order of its keys.
    fn read_table<K: Key + 'static, V: Value + 'static>(
        &self,
        table: Result<ReadOnlyTable<K, V>, TableError>,
        rows: &mut Vec<Row>,
        decode: impl Fn(K::SelfType<'_>, V::SelfType<'_>) -> Result<Row, CatalogError>,
    ) -> Result<(), CatalogError> {
        let table = table.map_err(|e| self.convert_error(e))?;
        for entry in table.iter().map_err(|e| self.convert_error(e))? {
            let (key, value) = entry.map_err(|e| self.convert_error(e))?;
            rows.push(decode(key.value(), value.value()).map_err(|e| self.add_path_to_error(e))?);
        }
        Ok(())
    }

    /// Writes `rows` in one atomic, durable transaction. `all_rows` returns every row of the
    /// catalog before this change.
    ///
    /// After an error the file may contain the whole change until it is rewritten. The rewrite is
    /// attempted immediately, and again with each later change.
    pub(super) fn commit(
        &self,
        rows: &[Row],
        all_rows: &dyn Fn() -> Vec<Row>,
    ) -> Result<(), CatalogError> {
        if !self.is_file_in_place().map_err(|why| IoError::new(IoOp::Write, &self.path, why))? {
            self.database.take();
        }
        if rows.iter().any(|row| {
            matches!(
                row,
                Row::DirectoryTombstone(_)
                    | Row::BucketClaim(_)
                    | Row::DeletionGracePeriodStart(..)
            )
        }) {
            disk_reserve::release_space_if_disk_full(&self.path);
        }
        // Take the database out, and put it back only on success, so that a panic also forces a
        // rewrite.
        let database = match self.database.take().filter(|_| !self.is_memory_copy.take()) {
            Some(database) => database,
            None => self.rewrite_file(&all_rows())?,
        };
        let changed = commit_rows(&database, rows);
        if let Err(error) = &changed {
            drop(database);
            self.events.log_catalog_change_failed(&self.path, error);
            self.database.replace(self.rewrite_file(&all_rows()).ok());
        } else {
            self.database.replace(Some(database));
        }
        disk_reserve::reserve_disk_space(&self.path);
        changed.map_err(|error| self.convert_error(error))
    }

    /// Whether the file may contain a change that has failed.
    pub(super) fn may_hold_failed_change(&self) -> bool {
        self.database.borrow().is_none()
    }

    /// Whether the next startup would find the open file. Returns false if it was removed, so that it
    /// must be written again, and fails if another file or data directory has taken its place.
    fn is_file_in_place(&self) -> io::Result<bool> {
        proven::check(&self.path)?;
        match (self.identity.get(), Identity::at(&self.path)?) {
            (_, None) => Ok(false),
            (Some(opened), Some(_)) if !opened.is_at(&self.path)? => {
                Err(replaced_error(&self.path))
            }
            _ => Ok(true),
        }
    }

    /// Replaces the catalog file with a new file that contains `rows`, and opens it.
    fn rewrite_file(&self, rows: &[Row]) -> Result<Database, CatalogError> {
        let rewritten = create(&self.path, rows).and_then(|()| open(&self.path));
        // Even a failed attempt may have renamed the new file.
        if !matches!(&rewritten, Err(CatalogError::Io(error)) if error.is_replaced()) {
            self.identity.set(Identity::at(&self.path).ok().flatten());
        }
        match &rewritten {
            Ok(_) => self.events.log_catalog_rewritten(&self.path),
            Err(error) => self.events.log_catalog_rewrite_failed(&self.path, error),
        }
        rewritten
    }

    fn convert_error(&self, error: impl Into<redb::Error>) -> CatalogError {
        convert_error(&self.path, error)
    }

    fn damaged_error(&self, why: String) -> CatalogError {
        CatalogError::Damaged { path: self.path.clone(), why }
    }

    /// Adds the catalog's path to an error from decoding a record.
    fn add_path_to_error(&self, error: CatalogError) -> CatalogError {
        match error {
            CatalogError::Damaged { why, .. } => self.damaged_error(why),
            other => other,
        }
    }
}

/// Writes `rows` in one durable transaction.
fn commit_rows(database: &Database, rows: &[Row]) -> Result<(), redb::Error> {
    let mut write = database.begin_write()?;
    write.set_durability(Durability::Immediate)?;
    // A two-phase commit syncs a transaction's data before it marks the transaction as committed.
    // Without it, redb could mistake damage that it finds after a crash for an interrupted
    // transaction, and silently roll that transaction back.
    write.set_two_phase_commit(true);
    put_rows(&write, rows)?;
    Ok(write.commit()?)
}

fn put_rows(write: &WriteTransaction, rows: &[Row]) -> Result<(), redb::Error> {
    let mut meta = write.open_table(META)?;
    let mut streams = write.open_table(STREAMS)?;
    let mut topics = write.open_table(TOPICS)?;
    let mut partitions = write.open_table(PARTITIONS)?;
    let mut groups = write.open_table(GROUPS)?;
    let mut deleted = write.open_table(DIRECTORY_TOMBSTONES)?;
    let tombstone =
        |ended: &EndedIncarnation| (row_key::pack_partition(ended.id), ended.incarnation);
    let was_plain =
        meta.get(meta::VERSION)?.is_none_or(|found| found.value() <= VERSION_UNJOURNALED);
    let is_newer = |row: &Row| {
        matches!(
            row,
            Row::JournalFileCount(1..) | Row::DirectoryCreationPending(_) | Row::AppliedLogIndex(_)
        )
    };
    let is_plain = was_plain && !rows.iter().any(is_newer);
    let mut pending_directories =
        if is_plain { None } else { Some(write.open_table(PENDING_DIRECTORIES)?) };
    for row in rows {
        match row {
            Row::JournalFileCount(0) => drop(meta.remove(meta::JOURNAL_COUNT)?),
            Row::JournalFileCount(count) => {
                drop(meta.insert(meta::JOURNAL_COUNT, u64::from(*count))?)
            }
            Row::DirectoryCreationPending(incarnation) => {
                if let Some(pending_directories) = &mut pending_directories {
                    pending_directories.insert(incarnation, ())?;
                }
            }
            Row::DirectoryCreationPendingDropped(incarnation) => {
                if let Some(pending_directories) = &mut pending_directories {
                    pending_directories.remove(incarnation)?;
                }
            }
            Row::AppliedLogIndex(index) => drop(meta.insert(meta::APPLIED_INDEX, index)?),
            Row::FirstIncarnation(first) => drop(meta.insert(meta::FIRST_INCARNATION, first)?),
            Row::NextIncarnation(next) => drop(meta.insert(meta::NEXT_INCARNATION, next)?),
            Row::DirectoriesCreatedBelowIncarnation(below) => {
                drop(meta.insert(meta::CREATED_BELOW, below)?)
            }
            Row::BucketTombstone(incarnation) => {
                write.open_table(DELETION_GRACE_PERIOD_STARTS)?.remove(incarnation)?;
                write.open_table(BUCKET_TOMBSTONES)?.insert(incarnation, ())?;
            }
            Row::BucketTombstoneDropped(incarnation) => {
                write.open_table(DELETION_GRACE_PERIOD_STARTS)?.remove(incarnation)?;
                write.open_table(BUCKET_TOMBSTONES)?.remove(incarnation)?;
            }
            Row::DeletionGracePeriodStart(incarnation, us) => {
                write.open_table(DELETION_GRACE_PERIOD_STARTS)?.insert(incarnation, us)?;
            }
            Row::BucketClaim(claim) => {
                let values = [
                    claim.owner_id,
                    claim.published_sequence,
                    claim.generation,
                    claim.is_fenced.into(),
                ];
                for (key, value) in meta::BUCKET_CLAIM.into_iter().zip(values) {
                    meta.insert(key, value)?;
                }
            }
            Row::DirectoryTombstone(ended) => drop(deleted.insert(tombstone(ended), ())?),
            Row::DirectoryTombstoneDropped(ended) => drop(deleted.remove(tombstone(ended))?),
            Row::Stream { id, record: None } => drop(streams.remove(id)?),
            Row::Stream { id, record: Some(record) } => {
                streams.insert(id, &record.encode()[..])?;
            }
            Row::Topic { stream, id, record: None } => {
                topics.remove(row_key::pack_topic(*stream, *id))?;
            }
            Row::Topic { stream, id, record: Some(record) } => {
                topics.insert(row_key::pack_topic(*stream, *id), &record.encode()[..])?;
            }
            Row::Partition { id, record: None } => {
                partitions.remove(row_key::pack_partition(*id))?;
            }
            Row::Partition { id, record: Some(record) } => {
                partitions.insert(row_key::pack_partition(*id), &record.encode()[..])?;
            }
            Row::Group { stream, topic, id, record: None } => {
                groups.remove(row_key::pack_group(*stream, *topic, *id))?;
            }
            Row::Group { stream, topic, id, record: Some(record) } => {
                groups.insert(row_key::pack_group(*stream, *topic, *id), &record.encode()[..])?;
            }
        }
    }
    // Store the lowest version that can represent the contents. An older release then refuses the
    // catalog only if it contains data that the older release would ignore.
    let mut version = VERSION_UNJOURNALED;
    if let Some(pending_directories) = pending_directories {
        match pending_directories.first()?.is_some() || meta.get(meta::JOURNAL_COUNT)?.is_some() {
            _ if meta.get(meta::APPLIED_INDEX)?.is_some() => version = VERSION_LATEST,
            true => version = VERSION_JOURNALED,
            false => drop(write.delete_table(pending_directories)?),
        }
    }
    meta.insert(meta::VERSION, version)?;
    Ok(())
}

fn damaged_error(path: &Path, why: &str) -> CatalogError {
    CatalogError::Damaged { path: path.to_owned(), why: why.to_owned() }
}

impl Drop for CatalogStore {
    /// Renews the disk space reserve, because closing the database may truncate the file and so
    /// free the space preallocated after its end.
    fn drop(&mut self) {
        if self.database.take().is_some() && self.is_file_in_place().unwrap_or(false) {
            disk_reserve::reserve_disk_space(&self.path);
        }
    }
}

fn database_builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

fn open(path: &Path) -> Result<Database, CatalogError> {
    // The integrity check reads the whole file. Without it, a corrupted file would be trusted, and
    // the database might panic later.
    let opened = database_builder().set_check_integrity_on_open(true).open(path);
    opened.map_err(|error| convert_error(path, error))
}

/// Opens a copy in memory. redb's read-only mode would refuse a file that was not closed cleanly.
fn open_memory_copy(path: &Path) -> Result<Database, CatalogError> {
    let bytes = fs::read(path).map_err(|source| IoError::new(IoOp::Read, path, source))?;
    let memory = InMemoryBackend::new();
    let copied = memory.set_len(bytes.len() as u64).and_then(|()| memory.write(0, &bytes));
    copied.map_err(|why| IoError::other(IoOp::Read, path, why))?;
    let opened = database_builder().set_check_integrity_on_open(true).create_with_backend(memory);
    opened.map_err(|error| convert_error(path, error))
}

/// Atomically and durably creates a catalog with `rows` at `path`, replacing any existing file.
pub(super) fn create(path: &Path, rows: &[Row]) -> Result<(), CatalogError> {
    let temporary = names::temporary_path(path);
    match proven::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(IoError::new(IoOp::Remove, &temporary, error).into());
        }
        _ => {}
    }
    let file = proven::create_new(&temporary, durable::FILE_MODE);
    let file = file.map_err(|source| IoError::new(IoOp::Write, &temporary, source))?;
    write_new_database(file, rows).map_err(|error| convert_error(&temporary, error))?;
    Ok(durable::install(&temporary, path)?)
}

/// Returns the rows of an empty catalog.
///
/// Incarnations start at the creation time, so that if a lost catalog is replaced, no old directory
/// is mistaken for a partition of the new catalog.
fn empty_catalog_rows(now_us: u64) -> [Row; 3] {
    [Row::FirstIncarnation, Row::NextIncarnation, Row::DirectoriesCreatedBelowIncarnation]
        .map(|row| row(now_us.max(1)))
}

fn write_new_database(file: fs::File, rows: &[Row]) -> Result<(), redb::Error> {
    let database = database_builder().create_with_backend(FileBackend::new(file)?)?;
    let write = database.begin_write()?;
    put_rows(&write, rows)?;
    write.commit()?;
    database.close()?;
    Ok(())
}

/// Converts a redb error to a `CatalogError`. I/O errors keep their OS error code.
fn convert_error(path: &Path, error: impl Into<redb::Error>) -> CatalogError {
    match error.into() {
        redb::Error::Io(source) if source.raw_os_error().is_some() => {
            CatalogError::Io(IoError::new(IoOp::Write, path, source))
        }
        redb::Error::Io(source) => {
            CatalogError::Damaged { path: path.to_owned(), why: source.to_string() }
        }
        redb::Error::Corrupted(why) => CatalogError::Damaged { path: path.to_owned(), why },
        error @ (redb::Error::TableDoesNotExist(_)
        | redb::Error::TableTypeMismatch { .. }
        | redb::Error::TableIsMultimap(_)
        | redb::Error::TypeDefinitionChanged { .. }) => {
            CatalogError::Damaged { path: path.to_owned(), why: error.to_string() }
        }
        redb::Error::UpgradeRequired(found) => CatalogError::Damaged {
            path: path.to_owned(),
            why: format!("its database format is {found}, which this build cannot read"),
        },
        other => CatalogError::Store(Box::new(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::CatalogWriter;
    use super::*;

    #[test]
    fn a_journal_count_is_cleared_in_the_file_even_if_only_a_failed_change_had_set_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("catalog.redb");
        let open = || CatalogWriter::open(&path, Default::default(), EventLogger::for_test());
        let writer = open().unwrap();
        // The change reaches the file but not the model, and the rewrite fails.
        writer.store.commit(&[Row::JournalFileCount(2)], &Vec::new).unwrap();
        writer.store.database.take();
        writer.set_journal_file_count(0).unwrap();
        drop(writer);
        assert_eq!(open().unwrap().model().journal_file_count(), 0);
    }
}
