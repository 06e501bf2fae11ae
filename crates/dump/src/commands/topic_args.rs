//! The flags that select partitions by stream, topic and id.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use corelog_format::catalog::{PartitionKey, TopicKey};
use corelog_format::names::{CATALOG_FILE, QUARANTINE_DIR, STREAMS_DIR};
use corelog_format::{ACCEPT_LOSS, JOURNAL_DIR, journal_file_name};

use crate::failure::{EscapedPath, Failure};
use crate::output::progress;
use crate::output::topic_names::TopicNames;
use crate::scan::catalog::partition_directory;
use crate::scan::metadata_files::{self, IncompleteBackup};
use crate::scan::topics::{Topics, partition_key, topic_key};
use crate::session::Session;
use crate::source::discover::{self, AcceptedInputs, Discovery, Partition};

/// Flags that select partitions.
#[derive(Debug, Default, Args)]
pub(crate) struct TopicArgs {
    /// Select the stream with this name or, if there is none, with this id.
    #[arg(long, value_name = "NAME|ID")]
    stream: Option<String>,
    /// Select topics with this name or, if there are none, with this id. STREAM/TOPIC, as ls prints
    /// it, selects the topic of one stream.
    #[arg(long, value_name = "NAME|ID")]
    topic: Option<String>,
    /// Select partitions with this id.
    #[arg(long, value_name = "ID")]
    partition: Option<u64>,
}

/// The catalog of each data directory, or why it cannot be used.
type CatalogsByDataDir = BTreeMap<PathBuf, Result<Topics, String>>;

impl TopicArgs {
    /// Returns the selected partitions under `paths`, from files of any kind, and reports the
    /// problems of the search.
    pub(crate) fn find_partitions(
        &self,
        session: &mut Session,
        paths: &[PathBuf],
    ) -> Result<Vec<Partition>, Failure> {
        report_discovery_problems(
            session,
            self.discover_partitions(paths, AcceptedInputs::SegmentsFromAnySource),
        )
    }
    /// Finds the selected partitions under `paths`, with their names if the catalog is readable.
    pub(crate) fn discover_partitions(
        &self,
        paths: &[PathBuf],
        accept: AcceptedInputs,
    ) -> Discovery {
        let mut found = discover::discover_accepted_inputs(paths, accept);
        let mut catalogs = add_names_from_catalogs(&mut found);
        if self.has_stream_or_topic_filter() {
            self.select_by_name(&mut found, &catalogs);
        }
        if let Some(id) = self.partition.filter(|_| !found.partitions.is_empty()) {
            let has_export = found.partitions.iter().any(discover::Partition::has_export);
            found.partitions.retain(|partition| partition.id == Some(id));
            if has_export {
                found.ignored_entry_messages.push(format!(
                    "warning: --partition selects no batches of an export; read it without the \
                     option, or export its source with `extract --partition {id}`"
                ));
            } else if found.partitions.is_empty() {
                found
                    .ignored_entry_messages
                    .push(format!("warning: --partition: no directory has the id {id}"));
            }
        }
        let roots: Vec<PathBuf> = paths.iter().flat_map(|path| path.canonicalize()).collect();
        // If a path is a stream or topic directory, also read the catalog of the data directory
        // that contains it. So far catalogs were located through partitions, and all partition
        // directories under the path may be missing.
        let enclosing_data_dirs: Vec<&Path> =
            roots.iter().filter_map(|root| enclosing_data_dir(root)).collect();
        for data_dir in &enclosing_data_dirs {
            catalogs
                .entry(data_dir.into())
                .or_insert_with(|| Topics::read(&data_dir.join(CATALOG_FILE)));
        }
        for (data_dir, topics) in &catalogs {
            // Skip the checks for missing files if the user named only individual files.
            if !found.data_dirs.contains(data_dir)
                && !enclosing_data_dirs.contains(&data_dir.as_path())
                && !found.partitions.iter().any(|it| it.has_all_segments)
            {
                continue;
            }
            found
                .missing_data_messages
                .extend(IncompleteBackup::detect_in(data_dir).map(|it| it.to_string()));
            let lost = topics
                .as_ref()
                .map(|it| self.missing_partition_and_journal_paths(&roots, data_dir, it))
                .unwrap_or_default();
            // A running engine updates its catalog before it deletes files, so read the catalog
            // again to confirm the loss.
            if !lost.is_empty()
                && let Ok(now) = Topics::read(&data_dir.join(CATALOG_FILE))
            {
                for path in self
                    .missing_partition_and_journal_paths(&roots, data_dir, &now)
                    .intersection(&lost)
                {
                    found.missing_data_messages.push(format!(
                        "{}: missing{}, with any messages in it; restore it, or accept its loss with \
                         `corelog-broker losses`", EscapedPath(path), TopicNames::in_parentheses(now.names_of(path).as_deref())
                    ));
                }
            }
        }
        found
    }

    pub(crate) fn has_stream_or_topic_filter(&self) -> bool {
        self.stream.is_some() || self.topic.is_some()
    }

