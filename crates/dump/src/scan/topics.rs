//! Looks up the stream and topic names of partition directories in the catalog.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use redb::{Key, ReadTransaction, ReadableTable, TableDefinition};

use crate::output::topic_names::TopicNames;
use crate::scan::catalog::{self, Catalog};
use crate::scan::durable_mark::DurableState;

const CATALOG_RECORD_VERSION: [u8; 2] = 2_u16.to_le_bytes();

/// The topics of one data directory.
pub(crate) struct Topics {
    /// The names of each topic, keyed by `stream << 12 | topic`.
    names_by_topic_key: HashMap<u32, Arc<TopicNames>>,
    partition_keys_and_incarnations: Vec<(u64, u64)>,
    pub(crate) catalog: Catalog,
}

impl Topics {
    /// Reads the catalog at `path` without a lock.
    pub(crate) fn read(path: &Path) -> Result<Topics, String> {
        catalog::query(catalog::read_consistent_copy(path)?, Topics::from_tables)
    }

    fn from_tables(read: &ReadTransaction) -> Result<Topics, Box<dyn Error>> {
        let streams = read_names::<u32>(read, "streams", 2, 16)?;
        let groups = read_names::<u64>(read, "groups", 2, 16)?;
        let mut names = HashMap::new();
        for (key, topic_name) in read_names::<u32>(read, "topics", 28, 80)? {
            let stream_name = streams.get(&(key >> 12)).ok_or("a topic has no stream")?.clone();
            let first = u64::from(key) << 32;
            let groups = groups.range(first..=first | u64::from(u32::MAX));
            let groups = groups.map(|(key, name)| (*key as u32, name.clone())).collect();
            names.insert(key, Arc::new(TopicNames { stream_name, topic_name, groups }));
        }
        Ok(Topics {
            names_by_topic_key: names,
            partition_keys_and_incarnations: catalog::read_partition_keys_and_incarnations(read)?,
            catalog: catalog::read_catalog_tables(read)?,
        })
    }

    /// Returns the names of each topic, with its key `stream << 12 | topic`.
    pub(crate) fn keys_and_names(&self) -> impl Iterator<Item = (u32, &TopicNames)> {
        self.names_by_topic_key.iter().map(|(key, names)| (*key, names.as_ref()))
    }

    /// Returns the catalog key and names of each partition whose directory is only created on first
    /// use, and so may not exist yet.
    pub(crate) fn lazy_partition_keys_and_names(
        &self,
    ) -> impl Iterator<Item = (u64, Option<Arc<TopicNames>>)> {
        let rows = self
            .partition_keys_and_incarnations
            .iter()
            .filter(|(key, _)| !self.catalog.was_partition_dir_created(*key));
        rows.map(|(key, _)| (*key, self.names_by_topic_key.get(&((key >> 20) as u32)).cloned()))
    }

    /// Returns the stream and topic names of the partition in `dir`. Ids are reused, so this is
    /// `None` if the directory's incarnation differs from the catalog's.
    pub(crate) fn names_of(&self, dir: &Path) -> Option<Arc<TopicNames>> {
        let key = partition_key(dir)?;
        let row = self
            .partition_keys_and_incarnations
            .binary_search_by_key(&key, |(key, _)| *key)
            .ok()?;
        let stored =
            DurableState::read(dir).ok().and_then(|(it, _)| Some(it.manifest()?.incarnation));
        let is_listed =
            stored.is_none_or(|stored| stored == self.partition_keys_and_incarnations[row].1);
        self.names_by_topic_key.get(&((key >> 20) as u32)).filter(|_| is_listed).cloned()
    }
}

/// The catalog's key for `streams/{id}/topics/{id}/partitions/{id}`.
pub(crate) fn partition_key(dir: &Path) -> Option<u64> {
    [std::path::absolute(dir), dir.canonicalize()]
        .into_iter()
        .flatten()
        .find_map(|dir| key_from_path(&dir))
}

fn key_from_path(dir: &Path) -> Option<u64> {
    let id = |above: usize, bits: u32| {
        let id: u64 = dir.ancestors().nth(above)?.file_name()?.to_str()?.parse().ok()?;
        (id >> bits == 0).then_some(id)
    };
    Some(id(4, 20)? << 32 | id(2, 12)? << 20 | id(0, 20)?)
}

/// Reads the name from each record of `table`. The field positions are documented in
/// `docs/format.md`.
fn read_names<K: Ord + for<'a> Key<SelfType<'a> = K> + 'static>(
    read: &ReadTransaction,
    table: &str,
    length_at: usize,
    name_at: usize,
) -> Result<BTreeMap<K, String>, Box<dyn Error>> {
    let mut names = BTreeMap::new();
    for row in read.open_table(TableDefinition::<K, &[u8]>::new(table))?.iter()? {
        let (key, record) = row?;
        let record = record.value();
        let length = record.get(length_at).filter(|_| record.starts_with(&CATALOG_RECORD_VERSION));
        let name = length.and_then(|length| record.get(name_at..name_at + usize::from(*length)));
        let name = name.ok_or("a record is too short or from a newer release")?;
        names.insert(key.value(), str::from_utf8(name)?.to_owned());
    }
    Ok(names)
}
