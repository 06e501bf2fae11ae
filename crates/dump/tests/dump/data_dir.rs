//! `verify` and `repair` on a data directory that an engine wrote.

use std::fs;
use std::os::unix::fs::symlink;

use corelog::{Ack, Engine, PartitionId, TopicConfig};
use corelog_format::broker::{checkpoint_header, encode_users};

use crate::engine::{append, append_to, open_engine, store_group_offset, with_topic};
use crate::schema::run_json;
use crate::support::{PARTITION_DIR, ScratchDir, lock, run, verify};

fn populated_data_dir() -> ScratchDir {
    let scratch = ScratchDir::new();
    let engine = with_topic(open_engine(&scratch), 1);
    (0..3).for_each(|_| append(&engine, 0, &[1; 696], Ack::Written));
    store_group_offset(&engine, 1);
    scratch
}

#[test]
fn junk_in_the_catalog_offsets_or_manifest_is_damage() {
    let scratch = populated_data_dir();
    let offsets = format!("{PARTITION_DIR}/consumer_offsets");
    let manifest = format!("{PARTITION_DIR}/manifest");
    for (name, from, junk) in [
        ("catalog.redb", 0, 7),
        ("catalog.redb", 4096, 7),
        (&offsets, 0, 7),
        (&offsets, 0, 0),
        (&manifest, 0, 7),
    ] {
        verify(&scratch, 0);
        let path = scratch.join(name);
        let intact = fs::read(&path).unwrap();
        let mut damaged = intact.clone();
        damaged[from..].fill(junk);
        fs::write(&path, &damaged).unwrap();
        verify(&scratch, 1);
        assert!(fs::read(&path).unwrap() == damaged, "verify changes nothing");
        fs::write(&path, intact).unwrap();
    }
}

#[test]
fn a_symlinked_partition_is_verified() {
    let scratch = populated_data_dir();
    let partition = scratch.join(PARTITION_DIR);
    let elsewhere = scratch.join("other-disk");
    fs::rename(&partition, &elsewhere).unwrap();
    symlink(&elsewhere, &partition).unwrap();
    assert_eq!(verify(&scratch, 0)[0]["batches"], 3);
    fs::remove_dir_all(elsewhere).unwrap();
    run("verify", &scratch, 2);
}

/// Asserts that `verify` fails because of `file`, and returns the explanation.
fn expect_fault(scratch: &ScratchDir, file: &str) -> String {
    let document = run_json("verify", scratch, 1);
    let fault = &document["data"][0]["faults"][0];
    assert_eq!(fault["file"], file);
    let detail = fault["detail"].as_str().unwrap();
    assert!(run("verify", scratch, 1).out.contains(detail));
    detail.to_owned()
}

#[test]
fn files_that_prevent_broker_startup_are_faults() {
    let scratch = populated_data_dir();
    scratch.write_file("users", &encode_users("{}"));
    scratch.write_file("cluster/checkpoint", &checkpoint_header(1, b""));
    verify(&scratch, 0);
    for file in [
        "users",
        "root-password",
        "tier-owner",
        "cluster/checkpoint",
        "RESTORE-INCOMPLETE",
        "TAKE-OVER-INCOMPLETE",
    ] {
        for junk in [&b"secret"[..], b"\xff", b""] {
            let path = scratch.write_file(file, junk);
            assert!(!expect_fault(&scratch, file).contains("secret"));
            fs::remove_file(path).unwrap();
        }
    }
    scratch.write_file("cluster/log/catalog.redb", b"junk");
    expect_fault(&scratch, "cluster/log");
    fs::remove_file(scratch.join("LOCK")).unwrap();
    for file in ["users", "LOCK"] {
        fs::create_dir(scratch.join(file)).unwrap();
        assert!(expect_fault(&scratch, file).contains("not a regular file"));
    }
}