    pub(crate) fn selects_all(&self) -> bool {
        !self.has_stream_or_topic_filter() && self.partition.is_none()
    }

    /// The keys of the selected topics. `--topic` is read as `STREAM/TOPIC` only if no topic has
    /// exactly that name.
    fn selected_topic_keys(&self, topics: &Topics) -> BTreeSet<u32> {
        let mut all: Vec<_> = topics.keys_and_names().collect();
        if let Some(stream) = &self.stream {
            all = matching_topics(&all, NamedResourceKind::Stream, stream);
        }
        if let Some(topic) = &self.topic {
            let plain = matching_topics(&all, NamedResourceKind::Topic, topic);
            all = if plain.is_empty() { topics_by_qualified_name(&all, topic) } else { plain };
        }
        all.into_iter().map(|(key, _)| key).collect()
    }

    /// Returns a predicate for whether the partition with a given key is selected.
    fn partition_key_filter(&self, topics: &Topics) -> impl Fn(u64) -> bool {
        let selected = self.selected_topic_keys(topics);
        move |key| {
            selected.contains(&topic_key(key))
                && self
                    .partition
                    .is_none_or(|id| id == u64::from(PartitionKey::unpack(key).partition))
        }
    }

    /// Returns the selected partitions under `paths` that are not in `found` because they have
    /// never been used. If the engine uses a journal, such partitions have no directory yet.
    pub(crate) fn never_used_partitions(
        &self,
        paths: &[PathBuf],
        found: &[Partition],
    ) -> Vec<Partition> {
        let found: BTreeSet<&PathBuf> = found.iter().map(|partition| &partition.dir).collect();
        let mut unused = Vec::new();
        for path in paths {
            let Ok(root) = path.canonicalize() else { continue };
            let data_dir = enclosing_data_dir(&root).unwrap_or(&root);
            let Ok(topics) = Topics::read(&data_dir.join(CATALOG_FILE)) else { continue };
            let is_selected = self.partition_key_filter(&topics);
            let selected =
                topics.lazy_partition_keys_and_names().filter(|(key, _)| is_selected(*key));
            unused.extend(selected.filter_map(|(key, names)| {
                let dir =
                    path.join(data_dir.join(partition_directory(key)).strip_prefix(&root).ok()?);
                let id = Some(u64::from(PartitionKey::unpack(key).partition));
                Some(Partition { dir, id, names, has_all_segments: true, ..Partition::default() })
            }));
        }
        unused.retain(|partition| !found.contains(&partition.dir));
        unused
    }

    /// Returns the selected partition directories under `roots`, and the journal files, that are
    /// missing from `data_dir`.
    fn missing_partition_and_journal_paths(
        &self,
        roots: &[PathBuf],
        data_dir: &Path,
        topics: &Topics,
    ) -> BTreeSet<PathBuf> {
        let is_selected = &self.partition_key_filter(topics);
        let dirs = topics.catalog.expected_partition_dirs().map(|dir| data_dir.join(dir));
        let mut lost: BTreeSet<PathBuf> = dirs
            .filter(|dir| roots.iter().any(|root| dir.starts_with(root)))
            .filter(|dir| {
                metadata_files::is_partition_dir_lost(dir)
                    && partition_key(dir).is_some_and(is_selected)
            })
            .collect();
        let dir = data_dir.join(JOURNAL_DIR);
        if !dir.join(ACCEPT_LOSS).exists() {
            let files =
                (0..topics.catalog.journal_count).map(|it| dir.join(journal_file_name(it.into())));
            lost.extend(files.filter(|file| file.try_exists().is_ok_and(|exists| !exists)));
        }
        lost
    }

    fn select_by_name(&self, found: &mut Discovery, catalogs: &CatalogsByDataDir) {
        let unnamed = |path: &Path, why: &str| {
            let remedy = "omit --stream and --topic, and select by path";
            Failure::unusable_path(path, format!("{why}, so names are unknown; {remedy}"))
        };
        let selected: BTreeMap<_, _> = catalogs
            .iter()
            .map(|(data_dir, it)| (data_dir, it.as_ref().map(|it| self.selected_topic_keys(it))))
            .collect();
        let exists = selected.values().flatten().any(|keys| !keys.is_empty());
        for (data_dir, keys) in &selected {
            match keys {
                Err(why) => found.failures.push(unnamed(&data_dir.join(CATALOG_FILE), why)),
                Ok(_) if !exists => {
                    found.failures.push(Failure::unusable_path(data_dir, self.no_match_message()))
                }
                Ok(_) => {}
            }
        }
        for partition in std::mem::take(&mut found.partitions) {
            let dir = &partition.dir;
            let own = partition_dir(&partition);
            match metadata_files::data_dir_of_partition(own)
                .and_then(|data_dir| selected.get(&data_dir))
            {
                None => found.failures.push(unnamed(dir, "is not in a data directory")),
                Some(Ok(_)) if partition.names.is_none() => {
                    found.record_ignored(dir, "the catalog does not list it")
                }
                Some(Ok(keys))
                    if partition_key(own).is_some_and(|key| keys.contains(&topic_key(key))) =>
                {
                    found.partitions.push(partition)
                }
                Some(_) => {}
            }
        }
    }

