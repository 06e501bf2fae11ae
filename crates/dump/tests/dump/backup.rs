//! Backups: incomplete ones are reported, and files shared by hard link are never modified.

use std::fs;

use corelog_format::INCOMPLETE_BACKUP_FILE;

use crate::schema::run_json;
use crate::support::{PARTITION_DIR, ScratchDir, Segment, run};

#[test]
fn an_incomplete_backup_is_reported_and_not_repaired() {
    let scratch = ScratchDir::new();
    scratch.write_file(INCOMPLETE_BACKUP_FILE, b"");
    let check = |path: &std::path::Path| {
        let output = run("verify", path, 1);
        assert!(
            output.out.contains("incomplete backup") && !output.out.contains("catalog"),
            "{output:?}"
        );
        let document = run_json("verify", path, 1);
        assert_eq!(document["data"][0]["incomplete_backup"], true);
        for words in ["repair", "repair --apply", "index rebuild --apply"] {
            let output = run(words, path, 3);
            assert_eq!(output.err.matches("incomplete backup").count(), 1, "{output:?}");
        }
    };
    check(&scratch);
    let mut segment = Segment::new(0, 0, &[2, 2]);
    segment.write(&scratch, PARTITION_DIR);
    check(&scratch);
    segment.bytes.pop();
    let log = segment.write(&scratch, PARTITION_DIR);
    let partition = scratch.join(PARTITION_DIR);
    check(&partition);
    assert!(corelog_dump::repair(&partition, true).is_err_and(|why| why.contains("incomplete")));
    assert!(corelog_dump::verdicts(&scratch).unread[0].contains("incomplete backup"));
    assert_eq!(fs::read(log).unwrap(), segment.bytes);
}

#[test]
fn a_repair_leaves_hard_linked_copies_unchanged() {
    for damaged in [&[2][..], &[1], &[0], &[0, 1, 2]] {
        let scratch = ScratchDir::new();
        let mut segment = Segment::new(0, 0, &[2, 2, 2]);
        for batch in damaged {
            segment.bytes[segment.batch_ranges[*batch].start + 320] ^= 1;
        }
        let log = segment.write(&scratch, "p");
        let manifest =
            scratch.write_file("p/manifest", &segment.manifest_with_mark_at(segment.bytes.len()));
        let links = [log.with_extension("index"), log.clone(), manifest].map(|path| {
            let link = scratch.join(path.file_name().unwrap());
            fs::hard_link(&path, &link).unwrap();
            (link, fs::read(path).unwrap())
        });
        run("repair --apply", &scratch.join("p"), 0);
        assert_ne!(fs::read(&log).ok(), Some(segment.bytes), "the log was repaired");
        for (link, before) in links {
            assert!(fs::read(&link).unwrap() == before, "{damaged:?}: {link:?} changed");
        }
    }
}
