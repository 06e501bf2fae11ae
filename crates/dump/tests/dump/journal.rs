//! Runs every command on hand-built journals that simulate crashes and damage.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use corelog_format::{BatchHeader, JOURNAL_BYTES_MAX, JournalHead};
use serde_json::{Value, json};

use crate::follow::FollowProcess;
use crate::inputs::gzip;
use crate::schema::{assert_matches_schema, run_json};
use crate::support::{PARTITION_DIR, RunOutput, ScratchDir, Segment, batch, dump_with_input, run};

const RING_START_POSITION: usize = 8192;
const RING_BYTES: u64 = 256 << 10;

/// A hand-built journal file. Each group (one write) has one record and occupies 4 KiB.
struct JournalBuilder {
    head: JournalHead,
    bytes: Vec<u8>,
    /// The position of the next write.
    position: u64,
}

impl JournalBuilder {
    fn new() -> JournalBuilder {
        let head = JournalHead {
            sequence: 1,
            salt: 0x5a17,
            size: RING_BYTES,
            start: 0,
            synced: 0,
            shards: 1,
            is_closed: false,
        };
        JournalBuilder {
            head,
            bytes: vec![0; RING_START_POSITION + RING_BYTES as usize],
            position: 0,
        }
    }

    /// Appends a group (one journal write) with one record. The group's header stores
    /// `self.head.synced` as the position up to which the journal was synced.
    fn push_record_group(&mut self, incarnation: u64, batch: &[u8]) {
        let header = BatchHeader::parse(batch).unwrap();
        let record = self.head.record_header(self.position + 28, incarnation, &header);
        let group =
            self.head.group_header(self.position, 76 + batch.len() as u32, self.head.synced);
        let bytes = [&group[..], &record, batch].concat();
        self.bytes[RING_START_POSITION + (self.position % RING_BYTES) as usize..][..bytes.len()]
            .copy_from_slice(&bytes);
        self.position = self.head.next_group(self.position + bytes.len() as u64);
    }

    /// Flips a bit at byte `at` of the group with this number.
    fn flip_bit_in_group(&mut self, group: usize, at: usize) {
        self.bytes[RING_START_POSITION + group * 4096 + at] ^= 1;
    }

    fn file_bytes(&self) -> Vec<u8> {
        [&self.head.encode()[..], &self.head.encode(), &self.bytes[RING_START_POSITION..]].concat()
    }
}

/// A partition of five batches with two messages each. The segment holds the first two batches, and
/// the durable mark covers only the first. The journal holds the last four, followed by one batch
/// of a deleted partition.
struct Fixture {
    scratch: ScratchDir,
    whole_log: Segment,
    journal: JournalBuilder,
}

impl Fixture {
    /// Creates the fixture with the first `synced` of the journal's five groups marked as synced.
    fn new(synced: u64) -> Fixture {
        let scratch = ScratchDir::new();
        let log = Segment::new(0, 0, &[2; 5]);
        Segment::new(0, 0, &[2; 2]).write(&scratch, PARTITION_DIR);
        let marked = Segment::new(0, 0, &[2]);
        scratch.write_file(
            &format!("{PARTITION_DIR}/manifest"),
            &marked.manifest_with_mark_at(marked.bytes.len()),
        );
        let mut journal = JournalBuilder::new();
        for range in &log.batch_ranges[1..] {
            journal.push_record_group(1, &log.bytes[range.clone()]);
        }
        journal.push_record_group(99, &batch(3, 0, 5, &[b"deleted".to_vec()]));
        journal.head.synced = synced * 4096;
        let catalog = redb::Database::create(scratch.join("catalog.redb")).unwrap();
        let write = catalog.begin_write().unwrap();
        let meta = redb::TableDefinition::<&str, u64>::new("meta");
        write.open_table(meta).unwrap().insert("version", 4).unwrap();
        write.open_table(redb::TableDefinition::<u64, &[u8]>::new("partitions")).unwrap();
        write.commit().unwrap();
        let data = Fixture { scratch, whole_log: log, journal };
        data.write_journal();
        data
    }

