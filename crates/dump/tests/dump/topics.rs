//! Tests commands that work on several partitions of a data directory at once.

use corelog::consumers::ConsumerKey;
use corelog::{Ack, PartitionId, TopicConfig};
use corelog_format::checksum::xxh32;
use serde_json::json;

use crate::engine::{append, populated_engine, store_group_offset};
use crate::names::shown_payloads;
use crate::schema::{assert_matches_schema, run_json};
use crate::support::{ScratchDir, Segment, diff, dump, run};

#[test]
fn show_reverse_merges_all_partitions_newest_first() {
    for has_journal in [false, true] {
        let (scratch, engine) = populated_engine(has_journal);
        (0..40).for_each(|n| append(&engine, n % 3 % 2, n.to_string().as_bytes(), Ack::Durable));
        let newest: String = (0..40).rev().map(|n| format!("{n} ")).collect();
        assert_eq!(
            shown_payloads(&scratch, "--reverse"),
            newest + "111 110 101 100 011 010 001 000"
        );
        assert_eq!(shown_payloads(&scratch, "--reverse --grep 7 --skip 1 --limit 2"), "27 17");
    }
}

#[test]
fn filters_accept_ids_and_ignore_case_and_rows_show_their_partition() {
    let (scratch, engine) = populated_engine(true);
    append(&engine, 1, b"Hello", Ack::Durable);
    assert_eq!(shown_payloads(&scratch, "--stream 1 --topic 0"), "100 101");
    assert_eq!(shown_payloads(&scratch, "--grep hELLO -i"), "Hello");
    assert_eq!(shown_payloads(&scratch, "--grep Hello --not-grep hELLO -i"), "");
    run("show --topic 9", &scratch, 2);
    for command in ["show --payload text", "journal --payload text"] {
        let out = run(command, &scratch, 0).out;
        assert!(out.contains("shop/orders partition 1 payload 5 \"Hello\""), "{out}");
    }
    let out = run("verify --topic runs", &scratch, 0).out;
    assert!(out.ends_with("summary   passed: 2 partitions, 2 segments, 2 messages\n"), "{out}");
    assert!(run("verify --partition 9", &scratch, 2).err.contains("nothing was verified"));
}

#[test]
fn stored_consumer_offsets_are_printed_with_their_lag() {
    for has_journal in [false, true] {
        let (scratch, engine) = populated_engine(has_journal);
        let client = engine.client();
        let id = PartitionId::new(0, 0, 1);
        (0..4).for_each(|_| append(&engine, 1, b"x", Ack::Durable));
        let (.., group) = client.catalog().create_group(0, 0, "a\nb").wait().unwrap();
        let consumer = ConsumerKey::numbered(xxh32(b"app"));
        client.store_offset(id, consumer, 4, Ack::Durable).wait().unwrap();
        client.store_offset(id, ConsumerKey::group(group), 1, Ack::Durable).wait().unwrap();
        let lags = |filter| {
            let document = run_json(&format!("offsets {filter}"), &scratch, 0);
            let rows = document["offsets"].as_array().unwrap().iter();
            Vec::from_iter(rows.map(|it| json!([it["name"], it["lag"]])))
        };
        assert_eq!(lags(""), [json!([null, 0]), json!(["a\nb", 3])]);
        assert_eq!(lags("--consumer app"), [json!(["app", 0])]);
        assert_eq!(run("offsets", &scratch, 0).out.lines().count(), 8);
        engine.close_blocking().unwrap();
        scratch.write_file("streams/0/topics/0/partitions/1/consumer_offsets", &[1; 8192]);
        run("offsets", &scratch, 1);
    }
}

