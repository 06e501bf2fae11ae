//! Tests that a repair run by root keeps the owner and mode of another user's files.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

use crate::support::{ScratchDir, Segment, run};

#[test]
fn a_repair_as_root_keeps_owner_and_mode() {
    let scratch = ScratchDir::new();
    let segment = Segment::new(0, 0, &[1, 1, 1]);
    segment.write(&scratch, "p");
    let dir = scratch.join("p");
    let log = dir.join("00000000000000000000.log");
    let mut bytes = fs::read(&log).unwrap();
    bytes[segment.batch_ranges[1].end - 1] ^= 1;
    fs::write(&log, bytes).unwrap();
    let all =
        || fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).chain([dir.clone()]);
    let mode = |path: &std::path::Path| if path.is_dir() { 0o750 } else { 0o640 };
    for path in all() {
        chown(&path, Some(1234), Some(5678)).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode(&path))).unwrap();
    }
    run("repair --apply", &dir, 0);
    assert!(dir.join("00000000000000000002.log").exists());
    for path in all() {
        let metadata = path.metadata().unwrap();
        assert_eq!(
            (metadata.uid(), metadata.gid(), metadata.mode() & 0o777),
            (1234, 5678, mode(&path)),
            "{path:?}"
        );
    }
}
