//! Reads and checks an in-memory copy of `catalog.redb`, because redb may write to a file that it
//! opens.

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use corelog_format::catalog::{self as schema, FieldLayout, PartitionKey, meta};
use corelog_format::names;
use redb::backends::InMemoryBackend;
use redb::{
    Builder, Key, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable, StorageBackend,
    TableDefinition, TableError, Value,
};

use crate::scan::metadata_files::read_small_file;

/// The maximum size of a catalog that is read. A million partitions take about a fifth of this.
const CATALOG_BYTES_MAX: u64 = 512 << 20;

/// The maximum number of reads of a catalog that keeps changing.
const READ_ATTEMPTS_MAX: usize = 50;

/// The error for a catalog that kept changing, which is no sign of damage.
pub(crate) const TOO_BUSY: &str = "changes too often to be read";

/// The facts from the catalog that the journals and directories are checked against.
#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    /// The number of journals that the catalog lists.
    pub(crate) journal_count: u16,
    /// The next incarnation to be issued. No partition has this one or a later one.
    pub(crate) next_incarnation: Option<u64>,
    /// The catalog's version, if the engine of this release cannot open it.
    pub(crate) unsupported_format_version: Option<u64>,
    /// The keys and incarnations of the partitions that have had a directory, sorted by key.
    partitions_with_dirs: Vec<(u64, u64)>,
}

impl Catalog {
    /// The partition directories that must exist, relative to the data directory.
    pub(crate) fn expected_partition_dirs(&self) -> impl Iterator<Item = String> {
        self.partitions_with_dirs.iter().map(|(key, _)| partition_directory(*key))
    }

    /// Keeps only the partitions whose directories `earlier` expected too. An engine has neither
    /// created, purged nor deleted those in between.
    pub(crate) fn retain_partitions_of(&mut self, earlier: &Catalog) {
        self.partitions_with_dirs
            .retain(|it| earlier.partitions_with_dirs.binary_search(it).is_ok());
    }

    /// Whether the partition with this key has had a directory. False if the directory is only
    /// created on first use.
    pub(super) fn was_partition_dir_created(&self, key: u64) -> bool {
        self.partitions_with_dirs.binary_search_by_key(&key, |(key, _)| *key).is_ok()
    }
}

/// The directory of the partition with this key, relative to the data directory.
pub(crate) fn partition_directory(key: u64) -> String {
    let PartitionKey { topic, partition } = PartitionKey::unpack(key);
    names::partition_dir(topic.stream, topic.topic, partition)
}

/// Reads the catalog at `path`, which may be in use, or describes what is wrong with it.
pub(crate) fn read(path: &Path) -> Result<Catalog, String> {
    query(path, read_catalog_tables)
}

/// Reads a consistent copy of a catalog that may be in use, by repeating the read until two
/// consecutive copies are equal. Equal copies show that nothing was written during the read. The
/// copy is then a state that a crash could leave, which redb recovers to its last commit.
fn read_consistent_copy(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = read_bytes(path)?;
    for _ in 1..READ_ATTEMPTS_MAX {
        if std::mem::replace(&mut bytes, read_bytes(path)?) == bytes {
            return Ok(bytes);
        }
    }
    Err(TOO_BUSY.to_owned())
}

fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    match read_small_file(path, CATALOG_BYTES_MAX) {
        Ok(Some(bytes)) if bytes.starts_with(b"redb") => Ok(bytes),
        Ok(Some(_)) => Err("is not a catalog".to_owned()),
        Ok(None) => Err("is missing".to_owned()),
        Err(error) => Err(format!("cannot be read: {error}")),
    }
}

/// Verifies the checksums of the catalog at `path`, then runs `read` on its tables.
pub(super) fn query<T>(
    path: &Path,
    read: impl FnOnce(&ReadTransaction) -> Result<T, Box<dyn Error>>,
) -> Result<T, String> {
    let bytes = read_consistent_copy(path)?;
    let open_and_read = || {
        let copy = InMemoryBackend::new();
        copy.set_len(bytes.len() as u64)?;
        copy.write(0, &bytes)?;
        drop(bytes);
        let mut builder = Builder::new();
        builder.set_cache_size(16 << 20).set_check_integrity_on_open(true);
        let database = builder.create_with_backend(copy)?;
        read(&database.begin_read()?)
    };
    // Some damage passes redb's own checks and makes it panic later.
    match catch_unwind(AssertUnwindSafe(open_and_read)) {
        Ok(checked) => checked.map_err(|error| format!("is damaged: {error}")),
        Err(_) => Err("is damaged".to_owned()),
    }
}

pub(super) fn open_table<K: Key + 'static, V: Value + 'static>(
    read: &ReadTransaction,
    table: schema::Table<K, V>,
) -> Result<ReadOnlyTable<K, V>, TableError> {
    read.open_table(TableDefinition::new(table.name))
}

pub(super) fn read_field(record: &[u8], field: FieldLayout) -> Result<u64, Box<dyn Error>> {
    Ok(field.get(record).ok_or("a record is too short")?)
}

pub(super) fn read_catalog_tables(read: &ReadTransaction) -> Result<Catalog, Box<dyn Error>> {
    let meta = open_table(read, schema::META)?;
    let version = meta.get(meta::VERSION)?.ok_or("no format version")?.value();
    if !(schema::VERSION_MIN..=schema::VERSION_LATEST).contains(&version) {
        return Ok(Catalog { unsupported_format_version: Some(version), ..Catalog::default() });
    }
    let next_incarnation = meta.get(meta::NEXT_INCARNATION)?.map(|next| next.value());
    let journal_count = meta.get(meta::JOURNAL_COUNT)?.map_or(0, |count| count.value());
    let journal_count = u16::try_from(journal_count).map_err(|_| "it has too many journals")?;
    let created = read_partitions_with_dirs(
        read,
        meta.get(meta::CREATED_BELOW)?.map_or(0, |below| below.value()),
    )?;
    Ok(Catalog {
        journal_count,
        next_incarnation,
        unsupported_format_version: None,
        partitions_with_dirs: created,
    })
}

/// Returns the partitions whose incarnation is less than `below`, except those that get their
/// directory on first use.
fn read_partitions_with_dirs(
    read: &ReadTransaction,
    below: u64,
) -> Result<Vec<(u64, u64)>, Box<dyn Error>> {
    let unmade = match open_table(read, schema::PENDING_DIRECTORIES) {
        Err(TableError::TableDoesNotExist(_)) => None,
        table => Some(table?),
    };
    let mut keys = Vec::new();
    for (key, incarnation) in read_partition_keys_and_incarnations(read)? {
        let unmade = unmade.as_ref().map(|table| table.get(incarnation)).transpose()?.flatten();
        keys.extend((incarnation < below && unmade.is_none()).then_some((key, incarnation)));
    }
    Ok(keys)
}

/// The key and incarnation of each partition, sorted by key.
pub(super) fn read_partition_keys_and_incarnations(
    read: &ReadTransaction,
) -> Result<Vec<(u64, u64)>, Box<dyn Error>> {
    let mut all = Vec::new();
    for row in open_table(read, schema::PARTITIONS)?.iter()? {
        let (key, record) = row?;
        all.push((key.value(), read_field(record.value(), schema::partition::INCARNATION)?));
    }
    Ok(all)
}
