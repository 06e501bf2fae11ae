//! Tests that no command reports a problem for a healthy data directory, and that real damage is
//! still reported.

use std::fs;

use corelog::{Ack, BatchBuilder, Engine, Message, PartitionId, TopicConfig};
use corelog_format::{index_file_name, segment_file_name};
use corelog_testkit::copy_consistent_snapshot;

use crate::engine::store_group_offset;
use crate::schema::assert_matches_schema;
use crate::support::{PARTITION_DIR, RunOutput, ScratchDir, Segment, lock, run_in, unpack_fixture};

/// The data directory, relative to the scratch directory in which commands run. Its length is
/// realistic, because it affects the width of the printed tables.
const DATA_DIR: &str = "var/lib/corelog/production";
const FIRST_PARTITION: PartitionId = PartitionId::new(0, 0, 0);

const WORDS_THAT_INDICATE_A_PROBLEM: &str = "missing stale bad broken corrupt damage torn lost invalid differ incomplete \
                      fail finding warning error ignor needs";

/// The commands that work on any data directory.
const READ_COMMANDS: &[&str] = &[
    "ls",
    "verify",
    "index check",
    "index show",
    "show",
    "show --messages",
    "show --reverse",
    "stats",
    "offsets",
    "journal --records",
    "journal --messages",
    "extract --pipe cat",
    "follow --from start --limit 0",
];
/// The commands that plan repairs. Both refuse a directory that is in use, and `repair` also
/// refuses one whose journal has records.
const REPAIR_COMMANDS: &[&str] = &["index rebuild", "repair"];

/// Runs the commands on `dir`, and asserts that each succeeds, prints none of the
/// `WORDS_THAT_INDICATE_A_PROBLEM`, and prints no table wider than 120 columns.
fn assert_no_problem_reported(state: &str, scratch: &ScratchDir, commands: &[&str], dir: &str) {
    let mut faults = Vec::new();
    for command in commands {
        let RunOutput { exit_code: code, mut out, err } =
            run_in(scratch, &format!("{command} {dir}"));
        if command.starts_with("extract") {
            out.clear();
        }
        let is_alarm = |word: &str| {
            WORDS_THAT_INDICATE_A_PROBLEM.split(' ').any(|alarm| word.starts_with(alarm))
        };
        let alarm = out.lines().chain(err.lines()).find(|line| line.split(' ').any(is_alarm));
        // Batches and messages are printed one per line, however long that is.
        let is_table = !command.starts_with("show") && !command.ends_with("--messages");
        let wide = out.lines().find(|line| is_table && line.chars().count() > 120);
        if (code, alarm, wide) != (Some(0), None, None) {
            faults.push(format!("{command}: {code:?}, alarm {alarm:?}, too wide {wide:?}; {err}"));
        }
    }
    assert!(faults.is_empty(), "{state}, {dir}: {faults:#?}");
}

fn open_engine(scratch: &ScratchDir, has_journal: bool) -> Engine {
    let dir = scratch.join(DATA_DIR);
    fs::create_dir_all(&dir).unwrap();
    // Disable periodic syncs, so that unsynced data stays unsynced while the commands run.
    let builder = Engine::builder(dir).shards(1).sync_interval(None).journal_bytes(256 << 10);
    builder.journal_above(0).journal(has_journal).open().unwrap()
}

fn create_topic(engine: &Engine) {
    let config = TopicConfig { partitions: 2, segment_bytes: 1 << 20, ..TopicConfig::default() };
    engine.client().catalog().ensure_topic("webshop", "order-events", config).wait().unwrap();
}

fn append(engine: &Engine, batches: usize, bytes: usize, ack: Ack) {
    for _ in 0..batches {
        let batch = BatchBuilder::build([Message::new(&vec![b'x'; bytes]).id(u128::MAX)]).unwrap();
        engine.client().append(FIRST_PARTITION, batch, ack).wait().unwrap();
    }
}

/// Writes segments that start at the offsets 0, 2 and 4.
fn write_three_segments(engine: &Engine) {
    create_topic(engine);
    append(engine, 5, 600_000, Ack::Durable);
}

