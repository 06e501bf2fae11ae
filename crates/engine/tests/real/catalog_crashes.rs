//! Simulates a crash after each step of each catalog change, on real files. Each crash state is
//! assembled from the data directory before and after the change: it has the new catalog, and only
//! the first steps are applied to the partition directories.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use corelog::error::ChangeError;
use corelog::{Ack, Client, PartitionId, Poll};
use corelog_format::Manifest;

use crate::support::*;

type CatalogChange = fn(&Client) -> Result<(), ChangeError>;

/// Each kind of change that creates or deletes partitions, applied to the state from
/// `create_initial_state`.
const CATALOG_CHANGES: [(&str, CatalogChange); 8] = [
    ("create a topic", |c| {
        c.catalog().create_topic(0, "new", small_partitions(3)).wait().map(drop)
    }),
    ("delete a topic", |c| c.catalog().delete_topic(0, "x").wait()),
    ("purge a topic", |c| c.catalog().purge_topic(0, "x").wait()),
    ("add partitions", |c| c.catalog().add_partitions(0, "x", 2).wait().map(drop)),
    ("remove partitions", |c| c.catalog().remove_partitions(0, "x", 2).wait().map(drop)),
    ("delete a stream", |c| c.catalog().delete_stream("s").wait()),
    ("purge a stream", |c| c.catalog().purge_stream("s").wait()),
    ("delete and create again", |c| {
        let deleted = c.catalog().delete_topic(0, "x").wait();
        deleted.and(c.catalog().create_topic(0, "z", small_partitions(2)).wait().map(drop))
    }),
];

/// Creates two streams. The first has two topics, with three partitions and one partition. Every
/// partition has messages.
fn create_initial_state(data: &Path) {
    let (engine, client) = open_engine(builder(data, 2));
    let catalog = client.catalog();
    for name in ["s", "other"] {
        catalog.create_stream(name).wait().expect("it is new");
    }
    for (stream, name, partitions) in [(0, "x", 3), (0, "y", 1), (1, "x", 1)] {
        catalog.create_topic(stream, name, small_partitions(partitions)).wait().expect("it is new");
    }
    for id in partition_ids(&client) {
        let tag = u64::from(id.stream * 100 + id.topic * 10 + id.partition) + 1;
        for number in 0..tag % 7 + 1 {
            let bytes = tagged_batch(tag * 1_000 + number, 1, 500);
            client.append(id, bytes, Ack::Durable).wait().expect("it fits");
        }
    }
    engine.close_blocking().expect("nothing is wrong");
}

/// Returns all partitions in the catalog.
fn partition_ids(client: &Client) -> Vec<PartitionId> {
    client.catalog().incarnations().into_iter().map(|(id, _)| id).collect()
}

/// Returns the batches of every partition.
fn batches_by_partition(client: &Client) -> BTreeMap<PartitionId, Vec<Vec<u8>>> {
    partition_ids(client).into_iter().map(|id| (id, read_all(client, id))).collect()
}

/// Returns the partition directories below `data`, each with the incarnation in its manifest.
fn incarnations_on_disk(data: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    let mut todo = vec![data.join("streams")];
    while let Some(dir) = todo.pop() {
        let Ok(entries) = fs::read_dir(&dir) else { continue };
        for entry in entries.map(|entry| entry.expect("it can be listed")) {
            if entry.file_type().expect("it has one").is_dir() {
                todo.push(entry.path());
            } else if entry.file_name() == "manifest" {
                let bytes = fs::read(entry.path()).expect("it is there");
                let (a, b) = bytes.split_at(bytes.len() / 2);
                let (manifest, _) = Manifest::pick(a, b).expect("ours").expect("it is stored");
                let path = dir.strip_prefix(data).expect("it is below").to_owned();
                found.insert(path, manifest.incarnation);
            }
        }
    }
    found
}

/// The effect of one step of a catalog change on the partition directories.
enum PartitionDirOperation {
    MoveToTrash(PathBuf, u64),
    Create(PathBuf),
}

fn apply_dir_operation(step: &PartitionDirOperation, data: &Path, data_after_change: &Path) {
    match step {
        PartitionDirOperation::MoveToTrash(path, incarnation) => {
            let numbers: Vec<_> = path
                .iter()
                .filter_map(|part| part.to_str().and_then(|part| part.parse::<u32>().ok()))
                .map(|number| number.to_string())
                .collect();
            let trash = data.join("trash");
            fs::create_dir_all(&trash).expect("the target is writable");
            let to = trash.join(format!("{}-{incarnation}", numbers.join("-")));
            fs::rename(data.join(path), to).expect("it is there");
        }
        PartitionDirOperation::Create(path) => {
            copy_dir(&data_after_change.join(path), &data.join(path))
        }
    }
}

