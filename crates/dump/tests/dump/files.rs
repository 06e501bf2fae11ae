//! Which files are read, how the other files are reported, and the exit codes.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::Value;

use crate::outputs::read_files_recursively;
use crate::support::{
    ScratchDir, Segment, command_on, dump, iggy_fixture_partition, run, try_run, verify,
    verify_single_segment,
};

const READ_ONLY_COMMANDS: [&str; 13] = [
    "ls",
    "ls --json",
    "show",
    "show --messages --ndjson",
    "show --reverse",
    "stats",
    "stats --json",
    "extract",
    "extract --format ndjson",
    "verify",
    "verify --json",
    "index check",
    "index rebuild",
];

/// Returns the path from a file's report.
fn path_in_file_report(file: &Value) -> &Path {
    Path::new(file["path"].as_str().expect("a path"))
}

/// One segment is corrupt, one is empty, one has no index, and three are intact (Aeron issue 2100).
#[test]
fn each_segment_in_a_directory_gets_its_own_verdict() {
    let scratch = ScratchDir::new();
    let mut offset = 0;
    for at in 0..6 {
        let batches: &[u32] = if at == 5 { &[] } else { &[2, 2, 2] };
        let mut segment = Segment::new(0, offset, batches);
        offset = segment.next_offset;
        if at == 1 {
            segment.bytes[segment.batch_ranges[1].start + 300] ^= 1;
        }
        let path = segment.write(&scratch, "p");
        if at == 2 {
            fs::remove_file(path.with_extension("index")).expect("removed");
        }
    }
    let files = verify(&scratch.join("p"), 1);
    let words = |name: &str| -> Vec<&str> {
        files.iter().map(|file| file[name].as_str().expect("a word")).collect()
    };
    assert_eq!(words("verdict"), ["clean", "corrupt", "clean", "clean", "clean", "clean"]);
    assert_eq!(words("index"), ["ok", "ok", "missing", "ok", "ok", "ok"]);
    let batches: Vec<u64> =
        files.iter().map(|file| file["batches"].as_u64().expect("a number")).collect();
    assert_eq!(batches, [3, 2, 3, 3, 3, 0]);
    // `ls` verifies no checksums, so it succeeds and lists all six segments.
    let output = run("ls", &scratch.join("p"), 0);
    assert_eq!(output.out.lines().count(), 8, "{output:?}");
}

/// Each remaining segment is clean by itself, but their offsets are not consecutive.
#[test]
fn a_missing_middle_segment_is_corruption() {
    let scratch = ScratchDir::new();
    for (first, batches) in [(0, [2, 2]), (8, [2, 2]), (12, [2, 2])] {
        Segment::new(0, first, &batches).write(&scratch, "p");
    }
    let files = verify(&scratch.join("p"), 1);
    let verdicts: Vec<&Value> = files.iter().map(|file| &file["verdict"]).collect();
    assert_eq!(verdicts, ["corrupt", "clean", "clean"]);
    let fault = &files[0]["faults"][0];
    assert_eq!((&fault["expected"], &fault["found"]), (&4.into(), &8.into()));
    // Individually named files are not a whole partition, so their continuity is not checked.
    assert_eq!(
        verify_single_segment(&scratch.join("p/00000000000000000000.log"), 0)["verdict"],
        "clean"
    );
}

#[test]
fn a_torn_tail_before_a_non_empty_segment_is_corruption() {
    let scratch = ScratchDir::new();
    let mut first = Segment::new(0, 0, &[2, 2]);
    first.bytes.truncate(first.bytes.len() - 1);
    first.write(&scratch, "p");
    let second = Segment::new(0, 4, &[]);
    second.write(&scratch, "p");
    let verdict = || verify(&scratch.join("p"), 1)[0]["verdict"].clone();
    assert_eq!(verdict(), "torn_tail", "no readable batch follows the damage");
    Segment::new(0, 4, &[1]).write(&scratch, "p");
    assert_eq!(verdict(), "corrupt");
}