    fn write_journal(&self) -> PathBuf {
        self.scratch.write_file("journal/0.journal", &self.journal.file_bytes())
    }

    #[track_caller]
    fn run(&self, words: &str, path: &str, code: i32) -> RunOutput {
        run(words, &self.scratch.join(path), code)
    }

    /// Runs `words` with `--json`, and checks the output's schema.
    fn json(&self, words: &str, path: &str, code: i32) -> Value {
        run_json(words, &self.scratch.join(path), code)
    }

    fn journal_report(&self, code: i32) -> Value {
        journal_report(&self.scratch, code)
    }

    /// Returns the offsets that `show --messages` prints for the partition.
    fn shown_offsets(&self, flags: &str, code: i32) -> Vec<u64> {
        self.run(&format!("show --messages --ndjson {flags}"), PARTITION_DIR, code)
            .numbers("offset")
    }
}

/// Returns the JSON report on the only journal under `path`, including its records.
pub(crate) fn journal_report(path: &Path, code: i32) -> Value {
    let document = run_json("journal --records", path, code);
    assert_eq!(document["journals"].as_array().unwrap().len(), 1, "{document}");
    document["journals"][0].clone()
}

fn field_of_each(list: &Value, name: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item[name].clone()).collect()
}

fn batch_count_and_offset_range(summary: &Value) -> Value {
    json!([summary["batches"], summary["first_offset"], summary["last_offset"]])
}

#[test]
fn journal_records_are_classified_by_comparison_with_the_segments() {
    let data = Fixture::new(5);
    for path in ["", "journal", "journal/0.journal"] {
        let report = journal_report(&data.scratch.join(path), 0);
        assert_eq!((&report["verdict"], &report["state"]), (&json!("clean"), &json!("not_closed")));
        assert_eq!(
            (&report["used_bytes"], &report["head"]["size"]),
            (&json!(20480), &json!(RING_BYTES))
        );
        let states = ["in_segment", "journal_only", "journal_only", "journal_only", "no_partition"];
        assert_eq!(field_of_each(&report["records"], "state"), json!(states));
        let partition = &report["partitions"][0];
        assert!(partition["path"].as_str().unwrap().ends_with(PARTITION_DIR));
        assert_eq!(batch_count_and_offset_range(&partition["journal_only"]), json!([3, 4, 9]));
    }
    let text = data.run("journal", "", 0).out;
    assert!(text.contains("5 records, 20480 of 262144 bytes used (7%)"), "{text}");
    assert!(text.contains("3 batches, 6 messages, offsets 4 to 9 only in the journal"), "{text}");
    let records = data.run("journal --records --incarnation 1", "", 0).out;
    assert_eq!(records.lines().filter(|line| line.starts_with('@')).count(), 4);
}

#[test]
fn stale_journal_records_whose_offsets_were_reused_are_not_part_of_the_log() {
    let data = Fixture::new(5);
    let mut old = JournalBuilder::new();
    for offset in 2..6 {
        old.push_record_group(1, &batch(0, offset, offset, &[b"old".to_vec()]));
    }
    data.scratch.write_file("journal/1.journal", &old.file_bytes());
    assert_eq!(data.shown_offsets("", 0), Vec::from_iter(0..10));
    fs::remove_file(data.scratch.join("journal/0.journal")).unwrap();
    assert_eq!(data.shown_offsets("", 0), [0, 1, 2, 3]);
    data.scratch.write_file(&format!("{PARTITION_DIR}/00000000000000000003-1.fork"), &[]);
    let states = ["in_segment", "not_replayed", "not_replayed", "not_replayed"];
    assert_eq!(field_of_each(&data.journal_report(0)["records"], "state"), json!(states));
}

#[test]
fn a_journal_copy_is_read_under_any_name_and_from_a_pipe() {
    let data = Fixture::new(5);
    let copy = data.scratch.write_file("copy", &data.journal.file_bytes());
    assert_eq!(
        field_of_each(&journal_report(&copy, 0)["records"], "state"),
        json!(["unknown"; 5].to_vec())
    );
    let args = ["journal", "--messages", "--ndjson", "--payload", "text", "-"];
    let rows = dump_with_input(args, &gzip(&data.journal.file_bytes())).expect_exit(0).json_lines();
    rows.iter().for_each(|row| assert_matches_schema(row, "show-message"));
    assert_eq!(rows.len(), 9);
    assert_eq!(
        (&rows[8]["payload"], &rows[8]["journal"]["incarnation"]),
        (&json!("deleted"), &json!(99))
    );
    assert_matches_schema(&data.run("journal --messages --json", "copy", 0).json(), "show");
}

