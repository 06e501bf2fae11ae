//! A batch whose header has valid idempotent-producer fields is reported as a newer format, and is
//! never repaired.

use corelog_format::checksum::xxh3;

use crate::outputs::read_files_recursively;
use crate::support::{ScratchDir, Segment, run, try_run};

/// Two plain batches, and a third whose header has the idempotent-producer fields of a newer
/// format.
fn segment_with_newer_format_batch() -> Segment {
    let mut segment = Segment::new(0, 0, &[1, 1, 1]);
    let last = &mut segment.bytes[segment.batch_ranges[2].clone()];
    (last[52], last[56], last[64], last[68]) = (1, 7, 8, 9);
    let sum =
        xxh3(&[&last[..40], &last[48..53], &last[56..66], &last[68..72], &last[256..264]].concat());
    last[40..48].copy_from_slice(&sum.to_le_bytes());
    segment
}

#[test]
fn every_command_reports_a_newer_format_and_no_damage() {
    let segment = segment_with_newer_format_batch();
    for mark in [None, Some(segment.bytes.len())] {
        let scratch = ScratchDir::new();
        let log = segment.write(&scratch, "p");
        if let Some(mark) = mark {
            scratch.write_file("p/manifest", &segment.manifest_with_mark_at(mark));
        }
        let newer =
            scratch.write_file("extracted", &segment.bytes[segment.batch_ranges[2].clone()]);
        for command in
            ["verify", "verify --no-mmap", "show", "show --reverse", "ls", "stats", "extract"]
        {
            for path in [&log, log.parent().unwrap(), &newer] {
                let output = run(command, path, 2);
                assert!(output.err.contains("newer format"), "{command}: {output:?}");
                let text = [output.out, output.err].concat().to_lowercase();
                let text = text.replace("0 torn", "").replace("0 corrupt", "");
                for word in ["torn", "corrupt", "damage", "invalid", "broken"] {
                    assert!(!text.contains(word), "{command}: {text}");
                }
            }
        }
    }
}

#[test]
fn repair_leaves_a_newer_format_segment_unchanged_even_if_damaged() {
    let damages: [fn(&mut [u8]); 4] =
        [|_| {}, |batch| batch[310] ^= 1, |batch| batch[52] ^= 1, |batch| batch.fill(0)];
    for (kind, damage) in damages.into_iter().enumerate() {
        for (damaged, has_manifest) in [(0, false), (1, false), (0, true), (1, true)] {
            let scratch = ScratchDir::new();
            let mut segment = segment_with_newer_format_batch();
            damage(&mut segment.bytes[segment.batch_ranges[damaged].clone()]);
            segment.write(&scratch, "p");
            if has_manifest {
                scratch
                    .write_file("p/manifest", &segment.manifest_with_mark_at(segment.bytes.len()));
            }
            let dir = scratch.join("p");
            let files = || (read_files_recursively(&dir), dir.join("quarantine").exists());
            let before = files();
            let output = try_run("repair --apply", &dir);
            assert!(files() == before, "damage {kind} in batch {damaged}: {output:?}");
            assert!(output.expect_exit(2).err.contains("newer format"));
        }
    }
}

#[test]
fn a_newer_format_batch_with_a_bad_checksum_is_reported_as_damage() {
    let scratch = ScratchDir::new();
    let mut segment = segment_with_newer_format_batch();
    segment.bytes[segment.batch_ranges[2].start + 56] ^= 1;
    let log = segment.write(&scratch, "p");
    for command in ["verify", "show", "ls"] {
        assert!(!run(command, &log, 1).err.contains("newer format"));
    }
}
