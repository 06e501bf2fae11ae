//! Missing input or a closed pipe never produces a result that looks complete.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use corelog::PartitionId;
use corelog_format::{gap_file_name, segment_file_name};
use corelog_testkit::wait::until;
use rustix::io::ioctl_fionread;
use serde_json::json;

use crate::engine::{append_to, open_engine, populated_dir, populated_engine, with_topic};
use crate::schema::assert_matches_schema;
use crate::support::{RunOutput, ScratchDir, Segment, command_on, diff, dump, run, try_run};

/// Writes a partition with the durable offsets 0 to 11 in three segments, then deletes the segment
/// at `base`.
fn partition_without_segment(base: u64) -> ScratchDir {
    let scratch = ScratchDir::new();
    for segment in [0, 4, 8].map(|base| Segment::new(0, base, &[2, 2])) {
        segment.write(&scratch, ".");
        scratch.write_file("manifest", &segment.manifest_with_mark_at(segment.bytes.len()));
    }
    fs::remove_file(scratch.join(segment_file_name(base))).unwrap();
    scratch
}

#[test]
fn every_read_command_reports_a_missing_segment() {
    for base in [0, 4, 8] {
        let scratch = partition_without_segment(base);
        let text = format!("offsets {base} to {} are missing", base + 3);
        for command in ["ls", "show", "show --reverse", "stats", "extract", "extract --pipe cat"] {
            let err = run(command, &scratch, 1).err;
            assert_eq!(err.matches(&text).count(), 1, "{command}: {err}");
        }
        assert!(diff("", &scratch, &scratch, 0).err.contains(&text));
    }
    let err = run("follow --from start --limit 1", &partition_without_segment(0), 1).err;
    assert!(err.contains("offsets 0 to 3 are missing"), "{err}");
}

#[test]
fn missing_offsets_are_reported_only_if_they_are_in_the_requested_range() {
    let scratch = partition_without_segment(4);
    for show in ["show", "show --reverse"] {
        let filtered = |filter, code| run(&format!("{show} {filter}"), &scratch, code);
        for filter in [
            "--offset ..4",
            "--offset 8..99",
            "--limit 2",
            "--time ..1700000000000003",
            "--time 1700000000000009..",
            "--time 1700000000000010.. --offset ..9",
        ] {
            filtered(filter, 0);
        }
        assert!(filtered("--offset 5..7", 1).err.contains("offsets 5 to 6 are missing"));
        filtered("--time 1700000000000005..1700000000000006", 1);
    }
}

#[test]
fn a_missing_partition_or_journal_is_reported() {
    let scratch = populated_dir(false);
    fs::remove_dir_all(scratch.join("streams/0/topics/0/partitions/1")).unwrap();
    for command in ["extract", "verify --stream shop"] {
        assert!(run(command, &scratch, 1).err.contains("partitions/1: missing"));
    }
    run("extract --partition 0", &scratch, 0);
    run("verify --stream lab", &scratch, 0);
    let extract = |dir| try_run("extract", &scratch.join(dir));
    extract("streams/0").expect_exit(1);
    extract("streams/1").expect_exit(0);
    scratch.write_file(corelog_format::INCOMPLETE_BACKUP_FILE, b"");
    assert!(extract("streams/1").expect_exit(1).err.contains("incomplete backup"));
    let (scratch, _engine) = populated_engine(true);
    fs::remove_dir_all(scratch.join("journal")).unwrap();
    assert!(run("extract", &scratch, 1).err.contains(".journal: missing"));
}

#[test]
fn a_loss_is_labelled_accepted_only_if_gap_markers_cover_all_lost_offsets() {
    let scratch = partition_without_segment(4);
    scratch.write_file(&gap_file_name(&(4..6)), b"");
    assert!(!run("verify", &scratch, 1).out.contains("accepted"));
    scratch.write_file(&gap_file_name(&(6..8)), b"");
    let out = run("verify", &scratch, 1).out;
    assert!(out.contains("4 to 7 lost or unreadable (accepted loss)\nsummary   failed"), "{out}");
    assert!(run("show", &scratch, 1).err.contains("(accepted loss)"));
    let document = try_run("verify --json", &scratch).json();
    assert_matches_schema(&document, "verify");
    assert_eq!(document["partitions"][0]["accepted_losses"], json!([{"from": 4, "to": 8}]));
}

#[test]
fn a_closed_pipe_does_not_hide_damage() {
    let scratch = ScratchDir::new();
    // With this many partitions, the command flushes its output buffer, and so finds the pipe
    // closed, before it reaches the damaged last partition.
    for id in 0..600 {
        Segment::new(id, 0, &[1]).write(&scratch, &format!("partitions/{id}"));
    }
    let log = scratch.write_file(&format!("partitions/599/{}", segment_file_name(0)), &[1; 999]);
    let all = &*scratch;
    for (command, path) in
        [("verify", all), ("index check", all), ("repair", all), ("stats", all), ("ls", &log)]
    {
        let (_, writer) = std::io::pipe().unwrap();
        let output = command_on(command, path).stdout(writer).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{command}: {output:?}");
    }
}

