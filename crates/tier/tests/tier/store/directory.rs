//! Foreign, unreadable and temporary entries in a directory store.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use corelog::internal::{OnDivergence, hand_over, take_over};
use corelog::tier::restore;
use corelog_testkit::wait::until;
use corelog_tier::{ObjectStore, Store, StoreErrorKind};
use futures_lite::future::block_on;

use crate::support::{
    Fixture, PARTITION, append, assert_messages, create_orders_topic, wait_for_catalog_upload,
};

/// Returns a fixture whose store is the directory `cold`, even if there is an S3 server.
fn fixture_with_directory_store() -> (Fixture, PathBuf) {
    let mut fixture = Fixture::new();
    let root = fixture.path("cold");
    fixture.store = Store::open(root.to_str().unwrap()).unwrap();
    (fixture, root)
}

fn create_old_file(path: &Path) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    File::create(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn the_store_the_data_and_a_backup_can_each_be_at_the_root_of_a_file_system() {
    let (fixture, root) = fixture_with_directory_store();
    let tops = ["cold", "data", "data/streams", "backup", "new"].map(|name| fixture.path(name));
    let private =
        || tops.iter().flat_map(|top| ["lost+found", "aquota.user"].map(|it| top.join(it)));
    for top in &tops {
        ["lost+found/file", "aquota.user", ".snapshot/daily/file"]
            .iter()
            .for_each(|name| create_old_file(&top.join(name)));
    }
    private().for_each(|path| set_mode(&path, 0));
    // The root user ignores the permissions set above, so also add entries that cause errors for
    // every user: symlink cycles and a name with a newline.
    symlink(".", root.join("cycle")).unwrap();
    symlink("loop", root.join("loop")).unwrap();
    create_old_file(&root.join("two\nlines"));
    block_on(fixture.store.list("")).unwrap();

    let (engine, client) = fixture.open_and_evict("data", 5);
    wait_for_catalog_upload(&client);
    client.backup(fixture.path("backup")).wait().unwrap();
    engine.close_blocking().unwrap();
    restore(fixture.path("new"), &fixture.tier()).unwrap();
    take_over(fixture.path("backup"), &fixture.tier(), OnDivergence::Refuse).unwrap();
    let (_engine, client) = fixture.open("backup");
    assert_messages(&client, PARTITION, 0..5, 1);
    private().for_each(|path| set_mode(&path, 0o700));
}

#[test]
fn an_unreadable_partition_or_object_fails_a_listing() {
    let (fixture, root) = fixture_with_directory_store();
    let assert_fails = |name: &str| {
        for directory in ["", "1"] {
            let error = block_on(fixture.store.list(directory)).unwrap_err();
            assert_eq!(error.kind, StoreErrorKind::Unavailable);
            assert!(error.message.contains(&format!("cold/{name}")), "{error}");
        }
    };
    for (name, target) in
        [("1", "unmounted"), ("1", "1"), ("1/manifest", "manifest"), ("1/0-1-1.log", "0-1-1.log")]
    {
        let link = root.join(name);
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        symlink(target, &link).unwrap();
        assert_fails(name);
        fs::remove_file(link).unwrap();
    }
    create_old_file(&root.join("1/0-1-1.log"));
    for mode in [0, 0o400] {
        set_mode(&root.join("1"), mode);
        // Permissions do not apply to the root user.
        if !root.join("1/0-1-1.log").exists() {
            assert_fails("1");
        }
    }
    set_mode(&root.join("1"), 0o700);
    assert_eq!(block_on(fixture.store.list("")).unwrap(), [("1/0-1-1.log".to_owned(), 0)]);
}

#[test]
fn only_abandoned_temporary_files_of_corelog_are_removed() {
    let (fixture, root) = fixture_with_directory_store();
    let abandoned = [
        "catalog#1",
        "catalog-kept-1#1",
        "probe-7#1",
        "1/manifest#2",
        "1/garbage#1",
        "1/kept-1#1",
        "1/restored-0-1#1",
        "1/0-1-1.log#1",
        "2/0-1-1.index#1",
    ];
    let recent = "1/9-1-1.index#1";
    // These must stay: finished objects, an operator's files, and the unfinished uploads of the
    // current generation (2) and of a later one (3).
    let kept = [
        "catalog",
        "lock#0",
        "1/0-1-1.log",
        "notes#1",
        "other/manifest#1",
        "1/0-1-1.log#saved",
        "1/notes.log#1",
        "1/0-2-1.log#1",
        "1/0-3-1.log#1",
        recent,
    ];
    let all = || abandoned.into_iter().chain(kept);
    all().for_each(|name| create_old_file(&root.join(name)));
    let later = SystemTime::now() + Duration::from_secs(3600);
    File::create(root.join(recent)).unwrap().set_modified(later).unwrap();
    block_on(fixture.store.remove_unfinished(2)).unwrap();
    assert_eq!(Vec::from_iter(all().filter(|name| root.join(name).exists())), kept);
}

#[test]
fn removing_abandoned_temporary_files_does_not_fail_writes_in_flight() {
    let (fixture, _) = fixture_with_directory_store();
    let store = &fixture.store;
    block_on(store.put_if("catalog", "x".into(), None)).unwrap();
    let mut version = None;
    for _ in 0..20 {
        let bytes = corelog::Bytes::from(vec![0; 256 << 10]);
        let plain = store.put("1/garbage", bytes.clone());
        let conditional = store.put_if("2/manifest", bytes, version.as_ref());
        (0..10).for_each(|_| block_on(store.remove_unfinished(2)).unwrap());
        block_on(plain).unwrap();
        version = Some(block_on(conditional).unwrap());
    }
}

#[test]
fn temporary_files_are_removed_at_startup_but_not_by_a_hand_over_restore_or_take_over() {
    let (fixture, root) = fixture_with_directory_store();
    let (engine, client) = crate::support::open_with_client(fixture.builder("data"));
    create_orders_topic(&client, 1, 1 << 20);
    append(&client, PARTITION, 0..1, 1);
    engine.close_blocking().unwrap();
    let files = ["catalog#1", "1/manifest#1", "1/0-1-1.log#1"].map(|name| root.join(name));
    files.iter().for_each(|path| create_old_file(path));
    let remaining = || files.iter().filter(|path| path.exists()).count();
    hand_over(fixture.builder("data"), &fixture.tier(), Duration::from_secs(60), |_| {}).unwrap();
    restore(fixture.path("new"), &fixture.tier()).unwrap();
    take_over(fixture.path("data"), &fixture.tier(), OnDivergence::Refuse).unwrap();
    assert_eq!(remaining(), files.len());
    let _running = fixture.open("data");
    until("the temporary files are removed", remaining, |count| *count == 0);
}