#[test]
fn files_that_are_not_segments_are_reported_and_ignored() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[2]);
    segment.write(&scratch, "p");
    let foreign = [
        "00000000000000000002.log.corrupt-1700000000",
        "00000000000000000002.log.tmp",
        "00000000000000000002.log.bak",
        "00000000000000000000.log.gz",
        "0000000000000000002.log",
        "000000000000000000002.log",
        "+0000000000000000002.log",
        ".nfs0000000000a1",
        "Thumbs.db",
        "manifest.tmp",
    ];
    for name in foreign {
        scratch.write_file(&format!("p/{name}"), &segment.bytes);
    }
    for dir in ["lost+found", "00000000000000000004.log"] {
        fs::create_dir(scratch.join("p").join(dir)).expect("created");
    }
    let target = scratch.write_file("elsewhere", &segment.bytes);
    symlink(target, scratch.join("p/00000000000000000006.log")).expect("linked");
    scratch.write_file("p/00000000000000000008.index", b"");
    // These names are known, so they are not reported.
    let known = [
        "manifest",
        "superblock.a",
        "superblock.b",
        "purge.gen",
        "segment.tmp",
        "offsets/groups/1",
    ];
    for name in known.iter().chain(&["quarantine/00000000000000000000.log"]) {
        scratch.write_file(&format!("p/{name}"), b"");
    }
    scratch.write_file("p/offsets/groups/1", &0_u64.to_le_bytes());
    let partition = scratch.join("p");
    for command in READ_ONLY_COMMANDS {
        let output = run(command, &partition, 0);
        let links = ["lost+found", "00000000000000000004.log", "00000000000000000006.log"];
        for name in foreign.iter().chain(&links).chain(&["00000000000000000008.index"]) {
            let line = output.err.lines().find(|line| line.contains(&format!("/{name}:")));
            assert!(
                line.is_some_and(|line| line.contains("ignored")),
                "{command:?} {name}: {output:?}"
            );
        }
        assert_eq!(output.err.lines().count(), foreign.len() + 4, "{output:?}");
    }
    let files = verify(&partition, 0);
    assert_eq!(files.len(), 1);
    assert!(path_in_file_report(&files[0]).ends_with("00000000000000000000.log"));
}

/// A symbolic link in a partition directory is never followed. This test covers a link in place of
/// an index file.
#[test]
fn a_link_in_a_directory_is_not_followed() {
    let scratch = ScratchDir::new();
    let path = Segment::new(0, 0, &[2]).write(&scratch, "p");
    let index = path.with_extension("index");
    let elsewhere = scratch.join("elsewhere");
    fs::rename(&index, &elsewhere).expect("moved");
    symlink(&elsewhere, &index).expect("linked");
    let report = verify_single_segment(&scratch.join("p"), 0);
    assert_eq!(report["index"], "bad");
    assert_eq!(report["findings"][0]["finding"], "index_unreadable");
}

#[test]
fn verify_accepts_every_level_of_a_data_directory() {
    let scratch = ScratchDir::new();
    drop(corelog::Engine::builder(&*scratch).shards(1).open().expect("a catalog"));
    let partition_dir = |s: u32, t: u32, p: u64| format!("streams/{s}/topics/{t}/partitions/{p}");
    for (stream, topic, partition) in
        [(0, 0, 0), (0, 0, 1), (0, 0, 10), (0, 0, 2), (0, 1, 0), (3, 0, 0)]
    {
        let dir = partition_dir(stream, topic, partition);
        Segment::new(partition, 0, &[1]).write(&scratch, &dir);
    }
    scratch.write_file("streams/0/topics/0/partitions/x/00000000000000000000.log", b"junk");
    scratch.write_file("streams/0/topics/0/partitions/01/00000000000000000000.log", b"junk");
    for (path, count) in [
        ("", 6),
        ("streams", 6),
        ("streams/0", 5),
        ("streams/0/topics", 5),
        ("streams/0/topics/0", 4),
        ("streams/0/topics/0/partitions", 4),
        ("streams/0/topics/0/partitions/10", 1),
    ] {
        assert_eq!(verify(&scratch.join(path), 0).len(), count, "{path}");
    }
    let files = verify(&scratch.join("streams/0/topics/0"), 0);
    let dirs =
        ["0", "1", "2", "10"].map(|id| scratch.join("streams/0/topics/0/partitions").join(id));
    assert!(files.iter().map(|file| path_in_file_report(file).parent().unwrap()).eq(&dirs));
    // The directory's name determines the partition id that the batches must have.
    Segment::new(7, 0, &[1, 1]).write(&scratch, &partition_dir(3, 0, 0));
    let report = verify_single_segment(&scratch.join("streams/3"), 1);
    assert_eq!((&report["verdict"], &report["batches"]), (&"corrupt".into(), &2.into()));
    assert_eq!(report["faults"][0]["field"], "partition_id");
    // A data directory in which nothing was stored yet is fine.
    let fresh = ScratchDir::new();
    fresh.write_file("LOCK", b"");
    assert!(run("ls", &fresh, 0).err.is_empty());
}

#[test]
fn a_segment_copied_under_another_name_is_verified() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 700, &[2, 2]);
    let path = scratch.write_file("copy of segment.log", &segment.bytes);
    scratch.write_file("copy of segment.index", &segment.index_bytes());
    let report = verify_single_segment(&path, 0);
    assert_eq!((&report["first_offset"], &report["index"]), (&700.into(), &"ok".into()));
    // A file that is named twice is verified once. A link that the user names is followed.
    let path = path.as_os_str();
    let twice =
        dump([OsStr::new("verify"), OsStr::new("--json"), path, path]).expect_exit(0).json();
    assert_eq!(twice["files"].as_array().expect("a list").len(), 1);
    symlink(path, scratch.join("link.log")).expect("linked");
    verify_single_segment(&scratch.join("link.log"), 0);
}

