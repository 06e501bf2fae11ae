//! Tests of the catalog on a real file.

use std::fs;

use corelog_format::Identifier;
use corelog_storage::InitialHold;

use super::*;
use crate::topic::{TopicConfig, TopicOptions};

fn open(path: &Path) -> Result<CatalogHandle, CatalogError> {
    CatalogHandle::open(path, GroupLimits::default(), &EventLogger::for_test())
}

/// Makes a change on the catalog's thread and waits for it.
fn commit_change<T: Send + 'static>(
    catalog: &CatalogHandle,
    plan: impl FnOnce(&CatalogModel) -> PlanResult<T> + Send + 'static,
) -> PlanResult<T> {
    let (done, receiver) = mpsc::channel();
    catalog.submit(move |writer| drop(done.send(writer.commit_change(plan)))).unwrap();
    receiver.recv().unwrap()
}

/// Creates a stream and a topic in it, both called `name`, and returns the partitions.
fn create_stream_and_topic(
    catalog: &CatalogHandle,
    name: &'static str,
    partitions: u32,
) -> Vec<PartitionEntry> {
    let (stream, _) =
        commit_change(catalog, move |model| model.plan_create_stream(name, 1)).unwrap();
    let config = TopicConfig { partitions, enforce_fsync: true, ..TopicConfig::default() };
    let options = TopicOptions::from(config);
    let stream = Identifier::Numeric(stream);
    commit_change(catalog, move |model| model.plan_create_topic(stream, name, &options, 2))
        .unwrap()
        .1
        .created_partitions
}

/// Creates a consumer group in topic 0 of `stream`, and returns its stream, topic and group IDs.
fn create_group(catalog: &CatalogHandle, stream: u32, name: &'static str) -> (u32, u32, u32) {
    let [stream, topic] = [stream, 0].map(Identifier::Numeric);
    let plan = move |model: &CatalogModel| {
        model.plan_create_group(stream, topic, name, InitialHold::Everywhere, 3)
    };
    commit_change(catalog, plan).unwrap().0
}

fn entries(catalog: &CatalogHandle) -> Vec<PartitionEntry> {
    catalog.model().partition_entries()
}

#[test]
fn created_items_survive_a_reopen_and_have_unique_incarnations() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("catalog.redb");
    let catalog = open(&path).unwrap();
    assert_eq!(entries(&catalog), []);
    let first = create_stream_and_topic(&catalog, "first", 3);
    let second = create_stream_and_topic(&catalog, "second", 1_000);
    let group = create_group(&catalog, 1, "readers");
    assert_eq!((first.len(), second.len(), group), (3, 1_000, (1, 0, 0)));
    assert!(first.iter().all(|entry| entry.config.enforce_fsync));
    let before = format!("{:?}", catalog.model());
    let next = catalog.model().next_incarnation;
    drop(catalog);

    let catalog = open(&path).unwrap();
    let ids_and_incarnations = |entries: &[PartitionEntry]| -> Vec<_> {
        entries.iter().map(|entry| (entry.id, entry.incarnation)).collect()
    };
    assert!(
        ids_and_incarnations(&entries(&catalog))
            == ids_and_incarnations(&[&first[..], &second[..]].concat())
    );
    assert_eq!(
        entries(&catalog)[3].retention_and_groups.groups[..],
        [0],
        "the entry lists the group"
    );
    // Opening advances the incarnation counter to the current time.
    let moved = catalog.model().next_incarnation;
    assert!(moved >= next);
    // The leading space keeps this from matching `persisted_next_incarnation`.
    let field = |value| format!(" next_incarnation: {value}");
    let before = before.replace(&field(next), &field(moved));
    assert_eq!(sorted_words(&format!("{:?}", catalog.model())), sorted_words(&before));
    let third = create_stream_and_topic(&catalog, "third", 1);
    let mut incarnations: Vec<u64> =
        [first, second, third].iter().flatten().map(|entry| entry.incarnation).collect();
    assert!(incarnations.is_sorted(), "no incarnation comes twice: {incarnations:?}");
    incarnations.dedup();
    assert_eq!(incarnations.len(), 1_004);
}

/// After an I/O error the catalog file is rewritten from `CatalogModel::rows`, so that method must
/// return the whole catalog.
#[test]
fn loading_the_rows_of_a_model_reproduces_the_model() {
    let dir = tempfile::tempdir().unwrap();
    let catalog = open(&dir.path().join("catalog.redb")).unwrap();
    create_stream_and_topic(&catalog, "first", 3);
    commit_change(&catalog, |model| model.plan_create_stream("empty", 1)).unwrap();
    create_stream_and_topic(&catalog, "third", 2);
    for name in ["readers", "others"] {
        create_group(&catalog, 2, name);
    }
    commit_change(&catalog, |model| model.plan_delete_stream(Identifier::Numeric(0))).unwrap();
    let again = CatalogModel::load(catalog.model().rows(), Arc::default()).unwrap();
    assert_eq!(
        sorted_words(&format!("{again:?}")),
        sorted_words(&format!("{:?}", catalog.model()))
    );
}

/// Returns the sorted words of a `Debug` text, because hash maps are printed in arbitrary order.
fn sorted_words(text: &str) -> Vec<&str> {
    let mut words: Vec<_> = text.split([',', '{', '}', ' ']).collect();
    words.sort_unstable();
    words
}

