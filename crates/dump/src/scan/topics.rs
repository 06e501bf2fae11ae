//! Looks up the stream and topic names of partition directories in the catalog.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use corelog_format::catalog::{
    self as schema, FieldLayout, GroupKey, PartitionKey, TopicKey, stream_or_group, topic,
};
use redb::{Key, ReadTransaction, ReadableTable};

use crate::output::topic_names::TopicNames;
use crate::scan::catalog::{self, Catalog};
use crate::scan::durable_mark::DurableState;

/// The topics of one data directory.
pub(crate) struct Topics {
    /// The names of each topic, by its packed [`TopicKey`].
    names_by_topic_key: HashMap<u32, Arc<TopicNames>>,
    /// The key and incarnation of each partition, sorted by key.
    incarnations: Vec<(u64, u64)>,
    pub(crate) catalog: Catalog,
}

impl Topics {
    /// Reads the catalog at `path` without a lock.
    pub(crate) fn read(path: &Path) -> Result<Topics, String> {
        catalog::query(path, Topics::from_tables)
    }

    fn from_tables(read: &ReadTransaction) -> Result<Topics, Box<dyn Error>> {
        let name_len = stream_or_group::NAME_LEN;
        let name_at = stream_or_group::FIXED_PART_LEN;
        let streams = read_names(read, schema::STREAMS, name_len, name_at)?;
        let groups = read_names(read, schema::GROUPS, name_len, name_at)?;
        let mut names = HashMap::new();
        for (key, topic_name) in
            read_names(read, schema::TOPICS, topic::NAME_LEN, topic::FIXED_PART_LEN)?
        {
            let topic = TopicKey::unpack(key);
            let stream_name = streams.get(&topic.stream).ok_or("a topic has no stream")?.clone();
            let [first, last] = [0, u32::MAX].map(|group| GroupKey { topic, group }.pack());
            let groups = groups.range(first..=last);
            let groups =
                groups.map(|(key, name)| (GroupKey::unpack(*key).group, name.clone())).collect();
            names.insert(key, Arc::new(TopicNames { stream_name, topic_name, groups }));
        }
        Ok(Topics {
            names_by_topic_key: names,
            incarnations: catalog::read_partition_keys_and_incarnations(read)?,
            catalog: catalog::read_catalog_tables(read)?,
        })
    }

    /// Returns the names of each topic, with its packed [`TopicKey`].
    pub(crate) fn keys_and_names(&self) -> impl Iterator<Item = (u32, &TopicNames)> {
        self.names_by_topic_key.iter().map(|(key, names)| (*key, names.as_ref()))
    }

    /// Returns the catalog key and names of each partition whose directory is only created on first
    /// use, and so may not exist yet.
    pub(crate) fn lazy_partition_keys_and_names(
        &self,
    ) -> impl Iterator<Item = (u64, Option<Arc<TopicNames>>)> {
        let rows = self
            .incarnations
            .iter()
            .filter(|(key, _)| !self.catalog.was_partition_dir_created(*key));
        rows.map(|(key, _)| (*key, self.names_by_topic_key.get(&topic_key(*key)).cloned()))
    }

    /// Returns the stream and topic names of the partition in `dir`. Ids are reused, so this is
    /// `None` if the directory's incarnation differs from the catalog's.
    pub(crate) fn names_of(&self, dir: &Path) -> Option<Arc<TopicNames>> {
        let key = partition_key(dir)?;
        let row = self.incarnations.binary_search_by_key(&key, |(key, _)| *key).ok()?;
        let stored = DurableState::read_or_unknown(dir).manifest().map(|it| it.incarnation);
        let is_listed = stored.is_none_or(|stored| stored == self.incarnations[row].1);
        self.names_by_topic_key.get(&topic_key(key)).filter(|_| is_listed).cloned()
    }
}

/// The key of the topic that the partition with `key` belongs to.
pub(crate) fn topic_key(key: u64) -> u32 {
    PartitionKey::unpack(key).topic.pack()
}

/// The catalog's key for `streams/{id}/topics/{id}/partitions/{id}`.
pub(crate) fn partition_key(dir: &Path) -> Option<u64> {
    [std::path::absolute(dir), dir.canonicalize()]
        .into_iter()
        .flatten()
        .find_map(|dir| key_from_path(&dir))
}

fn key_from_path(dir: &Path) -> Option<u64> {
    let id = |above| dir.ancestors().nth(above)?.file_name()?.to_str()?.parse::<u64>().ok();
    PartitionKey::from_ids(id(4)?, id(2)?, id(0)?).map(PartitionKey::pack)
}

/// Reads the name from each record of `table`.
fn read_names<K: Ord + for<'a> Key<SelfType<'a> = K> + 'static>(
    read: &ReadTransaction,
    table: schema::Table<K, &'static [u8]>,
    name_len: FieldLayout,
    name_at: usize,
) -> Result<BTreeMap<K, String>, Box<dyn Error>> {
    let mut names = BTreeMap::new();
    for row in catalog::open_table(read, table)?.iter()? {
        let (key, record) = row?;
        let record = record.value();
        let is_known = [schema::RECORD_VERSION, schema::HOLDING_GROUP_RECORD_VERSION]
            .iter()
            .any(|version| record.starts_with(&version.to_le_bytes()));
        let len = name_len.get(record).filter(|_| is_known);
        let name = len.and_then(|len| record.get(name_at..name_at + len as usize));
        let name = name.ok_or("a record is too short or from a newer release")?;
        names.insert(key.value(), str::from_utf8(name)?.to_owned());
    }
    Ok(names)
}