#[test]
fn damage_is_torn_above_the_synced_position_and_corrupt_below() {
    // Flip a bit in a payload, the record header or the group header of the batch with offsets 6
    // and 7.
    for (at, what) in [(400, "record"), (40, "unidentified"), (3, "unidentified")] {
        let mut torn = Fixture::new(2);
        torn.journal.flip_bit_in_group(2, at);
        torn.write_journal();
        let report = torn.journal_report(1);
        assert_eq!(report["verdict"], "torn_tail");
        assert_eq!(field_of_each(&report["faults"], "what"), json!([what]));
        assert_eq!(report["faults"][0]["torn"], true);
        assert_eq!(report["partitions"][0]["not_replayed"]["last_offset"], 9);
        assert_eq!(torn.shown_offsets("", 0), [0, 1, 2, 3, 4, 5]);
        torn.run("verify", "", 1);

        let mut corrupt = Fixture::new(3);
        corrupt.journal.flip_bit_in_group(2, at);
        corrupt.journal.head.synced = 5 * 4096;
        corrupt.write_journal();
        let report = corrupt.journal_report(1);
        assert_eq!(report["verdict"], "corrupt");
        assert_eq!(field_of_each(&report["faults"], "torn"), json!([false]));
        assert_eq!(corrupt.shown_offsets("", 1), [0, 1, 2, 3, 4, 5, 8, 9]);
        let verified = corrupt.json("verify", PARTITION_DIR, 1);
        assert_eq!(verified["partitions"][0]["holes"], json!([{"from": 6, "to": 8}]));
    }
}

#[test]
fn a_damaged_journal_record_loses_nothing_if_its_batch_is_in_a_segment() {
    let mut data = Fixture::new(5);
    data.journal.flip_bit_in_group(0, 400);
    data.write_journal();
    let report = data.journal_report(1);
    let record = &report["records"][0];
    assert_eq!((&record["intact"], &record["state"]), (&json!(false), &json!("in_segment")));
    assert_eq!(data.shown_offsets("", 0), Vec::from_iter(0..10));
}

#[test]
fn a_journal_is_readable_with_one_header_slot_damaged_but_not_with_both() {
    let data = Fixture::new(5);
    let mut file = data.journal.file_bytes();
    file[..4096].fill(7);
    let copy = journal_report(&data.scratch.write_file("copy", &file), 0);
    assert_eq!(copy["record_count"], 5);
    assert_eq!(field_of_each(&copy["findings"], "finding"), json!(["head_slot_damaged"]));
    for junk in [7, 0] {
        file[..RING_START_POSITION].fill(junk);
        let path = data.scratch.write_file("journal/0.journal", &file);
        assert_eq!(field_of_each(&journal_report(&path, 1)["faults"], "what"), json!(["head"]));
        assert!(data.run("verify", "", 1).out.contains("corelog-broker losses"));
        assert!(data.run("show", PARTITION_DIR, 1).err.contains("may be missing"));
    }
}

#[test]
fn a_locked_journal_tolerates_writes_in_flight_but_not_corruption() {
    // Simulate a read that races with the engine: group 2 looks damaged because it was read before
    // its write completed, while the last group, which was read later, states that group 2 was
    // synced.
    let mut data = Fixture::new(2);
    data.journal.flip_bit_in_group(2, 3);
    data.journal.head.synced = 5 * 4096;
    data.journal.push_record_group(99, &batch(3, 1, 6, &[b"late".to_vec()]));
    data.journal.head.synced = 2 * 4096;
    let engine = File::open(data.write_journal()).unwrap();
    assert_eq!(data.journal_report(1)["verdict"], "corrupt");
    engine.lock().unwrap();
    let report = data.journal_report(0);
    assert_eq!((&report["state"], &report["record_count"]), (&json!("live"), &json!(2)));
    data.journal.flip_bit_in_group(1, 400);
    data.write_journal();
    assert_eq!(data.journal_report(1)["verdict"], "corrupt");
}