#[test]
fn verify_of_a_topic_reports_its_missing_partitions() {
    let scratch = populated_dir(false);
    let topic = scratch.join("streams/0/topics/0");
    for dir in ["partitions/0", "partitions/1"] {
        fs::remove_dir_all(topic.join(dir)).unwrap();
        for command in ["verify", "ls"] {
            let err = dump([Path::new(command), &topic]).expect_exit(1).err;
            assert!(err.contains(&format!("{dir}: missing")), "{err}");
        }
    }
}

#[test]
fn an_offset_gap_between_file_arguments_prints_a_hint_to_verify_their_directory() {
    let scratch = partition_without_segment(4);
    let [a, b] = [0, 8].map(|base| scratch.join(segment_file_name(base)));
    assert!(run(&format!("show {}", a.display()), &b, 1).err.contains("verify on this directory"));
    run("verify", &scratch, 1);
}

#[test]
fn follow_reports_the_loss_of_all_segments() {
    let scratch = partition_without_segment(4);
    for base in [0, 8] {
        fs::remove_file(scratch.join(segment_file_name(base))).unwrap();
    }
    let err = run("follow --from start --limit 0", &scratch, 1).err;
    assert!(err.contains("offsets 0 to 11 are missing"), "{err}");
}

#[test]
fn diff_accepts_a_gap_only_if_both_sides_have_it() {
    let a = ScratchDir::new();
    let b = ScratchDir::new();
    let segments = [0, 4].map(|base| Segment::new(0, base, &[2]));
    for scratch in [&a, &b] {
        for segment in &segments {
            segment.write(scratch, "partitions/0");
        }
    }
    let diff_of = |dir, code| diff("", &a.join(dir), &b.join(dir), code);
    let identical = format!("identical, {} bytes\n", 2 * segments[0].bytes.len());
    for dir in ["", "partitions/0"] {
        assert_eq!(diff_of(dir, 0).out, identical);
    }
    let lost = Segment::new(0, 6, &[2]);
    a.write_file("partitions/0/manifest", &lost.manifest_with_mark_at(lost.bytes.len()));
    for dir in ["", "partitions/0"] {
        assert!(diff_of(dir, 1).out.starts_with("incomplete"));
    }
}

#[test]
fn requested_offsets_that_were_trimmed_get_a_notice() {
    let scratch = ScratchDir::new();
    Segment::new(0, 7, &[2]).write(&scratch, ".");
    for command in [
        "extract --offset 0..8",
        "show --reverse --offset 0..",
        "stats --offset 0..7",
        "follow --from 0 --limit 1",
    ] {
        let err = run(command, &scratch, 0).err;
        assert_eq!(err.matches("offsets 0 to 6 are no longer retained").count(), 1, "{command}");
    }
    assert_eq!(run("show", &scratch, 0).err, "");
}

/// Runs `command`, and calls `meanwhile` after it has begun to fill its output pipe.
pub(crate) fn run_with_blocked_stdout(
    command: &str,
    path: &Path,
    meanwhile: impl FnOnce(),
) -> RunOutput {
    let child =
        command_on(command, path).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until("output", || ioctl_fionread(child.stdout.as_ref().unwrap()).unwrap(), |len| *len > 0);
    meanwhile();
    child.wait_with_output().unwrap().into()
}

#[test]
fn offsets_that_are_deleted_under_a_slow_reader_are_reported() {
    let forwards = &["0: offsets 1 to 1", "1: offsets 0 to 1"][..];
    for (command, is_purge, gaps) in [
        ("extract", false, forwards),
        ("extract --pipe cat", false, forwards),
        ("show --payload base64 --reverse", false, &["0: offsets 0 to 1", "1: offsets 0 to 1"]),
        ("extract --offset 0 --partition 0", false, &[]),
        ("extract --partition 0", true, &["0: offsets 1 to", "0: any offsets from"]),
    ] {
        let scratch = ScratchDir::new();
        let engine = with_topic(open_engine(&scratch), 2);
        let client = engine.client();
        let ids = [0, 1].map(|id| PartitionId::new(0, 0, id));
        // Each message fills a segment.
        ids.repeat(3).into_iter().for_each(|id| append_to(&engine, id, &vec![b'x'; 1 << 20]));
        let RunOutput { exit_code: code, err, .. } =
            run_with_blocked_stdout(command, &scratch, || {
                match is_purge {
                    true => client.catalog().purge_topic("s", "t").wait().unwrap(),
                    false => ids.iter().for_each(|id| _ = client.trim_to(*id, 2).wait().unwrap()),
                }
                let dir = scratch.join("streams/0/topics/0/partitions");
                let exists = |id: &&str| dir.join(id).join(segment_file_name(1)).exists();
                until("the deletion", || ["0", "1"].iter().any(exists), |exists| !exists);
            });
        assert_eq!(code, Some(i32::from(!gaps.is_empty())), "{command}: {err}");
        assert!(gaps.iter().all(|gap| err.contains(gap)), "{command}: {err}");
        assert_eq!(err.matches("were deleted before").count(), gaps.len(), "{command}: {err}");
    }
}
