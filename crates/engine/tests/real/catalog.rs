//! Creating, purging and deleting streams and topics that hold messages.

use std::fs;
use std::path::Path;

use corelog::error::{AppendError, ChangeError, PollError};
use corelog::internal::{Ident, Scope};
use corelog::{Ack, Client, Engine, PartitionId, Poll};

use crate::support::*;

/// Opens an engine with the stream `s`, which has `topics` with `partitions` partitions each.
fn open_with_topics(
    dir: &Path,
    shards: usize,
    topics: &[&str],
    partitions: u32,
) -> (Engine, Client) {
    let (engine, client) = open_engine(builder(dir, shards));
    client.catalog().create_stream("s").wait().expect("it is new");
    for name in topics {
        let created = client.catalog().create_topic("s", name, small_partitions(partitions));
        created.wait().expect("it is new");
    }
    (engine, client)
}

/// Appends a batch whose payload contains `tag`, and returns its offset.
fn append_tagged_batch(client: &Client, id: PartitionId, tag: u64) -> u64 {
    append_one(client, id, tag, 100, Ack::Written).base_offset
}

fn batch_count(client: &Client, id: PartitionId) -> usize {
    read_all(client, id).len()
}

/// These are the per-partition statistics that a broker reports in its responses.
#[test]
fn partition_statistics_follow_appends_trims_purges_and_deletions() {
    let dir = fresh_dir("catalog_figures");
    let (engine, client) = open_with_topics(&dir, 2, &["t", "u"], 3);
    let catalog = client.catalog();
    catalog.create_stream("empty").wait().expect("it is new");
    let t = Scope::Topic { stream: 0, topic: 0 };
    let u = Scope::Topic { stream: 0, topic: 1 };
    let second = nth_partition(1);
    let bytes = tagged_batch(1, 3, 100_000);
    for _ in 0..5 {
        client.append(second, bytes.clone(), Ack::Written).wait().expect("it fits");
    }
    let statistics = |scope| {
        let figures = client.figures(scope).wait().expect("it is open").into_iter();
        let figures = figures.map(|(id, f)| (id, (f.segments, f.bytes, f.messages, f.last_offset)));
        figures.unzip::<_, _, Vec<_>, Vec<_>>()
    };
    let empty = (1, 0, 0, None);
    let full = (2, 5 * bytes.len() as u64, 15, Some(14));
    let ids = [0, 1, 2].map(nth_partition);
    assert_eq!(statistics(t), (ids.to_vec(), vec![empty, full, empty]));
    assert_eq!(statistics(Scope::Partition(second)), (vec![second], vec![full]));
    assert_eq!(statistics(u).1, [empty; 3]);
    assert_eq!((statistics(Scope::Stream(0)).0.len(), statistics(Scope::All).0.len()), (6, 6));
    let nothing = [Scope::Stream(1), Scope::Partition(PartitionId { topic: 7, ..PARTITION })];
    assert!(nothing.iter().all(|scope| statistics(*scope).0.is_empty()));

    client.delete_segments(second, 1).wait().expect("it is sealed");
    let kept = (1, bytes.len() as u64, 3, Some(14));
    assert_eq!(statistics(t).1, [empty, kept, empty]);
    catalog.purge_topic("s", "t").wait().expect("it is there");
    assert_eq!(statistics(t).1, [empty; 3]);
    catalog.delete_topic("s", "t").wait().expect("it is there");
    assert_eq!(statistics(Scope::All).0.len(), 3);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_deleted_topic_is_gone_at_once_and_a_topic_that_reuses_its_id_is_empty() {
    let dir = fresh_dir("catalog_delete");
    let (engine, client) = open_with_topics(&dir, 2, &["t"], 3);
    let catalog = client.catalog();
    (0..3).for_each(|it| append_each(&client, nth_partition(it), 0..20, 100, Ack::Written));
    catalog.delete_topic("s", "t").wait().expect("it is there");
    let error = client.append(PARTITION, tagged_batch(1, 1, 1), Ack::Written).wait().unwrap_err();
    assert!(matches!(error, AppendError::UnknownPartition(_)), "{error}");
    let error = client.poll(PARTITION, Poll::first()).wait().unwrap_err();
    assert!(matches!(error, PollError::UnknownPartition(_)), "{error}");
    wait_for_trash_to_shrink_to(&dir, 0);
    assert!(!dir.join("streams/0/topics").exists(), "nothing of it is left");

    let made = catalog.create_topic("s", "another", small_partitions(1)).wait().expect("it is new");
    assert_eq!(made, (0, 0), "the id is used again");
    assert_eq!(batch_count(&client, PARTITION), 0);
    assert_eq!(append_tagged_batch(&client, PARTITION, 7), 0);
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!(batch_count(&client, PARTITION), 1);
    assert_eq!(client.catalog().topics("s").expect("it is there").len(), 1);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn a_purge_empties_only_the_selected_topic_or_stream() {
    let dir = fresh_dir("catalog_purge");
    let (engine, client) = open_with_topics(&dir, 2, &["a", "b"], 2);
    let catalog = client.catalog();
    let other = PartitionId::new(0, 1, 1);
    let last = PartitionId::new(0, 0, 1);
    for id in [PARTITION, last, other] {
        append_each(&client, id, 0..5, 100, Ack::Written);
    }
    // Polled records stay readable after their partition is purged.
    let out = polled(&client, PARTITION, Poll::first());
    catalog.purge_topic("s", "a").wait().expect("it is there");
    assert_eq!(verified_batches(&out).len(), 5);
    assert_eq!([PARTITION, last, other].map(|id| batch_count(&client, id)), [0, 0, 5]);
    assert_eq!(append_tagged_batch(&client, PARTITION, 9), 0, "offsets begin again");
    drop(out);
    wait_for_trash_to_shrink_to(&dir, 0);
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!([PARTITION, last, other].map(|id| batch_count(&client, id)), [1, 0, 5]);
    client.catalog().purge_stream("s").wait().expect("it is there");
    assert_eq!([PARTITION, last, other].map(|id| batch_count(&client, id)), [0, 0, 0]);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn only_the_highest_numbered_partitions_are_added_and_removed() {
    let dir = fresh_dir("catalog_partitions");
    let (engine, client) = open_with_topics(&dir, 2, &["t"], 0);
    let catalog = client.catalog();
    catalog.add_partitions("s", "t", 3).wait().expect("there is room");
    let id = nth_partition;
    for partition in 0..3 {
        append_tagged_batch(&client, id(partition), 1);
    }
    catalog.remove_partitions("s", "t", 2).wait().expect("there are three");
    assert_eq!(
        (catalog.partition("s", "t", 0), catalog.partition("s", "t", 1)),
        (Some(PARTITION), None)
    );
    let error = catalog.remove_partitions("s", "t", 2).wait().unwrap_err();
    assert!(matches!(error, ChangeError::TooFewPartitions { there: 1, .. }), "{error}");
    catalog.add_partitions("s", "t", 1).wait().expect("there is room");
    assert_eq!([0, 1].map(|partition| batch_count(&client, id(partition))), [1, 0]);
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 3);
    assert_eq!([0, 1].map(|partition| batch_count(&client, id(partition))), [1, 0]);
    engine.close_blocking().expect("nothing is wrong");
}

/// Names that a file system would treat as special paths create no file or directory.
#[test]
fn stream_topic_and_group_names_are_never_used_as_paths() {
    let parent = fresh_dir("catalog_names");
    fs::create_dir_all(&parent).expect("the target is writable");
    let dir = parent.join("data");
    let engine = builder(&dir, 1).open().expect("a fresh directory opens");
    let catalog = engine.client().catalog();
    let strange = [
        ".",
        "..",
        "../x",
        "../../../x",
        "a/b",
        "a\\b",
        "/abs",
        "C:x",
        "nul\0l",
        "new\nline",
        "-rf",
        "LOCK",
        "catalog.redb",
        "trailing. ",
        "A",
        "a",
        "0",
        "🦀",
        "%2e%2e%2f",
    ];
    for name in strange {
        let stream = catalog.create_stream(name).wait().expect("any text is a name");
        catalog
            .create_topic(stream.id, name, small_partitions(1))
            .wait()
            .expect("any text is a name");
        catalog.create_group(name, name, name).wait().expect("any text is a name");
        assert_eq!(catalog.group(name, name, name).expect("it is there").stream, stream.id);
    }
    assert_eq!(catalog.streams().len(), strange.len());
    for name in ["", &"x".repeat(256)] {
        let error = catalog.create_stream(name).wait().unwrap_err();
        assert!(matches!(error, ChangeError::Name(_)), "{error}");
        let expected = format!("must have 1 to 255 bytes of UTF-8 ({} is outside", name.len());
        assert!(error.to_string().contains(&expected), "{error}");
    }
    engine.close_blocking().expect("nothing is wrong");
    assert_eq!(file_names(&parent, ""), ["data"]);
    let numbers: Vec<_> = (0..strange.len()).map(|number| number.to_string()).collect();
    let mut found = file_names(&dir.join("streams"), "");
    found.sort_by_key(|name| name.parse::<u32>().expect("only ids are directories"));
    assert_eq!(found, numbers);
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    for (id, name) in (0..).zip(strange) {
        let found = client.catalog().stream(Ident::Id(id)).expect("it is there");
        assert_eq!(&*found.name, name);
    }
    engine.close_blocking().expect("nothing is wrong");
}

/// Startup deletes a directory only if the catalog has a tombstone for it. These directories have
/// none; `catalog_crashes.rs` tests directories that have one.
#[test]
fn partition_directories_that_are_not_in_the_catalog_are_reported_and_kept() {
    let dir = fresh_dir("catalog_leftovers");
    let (engine, client) = open_with_topics(&dir, 1, &["t"], 2);
    append_tagged_batch(&client, PARTITION, 1);
    engine.close_blocking().expect("nothing is wrong");
    let partitions = dir.join("streams/0/topics/0/partitions");
    let copy = |to| copy_dir(&partitions.join("0"), &partitions.join(to));
    copy("7");
    // A directory without a manifest may belong to another program.
    copy("8");
    fs::remove_file(partitions.join("8/manifest")).expect("it is there");
    fs::create_dir_all(partitions.join("notes")).expect("the target is writable");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_eq!(engine.opened().partitions, 2);
    assert_eq!(batch_count(&client, PARTITION), 1);
    assert_eq!(engine.opened().unlisted, ["7", "8"].map(|name| partitions.join(name)));
    wait_for_trash_to_shrink_to(&dir, 0);
    assert_eq!(file_names(&partitions, ""), ["0", "1", "7", "8", "notes"]);
    engine.close_blocking().expect("nothing is wrong");

    // If the catalog is missing, no directory is deleted as a leftover.
    fs::remove_file(dir.join("catalog.redb")).expect("it is there");
    let error = builder(&dir, 1).open().map(drop).expect_err("the data needs it");
    assert!(error.to_string().contains("catalog.redb"), "{error}");
    assert_eq!(file_names(&partitions, ""), ["0", "1", "7", "8", "notes"]);
}

/// A topic is created at a path that holds another engine's data. That data is moved to the trash
/// and kept there.
#[test]
fn creating_a_topic_over_another_engines_data_keeps_that_data_in_the_trash() {
    let older = fresh_dir("catalog_older");
    let dir = fresh_dir("catalog_younger");
    let (engine, client) = open_with_topics(&older, 1, &["t"], 1);
    append_tagged_batch(&client, PARTITION, 1);
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = open_engine(builder(&dir, 1));
    fs::rename(older.join("streams"), dir.join("streams")).expect("it is one file system");
    create_topic(&client, small_partitions(1));
    assert_eq!(batch_count(&client, PARTITION), 0);
    client.catalog().purge_topic(0, 0).wait().expect("it is there");
    engine.close_blocking().expect("nothing is wrong");
    let (engine, _) = reopen_and_assert_clean_shutdown(&dir, 1);
    wait_for_trash_to_shrink_to(&dir, 1);
    engine.close_blocking().expect("nothing is wrong");
    let kept = file_names(&dir.join("trash"), "");
    assert_eq!(kept.len(), 1, "{kept:?}");
    let log = dir.join("trash").join(&kept[0]).join("00000000000000000000.log");
    assert!(fs::metadata(log).expect("it is there").len() > 0);
}
