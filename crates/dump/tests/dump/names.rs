//! Stream and topic names from the catalog, in the output and as filters.

use std::fs;
use std::path::Path;

use corelog::{PartitionId, TopicConfig};

use crate::engine::{append_to, populated_dir, populated_engine};
use crate::schema::run_json;
use crate::support::{iggy_fixture_partition, run, try_run};

pub(crate) fn shown_payloads(path: &Path, filter: &str) -> String {
    run(&format!("show --messages --ndjson --payload text {filter}"), path, 0).payloads()
}

#[test]
fn stream_and_topic_names_select_partitions_whether_or_not_an_engine_runs() {
    for has_journal in [false, true] {
        let (scratch, engine) = populated_engine(has_journal);
        let check = || {
            assert_eq!(shown_payloads(&scratch, "--stream lab"), "100 101 110 111");
            assert_eq!(shown_payloads(&scratch, "--topic orders"), "000 001 110 111");
            assert_eq!(
                shown_payloads(&scratch, "--stream lab --topic orders --partition 1"),
                "111"
            );
            assert_eq!(shown_payloads(&scratch, "--topic 0"), "010 011");
            run_json("ls", &scratch, 0);
        };
        check();
        engine.close_blocking().unwrap();
        let catalog = || fs::read(scratch.join("catalog.redb")).unwrap();
        let before = catalog();
        check();
        assert!(catalog() == before);
    }
}

#[test]
fn a_topic_is_selected_by_the_name_that_ls_prints() {
    let (scratch, engine) = populated_engine(false);
    let follow = "follow --from start --limit 1";
    for command in ["ls", "show", "stats", "offsets", "extract", "verify", follow] {
        run(&format!("{command} --topic lab/orders"), &scratch, 0);
        run(&format!("{command} --topic shop/runs"), &scratch, 2);
    }
    run("show --stream shop --topic lab/orders", &scratch, 2);
    let selected = |topic| shown_payloads(&scratch, &format!("--topic {topic}"));
    assert_eq!(selected("shop/orders"), "000 001");
    assert_eq!(selected("1/0"), "100 101");
    let catalog = engine.client().catalog();
    catalog.rename_stream("lab", "a/b").wait().unwrap();
    assert_eq!(selected("a/b/runs"), "100 101");
    assert_eq!(selected(r#""a/b"/runs"#), "100 101");
    // A topic that is literally named "shop/orders" takes precedence over topic "orders" of stream
    // "shop".
    catalog.create_topic("a/b", "shop/orders", TopicConfig::default()).wait().unwrap();
    assert_eq!(selected("shop/orders"), "");
    assert_eq!(selected("shop/orders --stream shop"), "000 001");
}

#[test]
fn names_are_printed_with_control_characters_escaped() {
    const NAME_WITH_CONTROL_CHARS: &str = "a/b\n\u{1b}[2J";
    let (scratch, engine) = populated_engine(false);
    engine.client().catalog().rename_stream("lab", NAME_WITH_CONTROL_CHARS).wait().unwrap();
    let one = |command| run(&format!("{command} --topic runs --partition 1"), &scratch, 0);
    for command in ["ls", "show", "show --messages", "follow --from start --limit 1"] {
        let out = one(command).out;
        assert_eq!(out.matches(r#" "a/b\n\u{1b}[2J"/runs"#).count(), 1, "{out}");
    }
    let rows = ["show --ndjson", "show --messages --ndjson", "extract --format ndjson"];
    let listed = one("ls --json").json()["segments"][0].clone();
    for row in rows.map(|command| one(command).json()).into_iter().chain([listed]) {
        assert!(
            row["stream_name"] == NAME_WITH_CONTROL_CHARS && row["topic_name"] == "runs",
            "{row}"
        );
    }
    assert_eq!(one("stats --json").json()["messages"], 1);
    let log = scratch.join(format!("streams/0/topics/0/partitions/1/{:020}.log", 0));
    assert!(run("ls --wide", &log, 0).out.contains(" shop/orders "));
}

#[test]
fn names_are_read_while_the_catalog_changes() {
    let (scratch, engine) = populated_engine(false);
    let catalog = engine.client().catalog();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            (0..20).for_each(|_| assert_eq!(shown_payloads(&scratch, "--topic runs"), "100 101"));
        });
        for count in (0_u64..).take_while(|_| !reader.is_finished()) {
            catalog.rename_stream(1, &format!("lab-{count}")).wait().unwrap();
        }
    });
}

#[test]
fn a_name_that_cannot_be_resolved_is_an_error() {
    let scratch = populated_dir(false);
    let refused = |words, path: &Path, why| {
        let output = run(words, path, 2);
        assert!(output.out.is_empty() && output.err.contains(why), "{output:?}");
    };
    refused("show --stream shop --topic runs", &scratch, "no topic named \"runs\" in a");
    refused("follow --topic walks", &scratch, "no topic named");
    refused("ls --topic t", &iggy_fixture_partition(), "names are unknown");
    scratch.write_file("catalog.redb", b"redb, but damaged");
    refused("show --topic runs", &scratch, "catalog.redb: is damaged");
    let output = run("show", &scratch, 0);
    assert_eq!((output.out.lines().count(), &*output.err), (8, ""));
}

#[test]
fn a_deleted_topics_name_in_a_stale_catalog_does_not_select_a_new_topic_with_its_id() {
    let (scratch, engine) = populated_engine(false);
    let outdated = fs::read(scratch.join("catalog.redb")).unwrap();
    let client = engine.client();
    client.catalog().delete_topic("lab", "runs").wait().unwrap();
    client.catalog().create_topic("lab", "new", TopicConfig::default()).wait().unwrap();
    append_to(&engine, PartitionId::new(1, 0, 0), b"new");
    engine.close_blocking().unwrap();
    scratch.write_file("catalog.redb", &outdated);
    let output = run("show --topic runs --partition 0", &scratch, 0);
    assert!(
        output.out.is_empty() && output.err.contains("the catalog does not list it"),
        "{output:?}"
    );
}

#[test]
fn journal_messages_include_their_stream_and_topic_names() {
    let (scratch, _engine) = populated_engine(true);
    let rows = run("journal --messages --ndjson --payload text", &scratch, 0).json_lines();
    let last = rows.iter().find(|row| row["payload"] == "111").unwrap();
    assert!(last["stream_name"] == "lab" && last["topic_name"] == "orders", "{last}");
}

#[test]
fn verify_and_repair_name_the_topic_of_a_damaged_or_missing_partition() {
    let scratch = populated_dir(false);
    scratch.write_file(&format!("streams/1/topics/0/partitions/1/{:020}.log", 0), &[1; 400]);
    for command in ["verify", "verify --stream lab", "repair"] {
        let out = run(command, &scratch, 1).out;
        assert!(out.matches("lab/runs").count() == 1 && !out.contains("orders"), "{out}");
    }
    fs::remove_dir_all(scratch.join("streams/0/topics/0/partitions/1")).unwrap();
    assert!(try_run("verify", &scratch).out.contains("missing or empty (shop/orders)"));
    assert!(try_run("verify --stream shop", &scratch).err.contains("missing (shop/orders)"));
}