    fn no_match_message(&self) -> String {
        let described = |text: &String| match text.parse::<u32>() {
            Ok(_) => format!(" with the name or id {text}"),
            Err(_) => format!(" named {text:?}"),
        };
        let topic = self.topic.as_ref().map(described).unwrap_or_default();
        let stream = self.stream.as_ref().map(|text| format!(" in a stream{}", described(text)));
        format!(
            "has no topic{topic}{}; corelog-dump ls prints the names as STREAM/TOPIC",
            stream.unwrap_or_default()
        )
    }
}

/// Reports the ignored entries, missing files and failures in `found`, and returns its partitions.
/// Their files become part of the total on the progress line.
pub(crate) fn report_discovery_problems(
    session: &mut Session,
    found: Discovery,
) -> Result<Vec<Partition>, Failure> {
    for line in found.ignored_entry_messages {
        session.print_diagnostic(line)?;
    }
    for line in found.missing_data_messages {
        session.record_damage();
        session.print_diagnostic(line)?;
    }
    for failure in found.failures {
        session.report_failure(failure)?;
    }
    let segments = found.partitions.iter().flat_map(|partition| &partition.segments);
    progress::expect_files(segments.map(|segment| &*segment.path));
    Ok(found.partitions)
}

/// A topic's key in the catalog, and its names.
type TopicKeyAndNames<'a> = (u32, &'a TopicNames);

#[derive(Clone, Copy)]
enum NamedResourceKind {
    Stream,
    Topic,
}

/// Returns the topics whose stream or topic (according to `level`) has the name `wanted`. If no
/// name matches, `wanted` is taken as an id.
fn matching_topics<'a>(
    all: &[TopicKeyAndNames<'a>],
    level: NamedResourceKind,
    wanted: &str,
) -> Vec<TopicKeyAndNames<'a>> {
    let name_and_id = |&(key, names): &TopicKeyAndNames<'a>| match level {
        NamedResourceKind::Stream => (&names.stream_name, TopicKey::unpack(key).stream),
        NamedResourceKind::Topic => (&names.topic_name, TopicKey::unpack(key).topic),
    };
    let is_name = all.iter().any(|it| name_and_id(it).0 == wanted);
    let is_wanted = |topic: &TopicKeyAndNames<'a>| {
        let (name, id) = name_and_id(topic);
        if is_name { name == wanted } else { wanted.parse() == Ok(id) }
    };
    all.iter().copied().filter(is_wanted).collect()
}

/// Returns the topics that `STREAM/TOPIC` denotes. The form that `ls` prints quotes unusual names
/// and is unambiguous. If a shell has removed the quotes, any slash may be the separator.
fn topics_by_qualified_name<'a>(
    all: &[TopicKeyAndNames<'a>],
    wanted: &str,
) -> Vec<TopicKeyAndNames<'a>> {
    if let Some(printed) = all.iter().find(|(_, names)| names.to_string() == wanted) {
        return vec![*printed];
    }
    let split_at = |(at, _): (usize, &str)| {
        matching_topics(
            &matching_topics(all, NamedResourceKind::Stream, &wanted[..at]),
            NamedResourceKind::Topic,
            &wanted[at + 1..],
        )
    };
    wanted.match_indices('/').flat_map(split_at).collect()
}

pub(super) fn add_names_from_catalogs(found: &mut Discovery) -> CatalogsByDataDir {
    let read = |data_dir: &PathBuf| Topics::read(&data_dir.join(CATALOG_FILE));
    let mut catalogs: CatalogsByDataDir =
        found.data_dirs.iter().map(|it| (it.clone(), read(it))).collect();
    for partition in &mut found.partitions {
        if let Some(data_dir) = metadata_files::data_dir_of_partition(partition_dir(partition))
            && let Ok(topics) = catalogs.entry(data_dir).or_insert_with_key(read)
        {
            partition.names = topics.names_of(partition_dir(partition));
        }
    }
    catalogs
}

/// Returns the partition's directory, even if the named files are in its quarantine.
fn partition_dir(Partition { dir, .. }: &Partition) -> &Path {
    dir.parent().filter(|_| dir.ends_with(QUARANTINE_DIR)).unwrap_or(dir)
}

/// Returns the data directory that contains `dir`, if `dir` is one of the five directories along
/// the path `streams/ID/topics/ID/partitions`.
fn enclosing_data_dir(dir: &Path) -> Option<&Path> {
    let data_dir = dir.ancestors().take(5).find(|it| it.ends_with(STREAMS_DIR))?.parent()?;
    (dir.is_dir() && data_dir.join(CATALOG_FILE).exists()).then_some(data_dir)
}
