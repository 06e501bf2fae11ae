//! The messages below a partition's visible start are deleted, although its files still hold them.

use std::fs;
use std::path::{Path, PathBuf};

use corelog::{Ack, Message, PartitionId};
use corelog_format::tier::{MANIFEST_COPY_FILE, PublishedManifest, manifest_key};
use corelog_format::{PartitionManifest, SLOT_LEN, index_file_name, segment_file_name};
use serde_json::{Value, json};

use crate::bucket::unpack_tiered_fixture;
use crate::engine::{open_with_journal, store_group_offset, with_topic};
use crate::follow::FollowProcess;
use crate::schema::run_json;
use crate::support::{PARTITION_DIR, ScratchDir, Segment, dump, run, try_run};

/// A segment of two batches with three messages each.
fn segment(base: u64) -> Segment {
    Segment::new(0, base, &[3, 3])
}

/// Writes the offsets 0 to 17 in three segments.
fn partition(start: u64) -> (ScratchDir, PathBuf) {
    let scratch = ScratchDir::new();
    for base in [0, 6, 12] {
        segment(base).write(&scratch, PARTITION_DIR);
    }
    let dir = scratch.join(PARTITION_DIR);
    let last = segment(12);
    fs::write(dir.join("manifest"), last.manifest_with_mark_at(last.bytes.len())).unwrap();
    store_start(&dir, start);
    (scratch, dir)
}

fn read_manifest(dir: &Path) -> PartitionManifest {
    let slots = fs::read(dir.join("manifest")).unwrap();
    PartitionManifest::pick(&slots[..SLOT_LEN], &slots[SLOT_LEN..]).unwrap().unwrap().0
}

fn store_start(dir: &Path, start: u64) {
    let manifest = PartitionManifest::new(read_manifest(dir).tiered, start);
    fs::write(dir.join("manifest"), manifest.encode().repeat(2)).unwrap();
}

fn remove_segment(dir: &Path, base: u64) {
    for name in [segment_file_name(base), index_file_name(base)] {
        fs::remove_file(dir.join(name)).unwrap();
    }
}

/// Damages a payload in one batch, and removes the index, so that no reader skips that batch.
fn damage_batch(dir: &Path, base: u64, batch: usize) {
    let mut damaged = segment(base);
    damaged.bytes[damaged.batch_ranges[batch].end - 1] ^= 1;
    remove_segment(dir, base);
    fs::write(dir.join(segment_file_name(base)), damaged.bytes).unwrap();
}

/// Asserts that every command that reads messages finds exactly those from `start` to `end`.
fn assert_messages(path: &Path, start: u64, end: u64) {
    let follow = format!("follow --from start --messages --ndjson --limit {}", end - start);
    let commands = [
        "show --messages --ndjson",
        "show --messages --ndjson --reverse",
        "show --ndjson --tail 100",
        "extract --format ndjson",
    ];
    for command in commands.into_iter().chain((start < end).then_some(&*follow)) {
        let mut found = run(command, path, 0).numbers("offset");
        found.sort_unstable();
        assert_eq!(found, Vec::from_iter(start..end), "{command}");
    }
    assert_eq!(run_json("stats", path, 0)["messages"], end - start);
    assert_eq!(run_json("ls --summary", path, 0)["summary"]["total"]["messages"], end - start);
}

#[test]
fn readers_begin_at_the_start() {
    for start in [1, 6, 10, 17, 18, 30] {
        let (_scratch, dir) = partition(start);
        assert_messages(&dir, start.min(18), 18);
    }
    let (_scratch, dir) = partition(10);
    let output = run("show --messages --ndjson --offset 2..12", &dir, 0);
    assert_eq!(output.numbers("offset"), [10, 11]);
    assert!(output.err.contains("offsets 2 to 9 are no longer retained"), "{output:?}");
    assert_eq!(run("show --offset 9..10", &dir, 0).out, "");
    let elsewhere = ScratchDir::new();
    let export = elsewhere.join("export");
    run(&format!("extract -o {}", export.display()), &dir, 0);
    assert_eq!(
        run("show --messages --ndjson", &export, 0).numbers("offset"),
        Vec::from_iter(10..18)
    );
}