#[test]
fn unusable_paths_and_invalid_arguments_exit_with_code_2() {
    let scratch = ScratchDir::new();
    let without_extension = scratch.write_file("00000000000000000000", b"x");
    let junk = scratch.write_file("junk.bin", &[0xA5; 1000]);
    let index = scratch.write_file("00000000000000000000.index", &[0; 24]);
    let empty_dir = scratch.join("empty");
    fs::create_dir(&empty_dir).expect("created");
    let missing = scratch.join("missing.log");
    let null = scratch.join("null.log");
    symlink("/dev/null", &null).expect("linked");
    let dangling = scratch.join("dangling.log");
    symlink(&missing, &dangling).expect("linked");
    let null_device = Path::new("/dev/null").to_path_buf();
    for path in [without_extension, junk, index, empty_dir, missing, null, dangling, null_device] {
        for command in READ_ONLY_COMMANDS.into_iter().chain(["repair", "repair --apply"]) {
            let output = run(command, &path, 2);
            assert!(output.err.contains(path.to_str().expect("UTF-8")), "{command:?}: {output:?}");
            assert_eq!(output.err.lines().count(), 1, "{output:?}");
        }
    }
    // A missing path, a missing command or an invalid flag prints the usage, also with exit code 2.
    for args in [&["verify"][..], &[], &["verify", "--wat", "x"], &["show", "--limit", "-1", "x"]] {
        let output = dump(args).expect_exit(2);
        assert!(output.err.contains("Usage"), "{output:?}");
    }
    for args in [&["--help"][..], &["--version"], &["verify", "--help"]] {
        assert!(!dump(args).expect_exit(0).out.is_empty());
    }
}

#[test]
fn an_empty_segment_is_clean() {
    let scratch = ScratchDir::new();
    let path = scratch.write_file("00000000000000000042.log", b"");
    for command in READ_ONLY_COMMANDS {
        run(command, &path, 0);
    }
    let listed = run("ls", &path, 0).out;
    let line = listed.lines().nth(2).expect("a line");
    assert_eq!(line.split_whitespace().next(), Some("42"));
}

#[test]
fn a_failing_path_does_not_hide_the_verdicts_of_other_paths() {
    let scratch = ScratchDir::new();
    let good = Segment::new(0, 0, &[1]).write(&scratch, "good");
    let mut torn = Segment::new(0, 0, &[1, 1]);
    torn.bytes.pop();
    let torn = torn.write(&scratch, "torn");
    let missing = scratch.join("missing.log");
    let args = [OsStr::new("verify"), missing.as_os_str(), torn.as_os_str(), good.as_os_str()];
    let output = dump(args).expect_exit(2);
    assert!(output.out.contains("torn_tail") && output.out.contains("clean"), "{output:?}");
    dump([OsStr::new("verify"), torn.as_os_str(), good.as_os_str()]).expect_exit(1);
}

#[test]
fn a_closed_pipe_ends_every_command_quietly() {
    let partition = iggy_fixture_partition();
    let runs = READ_ONLY_COMMANDS.into_iter().map(|command| (command, &*partition));
    for (command, last) in runs.chain([("decode name", Path::new("0167"))]) {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let output = command_on(command, last).stdout(writer).output().expect("it runs");
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(0) && err.is_empty(), "{command:?}: {output:?}");
    }
}

#[test]
fn an_output_that_cannot_be_written_is_an_error() {
    let full = fs::File::options().write(true).open("/dev/full").expect("/dev/full");
    let output =
        command_on("verify", &iggy_fixture_partition()).stdout(full).output().expect("it runs");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("output"), "{output:?}");
}

#[test]
fn read_only_commands_modify_no_file() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[2, 2, 2]);
    segment.bytes[segment.batch_ranges[1].start + 300] ^= 1;
    segment.bytes.resize(segment.bytes.len() + 5000, 0);
    segment.index.truncate(1);
    scratch.write_file("p/manifest", &segment.manifest_with_mark_at(10));
    segment.write(&scratch, "p");
    let snapshot = || {
        let files = read_files_recursively(&scratch);
        let times =
            Vec::from_iter(files.keys().map(|it| it.metadata().unwrap().modified().unwrap()));
        (files, times, fs::read_dir(scratch.join("p")).unwrap().count())
    };
    let before = snapshot();
    for command in READ_ONLY_COMMANDS {
        try_run(command, &scratch.join("p"));
    }
    assert_eq!(before, snapshot());
}

#[test]
fn control_characters_in_file_names_are_escaped() {
    let scratch = ScratchDir::new();
    let path = scratch.write_file("a\n\u{1b}[2Jb.log", b"");
    let output = run("verify", &path, 0);
    assert!(output.out.contains("a\\n\\u{1b}[2Jb.log"), "{output:?}");
    assert_eq!(output.out.lines().count(), 1);
}

#[test]
fn an_unreadable_stream_directory_is_an_error() {
    let scratch = ScratchDir::new();
    let stream = scratch.join("streams/1");
    fs::create_dir_all(&stream).expect("created");
    // Unlike missing permissions, a symlink loop also causes an error for root.
    symlink("topics", stream.join("topics")).expect("linked");
    let output = run("verify", &scratch, 2);
    assert!(output.err.contains("streams/1/topics"), "{output:?}");
}