/// Applies `change` to the data directory `data`. Returns the contents of the catalog file right
/// after the commit, when it still has the tombstones of the directories to delete.
/// `completed` is a copy in which the change was carried out.
fn commit_change_and_read_catalog(data: &Path, completed: &Path, change: CatalogChange) -> Vec<u8> {
    let (engine, client) = reopen_and_assert_clean_shutdown(data, 1);
    // Deleting a partition moves its directory into `trash/`. A regular file at that path makes the
    // move fail after the commit, so the tombstones stay in the catalog.
    fs::write(data.join("trash"), "").expect("nothing was deleted yet");
    // Likewise, a file at the path of a new partition makes its creation fail after the commit.
    let new_dirs = incarnations_on_disk(completed).into_keys().map(|path| data.join(path));
    let obstacles: Vec<_> = new_dirs.filter(|path| !path.exists()).collect();
    for path in &obstacles {
        fs::create_dir_all(path.parent().expect("it has one")).expect("there is room");
        fs::write(path, "").expect("there is room");
    }
    let _ = change(&client);
    let catalog = fs::read(data.join("catalog.redb")).expect("it is there");
    drop(engine);
    for path in obstacles.iter().chain([&data.join("trash")]) {
        fs::remove_file(path).expect("it is there");
    }
    drop(builder(data, 1).open().expect("the start completes the change"));
    catalog
}

#[test]
fn startup_completes_a_catalog_change_after_a_crash_at_any_step() {
    let root = fresh_dir("protocol");
    let before = root.join("before");
    create_initial_state(&before);
    let mut crashes = 0;
    for (number, (what, change)) in CATALOG_CHANGES.iter().enumerate() {
        let [live, after] = ["live", "after"].map(|name| root.join(format!("{name}_{number}")));
        copy_dir(&before, &live);
        let (engine, client) = reopen_and_assert_clean_shutdown(&live, 1);
        change(&client).unwrap_or_else(|error| panic!("{what}: {error}"));
        let wanted = batches_by_partition(&client);
        engine.close_blocking().expect("nothing is wrong");
        copy_dir(&before, &after);
        let catalog = commit_change_and_read_catalog(&after, &live, *change);
        assert!(
            incarnations_on_disk(&after).keys().eq(incarnations_on_disk(&live).keys()),
            "{what}"
        );
        let old = incarnations_on_disk(&before);
        let new = incarnations_on_disk(&after);
        let ended = old.iter().filter(|(path, incarnation)| new.get(*path) != Some(incarnation));
        let begun = new.iter().filter(|(path, incarnation)| old.get(*path) != Some(incarnation));
        let moves = ended.map(|(path, incarnation)| {
            PartitionDirOperation::MoveToTrash(path.clone(), *incarnation)
        });
        let steps: Vec<PartitionDirOperation> = moves
            .chain(begun.map(|(path, _)| PartitionDirOperation::Create(path.clone())))
            .collect();
        assert!(!steps.is_empty(), "{what}");
        for taken in 0..=steps.len() {
            let what = format!("{what}, {taken} of {} steps", steps.len());
            let data = root.join("crashed");
            let _ = fs::remove_dir_all(&data);
            copy_dir(&before, &data);
            fs::write(data.join("catalog.redb"), &catalog).expect("it is there");
            steps[..taken].iter().for_each(|step| apply_dir_operation(step, &data, &after));
            for restart in 0..2 {
                let engine = builder(&data, 1 + restart).open();
                let engine = engine.unwrap_or_else(|error| panic!("{what}: {error}"));
                let client = engine.client();
                assert_eq!(batches_by_partition(&client), wanted, "{what}");
                let gone = old.len().max(4) as u32 + 7;
                let orphan = PartitionId::new(0, 0, gone);
                assert!(client.poll(orphan, Poll::first()).wait().is_err());
                wait_for_trash_to_shrink_to(&data, 0);
                assert_eq!(incarnations_on_disk(&data), new, "{what}");
                engine.close_blocking().expect("nothing is wrong");
            }
            crashes += 1;
        }
    }
    assert!(crashes > 25, "{crashes}");
}