#[test]
fn no_command_reports_a_problem_for_a_running_killed_or_closed_engine_or_its_backup() {
    type EngineSetup = fn(&Engine);
    let states: [(&str, bool, EngineSetup); 5] = [
        ("unsynced", false, |engine| {
            create_topic(engine);
            append(engine, 2, 5, Ack::Written);
        }),
        ("new", false, |_| ()),
        ("without messages", false, create_topic),
        ("trimmed", false, |engine| {
            write_three_segments(engine);
            engine.client().delete_segments(FIRST_PARTITION, 1).wait().unwrap();
        }),
        ("journaled", true, |engine| {
            create_topic(engine);
            append(engine, 3, 5, Ack::Durable);
            let client = engine.client();
            client.catalog().create_group(0, 0, "billing").wait().unwrap();
            store_group_offset(engine, 1);
        }),
    ];
    for (state, has_journal, prepare) in states {
        let scratch = ScratchDir::new();
        let engine = open_engine(&scratch, has_journal);
        prepare(&engine);
        fs::create_dir(scratch.join("killed")).unwrap();
        copy_consistent_snapshot(&scratch.join(DATA_DIR), &scratch.join("killed"));
        assert_no_problem_reported(state, &scratch, READ_COMMANDS, DATA_DIR);
        engine.client().backup(scratch.join("backup")).wait().unwrap();
        engine.close_blocking().unwrap();
        for dir in ["killed", DATA_DIR, "backup"] {
            let repairs = if has_journal && dir == "killed" {
                &REPAIR_COMMANDS[..1]
            } else {
                REPAIR_COMMANDS
            };
            let commands = [READ_COMMANDS, repairs, &["diff backup"]].concat();
            assert_no_problem_reported(state, &scratch, &commands, dir);
        }
        if has_journal {
            let diff = format!("diff killed/{PARTITION_DIR}");
            let dir = format!("{DATA_DIR}/{PARTITION_DIR}");
            assert_no_problem_reported(state, &scratch, &[&diff, "hex --offset 0"], &dir);
        }
    }
}

#[test]
fn no_command_reports_a_problem_for_the_directories_of_earlier_releases() {
    for (state, crate_name, name) in [
        ("single", "engine", "format-2"),
        ("journaled", "engine", "format-3"),
        ("tiered", "tier", "format-4"),
        ("tiered and restored", "tier", "format-4-restored"),
        ("cluster", "broker", "format-5"),
        ("trimmed cluster", "broker", "format-6"),
    ] {
        let scratch = unpack_fixture(crate_name, name);
        for dir in ["closed", "killed"] {
            let has_records = (state, dir) == ("journaled", "killed");
            let repairs = if has_records { &REPAIR_COMMANDS[..1] } else { REPAIR_COMMANDS };
            let diff = format!("diff {dir}");
            let commands = [READ_COMMANDS, repairs, &[&diff]].concat();
            assert_no_problem_reported(state, &scratch, &commands, dir);
            if crate_name == "tier" {
                let commands = ["bucket", "bucket --verify --segments"];
                assert_no_problem_reported(state, &scratch, &commands, &format!("{dir}-bucket"));
            }
        }
    }
}

#[test]
fn tables_with_large_offsets_fit_in_120_columns() {
    let scratch = ScratchDir::new();
    let dir = format!("{DATA_DIR}/streams/12/topics/345/partitions/678");
    let mut segment = Segment::new(678, 123_456_789_012, &[1000, 1000]);
    segment.bytes.resize(1 << 20, 0);
    segment.write(&scratch, &dir);
    let commands = ["ls", "verify", "stats", "index check", "hex --offset 123456789012"];
    assert_no_problem_reported("large", &scratch, &commands, &dir);
}

/// The test restores the oldest segment file after it was trimmed. A command sees the same state if
/// retention runs while it lists the segments.
#[test]
fn segments_that_retention_is_deleting_are_not_a_loss() {
    let scratch = ScratchDir::new();
    let engine = open_engine(&scratch, false);
    write_three_segments(&engine);
    let oldest = scratch.join(DATA_DIR).join(PARTITION_DIR).join(segment_file_name(0));
    let bytes = fs::read(&oldest).unwrap();
    engine.client().delete_segments(FIRST_PARTITION, 2).wait().unwrap();
    engine.close_blocking().unwrap();
    fs::write(oldest, bytes).unwrap();
    let document = run_in(&scratch, &format!("verify --json {DATA_DIR}")).expect_exit(0).json();
    assert_eq!(document["partitions"][0]["holes"], serde_json::json!([]));
    assert_no_problem_reported("being trimmed", &scratch, &["ls", "index check"], DATA_DIR);
}

#[test]
fn a_consumer_offset_beyond_the_log_is_reported_unless_the_log_is_locked() {
    let scratch = ScratchDir::new();
    let copy = ScratchDir::new();
    let engine = open_engine(&scratch, false);
    create_topic(&engine);
    append(&engine, 1, 5, Ack::Durable);
    let dir = scratch.join(DATA_DIR).join(PARTITION_DIR);
    copy_consistent_snapshot(&dir, &copy);
    append(&engine, 1, 5, Ack::Durable);
    store_group_offset(&engine, 1);
    copy.write_file("consumer_offsets", &fs::read(dir.join("consumer_offsets")).unwrap());
    assert!(run_in(&copy, "verify .").out.contains("finding: consumer offset 1 is stored"));
    let _log = lock(&copy.join(segment_file_name(0)));
    assert_no_problem_reported("in use", &copy, &["verify"], ".");
}