#[test]
fn a_consumer_groups_lag_includes_every_partition_of_its_topic() {
    for has_journal in [false, true] {
        let (scratch, engine) = populated_engine(has_journal);
        let catalog = engine.client().catalog();
        (0..4).for_each(|_| append(&engine, 1, b"x", Ack::Durable));
        // With a journal, a partition has no directory until it is used, so the partition and the
        // topic that are added here have none.
        catalog.add_partitions(0, 0, 1).wait().unwrap();
        catalog.create_topic("shop", "unused", TopicConfig::default()).wait().unwrap();
        for (topic, group) in [("orders", "billing"), ("orders", "new"), ("unused", "idle")] {
            catalog.create_group("shop", topic, group).wait().unwrap();
        }
        store_group_offset(&engine, 0);

        let document = run_json("offsets", &scratch, 0);
        assert_eq!(document["offsets"].as_array().unwrap().len(), 1);
        let totals = document["totals"].as_array().unwrap().iter();
        let totals = Vec::from_iter(totals.map(|it| json!([it["name"], it["lag"]])));
        assert_eq!(json!(totals), json!([["billing", 5], ["new", 6], ["idle", 0]]));
        let out = run("offsets --group billing", &scratch, 0).out;
        let words = Vec::from_iter(out.split_whitespace()).join(" ");
        assert!(words.ends_with(r#"group 0 "billing" 0 0 1 0 1 - 5 5 2 - 0 0 total 5"#), "{out}");

        run("offsets --group idle", &scratch, 0);
        run("offsets --group idle --topic orders", &scratch, 2);
        assert!(run("offsets --group biling", &scratch, 2).err.contains("biling"));
        assert!(run("offsets --consumer ap", &scratch, 0).err.contains("no consumer"));

        engine.close_blocking().unwrap();
        scratch.write_file("catalog.redb", &[1; 8192]);
        assert!(run("offsets", &scratch, 0).err.contains("may be too low"));
        assert!(run("offsets --group billing", &scratch, 2).err.contains("catalog"));
    }
}

#[test]
fn symlinked_partitions_of_different_topics_get_separate_consumer_lag_totals() {
    let links = ScratchDir::new();
    let data_dirs = ["a", "b"].map(|name| {
        let (scratch, engine) = populated_engine(false);
        store_group_offset(&engine, 0);
        engine.close_blocking().unwrap();
        let link = links.join(name);
        let dir = scratch.join("streams/0/topics/0/partitions/0");
        std::os::unix::fs::symlink(dir, &link).unwrap();
        (scratch, link)
    });
    let [a, b] = data_dirs.each_ref().map(|(_, link)| link.to_str().unwrap());
    let document = dump(["offsets", "--json", a, b]).expect_exit(0).json();
    assert_eq!(document["totals"].as_array().unwrap().len(), 2);
}

#[test]
fn a_data_directory_equals_its_backup_until_more_messages_are_appended() {
    for has_journal in [false, true] {
        let (scratch, engine) = populated_engine(has_journal);
        let backup = ScratchDir::new();
        engine.client().backup(&*backup).wait().unwrap();
        assert_eq!(
            diff("", &scratch, &backup, 0).out,
            "identical logs in 8 partitions; 8 messages match\n"
        );
        (0..2).for_each(|_| append(&engine, 1, b"x", Ack::Durable));
        let out = diff("", &scratch, &backup, 1).out;
        assert!(out.contains("partitions/1 (shop/orders): offsets 1 to 2 are only in A"), "{out}");
    }
}

#[test]
fn diff_lists_the_differing_offset_ranges_of_each_partition() {
    let a = ScratchDir::new();
    let b = ScratchDir::new();
    Segment::new(0, 0, &[2]).write(&a, "partitions/0");
    Segment::new(0, 2, &[2, 1, 2]).write(&a, "partitions/0");
    Segment::new(0, 2, &[2, 5]).write(&b, "partitions/0");
    Segment::new(1, 0, &[1]).write(&b, "partitions/1");
    let document = diff("--json", &a, &b, 1).json();
    assert_matches_schema(&document, "diff");
    let range = |kind, from, to| json!({"kind": kind, "from": from, "to": to});
    let first = [range("only_in_a", 0, 2), range("different", 4, 7), range("only_in_b", 7, 9)];
    assert_eq!(document["partitions"][0]["differences"], json!(first));
    assert_eq!(document["partitions"][1]["differences"], json!([range("only_in_b", 0, 1)]));
}