#[test]
fn merged_partitions_each_have_their_own_start() {
    let [(_a, a), (_b, b)] = [16, 17].map(partition);
    let output = dump([Path::new("show"), "--ndjson".as_ref(), "--tail=9".as_ref(), &a, &b]);
    assert_eq!(output.expect_exit(0).numbers("offset"), [16, 17, 17]);
}

#[test]
fn ls_counts_the_batches_that_hold_a_visible_message() {
    let (_scratch, dir) = partition(10);
    let rows = &run_json("ls", &dir, 0)["segments"];
    let keys = ["base_offset", "batches", "messages", "deleted_messages", "message_bytes"];
    let row = |index: usize| Value::from_iter(keys.map(|key| rows[index][key].clone()));
    assert_eq!(row(0), json!([0, 0, 0, 6, 0]));
    assert_eq!(row(1), json!([10, 1, 2, 4, segment(6).batch_ranges[1].len()]));
    assert_eq!(row(2), json!([12, 2, 6, null, segment(12).bytes.len()]));
}

#[test]
fn a_named_file_and_a_partition_with_a_damaged_manifest_have_no_start() {
    let (_scratch, dir) = partition(10);
    assert_messages(&dir, 10, 18);
    assert_messages(&dir.join(segment_file_name(6)), 6, 12);
    fs::write(dir.join("manifest"), [1; 2 * SLOT_LEN]).unwrap();
    assert_messages(&dir, 0, 18);
}

#[test]
fn a_start_in_journaled_batches_applies_to_readers_and_lag() {
    let scratch = ScratchDir::new();
    let engine = with_topic(open_with_journal(&scratch, true), 1);
    let client = engine.client();
    let id = PartitionId::new(0, 0, 0);
    for _ in 0..3 {
        client
            .append_messages(id, [b"m"; 3].map(|it| Message::new(it)), Ack::Durable)
            .wait()
            .unwrap();
    }
    store_group_offset(&engine, 1);
    client.delete_before(id, 4).wait().unwrap();
    let crashed = ScratchDir::new();
    corelog_testkit::copy_consistent_snapshot(&scratch, &crashed);

    assert_messages(&crashed, 4, 9);
    assert_eq!(run_json("ls", &crashed, 0)["backlogs"][0]["journal_only"]["first_offset"], 4);
    for (stored, start) in [(4, 4), (9, 9), (30, 9)] {
        store_start(&crashed.join(PARTITION_DIR), stored);
        let row = &run_json("offsets", &crashed, 0)["offsets"][0];
        let found = json!([row["first_offset"], row["next_offset"], row["lag"]]);
        assert_eq!(found, json!([start, 9, 9 - start]));
        assert_eq!(run_json("verify", &crashed, 0)["partitions"][0]["visible_start"], start);
    }
}

#[test]
fn follow_prints_the_offsets_that_an_engine_assigns_after_lowering_the_start() {
    let (scratch, dir) = partition(30);
    Segment::new(1, 0, &[1]).write(&scratch, "streams/0/topics/0/partitions/1");
    let mut follow = FollowProcess::start(dir.parent().unwrap(), &["--from", "start"]);
    // The other partition's message shows that the first one has been polled.
    follow.expect_offsets(0..1);
    store_start(&dir, 18);
    segment(18).write(&scratch, PARTITION_DIR);
    follow.expect_offsets(18..24);
}

#[test]
fn diff_compares_only_visible_messages() {
    let [(_a, a), (_b, b), (_c, c)] = [10, 10, 7].map(partition);
    damage_batch(&b, 0, 0);
    let diff_with = |other: &Path, code| run_json(&format!("diff {}", a.display()), other, code);
    assert_eq!(diff_with(&b, 0)["partitions"][0]["identical_messages"], 8);
    let document = diff_with(&c, 1);
    let report = &document["partitions"][0];
    assert_eq!(report["differences"], json!([{"kind": "only_in_b", "from": 7, "to": 10}]));
    assert_eq!(json!([report["identical_messages"], document["shared_equal"]]), json!([8, true]));
}