#[test]
fn ls_and_verify_report_batches_that_are_only_in_the_journal() {
    let data = Fixture::new(5);
    for path in ["", "streams/0", PARTITION_DIR] {
        let listed = data.json("ls", path, 0);
        assert_eq!(
            batch_count_and_offset_range(&listed["backlogs"][0]["journal_only"]),
            json!([3, 4, 9])
        );
        let verified = data.json("verify", path, 0);
        assert_eq!(
            batch_count_and_offset_range(&verified["partitions"][0]["journal_only"]),
            json!([3, 4, 9])
        );
    }
    let table = data.run("ls", "", 0).out;
    let row: Vec<_> = table.lines().last().unwrap().split_whitespace().collect();
    assert_eq!([row[0], row[1], row[5], row[9]], ["4", "9", "3", "journal"]);
    assert!(data.run("verify", "", 0).out.contains("offsets 4 to 9 only in the journal"));
    fs::remove_file(data.scratch.join("catalog.redb")).unwrap();
    assert!(
        data.run("verify", "", 1)
            .stdout_without_line_wraps()
            .contains("0.journal: journal, not closed, 5 records")
    );
}

#[test]
fn show_extract_and_stats_include_the_backlog() {
    let data = Fixture::new(3);
    assert_eq!(data.shown_offsets("", 0), Vec::from_iter(0..10));
    assert_eq!(data.shown_offsets("--reverse", 0), Vec::from_iter((0..10).rev()));
    assert_eq!(data.shown_offsets("--offset 3..7", 0), [3, 4, 5, 6]);
    assert_eq!(data.shown_offsets("--skip 4 --limit 1", 0), [4]);
    assert_eq!(data.shown_offsets("--reverse --limit 1", 0), [9]);
    assert_eq!(data.shown_offsets("--time 1700000000000005..", 0), [8, 9]);
    let text = data.run("show", PARTITION_DIR, 0).out;
    let labelled: Vec<_> = text.lines().map(|line| line.starts_with("journal @")).collect();
    assert_eq!(labelled, [false, false, true, true, true]);
    let row = data.run("show --ndjson", "", 0).json_lines().remove(2);
    assert_matches_schema(&row, "show-batch");
    assert_eq!(
        (&row["position"], &row["journal"]["incarnation"]),
        (&json!(RING_START_POSITION + 4096 + 76), &json!(1))
    );
    let elsewhere = ScratchDir::new();
    let copy = elsewhere.join("copy");
    data.run(&format!("extract -o {}", copy.display()), PARTITION_DIR, 0);
    assert!(fs::read(copy).unwrap() == data.whole_log.bytes);
    assert_eq!(data.run("stats --json", PARTITION_DIR, 0).json()["messages"], 10);
}

#[test]
fn batches_torn_while_draining_to_a_segment_are_read_from_the_journal() {
    let data = Fixture::new(5);
    let mut drained = Segment::new(0, 0, &[2; 4]);
    drained.bytes[drained.batch_ranges[2].start + 320] ^= 1;
    drained.write(&data.scratch, PARTITION_DIR);
    assert_eq!(data.shown_offsets("", 1), Vec::from_iter(0..10));
    assert_eq!(data.shown_offsets("--reverse", 1), Vec::from_iter((0..10).rev()));
    for torn in [2, 3] {
        let mut drained = Segment::new(0, 0, &[2; 4]);
        drained.bytes[drained.batch_ranges[torn].start + 320] ^= 1;
        drained.write(&data.scratch, PARTITION_DIR);
        let output = data.run("extract --format ndjson", PARTITION_DIR, 1);
        assert_eq!(output.numbers("offset"), Vec::from_iter(0..10));
    }
}

