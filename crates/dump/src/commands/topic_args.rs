//! The flags that select partitions by stream and topic name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;

use crate::failure::Failure;
use crate::output::names::Names;
use crate::scan::records;
use crate::scan::topics::Topics;
use crate::source::discover::{self, Accept, Found, Partition};

const CATALOG_FILE: &str = "catalog.redb";

/// Flags that select partitions.
#[derive(Debug, Args)]
pub(crate) struct TopicArgs {
    /// Select the stream with this name in the data directory's catalog.
    #[arg(long, value_name = "NAME")]
    stream: Option<String>,
    /// Select topics with this name.
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Select partitions with this id.
    #[arg(long, value_name = "ID")]
    partition: Option<u64>,
}

/// The catalog of each data directory, or why it cannot be used.
type Catalogs = BTreeMap<PathBuf, Result<Topics, String>>;

impl TopicArgs {
    /// Finds the selected partitions under `paths`, with their names if the catalog is readable.
    pub(crate) fn discover(&self, paths: &[PathBuf], accept: Accept) -> Found {
        let mut found = discover::accepting(paths, accept);
        let catalogs = add_names(&mut found);
        if self.stream.is_some() || self.topic.is_some() {
            self.select_by_name(&mut found, &catalogs);
        }
        if let Some(id) = self.partition.filter(|_| !found.partitions.is_empty()) {
            found.partitions.retain(|partition| partition.id == Some(id));
            if found.partitions.is_empty() {
                found.ignored.push(format!("warning: --partition: no directory has the id {id}"));
            }
        }
        found
    }

    fn matches(&self, names: &Names) -> bool {
        self.stream.as_ref().is_none_or(|stream| *stream == names.stream_name)
            && self.topic.as_ref().is_none_or(|topic| *topic == names.topic_name)
    }

    fn select_by_name(&self, found: &mut Found, catalogs: &Catalogs) {
        let unnamed = |path: &Path, why: &str| {
            let remedy = "omit --stream and --topic, and select by path";
            Failure::not_ours(path, format!("{why}, so names are unknown; {remedy}"))
        };
        let exists = catalogs.values().flatten().flat_map(Topics::all).any(|it| self.matches(it));
        for (home, topics) in catalogs {
            match topics {
                Err(why) => found.failures.push(unnamed(&home.join(CATALOG_FILE), why)),
                Ok(_) if !exists => found.failures.push(Failure::not_ours(home, self.no_match())),
                Ok(_) => {}
            }
        }
        for partition in std::mem::take(&mut found.partitions) {
            let Some(names) = &partition.names else {
                let dir = &partition.dir;
                match records::data_dir(own_dir(&partition)).and_then(|home| catalogs.get(&home)) {
                    None => found.failures.push(unnamed(dir, "is not in a data directory")),
                    Some(Ok(_)) => found.ignore(dir, "the catalog does not list it"),
                    Some(Err(_)) => {}
                }
                continue;
            };
            if self.matches(names) {
                found.partitions.push(partition);
            }
        }
    }

    fn no_match(&self) -> String {
        let topic = self.topic.as_ref().map(|name| format!(" named {name:?}")).unwrap_or_default();
        let stream = self.stream.as_ref().map(|name| format!(" in a stream named {name:?}"));
        format!(
            "has no topic{topic}{}; corelog-dump ls prints the names as STREAM/TOPIC",
            stream.unwrap_or_default()
        )
    }
}

pub(super) fn add_names(found: &mut Found) -> Catalogs {
    let read = |home: &PathBuf| Topics::read(&home.join(CATALOG_FILE));
    let mut catalogs: Catalogs = found.homes.iter().map(|it| (it.clone(), read(it))).collect();
    for partition in &mut found.partitions {
        if let Some(home) = records::data_dir(own_dir(partition))
            && let Ok(topics) = catalogs.entry(home).or_insert_with_key(read)
        {
            partition.names = topics.of(own_dir(partition));
        }
    }
    catalogs
}

/// The partition's directory, also for files in its quarantine.
fn own_dir(Partition { dir, .. }: &Partition) -> &Path {
    dir.parent().filter(|_| dir.ends_with(discover::QUARANTINE)).unwrap_or(dir)
}
