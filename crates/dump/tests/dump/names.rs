//! Stream and topic names from the catalog, in the output and as filters.

use std::fs;

use corelog::{Ack, BatchBuilder, Engine, Message, PartitionId, TopicConfig};

use crate::schema::assert_matches_schema;
use crate::support::{RunOutput, ScratchDir, dump, iggy_fixture_partition, with_path};

/// Opens an engine with one message in each partition. The payload is the stream, topic and
/// partition id.
pub(crate) fn populated_engine(has_journal: bool) -> (ScratchDir, Engine) {
    let scratch = ScratchDir::new();
    let builder = Engine::builder(scratch.path()).shards(1).journal_bytes(256 << 10);
    let engine = builder.journal_above(0).journal(has_journal).open().unwrap();
    let client = engine.client();
    for (stream, topics) in [("shop", ["orders", "0"]), ("lab", ["runs", "orders"])] {
        client.catalog().create_stream(stream).wait().unwrap();
        for topic in topics {
            let config = TopicConfig { partitions: 2, ..TopicConfig::default() };
            let (s, t) = client.catalog().create_topic(stream, topic, config).wait().unwrap();
            for p in 0..2 {
                let mut batch = BatchBuilder::new();
                let id = PartitionId::new(s, t, p);
                batch.push(Message::new(format!("{s}{t}{p}").as_bytes())).unwrap();
                client.append(id, batch.finish().unwrap(), Ack::Durable).wait().unwrap();
            }
        }
    }
    (scratch, engine)
}

pub(crate) fn run_dump_on(scratch: &ScratchDir, words: &str) -> RunOutput {
    dump(with_path(&words.split_whitespace().collect::<Vec<_>>(), scratch.path()))
}

pub(crate) fn shown_payloads(scratch: &ScratchDir, filter: &str) -> String {
    let output = run_dump_on(scratch, &format!("show --messages --ndjson --payload text {filter}"))
        .expect_exit(0);
    output
        .json_lines()
        .iter()
        .map(|row| row["payload"].as_str().unwrap())
        .collect::<Vec<_>>()
        .join(" ")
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
            assert_matches_schema(&run_dump_on(&scratch, "ls --json").expect_exit(0).json(), "ls");
        };
        check();
        engine.close_blocking().unwrap();
        let catalog = || fs::read(scratch.path().join("catalog.redb")).unwrap();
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
        run_dump_on(&scratch, &format!("{command} --topic lab/orders")).expect_exit(0);
        run_dump_on(&scratch, &format!("{command} --topic shop/runs")).expect_exit(2);
    }
    run_dump_on(&scratch, "show --stream shop --topic lab/orders").expect_exit(2);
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
    let one = |command| {
        run_dump_on(&scratch, &format!("{command} --topic runs --partition 1")).expect_exit(0)
    };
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
    let log = scratch.path().join(format!("streams/0/topics/0/partitions/1/{:020}.log", 0));
    assert!(dump(with_path(&["ls", "--wide"], &log)).expect_exit(0).out.contains(" shop/orders "));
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
    let (scratch, engine) = populated_engine(false);
    engine.close_blocking().unwrap();
    let refused = |output: RunOutput, why| {
        let output = output.expect_exit(2);
        assert!(output.out.is_empty() && output.err.contains(why), "{output:?}");
    };
    refused(
        run_dump_on(&scratch, "show --stream shop --topic runs"),
        "no topic named \"runs\" in a",
    );
    refused(run_dump_on(&scratch, "follow --topic walks"), "no topic named");
    refused(
        dump(with_path(&["ls", "--topic", "t"], &iggy_fixture_partition())),
        "names are unknown",
    );
    scratch.write_file("catalog.redb", b"redb, but damaged");
    refused(run_dump_on(&scratch, "show --topic runs"), "catalog.redb: is damaged");
    let output = run_dump_on(&scratch, "show").expect_exit(0);
    assert_eq!((output.out.lines().count(), &*output.err), (8, ""));
}

#[test]
fn a_deleted_topics_name_in_a_stale_catalog_does_not_select_a_new_topic_with_its_id() {
    let (scratch, engine) = populated_engine(false);
    let outdated = fs::read(scratch.path().join("catalog.redb")).unwrap();
    let client = engine.client();
    let mut batch = BatchBuilder::new();
    client.catalog().delete_topic("lab", "runs").wait().unwrap();
    client.catalog().create_topic("lab", "new", TopicConfig::default()).wait().unwrap();
    batch.push(Message::new(b"new")).unwrap();
    let id = PartitionId::new(1, 0, 0);
    client.append(id, batch.finish().unwrap(), Ack::Durable).wait().unwrap();
    engine.close_blocking().unwrap();
    scratch.write_file("catalog.redb", &outdated);
    let output = run_dump_on(&scratch, "show --topic runs --partition 0").expect_exit(0);
    assert!(
        output.out.is_empty() && output.err.contains("the catalog does not list it"),
        "{output:?}"
    );
}

#[test]
fn journal_messages_include_their_stream_and_topic_names() {
    let (scratch, _engine) = populated_engine(true);
    let rows = run_dump_on(&scratch, "journal --messages --ndjson --payload text")
        .expect_exit(0)
        .json_lines();
    let last = rows.iter().find(|row| row["payload"] == "111").unwrap();
    assert!(last["stream_name"] == "lab" && last["topic_name"] == "orders", "{last}");
}

#[test]
fn verify_and_repair_name_the_topic_of_a_damaged_or_missing_partition() {
    let (scratch, engine) = populated_engine(false);
    engine.close_blocking().unwrap();
    scratch.write_file(&format!("streams/1/topics/0/partitions/1/{:020}.log", 0), &[1; 400]);
    for command in ["verify", "verify --stream lab", "repair"] {
        let out = run_dump_on(&scratch, command).expect_exit(1).out;
        assert!(out.matches("lab/runs").count() == 1 && !out.contains("orders"), "{out}");
    }
    fs::remove_dir_all(scratch.path().join("streams/0/topics/0/partitions/1")).unwrap();
    assert!(run_dump_on(&scratch, "verify").out.contains("missing or empty (shop/orders)"));
    assert!(run_dump_on(&scratch, "verify --stream shop").err.contains("missing (shop/orders)"));
}