#[test]
fn a_deleted_stream_stays_deleted_after_a_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("catalog.redb");
    let catalog = open(&path).unwrap();
    create_stream_and_topic(&catalog, "first", 3);
    let kept = create_stream_and_topic(&catalog, "second", 2);
    create_group(&catalog, 0, "readers");
    commit_change(&catalog, |model| model.plan_delete_stream(Identifier::Numeric(0))).unwrap();
    drop(catalog);
    let catalog = open(&path).unwrap();
    assert_eq!(entries(&catalog), kept);
    let (id, _) = commit_change(&catalog, |model| model.plan_create_stream("third", 1)).unwrap();
    assert_eq!(id, 0, "the lowest free one");
}

/// A catalog that replaces a lost catalog must not mistake the old directories for its own.
#[test]
fn a_recreated_catalog_issues_higher_incarnations() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("catalog.redb");
    let first = create_stream_and_topic(&open(&path).unwrap(), "a", 1);
    fs::remove_file(&path).unwrap();
    let catalog = open(&path).unwrap();
    let second = create_stream_and_topic(&catalog, "a", 1);
    assert!(second[0].incarnation > first[0].incarnation);
    let first_issued = catalog.model().first_incarnation;
    assert!(first[0].incarnation < first_issued && first_issued <= second[0].incarnation);
}

#[test]
fn opening_discards_the_temporary_file_of_an_interrupted_creation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("catalog.redb");
    fs::write(dir.path().join("catalog.tmp"), b"half a catalog").unwrap();
    let catalog = open(&path).unwrap();
    assert_eq!(entries(&catalog), []);
    assert!(!dir.path().join("catalog.tmp").exists());
}

#[test]
fn a_closed_catalog_rejects_jobs() {
    let dir = tempfile::tempdir().unwrap();
    let catalog = open(&dir.path().join("catalog.redb")).unwrap();
    catalog.close();
    assert_eq!(catalog.submit(|_| ()), Err(CatalogQueueError::Closed));
}

#[test]
fn a_panicking_job_does_not_stop_the_catalog_thread() {
    let dir = tempfile::tempdir().unwrap();
    let catalog = open(&dir.path().join("catalog.redb")).unwrap();
    let (done, receiver) = mpsc::channel::<()>();
    catalog
        .submit(move |_| {
            let _held = done;
            panic!("a bug in a job");
        })
        .unwrap();
    assert!(receiver.recv().is_err());
    assert_eq!(create_stream_and_topic(&catalog, "a", 2).len(), 2);
}

/// Corrupts every 64th byte of a catalog in turn. The catalog must either open unchanged (the byte
/// was in free space) or fail with an error that names the file. It must never panic or serve other
/// contents.
#[test]
fn a_corrupted_byte_is_harmless_or_reported_with_the_file_name() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("catalog.redb");
    let catalog = open(&path).unwrap();
    let whole = create_stream_and_topic(&catalog, "a", 20);
    drop(catalog);
    let good = fs::read(&path).unwrap();
    let mut refused = 0;
    let mut untouched = 0;
    for at in (0..good.len()).step_by(64).chain(0..64) {
        if good[at..].iter().take(64).all(|byte| *byte == 0) {
            continue;
        }
        let mut bad = good.clone();
        bad[at] ^= 0x40;
        fs::write(&path, &bad).unwrap();
        match open(&path) {
            Ok(catalog) => {
                assert_eq!(entries(&catalog), whole, "byte {at}");
                untouched += 1;
            }
            Err(error) => {
                assert!(error.to_string().contains("catalog.redb"), "byte {at}: {error}");
                refused += 1;
            }
        }
    }
    assert!(refused > 10 && untouched > 0, "{refused} refused, {untouched} did not matter");
    fs::write(&path, b"not a catalog at all").unwrap();
    let error = open(&path).unwrap_err();
    assert!(error.to_string().contains("catalog.redb"), "{error}");
}

#[test]
fn a_catalog_with_an_unsupported_version_fails_to_open() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("catalog.redb");
    drop(open(&path).unwrap());
    let version = |version: u64| {
        let database = redb::Database::open(&path).unwrap();
        let write = database.begin_write().unwrap();
        let table: redb::TableDefinition<'_, &str, u64> = redb::TableDefinition::new("meta");
        write.open_table(table).unwrap().insert("version", version).unwrap();
        write.commit().unwrap();
        drop(database);
        open(&path).map(drop)
    };
    let error = version(6).unwrap_err();
    assert!(matches!(error, CatalogError::Newer { found: 6, known: 5, .. }), "{error}");
    assert!(error.to_string().contains("version 6"), "{error}");
    let error = version(1).unwrap_err();
    assert!(matches!(error, CatalogError::Older { found: 1 }), "{error}");
    let error = version(0).unwrap_err();
    assert!(matches!(error, CatalogError::Damaged { .. }), "{error}");
    version(2).unwrap();
    version(3).unwrap();
}

#[test]
fn a_rejected_change_leaves_the_model_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let catalog = open(&dir.path().join("catalog.redb")).unwrap();
    create_stream_and_topic(&catalog, "a", 2);
    let before = format!("{:?}", catalog.model());
    for error in [
        commit_change(&catalog, |model| model.plan_create_stream("a", 1)).map(drop).unwrap_err(),
        commit_change(&catalog, |model| model.plan_create_stream("", 1)).map(drop).unwrap_err(),
        commit_change(&catalog, |model| model.plan_delete_stream(Identifier::Numeric(5)))
            .map(drop)
            .unwrap_err(),
    ] {
        assert!(!error.to_string().is_empty());
    }
    assert_eq!(format!("{:?}", catalog.model()), before);
}