#[test]
fn only_the_active_segments_index_may_be_absent_or_short() {
    let scratch = ScratchDir::new();
    let engine = open_engine(&scratch, false);
    write_three_segments(&engine);
    engine.close_blocking().unwrap();
    let run = |command: &str| run_in(&scratch, &format!("{command} {DATA_DIR}/{PARTITION_DIR}"));
    for (base, content, word, in_json) in [
        (4, None, "pending", "missing"),
        (4, Some(&[][..]), "pending", "stale"),
        (4, Some(&[0; 4096]), "pending", "stale"),
        (4, Some(&[[1; 8], [1; 8], [0; 8]].concat()), "bad", "bad"),
        (2, None, "missing", "missing"),
        (2, Some(&[]), "stale", "stale"),
    ] {
        let path = scratch.join(DATA_DIR).join(PARTITION_DIR).join(index_file_name(base));
        let intact = fs::read(&path).unwrap();
        content.map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it)).unwrap();
        let code = i32::from(word != "pending");
        for (command, schema, list, code) in [
            ("ls", "ls", "segments", 0),
            ("verify", "verify", "files", 0),
            ("index check", "index", "indexes", code),
        ] {
            assert!(run(command).expect_exit(code).out.contains(word), "{command}: {word}");
            let document = run(&format!("{command} --json")).json();
            assert_matches_schema(&document, schema);
            let row = &document[list][base as usize / 2];
            assert_eq!(row["index"], in_json);
            assert_eq!(row["index_pending"] == true, word == "pending");
        }
        run("repair").expect_exit(code);
        run("index rebuild --apply").expect_exit(0);
        assert_eq!(fs::read(&path).unwrap(), intact);
    }
}

#[test]
fn diff_distinguishes_retention_and_new_messages_from_a_loss() {
    let scratch = ScratchDir::new();
    let engine = open_engine(&scratch, false);
    write_three_segments(&engine);
    engine.client().backup(scratch.join("backup")).wait().unwrap();
    engine.client().delete_segments(FIRST_PARTITION, 1).wait().unwrap();
    append(&engine, 2, 5, Ack::Durable);
    engine.close_blocking().unwrap();
    let levels = ["", PARTITION_DIR].map(|dir| format!("{DATA_DIR}/{dir} backup/{dir}"));
    for paths in &levels {
        let output = run_in(&scratch, &format!("diff {paths}")).expect_exit(1);
        let lines: Vec<_> = output.out.lines().collect();
        assert!(
            lines[0].ends_with("0 to 1 are only in B (A no longer retains them)"),
            "{output:?}"
        );
        assert!(lines[1].ends_with("5 to 6 are only in A (B ends before them)"), "{output:?}");
        assert!(lines[2].starts_with("all 3 compared messages match"), "{output:?}");
        assert!(output.err.contains("not compared: names, settings, users"), "{output:?}");
        assert_no_problem_reported("trimmed", &scratch, &["diff --shared"], paths);
        let document = run_in(&scratch, &format!("diff --json {paths}")).json();
        assert_matches_schema(&document, "diff");
        assert!(document["equal"] == false && document["shared_equal"] == true, "{document}");
    }
    for (dir, base) in [(DATA_DIR, 2), (DATA_DIR, 4), ("backup", 4)] {
        let log = scratch.join(dir).join(PARTITION_DIR).join(segment_file_name(base));
        let aside = scratch.join("aside");
        fs::rename(&log, &aside).unwrap();
        for paths in &levels {
            let output = run_in(&scratch, &format!("diff --shared {paths}")).expect_exit(1);
            assert!(
                output.out.contains("logs differ") && output.err.contains("missing"),
                "{output:?}"
            );
        }
        fs::rename(aside, log).unwrap();
    }
    // Without the manifest, a trimmed log cannot be distinguished from one that has lost its first
    // segment.
    let dir = scratch.join(DATA_DIR).join(PARTITION_DIR);
    fs::remove_file(dir.join("manifest")).unwrap();
    for paths in &levels {
        let output = run_in(&scratch, &format!("diff --shared {paths}")).expect_exit(1);
        assert!(output.out.contains("0 to 1 are only in B\n"), "{output:?}");
    }
    fs::remove_dir_all(dir).unwrap();
    let output = run_in(&scratch, &format!("diff --shared {DATA_DIR} backup")).expect_exit(1);
    assert!(output.out.contains("(A has no such partition)"), "{output:?}");
}

#[test]
fn diff_reports_offsets_at_which_two_logs_hold_different_messages() {
    let scratch = ScratchDir::new();
    Segment::new(0, 0, &[2, 2]).write(&scratch, "a");
    Segment::new(0, 2, &[3]).write(&scratch, "b");
    let out = run_in(&scratch, "diff --shared a b").expect_exit(1).out;
    assert!(out.contains("offsets 2 to 3 differ") && !out.contains("base_offset"), "{out}");
}