#[test]
fn damage_and_gaps_are_a_loss_only_if_they_reach_the_start() {
    type InjectDamage = fn(&Path);
    let cases: [(InjectDamage, u64); 4] = [
        (|dir| remove_segment(dir, 0), 6),
        (|dir| remove_segment(dir, 6), 12),
        (|dir| damage_batch(dir, 6, 0), 9),
        (|dir| damage_batch(dir, 6, 1), 12),
    ];
    for (damage, end) in cases {
        let (_scratch, dir) = partition(end);
        damage(&dir);
        let report = &run_json("verify", &dir, 0)["partitions"][0];
        assert_eq!(json!([report["visible_start"], report["holes"]]), json!([end, []]));
        assert!(run("verify", &dir, 0).out.contains(&format!("below offset {end} are deleted")));
        assert_messages(&dir, end, 18);
        assert_eq!(corelog_dump::repair(&dir, false).unwrap().lost, []);

        store_start(&dir, end - 1);
        for command in ["verify", "show", "show --reverse", "follow --from start --limit 1"] {
            run(command, &dir, 1);
        }
        assert_ne!(corelog_dump::repair(&dir, false).unwrap().lost, []);
    }
}

#[test]
fn harmless_damage_does_not_hide_a_later_gap_from_verify() {
    let (_scratch, dir) = partition(4);
    damage_batch(&dir, 0, 0);
    remove_segment(&dir, 6);
    let document = run_json("verify", &dir, 1);
    assert_eq!(document["files"][0]["findings"][0]["finding"], "only_deleted_messages_affected");
    assert_eq!(document["partitions"][0]["holes"], json!([{"from": 6, "to": 12}]));
}

#[test]
fn repair_keeps_the_start_even_above_the_end() {
    for (start, is_damaged) in [(10, true), (30, true), (30, false)] {
        let (_scratch, dir) = partition(start);
        let before = read_manifest(&dir).tiered.local.mark;
        if is_damaged {
            damage_batch(&dir, 12, 1);
        }
        run_json("repair --apply", &dir, 0);
        let after = read_manifest(&dir);
        assert_eq!(after.tiered.local.mark != before, is_damaged);
        assert_eq!(after.visible_start, start);
        run("repair", &dir, 0);
    }
}

#[test]
fn the_published_start_applies_to_the_bucket_and_to_evicted_messages() {
    let (scratch, bucket) = unpack_tiered_fixture();
    let dir = scratch.join("closed").join(PARTITION_DIR);
    let incarnation = read_manifest(&dir).tiered.local.incarnation;
    for path in [dir.join(MANIFEST_COPY_FILE), bucket.join(manifest_key(incarnation))] {
        let stored = PublishedManifest::decode(&fs::read(&path).unwrap(), incarnation).unwrap();
        fs::write(path, PublishedManifest::new(stored.manifest, 5).encode()).unwrap();
    }
    let report = &run_json("bucket --segments", &bucket, 0)["partitions"][0];
    assert_eq!(report["first_offset"], 5);
    for (segment, code) in [(0, 0), (1, 1)] {
        fs::remove_file(bucket.join(report["segments"][segment]["key"].as_str().unwrap())).unwrap();
        run("bucket --verify", &bucket, code);
    }
    assert!(run("show", &dir, 0).err.contains("offsets 5 to 7 are only in the bucket"));
    assert_eq!(run_json("ls --summary", &dir, 0)["summary"]["total"]["evicted_messages"], 3);
    let verified = run_json("verify", &dir, 0);
    assert_eq!(verified["partitions"][0]["bucket_only"], json!({"from": 5, "to": 8}));
}

#[test]
fn hex_names_the_start_in_a_manifest() {
    let (_scratch, dir) = partition(7);
    let document = try_run("hex --json --at 0", &dir.join("manifest")).json();
    assert_eq!(crate::hex::fields_named(&document, "visible_start")[0]["value"], "7");
    assert_eq!(crate::hex::fields_named(&document, "log_start")[0]["value"], "0");
}

#[test]
fn a_partition_whose_messages_were_all_deleted_gets_a_notice() {
    for start in [17, 18, 30] {
        let (_scratch, dir) = partition(start);
        for command in
            ["show", "show --reverse", "show --tail 3", "show --time 1971-01-01", "extract"]
        {
            let err = run(command, &dir, 0).err;
            assert_eq!(err.contains("all 18 were deleted"), start > 17, "{command}: {err}");
        }
    }
    let scratch = ScratchDir::new();
    Segment::new(0, 7, &[]).write(&scratch, ".");
    assert!(run("show", &scratch, 0).err.contains("all 7 were deleted"));
}
