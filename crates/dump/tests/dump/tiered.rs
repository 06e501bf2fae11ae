//! `verify` and `repair` on a tiered partition whose bucket has the offsets 0 to 3 and 4 to 7.

use std::fs;
use std::path::{Path, PathBuf};

use corelog_format::tier::{Fork, MANIFEST_COPY_FILE, RemoteManifest};
use corelog_format::{FileKind, SLOT_LEN, TieredManifest, gap_file_name, segment_file_name};
use serde_json::json;

use crate::bucket::unpack_tiered_fixture;
use crate::schema::{assert_matches_schema, run_json};
use crate::support::{ScratchDir, diff, flip_last_byte, run};

fn read_manifest(dir: &Path) -> TieredManifest {
    let slots = fs::read(dir.join("manifest")).unwrap();
    TieredManifest::pick(&slots[..SLOT_LEN], &slots[SLOT_LEN..]).unwrap().unwrap().0
}

/// Unpacks a partition whose offsets below `local_start` are evicted, and copies the segment that
/// starts at offset `base` from the bucket to its directory.
fn evicted_partition(local_start: u64, base: u64) -> (ScratchDir, PathBuf) {
    let (scratch, bucket) = unpack_tiered_fixture();
    let dir = scratch.join("closed/streams/0/topics/0/partitions/0");
    let mut manifest = read_manifest(&dir);
    manifest.local.first_offset = local_start;
    fs::write(dir.join("manifest"), manifest.encode().repeat(2)).unwrap();
    let copy = fs::read(dir.join(MANIFEST_COPY_FILE)).unwrap();
    let copy = RemoteManifest::decode(&copy, manifest.local.incarnation).unwrap();
    let key = copy.holding(base).unwrap().key(copy.incarnation, FileKind::Log);
    fs::copy(bucket.join(key), dir.join(segment_file_name(base))).unwrap();
    (scratch, dir)
}

#[test]
fn verify_reports_evicted_offsets_and_does_not_warn_about_fork_or_repair_files() {
    let (_scratch, dir) = evicted_partition(4, 4);
    let fork = Fork { offset: 8, epoch: 1 }.file_name();
    for name in [&fork, "repair.tmp", "00000000000000000004.repaired"] {
        fs::write(dir.join(name), "").unwrap();
    }
    let output = run("verify", &dir, 0);
    assert!(
        output.out.contains("offsets 0 to 3 only in the bucket") && output.err.is_empty(),
        "{output:?}"
    );
    let document = run_json("verify", &dir, 0);
    assert_eq!(document["partitions"][0]["bucket_only"], json!({"from": 0, "to": 4}));
    flip_last_byte(&dir.join(MANIFEST_COPY_FILE));
    assert!(run("verify", &dir, 1).out.contains("tier-manifest is damaged"));
}

#[test]
fn repair_records_uploaded_messages_as_lost_only_with_the_ignore_bucket_flag() {
    let remove: fn(&Path) = |path| fs::remove_file(path).unwrap();
    for (damage, has_copy, lost, text) in [
        (remove, true, 4..8, "offsets 4 to 7 are in the bucket"),
        (flip_last_byte, true, 7..8, "offsets 7 to 7 are in the bucket"),
        (flip_last_byte, false, 7..8, "offsets 7 to 7 may be in the bucket"),
    ] {
        let (_scratch, dir) = evicted_partition(4, 4);
        damage(&dir.join(segment_file_name(4)));
        if !has_copy {
            remove(&dir.join(MANIFEST_COPY_FILE));
        }
        for command in ["verify", "repair", "repair --apply"] {
            let out = run(command, &dir, 1).out;
            assert!(out.matches(text).count() == 1 && out.contains("--tier"), "{out}");
        }
        let gap = dir.join(gap_file_name(&lost));
        assert!(!gap.exists() && !dir.join("quarantine").exists());
        run("repair --apply --ignore-bucket", &dir, 0);
        assert!(gap.exists());
        run("repair", &dir, 0);
    }
}

#[test]
fn repair_ignores_stale_bucket_segments_whose_offsets_were_reused_locally() {
    let (_scratch, dir) = evicted_partition(4, 4);
    flip_last_byte(&dir.join(segment_file_name(4)));
    run("repair --apply", &dir, 1);
    fs::write(dir.join(Fork { offset: 4, epoch: u64::MAX }.file_name()), "").unwrap();
    assert_eq!(corelog_dump::repair(&dir, true).unwrap().lost, [(7, Some(8))]);
}

#[test]
fn a_repair_after_an_interrupted_eviction_keeps_the_evicted_offsets() {
    let (_scratch, dir) = evicted_partition(8, 0);
    let before = read_manifest(&dir);
    fs::remove_file(dir.join(segment_file_name(8))).unwrap();
    let repair = run("repair --apply --json", &dir, 0).json();
    assert_eq!(repair["partitions"][0]["lost"], json!([{"from": 8, "to": 11}]));
    let after = read_manifest(&dir);
    assert_ne!(after.local.mark, before.local.mark);
    assert_eq!((after.log_start, after.local.first_offset), (0, 8));
}

#[test]
fn read_commands_report_selected_offsets_that_were_evicted() {
    let (_scratch, dir) = evicted_partition(4, 4);
    let err = |words| run(words, &dir, 0).err;
    for command in ["ls", "show --reverse", "stats", "extract", "follow --from start --limit 1"] {
        assert!(err(command).contains("offsets 0 to 3 are only in the bucket"), "{command}");
    }
    assert_eq!(err("show --offset 4.."), "");
}

#[test]
fn diff_does_not_call_evicted_offsets_identical() {
    let (_scratch, dir) = evicted_partition(4, 4);
    for (dir, at) in [(dir.as_path(), ""), (dir.parent().unwrap(), "/partitions/0")] {
        let out = diff("", dir, dir, 0).out;
        assert!(out.contains("0 to 3 were not compared") && !out.contains("identical"), "{out}");
        let document = diff("--json", dir, dir, 0).json();
        assert_matches_schema(&document, "diff");
        assert_eq!(document["equal"], false);
        let evicted = &document.pointer(at).unwrap()["not_compared"];
        assert_eq!(evicted[0], json!({"side": "A", "from": 0, "to": 4}));
    }
}
