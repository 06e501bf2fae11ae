//! Tests the `bucket` command on the bucket in the format 4 test fixture.

use std::fs;
use std::path::{Path, PathBuf};

use corelog_format::gap_file_name;
use corelog_format::tier::{RemoteManifest, kept_manifest_key, manifest_key};
use serde_json::{Value, json};

use crate::schema::run_json;
use crate::support::{ScratchDir, dump, flip_last_byte, run, unpack_fixture, verify};

pub(crate) fn unpack_tiered_fixture() -> (ScratchDir, PathBuf) {
    let scratch = unpack_fixture("tier", "format-4");
    let bucket = scratch.join("closed-bucket");
    (scratch, bucket)
}

/// Runs `bucket --json` and returns the report on the first partition.
fn first_partition_report(bucket: &Path, flags: &str, code: i32) -> Value {
    let report = run_json(&format!("bucket {flags}"), bucket, code);
    assert_ne!(report["partitions"][1]["verdict"], "corrupt");
    report["partitions"][0].clone()
}

#[test]
fn an_intact_bucket_and_its_data_directory_are_listed_and_verified() {
    let (scratch, bucket) = unpack_tiered_fixture();
    let listed = first_partition_report(&bucket, "--segments", 0);
    assert_eq!((&listed["verdict"], &listed["next_offset"]), (&"listed".into(), &8.into()));
    assert_eq!(listed["segments"][1]["first_offset"], 4);
    assert_eq!(first_partition_report(&bucket, "--verify", 0)["verdict"], "clean");
    let text = run("bucket --segments", &bucket, 0).out;
    assert!(
        text.contains("next offset 8, 2 segments") && text.contains("offsets 4 to 7"),
        "{text}"
    );
    verify(&scratch.join("closed"), 0);
    let err = run("ls", &scratch.join("closed"), 0).err;
    assert!(err.lines().all(|line| line.contains("0 to 7 are only in the bucket")), "{err}");
}

#[test]
fn each_kind_of_damage_is_reported_with_its_object_key() {
    type InjectDamage = fn(&Path);
    let flip: InjectDamage = flip_last_byte;
    let remove: InjectDamage = |path| fs::remove_file(path).unwrap();
    let shorten: InjectDamage = |path| fs::write(path, "abc").unwrap();
    for (object, damage, needs_download, detail) in [
        ("log", flip, true, "has 1 unreadable messages, from offset 7"),
        ("log", remove, false, "is missing"),
        ("log", shorten, false, "has 3 bytes instead of"),
        ("index", flip, true, "has a wrong checksum"),
        ("index", remove, false, "is missing"),
        ("manifest", flip, false, "is damaged"),
        ("manifest", remove, false, "is missing"),
    ] {
        let (_scratch, bucket) = unpack_tiered_fixture();
        let listed = first_partition_report(&bucket, "--segments", 0);
        let log = bucket.join(listed["segments"][1]["key"].as_str().unwrap());
        let path = if object == "manifest" {
            log.with_file_name(object)
        } else {
            log.with_extension(object)
        };
        damage(&path);
        first_partition_report(&bucket, "", i32::from(!needs_download));
        let report = first_partition_report(&bucket, "--verify", 1);
        assert_eq!(report["verdict"], "corrupt");
        let fault = &report["faults"][0];
        assert!(path.ends_with(fault["key"].as_str().unwrap()), "{fault}");
        assert!(fault["detail"].as_str().unwrap().starts_with(detail), "{fault}");
    }
}

#[test]
fn an_invalid_bucket_is_refused_and_nothing_is_created() {
    let (scratch, bucket) = unpack_tiered_fixture();
    let missing = scratch.join("missing");
    assert!(run("bucket", &missing, 2).err.contains("no object `catalog`"));
    assert!(!missing.exists());
    assert!(!dump(["bucket", "s3://id:hunter2@logs"]).expect_exit(2).err.contains("hunter2"));
    run("bucket --incarnation 1", &bucket, 2);
    fs::write(bucket.join("catalog"), "garbage").unwrap();
    assert!(run("bucket", &bucket, 1).err.contains("is damaged"));
}

#[test]
fn gap_markers_and_saved_manifest_copies_are_reported_but_not_as_stray_objects() {
    let (_scratch, bucket) = unpack_tiered_fixture();
    let incarnation = first_partition_report(&bucket, "", 0)["incarnation"].as_u64().unwrap();
    let path = bucket.join(manifest_key(incarnation));
    let key = kept_manifest_key(incarnation, 7);
    fs::copy(&path, bucket.join(&key)).unwrap();
    let mut manifest = RemoteManifest::decode(&fs::read(&path).unwrap(), incarnation).unwrap();
    manifest.segments.pop();
    fs::write(&path, manifest.encode()).unwrap();
    fs::write(path.with_file_name(gap_file_name(&(4..6))), "").unwrap();
    let report = first_partition_report(&bucket, "", 0);
    assert_eq!(report["unlisted_objects"], 0);
    assert_eq!(report["gaps"], json!([{"from": 4, "to": 6}]));
    assert_eq!(report["kept"], json!([{"key": key, "first_offset": 0, "next_offset": 8}]));
    fs::write(bucket.join(&key), "junk").unwrap();
    assert_eq!(first_partition_report(&bucket, "", 1)["faults"][0]["key"], key);
}