#[test]
fn the_other_copy_tells_a_checkpoint_with_a_damaged_version_from_a_newer_one() {
    let scratch = populated_data_dir();
    let encode = |version, body: &[u8]| [&checkpoint_header(version, body), body].concat();
    let [first, second] = ["cluster/checkpoint", "cluster/checkpoint.copy"];
    for (file, other) in [(first, second), (second, first)] {
        scratch.write_file(other, &encode(2, b"body"));
        for (version, body, expected) in [
            (0, "body", "is corrupt (wrong version); start this node"),
            (4, "body", "is corrupt (wrong version); start this node"),
            (4, "later body", "use a newer release"),
        ] {
            scratch.write_file(file, &encode(version, body.as_bytes()));
            let fault = expect_fault(&scratch, file);
            assert!(fault.contains(expected), "{fault}");
        }
    }
}

#[test]
fn verify_accepts_the_same_catalog_versions_as_the_engine() {
    for version in [1, 2, 5, 6] {
        let scratch = populated_data_dir();
        let catalog = redb::Database::open(scratch.join("catalog.redb")).unwrap();
        let write = catalog.begin_write().unwrap();
        write.open_table(redb::TableDefinition::<u64, ()>::new("unmade")).unwrap();
        let mut meta = write.open_table(redb::TableDefinition::<&str, u64>::new("meta")).unwrap();
        meta.insert("version", version).unwrap();
        meta.insert("applied", 0).unwrap();
        drop(meta);
        write.commit().unwrap();
        drop(catalog);
        let is_known = (2..=5).contains(&version);
        verify(&scratch, i32::from(!is_known));
        assert_eq!(Engine::builder(&*scratch).shards(1).open().is_ok(), is_known, "{version}");
    }
}

#[test]
fn a_lost_partition_directory_is_a_fault_until_the_loss_is_accepted() {
    for lost in [PARTITION_DIR, "streams"] {
        let scratch = populated_data_dir();
        fs::remove_dir_all(scratch.join(lost)).unwrap();
        let marker = format!("{PARTITION_DIR}/accept-loss");
        assert!(expect_fault(&scratch, PARTITION_DIR).contains("corelog-broker losses"));
        fs::create_dir_all(scratch.join(PARTITION_DIR).join("lost+found")).unwrap();
        expect_fault(&scratch, PARTITION_DIR);
        fs::create_dir(scratch.join(marker)).unwrap();
        verify(&scratch, 0);
    }
}

#[test]
fn a_lost_partition_directory_is_a_fault_while_the_engine_runs() {
    let scratch = populated_data_dir();
    let engine = Engine::builder(&*scratch).shards(1).open().unwrap();
    let client = engine.client();
    client.catalog().create_topic("s", "new", TopicConfig::default()).wait().unwrap();
    append_to(&engine, PartitionId::new(0, 1, 0), &[1; 100_000]);
    verify(&scratch, 0);
    for dir in ["streams/0/topics/1/partitions/0", PARTITION_DIR] {
        fs::remove_dir_all(scratch.join(dir)).unwrap();
        expect_fault(&scratch, dir);
    }
}

/// The lock of a running engine also seems to be held in a btrfs snapshot of its directory, because
/// the files there have the same inode numbers.
#[test]
fn a_directory_whose_lock_is_held_is_checked_like_any_other() {
    let scratch = populated_data_dir();
    let _lock = lock(&scratch.join("LOCK"));
    verify(&scratch, 0);
    let path = scratch.join("catalog.redb");
    let intact = fs::read(&path).unwrap();
    fs::write(&path, [&intact[..4096], &vec![7; intact.len() - 4096]].concat()).unwrap();
    verify(&scratch, 1);
    fs::write(&path, intact).unwrap();
    fs::remove_dir_all(scratch.join(PARTITION_DIR)).unwrap();
    expect_fault(&scratch, PARTITION_DIR);
}

#[test]
fn an_unused_partition_of_a_journaled_engine_needs_no_directory() {
    let scratch = populated_data_dir();
    let builder = || Engine::builder(&*scratch).shards(1).journal(true).journal_bytes(256 << 10);
    let engine = builder().open().unwrap();
    engine.client().catalog().create_topic("s", "idle", TopicConfig::default()).wait().unwrap();
    engine.close_blocking().unwrap();
    // The next startup records that the topic's creation is complete.
    builder().open().unwrap().close_blocking().unwrap();
    assert!(!scratch.join("streams/0/topics/1/partitions/0").exists());
    verify(&scratch, 0);
}