#[test]
fn follow_reports_damage_in_a_journal_and_continues_after_it() {
    let mut data = Fixture::new(5);
    data.journal.flip_bit_in_group(2, 3);
    data.write_journal();
    let output = data.run("follow --json --from start --limit 4", PARTITION_DIR, 1);
    assert_eq!(output.numbers("base_offset"), [0, 2, 4, 8]);
    assert!(
        output.err.contains("0.journal: damaged") && output.err.contains("6 to 7 are missing"),
        "{output:?}"
    );
}

#[test]
fn follow_waits_for_a_journal_write_in_flight() {
    let mut data = Fixture::new(2);
    let complete = data.journal.file_bytes();
    data.journal.flip_bit_in_group(2, 400);
    let engine = File::options().write(true).open(data.write_journal()).unwrap();
    let mut follower = FollowProcess::start(&data.scratch.join(PARTITION_DIR), &["--from", "5"]);
    follower.expect_offsets(5..6);
    engine.write_all_at(&complete, 0).unwrap();
    follower.expect_offsets(6..10);
    assert_eq!(follower.send_sigint_and_wait(), (Some(0), String::new()));
}

#[test]
fn commands_that_read_only_segments_report_the_omitted_backlog() {
    let data = Fixture::new(5);
    let other = data.scratch.join(PARTITION_DIR);
    for args in [&format!("diff {}", other.display()), "hex --offset 0"] {
        let err = data.run(args, PARTITION_DIR, 0).err;
        assert!(err.contains("3 batches, 6 messages, offsets 4 to 9"), "{args:?}: {err}");
    }
}

#[test]
fn the_journal_is_ignored_when_the_argument_is_a_single_segment_file() {
    let data = Fixture::new(5);
    let log = format!("{PARTITION_DIR}/00000000000000000000.log");
    let outputs = || {
        ["ls", "ls --json", "show", "verify", "verify --json", "hex --at=0"]
            .map(|args| data.run(args, &log, 0))
            .map(|output| (output.out, output.err))
    };
    let with = outputs();
    fs::remove_dir_all(data.scratch.join("journal")).unwrap();
    assert_eq!(with, outputs());
    assert!(data.run("journal", "", 0).err.contains("no journals"));
}

#[test]
fn using_the_wrong_command_suggests_the_right_one() {
    let data = Fixture::new(5);
    data.scratch.write_file("copy.log", &data.journal.file_bytes());
    for path in ["journal/0.journal", "journal", "copy.log"] {
        for command in ["ls", "show", "verify", "hex --at=0", "stats", "follow", "repair"] {
            let err = data.run(command, path, 2).err;
            assert!(err.contains("use corelog-dump journal"), "{command} {path}: {err}");
        }
    }
    let log = format!("{PARTITION_DIR}/00000000000000000000.log");
    assert!(data.run("journal", &log, 2).err.contains("it is a segment"));
    assert!(data.run("journal", PARTITION_DIR, 2).err.contains("pass a data directory"));
}

#[test]
fn repair_is_refused_until_the_journal_is_replayed() {
    let mut data = Fixture::new(5);
    let mut torn = Segment::new(0, 0, &[2; 2]);
    torn.bytes.pop();
    let log = torn.write(&data.scratch, PARTITION_DIR);
    for args in ["repair", "repair --apply"] {
        assert!(data.run(args, "", 3).err.contains("open and close the engine once"));
    }
    let refusal = corelog_dump::repair(log.parent().unwrap(), true).unwrap_err();
    assert!(refusal.contains("4 of its batches are in the journal"), "{refusal}");
    assert!(fs::read(&log).unwrap() == torn.bytes);
    // Advance the journal's start past this partition's four records, as if they had been drained.
    // Only the record of another partition remains.
    data.journal.head.start = 4 * 4096;
    data.write_journal();
    data.run("repair --apply", "", 0);
    assert_eq!(fs::read(&log).unwrap().len(), torn.batch_ranges[0].end);
}

#[test]
fn without_a_manifest_show_warns_and_repair_is_refused() {
    let data = Fixture::new(5);
    fs::remove_file(data.scratch.join(PARTITION_DIR).join("manifest")).unwrap();
    assert!(data.run("show", PARTITION_DIR, 0).err.contains("cannot be identified"));
    data.run("repair", PARTITION_DIR, 3);
}

