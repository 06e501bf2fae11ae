//! Tests the broker on in-memory file systems, which may lack O_DIRECT.

use crate::launch::{broker, directory};

#[test]
fn the_error_for_missing_o_direct_names_the_direct_io_flag() {
    let dir = directory();
    let launcher = broker("ram/data").dir(&dir).after("mkdir ram && mount -t ramfs none ram");
    let text = launcher.under(&["unshare", "-m"]).run().log;
    assert!(text.contains("pass --direct-io preferred") && !text.contains("DirectIo::"), "{text}");
}

#[test]
fn tmpfs_causes_a_warning() {
    let dir = directory();
    let launcher = broker("ram/data").dir(&dir).after("mkdir ram && mount -t tmpfs none ram");
    let log = launcher.flags("--direct-io preferred").under(&["unshare", "-m"]).start().terminate();
    assert!(log.contains("data_on_tmpfs"), "{log}");
}
