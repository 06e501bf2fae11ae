//! The broker on a file system without O_DIRECT.

use crate::launch::{broker, directory};

#[test]
fn the_refusal_names_the_flag() {
    let dir = directory();
    let launcher = broker("ram/data").dir(&dir).after("mkdir ram && mount -t ramfs none ram");
    let text = launcher.under(&["unshare", "-m"]).run().log;
    assert!(text.contains("pass --direct-io preferred") && !text.contains("DirectIo::"), "{text}");
}