#[test]
fn quarantined_journals_and_batches_are_skipped_unless_given_as_arguments() {
    let mut data = Fixture::new(5);
    data.journal.flip_bit_in_group(2, 400);
    data.scratch
        .write_file("journal/quarantine/0.journal.1795983746000000", &data.journal.file_bytes());
    fs::create_dir(data.scratch.join("journal/accept-loss")).unwrap();
    let strays =
        format!("{PARTITION_DIR}/quarantine/00000000000000000006.log.journal-1700000000000004-2.0");
    data.scratch.write_file(&strays, &data.whole_log.bytes[data.whole_log.batch_ranges[3].start..]);
    assert_eq!(data.run("verify", "", 0).err, "");
    let err = data.run("journal", "", 0).err;
    assert!(err.lines().count() == 1 && err.contains("damaged journals"), "{err}");
    assert_eq!(journal_report(&data.scratch.join("journal/quarantine"), 1)["verdict"], "corrupt");
    assert_eq!(data.run("show --messages", &strays, 0).out.lines().count(), 4);
}

#[test]
fn a_journal_header_that_declares_an_oversized_ring_is_reported_as_damage() {
    let scratch = ScratchDir::new();
    let mut journal = JournalBuilder::new();
    (journal.head.size, journal.head.synced) = (JOURNAL_BYTES_MAX, JOURNAL_BYTES_MAX);
    let report_of_short = journal_report(&scratch.write_file("short", &journal.file_bytes()), 1);
    assert_eq!(field_of_each(&report_of_short["faults"], "what"), json!(["unidentified"]));
    assert_eq!(report_of_short["findings"][0]["finding"], "truncated");
    journal.head.size = u64::MAX;
    assert_eq!(
        journal_report(&scratch.write_file("vast", &journal.file_bytes()), 1)["state"],
        "lost"
    );
}

#[test]
fn only_the_first_thousand_journal_faults_are_listed() {
    let scratch = ScratchDir::new();
    let mut journal = JournalBuilder::new();
    journal.head.synced = RING_BYTES;
    let path = scratch.write_file("many", &journal.file_bytes());
    let mut empty = BatchHeader::parse(&batch(0, 0, 1, &[vec![1]])).unwrap();
    empty.batch_length = 0;
    let mut group = journal.head.group_header(0, 28 + 5000 * 48, 0).to_vec();
    for incarnation in 0..5000 {
        group.extend(journal.head.record_header(group.len() as u64, incarnation, &empty));
    }
    File::options()
        .write(true)
        .open(&path)
        .unwrap()
        .write_all_at(&group, RING_START_POSITION as u64)
        .unwrap();
    let report = &run_json("journal --incarnation 7", &path, 1)["journals"][0];
    assert_eq!(
        (report["faults"].as_array().unwrap().len(), &report["more_faults"]),
        (1000, &json!(4000))
    );
}

#[test]
fn records_are_listed_as_not_replayed_only_if_quarantined_from_the_same_journal() {
    let mut data = Fixture::new(3);
    data.journal.flip_bit_in_group(2, 400);
    data.journal.head.synced = 5 * 4096;
    data.write_journal();
    let salt = data.journal.head.salt;
    for (salt, last) in [(salt + 1, json!(null)), (salt, json!(9))] {
        let name =
            format!("{PARTITION_DIR}/quarantine/{:020}.log.journal-7-1-torn-{:020}-{salt}.0", 8, 6);
        data.scratch
            .write_file(&name, &data.whole_log.bytes[data.whole_log.batch_ranges[4].start..]);
        assert_eq!(data.journal_report(1)["partitions"][0]["not_replayed"]["last_offset"], last);
    }
}

#[test]
fn a_quarantine_that_cannot_be_listed_is_reported() {
    let data = Fixture::new(3);
    data.write_journal();
    let quarantine = data.scratch.join(PARTITION_DIR).join("quarantine");
    std::os::unix::fs::symlink(&quarantine, &quarantine).unwrap();
    let output = run("journal", &data.scratch, 2);
    assert!(output.err.contains("quarantine"), "{}", output.err);
}
