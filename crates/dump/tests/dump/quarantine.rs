//! Tests commands that are given a partition's quarantine directory as their input.

use std::os::unix::fs::symlink;

use crate::support::{ScratchDir, Segment, run, verify};

#[test]
fn commands_read_every_fully_written_file_in_a_quarantine_and_modify_none() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 5, &[2]);
    segment.write(&scratch, "p");
    let dir = scratch.join("p/quarantine");
    let name = |ending: &str| format!("p/quarantine/{:020}.{ending}", 5);
    for ending in ["log.0", "log.1", "log.from-512.0", "log.journal-7-1.0", "altered", "log.tmp"] {
        scratch.write_file(&name(ending), &segment.bytes);
    }
    scratch.write_file(&name("index.0"), &segment.index_bytes());
    symlink(scratch.join(name("log.0")), scratch.join(name("log.2"))).unwrap();

    let output = run("show", &dir, 0);
    assert_eq!((output.out.lines().count(), output.err.lines().count()), (5, 2), "{output:?}");
    assert!(output.err.contains("log.tmp: ignored") && output.err.contains("log.2: ignored"));
    assert_eq!(verify(&dir, 0).len(), 5);
    assert_eq!(run("index show --ndjson", &dir, 0).json_lines().len(), 1);
    assert_eq!(verify(&scratch.join("p"), 0).len(), 1);
    for command in ["repair --apply", "index rebuild --apply"] {
        assert!(run(command, &dir, 2).err.contains("can only be read"));
    }
}

#[test]
fn the_quarantined_original_of_a_repaired_segment_shows_its_damage() {
    let scratch = ScratchDir::new();
    let mut segment = Segment::new(0, 0, &[1, 1, 1]);
    segment.bytes[segment.batch_ranges[1].end - 1] ^= 1;
    let log = segment.write(&scratch, "p");
    run("repair --apply", log.parent().unwrap(), 0);
    let output = run("show", &log.with_file_name("quarantine"), 1);
    assert!(output.out.lines().count() == 2 && output.err.contains(".log.0: damage"), "{output:?}");
}
